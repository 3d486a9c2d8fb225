//! Drains this node: lets peers take over its replicas while it can still serve them.
//!
//! A draining node announces its state. Peers then exclude it from every replica set and fetch their newly assigned
//! chunks at their own pace; nothing is pushed. This node only polls their progress. The drain persists until it is
//! cancelled.
//!
//! A drain sends about 100 MB of queries per million chunks. After it ends, peers can report missing copies until their
//! next audit.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    placement::ReplicaSet,
    replication::{KeyRange, ReferenceRow, ScannedRow},
    site::Location,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{RepairError, RepairService};
use crate::copies::{references::RowPage, transfer::OfferReply};

/// The record that marks this node as draining.
const DRAINING: RecordTable<()> =
    RecordTable::new(RecordKind::Draining, |()| Bytes::from_static(b"yes"), |_, _| Some(()));
pub(crate) const FORMATS: StoredFormats = &[&DRAINING];

/// Initial interval between polls of the peers. It doubles up to `MAX_POLL_INTERVAL`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(8);
/// How long a drain keeps waiting while no peer can accept a copy. This is longer than a peer takes to restart.
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of peers queried concurrently.
const MAX_CONCURRENT_QUERIES: usize = 8;
/// Maximum number of chunks that peers are asked to verify on their disks at the same time.
const MAX_CONCURRENT_READS: usize = 32;

/// Whether a drain may leave chunks at a single site that were at two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SiteLoss {
    /// The drain fails instead.
    Refused,
    /// The user has agreed to it.
    Accepted,
}

/// Summary of the copies that peers hold of this node's chunks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DrainOutcome {
    /// Number of published chunks handed over.
    pub chunks: u64,
    /// Bytes handed over.
    pub bytes: u64,
    /// Copies that peers hold of the most under-replicated chunk. Below `wanted` if there are too few peers or some are
    /// full.
    pub copies: u8,
    /// Wanted copies of the most under-replicated chunk.
    pub wanted: u8,
}

impl DrainOutcome {
    fn add(&mut self, row: &ReferenceRow, copies: u8) {
        self.chunks += 1;
        self.bytes += u64::from(row.entry.length);
        // The largest shortfall sorts first, then the fewest copies.
        let order = |copies: u8, wanted: u8| (Reverse(wanted.saturating_sub(copies)), copies);
        if self.wanted == 0 || order(copies, row.copies()) < order(self.copies, self.wanted) {
            (self.copies, self.wanted) = (copies, row.copies());
        }
    }
}

/// Returns whether an earlier run left this node draining.
///
/// # Errors
/// Fails if the log's records cannot be read.
pub fn was_draining(store: &Store) -> Result<bool, StoreError> {
    Ok(DRAINING.get_readable(store, DRAINING.prefix())?.is_some())
}

impl RepairService {
    /// Starts or cancels a drain. Durable on return.
    ///
    /// # Errors
    /// Fails without changing anything if the record cannot be written.
    #[boxed]
    pub async fn set_draining(&self, draining: bool) -> Result<(), StoreError> {
        let key = Bytes::from_static(DRAINING.prefix());
        if draining {
            DRAINING.put(&self.deps.store, &key, &()).await?;
        } else {
            self.deps.store.remove_record(key).await?;
        }
        self.deps.locate.set_draining(draining);
        Ok(())
    }

    /// Returns whether this node is draining.
    pub fn is_draining(&self) -> bool {
        self.deps.transfer.is_draining()
    }

    /// Waits until the nearest peers report a copy of every published chunk stored here, and each connected peer
    /// has heard of the drain or has timed out. Cancel-safe.
    ///
    /// # Errors
    /// Fails if there is no other storing peer, a last copy fits on none, a second site would be lost against the
    /// user's will, the drain is cancelled, or the store fails.
    #[boxed]
    pub async fn hand_over(
        &self,
        site_loss: SiteLoss,
        progress: &watch::Sender<JobProgress>,
    ) -> Result<DrainOutcome, RepairError> {
        let deps = &self.deps;
        loop {
            let others = self.successors();
            if others.is_empty() {
                return Err(RepairError::NoPeers);
            }
            self.wait_until_indexed().await?;
            let total = deps.store.usage().bytes;
            let (mut done, mut next) = (DrainOutcome::default(), Some(KeyRange::ALL));
            while let Some(range) = next {
                let RowPage { mut rows, rest } = deps.rows(range).await?;
                rows.retain(|scanned| scanned.held && scanned.row.copies() > 0);
                self.wait_until_copied(rows, site_loss, |scanned, copies| {
                    done.add(&scanned.row, copies);
                    progress.send_modify(|now| {
                        (now.bytes, now.total_bytes, now.chunks) = (done.bytes, Some(total), done.chunks);
                    });
                })
                .await?;
                next = rest;
            }
            // A peer that joined or left may have changed the replica sets of chunks already checked.
            if self.successors() == others {
                // A peer that missed the announcement would wait for this machine to return.
                deps.transfer.announce_and_wait(deps.locate.connected()).await;
                return Ok(done);
            }
        }
    }

