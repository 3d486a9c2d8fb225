//! HTTP over TCP: the dashboard, the commands as plain JSON, and content.
//!
//! On the dashboard's listener, everything except `/health/live` and `/health/ready` needs the
//! [token](crate::identity::web); [`guard`] has the other checks. [`api`] offers the commands, except those that access
//! files by path: browsers send files through [`upload`]. [`gateway`] serves files and directories, [`events`] streams
//! changes, and [`page`] serves the static files. [`dav`] and [`restic`] let other programs write to names.

mod api;
mod archive;
mod content;
mod dav;
mod diagnostics;
mod entry;
mod events;
mod gateway;
mod guard;
mod join_qr;
mod listen;
mod metrics;
mod page;
mod range;
mod restic;
mod upload;
mod volume;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{Router, http::StatusCode, middleware, routing::get};

pub use self::{
    diagnostics::MachineInfo,
    guard::DashboardNames,
    listen::{BoundHttpListener, HttpBinding, listen, listen_at},
};
use self::{
    gateway::{Audience, Gateway},
    guard::DashboardGuard,
};
use super::api::{
    routes::ApiState,
    server::{ServerShutdown, accept_loop},
};
use crate::{identity::web::DashboardAccess, net::address::own_ip, node::Node, store::DiskStatus};

/// How long the dashboard waits for the first bytes of content from peers.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the public gateway, with shutdown as in [`serve`]. `first_byte_timeout` bounds the wait for peers.
pub async fn serve_gateway(
    listener: BoundHttpListener,
    node: Node,
    first_byte_timeout: Duration,
    stop: ServerShutdown,
    grace: Duration,
) {
    let api = ApiState { node, stop: stop.clone() };
    let router = Gateway { api, audience: Audience::Public, first_byte_timeout }.routes();
    accept_loop(listener, router, stop, grace).await;
}

/// Serves the Prometheus metrics, with shutdown as in [`serve`].
pub async fn serve_metrics(listener: BoundHttpListener, node: Node, stop: ServerShutdown, grace: Duration) {
    accept_loop(listener, metrics::routes(node), stop, grace).await;
}

/// Serves the dashboard until `stop.stopping`. Requests in flight then have `grace` to finish.
pub async fn serve(
    listener: BoundHttpListener,
    (web, names): (&DashboardAccess, DashboardNames),
    node: Node,
    machine: MachineInfo,
    stop: ServerShutdown,
    grace: Duration,
) {
    let guard = Arc::new(DashboardGuard::new(web, listener.address(), names));
    let router = router(node, machine, &stop, guard);
    accept_loop(listener, router, stop, grace).await;
}

fn router(node: Node, machine: MachineInfo, stop: &ServerShutdown, guard: Arc<DashboardGuard>) -> Router {
    let disk = node.services().store.clone();
    let (api, jobs) = (ApiState { node, stop: stop.clone() }, upload::UploadJobs::default());
    Router::new()
        .route("/health/live", get(|| async { "ok\n" }))
        .route("/health/ready", get(async move || readiness(&disk.disk())))
        .route("/login", get(guard::login))
        .with_state(guard.clone())
        .merge(page::routes())
        .merge(dav::routes(api.clone()))
        .merge(restic::routes(api.clone(), machine.append_only))
        .merge(diagnostics::routes(machine))
        .merge(join_qr::routes(api.clone()))
        .merge(Gateway { api: api.clone(), audience: Audience::Owner, first_byte_timeout: FIRST_BYTE_TIMEOUT }.routes())
        .merge(entry::routes(api.clone()))
        .merge(events::routes(api.clone(), jobs.clone()))
        .merge(upload::routes(api.clone(), jobs))
        .merge(api::routes(api))
        .fallback(|| async { (StatusCode::NOT_FOUND, "not found\n") })
        .layer(middleware::from_fn_with_state(guard, guard::check))
}

/// Answers the readiness probe. A node that cannot store new data is not ready, although it still serves reads.
fn readiness(disk: &DiskStatus) -> (StatusCode, String) {
    match disk.problem().filter(|_| !disk.writable) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(complaint) => (StatusCode::SERVICE_UNAVAILABLE, format!("{complaint}\n")),
    }
}

/// Returns the login links: first for this machine, then for others if the dashboard listens on all addresses or has
/// configured origins.
pub fn links(address: SocketAddr, web: &DashboardAccess) -> Vec<String> {
    let elsewhere = address.ip().is_unspecified().then(own_ip).flatten().filter(|ip| !ip.is_loopback());
    let addresses =
        std::iter::once(local_address(address)).chain(elsewhere.map(|ip| SocketAddr::new(ip, address.port())));
    let origins = addresses.map(|address| format!("http://{address}")).chain(web.origins.iter().cloned());
    origins.map(|origin| format!("{origin}/login?token={}", *web.token)).collect()
}

/// Replaces an unspecified listen address with the loopback address.
pub fn local_address(address: SocketAddr) -> SocketAddr {
    if !address.ip().is_unspecified() {
        return address;
    }
    let loopback = if address.is_ipv4() { [127, 0, 0, 1].into() } else { std::net::Ipv6Addr::LOCALHOST.into() };
    SocketAddr::new(loopback, address.port())
}
