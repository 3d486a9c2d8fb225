//! Records, for each of this machine's catalogue entries, the last acknowledged version and the machines that
//! acknowledged it (its *witnesses*).
//!
//! A commit's receipt covers only the chunks of that commit. It can therefore extend a proof, but cannot close an
//! earlier gap. An entry with such a gap is *pending*, and a worker asks about it whenever another machine is
//! connected.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Mutex,
    time::Duration,
};

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::{
    lock,
    worker::{NextRound, RoundOutcome, Worker, WorkerPlan, changed},
};
use p2p_protocol::{
    PeerId,
    catalogue::{EntryKey, Publication},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until},
};

use super::{NOT_ACKNOWLEDGED, REPLICATED, SaveCheck, SaveState};
use crate::writer::{Writer, receipt::Receipt};

/// Keyed by the network tag and the entry's key. Unnamed content has a record only while it is pending.
const RECORDS: RecordTable<Acknowledgement> = RecordTable::json(RecordKind::Acknowledged);
pub(crate) const FORMATS: StoredFormats = &[&RECORDS];

/// Bounds of the worker's pause, which doubles while entries stay pending.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// After a round, the worker sleeps for this multiple of the round's duration, so that a huge backlog uses only a tenth
/// of the time.
const REST_FACTOR: u32 = 9;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Acknowledgement {
    /// The version up to which all of this machine's writes are stored on the `witnesses`, or 0.
    pub(super) version: u64,
    /// The peer ids of the acknowledging machines. Listing more machines than have the chunks is safe: it only
    /// invalidates the proof earlier.
    pub(super) witnesses: BTreeSet<String>,
    /// Whether a later version is known to lack its acknowledgement.
    pub(super) is_pending: bool,
}

impl Acknowledgement {
    pub(super) fn of(version: &Publication, witnesses: &BTreeSet<PeerId>) -> Self {
        let witnesses = witnesses.iter().map(ToString::to_string).collect();
        Self { version: version.version, witnesses, is_pending: false }
    }

    pub(super) fn witnesses(&self) -> BTreeSet<PeerId> {
        self.witnesses.iter().filter_map(|peer| peer.parse().ok()).collect()
    }
}

/// The in-memory state that accompanies the acknowledgement records.
#[derive(Default, Debug)]
pub(crate) struct Acknowledgements {
    pending: Mutex<BTreeSet<EntryKey>>,
    /// The entries whose witnesses were found to have every chunk.
    pub(super) compared: CheckedEntries,
    /// The entries whose witnesses were found to have a sample of the chunks.
    pub(super) sampled: CheckedEntries,
    /// Held across each read-modify-write of a record.
    pub(super) writing: tokio::sync::Mutex<()>,
    became_pending: Notify,
}

impl Acknowledgements {
    pub(super) fn pending(&self) -> Vec<EntryKey> {
        lock(&self.pending).iter().copied().collect()
    }

    pub(super) fn is_pending(&self, entry: &EntryKey) -> bool {
        lock(&self.pending).contains(entry)
    }

    fn set_pending(&self, entry: EntryKey) {
        if lock(&self.pending).insert(entry) {
            self.became_pending.notify_one();
        }
    }
}

/// A value of the peer-change counter, and the entries whose witnesses were checked at that value. A machine can be
/// wiped only while it is disconnected, so these entries need no new check until the counter changes.
#[derive(Default, Debug)]
pub(super) struct CheckedEntries(Mutex<(u64, HashSet<EntryKey>)>);

impl CheckedEntries {
    pub(super) fn contains(&self, entry: &EntryKey, peer_changes: u64) -> bool {
        let checked = lock(&self.0);
        checked.0 == peer_changes && checked.1.contains(entry)
    }

    pub(super) fn insert(&self, entry: EntryKey, peer_changes: u64) {
        let checked = &mut *lock(&self.0);
        if checked.0 != peer_changes {
            *checked = (peer_changes, HashSet::new());
        }
        checked.1.insert(entry);
    }
}

/// A confirmation in progress. If it is cancelled, its entry becomes pending.
pub(crate) struct Confirming<'a> {
    book: &'a Acknowledgements,
    entry: Option<EntryKey>,
}

impl Confirming<'_> {
    /// Ends a confirmation whose outcome is recorded.
    pub(crate) fn end(mut self) {
        self.entry = None;
    }
}

impl Drop for Confirming<'_> {
    fn drop(&mut self) {
        if let Some(entry) = self.entry {
            self.book.set_pending(entry);
        }
    }
}

