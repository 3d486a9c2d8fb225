//! The task that syncs one folder: it waits for local changes, new versions and commands, and runs a sync round for
//! each.

use std::{
    collections::HashSet,
    mem,
    panic::AssertUnwindSafe,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, UNIX_EPOCH},
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_cluster::names::catalogue::LiveChange;
use p2p_node_platform::{self as platform, FileId};
use p2p_node_util::{lock, plain_text::composed, progress::JobProgress, wording::first_few};
use p2p_node_vfs::{Receipt, trees::TreePath};
use p2p_protocol::catalogue::Publication;
use tokio::{
    sync::{broadcast, oneshot, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{
    FolderCondition, FolderSyncError, Result, SyncCommand, SyncDecision, SyncDeps,
    busy::BusyFiles,
    changes::{ChangeInbox, ChangedPaths, FolderWatcher, PendingChanges, changed_path},
    intake::FileIntake,
    interrupt::{RequestQueue, RoundInterrupter},
    known,
    loss_watch::LossSigns,
    memory_file::PatternMemoryFile,
    options::MAX_LISTED,
    plan::VanishedFiles,
    record::{FolderActivity, SyncRecord},
    save_watch::{RoundAccount, SaveWatch},
    schedule::{MAX_RETRY_PAUSE, RoundPace, RoundSchedule, WorkLeft},
    verify::ReportedDifferences,
    view::WorkerView,
};

/// How often a folder whose path is a symbolic link is checked for a new target. Changing the target raises no watch
/// event.
const LINK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often any other folder is checked for a different directory at its path, since its parent may be renamed or
/// replaced.
const PLACE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How much earlier than its report a change may be dated, because of the watches' delay and of FAT's rounding.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// A command's request for a full scan.
#[derive(Debug)]
pub(super) struct RoundRequest {
    pub(super) command: SyncCommand,
    pub(super) progress: watch::Sender<JobProgress>,
    pub(super) reply: oneshot::Sender<Result<RoundReport>>,
    /// The notes from an earlier command that has already applied this command's patterns.
    pub(super) notes: Vec<String>,
}

/// The result of a command's sync round.
#[derive(Clone, Default, Debug)]
pub struct RoundReport {
    /// The new version, if there is one.
    pub receipt: Option<Receipt>,
    /// Messages about entries that were excluded automatically.
    pub notes: Vec<String>,
    /// The given patterns that match nothing.
    pub unmatched: Vec<String>,
    /// The earlier patterns that the command omitted, and that still apply.
    pub held_patterns: Vec<String>,
    /// Warnings about effects of the command that the user may not expect.
    pub warnings: Vec<String>,
    /// The git repositories that are withheld from saving, as paths in the folder. They are listed whichever question
    /// the folder's status shows.
    pub withheld: Vec<String>,
}

/// The logic and state that are specific to one-way or two-way sync. A round's future may be dropped at any point.
pub(super) trait SyncDirection: Sized + Send + Sync {
    const PACE: RoundPace;

    /// Runs the rounds that a command asks for.
    fn answer<'a>(worker: &'a mut FolderWorker<Self>, request: &RoundRequest) -> BoxFuture<'a, Result<RoundReport>>;

    /// Runs a background round, which no command waits for.
    fn follow(worker: &mut FolderWorker<Self>, cause: RoundCause) -> BoxFuture<'_, ()>;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RoundCause {
    /// The disk must be scanned for changes.
    Changes,
    /// The name may have a new version to receive.
    Version,
}

/// Which events, besides a new version, end the worker's wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AwaitedWork {
    NewChanges,
    /// New changes, and also scheduled scans and retries.
    Any,
}

/// The changes that a round must examine.
#[derive(Default, Debug)]
pub(super) struct DueChanges {
    pub(super) paths: ChangedPaths,
    /// The files that may have changed although their stamps have not.
    pub(super) closed: HashSet<TreePath>,
    /// Whether programs were still writing when the round became due.
    pub(super) is_hurried: bool,
    pub(super) is_retry: bool,
}

#[derive(Debug)]
pub(super) struct RoundEnd {
    pub(super) began: Instant,
    pub(super) has_scanned_all: bool,
    pub(super) has_version: bool,
    pub(super) has_failed: bool,
    /// Whether the round wrote to the folder. The watches report those writes like any other change.
    pub(super) has_received: bool,
    pub(super) left: WorkLeft,
    pub(super) condition: FolderCondition,
}

