//! Republishes the content of a format 1 data directory (protocol/SPEC.md, "Format 1").
//!
//! A format 1 publication lists no chunks, so its DAG is walked to build a manifest. This happens during startup if the
//! inner nodes are local, and otherwise in the background once their holders are upgraded too.
//!
//! Other machines' publications wait for their publishers to republish them. Until then their chunks are unreferenced,
//! so the [`CONVERTED`] record suspends garbage collection. After [`ADOPT_AFTER`] this node adopts the remainder.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_node_cluster::{
    copies::{
        fetch::{ChunkSource, FetchError, FetchService},
        locate::LocateService,
        repair::RepairService,
        replicate::ReplicateService,
    },
    names::catalogue::Catalogue,
};
use p2p_node_store::{
    RecordKind, RecordTable, Store, StoreError, StoredFormats,
    convert::format_1::{CONVERTED, PUBLICATIONS, publication_key},
};
use p2p_node_util::{blocking::BlockingPool, boxed, worker::WorkerHandle};
use p2p_protocol::{
    Chunk, Cid, PeerId,
    catalogue::{MAX_VERSIONS, Publication, format_1::decode},
};
use tokio::time::{Instant, timeout_at};

use super::{MigrateError, name_with_origin, reference, short_id};
use crate::{
    distinct_chunks::DistinctChunks,
    inspect::{ReadError, measure_dag},
};

/// The format 1 publications, each with its original signed bytes, which this program can no longer produce.
pub(super) const OLD_PUBLICATIONS: RecordTable<(Publication, Bytes)> = RecordTable::new(
    RecordKind::OldPublication,
    |(_, signed)| signed.clone(),
    |_, value| Some((decode(value)?, value.clone())),
);
/// When the data directory was converted from format 1, in Unix milliseconds.
const CONVERSION_TIME: RecordTable<u64> = RecordTable::number(RecordKind::Converted);
pub(crate) const FORMATS: StoredFormats = &[&OLD_PUBLICATIONS, &CONVERSION_TIME];

/// How long other machines have to upgrade before this node adopts their publications. Equal to the time for which a
/// peer is remembered.
pub const ADOPT_AFTER: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Bounds of the exponential backoff between passes. The backoff resets when a peer connects.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60 * 60);

/// Republishes the records under [`PUBLICATIONS`].
#[derive(Debug)]
pub struct Republisher {
    /// Signs the new publications.
    pub keypair: Keypair,
    /// Holds the old publications.
    pub store: Store,
    /// Receives the new publications.
    pub catalogue: Catalogue,
    /// Stores manifests before any peer is known.
    pub repair: RepairService,
    /// Stores manifests once peers are known.
    pub replicate: ReplicateService,
    /// Gets inner nodes from peers.
    pub fetch: FetchService,
    /// Reports new peers.
    pub locate: LocateService,
    /// Sorts the chunks of a DAG.
    pub blocking: BlockingPool,
    /// Temporary directory for sorting.
    pub scratch: PathBuf,
}

/// The numbers of versions that one republishing pass handled.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PassReport {
    /// Versions that this pass published.
    pub published: u64,
    /// Versions that could not be published.
    pub failed: u64,
    /// Reference and error of the first failure.
    pub failure: Option<String>,
    /// Versions still waiting for their own publishers to republish them.
    pub awaited: u64,
}

