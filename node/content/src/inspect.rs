//! Inspects DAGs: resolves references, lists directories and finds the copies of chunks.

mod check;
mod confine;
mod error;
mod label;
mod lengths;
mod level_walk;
mod listing;
mod lost;
mod moment;
mod normalise;
mod pin;
mod placement;
mod resolve;
mod restore_test;
mod select;
mod subtree;
#[cfg(test)]
mod tests;

use crate::walk::TreeWalker;
use std::path::PathBuf;

use futures::{StreamExt as _, stream};
use p2p_node_cluster::{
    copies::{
        archive::{ArchiveRecords, HeldVersion},
        fetch::{ChunkSource, FetchJob, FetchService},
        locate::LocateService,
        site_records,
        transfer::TransferService,
    },
    names::{
        catalogue::Catalogue,
        catalogue_sync::{CatalogueSyncService, NoQuorum},
    },
};
use p2p_node_net::{Keyring, Network};
use p2p_node_store::Store;
use p2p_node_util::{blocking::BlockingPool, boxed, worker::TaskGroup};
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    catalogue::{ContentKind, Publication},
    dag::{DagNode, DirectoryEntry, DirectoryWalker, decode},
    seal::RootKey,
};
use tokio_util::task::AbortOnDropHandle;

#[cfg(test)]
pub(crate) use self::resolve::tests::resolve_root;
pub use self::{
    check::{DagCheck, ListingDiff},
    confine::NameFilter,
    error::{ReadError, dag_error, fetch_error},
    lengths::{MAX_PATH_BYTES, check_lengths},
    level_walk::{child_links, measure_dag, visit_chunks},
    listing::PublicationChunks,
    lost::{LostFiles, MissingChunks, find_lost_files},
    moment::{DATE_FORMS, Moment, MomentError},
    pin::{ContentPathForm, Pinnable, WalkedDag},
    placement::{ChunkCopies, DagStat},
    resolve::{ResolvedNode, file_name},
    restore_test::{RESTORE_TEST_FILES, RestoreTestOutcome},
    select::{NumberedPath, RestoreChoice},
};
use crate::distinct_chunks::{DistinctChunks, SortedChunks};

/// Chunks per query: the capacity of one request.
const BATCH: usize = 1024;
/// Concurrent chunk fetches during inspection. Inner nodes are small: at most 256 KiB in this program's layout.
const FETCH_CONCURRENCY: usize = 64;
/// Maximum number of listed entries per directory. They are sorted in memory, at about 300 bytes each.
const MAX_LISTED: usize = 200_000;

type Result<T, E = ReadError> = std::result::Result<T, E>;

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryItem {
    /// The file name.
    pub name: String,
    /// The entry's CID.
    pub cid: Cid,
    /// File, directory or symbolic link.
    pub kind: ContentKind,
    /// Content size in bytes.
    pub size: u64,
}

/// Handle to the inspection service. Cheap to clone.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // The types document the services.
pub struct Inspect {
    pub network: Network,
    pub store: Store,
    pub transfer: TransferService,
    pub locate: LocateService,
    pub fetch: FetchService,
    pub catalogue: Catalogue,
    pub catalogue_sync: CatalogueSyncService,
    /// Number of copies to assume if no publication specifies it.
    pub replicas: u8,
    /// Keys that decrypt content encrypted for the network's members.
    pub keyring: Option<Keyring>,
    /// Lets `NAME@VERSION` also resolve to the versions that this machine keeps as an archive.
    pub archive: Option<ArchiveRecords>,
    /// A directory for data that does not fit in memory.
    pub scratch: PathBuf,
    pub blocking: BlockingPool,
    pub walker: TreeWalker,
}

impl Inspect {
    /// Resolves a reference: `CID`, `NAME`, `PEER/NAME` or `NAME@VERSION`, with an optional path, and for encrypted
    /// content `#KEY` before or after the path. Text that parses as a CID or peer id is never a name. A peer can be
    /// given by its label, and so can unnamed content. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the reference is malformed, the name is unknown or ambiguous, the path does not exist, or a chunk along
    /// the path is unavailable.
    #[boxed]
    pub async fn resolve(&self, reference: &str) -> Result<ResolvedNode> {
        let reference = self.normalise(reference);
        let (reference, key) = resolve::split_key(&reference);
        let target = self.find_machine_or_name(&reference).await?;
        self.open(&reference, target, key).await
    }

