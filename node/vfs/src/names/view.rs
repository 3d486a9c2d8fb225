//! Read-only views of a name: its newest version, overlaid with the writes that this machine has acknowledged.
//!
//! Every reader on this machine sees those writes, even before they are published.

pub(crate) mod dates;
pub(crate) mod entry;
mod hidden;
mod leaves;
mod located;
mod modes;
mod walk;

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use futures::{FutureExt as _, future::try_join_all};
use p2p_node_cluster::copies::fetch::{FetchJob, FetchPurpose};
use p2p_node_content::inspect::MAX_PATH_BYTES;
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    Cid,
    catalogue::{ContentKind, Publication},
    dag::{ChildLink, FileMetadata},
};

pub use self::{
    entry::FsEntry,
    hidden::OmittedEntries,
    leaves::{StoredLeaves, StoredNode},
    located::ViewedEntry,
    walk::WalkedEntry,
};
use super::{Names, opening::EditableTree};
use crate::{
    Result,
    error::FsError,
    trees::{DraftNodes, PathMoves, Placed, TreeDraft, TreeEdit, TreePath, composed_path, fetch_node, join_path},
};

/// Maximum number of entries checked for over-long paths when a directory moves to a longer path. An over-long path
/// that this misses does not damage the name, but can be read only by a `get` of a folder above it.
const MAX_EXAMINED: usize = 2048;

/// An immutable snapshot of a name. It holds no lock while it waits for a peer. Cheap to clone, and all its reads are
/// cancel-safe.
#[derive(Clone, derive_more::Debug)]
#[debug("View({:?})", tree.name)]
pub struct View {
    names: Names,
    tree: Arc<EditableTree>,
    source: FetchJob,
    /// The version with the unpublished writes applied. It caches the directories that were read.
    draft: Arc<Mutex<TreeDraft<FetchJob>>>,
    /// A random id that changes with each unpublished write.
    revision: u64,
    /// The view of the version's attribute tree, once it was needed.
    attributes: Arc<OnceLock<Option<View>>>,
    /// The unpublished moves, which the attribute tree has not followed yet.
    moves: Arc<PathMoves>,
}

impl Names {
    pub(crate) async fn link_in(&self, version: &Publication, path: &[String]) -> Result<Option<ChildLink>> {
        self.view_of(version)?.link(path).await
    }

    pub(crate) fn view_of(&self, version: &Publication) -> Result<View> {
        Ok(View::of(self, self.open_version(version.clone())?))
    }
}

impl View {
    /// Returns the view of one version.
    pub fn of(names: &Names, tree: EditableTree) -> Self {
        Self::at(names, tree.root(), tree)
    }

    /// Returns the view of a version's attribute tree, if it has one.
    pub fn of_attributes(names: &Names, tree: EditableTree) -> Option<Self> {
        Some(Self::at(names, tree.head.lineage.attributes?, tree))
    }

    fn at(names: &Names, root: Cid, tree: EditableTree) -> Self {
        Self::of_nodes(names, names.trees().nodes_for(FetchPurpose::Read, &tree), root, tree)
    }

    /// Returns the view of a tree that continues `tree`, and whose directories may not be stored yet.
    pub(crate) fn of_nodes(names: &Names, nodes: DraftNodes<FetchJob>, root: Cid, tree: EditableTree) -> Self {
        let source = nodes.source.clone();
        let draft = Arc::new(Mutex::new(TreeDraft::new(nodes, root)));
        Self {
            names: names.clone(),
            tree: Arc::new(tree),
            source,
            draft,
            revision: 0,
            attributes: Arc::default(),
            moves: Arc::default(),
        }
    }

    /// Makes this handle's reads give up when no peer is sending.
    pub(crate) fn impatient(self) -> Self {
        Self { source: self.source.impatient(), ..self }
    }

    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    /// Returns the version, without the unpublished writes.
    pub fn tree(&self) -> &EditableTree {
        &self.tree
    }

    /// Returns this view with `edits` applied. The open directories are copied only if another reader shares this view.
    pub(crate) async fn with(mut self, edits: &[TreeEdit]) -> Result<(Self, Placed)> {
        let mut draft = match Arc::try_unwrap(self.draft) {
            Ok(only) => only.into_inner().unwrap_or_else(PoisonError::into_inner),
            Err(shared) => lock(&shared).clone(),
        };
        let placed = draft.apply_all(edits).await?;
        for edit in edits {
            if let TreeEdit::Move { from, to, .. } = edit {
                Arc::make_mut(&mut self.moves).0.push((composed_path(from), composed_path(to)));
            }
        }
        Ok((Self { draft: Arc::new(Mutex::new(draft)), revision: rand::random(), ..self }, placed))
    }