#[derive(Debug)]
pub(super) struct FolderWorker<D> {
    pub(super) deps: SyncDeps,
    pub(super) record: SyncRecord,
    pub(super) view: watch::Sender<WorkerView>,
    pub(super) inbox: Arc<ChangeInbox>,
    pub(super) watcher: Arc<FolderWatcher>,
    /// The directory that the folder's path resolved to at the last check.
    place: Option<FileId>,
    versions: broadcast::Receiver<LiveChange>,
    pub(super) schedule: RoundSchedule,
    /// The paths that the next round must examine again.
    pub(super) revisit: ChangedPaths,
    /// The [`DueChanges::closed`] files of the current round. They are kept here because no scan would find them again
    /// if the round is interrupted.
    taken_closed: HashSet<TreePath>,
    /// The number of rounds that have ended without being interrupted.
    finished_rounds: u64,
    /// Until this time, reported changes are probably the last round's own writes.
    echoes_until: Instant,
    pub(super) busy: BusyFiles,
    pub(super) intake: Arc<Mutex<FileIntake>>,
    pub(super) save_watch: Arc<Mutex<SaveWatch>>,
    /// The files that the last round found to be missing.
    pub(super) vanished: VanishedFiles,
    /// The indicators of data loss at the time when the folder last checked for lost files.
    pub(super) losses_checked: Option<LossSigns>,
    pub(super) direction: D,
}

impl<D: SyncDirection> FolderWorker<D> {
    /// Runs a worker until the task is cancelled. After a panic, the folder's status shows the failure, and a new
    /// worker starts from the records, as after a restart.
    pub(super) async fn keep_running(
        deps: SyncDeps,
        view: watch::Sender<WorkerView>,
        mut requests: RequestQueue,
        new_direction: impl Fn() -> D,
    ) {
        let mut first_scan = Instant::now();
        loop {
            let worker = Self::new(deps.clone(), view.clone(), new_direction(), first_scan);
            let _panic_is_logged = AssertUnwindSafe(worker.run(&mut requests)).catch_unwind().await;
            view.send_modify(|view| view.show(FolderCondition::Failed(FolderSyncError::Panicked), None));
            first_scan = Instant::now() + MAX_RETRY_PAUSE;
            sleep(D::PACE.retry_pause).await;
        }
    }

    fn new(deps: SyncDeps, view: watch::Sender<WorkerView>, direction: D, first_scan: Instant) -> Self {
        let save_watch = view.borrow().save_watch.clone();
        let record = view.borrow().record.clone();
        let inbox = Arc::<ChangeInbox>::default();
        view.send_modify(|view| view.inbox = inbox.clone());
        Self {
            watcher: FolderWatcher::new(&record.path(), inbox.clone()),
            place: None,
            versions: deps.catalogue.subscribe_live(),
            schedule: RoundSchedule::new(D::PACE, first_scan),
            revisit: ChangedPaths::default(),
            taken_closed: HashSet::new(),
            finished_rounds: 0,
            echoes_until: Instant::now(),
            busy: BusyFiles::default(),
            intake: Arc::default(),
            vanished: VanishedFiles::default(),
            losses_checked: None,
            deps,
            record,
            view,
            inbox,
            save_watch,
            direction,
        }
    }

    async fn run(mut self, requests: &mut RequestQueue) {
        lock(&self.save_watch).begin_work();
        if self.record.is_paused() {
            self.learn_patterns().await;
        }
        self.deps.locate.discovered().await;
        self.deps.catalogue.caught_up().await;
        let mut peers = self.deps.locate.changes();
        loop {
            lock(&self.save_watch).end_work();
            // A new folder has no options until its command arrives.
            let is_active = self.record.is_saved() && !self.record.is_paused();
            let is_linked = self.watcher.root != self.record.path();
            let check_interval = if is_linked { LINK_CHECK_INTERVAL } else { PLACE_CHECK_INTERVAL };
            tokio::select! {
                biased;
                request = requests.next() => self.serve(request, requests).await,
                cause = self.wait_for(AwaitedWork::Any), if is_active => {
                    lock(&self.save_watch).begin_work();
                    self.follow_link().await;
                    self.look_for_space().await;
                    let closed = self.distrust_open_files(false).await;
                    let interrupter = self.interrupter(&[]);
                    if interrupter.run(requests, D::follow(&mut self, cause)).await.is_none() {
                        self.note_dropped_round();
                    }
                    self.note_open_files(closed).await;
                }
                Ok(()) = peers.changed(), if self.schedule.has_retry() => self.schedule.hasten_retry(Instant::now()),
                () = sleep(check_interval), if is_active => {
                    lock(&self.save_watch).begin_work();
                    self.follow_link().await;
                    self.end_rest_for_losses();
                }
            }
        }
    }

