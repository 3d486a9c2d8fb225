//! Stores the difference between a new tree and a trusted version: the new nodes and the updated manifest.

use std::io;

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::{
    fetch::FetchJob,
    replicate::{ReplicationJob, ReplicationOptions},
};
use p2p_node_content::{distinct_chunks::DistinctChunks, inspect::ReadError};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, Key, MAX_CHUNK_BYTES,
    dag::ChildLink,
    manifest::{ChunkListing, MAX_INLINE_ENTRIES, ManifestEditStep, ManifestEditor, ManifestForm, ManifestRef},
};

use super::{
    DraftNodes, OpenTree, TreeDeps, Trees,
    kept_uses::TreeUses,
    uses::{TreeGain, add_difference},
};
use crate::{Result, error::FsError};

/// Maximum number of changed chunks for which a manifest is edited in memory, using about 30 MiB. With more, it is
/// rewritten from scratch.
const MAX_MANIFEST_CHANGES: usize = 4096;
/// Number of chunks confirmed per step, chosen to fit in one request.
const CONFIRM_BATCH: usize = 1024;
/// Concurrent reads of manifest nodes, of about 2 KB each.
const CONCURRENT_READS: usize = 64;

/// The content root and attribute root of a version, as CIDs of their plaintext.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TreeRoots {
    pub(crate) content: Cid,
    pub(crate) attributes: Option<Cid>,
}

impl From<Cid> for TreeRoots {
    fn from(content: Cid) -> Self {
        Self { content, attributes: None }
    }
}

/// A tree whose chunks and manifest are stored.
#[derive(Debug)]
pub struct StoredTree {
    pub(crate) listing: ChunkListing,
    pub(crate) chunks: u64,
    pub(crate) size: u64,
}

/// How many copies a commit waits for. The default is the name's full number of copies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CopyWait {
    /// The number of copies that is sufficient.
    pub copies: Option<u8>,
    /// Whether to store only on this node, without contacting any peer.
    pub local: bool,
    /// As [`ReplicationOptions::leaves_slow`].
    pub leaves_slow: bool,
}

impl CopyWait {
    /// For a background save that no command waits for. The resulting version is trusted as if it had all its copies.
    pub const BACKGROUND: Self = Self { copies: None, local: false, leaves_slow: true };

    /// Returns the options for a name with `wanted` copies.
    pub fn replication(self, wanted: u8) -> ReplicationOptions {
        ReplicationOptions { wanted, wait: self.copies, local: self.local, leaves_slow: self.leaves_slow }
    }
}

impl Trees {
    /// Stores the chunks of the tree at `root` that are not in `old`, and its manifest. `is_sent` means that the chunks
    /// which are already stored have their copies, and need no confirmation.
    pub(crate) async fn store_tree(
        &self,
        nodes: &DraftNodes<FetchJob>,
        mut old: Option<&dyn OpenTree>,
        root: TreeRoots,
        (job, is_sent): (&ReplicationJob, bool),
    ) -> Result<StoredTree> {
        let TreeDeps { scratch, blocking, .. } = &*self.deps;
        if let Some(old) = old.filter(|old| old.roots() == root) {
            confirm_root(nodes, root.content, job).await?;
            return Ok(old.stored());
        }
        let roots = (old.map(OpenTree::roots), root);
        let TreeGain { mut difference, mut growth, mut has_gaps } =
            self.confirm_gained(nodes, roots, (job, is_sent)).await?;
        // A replaced node is lost, so recount from scratch. If the new tree is complete, its manifest then lists no
        // chunk of the lost files that it replaced.
        if has_gaps && let Ok(whole) = Box::pin(self.confirm_gained(nodes, (None, root), (job, true))).await {
            difference = whole.difference;
            growth = whole.growth;
            has_gaps = false;
            old = None;
        }
        let before = old.map(OpenTree::stored);
        let size =
            growth.saturating_add(before.as_ref().map_or(0, |old| old.size).into()).clamp(0, u64::MAX.into()) as u64;
        let uses = self.uses_of(nodes, old.map(OpenTree::roots)).await?;
        let update = move |uses: &mut TreeUses| {
            let keys = difference.few_keys(MAX_MANIFEST_CHANGES);
            uses.advance(root, difference, has_gaps)?;
            keys.map(|keys| uses.chunks.look_up(keys)).transpose()
        };
        let (mut uses, changes) = self.on_disk(uses, update).await?;
        let (listing, chunks) = if let Some(changes) = changes
            && let Some(manifest) = before.and_then(|old| old.listing.prefix_tree(old.chunks))
            && let Some((manifest, made)) = edit_manifest(&nodes.source, manifest, changes).await
        {
            submit_all(made, job).await?;
            (ChunkListing::PrefixTree(manifest.root), manifest.entries)
        } else {
            let sorted;
            (uses, sorted) = self.on_disk(uses, |uses| uses.chunks.snapshot()).await?;
            let scratch_error = |why| ReadError::scratch(scratch, &why).into();
            let (submit, too_large) = (|_, made| submit_all(made, job), |_| FsError::TooLarge(nodes.name.clone()));
            sorted.list_in_steps(ManifestForm::PrefixTree, blocking, submit, scratch_error, too_large).await?
        };
        self.keep_uses(&nodes.name, uses, chunks).await?;
        Ok(StoredTree { listing, chunks, size })
    }

