//! Waits for a daemon that starts its node again, in another network or with another identity.

use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::output::one;
use crate::{
    error::{Error, Result},
    front::{api::client::Client, verbs::Verb},
};

/// How long a stop and a start may take: with a large index most of a minute, and as much again under load.
const PATIENCE: Duration = Duration::from_secs(120);
/// Between two requests.
const PAUSE: Duration = Duration::from_millis(200);

/// Repeats `request` until its answer shows the change. `change` completes "The daemon has not come back …".
///
/// # Errors
/// No such answer came in time.
pub(super) async fn wait<V: Verb<Answer: DeserializeOwned>>(
    client: &Client,
    request: &V,
    change: &str,
    is_changed: impl Fn(V::Answer) -> bool,
) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        if let Ok(events) = client.call(request).await
            && one(events, |_| {}).await.is_ok_and(&is_changed)
        {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
    Err(Error::failed(format!("The daemon has not come back {change} yet"))
        .hint("`p2p-node status` shows when it has; its log says what keeps it"))
}