    /// Brings the next full scan forward if the store may have lost data. Only a full scan checks for lost files, and
    /// this folder may have their last copy.
    fn end_rest_for_losses(&mut self) {
        let signs = LossSigns::now(&self.deps);
        if signs.are_new_since(self.losses_checked.as_ref()) && signs.can_be_checked(&self.deps) {
            self.schedule.end_rest(Instant::now());
        }
    }

    /// Records the current patterns of a folder that was paused under release 0.3, which did not remember patterns.
    async fn learn_patterns(&self) {
        let file = PatternMemoryFile::of(&self.deps, &self.record);
        let record = self.record.clone();
        let learning = tokio::task::spawn_blocking(move || file.learn(&record.path(), &record.options.exclude));
        if let Ok(Err(error)) = learning.await {
            tracing::debug!(%error, "cannot note the patterns of a paused folder");
        }
    }

    /// Returns the interrupter for a round. `given` are the exclude patterns of the round's command, if any.
    fn interrupter(&self, given: &[String]) -> RoundInterrupter {
        let exclude = if given.is_empty() { &self.record.options.exclude } else { given };
        RoundInterrupter::new(self.inbox.clone(), self.watcher.root.clone(), exclude.to_vec())
    }

    /// Makes the next round examine everything that the interrupted round was handling.
    fn note_dropped_round(&mut self) {
        tracing::debug!(name = self.record.name, "a pause or a pattern has ended the round");
        lock(&self.inbox.pending).closed.extend(self.taken_closed.drain());
        self.inbox.report([Vec::new()]);
    }

    async fn serve(&mut self, mut request: RoundRequest, requests: &mut RequestQueue) {
        lock(&self.save_watch).begin_work();
        self.follow_link().await;
        if self.watcher.failure().is_some() {
            self.end_watches();
        }
        self.forget_refusals();
        let exclude = request.command.options.exclude.clone();
        let interrupter = self.interrupter(&exclude);
        let ended = self.record.options.patterns_ended_by(&request.command.options);
        let rounds_before = self.finished_rounds;
        let deletions_waited = self.record.deletions_wait();
        let closed = self.distrust_open_files(true).await;
        self.record.has_new_copy_count |= request.command.options.replicas.is_some();
        let answering = D::answer(self, &request);
        let Some(mut outcome) = interrupter.run(requests, answering).await else {
            self.note_dropped_round();
            // A confirmation answers the question that the user saw. If the folder has progressed, it may now show a
            // different question.
            let has_gone_on = self.finished_rounds != rounds_before || self.record.deletions_wait() != deletions_waited;
            if has_gone_on && request.command.decision == SyncDecision::Confirm {
                request.command.decision = SyncDecision::Scan;
            }
            return requests.put_back(request);
        };
        self.note_open_files(closed).await;
        if let Ok(report) = &mut outcome {
            requests.pass_on(&exclude, &report.notes);
            request.notes.retain(|note| !report.notes.contains(note));
            report.notes.splice(..0, request.notes);
            if !ended.is_empty() {
                report.notes.push(format!("the new patterns replaced these: {}", first_few(ended, MAX_LISTED)));
            }
        }
        // On Windows, a watch prevents its disk from being ejected.
        if self.record.is_paused() {
            self.end_watches();
        }
        let _cancelled = request.reply.send(outcome);
    }

    /// Pauses or resumes the folder, if a command asks for that.
    pub(super) fn set_paused(&mut self, paused: Option<bool>) {
        match paused {
            Some(true) if !self.record.is_paused() => self.record.activity = FolderActivity::Paused(self.saved_until()),
            Some(false) => self.record.activity = FolderActivity::Running,
            _ => {}
        }
    }

    /// Returns the Unix time before which all changes of the folder were saved, if that is known.
    fn saved_until(&self) -> Option<i64> {
        let view = self.view.borrow().clone();
        let folder = view.describe_condition(&self.deps.fs);
        if !view.has_had_round
            || folder.has_unsaved
            || !matches!(folder.condition, FolderCondition::InStep | FolderCondition::Saving)
        {
            return None;
        }
        let unexamined = lock(&self.inbox.pending).times.map_or(Duration::ZERO, |(first, _)| first.elapsed());
        let time = UNIX_EPOCH.elapsed().ok()?.saturating_sub(unexamined);
        let reported = folder.unsaved_milliseconds.map_or(time, Duration::from_millis);
        time.min(reported).saturating_sub(REPORT_DELAY).as_secs().try_into().ok()
    }

