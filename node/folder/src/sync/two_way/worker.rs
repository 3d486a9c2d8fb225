//! Decides when a two-way folder gets a round, and reports how that went.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io, mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_cluster::names::catalogue::LiveChange;
use p2p_node_content::ingest::PatternList;
use p2p_node_fs::{
    FsError, PublishError,
    tree::TreePath,
    two_way::{TwoWayName, TwoWayWishes},
};
use p2p_node_util::{io_reason::SkippedList, lock, plain_text::composed, progress::JobProgress};
use p2p_protocol::two_way::Dot;
use tokio::{
    sync::{broadcast, mpsc, watch},
    time::{Instant, sleep_until},
};

use super::{
    FolderDisk, FolderSettingsFile, OpenFolder, PathFilter, RoundFindings, SharedFolder, TwoWayRecord, WithheldEntries,
    disk::DiskAbilities,
    displaced::MIN_STAY,
    round::{MIN_READ_TIME, TwoWayOrder, TwoWayOutcome, TwoWayRound, UserAnswer},
    unblock,
};
use crate::sync::{
    FolderCondition, FolderSyncError, Result, RoundReport, SyncCommand, SyncDecision, SyncDeps,
    changes::{ChangeInbox, ChangedPaths, FolderWatcher, PendingChanges},
    loss_watch::LossSigns,
    record::SyncRecord,
    view::WorkerView,
    worker::{MAX_PAUSE, MAX_RETRY_PAUSE, RoundRequest, VERSION_INTERVAL, pause_after_scan, shortest_pause_after_scan},
};

/// Time without a change before a round. A program that saves in several steps takes less.
const QUIET: Duration = Duration::from_millis(500);
/// Age at which a change gets its round although others follow.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Versions that may follow each other at once. After them there is one per [`VERSION_INTERVAL`].
const BURST: u32 = 30;
/// Rounds that a command waits for while the folder or its name keeps changing under them.
const MAX_REPEATS: usize = 3;
/// Growth of the name, in chunks, from which the next commit is prepared ahead. Fewer delay a save by under a second.
const WARM_UP_CHUNKS: u64 = 20_000;

/// The task of one two-way folder.
#[derive(Debug)]
pub(in crate::sync) struct TwoWayWorker {
    pub(super) deps: SyncDeps,
    pub(super) record: SyncRecord,
    pub(super) view: watch::Sender<WorkerView>,
    pub(super) name: TwoWayName,
    inbox: Arc<ChangeInbox>,
    watcher: Arc<FolderWatcher>,
    /// The folder's own record, unless it must be read again.
    loaded: Option<(TwoWayRecord, DiskAbilities)>,
    /// See [`OpenFolder::must_scan`].
    must_scan: bool,
    /// What the next scan looks at again.
    revisit: ChangedPaths,
    /// What the last scan could not read, and the number of changes that it left unsent.
    pub(super) unread: BTreeMap<TreePath, String>,
    unsent: u64,
    /// The files that were being written, and until when they may wait.
    pub(super) postponed: HashMap<TreePath, Instant>,
    /// The files that equal stored ones, but could not take over their dots.
    pub(super) must_store: HashSet<TreePath>,
    /// See [`FolderReceiver::failed`](super::receive::FolderReceiver::failed).
    pub(super) failed: HashMap<Dot, String>,
    /// The numbers of files that the rounds of the last hour deleted.
    pub(super) deleted: Vec<(Instant, u64)>,
    /// The number of files that the last scan missed.
    pub(super) vanished: u64,
    /// What the last whole scan found that only replaced patterns leave out.
    pub(super) withheld: Option<WithheldEntries>,
    pub(super) read_time: Duration,
    /// The signs of loss when the folder last looked for lost files.
    pub(super) losses_checked: Option<LossSigns>,
    /// The chunks that the name had at the last warm-up.
    warm_chunks: u64,
    /// When the next whole scan is due; and when at the earliest, if the watches turn out to miss something.
    scan_at: Instant,
    earliest_scan_at: Instant,
    /// When the versions made so far are paid for.
    rested_at: Instant,
    /// When unfinished work is tried again, and the pause after that.
    retry_at: Option<Instant>,
    retry_pause: Duration,
}

