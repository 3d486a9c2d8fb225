//! Re-evaluates the verdict whenever something changes, and updates this machine's status report and the alerts. Each
//! evaluation is called a *review*. It causes network traffic only if the facts require a replica count.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use p2p_node_cluster::{
    copies::copy_check::{CopyFindings, WantedCopies, WantedRevision},
    names::catalogue::VersionArrivals,
};
use p2p_node_content::archive::ArchiveService;
use p2p_node_net::PeerTable;
use p2p_node_util::{
    rest::REST_INTERVAL,
    worker::{NextRound, RoundOutcome, Worker, WorkerPlan},
};
use p2p_protocol::{
    evidence::{Coverage, Horizon},
    member_list::Departure,
    token_bucket::TokenBucket,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    Monitor, PeerReport, PeerReportDates,
    alerts::{AlertTimes, Trouble},
    archives::{self, ArchiveWatch},
    backups::{self, backup_lines, own_backup_statuses},
    horizon::present,
    peer_reports::MAX_REPORT_ROWS,
    sites::SiteWatch,
};
use crate::{
    calendar::{DAY, WEEK},
    health::verdict::{Act, Facts, Finding, FindingKind, Patience, Verdict, Voice, judge, sentence},
    messages::listed,
    node::{LocalNode, WeakNode},
    report::{Alert, AlertChange, AlertEvent, BackupLine, DiskState, MachineFolder, SafetyLevel, SyncState},
};

pub(super) const WORKER: &str = "monitor";
/// The time after which the review worker counts as hung, and its last result is no longer trusted. Every wait within a
/// review normally ends within seconds.
const HANG_LIMIT: Duration = Duration::from_mins(2);
/// How often the [`VitalSigns`] are read, and the longest time between two reviews.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(3);
const REVIEW_INTERVAL: Duration = Duration::from_mins(10);
/// Catalogue reads shorter than this are not throttled. Even a tiny catalogue can take this long to read while a write
/// is being synced to disk.
const FREE_READING: Duration = Duration::from_millis(20);
/// The delay of alerts with brief patience, long enough to cover the first retries of a failed write. It is capped at
/// the repair delay.
const BRIEF: Duration = Duration::from_secs(15);
/// The time allowed for finding the other machines after a start or a sleep. It is capped at the repair delay.
const SETTLE: Duration = Duration::from_secs(10);
/// The machine is assumed to have slept if the wall clock has advanced this many seconds more than the monotonic clock.
const MIN_SLEEP: u64 = 60;
/// Rate limit for status reports whose problems are unchanged: a burst of `ROUTINE_BURST` reports, then one every
/// `ROUTINE_SECONDS`.
const ROUTINE_BURST: u32 = 20;
const ROUTINE_SECONDS: u32 = 60;
/// Replaces `ROUTINE_SECONDS` on an archive, a machine that writes a backup, and in a network with sites, where status
/// reports must promptly reflect each save and each backup run.
const PRESSING_SECONDS: u32 = 10;
/// Size of a network beyond which sites do not make reports pressing, because every machine tells every other.
const MAX_PRESSING_MACHINES: usize = 24;
/// The maximum length of an alert's summary or details. A message contains both, and ntfy accepts at most 4,096 bytes.
const MAX_LINE_CHARS: usize = 400;

/// The result of the last review, as used by the heartbeat and the metrics.
#[derive(Default, Debug)]
pub(super) struct ReviewOutcome {
    is_well: bool,
    /// When a poll of the vital signs last confirmed that this result is still valid.
    confirmed_at: Option<Instant>,
    /// The level of each finding, by its summary.
    pub(super) levels: BTreeMap<String, SafetyLevel>,
}

impl ReviewOutcome {
    pub(super) fn is_well_now(&self) -> bool {
        self.is_well && self.confirmed_at.is_some_and(|at| at.elapsed() < HANG_LIMIT)
    }
}