    /// Waits until the indexer is idle. A chunk is unreferenced until its version is indexed, so a hand-over would skip
    /// it.
    async fn wait_until_indexed(&self) -> Result<(), RepairError> {
        loop {
            // The indexer learns of a new version shortly after the call that wrote it has returned.
            sleep(POLL_INTERVAL).await;
            // A reply to this query proves that the reference table exists and that the indexer and the repair loop
            // have had a chance to run.
            self.overview().await?;
            if !self.is_draining() {
                return Err(RepairError::DrainCancelled);
            }
            if !self.is_indexing() {
                return Ok(());
            }
        }
    }

    /// Returns the connected storing peers that are not draining, and whether each is full.
    fn successors(&self) -> BTreeMap<PeerId, bool> {
        let storing = self.deps.locate.storing().into_iter();
        let staying = storing.filter(|(_, connected, flags)| *connected && !flags.draining);
        staying.map(|(peer, _, flags)| (peer, flags.full)).collect()
    }

    /// Waits until peers hold all `rows`, calling `copied` with each row's number of copies.
    async fn wait_until_copied(
        &self,
        mut rows: Vec<ScannedRow>,
        site_loss: SiteLoss,
        mut copied: impl FnMut(&ScannedRow, u8),
    ) -> Result<(), RepairError> {
        let mut wait = POLL_INTERVAL;
        let mut last_hope = Instant::now();
        let mut confined_since = None;
        let locate = &self.deps.locate;
        let own_site = Location { computer: None, ..locate.location(&locate.local()) };
        loop {
            if !self.is_draining() {
                return Err(RepairError::DrainCancelled);
            }
            let elsewhere = self.query_copies(&rows).await;
            let mut is_confined = false;
            rows.retain(|row| match elsewhere.get(&row.key) {
                Some(holders) if site_loss == SiteLoss::Refused && holders.is_widened_by(own_site) => {
                    is_confined = true;
                    true
                }
                Some(holders) => {
                    copied(row, holders.copies().min(row.row.copies().into()) as u8);
                    false
                }
                None => true,
            });
            confined_since = is_confined.then(|| confined_since.unwrap_or_else(Instant::now));
            if confined_since.is_some_and(|since| since.elapsed() >= STUCK_TIMEOUT) {
                return Err(RepairError::OneSiteLeft);
            }
            // No peer fetches chunks that were removed in the meantime.
            let mut pending = Vec::with_capacity(rows.len());
            for row in rows {
                let now = self.deps.references.row(&row.key)?;
                if now.is_some_and(|now| now.copies() > 0) && self.deps.references.holds(&row.row.entry)? {
                    pending.push(row);
                }
            }
            rows = pending;
            if rows.is_empty() {
                return Ok(());
            }
            let others = self.successors();
            if others.values().any(|is_full| !is_full) {
                last_hope = Instant::now();
            } else if last_hope.elapsed() >= STUCK_TIMEOUT {
                return Err(if others.is_empty() { RepairError::NoPeers } else { RepairError::NoRoom });
            }
            sleep(wait).await;
            wait = (wait * 2).min(MAX_POLL_INTERVAL);
        }
    }

    /// Asks the peers that should now store each chunk whether they have it. Returns the keys that have been handed
    /// over, with their holders.
    async fn query_copies(&self, rows: &[ScannedRow]) -> BTreeMap<Key, ReplicaSet> {
        let locate = &self.deps.locate;
        let others = self.successors();
        let mut queries: BTreeMap<PeerId, Vec<(Key, Multihash)>> = BTreeMap::new();
        let mut members: BTreeMap<Key, Vec<PeerId>> = BTreeMap::new();
        for ScannedRow { key, row, .. } in rows {
            let k = usize::from(row.copies());
            // A full peer does not count towards k, so the next closest peer is asked as well.
            let mut asked = Vec::new();
            let mut with_space = locate.replica_set(k);
            for peer in locate.candidates_cached(key, k) {
                let location = locate.location(&peer);
                let Some(full) = others.get(&peer) else { continue };
                if !with_space.needs(location) {
                    continue;
                }
                if !full {
                    with_space.add(location);
                }
                asked.push(peer);
                queries.entry(peer).or_default().push((*key, row.entry.cid.hash));
            }
            members.insert(*key, asked);
        }
        let answers = stream::iter(queries).map(|(peer, asked)| async move {
            let hashes = asked.iter().map(|(_, hash)| *hash).collect();
            let held = self.deps.transfer.holdings(peer, hashes).await.unwrap_or_default();
            let has = asked.into_iter().zip(held).filter(|(_, held)| held.is_some());
            has.map(|((key, _), _)| (key, peer)).collect::<Vec<_>>()
        });
        let has: BTreeSet<(Key, PeerId)> =
            answers.buffer_unordered(MAX_CONCURRENT_QUERIES).flat_map(stream::iter).collect().await;
        let copies = |scanned: &ScannedRow| {
            let asked = members.get(&scanned.key).map(Vec::as_slice).unwrap_or_default();
            let copies =
                confirmed_copies(asked, locate.replica_set(scanned.row.copies().into()), others.len(), |peer| {
                    Successor {
                        location: locate.location(peer),
                        has_chunk: has.contains(&(scanned.key, *peer)),
                        is_full: others.get(peer).copied().unwrap_or(false),
                    }
                });
            Some((scanned.key, copies?))
        };
        let mut confirmed: BTreeMap<Key, ReplicaSet> = rows.iter().filter_map(copies).collect();
        let mut last_copies = Vec::new();
        let has_one_copy = |scanned: &&ScannedRow| confirmed.get(&scanned.key).is_some_and(|set| set.copies() == 1);
        for ScannedRow { key, row, .. } in rows.iter().filter(has_one_copy) {
            let holder = members[key].iter().find(|peer| has.contains(&(*key, **peer)));
            last_copies.extend(holder.map(|holder| (*holder, row.entry)));
        }
        for key in self.unreadable_of(last_copies).await {
            confirmed.remove(&key);
        }
        confirmed
    }

