//! `erase`: removes a file or subfolder from all history, and lists the unfinished erasures.

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{
    node::LocalNode,
    report::{EraseReport, ErasureLine},
};
use p2p_node_vfs::EraseTarget;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, receipt, single_item};

/// Request for `erase REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EraseRequest {
    /// Reference to the file or subfolder. With `confirm`, it may also be a whole folder.
    pub reference: String,
    /// Whether only to agree to erasures that have already begun.
    #[serde(default)]
    pub confirm: bool,
    /// With `confirm`: the ids of the erasures that the user has seen. Empty means all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only: Vec<String>,
}

impl EraseRequest {
    fn into_target(self) -> EraseTarget {
        let Self { reference, confirm, only } = self;
        if confirm { EraseTarget::Requested { reference, only } } else { EraseTarget::Path(reference) }
    }
}

impl ApiCommand for EraseRequest {
    const PATH: &'static str = "erase";
    type Answer = EraseReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<EraseReport> {
        let (report, published) = node.erase(&self.into_target()).await?;
        Ok(single_item(EraseReport { short: receipt::plain(node.fs(), &published).short, ..report }))
    }
}

/// Request for `erase --dry-run`. It has its own API path, because it changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ErasePreviewRequest {
    /// The request to simulate.
    pub request: EraseRequest,
}

impl ApiCommand for ErasePreviewRequest {
    const PATH: &'static str = "erase-preview";
    const READ_ONLY: bool = true;
    type Answer = EraseReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<EraseReport> {
        Ok(single_item(node.preview_erase(&self.request.into_target()).await?))
    }
}

/// Request for `erase` without a reference.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ErasuresRequest {}

impl ApiCommand for ErasuresRequest {
    const PATH: &'static str = "erasures";
    const READ_ONLY: bool = true;
    type Answer = ErasureLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ErasureLine> {
        Ok(stream::iter(node.unfinished_erasures().await).map(Ok).boxed())
    }
}
