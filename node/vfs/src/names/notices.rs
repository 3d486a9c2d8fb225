//! Persistent notices, which `status` shows until the user dismisses them.
//!
//! They report acknowledged writes that could not be stored as intended, versions that a user dropped on another
//! machine, and mass rewrites of files.

use std::{mem::discriminant, path::PathBuf};

use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::boxed;
use serde::{Deserialize, Serialize};

use super::Names;
use crate::{Result, records::KeyedByName as _};

const NOTICES: RecordTable<FsNotice> = RecordTable::json(RecordKind::Notice);
pub(crate) const FORMATS: StoredFormats = &[&NOTICES];

/// Maximum number of notices of one kind that are stored per name. Every notice is also logged.
const MAX_NOTICES: usize = 100;
/// Maximum number of notices per name about rewritten files, so that they cannot crowd out a notice of data loss.
const MAX_REWRITE_NOTICES: usize = 5;

/// An event concerning acknowledged writes that needs the user's attention.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
#[expect(missing_docs, reason = "the variants document their fields")]
pub enum FsNotice {
    /// Changes from this machine could not be applied to the current version of `name`, and remain as a conflicting
    /// head.
    #[display("{name} has a conflict: it was changed here and on another machine")]
    Conflict { name: String },
    /// Files written to `name` could not be applied there, and were saved under the name `saved_as`.
    #[display("{name} changed while files were being written to it: those files were saved in \"{saved_as}\"")]
    Unsaved { name: String, saved_as: String },
    /// `name` was removed and freed while this machine was changing it. It now has only the files written here.
    #[display("{name} was removed on another machine: it now contains only what was added here")]
    Revived { name: String },
    /// The content that was written to `path`, which starts with `name`, is no longer on any machine. `at` is the
    /// running time, in seconds, at which the loss was detected.
    #[display("The content of {path} was lost after it was written")]
    Lost {
        name: String,
        path: String,
        #[serde(default)]
        at: u64,
    },
    /// The share link to `path`, which starts with `name`, was revoked.
    #[display("The link to {path} was revoked, because a different file or folder seems to be at that path now")]
    LinkEnded { name: String, path: String },
    /// A backup's snapshot of `name`, taken at `time` (RFC 3339), has changes that this machine never received.
    #[display("Some changes to {name} are only in the backup snapshot from {time}")]
    OnlyInBackup { name: String, time: String },
    /// A user of another machine, `machine`, has dropped versions of `name`.
    #[display("{machine} deleted versions of {name}")]
    Dropped { name: String, machine: String },
    /// A user of another machine has asked to forget versions of `name`. This machine, called `machine`, complies after
    /// its trash period.
    #[display("Another machine asked to forget versions of {name}; {machine} will delete them after its trash period")]
    Forgetting { name: String, machine: String },
    /// A user of `machine` has begun the erasure with this `id`, and this machine has not agreed to it yet.
    #[display("{machine} asked to erase a file from all history of {name}")]
    Erasing { name: String, machine: String, id: String },
    /// An erasure has finished, except in these `places`.
    #[display("The file that was erased from {name} may remain {places}")]
    NotErased { name: String, places: String },
    /// The synced folder or the drive on `machine` has rewritten at least `files` files of `name` since the version
    /// `before`.
    #[display(
        "At least {files} files in {name} were {} {} {machine} within minutes",
        if *are_deleted { "deleted" } else { "rewritten" },
        rewritten_by(device.as_deref())
    )]
    Rewritten {
        name: String,
        machine: String,
        files: u64,
        before: VersionMark,
        /// The label of the login that made the changes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        device: Option<String>,
        /// Whether the files were deleted rather than rewritten.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        are_deleted: bool,
        /// How to undo the changes. Set by [`notices`](crate::Features::notices) while the version `before` is still
        /// stored.
        #[serde(skip)]
        undo: Option<RewriteUndo>,
    },
}

impl FsNotice {
    /// Returns the name that was written.
    pub fn name(&self) -> &str {
        let (Self::Conflict { name }
        | Self::Unsaved { name, .. }
        | Self::Revived { name }
        | Self::Lost { name, .. }
        | Self::LinkEnded { name, .. }
        | Self::OnlyInBackup { name, .. }
        | Self::Forgetting { name, .. }
        | Self::Erasing { name, .. }
        | Self::NotErased { name, .. }
        | Self::Rewritten { name, .. }
        | Self::Dropped { name, .. }) = self;
        name
    }
}

/// Returns the words that precede the machine's name in a notice about rewritten files.
fn rewritten_by(device: Option<&str>) -> String {
    device.map_or_else(|| "on".to_owned(), |device| format!("by {device} through"))
}

/// Identifies a version by number and root, which also matches another machine's snapshot of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionMark {
    pub(crate) number: u64,
    pub(crate) root: String,
}

