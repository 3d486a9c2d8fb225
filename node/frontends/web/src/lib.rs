//! The HTTP servers on TCP: the dashboard, the commands as plain JSON, and stored content.
//!
//! On the dashboard's listener, [`rights`] defines which routes need the [token](p2p_node_daemon::identity::web), a
//! password or a phone's [`session`], and [`guard`] performs the other checks. The listener also offers the commands,
//! except those that access files by path; browsers send files through [`upload`] instead. [`gateway`] serves files,
//! [`browse`] folder listings, [`events`] live updates, and [`page`] the static files. WebDAV, restic and the routes
//! for [`nextcloud`]'s apps share the same listener.

mod answer;
mod backups;
mod browse;
mod cookie;
mod copy;
mod diagnostics;
mod entry;
mod events;
pub mod first_network;
mod first_run;
mod folders;
mod gateway;
mod guard;
mod html;
mod https;
mod limited;
mod listen;
mod login;
mod metrics;
mod nextcloud;
mod page;
mod photos;
mod preview_cache;
mod qr_code;
mod rate_limit;
#[doc(hidden)]
pub mod remedies;
pub mod rights;
mod session;
mod settings;
mod share;
mod tar_download;
#[cfg(test)]
mod tests;
mod thumbnails;
mod upload;
mod zip;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{Router, http::StatusCode, middleware, routing::get};
use p2p_node_api::{
    routes::ApiState,
    server::{ServerShutdown, accept_loop},
};
use p2p_node_daemon::{identity::web::DashboardAccess, node::LocalNode, report::DiskStatus, settings::HttpOrigin};
use p2p_node_dav::nextcloud::NextcloudState;
use p2p_node_util::boxed;
use tokio_util::task::AbortOnDropHandle;

pub use self::{
    diagnostics::MachineInfo,
    guard::DashboardNames,
    listen::{BoundHttpListener, HttpBinding, listen, listen_at},
};
use self::{
    gateway::{Audience, Gateway},
    guard::DashboardGuard,
    rate_limit::limit_files,
};

/// Time for requests in flight to finish when a listener stops.
pub const REQUEST_GRACE: Duration = Duration::from_secs(3);
/// How long the dashboard waits for the first bytes of content from peers.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the public gateway, with shutdown as in [`serve`]. `first_byte_timeout` bounds the wait for peers.
#[boxed]
pub async fn serve_gateway(listener: BoundHttpListener, api: ApiState<LocalNode>, first_byte_timeout: Duration) {
    let router = Gateway { api: api.clone(), audience: Audience::Public, first_byte_timeout }.routes();
    accept_loop(listener, limit_files(router, &api.node), api.stop, REQUEST_GRACE).await;
}

/// Serves share links and nothing else, with shutdown as in [`serve`].
#[boxed]
pub async fn serve_shares(listener: BoundHttpListener, api: ApiState<LocalNode>, origin: Option<HttpOrigin>) {
    api.node.serve_shares_at(listener.address());
    // Do not use a self-generated certificate for share links, because the recipients' browsers would not trust it.
    let certificate = api.node.https().filter(|https| !https.is_own());
    let router =
        https::require(limit_files(share::routes(api.clone()), &api.node), certificate, Vec::from_iter(origin));
    accept_loop(listener.with_certificate(certificate), router, api.stop, REQUEST_GRACE).await;
}

/// Serves the Prometheus metrics, with shutdown as in [`serve`].
#[boxed]
pub async fn serve_metrics(listener: BoundHttpListener, api: ApiState<LocalNode>) {
    accept_loop(listener, metrics::routes(api.node), api.stop, REQUEST_GRACE).await;
}

