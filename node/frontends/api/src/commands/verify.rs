//! `verify`: rehashes all local chunks or checks one reference, and waits for the repairs.

use futures::FutureExt as _;
use p2p_node_daemon::{
    node::LocalNode,
    report::{RestoreTestReport, VerifyReport},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

/// Request for `verify`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VerifyRequest {}

impl ApiCommand for VerifyRequest {
    const PATH: &'static str = "verify";
    type Answer = VerifyReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<VerifyReport> {
        async move { Ok(single_item(node.status().verify(&call.progress).await?)) }.boxed()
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

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<VerifyReport> {
        async move { Ok(single_item(node.status().verify_reference(&self.reference, &call.progress).await?)) }.boxed()
    }
}

/// Request for `verify --drill`, which runs a restore test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreTestRequest {}

impl ApiCommand for RestoreTestRequest {
    const PATH: &'static str = "drill";
    type Answer = RestoreTestReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<Self::Answer> {
        async move { Ok(single_item(node.drill(&call.progress).await?)) }.boxed()
    }
}
