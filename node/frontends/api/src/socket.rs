//! Connects to the local API's socket, and turns connection failures into errors with hints for the user.

use std::path::Path;

use p2p_node_daemon::{
    error::{Error, Kind, Result},
    system_service,
};
pub use p2p_node_platform::local_socket::ApiSocket;
use p2p_node_platform::local_socket::{self, ConnectedStream, LocalConnectError};

/// Connects to the daemon of `data_dir` and returns whether it runs as this user. Fails with [`Kind::NoDaemon`] if none
/// answers.
pub async fn connect(data_dir: &Path) -> Result<(ConnectedStream, bool)> {
    let no_daemon = || {
        Error::new(Kind::NoDaemon, "No daemon is running").hint(format!(
            "start one with: {}{}",
            system_service::start_command(data_dir),
            system_service::service_hint(data_dir)
        ))
    };
    local_socket::connect(data_dir).await.map_err(|why| match why {
        LocalConnectError::NoDaemon => no_daemon(),
        LocalConnectError::Denied => system_service::access_denied(data_dir),
        LocalConnectError::Untrusted(why) => why.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_daemon_is_reported_with_a_hint() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(connect(directory.path()).await.is_err_and(|why| why.kind == Kind::NoDaemon && why.hint.is_some()));
    }
}