    /// Runs `read`, which polls a read of the draft once, and repeats it until no node is missing. Missing nodes are
    /// fetched between attempts, without holding the lock.
    async fn read<T>(&self, read: impl Fn(&mut TreeDraft<FetchJob>) -> Option<Result<T>>) -> Result<T> {
        let mut fetched = HashMap::new();
        loop {
            let (done, wanted) = lock(&self.draft).with_nodes(&mut fetched, &read);
            if let Some(done) = done {
                return done;
            }
            let chunks = try_join_all(wanted.iter().map(|cid| fetch_node(&self.source, &self.tree.name, *cid)));
            fetched.extend(wanted.iter().copied().zip(chunks.await?));
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Returns the link at `path`, if there is one. The link to an edited directory is stale, and shows only that it is
    /// a directory.
    ///
    /// # Errors
    /// Fails if a directory above it cannot be read.
    #[boxed]
    pub async fn link(&self, path: &[String]) -> Result<Option<ChildLink>> {
        self.read(|draft| draft.link(path).now_or_never()).await
    }

    /// Returns the root that `path` will have once this view's writes are published, or `Some(None)` if the path does
    /// not exist. Returns `None` for an edited directory, whose root is not known yet.
    pub(crate) async fn published_cid(&self, path: &[String]) -> Result<Option<Option<Cid>>> {
        self.read(|draft| draft.unedited_cid(path).now_or_never()).await
    }

    /// Returns a tag that changes whenever anything at or below `path` changes. For the root, no read is needed.
    ///
    /// # Errors
    /// Fails if a directory above it cannot be read.
    #[boxed]
    pub async fn change_tag(&self, path: &[String]) -> Result<String> {
        let stored = match path {
            [] => (!lock(&self.draft).has_edits()).then(|| self.tree.root()),
            _ => self.published_cid(path).await?.flatten(),
        };
        Ok(stored.map_or_else(|| self.revision.to_string(), |cid| cid.to_string()))
    }

    /// Returns whether `path` is a directory.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    #[boxed]
    pub async fn is_directory(&self, path: &[String]) -> Result<bool> {
        match self.read(|draft| draft.open_directory(path, false).now_or_never()).await {
            Err(FsError::NoFolder(_) | FsError::NotFolder(_)) => Ok(false),
            opened => opened.map(|_| true),
        }
    }

    /// Returns whether there is an entry at `path` that is not empty. Empty entries are all alike.
    pub(crate) async fn has_content(&self, path: &[String]) -> Result<bool> {
        Ok(match self.lookup(path).await? {
            Some(entry) if entry.kind == ContentKind::Directory => !self.links(path).await?.is_empty(),
            Some(entry) => entry.content.size > 0,
            None => false,
        })
    }

    /// Returns the names and links in a directory, sorted by name.
    pub(crate) async fn links(&self, path: &[String]) -> Result<Vec<(String, ChildLink)>> {
        self.read(|draft| draft.list(path).now_or_never()).await
    }

    /// Returns the mode and time of a directory that unpublished writes have changed.
    async fn edited_metadata(&self, path: &[String]) -> Result<Option<FileMetadata>> {
        if !lock(&self.draft).has_edits() {
            return Ok(None);
        }
        self.read(|draft| draft.edited_metadata(path).now_or_never()).await
    }

    /// Like [`links`](Self::links), but does not cache the directory in the view. Use it for walks of the whole tree.
    pub(crate) async fn links_in_passing(&self, path: &[String]) -> Result<Vec<(String, ChildLink)>> {
        let directory = self.lookup(path).await?.filter(|entry| entry.kind == ContentKind::Directory);
        let Some(entry) = directory else { return Err(FsError::NoFolder(join_path(&self.tree.name, path))) };
        if self.edited_metadata(path).await?.is_some() {
            return self.links(path).await;
        }
        let mut links = ViewedEntry { view: self.clone(), path: path.to_vec(), entry, hiding: None }.links().await?;
        links.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(links)
    }

    /// Returns whether the view has cached so many directories that it should be reopened.
    pub fn is_crowded(&self) -> bool {
        lock(&self.draft).is_crowded()
    }

    /// Checks that no path below `from` becomes too long if that entry is moved to the path `to` in `name`.
    ///
    /// # Errors
    /// [`FsError::BadPath`] if a path would be too long.
    #[boxed]
    pub async fn check_path_lengths(&self, from: &[String], name: &str, to: &[String]) -> Result<()> {
        let growth = join_path(name, to).len().saturating_sub(join_path(&self.tree().name, from).len());
        if growth == 0 || self.lookup(from).await?.is_none_or(|entry| entry.kind != ContentKind::Directory) {
            return Ok(());
        }
        let is_too_long = |path: &[String], _: &_| join_path(&self.tree().name, path).len() + growth > MAX_PATH_BYTES;
        // Ignore read errors, so that unreadable content does not prevent its folder from being moved.
        let found: Option<TreePath> = self.search(from, MAX_EXAMINED, is_too_long).await.unwrap_or_default();
        let why = format!("a path in it would be over {MAX_PATH_BYTES} bytes long");
        found.map_or(Ok(()), |_| Err(FsError::BadPath { path: join_path(name, to), why }))
    }
}
