//! `stop`: stops the daemon and waits for it to exit.

use std::time::Duration;

use p2p_node_api::{
    client::ApiClient,
    commands::machine::{StopRequest, StopResponse},
};
use p2p_node_daemon::error::{Error, Result};

use super::output::warn;

/// How long to wait for the daemon to exit: three times as long as it is allowed to take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Stops the daemon, and returns once another could start on its data directory.
pub(super) async fn run(client: &ApiClient) -> Result<()> {
    if super::open::question::end(client.data_dir()).await {
        return Ok(());
    }
    if client.is_remote().await? {
        return Err(Error::refused("The daemon belongs to another user, or to the system")
            .hint("stop the system service with `sudo systemctl stop p2p-node`"));
    }
    // The daemon may exit before its response is complete, so an error only counts if it is still running.
    let asking = async { client.call(&StopRequest {}).await?.next(|_| {}).await };
    match asking.await {
        Ok(Some(StopResponse { unsaved })) if !unsaved.is_empty() => warn(&unsaved_warning(&unsaved)),
        Err(why) if client.check().await.is_ok() => return Err(why),
        Ok(_) | Err(_) => {}
    }
    let lock = client.data_dir().join("lock");
    let unlocked = tokio::task::spawn_blocking(move || std::fs::File::open(lock)?.lock_shared());
    match tokio::time::timeout(TIMEOUT, unlocked).await {
        Ok(Ok(Ok(()))) => Ok(()),
        _ => {
            Err(Error::failed("The daemon was asked to stop, but is still running").hint("check its log for the cause"))
        }
    }
}

pub(super) fn unsaved_warning(unsaved: &[String]) -> String {
    format!("Some changes may be only on this machine until its next start ({}).", unsaved.join("; "))
}