impl Writer {
    /// Loads the pending entries, and starts the worker.
    pub(crate) fn start_acknowledgements(&self) -> Result<(), StoreError> {
        let prefix = self.acknowledgement_key(&[]);
        for found in RECORDS.each_readable(&self.deps.store, &prefix) {
            let (key, record) = found?;
            let Some(entry) = key.last_chunk().copied().map(EntryKey) else { continue };
            // A record is behind its entry if the node stopped during a confirmation.
            let is_unconfirmed = |last: Publication| last.version > record.version && !self.wants_no_second_copy(&last);
            if record.is_pending
                || self.deps.catalogue.current(&self.names().local(), &entry).is_some_and(is_unconfirmed)
            {
                lock(&self.shared.acknowledgements.pending).insert(entry);
            }
        }
        let prover = BackgroundProver {
            writer: self.clone(),
            peers: self.deps.locate.changes(),
            pause: MIN_PAUSE,
            rests_until: Instant::now(),
        };
        let gauge = Some(self.deps.replicate.traffic_gauge());
        self.deps.tasks.drive(WorkerPlan { gauge, ..WorkerPlan::new("confirming saves") }, prover);
        Ok(())
    }

    fn acknowledgement_key(&self, entry: &[u8]) -> Bytes {
        [RECORDS.prefix(), &self.deps.catalogue.ledger().network_tag(), entry].concat().into()
    }

    /// Returns an entry's acknowledgement, or `None` if the entry was last written by a release that kept none. A
    /// record that is unreadable, or one of whose witnesses has left, is returned as empty.
    pub(super) fn acknowledgement(&self, entry: &EntryKey) -> Option<Acknowledgement> {
        let read = RECORDS.get(&self.deps.store, &self.acknowledgement_key(&entry.0));
        let record = read.unwrap_or_else(|_| Some(Acknowledgement::default()))?;
        let is_pending = record.is_pending || self.shared.acknowledgements.is_pending(entry);
        let holds = record.witnesses().iter().all(|peer| self.can_witness(peer));
        Some(Acknowledgement { is_pending, ..if holds { record } else { Acknowledgement::default() } })
    }

    /// Replaces or deletes a record. The caller holds [`Acknowledgements::writing`].
    pub(super) async fn set_acknowledgement(&self, entry: EntryKey, record: Option<Acknowledgement>) {
        let book = &self.shared.acknowledgements;
        if record.as_ref().is_some_and(|record| record.is_pending) {
            book.set_pending(entry);
        } else {
            lock(&book.pending).remove(&entry);
        }
        let store = &self.deps.store;
        let key = self.acknowledgement_key(&entry.0);
        // Skip the write if the disk is not writable: on a hanging disk it would delay every answer.
        if RECORDS.get(store, &key).is_ok_and(|old| old == record) || !store.last_disk_status().writable {
            return;
        }
        let written = match record {
            Some(record) => store.log_record(key, RECORDS.encode(&record)).await,
            None => store.remove_record(key).await,
        };
        if let Err(error) = written {
            tracing::debug!(%error, "cannot record an acknowledgement");
        }
    }

    /// Creates an empty record for a new name. Otherwise, after a crash during its confirmation, it would be mistaken
    /// for a name from a release that kept no acknowledgements.
    pub(crate) async fn expect_acknowledgement(&self, entry: EntryKey) {
        let _writing = self.shared.acknowledgements.writing.lock().await;
        if self.acknowledgement(&entry).is_none() {
            self.set_acknowledgement(entry, Some(Acknowledgement::default())).await;
        }
    }