    /// Writes the whole manifest of a published version. No leaf is read, so a lost leaf does not prevent listing the
    /// others.
    pub(crate) async fn store_manifest(
        &self,
        tree: &dyn OpenTree,
        form: ManifestForm,
        job: &ReplicationJob,
    ) -> Result<()> {
        let TreeDeps { scratch, blocking, .. } = &*self.deps;
        let gain = self.confirm_gained(&self.nodes(tree), (None, tree.roots()), (job, true)).await?;
        let (_all, sorted) = self.on_disk(gain.difference, DistinctChunks::snapshot).await?;
        let scratch_error = |why| ReadError::scratch(scratch, &why).into();
        let too_large = |_| FsError::TooLarge(tree.name().to_owned());
        sorted.list_in_steps(form, blocking, |_, made| submit_all(made, job), scratch_error, too_large).await.map(drop)
    }

    /// Stores or confirms the chunks that are in the second of `roots` but not in the first.
    pub(crate) async fn confirm_gained(
        &self,
        nodes: &DraftNodes<FetchJob>,
        roots: (Option<TreeRoots>, TreeRoots),
        (job, is_sent): (&ReplicationJob, bool),
    ) -> Result<TreeGain> {
        let (empty, disk) = (DistinctChunks::new(&self.deps.scratch), (&*self.deps.scratch, &self.deps.blocking));
        let is_lost = |why: &FsError, uses: i64| uses < 0 && self.is_lost(why);
        let TreeGain { difference, growth, has_gaps } = add_difference(nodes, roots, empty, disk, is_lost).await?;
        if growth < 0 {
            job.allow_reserve();
        }
        let (difference, mut gained) = self.on_disk(difference, DistinctChunks::snapshot).await?;
        loop {
            let mut batch;
            (gained, batch) = self.on_disk(gained, |gained| gained.take(CONFIRM_BATCH)).await?;
            if batch.is_empty() {
                return Ok(TreeGain { difference, growth, has_gaps });
            }
            let made = batch.iter().filter_map(|chunk| nodes.made.get(&chunk.cid.hash).cloned()).collect();
            submit_all(made, job).await?;
            batch.retain(|chunk| !is_sent && !nodes.made.contains_key(&chunk.cid.hash));
            confirm(batch, &nodes.name, job).await?;
        }
    }

    /// Checks that stored content is complete, and renews its chunks as part of `job`.
    pub(crate) async fn confirm_in(
        &self,
        nodes: &DraftNodes<FetchJob>,
        link: ChildLink,
        job: &ReplicationJob,
    ) -> Result<()> {
        if link.cid.codec == Codec::Raw {
            let (cid, length) = nodes.stored(link.cid, link.tsize);
            return confirm(vec![ChunkRef { cid, length }], &nodes.name, job).await;
        }
        self.confirm_gained(nodes, (None, link.cid.into()), (job, false)).await.map(drop)
    }

    /// Runs `work` on a blocking thread, and hands `state` back.
    pub(super) async fn on_disk<S: Send + 'static, T: Send + 'static>(
        &self,
        mut state: S,
        work: impl FnOnce(&mut S) -> io::Result<T> + Send + 'static,
    ) -> Result<(S, T)> {
        let done = self.deps.blocking.run(move || work(&mut state).map(|result| (state, result))).await?;
        Ok(done.map_err(|why| ReadError::scratch(&self.deps.scratch, &why))?)
    }

    pub(crate) async fn begin_job(&self, options: ReplicationOptions) -> Result<ReplicationJob> {
        self.deps.replicate.check_disk()?;
        Ok(self.deps.replicate.begin(options).await)
    }
}

/// Returns the edited manifest and its new nodes, or `None` if the chunk listing must be rewritten from scratch.
async fn edit_manifest(
    source: &FetchJob,
    old: ManifestRef,
    changes: Vec<(Key, Option<ChunkRef>)>,
) -> Option<(ManifestRef, Vec<Chunk>)> {
    let mut editor = ManifestEditor::new(old, changes);
    loop {
        match editor.next_step()? {
            ManifestEditStep::Need(wanted) => {
                let read = stream::iter(wanted).map(|node| async move { source.manifest_node(node).await.ok()? });
                let read: Vec<_> = read.buffered(CONCURRENT_READS).collect().await;
                editor.supply(&read.into_iter().collect::<Option<Vec<_>>>()?).ok()?;
            }
            ManifestEditStep::Done(new, made) => {
                return (new.entries > MAX_INLINE_ENTRIES as u64).then_some((new, made));
            }
        }
    }
}

pub(crate) async fn submit_all(chunks: Vec<Chunk>, job: &ReplicationJob) -> Result<()> {
    job.submit_nodes(chunks).await?;
    Ok(())
}

/// Asks the holders to confirm stored chunks, and creates any missing copies.
async fn confirm(chunks: Vec<ChunkRef>, name: &str, job: &ReplicationJob) -> Result<()> {
    let can_exist = chunks.iter().all(|chunk| chunk.length as usize <= MAX_CHUNK_BYTES);
    if can_exist && job.confirm_unsent(chunks).await? { Ok(()) } else { Err(FsError::Unavailable(name.to_owned())) }
}

/// Confirms the root chunk of an unchanged tree. The root's number of copies is then reported for the whole tree.
pub(crate) async fn confirm_root(nodes: &DraftNodes<FetchJob>, root: Cid, job: &ReplicationJob) -> Result<()> {
    let (cid, length) = nodes.stored(root, nodes.read(root).await?.len() as u64);
    confirm(vec![ChunkRef { cid, length }], &nodes.name, job).await
}