    /// Removes all watches. The next full scan sets them again.
    fn end_watches(&mut self) {
        self.watcher = FolderWatcher::new(&self.watcher.root, self.inbox.clone());
        self.inbox.report_unknown();
    }

    /// Moves the watches if the folder's path now resolves to a different directory.
    async fn follow_link(&mut self) {
        let path = self.record.path();
        let look = move || Some((platform::canonicalize(&path).ok()?, platform::status(&path).ok()?.id));
        let (target, place) = tokio::task::spawn_blocking(look).await.ok().flatten().unzip();
        let target = target.unwrap_or_else(|| self.watcher.root.clone());
        let is_replaced = self.place.is_some() && place != self.place;
        if place.is_some() && place != self.place {
            self.note_identity().await;
        }
        self.place = place;
        if is_replaced || target != self.watcher.root {
            self.watcher = FolderWatcher::new(&target, self.inbox.clone());
            self.inbox.report_unknown();
        }
    }

    /// Records the identity of the directory that is now at the folder's path. The previous directory may have been
    /// renamed, so its options are remembered.
    async fn note_identity(&mut self) {
        let identity = super::identity_at(self.record.path()).await;
        let has_left = self.record.identity.is_some() && self.record.identity != identity;
        if has_left && let Err(error) = known::remember(&self.deps, &self.record).await {
            return tracing::warn!(%error, "cannot save the options of a folder that is no longer at its path");
        }
        self.record.identity = identity;
    }

    /// Waits until a round is due. Cancel-safe.
    pub(super) async fn wait_for(&mut self, work: AwaitedWork) -> RoundCause {
        let receives = self.record.is_two_way();
        let name = &self.record.name;
        let is_own = |version: &Publication| version.name.as_ref().is_some_and(|it| composed(it) == composed(name));
        let cause = loop {
            let times = lock(&self.inbox.pending).times;
            let may_be_echo = Instant::now() < self.echoes_until;
            if let Some((first, _)) = times.filter(|_| !may_be_echo) {
                self.view.send_modify(|view| view.show_reported(first));
            }
            let changes_due = times.map(|(first, last)| self.schedule.changes_due(first, last));
            let due = if work == AwaitedWork::Any { Some(self.schedule.due(changes_due)) } else { changes_due };
            if due.is_some_and(|due| due <= Instant::now()) {
                break RoundCause::Changes;
            }
            tokio::select! {
                biased;
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                () = sleep_until(self.echoes_until), if may_be_echo && times.is_some() => {}
                () = next_version(&mut self.versions, is_own), if receives => break RoundCause::Version,
                () = self.inbox.arrived.notified() => {}
            }
        };
        self.versions = self.versions.resubscribe();
        cause
    }

    /// Takes the changes that the watches have reported, and the files that were postponed as busy.
    pub(super) fn take_new_changes(&mut self) -> DueChanges {
        let PendingChanges { mut paths, closed, times } = mem::take(&mut *lock(&self.inbox.pending));
        paths.extend(self.busy.paths());
        self.taken_closed.extend(closed.iter().cloned());
        if let Some((first, _)) = times {
            lock(&self.save_watch).note_report(first);
        }
        let is_hurried = times.is_some_and(|(_, last)| Instant::now() < last + D::PACE.quiet);
        DueChanges { paths, closed, is_hurried, is_retry: false }
    }

    /// Takes all changes that are due, both new and left over from earlier rounds.
    pub(super) fn take_changes(&mut self) -> DueChanges {
        let new = self.take_new_changes();
        self.with_older_changes(new)
    }

    /// Adds the paths that earlier rounds have deferred, and a full scan if one is due.
    pub(super) fn with_older_changes(&mut self, mut due: DueChanges) -> DueChanges {
        due.paths.merge(mem::take(&mut self.revisit));
        if self.schedule.is_scan_due(Instant::now()) {
            due.paths = ChangedPaths::everything();
        }
        due.is_retry = self.schedule.take_retry(Instant::now());
        due
    }

    /// Reports the busy files as changed, so that a round examines them again after the quiet period.
    pub(super) fn report_busy(&self) {
        if !self.busy.is_empty() {
            self.inbox.report(self.busy.paths());
        }
    }

