//! Drives the manifest indexer: feeds it catalogue and pin changes and reads the manifests that it requests.
//!
//! A *replay* feeds the indexer all live publications again, page by page. It runs at startup, and whenever changes may
//! have been missed.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream::{self, BoxStream, FuturesUnordered},
};
use p2p_node_store::StoreError;
use p2p_node_util::runner::{StateMachineIo, now};
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    manifest::ChunkListing,
    replication::{
        self, GcPause, KeyRangeSet, PIN, Referrer,
        indexer::{IndexerInput, IndexerOutput, IndexerSource, ManifestIndexer},
        peer_rank::PeerRank,
    },
};
use tokio::{
    sync::{
        broadcast::{self, error::RecvError},
        mpsc, oneshot, watch,
    },
    time::{sleep, sleep_until},
};

use super::{
    RepairDeps, RepairService,
    arrivals::PeerArrivals,
    held_pins::{HeldPins, ReplayPage},
    index_job::{IndexMode, IndexerJob, InlineJob, TouchedKeys},
    index_progress::SharedIndexProgress,
    index_source::{index_sources, is_still_live, recounted_id, reference_id},
    index_tasks::{IndexerShared, warn_on_error},
    pins::{self, PinTracker},
    table_check::{self, TableCheck, TableDrift},
    unreadable::ManifestGaps,
};
use crate::{copies::references::IndexerCheckpoint, names::catalogue::LiveChange};

/// Delay before retrying a failed read of the catalogue or the table.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of unindexed publications at which input pauses: about 300 KiB with their listings.
const PENDING_LIMIT: usize = 1024;
/// Minimum interval between checkpoints. After a kill, each change since the last checkpoint causes 1/64 of all
/// publications to be re-indexed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Pause between consecutive catalogue replays, as a multiple of the previous replay's duration. Limits replays to a
/// quarter of a core.
const REPLAY_PAUSE_FACTOR: u32 = 3;

/// Channels on which the indexer driver receives events.
pub(super) struct IndexerReceivers {
    /// Publications that become live or stop being live.
    pub(super) liveness: broadcast::Receiver<LiveChange>,
    /// This node's rank: for any key, how many storing peers are closer to it than this node.
    pub(super) ranks: watch::Receiver<Option<PeerRank>>,
    /// Requests to check the reference table.
    pub(super) checks: mpsc::Receiver<TableCheck>,
    /// Incremented whenever the pin records change.
    pub(super) pins: watch::Receiver<u64>,
    /// Signalled when a name's wanted number of copies changes.
    pub(super) copy_rules: watch::Receiver<()>,
}

/// State saved by an earlier run after it had indexed everything.
pub(super) struct PreviousIndex {
    /// Digest of the publications that were live then.
    pub(super) checkpoint: IndexerCheckpoint,
    /// Key ranges that were indexed, by wanted copies.
    pub(super) ranges: BTreeMap<u8, Arc<KeyRangeSet>>,
}