/// How a user gets the files of an earlier version back.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the variants document their fields")]
pub enum RewriteUndo {
    /// Restore this `reference`. Two-way folders then sync the restored files.
    Restore { reference: String },
    /// Run `get` on `reference` into `parent`, which replaces the folder. A restore would not change a one-way folder.
    Replace { reference: String, parent: PathBuf },
    /// Run `get` on `reference` to make a separate copy, because `get` cannot replace this one-way folder.
    Copy { reference: String },
}

impl Names {
    /// Returns a lost path of `name` whose notice has not been dismissed.
    pub(crate) fn unseen_loss(&self, name: &str) -> Result<Option<String>, StoreError> {
        let mut notices = NOTICES.readable_of(&self.deps.store, Some(name))?.into_iter();
        Ok(notices.find_map(|(_, notice)| if let FsNotice::Lost { path, .. } = notice { Some(path) } else { None }))
    }

    /// Records a notice, which is shown until the user dismisses it.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn give_notice(&self, notice: FsNotice) -> Result<(), StoreError> {
        tracing::warn!("{}.", notice.to_string().replace(char::is_control, "?"));
        let saved = NOTICES.readable_of(&self.deps.store, Some(notice.name()))?;
        if saved.iter().filter(|(_, other)| discriminant(other) == discriminant(&notice)).count() >= MAX_NOTICES {
            return Ok(());
        }
        let value = NOTICES.encode(&notice);
        let key = match &notice {
            FsNotice::Rewritten { name, .. } => {
                // Once all slots are used, the latest notice overwrites the last slot.
                let place = self.count_rewrite_notices(name)?.min(MAX_REWRITE_NOTICES - 1);
                NOTICES.key(name, &[place as u8])
            }
            // The key omits the time, so that a repeated attempt adds no second notice.
            FsNotice::Lost { name, path, .. } => NOTICES.key(name, &blake3::hash(path.as_bytes()).as_bytes()[..16]),
            _ => NOTICES.key(notice.name(), &blake3::hash(&value).as_bytes()[..16]),
        };
        self.deps.store.put_record(key, value).await
    }

    pub(crate) fn count_rewrite_notices(&self, name: &str) -> Result<usize, StoreError> {
        let saved = NOTICES.readable_of(&self.deps.store, Some(name))?;
        Ok(saved.iter().filter(|(_, notice)| matches!(notice, FsNotice::Rewritten { .. })).count())
    }

    /// Returns all stored notices, including those that no longer apply.
    pub(crate) fn saved_notices(&self) -> Result<Vec<FsNotice>, StoreError> {
        Ok(NOTICES.readable_of(&self.deps.store, None)?.into_iter().map(|(_, notice)| notice).collect())
    }

    pub(crate) async fn delete_notices(&self) -> Result<(), StoreError> {
        let saved = NOTICES.readable_of(&self.deps.store, None)?;
        self.deps.store.change_records(saved.into_iter().map(|(key, _)| (key, None)).collect()).await
    }

    /// Dismisses the notices about dropped versions of `name`, because the user has seen them on another machine.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn dismiss_drops(&self, name: &str) -> Result<(), StoreError> {
        let mut saved = NOTICES.readable_of(&self.deps.store, Some(name))?;
        saved.retain(|(_, notice)| matches!(notice, FsNotice::Dropped { .. } | FsNotice::Forgetting { .. }));
        self.deps.store.change_records(saved.into_iter().map(|(key, _)| (key, None)).collect()).await
    }

    /// Dismisses the notice about the erasure with this `id`.
    pub(crate) async fn dismiss_erasure(&self, id: &str) -> Result<(), StoreError> {
        let mut saved = NOTICES.readable_of(&self.deps.store, None)?;
        saved.retain(|(_, notice)| matches!(notice, FsNotice::Erasing { id: own, .. } if own == id));
        self.deps.store.change_records(saved.into_iter().map(|(key, _)| (key, None)).collect()).await
    }

    /// Dismisses the notices about paths in `name` for which `chosen` returns true. Returns whether there were any.
    pub(crate) async fn dismiss_about_paths(
        &self,
        name: &str,
        chosen: impl Fn(&FsNotice, &[String]) -> bool,
    ) -> Result<bool, StoreError> {
        let mut saved = NOTICES.readable_of(&self.deps.store, Some(name))?;
        saved.retain(|(_, notice)| match notice {
            FsNotice::LinkEnded { path, .. } | FsNotice::Lost { path, .. } => {
                chosen(notice, &Vec::from_iter(path.split('/').skip(1).map(str::to_owned)))
            }
            _ => false,
        });
        if saved.is_empty() {
            return Ok(false);
        }
        self.deps.store.change_records(saved.into_iter().map(|(key, _)| (key, None)).collect()).await?;
        Ok(true)
    }
}
