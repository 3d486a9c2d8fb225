//! Caches the chunk [use counts](super::uses) of recently edited trees, and persists those of large trees across
//! restarts.
//!
//! Without the counts, a save has to read the root of every file in the tree. The counts depend only on a tree's roots,
//! so old counts are never wrong, even if they come from a backup. They are useful as long as their version can still
//! be compared with the next.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use hashlink::LruCache;
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_content::distinct_chunks::{DistinctChunks, SavedChunks, SetLabel};
use p2p_node_store::Store;
use p2p_node_util::lock;
use p2p_protocol::Cid;

use super::{DraftNodes, OpenTree, TreeRoots, Trees, uses::add_difference};
use crate::{Result, error::FsError};

/// The directory, next to the scratch directory, that holds one file of counts per name.
const DIRECTORY: &str = "uses";
/// Maximum number of trees whose counts are cached. Each uses at most 1.2 MiB of memory, and 78 bytes of scratch space
/// per chunk. A machine syncs at most this many folders.
const CACHED_TREES: usize = 64;
/// Trees with fewer chunks are not cached: they can be walked in a few round trips, and should not evict a large tree.
const MIN_CACHED_CHUNKS: u64 = 64;
/// Trees with fewer chunks are not persisted: one walk after each start costs less than a write at each save.
const MIN_SAVED_CHUNKS: u64 = 1024;
/// A counts file is rewritten once it has more than this many records per chunk. Saved counts therefore take 78 to 156
/// bytes per chunk on disk.
const MAX_RECORDS_PER_CHUNK: u64 = 2;

/// How often a tree uses each chunk.
#[derive(Debug)]
pub(super) struct TreeUses {
    /// The roots of the counted tree. `None` if no tree has been counted yet.
    roots: Option<TreeRoots>,
    pub(super) chunks: DistinctChunks,
    /// Whether a lost node was counted as a leaf. The node may reappear, so such counts must not be persisted.
    has_gaps: bool,
    /// The file on disk that holds the same counts, if any.
    saved: Option<SavedChunks>,
}

impl TreeUses {
    /// Updates the counts to those of `roots` by adding `difference`. Blocks.
    pub(super) fn advance(
        &mut self,
        roots: TreeRoots,
        mut difference: DistinctChunks,
        has_gaps: bool,
    ) -> io::Result<()> {
        self.roots = Some(roots);
        self.has_gaps |= has_gaps;
        let saved = self.saved.take().filter(|_| !self.has_gaps);
        self.saved = saved.and_then(|saved| or_log(saved.append(&mut difference, label_of(roots))));
        self.chunks.append(difference)
    }

    /// Writes the counts file if one is due for a tree of `chunks` chunks, and frees most of the memory. Blocks.
    fn park(&mut self, path: &Path, chunks: u64, store: &Store) {
        self.saved.take_if(|saved| saved.records() > MAX_RECORDS_PER_CHUNK * chunks);
        let is_due = self.saved.is_none() && !self.has_gaps && chunks >= MIN_SAVED_CHUNKS;
        if let Some(roots) = self.roots
            && is_due
            && store.can_spare(chunks.saturating_mul(SavedChunks::RECORD_BYTES))
        {
            self.saved = or_log(SavedChunks::create(path, &mut self.chunks, label_of(roots)));
        }
        self.chunks.park();
    }
}

/// Logs and ignores an error with a counts file. Without the file, the tree merely has to be walked again.
fn or_log<T>(result: io::Result<T>) -> Option<T> {
    result.inspect_err(|error| tracing::debug!(%error, "cannot use the file with the use counts of a tree")).ok()
}

/// Encodes the two roots as a file label. Each half holds a length byte followed by a root's bytes.
fn label_of(roots: TreeRoots) -> SetLabel {
    let mut label = [0; _];
    for (half, root) in label.chunks_mut(size_of::<SetLabel>() / 2).zip([Some(roots.content), roots.attributes]) {
        let bytes = root.map(|root| root.to_bytes().to_vec()).unwrap_or_default();
        half[0] = bytes.len() as u8;
        half[1..=bytes.len()].copy_from_slice(&bytes);
    }
    label
}

fn roots_in(label: &SetLabel) -> Option<TreeRoots> {
    let root = |half: &[u8]| Cid::from_bytes(half.get(1..=half[0].into())?).ok();
    let (content, attributes) = label.split_at(label.len() / 2);
    Some(TreeRoots { content: root(content)?, attributes: root(attributes) })
}

/// The use counts that are in memory, by name.
#[derive(Debug)]
pub(super) struct UseCache(Mutex<LruCache<String, TreeUses>>);

impl Default for UseCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(CACHED_TREES)))
    }
}

impl UseCache {
    fn take(&self, name: &str) -> Option<TreeUses> {
        lock(&self.0).remove(name)
    }

    fn insert(&self, name: &str, uses: TreeUses) {
        lock(&self.0).insert(name.to_owned(), uses);
    }
}

