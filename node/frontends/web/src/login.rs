//! Handles `/login`, and serves the pages shown to a user who is not logged in.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    http::{Extensions, HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::future::OptionFuture;
use p2p_node_api::http::files::{failure, header_text};
use p2p_node_daemon::report::LoginKind;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::{cookie::path_of, guard::DashboardGuard, html::notice, session::device_label};

/// The script that continues to the dashboard. A chat app's link preview runs no scripts, so it does not use the login.
const FORWARD: &str = include_str!("page/forward.js");
/// A link to the dashboard.
const OPEN_BUTTON: &str = "<p><a class=\"button primary\" href=\"/\">Open the files</a></p>";

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum LoginQuery {
    Owner { token: String },
    OwnerOnce { once: String },
    Device { code: String },
}

/// Returns whether a request comes from a browser that expects an HTML page.
pub(super) fn wants_page(headers: &HeaderMap) -> bool {
    header_text(headers, "accept").is_some_and(|types| types.contains("text/html"))
}

/// Exchanges the secret of a login link for a cookie and forwards to the dashboard, which keeps the secret out of the
/// address bar and history.
pub(super) async fn follow_link(
    State(guard): State<Arc<DashboardGuard>>,
    Query(query): Query<LoginQuery>,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let (secret, kind, why) = match query {
        LoginQuery::Owner { token } => {
            let secret = OptionFuture::from(guard.is_token(&token).then(|| guard.new_owner_login(&headers))).await;
            let why = "this link belongs to another node, or its token was replaced: run `p2p-node web` again";
            (secret.flatten(), LoginKind::Owner, why)
        }
        LoginQuery::OwnerOnce { once } => {
            let login = guard.redeem_browser_code(&once).then(|| guard.new_owner_login(&headers));
            let why = "this link has been used or has expired: run `p2p-node open` again";
            (OptionFuture::from(login).await.flatten(), LoginKind::Owner, why)
        }
        LoginQuery::Device { code } => {
            let (guard, label) = (guard.clone(), device_label(&headers));
            let secret = tokio::task::spawn_blocking(move || guard.redeem(&code, label)).await;
            let why = "this code has already been used or has expired: scan a new one";
            (secret.ok().flatten(), LoginKind::Browser, why)
        }
    };
    match secret {
        Some(secret) => logged_in(&guard, &secret, kind, &headers, &connection),
        None => refusal(&headers, why),
    }
}

/// Returns the response that gives a client the cookie with `secret`, and sends it on to the dashboard.
pub(super) fn logged_in(
    guard: &DashboardGuard,
    secret: &str,
    kind: LoginKind,
    headers: &HeaderMap,
    connection: &Extensions,
) -> Response {
    let path = path_of(secret);
    // A redirect would not do for a browser: if it came from another site, it would omit the `SameSite` cookie.
    if wants_page(headers) {
        let role = if kind == LoginKind::Owner { "owner" } else { "device" };
        let link = format!("<p><a class=\"button primary\" data-login={role} href=\"{path}/\">Open the files</a></p>");
        let page = page(StatusCode::OK, "You are logged in", &format!("{link}<script>{FORWARD}</script>"));
        return (guard.set_cookie(secret, &path, headers, connection), page).into_response();
    }
    // A program has no local storage, and a device's login is its only credential. It chooses where its cookies go.
    let (path, location) = if kind == LoginKind::Owner { (&*path, format!("{path}/")) } else { ("/", "/".to_owned()) };
    (StatusCode::SEE_OTHER, guard.set_cookie(secret, path, headers, connection), [(header::LOCATION, location)])
        .into_response()
}

fn refusal(headers: &HeaderMap, why: &str) -> Response {
    if !wants_page(headers) {
        return failure(StatusCode::FORBIDDEN, why).into_response();
    }
    let advice = format!(
        "<p>It has already been used, has expired, or is for another machine. Ask for a new link or code.</p>\
         <p class=muted>If you have opened it in this browser before, you are still logged in.</p>{OPEN_BUTTON}"
    );
    page(StatusCode::FORBIDDEN, "This link does not work", &advice)
}

/// Returns the page for a browser that has sent no valid cookie. It continues below the browser's login path, if that
/// has one.
pub(super) fn logged_out() -> Response {
    let advice = "<p>Ask the owner of these files to open their dashboard and choose <b>Machines</b>, \
         <b>Log in a phone</b>. Then point this device's camera at the code.</p>\
         <p><a class=\"button primary\" href=\"/\">Try again</a></p>\
         <p class=muted>On the machine itself, open p2p-node from the menu, or run <code>p2p-node open</code>.</p>";
    let page = page(StatusCode::UNAUTHORIZED, "You are not logged in", &format!("{advice}<script>{FORWARD}</script>"));
    ([(header::WWW_AUTHENTICATE, "Bearer")], page).into_response()
}

fn page(status: StatusCode, title: &str, advice: &str) -> Response {
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        BASE64_STANDARD.encode(Sha256::digest(FORWARD))
    );
    ([(header::CONTENT_SECURITY_POLICY, policy)], notice(status, title, advice)).into_response()
}