/// Indicators that take only microseconds to read, and that change when the verdict is likely to change. A change
/// triggers a review.
#[derive(PartialEq)]
struct VitalSigns {
    folders: u64,
    catalogue: WantedRevision,
    disk: DiskState,
    is_full: bool,
    is_draining: bool,
    has_duplicate: bool,
    stuck_names: usize,
    stalled_workers: usize,
    missing_chunks: usize,
    notices: usize,
    unreadable_records: usize,
    pins: u64,
    is_filling_archive: bool,
    backups: Vec<BackupLine>,
    /// For each friend, when the connection was lost, and when much of the backup was deleted.
    friends: Vec<[Option<String>; 2]>,
    view: u64,
    neighbours: BTreeSet<String>,
}

impl VitalSigns {
    fn of(node: &LocalNode) -> Self {
        let services = node.services();
        let neighbours = node.monitor().record().sites.own.neighbours.clone();
        Self {
            neighbours,
            view: services.repair.health().view_version,
            folders: services.sync.revision(),
            catalogue: services.copy_check.wanted_revision(),
            disk: services.store.disk().state,
            is_full: services.store.usage().full || services.repair.health().is_full,
            is_draining: services.repair.is_draining(),
            has_duplicate: node.copies().has_duplicate(),
            stuck_names: services.fs.writer().unpublished().stuck.len(),
            stalled_workers: node.status().stalled_workers().len(),
            missing_chunks: services.repair.health().missing,
            notices: services.fs.notices().len() + usize::from(node.lock_out_notice().is_some()),
            unreadable_records: services.store.unreadable().list().iter().map(|group| group.count).sum(),
            pins: services.repair.pin_changes(),
            is_filling_archive: services.archive.as_ref().is_some_and(ArchiveService::is_filling),
            backups: backup_lines(node).into_iter().map(|line| BackupLine { progress: None, ..line }).collect(),
            friends: node.friends().known().into_iter().map(|line| [line.apart_since, line.mass_deletion]).collect(),
        }
    }
}

struct Reviewer {
    node: WeakNode,
    news: watch::Receiver<()>,
    member_list: watch::Receiver<()>,
    peers: watch::Receiver<Arc<PeerTable>>,
    /// The vital signs from the last poll that completed.
    signs: Option<VitalSigns>,
    polled_at: Instant,
    /// The time of the poll before the one at `polled_at`, in Unix seconds.
    last_look: Option<u64>,
    woke_at: Instant,
    /// The result of the last catalogue read, the catalogue's revision at that read, and the earliest time for the next
    /// read.
    wanted: Option<(WantedCopies, WantedRevision, Instant)>,
    arrivals: Arc<VersionArrivals>,
    archives: ArchiveWatch,
    sites: SiteWatch,
    routine: TokenBucket,
    review_at: Instant,
    saved_at: Option<Instant>,
}

/// Builds this machine's first status report, and starts the review worker.
pub(super) fn start(node: &LocalNode) {
    let now = Instant::now();
    let routine = TokenBucket::new(now.into_std(), ROUTINE_BURST * ROUTINE_SECONDS, 1);
    let mut reviewer = Reviewer {
        node: node.downgrade(),
        news: node.monitor().news.subscribe(),
        peers: node.services().network.peers(),
        signs: None,
        polled_at: now,
        last_look: None,
        woke_at: now,
        member_list: node.monitor().member_list.changes(),
        wanted: None,
        arrivals: node.services().catalogue.arrivals(),
        archives: ArchiveWatch::start(node),
        sites: SiteWatch::start(node),
        routine,
        review_at: now,
        saved_at: None,
    };
    reviewer.note_time(node.monitor());
    let facts = node.status().facts(None);
    reviewer.update_dates(node, &facts);
    reviewer.update_report(node, &facts, &judge(&facts, Voice::Label));
    let plan = WorkerPlan { first: NextRound::After(POLL_INTERVAL), hang_limit: HANG_LIMIT, ..WorkerPlan::new(WORKER) };
    node.tasks().drive(plan, reviewer);
    super::watchdog::start(node, facts.status.machines[0].clone());
}