    /// Returns the CID under which the root chunk of `reference` is stored. Unless the reference has a path, nothing is
    /// fetched or decrypted, so the chunk need not exist. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn root_chunk(&self, reference: &str) -> Result<Cid> {
        let reference = self.normalise(reference);
        let (reference, key) = resolve::split_key(&reference);
        let target = self.find_machine_or_name(&reference).await?;
        if target.path.is_empty() {
            return Ok(target.root);
        }
        let found = self.open(&reference, target, key).await?;
        Ok(found.source.stored_cid(*found.chunk.cid()))
    }

    /// Reads the first component of a reference as a machine's label, unless it is a stored name too.
    async fn find_machine_or_name(&self, reference: &str) -> Result<resolve::ReferenceTarget> {
        match self.machine_reading(reference) {
            Some(reading) if !self.has_first_component(reference).await? => self.find_target(&reading).await,
            _ => self.find_target(reference).await,
        }
    }

    /// Looks a reference up in the catalogue. An unknown name is retried after the first catalogue sync, and then as
    /// the label of unnamed content.
    async fn find_target(&self, reference: &str) -> Result<resolve::ReferenceTarget> {
        match resolve::find_target(self.parse(reference)?, self) {
            Err(why) if why.may_be_outdated() => self.wait_for_catalogue().await,
            found => return found,
        }
        let parsed = self.parse(reference)?;
        let why = match resolve::find_target(parsed.clone(), self) {
            Err(why) => self.suggest_by_label(reference, self.explain_not_found(reference, why)).await,
            found => return found,
        };
        match (why, parsed.base) {
            (ReadError::OnlyLabel { roots, .. }, resolve::ContentPathBase::Name { text, .. }) if roots.len() == 1 => {
                let by_root =
                    resolve::ContentPath { base: resolve::ContentPathBase::Root(roots[0]), path: parsed.path };
                Ok(resolve::find_target(by_root, self)?.with_label(text))
            }
            (why, _) => Err(why),
        }
    }

    /// Returns the versions of `name` that have left the catalogue, and whose chunks this machine keeps because it is
    /// an archive or is behind. Blocks on the disk.
    pub fn withdrawn(&self, name: &str) -> Vec<Publication> {
        let held = self.archive.iter().flat_map(|archive| archive.held(Some(name)).unwrap_or_default());
        let mut superseded = site_records::superseded(&self.store).unwrap_or_default();
        superseded.retain(|version| version.name.as_deref() == Some(name));
        held.filter_map(HeldVersion::into_version).chain(superseded).collect()
    }

    /// Returns a job that reads the tree of `version`, and the link to its root. Returns `None` if the tree is
    /// encrypted with a key that the members do not have.
    pub(crate) fn open_version(&self, version: &Publication) -> Option<(FetchJob, Cid)> {
        let job = self.fetch.begin(version.root, vec![version.publisher], version.replicas);
        if version.kind != ContentKind::Sealed {
            return Some((job, version.root));
        }
        let RootKey { codec, key } = self.keyring.as_ref()?.current().unwrap(version.wrapped_key.as_ref()?)?;
        Some((job.with_key(key, self.blocking.clone()), Cid { codec, ..version.root }))
    }

    /// Follows the path of `target`, decrypting with `key` or else with the members' key.
    async fn open(
        &self,
        reference: &str,
        target: resolve::ReferenceTarget,
        key: Option<RootKey>,
    ) -> Result<ResolvedNode> {
        let wrapped = || self.keyring.as_ref()?.current().unwrap(target.wrapped_key.as_ref()?);
        let key = key.or_else(wrapped);
        let replicas = target.wanted.unwrap_or(self.replicas);
        let job = self.fetch.begin(target.root, target.publishers.clone(), replicas);
        match key {
            Some(RootKey { codec, key }) => {
                let job = job.with_key(key, self.blocking.clone());
                resolve::follow_path(reference, target.with_codec(codec), job).await
            }
            None if target.sealed => Err(ReadError::Sealed(reference.to_owned())),
            None => resolve::follow_path(reference, target, job).await,
        }
    }

    /// Updates the name in `reference` from a quorum of peers. The local catalogue then has every version that was
    /// committed before this call ([`p2p_protocol::fresh`]). Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the reference is malformed or starts with a CID, or if no quorum answers.
    #[boxed]
    pub async fn fresh_read(&self, reference: &str) -> Result<()> {
        let (peer, text) = match self.parse(reference)?.base {
            resolve::ContentPathBase::Root(_) => return Err(ReadError::FreshRoot(reference.to_owned())),
            resolve::ContentPathBase::Name { peer, text } => (peer, text),
        };
        // A new node may wrongly assume that it is alone until the first discovery round ends.
        self.wait_for_catalogue().await;
        let versioned =
            resolve::split_version(&text).map(|(name, _)| name).or_else(|| normalise::without_latest(&text));
        for name in [text.as_str()].into_iter().chain(versioned) {
            self.catalogue_sync.fresh_read(peer, name).await.map_err(|NoQuorum { answered, needed, silent }| {
                ReadError::NotFresh {
                    name: name.to_owned(),
                    answered,
                    needed,
                    silent: silent.iter().map(|peer| self.locate.display_name(peer)).collect(),
                }
            })?;
        }
        Ok(())
    }

    /// Replaces a not-found error with the store's error if the store's index is failing, because that also makes
    /// publications unreadable.
    fn explain_not_found(&self, reference: &str, why: ReadError) -> ReadError {
        match (why, self.store.check()) {
            (ReadError::UnknownName(_) | ReadError::UnknownRoot(_) | ReadError::NoVersion { .. }, Err(failed)) => {
                fetch_error(reference, &failed.into())
            }
            (why, _) => why,
        }
    }

    /// Waits for peer discovery and the first catalogue sync, because the catalogue may be incomplete right after
    /// startup.
    pub async fn wait_for_catalogue(&self) {
        self.locate.discovered().await;
        self.catalogue.caught_up().await;
    }

    /// Lists a directory sorted by name, or returns a single item for a file or symbolic link. Cancel-safe.
    #[boxed]
    pub async fn list_path(&self, reference: &str) -> Result<Vec<DirectoryItem>> {
        let found = self.resolve(reference).await?;
        list(&found, reference).await
    }

    /// Returns all entries of a resolved directory, sorted by name. `reference` names it in errors. Cancel-safe.
    #[boxed]
    pub async fn entries(&self, found: &ResolvedNode, reference: &str) -> Result<Vec<DirectoryEntry>> {
        let mut entries = entries(&found.chunk, &found.source, reference).await?;
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    async fn sort(&self, distinct: DistinctChunks) -> Result<SortedChunks> {
        self.blocking.run(move || distinct.sorted()).await?.map_err(|why| ReadError::scratch(&self.scratch, &why))
    }

    /// Takes up to [`BATCH`] chunks from `sorted`. Returns the rest and the batch.
    async fn next_batch(&self, mut sorted: SortedChunks) -> Result<(SortedChunks, Vec<ChunkRef>)> {
        let (batch, rest) = self.blocking.run(move || (sorted.take(BATCH), sorted)).await?;
        Ok((rest, batch.map_err(|why| ReadError::scratch(&self.scratch, &why))?))
    }
}