    /// Publishes the result of a round, and schedules the next round.
    pub(super) fn end_round(&mut self, end: RoundEnd) {
        let now = Instant::now();
        tracing::debug!(took = ?now - end.began, left = ?end.left, condition = ?end.condition, "the round is over");
        self.finished_rounds += 1;
        if end.has_received {
            // The round that examines this round's own writes ends within this time, unless the schedule delays it.
            self.echoes_until = now + 2 * D::PACE.quiet;
        }
        self.taken_closed.clear();
        if end.has_scanned_all {
            self.schedule.count_scan(end.began, now);
        }
        let unwatched = self.watcher.failure();
        if unwatched.is_some() && !matches!(end.condition, FolderCondition::Failed(_)) {
            self.schedule.hasten_scan();
        }
        if !self.watcher.sees_everything(&self.record.one_way().mounts) {
            self.schedule.end_rest(now);
        } else if end.has_scanned_all && unwatched.is_none() && end.left == WorkLeft::Nothing {
            self.schedule.rest(now);
        }
        if end.has_version {
            self.schedule.count_version(end.began);
        }
        self.schedule.end_round(end.left, now);
        self.report_busy();
        let lacks_room = lock(&self.intake).space.is_short;
        let seems_well = matches!(end.condition, FolderCondition::Saving | FolderCondition::InStep);
        if unwatched.is_some() || !self.watcher.sees_everything(&self.record.one_way().mounts) {
            lock(&self.inbox.handled).note_written(&[]);
        } else if seems_well && !end.has_failed && end.left != WorkLeft::More {
            self.note_all_saved(end.has_scanned_all.then(|| now - end.began));
        }
        let is_working_through = end.left == WorkLeft::More && end.has_version;
        let is_excused = !seems_well || is_working_through || self.deps.is_offline();
        lock(&self.save_watch).end_round(RoundAccount { is_finished: !end.has_failed, is_excused }, &self.busy);
        self.view.send_modify(|view| {
            view.show(end.condition, unwatched);
            view.lacks_room = lacks_room;
            view.has_had_round = true;
            view.show_overdue();
            view.show_patterns(&self.inbox.filter);
        });
    }

    /// Records that every file has its saved content, unless it is known to be waiting or skipped. `full_scan` is
    /// the duration of the round, if it has scanned the whole folder.
    fn note_all_saved(&self, full_scan: Option<Duration>) {
        let skipped = self.view.borrow().skipped.clone();
        let top = self.record.path();
        let skipped = skipped.iter().map(|entry| changed_path(&top, Path::new(&entry.path)));
        let pending = lock(&self.inbox.pending);
        let mut handled = lock(&self.inbox.handled);
        handled.note_saved(skipped.chain(self.revisit.paths().cloned()), &pending.paths);
        if let Some(took) = full_scan {
            let began = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(took);
            handled.scanned_until = began.as_secs().cast_signed();
        }
    }

    /// Reports the files that were renamed or given a new mode, but have lost their saved content. Call this before a
    /// round reads files.
    pub(super) async fn check_for_damage(&self) {
        ReportedDifferences::new(self.deps.clone(), self.view.subscribe()).check_relabelled().await;
    }

    /// Saves the record. From the first call on, the folder is resumed after a restart.
    pub(super) async fn save(&mut self) -> Result<()> {
        self.record.sequence = self.record.sequence.max(1);
        let applied = self.apply_copy_count().await;
        self.deps.follow_stored_options(&mut self.record);
        self.record.save(&self.deps.store).await?;
        self.view.send_modify(|view| view.record = self.record.clone());
        applied
    }

    /// Updates the count that the `copies` command has set for the name, if the user has given a new number. A new
    /// version alone would not override that setting.
    async fn apply_copy_count(&mut self) -> Result<()> {
        let Some(asked) = self.record.copies_to_ask_for(false) else { return Ok(()) };
        let Some(line) = self.deps.timeline_of(&self.record) else { return Ok(()) };
        if self.deps.catalogue.copy_setting(&line).is_some_and(|set| set != asked)
            && let Err(why) = self.deps.fs.writer().set_copy_count(line.current(), asked).await
        {
            // The command reports this error. Clear the request, so that later rounds do not fail too.
            self.record.has_new_copy_count = false;
            return Err(why.into());
        }
        Ok(())
    }
}

/// Waits until there may be a new version for which `is_wanted` returns `true`. Cancel-safe.
async fn next_version(changes: &mut broadcast::Receiver<LiveChange>, is_wanted: impl Fn(&Publication) -> bool) {
    loop {
        match changes.recv().await {
            Ok(LiveChange::Added(version)) if is_wanted(&version) => return,
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
