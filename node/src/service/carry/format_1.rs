//! Publishes anew what a data directory of format 1 had (protocol/SPEC.md, "Format 1").
//!
//! A publication of format 1 lists no chunks, so its DAG is walked for a manifest. That happens before the node is ready
//! where the inner nodes are in its own store, and else in the background, once the peers that hold them are upgraded too.
//!
//! Publications of other machines wait until these publish them again. Until then nothing references their chunks, so the
//! record [`CONVERTED`] suspends garbage collection. After [`PATIENCE`] this node takes over what still waits.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use libp2p::identity::Keypair;
use p2p_protocol::{
    Chunk, Cid, PeerId,
    catalogue::{MAX_VERSIONS, Publication, format_1::decode},
    manifest::{LEAF_ENTRIES, Writer},
};
use tokio::time::{Instant, timeout_at};

use super::{CarryError, name_from, reference, short_id};
use crate::{
    service::{
        blocking::Blocking,
        catalogue::Catalogue,
        distinct::Distinct,
        fetch::{ChunkSource, Fetch, FetchError},
        inspect::{ReadError, measured},
        keep::Keep,
        locate::Locate,
        reason::reason,
        replicate::Replicate,
        worker::Work,
    },
    store::{
        Store, StoreError,
        format_1::{CONVERTED, PUBLICATIONS, publication_key},
    },
};

/// How long the other machines have for their upgrade: as long as a peer is remembered.
pub const PATIENCE: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The pause between two passes doubles from the first to the second, and starts again when a peer comes.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60 * 60);
/// Entries of a manifest that are written at once: 320 KiB of its chunks.
const STEP_ENTRIES: usize = 64 * LEAF_ENTRIES;

/// Publishes what waits under [`PUBLICATIONS`].
#[derive(Debug)]
pub struct Republisher {
    /// Signs.
    pub keypair: Keypair,
    /// Has the old publications.
    pub store: Store,
    /// Takes the new ones.
    pub catalogue: Catalogue,
    /// Keeps manifests before any peer is known.
    pub keep: Keep,
    /// Keeps them later.
    pub replicate: Replicate,
    /// Gets inner nodes from peers.
    pub fetch: Fetch,
    /// Says when a peer comes.
    pub locate: Locate,
    /// Sorts the chunks of a DAG.
    pub blocking: Blocking,
    /// The directory for that.
    pub scratch: PathBuf,
}

/// The counts of one pass, in versions.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PassReport {
    /// Published by this pass.
    pub published: u64,
    /// Tried in vain.
    pub failed: u64,
    /// The first of these, and why.
    pub failure: Option<String>,
    /// Left to their own publishers for now.
    pub awaited: u64,
}

impl Republisher {
    /// Publishes what needs no peer.
    ///
    /// # Errors
    /// The store's.
    pub async fn local_pass(&self) -> Result<PassReport, StoreError> {
        self.pass(false).await
    }

    /// Publishes the rest as peers come, and ends when nothing waits.
    pub async fn run(self, work: Work) {
        let (mut changes, mut pause) = (self.locate.changes(), FIRST_PAUSE);
        self.locate.discovered().await;
        loop {
            let mut peers = self.locate.reachable();
            work.working(0, None);
            self.catalogue.caught_up().await;
            match self.pass(true).await {
                Ok(PassReport { failed: 0, awaited: 0, .. }) => {
                    return tracing::info!("Everything of format 1 is published again.");
                }
                Ok(report) => tracing::debug!(?report, "publications of format 1 still wait"),
                Err(error) => tracing::debug!(%error, "publications of format 1 still wait"),
            }
            let until = Instant::now() + pause;
            work.waiting(until);
            let more_peers = async {
                while changes.changed().await.is_ok() && self.locate.reachable() <= peers {
                    peers = peers.min(self.locate.reachable());
                }
            };
            let woken = timeout_at(until, more_peers).await.is_ok();
            pause = if woken { FIRST_PAUSE } else { LONGEST_PAUSE.min(2 * pause) };
        }
    }

    async fn pass(&self, with_peers: bool) -> Result<PassReport, StoreError> {
        let converted = self.store.record(CONVERTED)?.and_then(|value| value[..].try_into().ok());
        let converted = converted.map_or(0, u64::from_be_bytes);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let overdue = with_peers && now >= Duration::from_millis(converted) + PATIENCE;
        let mut report = PassReport::default();
        // A publication that this node's own disk or catalogue refused keeps its chunks however long that lasts.
        let mut refused_here = false;
        for record in self.store.each_record(PUBLICATIONS) {
            tokio::task::coop::consume_budget().await;
            let Some(old) = decode(&record?.1) else { continue };
            let is_own = old.publisher == self.locate.local();
            let Some(new) = self.successor(old)? else { continue };
            if !is_own && !overdue {
                report.awaited += 1;
            } else if let Err(error) = self.publish(&new, with_peers).await {
                report.failed += 1;
                report.failure.get_or_insert_with(|| format!("{}: {error}", reference(&new)));
                refused_here |= !matches!(&error, CarryError::Read(why) if matches!(**why, ReadError::Missing { .. }));
            } else {
                report.published += 1;
            }
        }
        self.catalogue.flush_carried().await?;
        let done = report.failed + report.awaited == 0;
        if done {
            // Only now: `is_reused` compares with them.
            self.store.remove_records(PUBLICATIONS).await?;
        }
        if done || (overdue && !refused_here) {
            self.store.remove_records(CONVERTED).await?;
        }
        Ok(report)
    }

