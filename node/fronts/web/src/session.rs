//! Which browser is logged in, and the logins of phones.

use axum::{
    Extension, Router,
    extract::State,
    response::Response,
    routing::{get, post},
};
use p2p_node_api::{
    commands::logins::{LoginCodeRequest, LoginEndRequest},
    http::commands::{owner_only, run_command},
    routes::ApiState,
};
use p2p_node_local::{node::LocalNode, report::LoginLine};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::{
    answer::{JsonAnswer, SentJson, collect_results, json, lines},
    qr_code::render_svg,
    rights::Credential,
};

/// Who has sent a request to the dashboard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BrowserSession {
    /// The daemon's user, on this machine.
    Local,
    /// A holder of the token, who may be elsewhere.
    Owner,
    /// The device with this login.
    Device(String),
}

impl BrowserSession {
    pub(crate) fn credential(&self) -> Credential {
        match self {
            Self::Local => Credential::LocalToken,
            Self::Owner => Credential::Token,
            Self::Device(_) => Credential::PhoneLogin,
        }
    }
}

#[derive(Serialize)]
struct ListedLogin {
    /// Whether it is that of the browser that asks.
    current: bool,
    #[serde(flatten)]
    login: LoginLine,
}

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new()
        .route("/api/v1/session", get(describe))
        .route("/api/v1/login-code", post(new_code))
        .route("/api/v1/logins", get(list))
        .route("/api/v1/login-end", post(end))
        .with_state(api)
}

async fn describe(Extension(session): Extension<BrowserSession>) -> Response {
    let owner = !matches!(session, BrowserSession::Device(_));
    lines([serde_json::json!({ "local": session == BrowserSession::Local, "owner": owner })])
}

async fn new_code(State(api): State<ApiState<LocalNode>>) -> JsonAnswer {
    Ok(lines(collect_results(&api, LoginCodeRequest {}).await?.into_iter().map(|code| {
        let picture = render_svg(code.url.as_bytes()).unwrap_or_default();
        let qr = format!("data:image/svg+xml,{}", utf8_percent_encode(&picture, NON_ALPHANUMERIC));
        serde_json::json!({ "url": code.url, "until": code.until, "qr": qr })
    })))
}

async fn list(State(api): State<ApiState<LocalNode>>, Extension(session): Extension<BrowserSession>) -> Response {
    let logins = api.node.logins().list().into_iter();
    lines(logins.map(|login| ListedLogin { current: session == BrowserSession::Device(login.id.clone()), login }))
}

async fn end(
    State(api): State<ApiState<LocalNode>>,
    Extension(session): Extension<BrowserSession>,
    sent: SentJson<LoginEndRequest>,
) -> JsonAnswer {
    let request = json(sent)?;
    if matches!(session, BrowserSession::Device(own) if own != request.id) {
        return Err(owner_only().into());
    }
    Ok(run_command(api, request).await)
}

/// Returns "Safari on iPhone" and the like. No text of the `User-Agent` itself is kept.
pub(crate) fn device_label(user_agent: &str) -> String {
    // Each also claims to be those after it.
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