/// Returns the user-visible kind of a DAG node.
fn kind(node: &DagNode) -> ContentKind {
    match node {
        DagNode::Leaf(_) | DagNode::File { .. } => ContentKind::File,
        DagNode::Directory { .. } | DagNode::Shard { .. } => ContentKind::Directory,
        DagNode::Symlink { .. } => ContentKind::Symlink,
    }
}

async fn list<S: ChunkSource>(found: &ResolvedNode<S>, reference: &str) -> Result<Vec<DirectoryItem>> {
    let node = found.node();
    if !node.is_directory() {
        let size = node.file_size().unwrap_or(0);
        let cid = found.source.stored_cid(*found.chunk.cid());
        return Ok(vec![DirectoryItem { name: found.label.clone(), cid, kind: kind(node), size }]);
    }
    let entries = entries(&found.chunk, &found.source, reference).await?;
    let items = stream::iter(entries)
        .map(|entry| describe_entry(&found.source, entry, reference))
        .buffer_unordered(FETCH_CONCURRENCY);
    let mut items: Vec<DirectoryItem> = futures::TryStreamExt::try_collect(items).await?;
    items.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(items)
}

/// Returns all entries of a directory, in no order.
async fn entries<S: ChunkSource>(
    directory: &p2p_protocol::Chunk,
    source: &S,
    reference: &str,
) -> Result<Vec<DirectoryEntry>> {
    walk_entries(DirectoryWalker::new(directory).map_err(|why| dag_error(reference, why))?, source, reference).await
}

