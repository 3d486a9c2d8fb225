//! Defines the edits of a tree, and their outcomes.

use p2p_protocol::{
    Cid,
    dag::{ChildLink, FileMetadata, OWN_ATTRIBUTES, attribute_path},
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
    Swap(Box<EntryChange>),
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
            Self::Swap(change) => [Some(&change.content.path), None],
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

/// A change to one entry, with its attributes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryChange {
    /// The path with its old and new content. They are equal if only attributes change, and `None` for a directory.
    pub(crate) content: PathChange,
    /// The old and the new link in the attribute tree.
    pub(crate) attributes: [Option<ChildLink>; 2],
    /// For a directory, the old and the new mode in its node.
    pub(crate) modes: [Option<u32>; 2],
}

impl From<PathChange> for EntryChange {
    fn from(content: PathChange) -> Self {
        Self { content, attributes: [None; 2], modes: [None; 2] }
    }
}

impl EntryChange {
    /// Returns whether the change concerns only a directory's own attributes, and none of its entries.
    pub(super) fn is_of_directory(&self) -> bool {
        self.content.old.is_none() && self.content.new.is_none()
    }

    pub(super) fn is_removal(&self) -> bool {
        self.content.old.is_some() && self.content.new.is_none()
    }

    /// Returns the path in the attribute tree that the change concerns.
    pub(super) fn attribute_path(&self) -> TreePath {
        let mut path = attribute_path(&self.content.path);
        path.extend(self.is_of_directory().then(|| OWN_ATTRIBUTES.to_owned()));
        path
    }

    /// Returns the group of edits that replays the change.
    pub(crate) fn into_group(self) -> Vec<TreeEdit> {
        vec![TreeEdit::Swap(Box::new(self))]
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
    /// Whether the path of a [`TreeEdit::Swap`] was free.
    pub was_absent: bool,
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
