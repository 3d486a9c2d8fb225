//! Redirects or refuses plain HTTP from other machines while HTTPS is enabled, and serves the CA certificate if the
//! machine has generated its own.
//!
//! No HSTS header is sent and redirects are temporary, because browsers would remember both after HTTPS is disabled.
//! HSTS would also apply to every port of the host.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header, uri::Authority},
    middleware::{self, Next},
    response::{IntoResponse as _, Redirect, Response},
    routing::get,
};
use p2p_node_api::{
    http::files::failure,
    server::{Caller, OverTls},
};
use p2p_node_daemon::{https::HttpsCertificate, settings::HttpOrigin};

use crate::{guard::host, login::wants_page};

#[derive(Clone)]
struct HttpsRule {
    https: Arc<HttpsCertificate>,
    /// Origins that may use plain HTTP, because a reverse proxy on another machine serves them.
    proxied: Arc<[HttpOrigin]>,
}

pub(crate) fn routes(https: Option<Arc<HttpsCertificate>>) -> Router {
    let authority = async move || match https.as_ref().and_then(|https| https.authority()) {
        Some(authority) => Ok(([(header::CONTENT_TYPE, "application/x-x509-ca-cert")], authority)),
        None => Err(failure(StatusCode::NOT_FOUND, "this machine has no certificate of its own")),
    };
    Router::new().route("/authority.crt", get(authority))
}

pub(crate) fn require(router: Router, https: Option<&Arc<HttpsCertificate>>, proxied: Vec<HttpOrigin>) -> Router {
    let Some(https) = https.cloned() else { return router };
    router.layer(middleware::from_fn_with_state(HttpsRule { https, proxied: proxied.into() }, check))
}

async fn check(State(rule): State<HttpsRule>, request: Request, next: Next) -> Response {
    let host = host(request.headers());
    let may_pass = request.extensions().get::<OverTls>().is_some()
        || request.extensions().get() != Some(&Caller::Other)
        || matches!(request.uri().path(), "/health/live" | "/health/ready")
        || rule.proxied.iter().any(|origin| origin.host().eq_ignore_ascii_case(host));
    if may_pass {
        return next.run(request).await;
    }
    if !rule.https.is_usable() {
        let why = "this address needs HTTPS but has no usable certificate: run `p2p-node status` on its machine";
        return failure(StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    }
    match (host.parse::<Authority>(), request.uri().path_and_query()) {
        (Ok(host), Some(path)) if request.method().is_safe() && wants_page(request.headers()) => {
            Redirect::temporary(&format!("https://{}:{}{path}", host.host(), host.port_u16().unwrap_or(80)))
                .into_response()
        }
        // Programs get an error instead of a redirect, because they would keep sending their password over plain HTTP
        // before following it.
        _ => failure(StatusCode::FORBIDDEN, "this address needs HTTPS: start it with https://").into_response(),
    }
}
