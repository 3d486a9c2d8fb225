//! Defines the JSON output for unpublished writes, and for notices such as lost or conflicting writes.

use std::collections::BTreeMap;

use p2p_node_platform::shell::command;
use p2p_node_vfs::{FsNotice, RewriteUndo, UnpublishedWrites};
use serde::{Deserialize, Serialize};

/// Writes that exist only on this machine.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct UnpublishedReport {
    /// Number of writes that exist only on this machine.
    #[serde(default)]
    pub writes: u64,
    /// Total size of the written files in bytes.
    #[serde(default)]
    pub bytes: u64,
    /// One field for each stored folder whose writes cannot be published, with the reason as its value.
    #[serde(flatten)]
    pub stuck: BTreeMap<String, String>,
}

impl From<UnpublishedWrites> for UnpublishedReport {
    fn from(UnpublishedWrites { writes, bytes, stuck }: UnpublishedWrites) -> Self {
        // `stuck` is flattened into the JSON object, so a folder name can collide with a field. A trailing slash avoids
        // that and still refers to the folder.
        let key = |name: String| if matches!(&*name, "writes" | "bytes") { name + "/" } else { name };
        Self { writes, bytes, stuck: stuck.into_iter().map(|(name, why)| (key(name), why.to_string())).collect() }
    }
}

/// Output of `status --dismiss --json`: one line per dismissed notice.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NoticeLine {
    /// Type of the notice: `conflict`, `unsaved`, `revived`, `lost`, `dropped`, `rewritten`, `link_ended`,
    /// `only_in_backup`, `erasing`, `not_erased`, `locked_out`, `token_unsaved` or `friend`.
    pub kind: String,
    /// Name of the affected stored file or folder, or the machines that were locked out.
    pub name: String,
    /// Human-readable description of what happened.
    pub message: String,
}

impl From<&FsNotice> for NoticeLine {
    fn from(notice: &FsNotice) -> Self {
        let kind = match notice {
            FsNotice::Conflict { .. } => "conflict",
            FsNotice::Unsaved { .. } => "unsaved",
            FsNotice::Revived { .. } => "revived",
            FsNotice::Lost { .. } => "lost",
            FsNotice::LinkEnded { .. } => "link_ended",
            FsNotice::OnlyInBackup { .. } => "only_in_backup",
            FsNotice::Rewritten { .. } => "rewritten",
            FsNotice::Dropped { .. } | FsNotice::Forgetting { .. } => "dropped",
            FsNotice::Erasing { .. } => "erasing",
            FsNotice::NotErased { .. } => "not_erased",
        };
        let message = match notice {
            FsNotice::Dropped { .. } => {
                format!("{notice}: `p2p-node ls --removed` lists those that can still be restored")
            }
            FsNotice::Forgetting { .. } => format!("{notice}: until then, get or restore those that you need"),
            FsNotice::Rewritten { undo: Some(undo), .. } => {
                format!("{notice}. If that was not intended, {}", advise_undo(undo))
            }
            FsNotice::Rewritten { undo: None, .. } => {
                format!("{notice}. If that was not intended, look for an earlier version with `p2p-node history`")
            }
            _ => notice.to_string(),
        };
        Self { kind: kind.to_owned(), name: notice.name().to_owned(), message }
    }
}

fn advise_undo(undo: &RewriteUndo) -> String {
    let history = "reverts the whole folder; all later changes are then only in the history";
    match undo {
        RewriteUndo::Restore { reference } => format!("`{}` {history}", command("restore {}", &[reference])),
        RewriteUndo::Replace { reference, parent } => {
            let get = command("get --force {} {}", &[reference, &parent.to_string_lossy()]);
            format!("`{get}` on that machine {history}")
        }
        RewriteUndo::Copy { reference } => {
            format!("`{}` fetches a copy of the previous version", command("get {} restored", &[reference]))
        }
    }
}
