//! Enforces upload quotas, which stop a peer from filling the store with chunks that are never published.
//!
//! Chunks are unreferenced until their add finishes, and until then they are charged to their uploader. A quota is a
//! fraction of the free space plus all charged bytes. An add that exceeds it is refused as if the store were full, and
//! the next closest peer takes the copy. After publication, each node fetches its assigned chunks without a quota.
//!
//! Identities cost nothing to create, so all new peers share one quota. Each *established* (long-standing) peer has its
//! own quota, which an attacker with many identities cannot use up.
//!
//! The members of a private network have no quota, so that a quota never blocks the writes needed to empty a full
//! store. Any member could just as well fill the store by publishing.

use std::{
    collections::{HashMap, HashSet},
    sync::Mutex,
    time::{Duration, Instant},
};

use bytes::Bytes;
use p2p_node_store::{KeyTable, PutOutcome, StoreError, space_needed};
use p2p_node_util::{lock, runner::now};
use p2p_protocol::{
    Key, MAX_CHUNK_BYTES, Multihash, PeerId,
    replication::{KeyRange, ReferenceRow, SCAN_ROWS, UploaderId, key_range, references::RowChange},
};

use super::{MAX_EDITS, ReferenceTable, row_edit};

/// Quota of a long-standing peer, in quarters of the available space. The value is a guess: the peer's adds should
/// reach it only when the disks are nearly full.
const ESTABLISHED_QUARTERS: u64 = 3;
/// Quota shared by all new peers, in quarters of the available space. In a new network, all running adds share it.
/// There is no separate quota per address range. In an open network, an add by a new peer therefore exits with code 5
/// if it needs over half of the other peers' free space, and those peers fetch the rest afterwards.
const STRANGER_QUARTERS: u64 = 2;
/// Maximum number of tracked uploaders (about 100 KiB). Beyond it, only established peers are added.
const MAX_UPLOADERS: usize = 4096;
/// Maximum number of established peers, applied separately to the peers of this run and of earlier runs. Matches the
/// size of the table of storing peers.
const MAX_ESTABLISHED: usize = 8192;
/// Usage drifts (damaged chunks stay charged, a rebuilt table has no uploaders), so it is recounted when a quota is
/// reached. Recounts are at least this far apart, and at least `RECOUNT_FACTOR` times the last one's duration.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(60);
const RECOUNT_FACTOR: u32 = 20;
/// Charges from earlier runs are counted only once this run's charges approach the free space divided by this number.
/// Counting reads every row, which in a store of a million files would delay the first save after each start by
/// seconds.
const UNCOUNTED_DIVISOR: u64 = 64;

/// Tracks unpublished bytes per uploader.
#[derive(Debug, Default)]
pub(super) struct UploadQuotas {
    usage: Mutex<QuotaUsage>,
    /// End time and duration of the last recount. Locked during a recount.
    recount: tokio::sync::Mutex<Option<(Instant, Duration)>>,
}

#[derive(Debug, Default)]
struct QuotaUsage {
    /// Bytes charged to each uploader. No value is zero.
    bytes: HashMap<UploaderId, u64>,
    /// Charged bytes in flight, which may not occupy store space yet.
    in_flight: u64,
    /// Time from which each storing peer counts as established.
    established_at: HashMap<UploaderId, Instant>,
    /// Peers that were established in an earlier run.
    restored: HashSet<UploaderId>,
    /// Whether every peer has proved that it knows the key of a private network.
    are_all_members: bool,
}

impl QuotaUsage {
    fn add(&mut self, uploader: UploaderId, bytes: u64) {
        *self.bytes.entry(uploader).or_default() += bytes;
    }

    fn subtract(&mut self, uploader: UploaderId, bytes: u64) {
        if let Some(used) = self.bytes.get_mut(&uploader) {
            *used = used.saturating_sub(bytes);
            if *used == 0 {
                self.bytes.remove(&uploader);
            }
        }
    }

