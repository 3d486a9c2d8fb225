//! Dashboard routes that describe the current browser's session, and create, list and revoke device logins.

use axum::{
    Extension, Json, Router,
    body::Bytes,
    extract::State,
    http::HeaderMap,
    response::Response,
    routing::{get, post},
};
use p2p_node_api::{
    commands::logins::{LoginCodeRequest, LoginEndRequest, NewPasswordRequest},
    http::{
        commands::{owner_only, run_command},
        files::header_text,
    },
    routes::ApiState,
};
use p2p_node_daemon::{
    identity::scope::LoginScope,
    node::LocalNode,
    report::{DevicePassword, LoginKind, LoginLine},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::{
    answer::{JsonAnswer, SentJson, collect_results, json, lines},
    qr_code::render_svg,
    rights::Credential,
};

/// The authenticated sender of a request.
#[derive(Clone, Debug)]
pub(crate) struct Visitor {
    pub(crate) credential: Credential,
    /// The device's login, if it authenticated with its own secret instead of one of the machine's.
    pub(crate) login: Option<LoginLine>,
    /// The id of the login that stands for the token in the owner's browser.
    pub(crate) owner_login: Option<String>,
}

impl Visitor {
    pub(crate) fn scope(&self) -> LoginScope {
        self.login.as_ref().map(|login| login.scope.clone()).unwrap_or_default()
    }

    fn has_login(&self, id: &str) -> bool {
        self.login.as_ref().is_some_and(|own| own.id == id)
    }
}

#[derive(Serialize)]
struct ListedLogin {
    /// Whether this is the login of the requesting browser.
    current: bool,
    #[serde(flatten)]
    login: LoginLine,
}

#[derive(Serialize)]
struct ShownPassword {
    qr: String,
    #[serde(flatten)]
    password: DevicePassword,
}

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new()
        .route("/api/v1/session", get(describe))
        .route("/api/v1/login-code", post(new_code))
        .route("/api/v1/login-password", post(new_password))
        .route("/api/v1/logins", get(list))
        .route("/api/v1/login-end", post(end))
        .with_state(api)
}

async fn describe(State(api): State<ApiState<LocalNode>>, Extension(visitor): Extension<Visitor>) -> Response {
    let is_local = visitor.credential == Credential::LocalToken;
    lines([serde_json::json!({
        "local": is_local,
        "first_run": is_local && api.node.first_run().is_some(),
        "on_machine": matches!(visitor.credential, Credential::LocalToken | Credential::GroupToken),
        "owner": visitor.login.is_none(),
        "login": visitor.login,
    })])
}

/// Creates a login code for a phone. A request without a body creates a login without limits.
async fn new_code(State(api): State<ApiState<LocalNode>>, body: Bytes) -> JsonAnswer {
    let request = if body.is_empty() { LoginCodeRequest::default() } else { json(Json::from_bytes(&body))? };
    Ok(lines(collect_results(&api, request).await?.into_iter().map(|code| {
        let qr = qr_address(&code.url);
        serde_json::json!({ "url": code.url, "until": code.until, "qr": qr, "warnings": code.warnings })
    })))
}

async fn new_password(State(api): State<ApiState<LocalNode>>, sent: SentJson<NewPasswordRequest>) -> JsonAnswer {
    let made = collect_results(&api, json(sent)?).await?;
    Ok(lines(made.into_iter().map(|password| ShownPassword { qr: qr_address(&password.app_code), password })))
}

fn qr_address(text: &str) -> String {
    let picture = render_svg(text.as_bytes()).unwrap_or_default();
    format!("data:image/svg+xml,{}", utf8_percent_encode(&picture, NON_ALPHANUMERIC))
}

async fn list(State(api): State<ApiState<LocalNode>>, Extension(visitor): Extension<Visitor>) -> Response {
    let mut logins = api.node.logins().list();
    logins.retain(|login| login.kind != LoginKind::Owner);
    // A limited login sees only its own entry, because the other entries would reveal folder names.
    if !visitor.scope().sees_all() {
        logins.retain(|login| visitor.has_login(&login.id));
    }
    lines(logins.into_iter().map(|login| ListedLogin { current: visitor.has_login(&login.id), login }))
}

async fn end(
    State(api): State<ApiState<LocalNode>>,
    Extension(visitor): Extension<Visitor>,
    sent: SentJson<LoginEndRequest>,
) -> JsonAnswer {
    let request = json(sent)?;
    if visitor.login.is_some() && !visitor.has_login(&request.id) {
        return Err(owner_only().into());
    }
    Ok(run_command(api, request).await)
}

/// Returns a label such as "Safari on iPhone". The label never includes text from the `User-Agent` itself.
pub(crate) fn device_label(headers: &HeaderMap) -> String {
    let user_agent = header_text(headers, "user-agent").unwrap_or_default();
    // The order matters, because a browser's `User-Agent` also contains the names of browsers later in this list.
    const BROWSERS: [(&str, &str); 7] = [
        ("Edg", "Edge"),
        ("Samsung", "Samsung Internet"),
        ("Firefox", "Firefox"),
        ("FxiOS", "Firefox"),
        ("CriOS", "Chrome"),
        ("Chrome", "Chrome"),
        ("Safari", "Safari"),
    ];
    const SYSTEMS: [&str; 6] = ["iPhone", "iPad", "Android", "Windows", "Mac", "Linux"];
    let browser = BROWSERS.iter().find(|(mark, _)| user_agent.contains(mark)).map_or("A browser", |(_, name)| name);
    let system = SYSTEMS.iter().find(|system| user_agent.contains(**system));
    system.map_or_else(|| browser.to_owned(), |system| format!("{browser} on {system}"))
}