/// Serves the dashboard until `api.stop.stopping`. Requests in flight then have [`REQUEST_GRACE`] to finish.
#[boxed]
pub async fn serve(
    listener: BoundHttpListener,
    (web, names): (&DashboardAccess, DashboardNames),
    api: ApiState<LocalNode>,
    machine: MachineInfo,
) {
    let ApiState { node, stop } = api;
    let _preparing =
        AbortOnDropHandle::new(node.tasks().serve("thumbnails", photos::prepare_after_changes(node.clone())));
    let listener = listener.with_certificate(node.https());
    let router = router(listener.address(), (web, names), node, machine, &stop);
    accept_loop(listener, router, stop, REQUEST_GRACE).await;
}

/// Builds the router for the dashboard's listener at `address`, including its access checks.
pub fn router(
    address: SocketAddr,
    (web, names): (&DashboardAccess, DashboardNames),
    node: LocalNode,
    machine: MachineInfo,
    stop: &ServerShutdown,
) -> Router {
    node.serve_dashboard_at(address);
    let proxied = names.origins.clone();
    let certificate = node.https().cloned();
    let apps = Arc::new(NextcloudState::new(&node));
    let guard = DashboardGuard::new(web.clone(), node.replaced_access().clone(), address, names);
    let guard = Arc::new(guard.serving(&node, machine.has_other_users));
    let probed = node.clone();
    let (api, jobs) = (ApiState { node, stop: stop.clone() }, upload::UploadJobs::default());
    let files = Router::new()
        .merge(p2p_node_dav::routes(api.clone(), apps.clone()))
        .merge(p2p_node_restic::routes(api.clone(), machine.append_only))
        .merge(zip::routes(api.clone()))
        .merge(Gateway { api: api.clone(), audience: Audience::Owner, first_byte_timeout: FIRST_BYTE_TIMEOUT }.routes())
        .merge(upload::routes(api.clone(), jobs.clone()));
    let routes = Router::new()
        .route("/health/live", get(|| async { "ok\n" }))
        .route("/health/ready", get(async move || readiness(&probed.status().disk())))
        .route("/login", get(login::follow_link))
        .with_state(guard.clone())
        .merge(page::routes(page::DASHBOARD))
        .merge(first_run::routes(api.node.clone()))
        .merge(remedies::routes(api.clone()))
        .merge(nextcloud::routes(api.clone(), guard.clone(), apps))
        .merge(https::routes(certificate.clone()))
        .merge(diagnostics::routes(machine))
        .merge(settings::routes(api.node.clone(), address.port()))
        .merge(copy::routes(api.node.clone()))
        .merge(qr_code::routes(api.clone()))
        .merge(session::routes(api.clone()))
        .merge(folders::routes(api.clone()))
        .merge(backups::routes(api.clone()))
        .merge(browse::routes(api.node.clone()))
        .merge(photos::routes(api.node.clone()))
        .merge(thumbnails::routes(api.node.clone()))
        .merge(entry::routes(api.clone()))
        .merge(events::routes(api.clone(), jobs))
        .merge(limit_files(files, &api.node))
        .merge(p2p_node_api::http::commands::routes(api.clone()))
        .fallback(|| async { (StatusCode::NOT_FOUND, "not found\n") })
        .layer(middleware::from_fn_with_state(api.clone(), limited::confine))
        .layer(middleware::from_fn_with_state(guard, guard::check));
    // Unmatched requests are routed again with their prefix stripped. This happens before the guard runs, so the
    // guard checks the path that is actually served.
    let prefixed = Router::new().fallback_service(routes.clone()).layer(middleware::map_request(guard::strip_prefix));
    let shares = limit_files(share::routes(api.clone()), &api.node);
    https::require(routes.merge(shares).fallback_service(prefixed), certificate.as_ref(), proxied)
}

/// Answers the readiness probe. A node that cannot store new data is not ready, although it still serves reads.
fn readiness(disk: &DiskStatus) -> (StatusCode, String) {
    match disk.problem().filter(|_| !disk.writable) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(complaint) => (StatusCode::SERVICE_UNAVAILABLE, format!("{complaint}\n")),
    }
}
