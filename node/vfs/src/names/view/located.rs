//! Resolves references to entries with their version and path. A reader can navigate down from such an entry, but never
//! up.

use p2p_node_content::{
    inspect::{ResolvedNode, entries_in_parallel, file_name},
    walk::entries::WalkTop,
};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication},
    dag::{ChildLink, DirectoryEntry},
};

use super::{FsEntry, View, hidden::HidingRules};
use crate::{
    Result,
    error::FsError,
    names::{Names, opening::EditableTree},
    trees::{TreePath, join_path},
};

/// A file, directory or symbolic link of a published version.
#[derive(Clone, Debug)]
pub struct ViewedEntry {
    /// The version.
    pub view: View,
    /// The path in it.
    pub path: TreePath,
    /// What is there.
    pub entry: FsEntry,
    /// Set if hidden and excluded entries below this one are treated as absent.
    pub(super) hiding: Option<HidingRules>,
}

impl Names {
    /// Returns a version that has this root, is not encrypted, and is not in the trash.
    pub(crate) fn version_with_root(&self, root: &Cid) -> Option<Publication> {
        let is_readable =
            |version: &Publication| version.kind != ContentKind::Sealed && self.current_of(version).is_some();
        self.deps.catalogue.by_root(root).into_iter().find(is_readable)
    }

    /// Returns what is at `path` in a version.
    ///
    /// # Errors
    /// Fails if there is nothing, or it cannot be read.
    #[boxed]
    pub async fn view_in(&self, version: Publication, path: TreePath) -> Result<ViewedEntry> {
        let file_name = file_name(&version).to_owned();
        let tree = self.open_content(version)?;
        let mut found = View::of(self, tree).entry_at(path).await?;
        if found.path.is_empty() {
            found.entry.name = file_name;
        }
        Ok(found)
    }
}

impl View {
    pub(super) async fn entry_at(self, path: TreePath) -> Result<ViewedEntry> {
        let entry = self.lookup(&path).await?.ok_or_else(|| FsError::NotFound(join_path(&self.tree.name, &path)))?;
        Ok(ViewedEntry { view: self, path, entry, hiding: None })
    }
}

impl ViewedEntry {
    /// Returns the entry at the relative path `inside`. Fails if it does not exist or cannot be read.
    #[boxed]
    pub async fn below(&self, inside: &[String]) -> Result<Self> {
        if inside.is_empty() {
            return Ok(self.clone());
        }
        if self.hiding.is_some() {
            return self.visible_below(inside).await;
        }
        self.view.clone().entry_at([&self.path, inside].concat()).await
    }

    /// Returns the names and links in this directory, in no particular order. Fails if it cannot be read.
    #[boxed]
    pub async fn links(&self) -> Result<Vec<(String, ChildLink)>> {
        let directory = self.entry.resolve().await?;
        let entries = entries_in_parallel(&directory, &self.view.names.deps.tasks).await?;
        let (visible, _) = self.split_hidden(entries).await?;
        Ok(visible.into_iter().map(|entry| (entry.name, ChildLink { cid: entry.cid, tsize: entry.tsize })).collect())
    }

    /// Returns the entry that one of its [`links`](Self::links) leads to. Fails if that cannot be read.
    #[boxed]
    pub async fn child(&self, name: String, link: ChildLink) -> Result<Self> {
        let path = [&self.path, std::slice::from_ref(&name)].concat();
        let entry = self.view.describe(name, link).await?;
        Self { view: self.view.clone(), path, entry, hiding: self.hiding.clone() }.with_own_patterns().await
    }

    /// Like [`child`](Self::child), for a walk that has already read the entry's `root`. Fails if the patterns of a
    /// shared folder cannot be read.
    #[boxed]
    pub async fn walked_child(&self, link: &DirectoryEntry, root: Option<&ResolvedNode>) -> Result<Self> {
        let DirectoryEntry { name, cid, tsize } = link.clone();
        let path = [&self.path, std::slice::from_ref(&name)].concat();
        let root = root.map(|root| (&root.chunk, root.node()));
        let entry =
            FsEntry::of_root(self.view.source.clone(), name, ChildLink { cid, tsize }, root, self.view.published())?;
        Self { view: self.view.clone(), path, entry, hiding: self.hiding.clone() }.with_own_patterns().await
    }

    /// Returns the start of a walk at this entry, which the walk's consumer knows as `entry`.
    pub fn walk_top<E>(&self, entry: E) -> WalkTop<E> {
        let ChildLink { cid, tsize } = self.entry.link;
        WalkTop {
            entry,
            link: DirectoryEntry { name: self.entry.name.clone(), cid, tsize },
            source: self.view.source.clone(),
        }
    }

    /// Returns the error with which a command would refuse to change this entry, or `None` if it can be changed.
    pub fn refusal(&self) -> Option<FsError> {
        let View { names, tree, .. } = &self.view;
        match names.follow(&tree.head) {
            Err(why) => Some(why),
            Ok(head) if head.root != tree.head.root => {
                Some(FsError::OldVersion { reference: names.numbered_reference(&tree.head), newest: tree.name.clone() })
            }
            // A two-way name accepts every command, and replaces an outdated key automatically.
            Ok(head) if head.lineage.has_state => None,
            Ok(head) => names.check_editable(&EditableTree { head, ..(**tree).clone() }).err(),
        }
    }
}