impl Republisher {
    /// Republishes the versions that need no peer.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn local_pass(&self) -> Result<PassReport, StoreError> {
        self.pass(false).await
    }

    /// Republishes the remaining versions as peers connect, and returns when none is left.
    #[boxed]
    pub async fn run(self, work: WorkerHandle) {
        let (mut changes, mut pause) = (self.locate.changes(), MIN_BACKOFF);
        self.locate.discovered().await;
        loop {
            let mut peers = self.locate.reachable();
            work.working(0, None);
            self.catalogue.caught_up().await;
            match self.pass(true).await {
                Ok(PassReport { failed: 0, awaited: 0, .. }) => {
                    return tracing::info!("All format 1 content has been republished.");
                }
                Ok(report) => tracing::debug!(?report, "format 1 publications are still pending"),
                Err(error) => tracing::debug!(%error, "format 1 publications are still pending"),
            }
            let until = Instant::now() + pause;
            work.waiting(until);
            let more_peers = async {
                while changes.changed().await.is_ok() && self.locate.reachable() <= peers {
                    peers = peers.min(self.locate.reachable());
                }
            };
            let woken = timeout_at(until, more_peers).await.is_ok();
            pause = if woken { MIN_BACKOFF } else { MAX_BACKOFF.min(2 * pause) };
        }
    }

    async fn pass(&self, with_peers: bool) -> Result<PassReport, StoreError> {
        let converted = match CONVERSION_TIME.get(&self.store, CONVERTED) {
            // If the conversion time is unreadable, keep waiting for the other machines rather than treating the
            // deadline as passed.
            Err(StoreError::Unreadable(_)) => u64::MAX,
            read => read?.unwrap_or(0),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let overdue = with_peers && now >= Duration::from_millis(converted) + ADOPT_AFTER;
        let mut report = PassReport::default();
        // Garbage collection stays suspended for as long as the local disk or catalogue rejects a publication.
        let mut refused_here = false;
        for record in OLD_PUBLICATIONS.each_readable(&self.store, PUBLICATIONS) {
            tokio::task::coop::consume_budget().await;
            let (_, (old, _)) = record?;
            let is_own = old.publisher == self.locate.local();
            let Some(new) = self.successor(old)? else { continue };
            if !is_own && !overdue {
                report.awaited += 1;
            } else if let Err(error) = self.publish(&new, with_peers).await {
                report.failed += 1;
                report.failure.get_or_insert_with(|| format!("{}: {error}", reference(&new)));
                refused_here |=
                    !matches!(&error, MigrateError::Read(why) if matches!(**why, ReadError::Missing { .. }));
            } else {
                report.published += 1;
            }
        }
        self.catalogue.flush_migrated().await?;
        let done = report.failed + report.awaited == 0;
        if done {
            // The old records are removed only now, because `is_reused` needs them.
            self.store.remove_records(PUBLICATIONS).await?;
        }
        if done || (overdue && !refused_here) {
            self.store.remove_records(CONVERTED).await?;
        }
        Ok(report)
    }

    /// Returns whether the name of `old` was reused while `old` was pending, which restarts its version numbers. Reuse
    /// is detected by a retained version, numbered no higher than `old`, that did not exist in format 1.
    fn is_reused(&self, old: &Publication, retained: &[Publication]) -> Result<bool, StoreError> {
        for new in retained.iter().filter(|new| new.version <= old.version && new.root != old.root) {
            let original = OLD_PUBLICATIONS.get_readable(&self.store, &publication_key(new))?;
            if original.is_none_or(|(original, _)| original.root != new.root) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the publication that replaces `old`, without its listing, or `None` if the catalogue needs none.
    fn successor(&self, old: Publication) -> Result<Option<Publication>, StoreError> {
        let (local, retained) = (self.locate.local(), self.catalogue.history(&old.publisher, &old.key()));
        let is_superseded = |new: &Publication| new.floor > old.version || new.version == old.version;
        let is_present = retained.iter().any(|new| new.version == old.version && new.root == old.root);
        let reused = old.publisher == local && !is_present && self.is_reused(&old, &retained)?;
        let too_old = retained.len() >= MAX_VERSIONS && retained.iter().all(|new| new.version > old.version);
        if too_old || (!reused && retained.iter().any(is_superseded)) {
            return Ok(None);
        }
        if old.publisher == local && !reused {
            return Ok(Some(old));
        }
        let origin = if reused { "format-1".to_owned() } else { short_id(&old.publisher) };
        let name = old.name.as_ref().map(|name| name_with_origin(name, &origin));
        let is_successor = |new: &Publication| new.name == name && new.version >= old.version;
        let removed =
            name.iter().flat_map(|name| self.catalogue.current_with_name(name)).any(|new| new.floor > old.version);
        let taken_over = removed || self.catalogue.all_with_root(&old.root).iter().any(is_successor);
        Ok((!taken_over).then_some(Publication { publisher: local, name, ..old }))
    }

    async fn publish(&self, unlisted: &Publication, with_peers: bool) -> Result<(), MigrateError> {
        let (distinct, job) = if with_peers {
            let source = self.fetch.begin(unlisted.root, Vec::new(), unlisted.replicas);
            (self.walk(&source, unlisted).await?, Some(self.replicate.begin_renewal(unlisted.replicas).await))
        } else {
            (self.walk(&LocalChunkSource(self.store.clone(), self.locate.local()), unlisted).await?, None)
        };
        let put = |chunk| async {
            Ok(match &job {
                Some(job) => job.submit(chunk).await?,
                None => self.repair.put(chunk).await?,
            })
        };
        let sorted = self.blocking.run(move || distinct.sorted()).await??;
        let (listing, chunks) =
            sorted.into_listing(&self.blocking, put, MigrateError::from, MigrateError::from).await?;
        if let Some(job) = job {
            job.finish().await?;
        }
        Ok(self.catalogue.publish_migrated(&self.keypair, &Publication { chunks, listing, ..unlisted.clone() }).await?)
    }

    /// Collects the chunks of a DAG. Only its inner nodes are read.
    async fn walk(
        &self,
        source: &impl ChunkSource,
        publication: &Publication,
    ) -> Result<DistinctChunks, Box<ReadError>> {
        let mut distinct = DistinctChunks::new(&self.scratch);
        let visit = |cid, bytes| distinct.push_visited(cid, bytes);
        measure_dag(source, publication.root, &publication.label, visit).await?;
        Ok(distinct)
    }
}

/// A chunk source that reads only the local store.
#[derive(Clone)]
struct LocalChunkSource(Store, PeerId);

impl ChunkSource for LocalChunkSource {
    async fn chunk(&self, cid: Cid, _: u64) -> Result<(Chunk, PeerId), FetchError> {
        // The store may have the same bytes under another codec.
        let chunk = self.0.get(&cid.hash).await?.and_then(|chunk| Chunk::verify(cid, chunk.into_bytes()).ok());
        chunk.map(|chunk| (chunk, self.1)).ok_or(FetchError::NotFound { cid, asked: 0 })
    }
}
