//! `conflicts`: the files of two-way names that were changed on several machines.

use futures::FutureExt as _;
use p2p_node_fs::two_way::{ConflictCopy, FileConflict};
use p2p_node_local::{
    node::LocalNode,
    report::{ConflictCopyLine, ConflictLine, rfc3339},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, item_stream};

/// `conflicts [NAME]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictsRequest {
    /// Reference to a name, or to a folder in it. Without it, all names are examined.
    #[serde(default)]
    pub reference: Option<String>,
}

impl ApiCommand for ConflictsRequest {
    const PATH: &'static str = "conflicts";
    const READ_ONLY: bool = true;
    type Answer = ConflictLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<ConflictLine> {
        async move {
            let conflicts = node.fs().conflicts(self.reference.as_deref()).await?;
            Ok(item_stream(conflicts.into_iter().map(line).collect::<Vec<_>>()))
        }
        .boxed()
    }
}

fn line(FileConflict { name, path, copies }: FileConflict) -> ConflictLine {
    let copy = |ConflictCopy { path, label, seconds }| ConflictCopyLine {
        path: path.join("/"),
        label,
        time: rfc3339(seconds.saturating_mul(1000)),
    };
    ConflictLine { name, path: path.join("/"), copies: copies.into_iter().map(copy).collect() }
}