/// Returns all entries of a resolved directory, in no particular order. Several tasks read the shards in parallel,
/// because a directory of 100,000 entries has 30,000 of them. Cancel-safe.
#[boxed]
pub async fn entries_in_parallel(directory: &ResolvedNode, tasks: &TaskGroup) -> Result<Vec<DirectoryEntry>> {
    const TASKS: usize = 4;
    let reference = directory.label.clone();
    let walker = DirectoryWalker::new(&directory.chunk).map_err(|why| dag_error(&reference, why))?;
    if walker.is_done() {
        return walk_entries(walker, &directory.source, &reference).await;
    }
    let start = |part| {
        let source = directory.source.clone();
        let label = reference.clone();
        AbortOnDropHandle::new(tasks.task(async move { walk_entries(part, &source, &label).await }))
    };
    let mut entries = Vec::new();
    for part in Vec::from_iter(walker.split(TASKS).into_iter().map(start)) {
        entries.extend(part.await.ok().flatten().ok_or_else(|| ReadError::Stopped(reference.clone()))??);
    }
    if entries.len() > MAX_LISTED {
        Err(ReadError::TooManyEntries { reference, most: MAX_LISTED })
    } else {
        Ok(entries)
    }
}

async fn walk_entries<S: ChunkSource>(
    mut walker: DirectoryWalker,
    source: &S,
    reference: &str,
) -> Result<Vec<DirectoryEntry>> {
    let mut entries = walker.take_entries();
    while !walker.is_done() {
        let shards = walker.next_requests().into_iter().map(|cid| source.chunk(cid, level_walk::NODE_BYTES));
        for shard in futures::future::join_all(shards).await {
            let (chunk, _) = shard.map_err(|why| fetch_error(reference, &why))?;
            walker.supply(&chunk).map_err(|why| dag_error(reference, why))?;
        }
        entries.extend(walker.take_entries());
        if entries.len() > MAX_LISTED {
            return Err(ReadError::TooManyEntries { reference: reference.to_owned(), most: MAX_LISTED });
        }
    }
    Ok(entries)
}

/// Finds an entry's kind and content size, without fetching raw leaves.
async fn describe_entry<S: ChunkSource>(source: &S, entry: DirectoryEntry, reference: &str) -> Result<DirectoryItem> {
    let DirectoryEntry { name, cid, tsize } = entry;
    if cid.codec == Codec::Raw {
        return Ok(DirectoryItem { name, cid, kind: ContentKind::File, size: tsize });
    }
    let (chunk, _) = source.chunk(cid, level_walk::NODE_BYTES).await.map_err(|why| fetch_error(reference, &why))?;
    let node = decode(&chunk).map_err(|why| dag_error(reference, why))?;
    let size = match node.file_size() {
        Some(size) => size,
        None if node.is_directory() => level_walk::content_bytes(source, cid, reference).await?,
        None => 0,
    };
    Ok(DirectoryItem { name, cid, kind: kind(&node), size })
}