    fn is_established(&self, uploader: &UploaderId, at: Instant) -> bool {
        self.restored.contains(uploader) || self.established_at.get(uploader).is_some_and(|from| *from <= at)
    }

    /// Returns how many more bytes `uploader` may upload, given `free` bytes in the store.
    fn remaining(&self, uploader: &UploaderId, free: u64, at: Instant) -> u64 {
        let used = self.bytes.get(uploader).copied().unwrap_or(0);
        let space =
            self.bytes.values().fold(free, |sum, bytes| sum.saturating_add(*bytes)).saturating_sub(self.in_flight);
        let quarters = |count: u64| space / 4 * count;
        let left = if self.is_established(uploader, at) {
            quarters(ESTABLISHED_QUARTERS).saturating_sub(used)
        } else if used == 0 && self.bytes.len() >= MAX_UPLOADERS {
            0
        } else {
            let newcomers = self.bytes.iter().filter(|(other, _)| !self.is_established(other, at));
            quarters(STRANGER_QUARTERS).saturating_sub(newcomers.map(|(_, bytes)| *bytes).sum())
        };
        left.min(free)
    }
}

/// Whether an unreferenced chunk is already stored, and which peer is charged for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChargeState {
    /// The chunk is not stored.
    Absent,
    /// The chunk is stored but not charged to any peer.
    Uncharged,
    /// The chunk is stored and charged to this peer.
    ChargedTo(UploaderId),
}

/// Quota reserved for a chunk in flight. Released on drop unless committed.
pub(super) struct QuotaCharge<'a> {
    quotas: &'a UploadQuotas,
    taken: Option<(UploaderId, u64)>,
    /// The previous uploader's charge, released on commit.
    before: Option<(UploaderId, u64)>,
}

impl QuotaCharge<'_> {
    /// Makes the charge permanent once the chunk is stored.
    pub(super) fn commit(mut self) {
        let mut usage = lock(&self.quotas.usage);
        if let Some((_, bytes)) = self.taken.take() {
            usage.in_flight -= bytes;
        }
        if let Some((uploader, bytes)) = self.before {
            usage.subtract(uploader, bytes);
        }
    }
}

impl Drop for QuotaCharge<'_> {
    fn drop(&mut self) {
        if let Some((uploader, bytes)) = self.taken {
            let mut usage = lock(&self.quotas.usage);
            usage.in_flight -= bytes;
            usage.subtract(uploader, bytes);
        }
    }
}

impl UploadQuotas {
    /// Releases the uploader's charge for a chunk that is deleted or becomes referenced.
    pub(super) fn release(&self, row: &ReferenceRow) {
        if let Some(uploader) = row.uploader() {
            lock(&self.usage).subtract(uploader, space_needed(row.entry.length));
        }
    }

    /// Returns whether no bytes are charged.
    pub(super) fn is_empty(&self) -> bool {
        lock(&self.usage).bytes.is_empty()
    }

    fn try_charge(&self, uploader: UploaderId, length: u32, stored: ChargeState, free: u64) -> Option<QuotaCharge<'_>> {
        let bytes = space_needed(length);
        let (free, before) = match stored {
            ChargeState::ChargedTo(before) if before == uploader => {
                return Some(QuotaCharge { quotas: self, taken: None, before: None });
            }
            // A chunk that is already stored needs no more space.
            ChargeState::ChargedTo(before) => (free.saturating_add(bytes), Some(before)),
            ChargeState::Uncharged => (free.saturating_add(bytes), None),
            ChargeState::Absent => (free, None),
        };
        let mut usage = lock(&self.usage);
        if usage.remaining(&uploader, free, now()) < bytes {
            return None;
        }
        usage.add(uploader, bytes);
        usage.in_flight += bytes;
        Some(QuotaCharge { quotas: self, taken: Some((uploader, bytes)), before: before.map(|before| (before, bytes)) })
    }
}

