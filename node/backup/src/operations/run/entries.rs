//! Compares the entries of a version with earlier snapshots, to decide which of them a pass must read.
//!
//! A file is read unless a parent snapshot has it with the same content stamp, size and time, and all its blobs are
//! indexed. A directory is skipped if it is unchanged since the last intact snapshot.
//!
//! To detect such a directory, the walk compares its ctime and its `inode` field, which holds a hash of the directory's
//! part of the attribute tree. A snapshot counts as intact only if it is complete, and its blobs are known to have been
//! present since another program last changed the repository's packs or index files.

use std::{collections::HashMap, sync::OnceLock};

use futures::channel::{mpsc, oneshot};
use p2p_node_content::{inspect::ResolvedNode, walk::entries::VisitedEntry};
use p2p_node_util::blocking::BlockingError;
use p2p_node_vfs::{FsError, WalkedEntry};
use p2p_protocol::dag::DirectoryEntry;
use rustic_core::{DataId, TreeId, jiff::Timestamp, repofile::Node};

use crate::repository::{
    node::{content_stamp, quote_name, to_node},
    session::IndexedRepository,
};

/// The trees that earlier snapshots have for one directory.
#[derive(Clone, Default)]
pub(super) struct EarlierTrees {
    pub(super) parents: Vec<TreeId>,
    /// The tree in the last intact snapshot.
    pub(super) whole: Option<TreeId>,
}

/// Asks the job's thread to read trees, which blocks.
pub(super) type TreeQuestion = (EarlierTrees, oneshot::Sender<EarlierDirectory>);

/// The metadata of an entry in a parent snapshot.
struct EarlierNode {
    stamp: Option<Timestamp>,
    time: Option<Timestamp>,
    size: u64,
    subtree: Option<TreeId>,
    /// The blobs of a file, if all of them are indexed.
    content: Option<Vec<DataId>>,
}

/// The entries that earlier snapshots have in one directory, by quoted name.
#[derive(Default)]
pub(super) struct EarlierDirectory {
    nodes: HashMap<String, Vec<EarlierNode>>,
    /// The subdirectories in the last intact snapshot.
    whole: HashMap<String, Node>,
}

impl EarlierDirectory {
    /// Reads the `trees`. An unreadable tree is skipped, so its files are simply read again. Blocks.
    pub(super) fn read(repository: &IndexedRepository, trees: &EarlierTrees) -> Self {
        let nodes_of = |id: &TreeId| repository.get_tree(id).into_iter().flatten();
        let mut nodes = HashMap::<_, Vec<_>>::new();
        for node in trees.parents.iter().flat_map(nodes_of) {
            let is_file = node.is_file();
            let Node { name, meta, subtree, content, .. } = node;
            let content =
                content.filter(|blobs| is_file && blobs.iter().all(|blob| repository.get_index_entry(blob).is_ok()));
            let node = EarlierNode { stamp: meta.ctime, time: meta.mtime, size: meta.size, subtree, content };
            nodes.entry(name).or_default().push(node);
        }
        Self { nodes, whole: HashMap::new() }.with_whole(trees.whole.iter().flat_map(nodes_of))
    }

    /// Sets the entries that the last intact snapshot has here.
    pub(super) fn with_whole(self, nodes: impl IntoIterator<Item = Node>) -> Self {
        let directories = nodes.into_iter().filter(|node| node.subtree.is_some());
        Self { whole: directories.map(|node| (node.name.clone(), node)).collect(), ..self }
    }

    pub(super) fn trees_of(&self, name: &str) -> EarlierTrees {
        let name = quote_name(name);
        let mut parents = Vec::from_iter(self.nodes.get(&name).into_iter().flatten().filter_map(|node| node.subtree));
        parents.dedup();
        EarlierTrees { parents, whole: self.whole.get(&name).and_then(|node| node.subtree) }
    }

    /// Returns the nodes that have this name and content stamp.
    fn alike(&self, name: &str, stamp: Timestamp) -> impl Iterator<Item = &EarlierNode> + use<'_> {
        self.nodes.get(&quote_name(name)).into_iter().flatten().filter(move |node| node.stamp == Some(stamp))
    }

    /// Gives the file `node` the blobs that it had earlier, if it is unchanged.
    pub(super) fn reuse_content(&self, name: &str, node: &mut Node) {
        let alike = node.meta.ctime.into_iter().flat_map(|stamp| self.alike(name, stamp));
        let mut same = alike.filter(|it| it.time == node.meta.mtime && it.size == node.meta.size);
        node.content = same.find_map(|it| it.content.clone());
    }
}

/// What all entries of a pass share.
#[derive(Clone)]
pub(super) struct EntryContext {
    /// The mtime for an entry that has none, unless a parent snapshot has the same content at that path.
    pub(super) undated: Timestamp,
    pub(super) questions: mpsc::UnboundedSender<TreeQuestion>,
}

/// An entry of the version, and its node in the snapshot.
pub(super) struct BackedEntry {
    pub(super) walked: WalkedEntry,
    /// It has a subtree or content already if the entry is unchanged.
    pub(super) node: Node,
    context: EntryContext,
    trees: EarlierTrees,
    /// Read from `trees` before the entries of this directory are described.
    earlier: OnceLock<EarlierDirectory>,
}

impl BackedEntry {
    /// Describes the entry `name` of a directory, of which earlier snapshots have `siblings`.
    pub(super) fn new(context: EntryContext, siblings: &EarlierDirectory, name: &str, walked: WalkedEntry) -> Self {
        let stamp = content_stamp(&walked.entry().content.cid);
        // Reuse the earlier mtime for a file that has none. With each new version's time instead, the file would be
        // read again on every run.
        let undated = siblings.alike(name, stamp).find_map(|earlier| earlier.time).unwrap_or(context.undated);
        let mut node = to_node(name, &walked, stamp, undated);
        let identity = |of: &Node| (of.meta.ctime, of.meta.inode, of.meta.device_id);
        if node.is_file() {
            siblings.reuse_content(name, &mut node);
        } else if node.is_dir()
            && let Some(same) = siblings.whole.get(&node.name).filter(|whole| identity(whole) == identity(&node))
        {
            node = same.clone();
        }
        Self { walked, node, context, trees: siblings.trees_of(name), earlier: OnceLock::new() }
    }
}

impl VisitedEntry for BackedEntry {
    type Error = FsError;

    async fn child(&self, link: &DirectoryEntry, root: Option<&ResolvedNode>) -> Result<Self, FsError> {
        let walked = self.walked.child(link, root).await?;
        Ok(Self::new(self.context.clone(), self.earlier.get_or_init(EarlierDirectory::default), &link.name, walked))
    }

    fn is_opened(&self) -> bool {
        let node = &self.node;
        node.is_file() && node.content.is_none() || node.is_dir() && node.subtree.is_none()
    }

    async fn select(&self, links: Vec<DirectoryEntry>) -> Result<Vec<DirectoryEntry>, FsError> {
        if !self.trees.parents.is_empty() || self.trees.whole.is_some() {
            let (reply, answer) = oneshot::channel();
            self.context.questions.unbounded_send((self.trees.clone(), reply)).map_err(|_| BlockingError)?;
            let earlier = answer.await.map_err(|_| BlockingError)?;
            self.earlier.get_or_init(|| earlier);
        }
        Ok(links)
    }
}