/// Returns once the disk is reported as failing and not writable.
async fn until_unwritable(node: &LocalNode) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let disk = node.services().store.last_disk_status();
        if disk.state == DiskState::Failing && !disk.writable {
            return;
        }
    }
}

/// Sends a one-off message about the monitored machines that have left the network. No alert is opened, because the
/// user has nothing to do.
fn report_departures(node: &LocalNode) {
    let monitor = node.monitor();
    let notes = monitor.current_record().others.take_departures(&monitor.member_list.lock());
    for (departure, how) in [(Departure::Drained, "drain"), (Departure::Forgotten, "network forget")] {
        let machines = notes.iter().filter(|note| note.departure == departure);
        let names = Vec::from_iter(machines.map(|note| node.services().locate.display_name(&note.machine)));
        let Some(label) = names.first().map(|name| plain(name)) else { continue };
        let message = plain(&format!("{} left the network (`p2p-node {how}`).", listed(names)));
        tracing::info!("{message}");
        let alert = Alert { kind: "left".into(), label, message };
        monitor.record().alerts.queue(&AlertEvent { event: AlertChange::Raised, alert });
        monitor.queues_changed.send_replace(());
        monitor.save_soon();
    }
}

fn report_folders(facts: &Facts) -> Vec<MachineFolder> {
    // Omit the timestamp. For a complete folder it advances constantly, which would make every status report look new.
    let undated = |folder: &MachineFolder| MachineFolder { complete_as_of: None, ..folder.clone() };
    facts.status.machines[0].folders.iter().take(MAX_REPORT_ROWS).map(undated).collect()
}

fn report_unsaved(facts: &Facts) -> Vec<String> {
    let names = BTreeSet::from_iter(facts.gaps.iter().map(|gap| &gap.name));
    names.into_iter().take(MAX_REPORT_ROWS).cloned().collect()
}

/// Updates the folder states in this machine's status report without waiting for the next review. Returns whether the
/// report changed.
pub(crate) fn refresh_own_report(node: &LocalNode) -> bool {
    let facts = node.status().facts(None);
    let own = &mut node.monitor().record().own;
    let mut peer_report =
        PeerReport { folders: report_folders(&facts), unsaved: report_unsaved(&facts), ..own.clone() };
    peer_report.shorten();
    let is_new = peer_report != *own;
    peer_report.sequence = peer_report.sequence.saturating_add(is_new.into());
    *own = peer_report;
    is_new
}

/// Sends the peers a status report with the current folder states. The folders determine whether peers alert on this
/// machine's absence, and it may be switched off a moment later.
pub(crate) async fn tell_folders(node: &LocalNode) {
    refresh_own_report(node);
    super::exchange::tell_all(node).await;
}

impl Worker for Reviewer {
    async fn round(&mut self) -> RoundOutcome {
        let Some(node) = self.node.upgrade() else { return Ok(NextRound::Never) };
        self.note_time(node.monitor());
        self.note_arrivals(&node);
        let unsaved = present(&node).horizon;
        self.archives.poll(&node);
        self.sites.poll(&node);
        let has_news = self.news.borrow_and_update().has_changed()
            | self.peers.borrow_and_update().has_changed()
            | self.member_list.borrow_and_update().has_changed();
        let signs = Some(VitalSigns::of(&node));
        // Take the old signs out, so that if the review panics, the next poll repeats it instead of assuming that it
        // succeeded.
        let has_changed = self.signs.take() != signs;
        if has_news || has_changed || self.review_at <= Instant::now() {
            let is_unsaved = self.review(&node).await;
            if has_news || is_unsaved || self.saved_at.is_none_or(|at| at.elapsed() >= REST_INTERVAL) {
                self.saved_at = Some(Instant::now());
                node.monitor().save_soon();
            }
        }
        // This comes last, because the round may have renewed a holder's evidence.
        self.note_missed(&node, &unsaved);
        node.backups().service.note_missed(&unsaved);
        self.signs = signs;
        node.monitor().reviewed.send_modify(|outcome| outcome.confirmed_at = Some(Instant::now()));
        Ok(NextRound::After(POLL_INTERVAL))
    }
}