impl ReferenceTable {
    /// Like [`renew`](Self::renew), at a peer's request. Refuses chunks removed more than a grace period ago and
    /// unpublished chunks beyond the peer's quota. The peer must upload those again.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub async fn renew_for(&self, peer: &PeerId, hashes: &[Multihash]) -> Result<Vec<bool>, StoreError> {
        let _guard = self.inner.gc_lock.read().await;
        let (uploader, made) = (UploaderId::from(peer), self.is_built());
        let (mut renewed, mut edits, mut charges) = (Vec::with_capacity(hashes.len()), Vec::new(), Vec::new());
        for hash in hashes {
            let Some(entry) = self.inner.store.lookup(hash)? else {
                renewed.push(false);
                continue;
            };
            let now = self.local_time();
            let row = self.row(&entry.key())?;
            if !row.as_ref().is_none_or(|row| row.is_renewable(now, self.inner.grace)) {
                renewed.push(false);
                continue;
            }
            // Chunks that are or were referenced are not charged.
            if made && !row.as_ref().is_some_and(ReferenceRow::was_referenced) {
                let stored = row.and_then(|row| row.uploader()).map_or(ChargeState::Uncharged, ChargeState::ChargedTo);
                match self.charge(uploader, entry.length, stored).await {
                    Ok(charge) => charges.push(charge),
                    Err(StoreError::NoSpace { .. }) => {
                        renewed.push(false);
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            edits.push(row_edit(entry.key(), &RowChange::RenewFor(entry, uploader, now)));
            self.promises().promise(&entry.key(), uploader, PutOutcome::Existing);
            renewed.push(true);
        }
        if made {
            for batch in edits.chunks(MAX_EDITS) {
                let (change, clock) = self.build_change(batch.to_vec(), Vec::new());
                self.after_change(clock, self.inner.keys.commit(change).await?);
            }
        }
        charges.into_iter().for_each(QuotaCharge::commit);
        Ok(renewed)
    }

    /// Marks the network as private, which disables all upload quotas.
    pub fn trust_members(&self) {
        lock(&self.inner.quotas.usage).are_all_members = true;
    }

    pub(crate) fn are_all_members(&self) -> bool {
        lock(&self.inner.quotas.usage).are_all_members
    }

    /// Sets the time from which each storing peer counts as established. Peers restored from earlier runs are
    /// unaffected.
    pub fn set_established(&self, peers: impl IntoIterator<Item = (UploaderId, Instant)>) {
        lock(&self.inner.quotas.usage).established_at = peers.into_iter().take(MAX_ESTABLISHED).collect();
    }

    /// Marks long-standing storing peers from an earlier run as established.
    pub fn restore_established(&self, peers: impl IntoIterator<Item = PeerId>) {
        lock(&self.inner.quotas.usage).restored =
            peers.into_iter().take(MAX_ESTABLISHED).map(|peer| UploaderId::from(&peer)).collect();
    }

    /// Returns whether `peer` is a long-standing storing peer.
    pub fn is_established(&self, peer: &PeerId) -> bool {
        lock(&self.inner.quotas.usage).is_established(&UploaderId::from(peer), now())
    }

    /// Returns how many bytes `peer` may upload now, including chunk `hash`. A referenced chunk is limited only by free
    /// space.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub async fn space_for(&self, peer: &PeerId, hash: &Multihash) -> Result<u64, StoreError> {
        self.make_space().await;
        let free = || self.inner.store.usage().free_bytes;
        if !self.is_built()
            || self.are_all_members()
            || self.row(&Key::from(hash))?.is_some_and(|row| row.is_referenced())
        {
            return Ok(free());
        }
        let uploader = UploaderId::from(peer);
        self.count_earlier_usage().await?;
        let left = || lock(&self.inner.quotas.usage).remaining(&uploader, free(), now());
        if left() <= MAX_CHUNK_BYTES as u64 {
            self.recount_usage(Some(RECOUNT_INTERVAL)).await?;
        }
        Ok(left())
    }

    /// Charges an unreferenced chunk to a peer. Fails if its quota is exhausted.
    pub(super) async fn charge(
        &self,
        uploader: UploaderId,
        length: u32,
        stored: ChargeState,
    ) -> Result<QuotaCharge<'_>, StoreError> {
        if self.are_all_members() {
            return Ok(QuotaCharge { quotas: &self.inner.quotas, taken: None, before: None });
        }
        self.count_earlier_usage().await?;
        let charge = || self.inner.quotas.try_charge(uploader, length, stored, self.inner.store.usage().free_bytes);
        let mut charged = charge();
        if charged.is_none() && self.recount_usage(Some(RECOUNT_INTERVAL)).await? {
            charged = charge();
        }
        charged.ok_or_else(|| StoreError::NoSpace {
            needed: u64::from(length),
            reason: "the sending machine has used up its quota for unpublished data".to_owned(),
        })
    }