/// Executes the indexer's outputs and queues its inputs.
pub(super) struct IndexerDriver {
    deps: RepairDeps,
    receivers: IndexerReceivers,
    inputs: VecDeque<IndexerInput>,
    arrivals: PeerArrivals,
    pins: PinTracker,
    held: HeldPins,
    /// Publications that are re-indexed only to verify their rows.
    verifying: BTreeSet<u64>,
    /// Pages of live publications, while a replay is running.
    replay: Option<BoxStream<'static, Result<ReplayPage, StoreError>>>,
    replay_start: Instant,
    /// Whether the first replay of the catalogue has finished. The indexer makes no decisions before that.
    replayed: bool,
    /// Whether another replay follows the current one.
    replay_again: bool,
    /// The garbage collection pause state to send to the repair loop when the replay ends. `Some(None)` resumes garbage
    /// collection.
    pause_after_replay: Option<Option<GcPause>>,
    /// Latest garbage collection pause not yet sent to the repair loop.
    gc_pause: Option<Option<GcPause>>,
    /// Number of publications waiting to be indexed.
    pending: usize,
    /// Key ranges indexed in an earlier run, for publications not yet replayed.
    covered: BTreeMap<u64, Arc<KeyRangeSet>>,
    /// State of the previous run, kept until the first replay ends.
    previous: Option<PreviousIndex>,
    /// Whether rows may have stale references. They are checked once the indexer is idle.
    drifted: bool,
    /// Whether a pin was removed just before the process was killed, so that the publications of its root were not
    /// re-indexed. If so, a table check runs once the indexer is idle.
    unpinned: bool,
    /// Whether a checkpoint is needed. It is written only when everything is indexed.
    dirty: bool,
    checkpoint_at: Instant,
    /// Publications that an earlier run indexed only partly. They leave stale references if they are dropped before
    /// being re-indexed.
    half_indexed: BTreeSet<u64>,
    /// A requested table check that is waiting for the indexer to list the ids of the live publications.
    check: Option<TableCheck>,
    /// Publications with inline listings, collected for the next batch.
    inline: Vec<InlineJob>,
    /// Inline batch being written. Later publications wait for the next batch, because each batch costs two synchronous
    /// index writes regardless of its size.
    batch: Option<BoxFuture<'static, IndexerInput>>,
    /// Operations in flight, bounded by the state machine.
    running: FuturesUnordered<BoxFuture<'static, Option<IndexerInput>>>,
    /// Task that removes outdated references after a history is rebuilt. A rebuild wakes it through `sweep_due`.
    sweeper: BoxFuture<'static, ()>,
    shared: IndexerShared,
    progress: SharedIndexProgress,
    max_copies: u8,
    /// Assigned key ranges as last saved, by wanted copies.
    ranges: BTreeMap<u8, Arc<KeyRangeSet>>,
}

impl IndexerDriver {
    /// Creates the driver and starts replaying the live publications, page by page.
    pub(super) fn new(
        service: &RepairService,
        repair_tx: mpsc::Sender<replication::RepairInput>,
        receivers: IndexerReceivers,
        previous: Option<PreviousIndex>,
    ) -> Result<Self, StoreError> {
        let deps = service.deps.clone();
        let unreadable = service.unreadable.clone();
        unreadable.load(&deps.references)?;
        let covered = deps.references.covered()?;
        // Without a checkpoint, any reference may be stale.
        let drifted = previous.as_ref().is_none_or(|previous| previous.checkpoint.dirty);
        let shared = IndexerShared {
            deps: deps.clone(),
            repair_tx,
            sweep_due: Arc::default(),
            diffs: Arc::default(),
            unreadable,
        };
        let mut driver = Self {
            held: HeldPins::new(deps.archive.clone()),
            deps,
            receivers,
            inputs: VecDeque::new(),
            arrivals: PeerArrivals::new(),
            pins: PinTracker::default(),
            verifying: BTreeSet::new(),
            replay: None,
            replay_start: now(),
            replayed: false,
            replay_again: false,
            // By default, garbage collection resumes after the replay. This is cleared if the indexer reports unindexed
            // publications.
            pause_after_replay: Some(None),
            gc_pause: None,
            pending: 0,
            covered,
            previous,
            drifted,
            unpinned: false,
            dirty: true,
            checkpoint_at: now(),
            half_indexed: BTreeSet::new(),
            check: None,
            inline: Vec::new(),
            batch: None,
            running: FuturesUnordered::new(),
            sweeper: shared.clone().run_sweeps().boxed(),
            shared,
            progress: service.index_progress.clone(),
            max_copies: 0,
            ranges: BTreeMap::new(),
        };
        driver.reload_pins()?;
        driver.start_replay();
        Ok(driver)
    }

    /// Reloads the pin records and reports the changes to the indexer.
    fn reload_pins(&mut self) -> Result<(), StoreError> {
        let changes = self.pins.reload(&self.deps.store, &self.deps.catalogue)?;
        self.apply_pin_changes(changes);
        Ok(())
    }

    fn apply_pin_changes(&mut self, changes: Vec<pins::PinChange>) {
        for change in changes {
            match change {
                pins::PinChange::Live(source) => self.queue_live(source),
                pins::PinChange::Superseded(_) if covers_all(self.ranges.values()) => {}
                pins::PinChange::Superseded(root) => self.verify_unpinned(&root),
                pins::PinChange::Gone(id, root) => {
                    self.verify_unpinned(&root);
                    self.inputs.push_back(IndexerInput::Gone { publication: id, source: None });
                    self.on_ceased(id);
                }
                pins::PinChange::Expired(id) => {
                    self.inputs.push_back(IndexerInput::Gone { publication: id, source: None });
                    self.on_ceased(id);
                }
                pins::PinChange::NameRemoved(target) => {
                    let store = self.deps.store.clone();
                    let ending = async move {
                        if let Some((publisher, name)) = target.name() {
                            tracing::debug!(%publisher, %name, "pin ended because its name was removed");
                        }
                        warn_on_error(store.remove_record(target.key()).await.map(|()| true));
                        None
                    };
                    self.running.push(ending.boxed());
                }
            }
        }
    }