impl Reviewer {
    fn note_time(&mut self, monitor: &Monitor) {
        let now = monitor.now();
        let mut record = monitor.record();
        let before = std::mem::replace(&mut record.awake, now);
        if now > before + self.polled_at.elapsed().as_secs() + MIN_SLEEP {
            self.woke_at = Instant::now();
            self.review_at = Instant::now();
        }
        self.polled_at = Instant::now();
        // Skip the first poll. The gap before it is the time between two runs, which was already recorded when the
        // record was loaded.
        let last_look = self.last_look.replace(before);
        if last_look.is_some() && record.note_absence(before, now) {
            self.review_at = Instant::now();
        }
    }

    /// Notes the versions that have arrived since the last round. This machine's backups follow them on their own,
    /// because a run may begin between two rounds.
    fn note_arrivals(&mut self, node: &LocalNode) {
        let arrived = self.arrivals.take();
        self.note_missed(node, &arrived);
        // A version arrives only once, so a restart must not bring the later dates back.
        if arrived.oldest(&Coverage::All).is_some_and(|saved_at| self.last_look.is_none_or(|at| saved_at < at)) {
            node.monitor().save_soon();
        }
    }

    /// Ensures that the evidence gathered so far is never dated after a save in `horizon`.
    fn note_missed(&mut self, node: &LocalNode, horizon: &Horizon) {
        self.sites.note_missed(&mut node.monitor().record(), horizon);
        archives::note_missed(node, horizon);
        backups::note_missed(node, horizon);
    }

    fn review_within(&mut self, wait: Duration) {
        self.review_at = self.review_at.min(Instant::now() + wait);
    }

    /// Runs one review, and returns whether the record has changed and needs saving.
    async fn review(&mut self, node: &LocalNode) -> bool {
        self.review_at = Instant::now() + REVIEW_INTERVAL;
        let monitor = node.monitor();
        report_departures(node);
        let mut check = None;
        let reading = async {
            if let Some(wait) = self.archives.review(node).await {
                self.review_within(wait);
            }
            if let Some(wait) = self.sites.review(node).await {
                self.review_within(wait);
            }
            check = self.local_findings(node).await;
        };
        // Reading the catalogue waits for its pending writes, which a failing disk may never finish.
        tokio::select! {
            biased;
            () = reading => {}
            () = until_unwritable(node) => {}
        }
        let facts = node.status().counted_facts(check, Instant::now() + POLL_INTERVAL).await;
        let absent = facts.status.machines.iter().filter(|machine| !machine.connected);
        monitor.record().alerts.dismissed.retain(|key| absent.clone().any(|machine| key.starts_with(&machine.peer_id)));
        if facts.status.machines.len() < node.members().len() {
            // A member is not listed while it is being dialled for the first time, so review again soon.
            self.review_within(BRIEF);
        }

        let verdict = judge(&facts, Voice::Label);
        let mut is_unsaved = self.update_dates(node, &facts);
        is_unsaved |= self.update_report(node, &facts, &verdict);
        is_unsaved |= self.update_alerts(monitor, &facts, &verdict);
        monitor.dismissals_due.send_replace(());
        let levels: BTreeMap<_, _> =
            verdict.findings().map(|of| (of.report.summary.clone(), of.report.level)).collect();
        let is_critical = levels.values().any(|level| *level == SafetyLevel::Critical);
        let is_well = facts.check.is_some() && !is_critical && monitor.open_alerts().is_empty();
        monitor.reviewed.send_replace(ReviewOutcome { is_well, confirmed_at: Some(Instant::now()), levels });

        // Review again soon in these cases, because they can change without any change in the vital signs.
        let is_checked = facts.check.as_ref().is_some_and(CopyFindings::is_conclusive);
        let has_problems = !monitor.record().own.problems.is_empty();
        if !is_checked || has_problems || facts.status.replication.missing > 0 {
            self.review_within((2 * BRIEF).min(monitor.repair_delay));
        }
        is_unsaved
    }

