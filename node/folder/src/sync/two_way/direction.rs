//! Turns commands and file changes into rounds of two-way sync, and reports the outcome of each round to the worker.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    mem,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_content::scanner::HoldCause;
use p2p_node_util::{
    io_reason::{SkipCause, SkippedList},
    lock,
    progress::JobProgress,
    wording::first_few,
};
use p2p_node_vfs::{FsError, PublishError, tree::TreePath, two_way::TwoWayName};
use p2p_protocol::two_way::Dot;
use tokio::{sync::watch, time::Instant};

use super::{
    TwoWayRecord, TwoWayWorker, WithheldEntries,
    backlog::{BacklogBatch, SendBacklog},
    disk::DiskAbilities,
    displaced::MIN_STAY,
    metadata::mode_warnings,
    round::{TwoWayOrder, TwoWayOutcome, TwoWayRound, UserAnswer},
    send::MIN_READ_TIME,
};
use crate::sync::{
    FolderCondition, FolderSyncError, Result, RoundReport, SyncCommand, SyncDecision,
    changes::ChangedPaths,
    network_mark::mark_of,
    schedule::{RoundPace, WorkLeft},
    worker::{DueChanges, RoundCause, RoundEnd, SyncDirection},
};

/// How many times a command repeats its round while the folder or its stored name keeps changing concurrently.
const MAX_REPEATS: usize = 3;
/// When the name has grown by this many chunks, the next commit is prepared in the background. Less growth delays a
/// save by under a second.
const WARM_UP_CHUNKS: u64 = 20_000;

#[derive(Debug)]
pub(in crate::sync) struct TwoWayRounds {
    pub(super) name: TwoWayName,
    /// The record from the folder's own disk, cached between rounds. `None` if it must be read again.
    pub(super) loaded: Option<(TwoWayRecord, DiskAbilities)>,
    /// See [`OpenFolder::must_scan`](super::OpenFolder::must_scan).
    pub(super) must_scan: bool,
    /// Whether any round since the worker started has reached the step of storing files.
    pub(super) has_tried_to_save: bool,
    /// What the last scan could not read, and the number of changes that it left unsent.
    pub(super) unread: BTreeMap<TreePath, (SkipCause, String)>,
    unsent: u64,
    /// The files that are identical to stored files, but could not adopt their dots, and so must be stored.
    pub(super) must_store: HashSet<TreePath>,
    /// The entries whose download failed, with the reasons. They are not fetched again until the next retry.
    pub(super) failed: HashMap<Dot, String>,
    /// The entries that, in the last full scan, were excluded only by patterns that the folder no longer has.
    pub(super) withheld: Option<WithheldEntries>,
    /// The number of online-only cloud placeholders that the last full scan found.
    pub(super) placeholders: u64,
    pub(super) read_time: Duration,
    pub(super) backlog: SendBacklog,
    /// The name's chunk count when a commit was last prepared in the background.
    warm_chunks: u64,
    /// See [`FolderDisk::turn`](super::disk::FolderDisk::turn).
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
    /// Whether the user has confirmed moving the folder from another network. It stays set until the folder is tagged
    /// with this network.
    pub(super) takes_over: bool,
}

impl TwoWayRounds {
    pub(in crate::sync) fn new(name: TwoWayName) -> Self {
        Self {
            name,
            loaded: None,
            must_scan: true,
            has_tried_to_save: false,
            unread: BTreeMap::new(),
            unsent: 0,
            must_store: HashSet::new(),
            failed: HashMap::new(),
            withheld: None,
            placeholders: 0,
            read_time: MIN_READ_TIME,
            backlog: SendBacklog::default(),
            warm_chunks: 0,
            turn: Arc::default(),
            takes_over: false,
        }
    }
}

impl SyncDirection for TwoWayRounds {
    /// The quiet period is longer than a program takes to save a file in several steps.
    const PACE: RoundPace = RoundPace {
        quiet: Duration::from_millis(500),
        max_wait: Duration::from_secs(2),
        burst: 30,
        retry_pause: MIN_STAY,
    };