    /// Notes that the other machines are about to be asked to confirm `version`.
    pub(crate) async fn begin_confirmation(&self, version: &Publication) -> Confirming<'_> {
        let entry = (version.publisher == self.names().local()).then(|| version.key());
        let confirming = Confirming { book: &self.shared.acknowledgements, entry };
        if let Some(entry) = entry
            && version.name.is_some()
        {
            self.expect_acknowledgement(entry).await;
        }
        confirming
    }

    /// Ends the pending state of an entry whose number of copies was lowered to one. The worker no longer asks about
    /// such an entry, so it would still be reported as unsaved after the number is raised again.
    async fn end_needless_wait(&self, entry: EntryKey) {
        let _writing = self.shared.acknowledgements.writing.lock().await;
        if self.shared.acknowledgements.is_pending(&entry)
            && let Some(version) = self.deps.catalogue.current(&self.names().local(), &entry)
            && self.wants_no_second_copy(&version)
        {
            let record = Acknowledgement { is_pending: false, ..self.acknowledgement(&entry).unwrap_or_default() };
            self.set_acknowledgement(entry, version.name.is_some().then_some(record)).await;
        }
    }

    /// Records what a commit's receipt proves, and returns the save state of that commit's changes. `peer_changes` is
    /// the value of the peer-change counter when the confirmation began.
    pub(crate) async fn note_receipt(&self, receipt: &Receipt, peer_changes: u64) -> Option<SaveState> {
        let version = &receipt.publication;
        let entry = version.key();
        if version.publisher != self.names().local() {
            return None;
        }
        let writing = self.shared.acknowledgements.writing.lock().await;
        if self.deps.catalogue.current(&self.names().local(), &entry)?.version != version.version {
            // A superseded version is not sent for confirmation, so prove its successor instead.
            drop(writing);
            return Some(self.prove(entry, SaveCheck::Background).await);
        }
        let old = self.acknowledgement(&entry).unwrap_or_default();
        let witnesses =
            receipt.confirmation.as_ref().map(|(confirmed, _)| &confirmed.witnesses[..]).unwrap_or_default();
        let has_chunks = receipt.report.as_ref().map(|report| report.min > u8::from(self.counts_own_copy()));
        let is_acknowledged = !witnesses.is_empty() && has_chunks != Some(false);
        let is_proven = old.version == version.version && !old.is_pending;
        let is_exempt = self.wants_no_second_copy(version) || self.is_only_storing_machine();

        let history = self.deps.catalogue.history(&self.names().local(), &entry);
        let previous = history.iter().map(|earlier| earlier.version).find(|earlier| *earlier < version.version);
        let continues_proof = !old.is_pending && previous.is_none_or(|previous| previous <= old.version);
        // Without a replication report, as after a restore, the version has chunks that this commit did not examine.
        let covers_chunks = has_chunks.is_some() || !version.is_content();
        let record = if is_acknowledged && (covers_chunks && continues_proof || version.name.is_none()) {
            if old.version == 0 && version.name.is_some() {
                self.shared.acknowledgements.compared.insert(entry, peer_changes);
            }
            let all = old.witnesses().into_iter().chain(witnesses.iter().copied()).chain(self.connected_witnesses());
            Acknowledgement::of(version, &all.collect())
        } else {
            // A name on the only storing machine will need a proof once a second machine joins.
            let needs_proof = !self.wants_no_second_copy(version) && (version.name.is_some() || !is_exempt);
            Acknowledgement { is_pending: needs_proof && !is_proven, ..old }
        };
        let is_kept = version.name.is_some() || record.is_pending;
        self.set_acknowledgement(entry, is_kept.then_some(record)).await;
        if is_acknowledged && covers_chunks || is_proven || is_exempt {
            return Some(REPLICATED);
        }
        if is_acknowledged {
            drop(writing);
            return Some(self.prove(entry, SaveCheck::Background).await);
        }
        let failures = receipt.report.as_ref().map(|report| &report.failures[..]).unwrap_or_default();
        Some(SaveState::unacknowledged(
            version,
            format!("{NOT_ACKNOWLEDGED}{}", self.names().describe_failures(failures)),
        ))
    }
}

/// A worker that detects when repair or the outbox has copied a pending version to another machine. It records this, so
/// that the proof holds once that machine is offline again.
struct BackgroundProver {
    writer: Writer,
    peers: watch::Receiver<u64>,
    pause: Duration,
    rests_until: Instant,
}

impl Worker for BackgroundProver {
    async fn round(&mut self) -> RoundOutcome {
        if self.writer.connected_witnesses().is_empty() {
            return Ok(NextRound::WhenWoken);
        }
        let began = Instant::now();
        let synced = self.writer.names().synced_sources().into_iter().map(|folder| self.writer.own_entry(&folder.name));
        let entries: BTreeSet<_> = synced.chain(self.writer.shared.acknowledgements.pending()).collect();
        let mut is_done = true;
        for entry in entries {
            is_done &= matches!(self.writer.prove(entry, SaveCheck::Background).await, SaveState::Replicated(_));
            self.writer.end_needless_wait(entry).await;
            tokio::task::coop::consume_budget().await;
        }
        let rest = (REST_FACTOR * began.elapsed()).min(MAX_PAUSE);
        self.rests_until = Instant::now() + rest.max(MIN_PAUSE);
        self.pause = (2 * self.pause).min(MAX_PAUSE);
        // Missing copies are reported by the health verdict, so they are not a failure of this worker.
        Ok(if is_done { NextRound::WhenWoken } else { NextRound::After(REST_FACTOR * began.elapsed() + self.pause) })
    }

    async fn woken(&mut self) {
        sleep_until(self.rests_until).await;
        tokio::select! {
            () = self.writer.shared.acknowledgements.became_pending.notified() => {}
            () = changed(&mut self.peers) => {}
        }
        self.pause = MIN_PAUSE / 2;
    }
}
