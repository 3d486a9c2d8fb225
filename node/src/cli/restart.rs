//! Waits for a daemon to restart its node in another network or with a new identity.

use std::time::Duration;

use p2p_node_api::{client::ApiClient, commands::ApiCommand};
use p2p_node_daemon::error::{Error, Result};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::output::call_for_one;

/// Timeout for a restart. With a large index, a restart takes almost a minute, and twice as long under load.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay between two requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Repeats `request` until `is_changed` accepts its response. `change` completes the error message "The daemon has not
/// come back …".
///
/// # Errors
/// Fails if no such response arrives within the timeout.
pub(super) async fn wait<V: ApiCommand<Answer: DeserializeOwned>>(
    client: &ApiClient,
    request: &V,
    change: &str,
    is_changed: impl Fn(V::Answer) -> bool,
) -> Result<()> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while Instant::now() < deadline {
        if call_for_one(client, request).await.is_ok_and(&is_changed) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::failed(format!("The daemon has not come back {change} yet"))
        .hint("check with `p2p-node status`; the daemon's log shows the cause of the delay"))
}