    /// Reports changes to an archive's pins to the indexer. If they could not be read, requests a replay, which will
    /// find them.
    fn apply_held(&mut self, changes: Result<Vec<pins::PinChange>, StoreError>) {
        match changes {
            Ok(changes) => self.apply_pin_changes(changes),
            Err(error) => {
                tracing::warn!(%error, "cannot read the list of what this archive holds; trying again");
                self.request_replay();
            }
        }
    }

    /// Re-indexes the publications of a root that is no longer pinned.
    ///
    /// Outside the assigned key ranges, a publication references only the chunks that were stored here when it was
    /// indexed. Without re-indexing, a chunk fetched later for the pin would be deleted, even though it may be the last
    /// copy.
    fn verify_unpinned(&mut self, root: &Cid) {
        let listing = self.deps.catalogue.by_root(root);
        let ids = listing.iter().flat_map(|version| [reference_id(version), recounted_id(version)]);
        self.inputs.push_back(IndexerInput::Verify(ids.collect()));
    }

    /// Handles a page of the replay. After the last page, indexed publications that were not replayed count as gone.
    fn on_replay_page(&mut self, page: Option<Result<ReplayPage, StoreError>>) {
        match page {
            Some(Ok(ReplayPage::Held(entries))) => {
                let changes = self.held.refresh(entries);
                self.apply_held(changes);
            }
            Some(Ok(ReplayPage::Live(page))) => {
                // The indexer ignores publications that are already indexed.
                page.iter().for_each(|publication| self.on_live(publication));
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot read the catalogue; trying again");
                self.replay = None;
                self.start_replay();
                let later = stream::once(sleep(RETRY_DELAY)).map(|()| Ok(ReplayPage::Live(Vec::new())));
                self.replay = self.replay.take().map(|pages| later.chain(pages).boxed());
            }
            None if self.replay_again => self.start_replay(),
            None => {
                self.replay = None;
                // Changes to pinned names may have been missed.
                warn_on_error(self.reload_pins().map(|()| true));
                self.replayed = true;
                self.inputs.push_back(IndexerInput::ReplayEnd);
                // If the previous run indexed the whole keyspace, no published chunk was protected only by a pin.
                let narrow = self.previous.as_ref().is_none_or(|previous| !covers_all(previous.ranges.values()));
                // The saved checkpoint still applies: this node's rank is not known yet, so nothing has been indexed in
                // this run.
                let previous =
                    self.previous.take().map(|previous| IndexerInput::Checkpoint(Box::new(previous.checkpoint.digest)));
                self.inputs.extend(previous);
                // The indexer does not know the leftover publications, and their manifests may be gone, so they are
                // purged by a scan.
                let unknown = std::mem::take(&mut self.covered);
                // A leftover id that covers the whole keyspace belonged to a pin, unless all publications were indexed
                // over the whole keyspace.
                self.unpinned = narrow && unknown.values().any(|covered| **covered == KeyRangeSet::all());
                self.inputs.extend(unknown.into_keys().map(|id| IndexerInput::Stale(vec![id])));
                if let Some(pause) = self.pause_after_replay.take() {
                    self.gc_pause = Some(pause);
                }
            }
        }
    }

    /// Checks all rows against `live` and re-indexes some of the publications.
    fn check_table(&mut self, TableCheck { begins_at, done }: TableCheck, live: Vec<u64>) {
        let (before, after) = live.split_at(live.partition_point(|id| *id < begins_at));
        let again: Vec<u64> = after.iter().chain(before).take(table_check::MAX_REINDEXED).copied().collect();
        self.verifying.extend(&again);
        self.inputs.push_back(IndexerInput::Verify(again));
        self.find_stale(live, Some(done));
    }