    /// Whether the name of `old` was used again while `old` waited, and so counts its versions anew. That is so where a
    /// version up to its own stands that format 1 did not have.
    fn is_reused(&self, old: &Publication, standing: &[Publication]) -> Result<bool, StoreError> {
        for new in standing.iter().filter(|new| new.version <= old.version && new.root != old.root) {
            let original = self.store.record(&publication_key(new))?.and_then(|value| decode(&value));
            if original.is_none_or(|original| original.root != new.root) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns what this node would publish for `old`, still without its listing; `None`: the catalogue has it.
    fn successor(&self, old: Publication) -> Result<Option<Publication>, StoreError> {
        let (local, standing) = (self.locate.local(), self.catalogue.history(&old.publisher, &old.key()));
        let is_superseded = |new: &Publication| new.floor > old.version || new.version == old.version;
        let is_there = standing.iter().any(|new| new.version == old.version && new.root == old.root);
        let reused = old.publisher == local && !is_there && self.is_reused(&old, &standing)?;
        let too_old = standing.len() >= MAX_VERSIONS && standing.iter().all(|new| new.version > old.version);
        if too_old || (!reused && standing.iter().any(is_superseded)) {
            return Ok(None);
        }
        if old.publisher == local && !reused {
            return Ok(Some(old));
        }
        let origin = if reused { "format-1".to_owned() } else { short_id(&old.publisher) };
        let name = old.name.as_ref().map(|name| name_from(name, &origin));
        let is_it = |new: &Publication| new.name == name && new.version >= old.version;
        let removed =
            name.iter().flat_map(|name| self.catalogue.current_with_name(name)).any(|new| new.floor > old.version);
        let taken_over = removed || self.catalogue.standing_with_root(&old.root).iter().any(is_it);
        Ok((!taken_over).then_some(Publication { publisher: local, name, ..old }))
    }

    async fn publish(&self, unlisted: &Publication, with_peers: bool) -> Result<(), CarryError> {
        let (distinct, job) = if with_peers {
            let source = self.fetch.begin(unlisted.root, Vec::new(), unlisted.replicas);
            (self.walk(&source, unlisted).await?, Some(self.replicate.begin_again(unlisted.replicas).await))
        } else {
            (self.walk(&OwnStore(self.store.clone(), self.locate.local()), unlisted).await?, None)
        };
        let put = |chunk| async {
            match &job {
                Some(job) => job.submit(chunk).await,
                None => self.keep.put(chunk).await,
            }
        };
        let mut sorted = self.blocking.run(move || distinct.sorted()).await??;
        let (mut writer, mut manifest) = (Writer::new(), Vec::new());
        loop {
            let entries;
            (entries, sorted) = self.blocking.run(move || (sorted.take(STEP_ENTRIES), sorted)).await?;
            let entries = entries?;
            if entries.is_empty() {
                break;
            }
            entries.into_iter().try_for_each(|entry| writer.push(entry, &mut manifest))?;
            futures::future::try_join_all(manifest.drain(..).map(put)).await?;
        }
        let (chunks, listing) = (writer.entries(), writer.finish_listing(&mut manifest));
        futures::future::try_join_all(manifest.into_iter().map(put)).await?;
        if let Some(job) = job {
            job.finish().await?;
        }
        Ok(self.catalogue.carry_over(&self.keypair, &Publication { chunks, listing, ..unlisted.clone() }).await?)
    }

    /// Collects the chunks of a DAG. Only its inner nodes are read.
    async fn walk(&self, source: &impl ChunkSource, publication: &Publication) -> Result<Distinct, Box<ReadError>> {
        let mut distinct = Distinct::new(&self.scratch);
        let seen = |cid, bytes: u64| {
            distinct
                .push(&cid, u32::try_from(bytes).unwrap_or(u32::MAX))
                .map_err(|why| ReadError::Scratch { directory: self.scratch.display().to_string(), why: reason(&why) })
        };
        measured(source, publication.root, &publication.label, seen).await?;
        Ok(distinct)
    }
}

/// A source of chunks that asks no peer.
#[derive(Clone)]
struct OwnStore(Store, PeerId);

impl ChunkSource for OwnStore {
    async fn chunk(&self, cid: Cid, _: u64) -> Result<(Chunk, PeerId), FetchError> {
        // The store may have the same bytes under another codec.
        let chunk = self.0.get(&cid.hash).await?.and_then(|chunk| Chunk::verify(cid, chunk.into_bytes()).ok());
        chunk.map(|chunk| (chunk, self.1)).ok_or(FetchError::NotFound { cid, asked: 0 })
    }
}