    /// Updates the timestamps of folders and pins. Returns whether the record has changed in a way that the status
    /// report may not show.
    fn update_dates(&self, node: &LocalNode, facts: &Facts) -> bool {
        // Keep the existing timestamps if the pins cannot be read, as on a failing disk.
        let Ok(pins) = node.services().pin.list_all() else { return false };
        let now = node.monitor().now();
        node.monitor().record().update_dates(facts, &pins, self.last_look.unwrap_or(now), now)
    }

    async fn local_findings(&mut self, node: &LocalNode) -> Option<CopyFindings> {
        let services = node.services();
        let began = Instant::now();
        let catalogue = services.copy_check.wanted_revision();
        if self.wanted.as_ref().is_none_or(|(_, read, not_before)| *read != catalogue && *not_before <= began) {
            let wanted = services.copy_check.wanted_copies().await?;
            // Space the reads out so that a large catalogue uses about a thousandth of the elapsed time.
            self.wanted = Some((wanted, catalogue, began + 1000 * began.elapsed().saturating_sub(FREE_READING)));
        }
        if let Some((_, read, not_before)) = &self.wanted
            && *read != catalogue
        {
            self.review_at = self.review_at.min(*not_before);
        }
        timeout(POLL_INTERVAL, services.copy_check.local_findings(self.wanted.clone()?.0)).await.ok()?
    }

    /// Rebuilds this machine's status report, and returns whether it has changed in a way that must be saved.
    fn update_report(&mut self, node: &LocalNode, facts: &Facts, verdict: &Verdict) -> bool {
        let monitor = node.monitor();
        let now = monitor.now();
        let status = &facts.status;

        let backups = own_backup_statuses(node);
        let nearby_origin = node.nearby_origin();
        let is_watched_site = node.services().locate.has_other_site() && status.machines.len() <= MAX_PRESSING_MACHINES;
        let is_pressing = node.services().archive.is_some() || !backups.is_empty() || is_watched_site;
        let mut record = monitor.record();
        let erasure = node.fs().history().overwrites().borrow().asked;
        // A request from the far future would outrank all later ones. In an open network, anyone could send one.
        let requests = record.others.peer_reports().filter_map(|(_, other)| other.erasure);
        if let Some(asked) = requests.filter(|asked| (erasure + 1..now + 52 * WEEK).contains(asked)).max()
            && node.fs().names().shares_names()
        {
            let fs = node.fs().clone();
            let request = p2p_node_vfs::OverwriteProgress { asked, ..Default::default() };
            drop(node.tasks().task(async move { fs.history().advance_overwrites(request).await }));
        }
        let mut peer_report = PeerReport {
            sequence: record.own.sequence.saturating_add(1).max(now),
            label: status.label.clone().unwrap_or_default(),
            version: status.version.clone(),
            role: status.role,
            stores: node.services().store.takes_copies() && !status.draining,
            lacks_room: node.services().repair.health().is_full,
            sleeps: monitor.place.has_battery || matches!(record.wakings[..], [first, _] if now < first + 2 * WEEK),
            capacity: status.capacity,
            free_bytes: node.services().store.usage().free_bytes,
            disk: status.disk.clone().unwrap_or_default(),
            folders: report_folders(facts),
            unsaved: report_unsaved(facts),
            problems: report_problems(facts, verdict, &record.own.problems),
            dates: PeerReportDates { backups, ..record.dates() },
            computer: monitor.place.location.computer.map(|computer| computer.to_string()),
            site: record.sites.own.clone(),
            trash_seconds: node.services().trash_period.as_secs(),
            share_origin: node.shares().origin(),
            nearby_origin,
            seen: record.own.seen.clone(),
            erasure: Some(erasure).filter(|asked| *asked > 0),
        };
        peer_report.shorten();
        if !differs(&record.own, &peer_report) {
            return false;
        }
        let seconds = if is_pressing { PRESSING_SECONDS } else { ROUTINE_SECONDS };
        if peer_report.problems == record.own.problems && !self.routine.try_take(Instant::now().into_std(), seconds) {
            self.review_within(Duration::from_secs(seconds.into()));
            return false;
        }
        let is_unsaved = record.own.differs_beyond_space(&peer_report);
        record.own = peer_report;
        monitor.report_changed.send_replace(());
        is_unsaved
    }

