//! `verify`: rehashes all local chunks or checks one reference, and waits for the repairs.

use p2p_node_daemon::{
    node::LocalNode,
    report::{RestoreTestReport, VerifyReport},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, single_item};

/// Request for `verify`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VerifyRequest {}

impl ApiCommand for VerifyRequest {
    const PATH: &'static str = "verify";
    type Answer = VerifyReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<VerifyReport> {
        Ok(single_item(node.status().verify(&call.progress).await?))
    }
}

/// Request for `verify REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VerifyReferenceRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for VerifyReferenceRequest {
    const PATH: &'static str = "verify-reference";
    type Answer = VerifyReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<VerifyReport> {
        Ok(single_item(node.status().verify_reference(&self.reference, &call.progress).await?))
    }
}

/// Request for `verify --drill`, which runs a restore test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreTestRequest {}

impl ApiCommand for RestoreTestRequest {
    const PATH: &'static str = "drill";
    type Answer = RestoreTestReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Self::Answer> {
        Ok(single_item(node.drill(&call.progress).await?))
    }
}
