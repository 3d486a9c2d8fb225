//! The daemon's listeners: the local socket, the dashboard, the gateway, the metrics and the share links.

use std::{net::SocketAddr, path::Path};

use p2p_node_api::socket::ApiSocket;
use p2p_node_daemon::{
    accounts::group_id,
    error::Result,
    identity::{web, web::DashboardAccess},
    settings::{GivenSettings, HttpOrigin, ListenSetting, Settings},
};
use p2p_node_web as http;
use p2p_node_web::{BoundHttpListener, HttpBinding};
use tokio_util::sync::CancellationToken;

/// Environment variable set by service managers that accept notifications (sd_notify(3)).
const NOTIFY_SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Returns which of the addresses were typed by a user, who can correct an unavailable address.
pub(super) fn given_interactively(given: &GivenSettings) -> [bool; 4] {
    let managed = std::env::var_os(NOTIFY_SOCKET_VARIABLE).is_some();
    ["http", "gateway", "metrics", "share-listen"].map(|key| given.text(key).is_some() && !managed)
}

/// The listeners of a running daemon.
pub(super) struct DaemonListeners {
    /// The local API socket.
    pub(super) socket: ApiSocket,
    /// The dashboard's listener, if enabled.
    pub(super) dashboard: Option<HttpBinding>,
    /// The IPFS gateway's listener, if enabled.
    pub(super) gateway: Option<HttpBinding>,
    /// The Prometheus listener, if enabled.
    pub(super) metrics: Option<HttpBinding>,
    /// The listener for share links alone, if enabled.
    pub(super) shares: Option<HttpBinding>,
}

impl DaemonListeners {
    /// Binds the listeners that `settings` configure.
    ///
    /// # Errors
    /// The socket cannot be created, or an address that was [`given_interactively`] is unavailable.
    pub(super) async fn open(settings: &Settings, interactive: [bool; 4]) -> Result<Self> {
        let (data_dir, [page_typed, gateway_typed, metrics_typed, shares_typed]) = (&settings.data_dir, interactive);
        let mut socket = ApiSocket::bind(data_dir).await?;
        let before = web::load(data_dir)?.and_then(|web| web.address);
        let dashboard = http::listen(settings.http, before, page_typed).await?;
        save_dashboard_address(data_dir, dashboard.as_ref().and_then(HttpBinding::address), &settings.http_origin)?;
        let open = async |served, option, interactive| match served {
            ListenSetting::Off => Ok(None),
            ListenSetting::At(address) => http::listen_at(address, option, interactive).await.map(Some),
        };
        let gateway = open(settings.gateway, "gateway", gateway_typed).await?;
        let metrics = open(settings.metrics, "metrics", metrics_typed).await?;
        let shares = open(settings.share_listen, "share-listen", shares_typed).await?;
        if let Some(group) = &settings.group {
            socket.share(data_dir, group, group_id(group))?;
        }
        Ok(Self { socket, dashboard, gateway, metrics, shares })
    }

    /// Returns the addresses of the dashboard, the gateway, the metrics and the links, where currently bound.
    pub(super) fn addresses(&self) -> [Option<SocketAddr>; 4] {
        [&self.dashboard, &self.gateway, &self.metrics, &self.shares]
            .map(|binding| binding.as_ref().and_then(HttpBinding::address))
    }
}

/// Saves the dashboard's address for `p2p-node web`.
pub(super) fn save_dashboard_address(
    data_dir: &Path,
    address: Option<SocketAddr>,
    origins: &[HttpOrigin],
) -> Result<DashboardAccess> {
    Ok(web::save(data_dir, address, origins.iter().map(ToString::to_string).collect())?)
}

/// Waits until the address is bound. Returns `None` if the listener is disabled or the daemon stops first.
pub(super) async fn wait_until_bound(
    binding: Option<HttpBinding>,
    stopping: &CancellationToken,
) -> Option<BoundHttpListener> {
    binding?.wait_until_bound(stopping).await
}
