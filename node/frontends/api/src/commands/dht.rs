//! `dht`: shows the routing table, or runs a lookup.

use p2p_node_daemon::{
    node::LocalNode,
    report::{Lookup, RoutingTable},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `dht`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoutingTableRequest {}

impl ApiCommand for RoutingTableRequest {
    const PATH: &'static str = "dht";
    const READ_ONLY: bool = true;
    type Answer = RoutingTable;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<RoutingTable> {
        Ok(single_item(node.status().routing_table().await?))
    }
}

/// Request for `dht REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LookupRequest {
    /// Reference to the content whose root chunk is looked up.
    pub reference: String,
}

impl ApiCommand for LookupRequest {
    const PATH: &'static str = "dht-lookup";
    const READ_ONLY: bool = true;
    type Answer = Lookup;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Lookup> {
        let chunk = node.fs().root_chunk(&self.reference).await?;
        Ok(single_item(node.status().look_up(chunk).await?))
    }
}
