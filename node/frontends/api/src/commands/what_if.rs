//! `what-if`: reports what would be lost if the given machines failed.

use p2p_node_daemon::{node::LocalNode, report::WhatIfReport};
use p2p_protocol::site::Site;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `what-if`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WhatIfRequest {
    /// Labels or ids of the machines that are assumed to be lost.
    #[serde(default)]
    pub machines: Vec<String>,
    /// The sites that are assumed to be lost, with all their machines and backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<Site>,
}

impl ApiCommand for WhatIfRequest {
    const PATH: &'static str = "what-if";
    type Answer = WhatIfReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<WhatIfReport> {
        Ok(single_item(node.status().what_if(&self.machines, &self.sites, &call.progress).await?))
    }
}