impl TwoWayWorker {
    pub(in crate::sync) fn new(deps: SyncDeps, record: SyncRecord, view: watch::Sender<WorkerView>) -> Self {
        let inbox = Arc::<ChangeInbox>::default();
        Self {
            name: deps.fs.two_way(&record.name),
            watcher: Arc::new(FolderWatcher::new(&record.path(), inbox.clone())),
            deps,
            record,
            view,
            inbox,
            loaded: None,
            must_scan: true,
            revisit: ChangedPaths::default(),
            unread: BTreeMap::new(),
            unsent: 0,
            postponed: HashMap::new(),
            must_store: HashSet::new(),
            failed: HashMap::new(),
            deleted: Vec::new(),
            vanished: 0,
            withheld: None,
            read_time: MIN_READ_TIME,
            losses_checked: None,
            warm_chunks: 0,
            scan_at: Instant::now(),
            earliest_scan_at: Instant::now(),
            rested_at: Instant::now(),
            retry_at: None,
            retry_pause: MIN_STAY,
        }
    }

    pub(in crate::sync) async fn run(mut self, mut requests: mpsc::Receiver<RoundRequest>) {
        self.deps.locate.discovered().await;
        self.deps.catalogue.caught_up().await;
        let mut versions = self.deps.catalogue.subscribe_live();
        let mut peers = self.deps.locate.changes();
        let name = composed(&self.record.name).into_owned();
        loop {
            // A new folder has no options until its command arrives.
            let is_active = self.record.is_saved() && !self.record.is_paused;
            let times = lock(&self.inbox.pending).times;
            let quiet_at = times.map(|(first, last)| (first + MAX_WAIT).min(last + QUIET));
            let due = quiet_at.into_iter().chain(self.retry_at).fold(self.scan_at, Instant::min);
            let due = due.max(self.rested_at.checked_sub(BURST * VERSION_INTERVAL).unwrap_or(due));
            let mut order = tokio::select! {
                biased;
                Some(request) = requests.recv() => {
                    let outcome = self.answer(request.command, request.progress).await;
                    let _cancelled = request.reply.send(outcome);
                    continue;
                }
                () = std::future::ready(()), if is_active && due <= Instant::now() => self.take_changes(),
                () = sleep_until(due), if is_active => continue,
                () = next_version(&mut versions, &name), if is_active => TwoWayOrder::default(),
                Ok(()) = peers.changed(), if self.retry_at.is_some() => {
                    self.retry_pause = MIN_STAY;
                    self.retry_at = self.retry_at.min(Some(Instant::now() + MIN_STAY));
                    continue;
                }
                () = self.inbox.arrived.notified() => continue,
            };
            versions = versions.resubscribe();
            let _shown = self.run_round(&mut order).await;
        }
    }

