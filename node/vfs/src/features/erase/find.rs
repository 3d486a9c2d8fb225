//! Finds the erased entries in versions, snapshots and trash trees, and the erased chunks in manifests.

use std::{
    collections::{BTreeSet, HashMap},
    future::ready,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, try_join_all},
    stream,
};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_node_util::lock;
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    catalogue::{Ancestry, Publication},
    dag::{ChildLink, DagNode, decode},
};

use super::scope::CoveredVersion;
use crate::{
    Result,
    error::FsError,
    features::Features,
    history::{
        CONCURRENT_VERSIONS,
        erased_paths::{EntryMark, ErasedPaths, SaltedHash},
        erasure_requests::ErasureRequest,
        rules::batches::BatchName,
    },
    names::listed_chunks::list_versions,
    trees::{DraftNodes, TreePath},
};

/// An erased entry in one publication.
#[derive(Clone, Debug)]
pub(super) struct ErasedEntry {
    /// The number of the version that the entry belongs to.
    pub(super) number: u64,
    /// Its path in the folder.
    pub(super) path: TreePath,
    /// Its path in the publication's tree, which in a trash tree starts with a batch.
    pub(super) place: TreePath,
    pub(super) link: ChildLink,
}

/// A publication that has erased entries.
#[derive(Clone, Debug)]
pub(super) struct TaintedVersion {
    pub(super) name: String,
    pub(super) kept: Publication,
    pub(super) entries: Vec<ErasedEntry>,
}

impl TaintedVersion {
    pub(super) fn is_trash(&self) -> bool {
        self.kept.is_trash_tree()
    }

    /// Returns the ancestry of the version that had `entry`.
    pub(super) fn ancestry_of(&self, entry: &ErasedEntry) -> Option<Ancestry> {
        if self.is_trash() { BatchName::parse(entry.place.first()?)?.ancestry } else { self.kept.ancestry() }
    }
}

/// The result of searching several publications.
#[derive(Default, Debug)]
pub(super) struct TaintedVersions {
    pub(super) found: Vec<TaintedVersion>,
    /// Why a publication could not be searched.
    pub(super) failure: Option<FsError>,
}

type NamedLinks = Vec<(String, ChildLink)>;

/// Searches for the paths of one request. Versions share most directory nodes, so each node is read only once.
#[derive(Debug)]
pub(super) struct PathFinder {
    paths: ErasedPaths,
    /// The hashes of the erased entries' roots.
    contents: BTreeSet<SaltedHash>,
    /// The entries that [may be affected](ErasedPaths::may_affect), by their directory and its node or shard.
    known: Mutex<HashMap<(SaltedHash, Cid), NamedLinks>>,
}

impl PathFinder {
    pub(super) fn new(paths: &ErasedPaths) -> Self {
        Self { paths: paths.clone(), contents: BTreeSet::new(), known: Mutex::default() }
    }

    pub(super) fn of(request: &ErasureRequest) -> Self {
        Self { contents: request.contents.clone(), ..Self::new(&request.paths) }
    }

    pub(super) fn has_content_of(&self, entry: &ErasedEntry) -> bool {
        self.contents.contains(&self.paths.of_mark(EntryMark::Root(entry.link.cid)))
    }

    pub(super) async fn search(&self, features: &Features, versions: Vec<CoveredVersion>) -> TaintedVersions {
        let mut searches =
            Vec::from_iter(versions.into_iter().map(|version| self.search_one(features, version))).into_iter();
        // The first search runs alone, because it reads the nodes that the others share.
        let first = stream::iter(searches.next()).buffered(1);
        let mut results = first.chain(stream::iter(searches).buffered(CONCURRENT_VERSIONS));
        let mut tainted = TaintedVersions::default();
        while let Some(result) = results.next().await {
            match result {
                Ok(version) if version.entries.is_empty() => {}
                Ok(version) => tainted.found.push(version),
                Err(why) => tainted.failure = Some(why),
            }
        }
        tainted
    }

