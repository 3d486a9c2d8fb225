//! `watch`: streams catalogue updates, from now or from an earlier position.

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{error::Error, node::LocalNode, report::Update};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult};

/// Request for `watch`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WatchRequest {
    /// If set, the past updates after this position are replayed before the new updates.
    pub since: Option<u64>,
}

impl ApiCommand for WatchRequest {
    const PATH: &'static str = "watch";
    const READ_ONLY: bool = true;
    const UNTIL_STOPPED: bool = true;
    type Answer = Update;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Update> {
        // The subscription precedes the response stream, so that the client misses no later update.
        let changes = node.fs().names().watch(self.since).await?;
        let fs = node.fs().clone();
        let updates = stream::try_unfold((changes, fs), |(mut changes, fs)| async move {
            let Some(change) = changes.next().await.transpose()? else { return Ok::<_, Error>(None) };
            Ok(Some((Update::of(&change, &fs), (changes, fs))))
        });
        Ok(updates.boxed())
    }
}
