//! `share`: creates, lists and revokes share links.

use std::time::Duration;

use p2p_node_daemon::{node::LocalNode, report::ShareLine, shares::DEFAULT_LIFETIME};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, single_item};

/// Request for `share REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareRequest {
    /// Reference to a file or folder.
    pub reference: String,
    /// The lifetime of the link in seconds. If absent, the default lifetime applies.
    pub seconds: Option<u64>,
}

impl ApiCommand for ShareRequest {
    const PATH: &'static str = "share";
    type Answer = ShareLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ShareLine> {
        let lifetime = self.seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs);
        Ok(single_item(node.share(&self.reference, lifetime).await?))
    }
}

/// Request for `share`, which lists the share links.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareListRequest {}

impl ApiCommand for ShareListRequest {
    const PATH: &'static str = "shares";
    const READ_ONLY: bool = true;
    type Answer = ShareLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ShareLine> {
        Ok(item_stream(node.list_shares().await))
    }
}

/// Request for `share --stop ID`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareStopRequest {
    /// The link's id or address.
    pub id: String,
}

impl ApiCommand for ShareStopRequest {
    const PATH: &'static str = "share-stop";
    type Answer = ShareLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ShareLine> {
        Ok(single_item(node.stop_share(&self.id).await?))
    }
}