    pub(super) async fn search_one(&self, features: &Features, version: CoveredVersion) -> Result<TaintedVersion> {
        let CoveredVersion { name, kept, last, is_mixed } = version;
        let mut tainted = TaintedVersion { name, kept, entries: Vec::new() };
        let number = tainted.kept.shown_number();
        if !tainted.is_trash() && number > last {
            return Ok(tainted);
        }
        let tree = features.names().open_version(tainted.kept.clone())?;
        let nodes = features.trees().nodes(&tree);
        if tainted.is_trash() {
            for (batch, link) in nodes.entries(tree.root()).await?.unwrap_or_default() {
                if let Some(parsed) = BatchName::parse(&batch)
                    && parsed.version <= last
                {
                    tainted.entries.extend(self.search_tree(&nodes, link.cid, &[batch], parsed.version).await?);
                }
            }
        } else {
            tainted.entries = self.search_tree(&nodes, tree.root(), &[], number).await?;
        }
        if is_mixed {
            tainted.entries.retain(|entry| self.has_content_of(entry));
        }
        Ok(tainted)
    }

    /// Searches the folder whose top directory is `root`, at the path `top` of its tree.
    async fn search_tree(
        &self,
        nodes: &DraftNodes<FetchJob>,
        root: Cid,
        top: &[String],
        number: u64,
    ) -> Result<Vec<ErasedEntry>> {
        let mut found = Vec::new();
        let mut open = vec![(TreePath::new(), ErasedPaths::TOP, root)];
        while let Some((above, directory, cid)) = open.pop() {
            for (name, link) in self.candidates(nodes, directory, cid).await? {
                let child = self.paths.child(directory, &name);
                let is_erased = self.paths.erases(directory, &name, number, EntryMark::Root(link.cid));
                let path = [&above[..], &[name]].concat();
                if is_erased {
                    found.push(ErasedEntry { number, place: [top, &path].concat(), path, link });
                } else if self.paths.has_below(child) {
                    open.push((path, child, link.cid));
                }
            }
        }
        Ok(found)
    }

    fn candidates<'a>(
        &'a self,
        nodes: &'a DraftNodes<FetchJob>,
        directory: SaltedHash,
        cid: Cid,
    ) -> BoxFuture<'a, Result<NamedLinks>> {
        async move {
            let known = lock(&self.known).get(&(directory, cid)).cloned();
            if known.is_some() || cid.codec == Codec::Raw {
                return Ok(known.unwrap_or_default());
            }
            let mut links = Vec::new();
            let mut shards = Vec::new();
            match nodes.valid(decode(&nodes.read(cid).await?))? {
                DagNode::Directory { entries, .. } => {
                    links.extend(entries.into_iter().map(|of| (of.name, ChildLink { cid: of.cid, tsize: of.tsize })));
                }
                DagNode::Shard { links: slots, .. } => {
                    for slot in slots {
                        match slot.name {
                            Some(name) => links.push((name, ChildLink { cid: slot.cid, tsize: slot.tsize })),
                            None => shards.push(self.candidates(nodes, directory, slot.cid)),
                        }
                    }
                }
                _ => {}
            }
            links.retain(|(name, _)| self.paths.may_affect(directory, name));
            links.extend(try_join_all(shards).await?.into_iter().flatten());
            links.shrink_to_fit();
            lock(&self.known).insert((directory, cid), links.clone());
            Ok(links)
        }
        .boxed()
    }

    /// Returns whether one of the `versions` has a chunk with one of these hashes, or cannot be listed. This needs no
    /// key.
    pub(super) async fn may_have(
        &self,
        features: &Features,
        versions: &[Publication],
        roots: &BTreeSet<SaltedHash>,
    ) -> bool {
        let is_found = AtomicBool::new(false);
        let job_for = |of: &Publication| features.deps.fetch.begin(of.root, vec![of.publisher], of.replicas);
        let visit = |_, chunks: Vec<ChunkRef>| {
            let is_wanted = |chunk: &ChunkRef| roots.contains(&self.paths.of_mark(EntryMark::Root(chunk.cid)));
            is_found.fetch_or(chunks.iter().any(is_wanted), Ordering::Relaxed);
            ready(())
        };
        let listed = list_versions(&Vec::from_iter(versions), &mut None, job_for, visit).await;
        is_found.into_inner() || listed.contains(&false)
    }
}
