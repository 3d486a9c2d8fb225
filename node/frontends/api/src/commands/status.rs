//! `status`: summarises the node's state.

use p2p_node_daemon::{
    node::LocalNode,
    report::{AlertReceiverLine, NoticeLine, StatusReport, UnreadableLine},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, single_item};

/// Request for `status`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StatusRequest {
    /// Whether to include the fields `safety` and `machines`, which requires querying the other machines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check: bool,
    /// Whether to test the disk with a write first. This wakes a sleeping disk, so it is set only for requests that a
    /// person makes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub probe_disk: bool,
}

impl ApiCommand for StatusRequest {
    const PATH: &'static str = "status";
    const READ_ONLY: bool = true;
    type Answer = StatusReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<StatusReport> {
        let status = node.status();
        if self.probe_disk {
            status.probe_disk().await;
        }
        Ok(single_item(if self.check { status.checked_report().await } else { status.report() }))
    }
}

/// Request for `status --dismiss`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DismissRequest {}

impl ApiCommand for DismissRequest {
    const PATH: &'static str = "dismiss";
    type Answer = NoticeLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<NoticeLine> {
        Ok(item_stream(node.dismiss().await?))
    }
}

/// Request for `status --set-aside`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetAsideRequest {}

impl ApiCommand for SetAsideRequest {
    const PATH: &'static str = "set-aside";
    type Answer = UnreadableLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<UnreadableLine> {
        Ok(item_stream(node.set_aside_unreadable().await?))
    }
}

/// Request for `status --test-alert`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TestAlertRequest {}

impl ApiCommand for TestAlertRequest {
    const PATH: &'static str = "test-alert";
    type Answer = AlertReceiverLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Self::Answer> {
        Ok(item_stream(node.test_alert().await))
    }
}