    fn answer(
        worker: &mut TwoWayWorker,
        command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> BoxFuture<'_, Result<RoundReport>> {
        worker.answer(command, progress).boxed()
    }

    fn follow(worker: &mut TwoWayWorker, cause: RoundCause) -> BoxFuture<'_, ()> {
        let mut order = match cause {
            // While deletions await confirmation, scan after each new version too: if it deletes the same files, the
            // question is moot.
            RoundCause::Version if !worker.record.deletions_wait => TwoWayOrder::background(),
            RoundCause::Version | RoundCause::Changes => worker.due_order(),
        };
        async move { drop(worker.run_round(&mut order).await) }.boxed()
    }
}

/// Returns whether a round has failed only because the folder or its stored name changed while it ran.
fn is_concurrent_change(why: &FolderSyncError) -> bool {
    matches!(why, FolderSyncError::Tree(FsError::Changed(_) | FsError::Publish(PublishError::Outdated(_))))
}

impl TwoWayWorker {
    /// Takes all due changes, and the next batch of the backlog. The batch includes the new changes, so that a new save
    /// does not wait for the whole backlog.
    fn take_changes_and_batch(&mut self) -> (DueChanges, Option<BacklogBatch>) {
        let new = self.take_new_changes();
        let mut reported = new.paths.clone();
        reported.extend(self.direction.unread.keys().cloned());
        let batch = self.direction.backlog.next_batch(&reported);
        (self.with_older_changes(new), batch)
    }

    /// Returns the parameters for a round that examines everything that is due.
    fn due_order(&mut self) -> TwoWayOrder {
        let (mut due, batch) = self.take_changes_and_batch();
        due.paths.extend(self.direction.unread.keys().cloned());
        if self.record.deletions_wait {
            due.paths = ChangedPaths::everything();
        }
        if due.is_retry {
            self.direction.failed.clear();
        }
        TwoWayOrder { batch, ..due.into() }
    }

    /// Runs rounds for a command until the folder is in sync, or no further progress is possible.
    async fn answer(&mut self, command: SyncCommand, progress: watch::Sender<JobProgress>) -> Result<RoundReport> {
        // Interpret the command before applying its options. A confirmation answers the question that the user saw, and
        // new options may raise a different one.
        let mut order = TwoWayOrder { progress, ..self.order_of(&command) };
        self.direction.takes_over = self.is_takeover(&command);
        // Discard the backlog, because the command's options may change what a scan finds.
        self.direction.backlog = SendBacklog::default();
        let notes = self.set_options(command.options.clone()).await?;
        let has_stranded = !notes.is_empty();
        let mut report = RoundReport { notes, ..RoundReport::default() };
        self.record.is_paused = command.paused.unwrap_or(self.record.is_paused);
        if self.record.is_saved() {
            self.save().await?;
        }
        if self.record.is_paused {
            return Ok(report);
        }
        if self.record.version.is_none() {
            // The stored folder may have patterns or a key that this machine has not heard of.
            self.deps.fs.check_joined().await?;
        }
        self.deps.fs.refresh(std::slice::from_ref(&self.record.name)).await;
        let is_unknown = self.deps.fs.named(&self.record.name).active().next().is_none();
        if self.record.version.is_none() && is_unknown {
            report.notes.push(format!("created {}; no connected machine had it", self.record.name));
            report.warnings.extend(self.namesake_warning());
        }
        // If the name already exists with other files, the folder instead goes on to ask whether to merge the two.
        if self.direction.takes_over && is_unknown {
            order.wishes.founds = true;
            order.answer = Some(UserAnswer::GoOn);
        }
        self.losses_checked = None;
        let mut repeats = 0;
        loop {
            self.direction.failed.clear();
            let (due, batch) = self.take_changes_and_batch();
            order.closed = due.closed;
            order.batch = batch;
            let outcome = self.run_round(&mut order).await;
            // The user's consent to send withheld files does not cover patterns that arrive later.
            order.answer.take_if(|answer| matches!(answer, UserAnswer::Send(_)));
            let is_overtaken = match &outcome {
                Ok(outcome) => !self.revisit.is_empty() && !outcome.is_ahead && !self.record.deletions_wait,
                Err(why) => is_concurrent_change(why),
            };
            let has_more = outcome.as_ref().is_ok_and(|outcome| outcome.has_more);
            report.receipt = outcome.as_ref().ok().and_then(|outcome| outcome.receipt.clone()).or(report.receipt);
            repeats += usize::from(!has_more);
            if !has_more && (!is_overtaken || repeats > MAX_REPEATS) {
                if !self.record.deletions_wait {
                    report.notes.extend(self.missing_choices().await);
                }
                report.withheld = self.inbox.filter.withheld_repositories();
                match self.direction.placeholders {
                    0 => {}
                    1 => report.notes.push("not included: 1 online-only item".to_owned()),
                    count => report.notes.push(format!("not included: {count} online-only items")),
                }
                // If the report names unsent files that are now excluded, return it even on failure. An error would
                // lose those names, and the folder's status shows the failure anyway.
                return if has_stranded { Ok(report) } else { outcome.map(|_| report) };
            }
        }
    }

