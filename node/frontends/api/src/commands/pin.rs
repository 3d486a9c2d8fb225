//! `pin`, `unpin` and `ls --pinned`: manage full local copies.

use p2p_node_content::pin::ResolvedPin;
use p2p_node_daemon::{
    node::LocalNode,
    report::{CatalogueLine, PinReport, PinnedBy, UnpinReport, display_name},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ApiCommand, CommandContext, CommandResult, item_stream, single_item};

/// Request for `pin REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PinRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for PinRequest {
    const PATH: &'static str = "pin";
    type Answer = PinReport;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<PinReport> {
        let began = Instant::now();
        let whole = node.fs().pin(&self.reference, &call.progress).await?;
        let ResolvedPin { content, .. } = &whole.pinned;
        Ok(single_item(PinReport {
            cid: content.root.to_string(),
            name: display_name(content),
            pinned: pinned_by(&whole.pinned),
            size: content.size,
            chunks: whole.chunks,
            bytes: whole.bytes,
            seconds: began.elapsed().as_secs_f64(),
        }))
    }
}

/// Request for `unpin REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnpinRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for UnpinRequest {
    const PATH: &'static str = "unpin";
    type Answer = UnpinReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<UnpinReport> {
        let (cid, name) = node.fs().unpin(&self.reference).await?;
        Ok(single_item(UnpinReport { cid: cid.to_string(), name }))
    }
}

/// Request for `ls --pinned`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsPinnedRequest {}

impl ApiCommand for LsPinnedRequest {
    const PATH: &'static str = "ls-pinned";
    const READ_ONLY: bool = true;
    type Answer = CatalogueLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<CatalogueLine> {
        let mut lines = Vec::new();
        for pinned in node.fs().pins()? {
            let mut line = CatalogueLine::of(&pinned.content, node.fs());
            line.pinned = Some(pinned_by(&pinned));
            line.incomplete = !node.fs().names().holds_all(&pinned.content).await;
            lines.push(line);
        }
        Ok(item_stream(lines))
    }
}

fn pinned_by(pinned: &ResolvedPin) -> PinnedBy {
    if pinned.by_name { PinnedBy::Name } else { PinnedBy::Cid }
}