    /// Raises and clears alerts according to `verdict`, and returns whether the record has changed.
    fn update_alerts(&mut self, monitor: &Monitor, facts: &Facts, verdict: &Verdict) -> bool {
        let now = monitor.now();
        let settling = SETTLE.min(monitor.repair_delay).saturating_sub(self.woke_at.elapsed());
        let times =
            AlertTimes { now, settled: now + settling.as_secs(), calm: BRIEF.min(monitor.repair_delay).as_secs() };
        let troubles = troubles(verdict.for_alerts(), &facts.status.machines[0].name(), monitor.repair_delay);
        let update =
            monitor.record().alerts.update(troubles, &syncing_folders(facts), |key| verdict.is_undecided(key), times);
        if let Some(due) = update.due {
            self.review_within(Duration::from_secs(due - now).min(REVIEW_INTERVAL));
        }
        for event in &update.events {
            tracing::debug!(?event, "an alert has changed");
            monitor.queues_changed.send_replace(());
        }
        update.is_unsaved
    }
}

/// Returns the problems for the status report, one per alert key, the most serious first. A problem in `earlier` is
/// kept while the verdict on it is undecided.
fn report_problems(facts: &Facts, verdict: &Verdict, earlier: &[Finding]) -> Vec<Finding> {
    let undecided = earlier.iter().filter(|problem| problem.key().is_some_and(|key| verdict.is_undecided(&key)));
    let mut by_key = BTreeMap::new();
    for problem in verdict.for_report().chain(undecided) {
        by_key.entry(problem.key()).or_insert_with(|| problem.on_report());
    }
    let mut problems = Vec::from_iter(by_key.into_values());
    problems.sort_by_key(|problem| Reverse(problem.report.level));
    if problems.len() > MAX_REPORT_ROWS {
        let this = &facts.status.machines[0];
        let more = problems.split_off(MAX_REPORT_ROWS - 1).len();
        let summary = format!("{} has {more} more problems", this.name());
        let rest = Finding::new(FindingKind::MoreProblems, SafetyLevel::Warning, summary).remedy(Act::inspect(
            this,
            "status --all",
            &[],
            "them",
        ));
        problems.push(rest.alarm(Some(this), "more", Patience::RepairDelay).on_report());
    }
    problems
}

/// Returns whether `new` differs enough from `old` to be sent. Free space changes constantly, so changes of up to 1% of
/// the capacity are ignored.
fn differs(old: &PeerReport, new: &PeerReport) -> bool {
    let settle = |old: u64, new: u64, of: u64| if old.abs_diff(new) <= of / 100 { old } else { new };
    let mut new = PeerReport { sequence: old.sequence, ..new.clone() };
    new.free_bytes = settle(old.free_bytes, new.free_bytes, new.capacity);
    new.capacity = settle(old.capacity, new.capacity, new.capacity);
    new.disk.free_bytes = settle(old.disk.free_bytes, new.disk.free_bytes, new.disk.total_bytes);
    new.disk.total_bytes = settle(old.disk.total_bytes, new.disk.total_bytes, new.disk.total_bytes);
    if let Some(before) = old.dates.archive
        && let Some(archive) = &mut new.dates.archive
        && archive.catalogue.is_some()
        && (archive.catalogue, archive.complete_at.is_some()) == (before.catalogue, before.complete_at.is_some())
    {
        archive.complete_at = before.complete_at;
    }
    *old != new
}