    /// Scans all rows for references of publications that are not live.
    fn find_stale(&mut self, live: Vec<u64>, done: Option<oneshot::Sender<TableDrift>>) {
        let deps = self.deps.clone();
        let checking = async move {
            match table_check::check_rows(&deps, &live).await {
                Ok((found, stale)) => {
                    // The requester may have stopped waiting.
                    let _ = done.map(|done| done.send(found));
                    Some(IndexerInput::Stale(stale))
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot check the local index against the catalogue");
                    let again = done.is_none();
                    // If the check was requested, dropping `done` tells the requester that it failed, and the requester
                    // retries.
                    drop(done);
                    sleep(RETRY_DELAY).await;
                    again.then_some(IndexerInput::ListLive)
                }
            }
        };
        self.running.push(checking.boxed());
    }

    /// Starts a deferred table check or writes a due checkpoint, if everything is indexed and nothing is in flight.
    fn checkpoint_if_idle(&mut self, indexer: &ManifestIndexer) {
        let due = self.dirty && self.checkpoint_at <= now();
        if due {
            self.checkpoint_at = now() + CHECKPOINT_INTERVAL;
        }
        let nothing_waits = self.inputs.is_empty() && self.inline.is_empty() && self.batch.is_none();
        if !self.replayed || !nothing_waits || !self.running.is_empty() || !indexer.is_idle() {
            return;
        }
        if std::mem::take(&mut self.drifted) {
            self.inputs.push_back(IndexerInput::ListLive);
        } else if self.unpinned && !self.ranges.is_empty() {
            self.unpinned = false;
            // The result is not needed.
            self.check = Some(TableCheck { begins_at: 0, done: oneshot::channel().0 });
            self.inputs.push_back(IndexerInput::ListLive);
        } else if due {
            self.dirty = false;
            if let Err(error) = self.deps.references.save_checkpoint(indexer.digest()) {
                tracing::warn!(%error, "cannot save the indexing progress");
                self.dirty = true;
            }
        }
    }

    /// Starts a replay, or queues it behind the running replay.
    fn request_replay(&mut self) {
        self.progress.note_replay();
        if self.replay.is_some() { self.replay_again = true } else { self.start_replay() }
    }

    /// Starts a replay from the beginning, after a pause if another has just ended.
    fn start_replay(&mut self) {
        let pause = if self.replay.is_some() && self.replayed {
            now().saturating_duration_since(self.replay_start) * REPLAY_PAUSE_FACTOR
        } else {
            Duration::ZERO
        };
        self.replay_again = false;
        self.inputs.push_back(IndexerInput::ReplayStart);
        // Retained versions are read before live versions. A version that is dropped between the two reads is not
        // missed, because its drop event makes the archive retain it.
        let pages = self.held.pages().chain(self.deps.catalogue.signed_live_pages().map_ok(ReplayPage::Live));
        self.replay_start = now() + pause;
        self.replay = Some(stream::once(sleep(pause)).map(|()| Ok(ReplayPage::Live(Vec::new()))).chain(pages).boxed());
    }

    fn on_live(&mut self, publication: &Publication) {
        for source in index_sources(&self.deps.catalogue, publication) {
            self.queue_live(source);
        }
    }

    fn queue_live(&mut self, source: IndexerSource) {
        let covered = self.covered.remove(&source.publication);
        if covered.as_ref().is_some_and(|covered| covered.is_empty()) {
            self.half_indexed.insert(source.publication);
        }
        // No coverage is saved for publications with inline listings.
        let inline = matches!(source.listing, ChunkListing::Inline(_)) && source.copies != PIN;
        let previous = self.previous.as_ref().filter(|_| inline && covered.is_none());
        let previous = previous.and_then(|previous| previous.ranges.get(&source.copies)).cloned();
        let unverified = previous.is_some();
        self.inputs.push_back(IndexerInput::Live {
            source,
            covered: covered.or(previous).unwrap_or_default(),
            unverified,
        });
    }

    /// Purges the references of a dropped publication that the indexer may not know about, because an earlier run was
    /// interrupted while indexing it or the replay has not reached it.
    fn on_ceased(&mut self, id: u64) {
        if self.half_indexed.remove(&id) | self.covered.remove(&id).is_some() {
            self.inputs.push_back(IndexerInput::Stale(vec![id]));
        }
    }

