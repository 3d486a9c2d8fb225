//! Checks a whole DAG: its linked chunks, its publications' listings, and the holders of each chunk.
//!
//! For a healthy DAG the result matches `stat`. Unlike `stat`, a check continues past missing chunks and counts them.
//! The children of an unavailable node are skipped unless a manifest lists them, and local copies count only after
//! their hash is verified. Links and listings are processed in key order, in bounded batches.

use std::collections::{BTreeMap, VecDeque};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::{
    fetch::{ChunkSource as _, FetchError, FetchJob, FetchPurpose},
    holders::HolderFinder,
};
use p2p_node_store::StoreError;
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{ChunkRef, Cid, Key, Multihash, PeerId, catalogue::Publication, manifest::ChunkListing};
use tokio::sync::watch::Sender;

use super::{
    BATCH, Inspect, ReadError, Result, fetch_error,
    level_walk::{LevelScope, walk},
    listing::{ListingCursor, PublicationChunks},
    lost::{LostFiles, MissingChunks, find_lost_files},
};
use crate::distinct_chunks::{DistinctChunks, SortedChunks};

/// Maximum number of distinct listings compared per root. Honest listings are identical.
const MAX_LISTINGS: usize = 4;
/// Number of local copies verified concurrently.
const VERIFY_CONCURRENCY: usize = 4;
/// Maximum number of damaged chunks reported by hash.
const MAX_DAMAGED_HASHES: usize = 4096;

/// The result of checking a DAG.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DagCheck {
    /// Root of the DAG.
    pub root: Cid,
    /// Distinct chunks of the DAG.
    pub chunks: u64,
    /// Total size in bytes of the chunks whose size is known.
    pub bytes: u64,
    /// Number of damaged local copies.
    pub damaged: u64,
    /// Hashes of the first damaged copies.
    pub damaged_hashes: Vec<Multihash>,
    /// Number of linked or listed chunks that neither this node nor a responding peer has.
    pub missing: u64,
    /// The files that cannot be read because of missing chunks.
    pub lost: LostFiles,
    /// Number of chunks with at least one copy but fewer than wanted.
    pub under_replicated: u64,
    /// Number of wanted copies.
    pub wanted: u8,
    /// Number of chunks per holder, including this node.
    pub holders: BTreeMap<PeerId, u64>,
    /// Comparison with the publications' listings, or `None` if this root is not published.
    pub listing: Option<ListingDiff>,
}

/// Differences between a DAG's chunks and its publications' listings.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ListingDiff {
    /// Chunks of the DAG that a listing lacks.
    pub unlisted: u64,
    /// Listed chunks that are not in the DAG. Zero if the DAG could not be read completely.
    pub surplus: u64,
    /// Whether part of a listing is malformed or unavailable.
    pub unreadable: bool,
}

impl Inspect {
    /// Returns, for each of up to 1,024 chunks, whether a connected machine holds it. Local copies are read and
    /// verified.
    ///
    /// # Errors
    /// Fails if the local store fails.
    #[boxed]
    pub async fn are_held(&self, hashes: &[Multihash], replicas: u8) -> Result<Vec<bool>, StoreError> {
        let read = stream::iter(hashes.to_vec()).map(async |hash| Ok(self.store.verify(&hash).await?.is_some()));
        let own: Vec<Result<bool, StoreError>> = read.buffered(VERIFY_CONCURRENCY).collect().await;
        let mut held = own.into_iter().collect::<Result<Vec<_>, _>>()?;
        let elsewhere = Vec::from_iter(hashes.iter().zip(&held).filter(|(_, held)| !**held).map(|(hash, _)| *hash));
        let found = HolderFinder::new(self.transfer.clone(), self.locate.clone()).find(&elsewhere, replicas).await;
        for (held, holders) in held.iter_mut().filter(|held| !**held).zip(found) {
            *held = !holders.is_empty();
        }
        Ok(held)
    }

