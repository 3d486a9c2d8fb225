//! Decides when a synced folder gets a round, and reports how that went.

use std::{
    collections::{HashMap, HashSet},
    mem,
    sync::Arc,
    time::Duration,
};

use p2p_node_content::inspect::ReadError;
use p2p_node_fs::{FsError, Receipt, tree::TreePath};
use p2p_node_util::{io_reason::SkippedEntry, progress::JobProgress};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use super::{
    FolderCondition, FolderSyncError, Result, SyncCommand, SyncDeps,
    changes::{ChangeInbox, ChangedPaths, FolderWatcher, PendingChanges},
    lock,
    loss_watch::LossSigns,
    record::SyncRecord,
    round::RoundOrder,
    view::WorkerView,
};

/// Time without a change before a round. It exceeds the 2 s within which a folder's record distrusts a file's times.
const QUIET: Duration = Duration::from_millis(2100);
/// Age at which a change gets its round although others follow.
const MAX_WAIT: Duration = Duration::from_secs(8);
/// Least time between two versions, unless a command asks.
pub(super) const VERSION_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between whole scans as a multiple of the last one's duration, and its least length: with watches, which
/// leave a scan 0.5 % of a core, and without.
const WATCHED_PAUSE: (u32, Duration) = (200, Duration::from_secs(300));
const UNWATCHED_PAUSE: (u32, Duration) = (20, VERSION_INTERVAL);
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// How often a folder whose path is a symbolic link is checked for another target, which raises no event.
const LINK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause after failures. It doubles from [`VERSION_INTERVAL`].
pub(super) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);

/// A command's wish for a whole scan.
#[derive(Debug)]
pub(super) struct RoundRequest {
    pub(super) command: SyncCommand,
    pub(super) progress: watch::Sender<JobProgress>,
    pub(super) reply: oneshot::Sender<Result<RoundReport>>,
}

/// What a command is told of its round.
#[derive(Clone, Debug)]
pub struct RoundReport {
    /// The new version, if there is one.
    pub receipt: Option<Receipt>,
    /// Lines about entries that were left out automatically.
    pub notes: Vec<String>,
    /// The given patterns that match nothing.
    pub unmatched: Vec<String>,
}

/// The task of one folder.
#[derive(Debug)]
pub(super) struct SyncWorker {
    pub(super) deps: SyncDeps,
    pub(super) record: SyncRecord,
    pub(super) view: watch::Sender<WorkerView>,
    pub(super) inbox: Arc<ChangeInbox>,
    pub(super) watcher: Arc<FolderWatcher>,
    /// What the next round looks at again: entries that were unreadable, or were put back.
    pub(super) revisit: ChangedPaths,
    /// The files that were being written, and until when they may wait.
    pub(super) postponed: HashMap<TreePath, Instant>,
    /// The numbers of files that the rounds of the last hour deleted.
    pub(super) deleted: Vec<(Instant, u64)>,
    /// The number of files that the last round missed.
    pub(super) vanished: u64,
    pub(super) skipped: Arc<[SkippedEntry]>,
    /// [`RoundReport::notes`] and [`RoundReport::unmatched`] of the last walk.
    pub(super) notes: Vec<String>,
    pub(super) unmatched: Vec<String>,
    /// Whether a file with several names has changed, so that only a whole scan finds its other names.
    pub(super) has_changed_link: bool,
    /// Whether all files were read since the last success. Another reading would not help.
    has_reread: bool,
    /// The signs of loss when the copies were last found whole.
    pub(super) copies_checked: Option<LossSigns>,
}

impl SyncWorker {
    pub(super) fn new(deps: SyncDeps, record: SyncRecord, view: watch::Sender<WorkerView>) -> Self {
        let inbox = Arc::<ChangeInbox>::default();
        Self {
            watcher: Arc::new(FolderWatcher::new(&record.path(), inbox.clone())),
            deps,
            record,
            view,
            inbox,
            revisit: ChangedPaths::default(),
            postponed: HashMap::new(),
            deleted: Vec::new(),
            vanished: 0,
            skipped: Arc::default(),
            notes: Vec::new(),
            unmatched: Vec::new(),
            has_changed_link: false,
            has_reread: false,
            copies_checked: None,
        }
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<RoundRequest>) {
        self.deps.locate.discovered().await;
        self.deps.catalogue.caught_up().await;
        // A new folder has no options until its command arrives.
        let is_resumed = self.record.is_saved();
        let mut scan_at = Instant::now() + if is_resumed { Duration::ZERO } else { MAX_PAUSE };
        let (mut not_before, mut retry_pause) = (Instant::now(), VERSION_INTERVAL);
        // The earliest time for a scan that a hard link asks for.
        let mut rested_at = Instant::now();
        loop {
            let times = lock(&self.inbox.pending).times;
            if times.is_some() && matches!(self.view.borrow().condition, FolderCondition::InStep) {
                self.show(FolderCondition::Saving);
            }
            let quiet_at = times.map(|(first, last)| (first + MAX_WAIT).min(last + QUIET));
            let due = quiet_at.map_or(scan_at, |at| at.min(scan_at)).max(not_before);
            let request = tokio::select! {
                biased;
                Some(request) = requests.recv() => Some(request),
                () = std::future::ready(()), if due <= Instant::now() && !self.record.is_paused => None,
                () = self.inbox.arrived.notified() => continue,
                () = sleep_until(due), if !self.record.is_paused => continue,
                () = tokio::time::sleep(LINK_CHECK_INTERVAL), if self.watcher.root != self.record.path() => {
                    self.follow_link().await;
                    continue;
                }
            };

            let began = Instant::now();
            self.follow_link().await;
            let PendingChanges { paths: mut changed, closed, .. } = mem::take(&mut *lock(&self.inbox.pending));
            changed.merge(mem::take(&mut self.revisit));
            if request.is_some() || scan_at <= began {
                changed = ChangedPaths::everything();
            }
            let is_whole = changed.is_everything();
            let outcome = match request {
                Some(request) => self.answer(request, closed).await,
                None => self.run_round((changed, closed), None, watch::Sender::default()).await,
            };
            match outcome {
                Ok(version) => {
                    retry_pause = VERSION_INTERVAL;
                    if version.is_some() {
                        not_before = began + VERSION_INTERVAL;
                    }
                    if is_whole {
                        scan_at = Instant::now() + pause_after_scan(began.elapsed(), &self.watcher);
                        rested_at = Instant::now() + began.elapsed() * UNWATCHED_PAUSE.0;
                    } else if self.has_changed_link {
                        scan_at = scan_at.min(rested_at);
                    }
                }
                Err(_) => {
                    (scan_at, not_before) = (began, Instant::now() + retry_pause);
                    retry_pause = (2 * retry_pause).min(MAX_RETRY_PAUSE);
                }
            }
        }
    }

