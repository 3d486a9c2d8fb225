//! Upgrades connections on the local socket from HTTP to another protocol (RFC 9110, section 7.8).

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, header},
    routing::post,
};
use hyper_util::rt::TokioIo;

use crate::{server::HttpStream, wire};

/// An upgraded connection.
pub type RawConnection = Box<dyn HttpStream>;

/// Returns the route of `protocol`, which hands its connections to `accept`.
pub fn router(protocol: &'static str, accept: impl Fn(RawConnection) + Clone + Send + Sync + 'static) -> Router {
    let upgrade = move |request: Request| async move {
        // This task ends as soon as the response has been written or the connection has closed.
        tokio::spawn(async move { hyper::upgrade::on(request).await.map(|raw| accept(Box::new(TokioIo::new(raw)))) });
        (StatusCode::SWITCHING_PROTOCOLS, [(header::CONNECTION, "upgrade"), (header::UPGRADE, protocol)])
    };
    Router::new().route(&wire::upgrade_path(protocol), post(upgrade))
}