    /// Asks each peer to verify its copy, and returns the keys whose copy was not confirmed intact. An offer makes the
    /// peer read and hash its copy; a peer that finds it damaged fetches it again.
    async fn unreadable_of(&self, copies: Vec<(PeerId, ChunkRef)>) -> Vec<Key> {
        let reads = stream::iter(copies).map(|(holder, entry)| async move {
            let reply = self.deps.transfer.offer(holder, entry.cid, entry.length).await;
            (!matches!(reply, Ok(OfferReply::Kept))).then(|| entry.key())
        });
        reads.buffer_unordered(MAX_CONCURRENT_READS).flat_map(stream::iter).collect().await
    }
}

/// A peer that was asked about a chunk.
struct Successor {
    location: Location,
    has_chunk: bool,
    is_full: bool,
}

/// Adds the `asked` peers (closest first) that have the chunk to its empty replica set `holders`. Returns `None` while
/// a peer that the set needs has free space and still lacks the chunk.
fn confirmed_copies(
    asked: &[PeerId],
    mut holders: ReplicaSet,
    others: usize,
    state_of: impl Fn(&PeerId) -> Successor,
) -> Option<ReplicaSet> {
    for successor in asked.iter().map(state_of) {
        match successor {
            Successor { location, .. } if !holders.needs(location) => {}
            Successor { has_chunk: true, location, .. } => holders.add(location),
            Successor { is_full: true, .. } => {}
            Successor { .. } => return None,
        }
    }
    // Fewer copies are enough only if every peer was asked.
    let has_all = !holders.needs(Location::UNKNOWN);
    (has_all || holders.copies() > 0 && asked.len() >= others).then_some(holders)
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{
        Cid, Codec,
        replication::{LocalTime, Referrer},
    };

    use super::*;
    use crate::fixture::peer;

    #[test]
    fn chunk_is_handed_over_once_nearest_peers_with_space_hold_it() {
        let all: Vec<PeerId> = (1..=5).map(peer).collect();
        let found = |wanted, others: usize, has: &[u8], full: &[u8]| {
            let one_of = |peers: &[u8], one: &PeerId| peers.iter().any(|seed| peer(*seed) == *one);
            let state_of = |one: &PeerId| Successor {
                location: Location::UNKNOWN,
                has_chunk: one_of(has, one),
                is_full: one_of(full, one),
            };
            confirmed_copies(&all[..others.min(5)], ReplicaSet::new(wanted, false), others, state_of)
                .map(|set| set.copies())
        };
        assert_eq!(found(3, 5, &[1, 2, 3], &[]), Some(3));
        assert_eq!(found(3, 5, &[1, 2, 4, 5], &[]), None, "the third nearest lacks it");
        assert_eq!(found(3, 5, &[1, 2, 4], &[3]), Some(3), "the third nearest is full");
        assert_eq!(found(3, 5, &[1, 2, 3], &[1, 2, 3]), Some(3), "copies on full peers count");
        assert_eq!(found(3, 5, &[1, 4], &[2, 3]), None, "another peer could take it");
        assert_eq!(found(3, 2, &[1, 2], &[]), Some(2), "there are only two peers");
        assert_eq!(found(3, 3, &[1, 2], &[3]), Some(2), "only two peers have space");
        assert_eq!((found(3, 2, &[1], &[]), found(3, 2, &[], &[1, 2])), (None, None));
    }

    #[test]
    fn outcome_reports_the_most_under_replicated_chunk() {
        let row = |copies, name: &str| {
            let entry = ChunkRef { cid: Cid::of(Codec::Raw, name.as_bytes()), length: 10 };
            let mut row = ReferenceRow::new(entry, LocalTime(0));
            row.add_reference(Referrer { publication: 1, copies });
            row
        };
        let mut done = DrainOutcome::default();
        done.add(&row(3, "two"), 3);
        done.add(&row(1, "one"), 1);
        assert_eq!((done.copies, done.wanted), (1, 1), "nothing is lacking");
        done.add(&row(3, "three"), 2);
        done.add(&row(3, "four"), 3);
        assert_eq!(done, DrainOutcome { chunks: 4, bytes: 40, copies: 2, wanted: 3 });
    }
}
