//! The two points at which a commit calls the floor above, which keeps the history.

use std::collections::HashSet;

use futures::future::BoxFuture;
use p2p_protocol::{
    Cid,
    catalogue::{NamePolicy, Publication, Timeline, WriterKind},
};

use super::Writer;
use crate::{
    Result,
    names::opening::EditableTree,
    trees::{CopyWait, TreePath, composed_path},
};

/// What the floor above does at each commit.
pub(crate) trait CommitHooks: Send + Sync {
    /// Saves what the history needs of the earlier versions, and then calls `publish`. The name's lock is held.
    fn before_commit<'a>(
        &'a self,
        writer: &'a Writer,
        commit: ComingCommit<'a>,
        publish: PublishStep<'a>,
    ) -> BoxFuture<'a, Result<Publication>>;

    /// Examines a version that a synced folder or a drive has made. The name's lock is not held.
    fn after_commit<'a>(&'a self, writer: &'a Writer, commit: FinishedCommit<'a>) -> BoxFuture<'a, ()>;
}

/// Publishes the version, and keeps this many of this machine's versions, including the new one (0 means all).
pub(crate) type PublishStep<'a> = Box<dyn FnOnce(u64) -> BoxFuture<'a, Result<Publication>> + Send + 'a>;

/// A version that is about to be published.
pub(crate) struct ComingCommit<'a> {
    pub(crate) name: &'a str,
    /// The timeline that it continues.
    pub(crate) line: Option<&'a Timeline>,
    pub(crate) rule: RetentionRule,
    pub(crate) policy: NamePolicy,
    /// The number of versions that the user has asked to keep with this commit.
    pub(crate) keep: Option<u64>,
    /// The policy that the name had until now.
    pub(crate) inherited: NamePolicy,
    pub(crate) replaced: Option<ReplacedFiles>,
    /// The version's time, in Unix milliseconds.
    pub(crate) time: u64,
    pub(crate) wait: CopyWait,
}

/// Entries that a commit deletes or replaces, and that must stay restorable for the trash period.
#[derive(Clone, Debug)]
pub(crate) struct ReplacedFiles {
    /// The version that has them.
    pub(crate) tree: EditableTree,
    pub(crate) entries: Vec<(TreePath, Cid)>,
}

/// A version that has been published.
pub(crate) struct FinishedCommit<'a> {
    /// The heads whose files it has changed, the current one first.
    pub(crate) heads: &'a [Publication],
    pub(crate) version: &'a Publication,
    pub(crate) drive: Option<&'a DriveWrites>,
}

/// The rule by which a new version drops older ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetentionRule {
    /// Keep every version for a day, then only snapshots.
    Timed,
    /// Keep the name's configured number of versions, plus any that the timed rule still protects.
    Counted,
    /// Keep exactly this many versions (0 means all) and no snapshots, as the user has just requested.
    Exactly(u64),
    /// Keep one version. A restic repository has its own history, and older versions would retain what `prune` removes.
    Repository,
}

impl RetentionRule {
    pub(crate) fn of(writer: Option<WriterKind>, is_edit: bool) -> Self {
        match writer {
            Some(WriterKind::Restic) => Self::Repository,
            Some(_) => Self::Timed,
            None if is_edit => Self::Timed,
            None => Self::Counted,
        }
    }
}

/// The paths that a drive wrote in a version. The rest of a two-way version may have been merged from other machines.
pub(crate) struct DriveWrites {
    pub(crate) device: Option<String>,
    /// The written paths, in composed Unicode form.
    pub(crate) paths: HashSet<TreePath>,
}

impl DriveWrites {
    pub(crate) fn cover(&self, path: &[String]) -> bool {
        let path = composed_path(path);
        (1..=path.len()).any(|end| self.paths.contains(&path[..end]))
    }
}