    fn on_change(&mut self, live: LiveChange) {
        let publication = match live {
            LiveChange::Added(publication) => {
                self.on_live(&publication);
                publication
            }
            LiveChange::Dropped(publication) => {
                let changes = self.held.on_dropped(&publication);
                self.apply_held(changes);
                for source in index_sources(&self.deps.catalogue, &publication) {
                    if is_still_live(&self.deps.catalogue, &publication, &source) {
                        self.queue_live(source);
                    } else {
                        let id = source.publication;
                        self.inputs.push_back(IndexerInput::Gone { publication: id, source: Some(source) });
                        self.on_ceased(id);
                    }
                }
                publication
            }
        };
        let changes = self.pins.on_publication(&publication, &self.deps.catalogue);
        self.apply_pin_changes(changes);
    }
}

impl StateMachineIo<ManifestIndexer> for IndexerDriver {
    fn execute(&mut self, output: IndexerOutput) {
        let shared = self.shared.clone();
        self.dirty |=
            matches!(output, IndexerOutput::Read { .. } | IndexerOutput::Purge(_) | IndexerOutput::Narrowed { .. });
        match output {
            IndexerOutput::Read { source, ranges, add, covers } => {
                let mode = match self.verifying.remove(&source.publication) {
                    true if add => IndexMode::Verify,
                    _ if add => IndexMode::Add,
                    _ => IndexMode::Remove,
                };
                let root = match source.listing {
                    ChunkListing::Manifest(root) => root,
                    ChunkListing::PrefixTree(_) => {
                        self.running.push(shared.index_history(source, ranges, add.then_some(covers)).boxed());
                        return;
                    }
                    ChunkListing::Inline(entries) => {
                        let reference = Referrer { publication: source.publication, copies: source.copies };
                        self.inline.push(InlineJob { reference, entries, ranges, mode });
                        return;
                    }
                };
                let reading = async move {
                    let id = source.publication;
                    let (deps, source, ranges) = (&shared.deps, &source, &*ranges);
                    let touched = TouchedKeys::default();
                    let mut reading =
                        IndexerJob { deps, source, root, ranges, mode, touched, gaps: ManifestGaps::new() };
                    let done = async {
                        let complete = reading.run().await?;
                        if complete {
                            deps.references.set_covered(id, add.then_some(&*covers))?;
                        }
                        Ok(complete)
                    };
                    let complete = warn_on_error(done.await);
                    if add && !complete {
                        shared.unreadable.on_failed(deps, source, &reading.gaps);
                    }
                    // Rows changed before a failure are rescanned too.
                    shared.notify_repair(add, reading.touched.changed(ranges).iter()).await;
                    Some(IndexerInput::Done { publication: id, complete })
                };
                self.running.push(reading.boxed());
            }
            IndexerOutput::Purge(ids) => self.running.push(shared.purge(ids).boxed()),
            IndexerOutput::Replay => self.request_replay(),
            IndexerOutput::Live(live) => match self.check.take() {
                Some(check) => self.check_table(check, live),
                None => self.find_stale(live, None),
            },
            IndexerOutput::Drifted => self.drifted = true,
            IndexerOutput::Narrowed { copies, ranges } => {
                let others = self.ranges.iter().filter(|(other, _)| **other != copies).map(|(_, assigned)| assigned);
                let needed: KeyRangeSet = others.chain([&ranges]).flat_map(|assigned| assigned.iter()).collect();
                let narrowing = async move {
                    let done = shared.deps.with_table_throttled(move |table| table.narrow(&needed)).await;
                    warn_on_error(done.map(|()| true));
                    None
                };
                self.running.push(narrowing.boxed());
            }
            // Relaxing the garbage collection pause is deferred until the replay ends, because publications not yet
            // replayed may be unindexed too.
            IndexerOutput::PauseGc(pause @ (None | Some(GcPause::Unreadable))) if self.replay.is_some() => {
                self.pause_after_replay = Some(pause);
            }
            IndexerOutput::PauseGc(pause) => {
                self.pause_after_replay = None;
                self.gc_pause = Some(pause);
            }
        }
    }

