//! `conflicts`: lists the files in two-way folders that were changed concurrently on several machines, and resolves a
//! conflict by choosing which version to keep.

use p2p_node_daemon::{
    error::Error,
    node::LocalNode,
    report::{ConflictCopyLine, ConflictLine, ConflictResolution, rfc3339},
};
use p2p_node_vfs::{CURRENT_SIDE, ConflictChoice, ConflictCopy, FileConflict};
use p2p_protocol::Cid;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, receipt, single_item};

/// Request for `conflicts [NAME]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConflictsRequest {
    /// Reference to a stored folder or one of its subfolders. If absent, all stored folders are checked.
    pub reference: Option<String>,
}

impl ApiCommand for ConflictsRequest {
    const PATH: &'static str = "conflicts";
    const READ_ONLY: bool = true;
    type Answer = ConflictLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ConflictLine> {
        let conflicts = node.fs().conflicts(self.reference.as_deref()).await?;
        Ok(item_stream(conflicts.into_iter().map(line).collect::<Vec<_>>()))
    }
}

fn line(FileConflict { name, path, label, copies }: FileConflict) -> ConflictLine {
    // A label must select its side when it is passed to `--keep`.
    let label = label.map(|own| if copies.iter().any(|copy| copy.label == own) { own + CURRENT_SIDE } else { own });
    let copy = |ConflictCopy { path, label, seconds }| ConflictCopyLine {
        path: path.join("/"),
        label,
        time: rfc3339(seconds.saturating_mul(1000)),
    };
    ConflictLine { name, path: path.join("/"), label, copies: copies.into_iter().map(copy).collect() }
}

/// Request for `conflicts PATH --keep MACHINE` or `conflicts PATH --keep-both`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResolveConflictRequest {
    /// Reference to the file, or to one of its conflict copies.
    pub reference: String,
    /// The label or id of the machine whose version of the file is kept.
    pub keep: Option<String>,
    /// Whether to keep all conflicting versions instead of one machine's version.
    #[serde(default)]
    pub keep_both: bool,
    /// The CIDs of the conflicting versions that the user has compared. The request fails if the conflict now includes
    /// a version that is not in this list.
    pub seen: Option<Vec<String>>,
}

impl ApiCommand for ResolveConflictRequest {
    const PATH: &'static str = "resolve-conflict";
    type Answer = ConflictResolution;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ConflictResolution> {
        let choice = match (self.keep, self.keep_both) {
            (Some(machine), false) => ConflictChoice::Machine(machine),
            (None, true) => ConflictChoice::All,
            _ => return Err(Error::usage("Specify either keep or keep_both")),
        };
        let parse = |cids: Vec<String>| cids.iter().map(|cid| cid.parse::<Cid>()).collect::<Result<Vec<_>, _>>();
        let seen = self.seen.map(parse).transpose().map_err(|_| Error::usage("seen must be a list of CIDs"))?;
        let fs = node.fs();
        let resolved = fs.resolve_conflict(&self.reference, &choice, seen.as_deref()).await?;
        let above = &resolved.path[..resolved.path.len() - 1];
        Ok(single_item(ConflictResolution {
            changed: receipt::plain(fs, &resolved.receipt),
            path: resolved.path.join("/"),
            label: resolved.label,
            beside: resolved.beside.into_iter().map(|name| [above, &[name]].concat().join("/")).collect(),
            before: resolved.receipt.before.map(|before| fs.names().exact_reference(&before)),
        }))
    }
}
