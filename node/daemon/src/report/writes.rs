//! Reports of acknowledged writes that are not where they were meant to be.

use std::collections::BTreeMap;

use p2p_node_platform::shell::quote;
use p2p_node_vfs::{FsNotice, RewriteUndo, UnpublishedWrites};
use serde::{Deserialize, Serialize};

/// Writes that are on this machine alone.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct UnpublishedReport {
    /// Their number.
    #[serde(default)]
    pub writes: u64,
    /// The size of their files.
    #[serde(default)]
    pub bytes: u64,
    /// For each name whose writes cannot be published: why.
    #[serde(flatten)]
    pub stuck: BTreeMap<String, String>,
}

impl From<UnpublishedWrites> for UnpublishedReport {
    fn from(UnpublishedWrites { writes, bytes, stuck }: UnpublishedWrites) -> Self {
        // A folder's name can be that of a field. With a slash it is not, and still denotes the folder.
        let key = |name: String| if matches!(&*name, "writes" | "bytes") { name + "/" } else { name };
        Self { writes, bytes, stuck: stuck.into_iter().map(|(name, why)| (key(name), why.to_string())).collect() }
    }
}

/// Output of `status --dismiss --json`, one line for each notice that has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NoticeLine {
    /// `conflict`, `unsaved`, `revived`, `lost`, `dropped`, `rewritten`, `link_ended`, `only_in_backup`, `locked_out`
    /// or `token_unsaved`.
    pub kind: String,
    /// The name that was written, or the machines that were locked out.
    pub name: String,
    /// What happened, in words.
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
    let typed = |reference: &str| {
        let end_of_options = if reference.starts_with('-') { "-- " } else { "" };
        format!("{end_of_options}{}", quote(reference.as_ref()))
    };
    match undo {
        RewriteUndo::Restore { reference } => {
            format!(
                "`p2p-node restore {}` reverts the whole folder; all later changes are then only in the history",
                typed(reference)
            )
        }
        RewriteUndo::Replace { reference, parent } => {
            format!(
                "`p2p-node get --force {} {}` on that machine reverts the whole folder; all later changes are then \
                 only in the history",
                typed(reference),
                quote(parent)
            )
        }
        RewriteUndo::Copy { reference } => {
            format!("`p2p-node get {} restored` fetches a copy of the previous version", typed(reference))
        }
    }
}