    /// Returns whether a command confirms moving the folder from another network. For a new folder, that is the only
    /// thing a confirmation can mean.
    fn is_takeover(&self, command: &SyncCommand) -> bool {
        let is_foreign =
            matches!(self.view.borrow().condition, FolderCondition::Failed(FolderSyncError::OtherNetwork(_)));
        command.decision == SyncDecision::Confirm && (is_foreign || !self.record.is_saved())
    }

    /// Returns a warning if a name is created while some machines are offline, because they may have created the same
    /// name.
    fn namesake_warning(&self) -> Option<String> {
        /// Maximum number of machines that the warning lists.
        const MAX_NAMED: usize = 3;
        let fs = &self.deps.fs;
        let absent = fs.absent_members();
        let away = match absent.len() {
            0 if fs.is_all_connected() => return None,
            0 => "Some machines".to_owned(),
            _ => first_few(absent.iter().map(|peer| fs.machine_name(peer)), MAX_NAMED),
        };
        Some(format!(
            "{away} could not be reached. If a different folder is synced as {} there, the two will be merged when \
             the machines connect. To keep them separate, stop syncing this one now and sync it under another name.",
            self.record.name
        ))
    }

    /// Returns the round parameters for a command. A confirmation applies only to the question that the folder's status
    /// currently shows.
    fn order_of(&self, command: &SyncCommand) -> TwoWayOrder {
        let mut order = TwoWayOrder {
            changed: ChangedPaths::everything(),
            may_begin: !self.record.is_saved(),
            has_consent: command.yes,
            answer: (command.decision == SyncDecision::Undo).then_some(UserAnswer::Undo),
            ..TwoWayOrder::default()
        };
        // An earlier `--confirm` raised the question that `--yes` now answers, so its permission to begin still
        // applies.
        order.may_begin |=
            matches!(self.view.borrow().condition, FolderCondition::Failed(FolderSyncError::Differs { .. }))
                && command.yes;
        let condition = self.view.borrow().two_way_condition(&self.deps.fs);
        if self.is_takeover(command) {
            return order;
        }
        if command.decision == SyncDecision::Confirm || command.yes && matches!(condition, FolderCondition::BegunAnew) {
            match condition {
                FolderCondition::Removed | FolderCondition::BegunAnew => {
                    order.wishes.founds = self.deps.fs.two_way_versions(&self.record.name).is_none();
                    order.answer = Some(UserAnswer::GoOn);
                }
                FolderCondition::Failed(
                    FolderSyncError::Missing(_)
                    | FolderSyncError::NoRecord(_)
                    | FolderSyncError::DamagedRecord(_)
                    | FolderSyncError::Differs { .. },
                ) => order.may_begin = true,
                FolderCondition::Failed(FolderSyncError::Lost(_)) => {
                    order.wishes.replaces_heads = true;
                    order.answer = Some(UserAnswer::GoOn);
                }
                FolderCondition::Ahead => order.answer = Some(UserAnswer::GoOn),
                FolderCondition::Withholds(withheld) => order.answer = Some(UserAnswer::Send(withheld.cause)),
                FolderCondition::InStep if self.view.borrow().obeys_syncthing => {
                    order.answer = Some(UserAnswer::Send(HoldCause::Syncthing));
                }
                FolderCondition::Unmerged(..) => order.wishes.replaces_heads = true,
                _ => order.answer = Some(UserAnswer::Delete),
            }
        }
        order
    }

