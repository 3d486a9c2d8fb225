//! Serves the daemon's settings and recent log lines to the dashboard.

use std::sync::Arc;

use axum::{Json, Router, extract::State, http::header, routing::get};
use p2p_node_api::log_buffer::LogBuffer;
use p2p_node_daemon::settings::DisplayedSetting;

/// The settings and log that the dashboard shows.
#[derive(Clone, Default, Debug)]
pub struct MachineInfo {
    /// The settings, by option name.
    pub settings: Vec<DisplayedSetting>,
    /// The log's last lines.
    pub log: LogBuffer,
    /// Whether restic may delete nothing but its locks.
    pub append_only: bool,
    /// Whether other users of this machine can obtain the token. If so, the token does not grant access to local paths.
    pub has_other_users: bool,
}

pub(super) fn routes(machine: MachineInfo) -> Router {
    Router::new()
        .route("/api/v1/settings", get(async |State(machine): State<Arc<MachineInfo>>| Json(machine.settings.clone())))
        .route(
            "/api/v1/log",
            get(async |State(machine): State<Arc<MachineInfo>>| {
                ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], machine.log.lines().join("\n"))
            }),
        )
        .with_state(Arc::new(machine))
}
