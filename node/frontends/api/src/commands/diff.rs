//! `diff`: lists the files in which two versions differ.
//!
//! The whole result is held in memory. Versions that are encrypted with different keys differ in every file.

use p2p_node_daemon::{
    node::LocalNode,
    report::{DiffLine, PathEvent},
};
use p2p_node_vfs::{FileChange, FileChangeKind};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream};

/// Request for `diff REF [REF]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiffRequest {
    /// Reference to the earlier content.
    pub old: String,
    /// Reference to the later content. The default is the same path in the current version.
    pub new: Option<String>,
}

impl ApiCommand for DiffRequest {
    const PATH: &'static str = "diff";
    const READ_ONLY: bool = true;
    type Answer = DiffLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DiffLine> {
        let (name, changes) = node.fs().history().diff(&self.old, self.new).await?;
        Ok(item_stream(changes.into_iter().map(move |FileChange { path, kind }| DiffLine {
            change: path_event(&kind),
            path: if path.is_empty() { name.clone() } else { path.join("/") },
            from: if let FileChangeKind::MovedFrom(from) = kind { Some(from.join("/")) } else { None },
        })))
    }
}

pub(super) fn path_event(kind: &FileChangeKind) -> PathEvent {
    match kind {
        FileChangeKind::Added => PathEvent::Added,
        FileChangeKind::Changed => PathEvent::Changed,
        FileChangeKind::Removed => PathEvent::Removed,
        FileChangeKind::MovedFrom(_) => PathEvent::Moved,
    }
}