    /// Returns the order for a round that looks at all that is due.
    fn take_changes(&mut self) -> TwoWayOrder {
        let now = Instant::now();
        let PendingChanges { paths: mut changed, closed, times } = mem::take(&mut *lock(&self.inbox.pending));
        changed.merge(mem::take(&mut self.revisit));
        changed.extend(self.unread.keys().chain(self.postponed.keys()).cloned());
        if self.scan_at <= now || self.record.deletions_wait {
            changed = ChangedPaths::everything();
        }
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.failed.clear();
            self.retry_pause = (2 * self.retry_pause).min(MAX_RETRY_PAUSE);
        }
        let is_hurried = times.is_some_and(|(_, last)| now < last + QUIET);
        TwoWayOrder { changed, closed, is_hurried, ..TwoWayOrder::default() }
    }

    /// Runs rounds for a command until the folder is in sync, or cannot come nearer.
    async fn answer(&mut self, command: SyncCommand, progress: watch::Sender<JobProgress>) -> Result<RoundReport> {
        // A confirmation is for the question that the user has seen, and new options may bring up another.
        let mut order = TwoWayOrder { progress, ..self.order_of(&command) };
        let notes = self.set_options(command.options.clone()).await?;
        let has_stranded = self.record.is_saved() && !notes.is_empty();
        let mut report = RoundReport { receipt: None, notes, unmatched: Vec::new() };
        self.record.is_paused = command.paused.unwrap_or(self.record.is_paused);
        if self.record.is_saved() {
            self.save().await?;
        }
        if self.record.is_paused {
            return Ok(report);
        }
        self.deps.fs.refresh(std::slice::from_ref(&self.record.name)).await;
        if !self.record.is_saved() && self.deps.fs.named(&self.record.name).active().next().is_none() {
            report.notes.push(format!("{} is a new name: no other machine that was reached has it", self.record.name));
        }
        self.losses_checked = None;
        let mut repeats = 0;
        loop {
            self.failed.clear();
            order.closed = self.take_changes().closed;
            let outcome = self.run_round(&mut order).await;
            // The consent does not cover patterns that arrive later.
            order.answer.take_if(|answer| *answer == UserAnswer::Send);
            let is_overtaken = match &outcome {
                Ok(outcome) => !self.revisit.is_empty() && !outcome.is_ahead && !self.record.deletions_wait,
                Err(why) => matches!(
                    why,
                    FolderSyncError::Tree(FsError::Changed(_) | FsError::Publish(PublishError::Outdated(_)))
                ),
            };
            let has_more = outcome.as_ref().is_ok_and(|outcome| outcome.has_more);
            report.receipt = outcome.as_ref().ok().and_then(|outcome| outcome.receipt.clone()).or(report.receipt);
            repeats += usize::from(!has_more);
            if !has_more && (!is_overtaken || repeats > MAX_REPEATS) {
                report.notes.extend(self.missing_choices().await);
                // The folder's state shows a failure too, while an error would swallow the names of the files.
                return if has_stranded { Ok(report) } else { outcome.map(|_| report) };
            }
        }
    }

    /// A confirmation answers the one question that the folder's state shows.
    fn order_of(&self, command: &SyncCommand) -> TwoWayOrder {
        let mut order = TwoWayOrder {
            changed: ChangedPaths::everything(),
            wishes: TwoWayWishes { replicas: command.options.replicas, ..TwoWayWishes::default() },
            may_begin: !self.record.is_saved(),
            has_consent: command.yes,
            answer: (command.decision == SyncDecision::Undo).then_some(UserAnswer::Undo),
            ..TwoWayOrder::default()
        };
        if command.decision == SyncDecision::Confirm {
            match self.view.borrow().two_way_condition(&self.deps.fs) {
                FolderCondition::Removed => {
                    order.wishes.founds = true;
                    order.answer = Some(UserAnswer::GoOn);
                }
                FolderCondition::Failed(FolderSyncError::NoRecord(_) | FolderSyncError::Differs { .. }) => {
                    order.may_begin = true
                }
                FolderCondition::Ahead => order.answer = Some(UserAnswer::GoOn),
                FolderCondition::Withholds(_) => order.answer = Some(UserAnswer::Send),
                FolderCondition::Unmerged(..) => order.wishes.replaces_heads = true,
                _ => order.answer = Some(UserAnswer::Delete),
            }
        }
        order
    }

    /// Returns a note for each chosen path that neither side has.
    async fn missing_choices(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for path in self.record.options.only.iter().map(|path| path.join("/")) {
            if !tokio::fs::try_exists(self.record.path().join(&path)).await.unwrap_or(true) {
                notes.push(format!("{} has no {path} so far", self.record.name));
            }
        }
        notes
    }

    /// Opens the folder with its record, and finishes what a crash has interrupted.
    pub(super) async fn open(&mut self, may_begin: bool) -> Result<SharedFolder> {
        let SyncRecord { name, options, .. } = self.record.clone();
        let path = self.record.path();
        let data_dir = self.deps.ingest.data_dir().map(ToOwned::to_owned);
        let filter = PathFilter::new(self.inbox.clone(), &options.only);
        let known_identity = self.record.private_identity;
        let is_resumed = self.record.is_saved();
        let loaded = self.loaded.take();
        let mut watcher = self.watcher.clone();
        let opened = unblock(move || {
            if may_begin {
                FolderDisk::create(&path)?;
            }
            let mut disk = FolderDisk::open(&path, data_dir.as_deref(), loaded.as_ref().map(|(_, known)| *known))?;
            lock(&filter.inbox.patterns).given = PatternList::given(&options.exclude, &path);
            let is_other = loaded.as_ref().is_some_and(|(record, _)| !record.is_current(&disk.private));
            if is_other {
                disk.probe_again()?;
            }
            let current = loaded.map(|(record, _)| record).filter(|_| !is_other);
            let must_scan = current.is_none();
            let record = match current.map_or_else(|| TwoWayRecord::load(&disk.private), Ok) {
                Ok(record) if composed(&record.name) == composed(&name) => record,
                Err(why) if !is_no_record(&why) => return Err(why),
                _ if may_begin => TwoWayRecord::new(&name),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            };
            if must_scan {
                watcher = FolderWatcher::new(&p2p_node_platform::canonicalize(&path)?, filter.inbox.clone()).into();
            }
            let mut settings = FolderSettingsFile::load(&disk.private)?;
            settings.set_options(&options, &path);
            let identity = disk.identity(&disk.private);
            let is_replaced = is_other || known_identity.is_some_and(|known| Some(known) != identity);
            let is_copy = !record.is_new() && (!is_resumed || is_replaced);
            let mut folder = OpenFolder {
                settings,
                disk: disk.into(),
                record,
                filter,
                watcher,
                must_scan,
                findings: RoundFindings::default(),
            };
            if must_scan {
                folder.recover()?;
            }
            Ok((folder, identity, is_copy))
        });
        let (mut folder, identity, is_copy) = opened.await.map_err(|why| match why.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory if may_begin => {
                FolderSyncError::NotFolder(self.record.path())
            }
            _ if is_no_record(&why) && !may_begin => FolderSyncError::NoRecord(self.record.path()),
            _ => why.into(),
        })?;
        // A copy may be partial, so the guard asks about any file that it lacks.
        self.record.deletions_wait |= is_copy;
        self.record.private_identity = identity;
        self.watcher = folder.watcher.clone();
        folder.must_scan |= self.must_scan;
        Ok(SharedFolder(Arc::new(Mutex::new(folder))))
    }

    /// Runs a round, shows its result, and plans the next.
    pub(super) async fn run_round(&mut self, order: &mut TwoWayOrder) -> Result<TwoWayOutcome> {
        let began = Instant::now();
        tracing::debug!(name = self.record.name, scans_all = order.changed.is_everything(), "a round begins");
        let is_first = self.record.version.is_none();
        let is_two_way = self.deps.fs.two_way_versions(&self.record.name).is_some();
        order.wishes.founds |= is_first && (!is_two_way || self.record.base.is_some());
        order.wishes.encrypts = self.record.options.encrypt;
        order.wishes.replicas = order.wishes.replicas.or(self.record.options.replicas.filter(|_| is_first));
        let outcome = match is_two_way || order.wishes.founds {
            true => self.round(order).await,
            false => Ok(TwoWayOutcome { is_ahead: true, ..TwoWayOutcome::default() }),
        };

        let now = Instant::now();
        if order.changed.is_everything() {
            self.scan_at = now + if outcome.is_ok() { pause_after_scan(now - began, &self.watcher) } else { MAX_PAUSE };
            self.earliest_scan_at = now + shortest_pause_after_scan(now - began);
        } else if self.watcher.failure().is_some() {
            self.scan_at = self.scan_at.min(self.earliest_scan_at);
        }
        let is_done = outcome.as_ref().is_ok_and(|outcome| !outcome.is_ahead && !outcome.has_more);
        if !is_done {
            self.revisit.merge(order.changed.clone());
        }
        if outcome.as_ref().is_ok_and(|outcome| outcome.receipt.is_some()) {
            self.rested_at = self.rested_at.max(now) + VERSION_INTERVAL;
        }
        if !self.postponed.is_empty() {
            self.inbox.report(self.postponed.keys().cloned());
        }
        let has_displaced = self.loaded.as_ref().is_some_and(|(record, _)| !record.displaced.is_empty());
        let pending = self.view.borrow().pending;
        self.retry_at = match &outcome {
            Ok(outcome) if outcome.has_more => Some(now),
            Ok(outcome)
                if is_done && !outcome.is_partial && !has_displaced && pending == 0 && self.revisit.is_empty() =>
            {
                self.retry_pause = MIN_STAY;
                None
            }
            _ => Some(self.retry_at.into_iter().fold(now + self.retry_pause, Instant::min)),
        };
        let mut condition = match &outcome {
            Err(FolderSyncError::Tree(FsError::Changed(_) | FsError::Publish(PublishError::Outdated(_)))) => {
                FolderCondition::Saving
            }
            Err(why) => FolderCondition::Failed(why.clone()),
            Ok(outcome) if outcome.is_ahead => FolderCondition::Ahead,
            Ok(_) if self.record.deletions_wait && self.vanished > 0 => FolderCondition::DeletionsWait(self.vanished),
            Ok(_) if pending > self.view.borrow().skipped.len() as u64 || !is_done => FolderCondition::Saving,
            Ok(_) => FolderCondition::InStep,
        };
        if let (FolderCondition::Saving | FolderCondition::InStep, Some(withheld)) = (&condition, &self.withheld) {
            condition = FolderCondition::Withholds(withheld.clone());
        }
        tracing::debug!(took = ?now - began, pending, ?condition, "the round is over");
        self.view.send_modify(|view| view.show(condition, self.watcher.failure()));
        outcome
    }

    async fn round(&mut self, order: &TwoWayOrder) -> Result<TwoWayOutcome> {
        let snapshot = match self.name.snapshot(&order.wishes).await {
            Ok(snapshot) => snapshot,
            Err(why) => return Err(self.deps.explain(why.into())),
        };
        tracing::debug!(is_partial = snapshot.is_partial, "merged the versions");
        self.view.send_modify(|view| view.unmerged.clone_from(&snapshot.unmerged));
        let folder = self.open(order.may_begin).await?;
        if order.changed.is_empty() && !lock(&folder.0).must_scan {
            lock(&folder.0).findings.skipped = self.unread.clone();
        }
        let outcome = TwoWayRound { worker: self, folder: &folder, order, snapshot }.run().await;
        // After an error of the disk, only the file and the disk can tell how far a step has come.
        let is_sound = !matches!(outcome, Err(FolderSyncError::Disk(_)));
        let closed = folder.with(move |folder| {
            if folder.record.is_new() {
                folder.disk.remove_private();
            } else if is_sound {
                folder.flush(HashSet::new())?;
            }
            Ok((
                mem::take(&mut folder.record),
                folder.disk.abilities,
                mem::take(&mut folder.findings),
                folder.must_scan,
            ))
        });
        let (record, abilities, findings, must_scan) = closed.await?;
        if !order.changed.is_empty() || findings.unsent > 0 {
            self.unsent = findings.unsent;
        }
        if findings.has_changed_link {
            self.scan_at = self.scan_at.min(self.earliest_scan_at);
        }
        if findings.has_displaced {
            self.retry_pause = MIN_STAY;
        }
        let mut skipped = SkippedList::default();
        for (path, reason) in findings.skipped {
            skipped.push(self.record.path().join(path.join("/")).to_string_lossy().into_owned(), reason);
        }
        self.view.send_modify(|view| {
            view.skipped = skipped.entries.into();
            view.takes_all_names = abilities.names.is_unrestricted();
            view.pending = self.unsent + findings.unwritten;
            view.conflicts = record.directories.values().map(|noted| noted.conflicts).sum();
        });
        self.revisit.merge(findings.revisit);
        self.must_scan = must_scan;
        self.loaded = (is_sound && !record.is_new()).then_some((record, abilities));

        let outcome = outcome.map_err(|why| self.deps.explain(why))?;
        if let Some(versions) = self.deps.fs.two_way_versions(&self.record.name) {
            self.record.version = Some(versions.current().version);
            self.record.time_milliseconds = versions.current().time_milliseconds;
            if !outcome.has_more && versions.current().chunks.abs_diff(self.warm_chunks) >= WARM_UP_CHUNKS {
                self.warm_chunks = versions.current().chunks;
                self.name.warm_up();
            }
        }
        self.save().await?;
        Ok(outcome)
    }

    /// Saves the options. From the first call on, the folder is resumed after a restart.
    pub(super) async fn save(&mut self) -> Result<()> {
        self.record.sequence = 1;
        self.record.save(&self.deps.store).await?;
        self.view.send_modify(|view| view.record = self.record.clone());
        Ok(())
    }
}

fn is_no_record(why: &io::Error) -> bool {
    matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData)
}

/// Waits until `name` may have a new version. Cancel-safe.
async fn next_version(changes: &mut broadcast::Receiver<LiveChange>, name: &str) {
    loop {
        match changes.recv().await {
            Ok(LiveChange::Added(version)) if version.name.as_ref().is_some_and(|other| composed(other) == name) => {
                return;
            }
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