/// Converts findings into problems, indexed by alert key. If several findings have the same key, the first is used.
pub(super) fn troubles<'a>(
    findings: impl Iterator<Item = &'a Finding>,
    own_label: &str,
    repair_delay: Duration,
) -> BTreeMap<String, Trouble> {
    let mut troubles = BTreeMap::new();
    for finding in findings {
        if let Some(alarm) = &finding.alarm
            && let Some(key) = finding.key()
        {
            let patience = match alarm.patience {
                Patience::Brief => Some(BRIEF.min(repair_delay).as_secs()),
                Patience::RepairDelay => Some(repair_delay.as_secs()),
                Patience::Day => Some(DAY),
                Patience::Endless => None,
            };
            let label = if alarm.peer.is_empty() { own_label } else { &alarm.label };
            let summary = sentence(&plain(&finding.report.summary));
            // Omit the notes of a finding about one machine, because they name files that may be encrypted. Notes about
            // the whole network name only folders.
            let notes = if alarm.peer.is_empty() { &finding.report.notes[..] } else { &[] };
            let details = whole_sentences([notes, &finding.report.advice].concat());
            let message = format!("{summary} {}", plain(&details)).trim_end().to_owned();
            let alert = Alert { kind: plain(&alarm.kind), label: plain(label), message };
            // The message that clears a folder's alert must not repeat its question.
            let summary = if finding.kind == FindingKind::FolderAsks {
                plain(&format!("{} on {label} needs attention.", alarm.subject))
            } else {
                summary
            };
            troubles.entry(key).or_insert(Trouble { alert, summary, patience });
        }
    }
    troubles
}

/// Returns a "syncing again" message for each folder that is known to be syncing, indexed by its alert key. Other
/// folders get none, because the alert also clears when a folder is paused or stopped, or its machine is locked out.
fn syncing_folders(facts: &Facts) -> BTreeMap<String, String> {
    let mut news = BTreeMap::new();
    for machine in facts.status.machines.iter().filter(|machine| machine.connected) {
        for MachineFolder { name, state, .. } in &machine.folders {
            if matches!(state, SyncState::InStep | SyncState::Saving) {
                let words = format!("{name} on {} is syncing again.", machine.name());
                news.insert(format!("{}/folder/{name}", machine.peer_id), plain(&words));
            }
        }
    }
    news
}

/// Joins as many whole sentences as fit in `MAX_LINE_CHARS`. Advice cut off in mid-sentence could recommend a command
/// without the warning about what it destroys.
fn whole_sentences(mut sentences: Vec<String>) -> String {
    let mut text = sentences.join(" ");
    while text.chars().count() > MAX_LINE_CHARS {
        sentences.pop();
        text = format!("{} For details, run `p2p-node status --all`.", sentences.join(" ")).trim_start().to_owned();
    }
    text
}

/// Turns text that may contain user-chosen names into one short line, by replacing invisible characters and truncating
/// it.
fn plain(text: &str) -> String {
    let chars = p2p_protocol::label::classify_chars(text);
    chars.map(|(c, is_visible)| if is_visible { c } else { char::REPLACEMENT_CHARACTER }).take(MAX_LINE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_has_no_half_of_a_remedy() {
        let long = format!("Run it, which drops {}.", "a".repeat(MAX_LINE_CHARS));
        assert_eq!(
            whole_sentences(vec!["Restart it.".into(), long]),
            "Restart it. For details, run `p2p-node status --all`."
        );
    }
}