    async fn next_input(&mut self) -> Option<IndexerInput> {
        loop {
            if let Some(input) = self.inputs.pop_front() {
                return Some(input);
            }
            // The first replay runs to its end before the indexer decides anything. After that, new publications are
            // read only while fewer than `PENDING_LIMIT` wait to be indexed.
            let repair_tx = self.shared.repair_tx.clone();
            let (replayed, more) = (self.replayed, !self.replayed || self.pending < PENDING_LIMIT);
            let next_page = OptionFuture::from(self.replay.as_mut().map(|pages| pages.next()));
            tokio::select! {
                changed = self.receivers.ranks.changed(), if replayed => {
                    changed.ok()?;
                    if let Some(rank) = self.receivers.ranks.borrow_and_update().clone() {
                        return Some(IndexerInput::RankChanged(rank));
                    }
                }
                live = self.receivers.liveness.recv(), if more => match live {
                    Ok(live) => self.on_change(live),
                    Err(RecvError::Lagged(_)) => self.request_replay(),
                    Err(RecvError::Closed) => return None,
                },
                changed = self.receivers.pins.changed(), if replayed => {
                    changed.ok()?;
                    if let Err(error) = self.reload_pins() {
                        tracing::warn!(%error, "cannot read the pins");
                    }
                }
                entries = self.held.next_pruned(), if replayed => {
                    let changes = self.held.refresh(entries);
                    self.apply_held(changes);
                }
                Ok(()) = self.receivers.copy_rules.changed() => self.request_replay(),
                Some(check) = self.receivers.checks.recv(), if replayed => {
                    self.check = Some(check);
                    return Some(IndexerInput::ListLive);
                }
                // The receiver lives as long as this driver.
                Ok(permit) = repair_tx.reserve_owned(), if replayed && self.gc_pause.is_some() => {
                    if let Some(pause) = self.gc_pause.take() {
                        permit.send(replication::RepairInput::PauseGc(pause));
                    }
                }
                Some(page) = next_page, if more => self.on_replay_page(page),
                Some(done) = self.running.next(), if replayed => if let Some(input) = done {
                    self.progress.note_input(&input);
                    self.inputs.extend(self.shared.unreadable.on_result(&self.deps.references, &input));
                    // A full batch means that more stale ids may remain.
                    self.drifted |= matches!(&input, IndexerInput::Stale(stale) if stale.len() >= table_check::MAX_STALE);
                    return Some(input);
                },
                () = self.arrivals.next(&self.deps), if replayed => return Some(IndexerInput::SourceArrived),
                inputs = self.shared.unreadable.next_inputs(&self.deps), if replayed => self.inputs.extend(inputs),
                () = &mut self.sweeper, if replayed => return None,
                Some(result) = OptionFuture::from(self.batch.as_mut()), if replayed => {
                    self.batch = None;
                    return Some(result);
                }
                // The empty input only triggers the checkpoint.
                () = sleep_until(self.checkpoint_at.into()), if replayed && self.dirty => return Some(IndexerInput::Completed(Vec::new())),
            }
        }
    }

    fn on_idle(&mut self, indexer: &ManifestIndexer) {
        self.pending = indexer.pending();
        self.deps.transfer.set_has_all_keys(indexer.has_all_keys());
        self.progress.note_state(indexer, self.replay.is_some());
        if self.batch.is_none() && !self.inline.is_empty() {
            let inline = std::mem::take(&mut self.inline);
            self.batch = Some(self.shared.clone().index_inline(inline).boxed());
        }
        for (copies, assigned) in indexer.ranges() {
            if self.ranges.get(copies).is_some_and(|known| Arc::ptr_eq(known, assigned)) {
                continue;
            }
            self.ranges.insert(*copies, assigned.clone());
            self.dirty = true;
            if let Err(error) = self.deps.references.set_ranges(*copies, assigned) {
                tracing::warn!(%error, "cannot save this machine's key ranges");
            }
        }
        self.checkpoint_if_idle(indexer);
        if indexer.max_copies() != self.max_copies {
            self.max_copies = indexer.max_copies();
            let (repair_tx, max) = (self.shared.repair_tx.clone(), self.max_copies);
            let sending = async move {
                // The send error can be ignored, because the repair loop lives as long as this driver.
                let _ = repair_tx.send(replication::RepairInput::MaxCopies(max)).await;
                None
            };
            self.running.push(sending.boxed());
        }
    }
}

/// Returns whether there is at least one range set and each covers the whole keyspace.
fn covers_all<'a>(mut parts: impl ExactSizeIterator<Item = &'a Arc<KeyRangeSet>>) -> bool {
    parts.len() > 0 && parts.all(|assigned| **assigned == KeyRangeSet::all())
}