    /// Watches the folder that the path leads to now, if that is another.
    async fn follow_link(&mut self) {
        if let Ok(target) = super::resolve_links(&self.record.path()).await
            && target != self.watcher.root
        {
            self.watcher = Arc::new(FolderWatcher::new(&target, self.inbox.clone()));
            self.inbox.report([Vec::new()]);
        }
    }

    async fn answer(&mut self, request: RoundRequest, closed: HashSet<TreePath>) -> Result<Option<Receipt>> {
        let RoundRequest { command, progress, reply } = request;
        let before = self.record.options.clone();
        self.record.options.update(command.options.clone());
        self.record.is_paused = command.paused.unwrap_or(self.record.is_paused);
        if self.watcher.failure().is_some() {
            self.watcher = Arc::new(FolderWatcher::new(&self.watcher.root, self.inbox.clone()));
        }
        // From here on the folder is resumed after a restart, even if its first round takes days.
        self.record.sequence = self.record.sequence.max(1);
        let saved = self.record.save(&self.deps.store).await;
        self.view.send_modify(|view| view.record.is_paused = self.record.is_paused);
        let outcome = match saved {
            Ok(()) if self.record.is_paused => Ok(None),
            Ok(()) => self.run_round((ChangedPaths::everything(), closed), Some(command), progress).await,
            Err(why) => Err(why.into()),
        };
        if let Err(FolderSyncError::Tree(FsError::Add(p2p_node_content::ingest::AddError::BadPattern { .. }))) = outcome
        {
            self.record.options = before;
        }
        let (notes, unmatched) = (self.notes.clone(), self.unmatched.clone());
        let _cancelled = reply.send(outcome.clone().map(|receipt| RoundReport { receipt, notes, unmatched }));
        outcome
    }

    /// Runs a round, again with every file read if chunks turn out to be gone, and shows the result.
    async fn run_round(
        &mut self,
        (changed, closed): (ChangedPaths, HashSet<TreePath>),
        command: Option<SyncCommand>,
        progress: watch::Sender<JobProgress>,
    ) -> Result<Option<Receipt>> {
        let decision = command.as_ref().map(|command| command.decision);
        let allow_empty = command.is_some_and(|command| command.allow_empty);
        let order = RoundOrder { changed, closed, decision, allow_empty, reread: false, progress };
        let mut outcome = self.round(order.clone()).await;
        if let Err(FolderSyncError::Tree(FsError::Changed(_))) = outcome {
            outcome = self.round(order.clone()).await;
        }
        if let Err(FolderSyncError::Tree(FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. }))) = outcome
            && (!mem::replace(&mut self.has_reread, true) || decision.is_some())
        {
            outcome = self.round(RoundOrder { reread: true, ..order }).await;
        }
        self.has_reread &= outcome.is_err();
        self.show(match &outcome {
            Err(why) if self.deps.store.takes_copies() => FolderCondition::Failed(why.clone()),
            Err(why) => FolderCondition::Failed(self.deps.explain(why.clone())),
            Ok(_) if self.record.deletions_wait => FolderCondition::DeletionsWait(self.vanished),
            Ok(_) if self.postponed.is_empty() && !self.has_changed_link => FolderCondition::InStep,
            Ok(_) => FolderCondition::Saving,
        });
        outcome
    }

    fn show(&self, condition: FolderCondition) {
        self.view.send_modify(|view| {
            view.skipped = self.skipped.clone();
            view.show(condition, self.watcher.failure());
        });
    }
}

/// Returns the pause after a whole scan that `took` so long.
pub(super) fn pause_after_scan(took: Duration, watcher: &FolderWatcher) -> Duration {
    if watcher.failure().is_some() {
        return shortest_pause_after_scan(took);
    }
    let (factor, least) = WATCHED_PAUSE;
    (took * factor).clamp(least, MAX_PAUSE)
}

/// The same for a folder with changes that its watches may miss.
pub(super) fn shortest_pause_after_scan(took: Duration) -> Duration {
    let (factor, least) = UNWATCHED_PAUSE;
    (took * factor).clamp(least, MAX_PAUSE)
}
