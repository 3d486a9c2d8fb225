//! Handles `/login`, and serves the pages shown to a user who is not logged in.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    http::{Extensions, HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use p2p_node_api::http::files::{failure, header_text};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use crate::{guard::DashboardGuard, html::notice, session::device_label};

/// The script that continues to the dashboard. `location.replace` keeps the link's secret out of the browser history. A
/// chat app's link preview runs no scripts, so it does not use the login.
const GO_ON: &str = "location.replace('/')";
/// A link to the dashboard. A browser that arrives from another site or app withholds its `SameSite` cookie, but sends
/// it when this link is followed.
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

/// Stores the secret from a login link in a cookie and forwards to the dashboard, which keeps the secret out of the
/// address bar and history.
pub(super) async fn follow_link(
    State(guard): State<Arc<DashboardGuard>>,
    Query(query): Query<LoginQuery>,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let secret = match query {
        LoginQuery::Owner { token } if guard.is_token(&token) => token,
        LoginQuery::Owner { .. } => {
            return refusal(
                &headers,
                "this link belongs to another node, or its token was replaced: run `p2p-node web` again",
            );
        }
        LoginQuery::OwnerOnce { once } => match guard.redeem_browser_code(&once) {
            Some(token) => token,
            None => return refusal(&headers, "this link has been used or has expired: run `p2p-node open` again"),
        },
        LoginQuery::Device { code } => {
            let label = device_label(header_text(&headers, "user-agent").unwrap_or_default());
            let guard = guard.clone();
            match tokio::task::spawn_blocking(move || guard.redeem(&code, label)).await {
                Ok(Some(secret)) => secret,
                _ => return refusal(&headers, "this code has already been used or has expired: scan a new one"),
            }
        }
    };
    let cookie = guard.set_cookie(&secret, &headers, &connection);
    // If the browser may have come from another site, serve a page instead of a redirect, which would still count as
    // cross-site and omit the cookie. Over plain HTTP, browsers do not send `Sec-Fetch-Site`.
    let may_be_foreign = !matches!(header_text(&headers, "sec-fetch-site"), Some("none" | "same-origin"));
    if may_be_foreign && wants_page(&headers) {
        let advice = format!("{OPEN_BUTTON}<script>{GO_ON}</script>");
        return (cookie, page(StatusCode::OK, "You are logged in", &advice)).into_response();
    }
    (StatusCode::SEE_OTHER, cookie, [(header::LOCATION, "/")]).into_response()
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

pub(super) fn logged_out() -> Response {
    let advice = "<p>Ask the owner of these files to open their dashboard and choose <b>Machines</b>, \
         <b>Log in a phone</b>. Then point this device's camera at the code.</p>\
         <p><a class=\"button primary\" href=\"/\">Try again</a></p>\
         <p class=muted>On the machine itself, open p2p-node from the menu, or run <code>p2p-node open</code>.</p>";
    ([(header::WWW_AUTHENTICATE, "Bearer")], page(StatusCode::UNAUTHORIZED, "You are not logged in", advice))
        .into_response()
}

fn page(status: StatusCode, title: &str, advice: &str) -> Response {
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'unsafe-inline'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
        BASE64_STANDARD.encode(Sha256::digest(GO_ON))
    );
    ([(header::CONTENT_SECURITY_POLICY, policy)], notice(status, title, advice)).into_response()
}