    /// Returns whether the connected machines hold every chunk of a version. Only the version's manifest is read.
    ///
    /// # Errors
    /// Fails if the local store fails.
    #[boxed]
    pub async fn is_whole(&self, version: &Publication) -> Result<bool> {
        let fetch = self.fetch.for_purpose(FetchPurpose::Background);
        let job = fetch.begin(version.root, vec![version.publisher], version.replicas);
        let mut chunks = PublicationChunks::new(version, &version.label, &job);
        let holders = HolderFinder::new(self.transfer.clone(), self.locate.clone());
        loop {
            let batch = match chunks.next(BATCH).await {
                Ok(batch) if batch.is_empty() => return Ok(true),
                Err(ReadError::Missing { .. }) => return Ok(false),
                batch => batch?,
            };
            let mut elsewhere: Vec<_> = batch.iter().map(|entry| entry.cid.hash).collect();
            elsewhere.retain(|hash| !matches!(self.store.lookup(hash), Ok(Some(_))));
            let found = holders.find(&elsewhere, version.replicas).await;
            if found.iter().any(Vec::is_empty) {
                return Ok(false);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Checks that a DAG is complete: follows its links, compares them with its publications' listings, queries the
    /// expected holders and verifies the local copies. Cancel-safe.
    #[boxed]
    pub async fn check(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<DagCheck> {
        let found = self.resolve(reference).await?;
        self.locate.discovered().await;
        let root = *found.chunk.cid();
        let wanted = found.wanted.unwrap_or(self.replicas);
        let mut distinct = DistinctChunks::new(&self.scratch);
        let visit = |cid, bytes| {
            progress.send_modify(|now| {
                now.chunks += 1;
                now.total_bytes = found.stated_bytes;
            });
            distinct.push_visited(cid, bytes)
        };
        let roots = Vec::from_iter(found.listed_roots());
        let complete = walk(&found.source, &roots, reference, LevelScope::AvailableChunks, visit).await?.is_complete;
        let sorted = self.sort(distinct).await?;
        let mut listings: Vec<(ChunkListing, u64)> = Vec::new();
        // Versions with the same content can differ in their attributes.
        let attributes = found.listed_roots().nth(1);
        let publications = self.catalogue.by_root(&found.source.stored_cid(root)).into_iter();
        for publication in publications.filter(|version| version.lineage.attributes == attributes) {
            let listing = (publication.listing, publication.chunks);
            if !listings.contains(&listing) && listings.len() < MAX_LISTINGS {
                listings.push(listing);
            }
        }
        let listing = (!listings.is_empty()).then(ListingDiff::default);
        let report = DagCheck {
            root: found.source.stored_cid(root),
            chunks: 0,
            bytes: 0,
            damaged: 0,
            damaged_hashes: Vec::new(),
            missing: 0,
            lost: LostFiles::default(),
            under_replicated: 0,
            wanted,
            holders: BTreeMap::new(),
            listing,
        };
        let holders = HolderFinder::new(self.transfer.clone(), self.locate.clone());
        let mut checker =
            DagChecker { inspect: self, reference, progress, holders, missing: MissingChunks::default(), report };
        checker.check_all(sorted, &listings, &found.source).await?;
        if let Some(diff) = &mut checker.report.listing
            && !complete
        {
            // The surplus chunks may all be descendants of an unavailable node.
            diff.surplus = 0;
        }
        if checker.report.missing > 0 || !complete {
            let chunks = checker.report.chunks;
            checker.report.lost = find_lost_files(&self.walker, &found, chunks, checker.missing, reference).await?;
        }
        Ok(checker.report)
    }
}

struct DagChecker<'a> {
    inspect: &'a Inspect,
    reference: &'a str,
    progress: &'a Sender<JobProgress>,
    holders: HolderFinder,
    missing: MissingChunks,
    report: DagCheck,
}

impl DagChecker<'_> {
    /// Merges the linked and the listed chunks in key order and checks them batch by batch.
    async fn check_all(
        &mut self,
        mut sorted: SortedChunks,
        listings: &[(ChunkListing, u64)],
        job: &FetchJob,
    ) -> Result<()> {
        let mut listed: Vec<ListingCursor<'_>> =
            listings.iter().map(|(listing, chunks)| ListingCursor::new(listing, *chunks, job)).collect();
        let (mut linked, mut ended) = (VecDeque::new(), false);
        loop {
            if linked.len() < BATCH && !ended {
                let (rest, batch) = self.inspect.next_batch(sorted).await?;
                sorted = rest;
                ended = batch.len() < BATCH;
                linked.extend(batch.into_iter().map(|entry| (entry.key(), entry)));
            }
            for listing in &mut listed {
                listing.fill(BATCH).await.map_err(|why| self.read_error(&why))?;
            }
            let last = linked.back().filter(|_| !ended).map(|(key, _): &(Key, ChunkRef)| *key);
            let horizon = listed.iter().filter_map(ListingCursor::horizon).chain(last).min();
            let count = linked.partition_point(|(key, _)| horizon.is_none_or(|horizon| *key <= horizon));
            let linked: BTreeMap<Key, ChunkRef> = linked.drain(..count).collect();
            let lists = listed.iter_mut().map(|listing| listing.take(horizon.as_ref()).into_iter().collect()).collect();
            self.check_batch(linked, lists).await?;
            // No horizon means that all inputs are exhausted.
            if horizon.is_none() {
                break;
            }
        }
        for listing in &mut listed {
            let own = listing.manifest_chunks().await.map_err(|why| self.read_error(&why))?;
            for part in own.chunks(BATCH) {
                let hashes: Vec<Multihash> = part.iter().map(|entry| entry.cid.hash).collect();
                self.count_copies(&hashes).await?;
            }
            if let Some(diff) = &mut self.report.listing {
                diff.unreadable |= listing.is_unreadable();
            }
        }
        Ok(())
    }

    /// Compares the linked chunks with each listing over one key range, and counts the copies of their union.
    async fn check_batch(
        &mut self,
        linked: BTreeMap<Key, ChunkRef>,
        lists: Vec<BTreeMap<Key, ChunkRef>>,
    ) -> Result<()> {
        let mut union = linked.clone();
        for list in lists {
            if let Some(diff) = &mut self.report.listing {
                diff.unlisted += linked.keys().filter(|key| !list.contains_key(key)).count() as u64;
                diff.surplus += list.keys().filter(|key| !linked.contains_key(key)).count() as u64;
            }
            for (key, entry) in list {
                let known = union.entry(key).or_insert(entry);
                // The length of an unavailable node is known only from a listing.
                known.length = known.length.max(entry.length);
            }
        }
        let bytes = linked.keys().filter_map(|key| union.get(key)).map(|entry| u64::from(entry.length)).sum::<u64>();
        self.report.chunks += linked.len() as u64;
        self.report.bytes += bytes;
        let hashes: Vec<Multihash> = union.values().map(|entry| entry.cid.hash).collect();
        for part in hashes.chunks(BATCH) {
            self.count_copies(part).await?;
        }
        self.progress.send_modify(|now| now.bytes += bytes);
        Ok(())
    }

    /// Counts the copies of these chunks, verifying the local copies.
    async fn count_copies(&mut self, hashes: &[Multihash]) -> Result<()> {
        let store = &self.inspect.store;
        let read = stream::iter(hashes.to_vec()).map(async |hash| {
            let held = store.verify(&hash).await?.is_some();
            let damaged = !held && store.is_damaged(&hash)?;
            Ok::<_, StoreError>((held, damaged))
        });
        let own: Vec<_> = read.buffered(VERIFY_CONCURRENCY).collect().await;
        let own = own.into_iter().collect::<std::result::Result<Vec<_>, _>>();
        let own = own.map_err(|why| self.read_error(&why.into()))?;
        let found = self.holders.find(hashes, self.report.wanted).await;
        let (local, report) = (self.inspect.network.local(), &mut self.report);
        for ((hash, (held, damaged)), peers) in hashes.iter().zip(own).zip(found) {
            if damaged {
                report.damaged += 1;
                if report.damaged_hashes.len() < MAX_DAMAGED_HASHES {
                    report.damaged_hashes.push(*hash);
                }
            }
            let holders = peers.into_iter().chain(held.then_some(local));
            let mut copies = 0;
            for peer in holders {
                *report.holders.entry(peer).or_default() += 1;
                copies += 1;
            }
            match copies {
                0 => {
                    report.missing += 1;
                    self.missing.insert(hash);
                }
                some if some < usize::from(report.wanted) => report.under_replicated += 1,
                _ => {}
            }
        }
        Ok(())
    }

    fn read_error(&self, why: &FetchError) -> ReadError {
        fetch_error(self.reference, why)
    }
}