    /// Returns a note for each `--only` path that exists neither on disk nor in the store.
    async fn missing_choices(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for path in self.record.options.only.iter().map(|path| path.join("/")) {
            if !tokio::fs::try_exists(self.record.path().join(&path)).await.unwrap_or(true) {
                notes.push(format!("{} does not contain {path} yet", self.record.name));
            }
        }
        notes
    }

    /// Runs a round, updates the folder's status, and schedules the next round.
    pub(super) async fn run_round(&mut self, order: &mut TwoWayOrder) -> Result<TwoWayOutcome> {
        let began = Instant::now();
        tracing::debug!(name = self.record.name, scans_all = order.changed.is_everything(), "a round begins");
        lock(&self.save_watch).follow(&order.progress);
        let is_first = self.record.version.is_none();
        let is_two_way = self.deps.fs.two_way_versions(&self.record.name).is_some();
        order.wishes.founds |= is_first && (!is_two_way || self.record.base.is_some());
        order.wishes.encrypts = self.record.options.encrypt;
        order.wishes.replicas = self.record.copies_to_ask_for(!is_two_way);
        let outcome = match is_two_way || order.wishes.founds {
            true => self.round(order).await,
            false => Ok(TwoWayOutcome { is_ahead: true, ..TwoWayOutcome::default() }),
        };

        // Discard the backlog, because the batch that this round took from it may not have been saved.
        if !outcome.as_ref().is_ok_and(|outcome| !outcome.is_ahead) {
            self.direction.backlog = SendBacklog::default();
        }
        let is_done = outcome.as_ref().is_ok_and(|outcome| !outcome.is_ahead && !outcome.has_more);
        if !is_done {
            self.revisit.merge(order.changed.clone());
        }
        let has_displaced = self.direction.loaded.as_ref().is_some_and(|(record, _)| !record.displaced.is_empty());
        let pending = self.view.borrow().pending;
        let is_calm = is_done && !has_displaced && pending == 0 && self.revisit.is_empty();
        let left = match &outcome {
            Ok(outcome) if outcome.has_more => WorkLeft::More,
            Ok(outcome) if is_calm && !outcome.is_partial => WorkLeft::Nothing,
            _ => WorkLeft::Retry,
        };
        let mut condition = match &outcome {
            Err(why) if is_concurrent_change(why) => FolderCondition::Saving,
            Err(why) => FolderCondition::Failed(why.clone()),
            Ok(outcome) if outcome.is_unrelated => FolderCondition::BegunAnew,
            Ok(outcome) if outcome.is_ahead => FolderCondition::Ahead,
            Ok(_) if self.record.deletions_wait && self.vanished.count > 0 => {
                FolderCondition::DeletionsWait(self.vanished.clone())
            }
            Ok(_) if pending > self.view.borrow().skipped.len() as u64 || !is_done => FolderCondition::Saving,
            Ok(_) => FolderCondition::InStep,
        };
        if let (FolderCondition::Saving | FolderCondition::InStep, Some(withheld)) =
            (&condition, &self.direction.withheld)
        {
            condition = FolderCondition::Withholds(withheld.clone());
        }
        let has_version = outcome.as_ref().is_ok_and(|outcome| outcome.receipt.is_some());
        self.end_round(RoundEnd {
            began,
            has_scanned_all: order.changed.is_everything() && order.batch.is_none(),
            has_version,
            has_failed: outcome.is_err(),
            has_received: outcome.as_ref().is_ok_and(|outcome| outcome.has_received),
            left,
            condition,
        });
        outcome
    }