    /// Counts the quota charges left by earlier runs, unless they are already counted or this run's charges are still
    /// too small to matter.
    async fn count_earlier_usage(&self) -> Result<(), StoreError> {
        let charged: u64 = lock(&self.inner.quotas.usage).bytes.values().sum();
        if charged + MAX_CHUNK_BYTES as u64 >= self.inner.store.usage().free_bytes / UNCOUNTED_DIVISOR {
            self.recount_usage(None).await?;
        }
        Ok(())
    }

    /// Counts the usage if it was never counted, or if `interval` has passed since. Returns whether it counted.
    async fn recount_usage(&self, interval: Option<Duration>) -> Result<bool, StoreError> {
        let mut last = self.inner.quotas.recount.lock().await;
        let due = match (*last, interval) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some((at, took)), Some(interval)) => {
                now().saturating_duration_since(at) >= interval.max(took * RECOUNT_FACTOR)
            }
        };
        if !due {
            return Ok(false);
        }
        let (began, keys) = (now(), self.inner.keys.clone());
        // Charges made during the scan are kept, and may count twice until the next recount.
        let before = lock(&self.inner.quotas.usage).bytes.clone();
        // `spawn_blocking` fails to run the task only while the runtime shuts down.
        let scanned = tokio::task::spawn_blocking(move || scan_usage(&keys)).await.map_err(|_| StoreError::Closed)?;
        let found = scanned?;
        let mut usage = lock(&self.inner.quotas.usage);
        let during: Vec<_> = usage
            .bytes
            .iter()
            .map(|(uploader, bytes)| (*uploader, bytes.saturating_sub(before.get(uploader).copied().unwrap_or(0))))
            .filter(|(_, bytes)| *bytes > 0)
            .collect();
        usage.bytes = found;
        during.into_iter().for_each(|(uploader, bytes)| usage.add(uploader, bytes));
        *last = Some((now(), now().saturating_duration_since(began)));
        Ok(true)
    }
}

/// Sums the charged bytes per uploader by scanning every row. Blocks.
fn scan_usage(keys: &KeyTable) -> Result<HashMap<UploaderId, u64>, StoreError> {
    let (mut found, mut range) = (QuotaUsage::default(), KeyRange::ALL);
    loop {
        let rows: Vec<(Key, Bytes)> = keys.range(range.from.., SCAN_ROWS)?;
        for row in rows.iter().filter_map(|(_, bytes)| ReferenceRow::from_bytes(bytes)) {
            if let Some(uploader) = row.uploader() {
                found.add(uploader, space_needed(row.entry.length));
            }
        }
        match rows.last().and_then(|(last, _)| key_range::after(last)) {
            Some(from) if rows.len() == SCAN_ROWS => range.from = from,
            _ => return Ok(found.bytes),
        }
    }
}