impl Trees {
    /// Computes and caches the use counts of `tree`, ready for its next version.
    pub(crate) async fn count_uses(&self, tree: &dyn OpenTree) -> Result<()> {
        let uses = self.uses_of(&self.nodes(tree), Some(tree.roots())).await?;
        self.keep_uses(tree.name(), uses, tree.stored().chunks).await
    }

    /// Returns whether use counts of the tree `name` are in memory.
    pub(crate) fn has_counted_uses(&self, name: &str) -> bool {
        lock(&self.uses.0).contains_key(name)
    }

    /// Caches the counts of the tree `name`, which has `chunks` chunks.
    pub(super) async fn keep_uses(&self, name: &str, mut uses: TreeUses, chunks: u64) -> Result<()> {
        if chunks < MIN_CACHED_CHUNKS {
            return Ok(());
        }
        let path = self.uses_path(name);
        let store = self.deps.store.clone();
        let park = move || {
            uses.park(&path, chunks, &store);
            uses
        };
        let uses = self.deps.blocking.run(park).await?;
        // Do not cache fragmented counts. Reloading them from their file compacts them into few runs.
        if !uses.chunks.is_fragmented(chunks) {
            self.uses.insert(name, uses);
        }
        Ok(())
    }

    /// Returns the use counts of `roots`. They are derived from the counts of another version if that version is still
    /// readable, and otherwise computed by a full walk.
    pub(super) async fn uses_of(&self, nodes: &DraftNodes<FetchJob>, roots: Option<TreeRoots>) -> Result<TreeUses> {
        let chunks = DistinctChunks::new(&self.deps.scratch);
        let empty = TreeUses { roots: None, chunks, has_gaps: false, saved: None };
        let Some(roots) = roots else { return Ok(empty) };
        if let Some(cached) = self.uses.take(&nodes.name)
            && let Ok(uses) = self.recount(nodes, cached, roots).await
        {
            return Ok(uses);
        }
        if let Some(saved) = self.load_uses(&nodes.name, roots).await
            && let Ok(uses) = self.recount(nodes, saved, roots).await
            && !uses.has_gaps
        {
            return Ok(uses);
        }
        tracing::debug!(name = nodes.name, "counting the uses of all chunks of a tree");
        self.recount(nodes, empty, roots).await
    }

    /// Turns the counts of any tree into those of `roots`.
    async fn recount(&self, nodes: &DraftNodes<FetchJob>, uses: TreeUses, roots: TreeRoots) -> Result<TreeUses> {
        if uses.roots == Some(roots) {
            return Ok(uses);
        }
        // A file that is already lost must not block other changes.
        let is_lost = |why: &FsError, _| self.is_lost(why);
        let disk = (&*self.deps.scratch, &self.deps.blocking);
        let gain = add_difference(nodes, (uses.roots, roots), uses.chunks.empty_clone(), disk, is_lost).await?;
        Ok(self.on_disk(uses, move |uses| uses.advance(roots, gain.difference, gain.has_gaps)).await?.0)
    }

    fn uses_directory(&self) -> PathBuf {
        self.deps.scratch.with_file_name(DIRECTORY)
    }

    fn uses_path(&self, name: &str) -> PathBuf {
        self.uses_directory().join(&blake3::hash(name.as_bytes()).to_hex()[..32])
    }

    /// Loads the saved counts of `name`, if those of `wanted` can be derived from them.
    async fn load_uses(&self, name: &str, wanted: TreeRoots) -> Option<TreeUses> {
        let path = self.uses_path(name);
        let trees = self.clone();
        let load = move || {
            // The wanted tree may be unpublished, like the revisions that an erasure derives from each other.
            let is_wanted = SavedChunks::peek_label(&path).is_ok_and(|label| label == label_of(wanted));
            if !is_wanted && !trees.is_of_retained_version(&path) {
                return None;
            }
            let (saved, chunks) = or_log(SavedChunks::load(&path, DistinctChunks::new(&trees.deps.scratch)))?;
            Some(TreeUses { roots: Some(roots_in(saved.label())?), chunks, has_gaps: false, saved: Some(saved) })
        };
        self.deps.blocking.run(load).await.ok()?
    }

    /// Returns whether the label of the counts file at `path` refers to a version that is still retained. Blocks.
    fn is_of_retained_version(&self, path: &Path) -> bool {
        SavedChunks::peek_label(path).ok().as_ref().and_then(roots_in).is_some_and(&self.deps.is_kept)
    }

    /// Deletes the counts files of versions that are no longer retained. Counts that are still in use are written again
    /// at the next save.
    pub(crate) async fn prune_uses(&self) {
        let trees = self.clone();
        let prune = move || {
            let paths = fs::read_dir(trees.uses_directory()).into_iter().flatten().flatten().map(|entry| entry.path());
            for path in paths.filter(|path| !trees.is_of_retained_version(path)) {
                or_log(fs::remove_file(path));
            }
        };
        let _next_time = self.deps.blocking.run(prune).await;
    }
}
