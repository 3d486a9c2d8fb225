//! Nextcloud's "Login flow v2": an app opens a login page in the browser, and polls until the user has entered the
//! device's password there.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Json, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Path, RawQuery, State},
    http::{Extensions, HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use p2p_node_api::commands::logins::ANY_USER;
use p2p_node_daemon::identity::web::password_as_made;
use p2p_node_util::lock;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{MAX_FORM_BYTES, form_field};
use crate::{guard::DashboardGuard, html::notice};

/// Maximum number of pending logins. Anyone can start one without authenticating, so the oldest is evicted beyond this
/// limit.
const MAX_WAITING: usize = 32;
const LIFETIME: Duration = Duration::from_secs(600);
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
const FORM: &str = "<form method=post><p><label>Password for this device<br>\
    <input name=password type=password autocomplete=off required autofocus></label></p>\
    <p><button class=\"button primary\">Log in</button></p></form>\
    <p class=muted>The owner of these files can create one under <b>Machines</b>, <b>Add a device</b>.</p>\
    <p class=muted>Continue only if your own app just opened this page. If someone sent you this link, they would get \
    access to your files.</p>";

struct WaitingLogin {
    /// The hash of the app's polling token. It also identifies the login in the page's URL.
    id: blake3::Hash,
    began: Instant,
    password: Option<String>,
}

#[derive(Clone)]
struct LoginFlow {
    guard: Arc<DashboardGuard>,
    waiting: Arc<Mutex<VecDeque<WaitingLogin>>>,
}

pub(super) fn routes(guard: Arc<DashboardGuard>) -> Router {
    Router::new()
        .route("/index.php/login/v2", post(begin))
        .route("/index.php/login/v2/flow/{id}", get(ask).post(answer))
        .route("/index.php/login/v2/poll", post(poll))
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
        .with_state(LoginFlow { guard, waiting: Arc::default() })
}

impl LoginFlow {
    fn waiting(&self) -> MutexGuard<'_, VecDeque<WaitingLogin>> {
        let mut waiting = lock(&self.waiting);
        waiting.retain(|login| login.began.elapsed() < LIFETIME);
        waiting
    }

    fn on_page(&self, id: &str, show: impl FnOnce(&mut WaitingLogin) -> Response) -> Response {
        let id = id.parse().ok();
        let page = match self.waiting().iter_mut().find(|login| Some(login.id) == id && login.password.is_none()) {
            Some(login) => show(login),
            None => notice(StatusCode::NOT_FOUND, "This login has expired", "<p>Start again in the app.</p>"),
        };
        // With the default `no-referrer` policy, the browser would not send the form's real `Origin`, which the guard
        // checks.
        ([(header::CONTENT_SECURITY_POLICY, POLICY), (header::REFERRER_POLICY, "same-origin")], page).into_response()
    }
}

async fn begin(State(flow): State<LoginFlow>, headers: HeaderMap, connection: Extensions) -> Json<Value> {
    let token = format!("{:032x}", rand::random::<u128>());
    let id = blake3::hash(token.as_bytes());
    let mut waiting = flow.waiting();
    waiting.push_front(WaitingLogin { id, began: Instant::now(), password: None });
    waiting.truncate(MAX_WAITING);
    let top = format!("{}/index.php/login/v2", flow.guard.origin_of(&headers, &connection));
    Json(json!({ "poll": { "token": token, "endpoint": format!("{top}/poll") }, "login": format!("{top}/flow/{id}") }))
}

async fn ask(State(flow): State<LoginFlow>, Path(id): Path<String>) -> Response {
    flow.on_page(&id, |_| notice(StatusCode::OK, "Connect this app", FORM))
}

async fn answer(State(flow): State<LoginFlow>, Path(id): Path<String>, form: Bytes) -> Response {
    flow.on_page(&id, |login| {
        let typed = form_field(&form, "password").and_then(|typed| password_as_made(typed.as_bytes()));
        login.password = typed.filter(|password| flow.guard.is_drive_password(password));
        match login.password {
            Some(_) => notice(StatusCode::OK, "The app is logged in", "<p>You can close this page.</p>"),
            None => notice(StatusCode::FORBIDDEN, "That is not a valid device password", FORM),
        }
    })
}

/// Returns the password to the polling app once the user has entered it. The iOS app sends its token in the query
/// instead of the body.
async fn poll(
    State(flow): State<LoginFlow>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    connection: Extensions,
    form: Bytes,
) -> Result<Json<Value>, StatusCode> {
    let token = form_field(&form, "token").or_else(|| form_field(query?.as_bytes(), "token"));
    let id = token.map(|token| blake3::hash(token.as_bytes()));
    let mut waiting = flow.waiting();
    let at = waiting.iter().position(|login| Some(login.id) == id && login.password.is_some());
    let password = at.and_then(|at| waiting.remove(at)?.password).ok_or(StatusCode::NOT_FOUND)?;
    let server = flow.guard.origin_of(&headers, &connection);
    Ok(Json(json!({ "server": server, "loginName": ANY_USER, "appPassword": password })))
}
