//! The task of one folder: waits for changes, versions and commands, and gives each its round.

use std::{
    collections::HashSet,
    mem,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_cluster::names::catalogue::LiveChange;
use p2p_node_platform::{self as platform, FileId};
use p2p_node_util::{lock, plain_text::composed, progress::JobProgress};
use p2p_node_vfs::{Receipt, tree::TreePath};
use tokio::{
    sync::{broadcast, oneshot, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{
    FolderCondition, FolderSyncError, Result, SyncCommand, SyncDecision, SyncDeps,
    busy::BusyFiles,
    changes::{ChangeInbox, ChangedPaths, FolderWatcher, PendingChanges},
    intake::FileIntake,
    interrupt::{RequestQueue, RoundInterrupter},
    known,
    loss_watch::LossSigns,
    memory_file::PatternMemoryFile,
    plan::DeletionGuard,
    record::SyncRecord,
    save_watch::{RoundAccount, SaveWatch},
    schedule::{MAX_RETRY_PAUSE, RoundPace, RoundSchedule, WorkLeft},
    view::WorkerView,
};

/// How often a folder whose path is a symbolic link is checked for another target, which raises no event.
const LINK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The same for any other folder, whose parent may be renamed or replaced.
const PLACE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A command's wish for a whole scan.
#[derive(Debug)]
pub(super) struct RoundRequest {
    pub(super) command: SyncCommand,
    pub(super) progress: watch::Sender<JobProgress>,
    pub(super) reply: oneshot::Sender<Result<RoundReport>>,
    /// The notes of an earlier command that has applied this one's patterns.
    pub(super) notes: Vec<String>,
}

/// What a command is told of its round.
#[derive(Clone, Default, Debug)]
pub struct RoundReport {
    /// The new version, if there is one.
    pub receipt: Option<Receipt>,
    /// Lines about entries that were left out automatically.
    pub notes: Vec<String>,
    /// The given patterns that match nothing.
    pub unmatched: Vec<String>,
    /// What the user may not expect of the command.
    pub warnings: Vec<String>,
    /// The paths in the folder of the repositories that are not saved, whichever question the folder shows.
    pub withheld: Vec<String>,
}

/// The rounds of a one-way or a two-way folder, and what they remember. A round may be dropped at any point.
pub(super) trait SyncDirection: Sized + Send + Sync {
    const PACE: RoundPace;

    /// Runs the rounds that a command asks for.
    fn answer(
        worker: &mut FolderWorker<Self>,
        command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> BoxFuture<'_, Result<RoundReport>>;

    /// Runs a round that no command waits for.
    fn follow(worker: &mut FolderWorker<Self>, cause: RoundCause) -> BoxFuture<'_, ()>;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RoundCause {
    /// The disk is to be looked at.
    Changes,
    /// The name may have something to receive.
    Version,
}

/// What ends a wait beside a new version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AwaitedWork {
    NewChanges,
    /// Scans and retries too.
    Any,
}

/// What a round looks at.
#[derive(Default, Debug)]
pub(super) struct DueChanges {
    pub(super) paths: ChangedPaths,
    /// The files that may have changed although their stamps have not.
    pub(super) closed: HashSet<TreePath>,
    /// Whether programs were still writing.
    pub(super) is_hurried: bool,
    pub(super) is_retry: bool,
}

#[derive(Debug)]
pub(super) struct RoundEnd {
    pub(super) began: Instant,
    pub(super) has_scanned_all: bool,
    pub(super) has_version: bool,
    pub(super) has_failed: bool,
    /// Whether it has written to the folder, which the watches report like any other change.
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
    /// The directory that the path led to at the last look.
    place: Option<FileId>,
    versions: broadcast::Receiver<LiveChange>,
    pub(super) schedule: RoundSchedule,
    /// What the next round looks at again.
    pub(super) revisit: ChangedPaths,
    /// The [`DueChanges::closed`] of the running round, which no scan would find again if that is dropped.
    taken_closed: HashSet<TreePath>,
    /// The number of rounds that have ended by themselves.
    finished_rounds: u64,
    /// Until then, reported changes are probably the last round's own writes.
    echoes_until: Instant,
    pub(super) busy: BusyFiles,
    pub(super) intake: Arc<Mutex<FileIntake>>,
    pub(super) save_watch: Arc<Mutex<SaveWatch>>,
    pub(super) guard: DeletionGuard,
    /// The signs of loss when the folder last looked for lost files.
    pub(super) losses_checked: Option<LossSigns>,
    pub(super) direction: D,
}

impl<D: SyncDirection> FolderWorker<D> {
    /// Runs a worker. After a panic, which the folder shows, another begins from the records as after a restart.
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
            guard: DeletionGuard::default(),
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
        if self.record.is_paused {
            self.learn_patterns().await;
        }
        self.deps.locate.discovered().await;
        self.deps.catalogue.caught_up().await;
        let mut peers = self.deps.locate.changes();
        loop {
            lock(&self.save_watch).end_work();
            // A new folder has no options until its command arrives.
            let is_active = self.record.is_saved() && !self.record.is_paused;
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

    /// Only a whole scan looks for files that the store has lost, and this folder may have their last copy.
    fn end_rest_for_losses(&mut self) {
        let signs = LossSigns::now(&self.deps);
        if signs.are_new_since(self.losses_checked.as_ref()) && signs.can_be_checked(&self.deps) {
            self.schedule.end_rest(Instant::now());
        }
    }

    /// Fills the memory of a folder that was paused by release 0.3, which kept none.
    async fn learn_patterns(&self) {
        let file = PatternMemoryFile::of(&self.deps, &self.record);
        let record = self.record.clone();
        let learning = tokio::task::spawn_blocking(move || file.learn(&record.path(), &record.options.exclude));
        if let Ok(Err(error)) = learning.await {
            tracing::debug!(%error, "cannot note the patterns of a paused folder");
        }
    }

    /// Returns what watches over a round, whose command may have `given` patterns.
    fn interrupter(&self, given: &[String]) -> RoundInterrupter {
        let exclude = if given.is_empty() { &self.record.options.exclude } else { given };
        RoundInterrupter::new(self.inbox.clone(), self.watcher.root.clone(), exclude.to_vec())
    }

    /// Has the next round look at all that the dropped one had taken on.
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
        let deletions_waited = self.record.deletions_wait;
        let closed = self.distrust_open_files(true).await;
        self.record.has_new_copy_count |= request.command.options.replicas.is_some();
        let answering = D::answer(self, request.command.clone(), request.progress.clone());
        let Some(mut outcome) = interrupter.run(requests, answering).await else {
            self.note_dropped_round();
            // A confirmation is for the question that the user has seen, which may have given way to another.
            let has_gone_on = self.finished_rounds != rounds_before || self.record.deletions_wait != deletions_waited;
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
                report.notes.push(format!("the new patterns replaced these: {}", ended.join(", ")));
            }
        }
        // On Windows, a watch keeps its disk from being ejected.
        if self.record.is_paused {
            self.end_watches();
        }
        let _cancelled = request.reply.send(outcome);
    }

    /// The next whole scan sets them again.
    fn end_watches(&mut self) {
        self.watcher = FolderWatcher::new(&self.watcher.root, self.inbox.clone());
        self.inbox.report([Vec::new()]);
    }

    /// Watches the folder that the path leads to now, if that is another.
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
            self.inbox.report([Vec::new()]);
        }
    }

    /// Records which directory is at the folder's path. The one that was there before may have been renamed, and keeps
    /// the options.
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
        let receives = self.record.is_two_way;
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
                () = next_version(&mut self.versions, &self.record.name), if receives => break RoundCause::Version,
                () = self.inbox.arrived.notified() => {}
            }
        };
        self.versions = self.versions.resubscribe();
        cause
    }

    /// Takes what the watches have reported, and the files that were busy.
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

    /// Takes all that is due.
    pub(super) fn take_changes(&mut self) -> DueChanges {
        let new = self.take_new_changes();
        self.with_older_changes(new)
    }

    /// Adds what earlier rounds have left, and a scan that is due.
    pub(super) fn with_older_changes(&mut self, mut due: DueChanges) -> DueChanges {
        due.paths.merge(mem::take(&mut self.revisit));
        if self.schedule.is_scan_due(Instant::now()) {
            due.paths = ChangedPaths::everything();
        }
        due.is_retry = self.schedule.take_retry(Instant::now());
        due
    }

    /// Has the busy files looked at once they may be quiet.
    pub(super) fn report_busy(&self) {
        if !self.busy.is_empty() {
            self.inbox.report(self.busy.paths());
        }
    }

    /// Shows the result of a round, and plans the next.
    pub(super) fn end_round(&mut self, end: RoundEnd) {
        let now = Instant::now();
        tracing::debug!(took = ?now - end.began, left = ?end.left, condition = ?end.condition, "the round is over");
        self.finished_rounds += 1;
        if end.has_received {
            // Unless the schedule holds it back, the round that examines them is over by then.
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
        if end.has_scanned_all && self.watcher.is_local && unwatched.is_none() && end.left == WorkLeft::Nothing {
            self.schedule.rest(now);
        }
        if end.has_version {
            self.schedule.count_version(end.began);
        }
        self.schedule.end_round(end.left, now);
        self.report_busy();
        let lacks_room = lock(&self.intake).space.is_short();
        let seems_well = matches!(end.condition, FolderCondition::Saving | FolderCondition::InStep);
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

    /// Saves the record. From the first call on, the folder is resumed after a restart.
    pub(super) async fn save(&mut self) -> Result<()> {
        self.record.sequence = self.record.sequence.max(1);
        let applied = self.apply_copy_count().await;
        self.deps.follow_stored_options(&mut self.record);
        self.record.save(&self.deps.store).await?;
        self.view.send_modify(|view| view.record = self.record.clone());
        applied
    }

    /// Changes what `copies` has set for the name, if the user has given a new number. No version would override that.
    async fn apply_copy_count(&mut self) -> Result<()> {
        let Some(asked) = self.record.copies_to_ask_for(false) else { return Ok(()) };
        let Some(line) = self.deps.timeline_of(&self.record) else { return Ok(()) };
        if self.deps.catalogue.copy_setting(&line).is_some_and(|set| set != asked)
            && let Err(why) = self.deps.fs.set_copy_count(line.current(), asked).await
        {
            // The command reports the refusal. Later rounds must not fail for it.
            self.record.has_new_copy_count = false;
            return Err(why.into());
        }
        Ok(())
    }
}

/// Waits until `name` may have a new version. Cancel-safe.
async fn next_version(changes: &mut broadcast::Receiver<LiveChange>, name: &str) {
    let is_own = |other: &String| composed(other) == composed(name);
    loop {
        match changes.recv().await {
            Ok(LiveChange::Added(version)) if version.name.as_ref().is_some_and(is_own) => return,
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
