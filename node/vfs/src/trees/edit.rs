//! Defines the edits of a tree, and their outcomes.

use p2p_protocol::{
    Cid,
    dag::{ChildLink, FileMetadata},
};

use super::{PathChange, TreePath};

/// One change to a tree. Paths match in any Unicode form.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum TreeEdit {
    /// Links stored content, which has the tree's key, at `path`.
    Put { path: TreePath, link: ChildLink, taken: WhenTaken },
    /// Removes an entry with all that is in it.
    Remove { path: TreePath },
    /// A precondition that fails unless `path` has the root `cid`, or does not exist if `cid` is `None`.
    Expect { path: TreePath, cid: Option<Cid> },
    /// Changes nothing, and fails unless `path` is an empty directory.
    ExpectEmpty { path: TreePath },
    /// Gives the directory at `path` the mode or time that `metadata` has.
    SetDirectory { path: TreePath, metadata: FileMetadata },
    /// Sets `path` to the stored root `cid`, or removes it for `None`, regardless of what is there.
    Reset { path: TreePath, cid: Option<Cid> },
    /// Replays a change that was made to another tree. Fails if this tree has changed the path differently.
    Swap(PathChange),
    /// Moves an entry to another path. With `replace`, a file may replace a file.
    Move { from: TreePath, to: TreePath, replace: bool },
    /// Creates a directory. With `parents`, also creates missing parents, and succeeds if the directory exists.
    MakeDirectory { path: TreePath, parents: bool },
    /// Sets the attributes of the entry that was just put at `path` to a stored subtree of an attribute tree.
    Attributes { path: TreePath, link: ChildLink },
}

impl TreeEdit {
    /// Returns the paths at which it puts or removes an entry.
    pub fn paths(&self) -> impl Iterator<Item = &TreePath> {
        let paths = match self {
            Self::Move { from, to, .. } => [Some(from), Some(to)],
            Self::Put { path, .. }
            | Self::Remove { path }
            | Self::Reset { path, .. }
            | Self::MakeDirectory { path, .. } => [Some(path), None],
            Self::Swap(change) => [Some(&change.path), None],
            Self::Expect { .. } | Self::ExpectEmpty { .. } | Self::SetDirectory { .. } | Self::Attributes { .. } => {
                [None, None]
            }
        };
        paths.into_iter().flatten()
    }

    /// Returns the path whose existing content, if any, this edit discards.
    pub(crate) fn overwrites(&self) -> Option<&TreePath> {
        if let Self::Put { path, .. } | Self::Remove { path } = self { Some(path) } else { None }
    }
}

/// The outcome of a group of edits.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Placed {
    /// The resulting path of the last edit, in the tree's own Unicode form.
    pub path: TreePath,
    /// Number of files that were replaced by other content.
    pub replaced: u64,
    /// The entry of each [`TreeEdit::Move`], in order.
    pub moved: Vec<MovedEntry>,
}

/// An entry that an edit has moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MovedEntry {
    /// Its root, which is stale for an edited directory.
    pub(super) root: Cid,
    /// Whether its new path was taken.
    pub(super) replaces: bool,
}

/// What a put does if its path exists. It never drops a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhenTaken {
    /// Fail.
    Refuse,
    /// A file replaces a file.
    Replace,
    /// A file replaces a file, and directories are merged.
    Merge,
    /// Directories are merged, and other content gets a [numbered name](super::paths::numbered_name).
    KeepBoth,
}

/// An existing entry of a tree, or its root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocatedEntry {
    /// The path in the tree's own Unicode form.
    pub path: TreePath,
    /// The entry's content.
    pub link: ChildLink,
    /// Whether it is a directory.
    pub is_directory: bool,
}