    async fn round(&mut self, order: &mut TwoWayOrder) -> Result<TwoWayOutcome> {
        if order.wishes.founds {
            self.deps.fs.check_joined().await?;
        }
        let snapshot = match self.direction.name.snapshot(&order.wishes).await {
            Ok(snapshot) => snapshot,
            Err(_) if self.record.version.is_some() && self.direction.name.has_lost_every_state().await => {
                return Err(FolderSyncError::Lost(self.record.name.clone()));
            }
            Err(why) => return Err(self.deps.explain(why.into())),
        };
        tracing::debug!(is_partial = snapshot.is_partial, "merged the versions");
        self.view.send_modify(|view| view.unmerged.clone_from(&snapshot.unmerged));
        let folder = self.open(order.may_begin).await?;
        if self.direction.backlog.is_given_up() {
            order.batch = None;
        }
        if order.changed.is_empty() && !lock(&folder.0).must_scan {
            lock(&folder.0).findings.skipped = self.direction.unread.clone();
        }
        let outcome = TwoWayRound::new(self, &folder, order, snapshot).run().await;
        if self.record.is_stranger && outcome.as_ref().is_ok_and(|outcome| !outcome.is_ahead) {
            self.record.is_stranger = false;
            lock(&folder.0).settings.now.network = Some(mark_of(&self.deps));
        }
        // After a disk error, discard the in-memory record: only the record file and the disk can show how far a step
        // got.
        let is_sound = !matches!(outcome, Err(FolderSyncError::Disk(_)));
        let closed = folder.with(move |folder| {
            if folder.record.is_new() {
                folder.disk.remove_private();
            } else if is_sound {
                folder.flush(HashSet::new())?;
                folder.record.close()?;
            }
            let record = mem::take(&mut folder.record);
            Ok((
                (is_sound && !record.is_new()).then_some(record),
                folder.disk.abilities,
                mem::take(&mut folder.findings),
                folder.must_scan,
            ))
        });
        let (record, abilities, findings, must_scan) = closed.await?;
        self.direction.backlog.end_round(&findings);
        if !order.changed.is_empty() || findings.unsent > 0 {
            self.direction.unsent = findings.unsent;
        }
        if findings.has_changed_link {
            self.schedule.hasten_scan();
        }
        if findings.has_displaced {
            self.schedule.hasten_retry(Instant::now());
        }
        let mut skipped = SkippedList::default();
        for (path, (cause, reason)) in findings.skipped {
            skipped.push(self.record.path().join(path.join("/")).to_string_lossy().into_owned(), reason, cause);
        }
        self.view.send_modify(|view| {
            view.skipped = skipped.entries.into();
            view.takes_all_names = abilities.names.is_unrestricted();
            view.pending = self.direction.unsent + findings.unwritten;
            view.has_unsent = self.direction.unsent > 0 || !self.direction.unread.is_empty();
            if let Some(record) = &record {
                view.conflicts = record.directories.values().map(|noted| noted.conflicts).sum();
                view.mode_warnings = mode_warnings(record, &self.record.path());
            }
        });
        self.revisit.merge(findings.revisit);
        self.direction.must_scan = must_scan;
        self.direction.loaded = record.map(|record| (record, abilities));

        let outcome = outcome.map_err(|why| self.deps.explain(why))?;
        if let Some(versions) = self.deps.fs.two_way_versions(&self.record.name) {
            self.record.version = Some(versions.current().version);
            self.record.time_milliseconds = versions.current().time_milliseconds;
            if !outcome.has_more && versions.current().chunks.abs_diff(self.direction.warm_chunks) >= WARM_UP_CHUNKS {
                self.direction.warm_chunks = versions.current().chunks;
                self.direction.name.warm_up();
            }
        }
        self.save().await?;
        Ok(outcome)
    }
}
