//! Takes the verdict whenever something has changed, and updates the own card and the alerts.
//! It causes traffic only if the facts ask for a census.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use p2p_node_cluster::copies::copy_check::{CopyFindings, WantedCopies, WantedRevision};
use p2p_node_content::archive::ArchiveService;
use p2p_node_net::PeerTable;
use p2p_node_platform::machine::{self, has_battery};
use p2p_node_util::{
    rest::REST_INTERVAL,
    worker::{NextRound, RoundOutcome, Worker, WorkerPlan},
};
use p2p_protocol::{member_list::Departure, token_bucket::TokenBucket};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    Monitor, PeerReport, PeerReportDates,
    alerts::{AlertTimes, Trouble},
    archives::ArchiveWatch,
    backups::{backup_lines, own_backup_statuses},
    peer_reports::MAX_REPORT_ROWS,
};
use crate::{
    calendar::{DAY, WEEK},
    health::verdict::{Act, Facts, Finding, FindingKind, Patience, Verdict, Voice, judge, sentence},
    messages::listed,
    node::{LocalNode, WeakNode},
    report::{Alert, AlertChange, AlertEvent, BackupLine, DiskState, MachineFolder, SafetyLevel, SyncState},
};

pub(super) const WORKER: &str = "monitor";
/// Every wait in a review ends within seconds. After this time, the last one is no evidence any more.
const HANG_LIMIT: Duration = Duration::from_secs(120);
/// How often the [`VitalSigns`] are read, and the longest time between two reviews.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(3);
const REVIEW_INTERVAL: Duration = Duration::from_secs(600);
/// Even a tiny catalogue can take this long to read, if a write is being synced.
const FREE_READING: Duration = Duration::from_millis(20);
/// Outlasts the first retries of a failed write. A shorter repair delay shortens it.
const BRIEF: Duration = Duration::from_secs(15);
/// The time for finding the other machines after a start or a sleep. A shorter repair delay shortens it.
const SETTLE: Duration = Duration::from_secs(10);
/// The machine has slept if the date has gained so many seconds on the monotonic clock.
const MIN_SLEEP: u64 = 60;
/// Cards without a new problem are sent in a burst of so many, and then one in so many seconds.
const ROUTINE_BURST: u32 = 20;
const ROUTINE_SECONDS: u32 = 60;
/// The same for an archive and the writer of a backup, whose cards must follow each save and each run.
const PRESSING_SECONDS: u32 = 10;
/// A message has two such lines, and ntfy takes no more than 4,096 bytes.
const MAX_LINE_CHARS: usize = 400;

/// What the heartbeat and the metrics show of the last review.
#[derive(Default, Debug)]
pub(super) struct ReviewOutcome {
    is_well: bool,
    /// When the vital signs last showed that it still holds.
    confirmed_at: Option<Instant>,
    /// The level of each finding, by its summary.
    pub(super) levels: BTreeMap<String, SafetyLevel>,
}

impl ReviewOutcome {
    pub(super) fn is_well_now(&self) -> bool {
        self.is_well && self.confirmed_at.is_some_and(|at| at.elapsed() < HANG_LIMIT)
    }
}

/// What takes microseconds to read, and changes when the verdict is likely to.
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
}

impl VitalSigns {
    fn of(node: &LocalNode) -> Self {
        let services = node.services();
        Self {
            folders: services.sync.revision(),
            catalogue: services.copy_check.wanted_revision(),
            disk: services.store.disk().state,
            is_full: services.store.usage().full || services.repair.health().is_full,
            is_draining: services.repair.is_draining(),
            has_duplicate: node.copies().has_duplicate(),
            stuck_names: services.fs.unpublished().stuck.len(),
            stalled_workers: node.status().stalled_workers().len(),
            missing_chunks: services.repair.health().missing,
            notices: services.fs.notices().len() + usize::from(node.lock_out_notice().is_some()),
            unreadable_records: services.store.unreadable().list().iter().map(|group| group.count).sum(),
            pins: services.repair.pin_changes(),
            is_filling_archive: services.archive.as_ref().is_some_and(ArchiveService::is_filling),
            backups: backup_lines(node).into_iter().map(|line| BackupLine { progress: None, ..line }).collect(),
        }
    }
}

struct Reviewer {
    node: WeakNode,
    news: watch::Receiver<()>,
    member_list: watch::Receiver<()>,
    peers: watch::Receiver<Arc<PeerTable>>,
    /// Those of the last poll that came to its end.
    signs: Option<VitalSigns>,
    has_battery: bool,
    computer: Option<String>,
    polled_at: Instant,
    /// The date of the poll before that one.
    last_look: Option<u64>,
    woke_at: Instant,
    /// The last reading of the catalogue, its revision then, and the earliest time for the next.
    wanted: Option<(WantedCopies, WantedRevision, Instant)>,
    archives: ArchiveWatch,
    routine: TokenBucket,
    review_at: Instant,
    saved_at: Option<Instant>,
}

/// Writes the first card, and starts the reviews.
pub(super) fn start(node: &LocalNode) {
    let now = Instant::now();
    let routine = TokenBucket::new(now.into_std(), ROUTINE_BURST * ROUTINE_SECONDS, 1);
    let mut reviewer = Reviewer {
        node: node.downgrade(),
        news: node.monitor().news.subscribe(),
        peers: node.services().network.peers(),
        signs: None,
        has_battery: has_battery(),
        computer: computer(node.network_id()),
        polled_at: now,
        last_look: None,
        woke_at: now,
        member_list: node.monitor().member_list.changes(),
        wanted: None,
        archives: ArchiveWatch::start(node),
        routine,
        review_at: now,
        saved_at: None,
    };
    reviewer.note_time(node.monitor());
    name_sleepers(node);
    let facts = node.status().facts(None);
    reviewer.update_dates(node, &facts);
    reviewer.update_report(node, &facts, &judge(&facts, Voice::Label));
    let plan = WorkerPlan { first: NextRound::After(POLL_INTERVAL), hang_limit: HANG_LIMIT, ..WorkerPlan::new(WORKER) };
    node.tasks().drive(plan, reviewer);
    super::watchdog::start(node, facts.status.machines[0].clone());
}

/// Returns once the disk has been seen to fail and to take no writes.
async fn until_unwritable(node: &LocalNode) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let disk = node.services().store.last_disk_status();
        if disk.state == DiskState::Failing && !disk.writable {
            return;
        }
    }
}

/// Tells the repair which machines it waits longer for.
fn name_sleepers(node: &LocalNode) {
    let mut sleepers = node.monitor().record().others.sleepers(node.monitor().now());
    sleepers.retain(|peer, _| node.monitor().member_list.lock().stores(peer));
    node.services().repair.set_sleepers(sleepers);
}

/// Sends one message about the watched machines that have left. It opens no alert, since nothing is left to do.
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
    // The date of a complete folder moves all the time, and would make each card a new one.
    let undated = |folder: &MachineFolder| MachineFolder { complete_as_of: None, ..folder.clone() };
    facts.status.machines[0].folders.iter().take(MAX_REPORT_ROWS).map(undated).collect()
}

fn report_unsaved(facts: &Facts) -> Option<Vec<String>> {
    let names = BTreeSet::from_iter(facts.gaps.iter().map(|gap| &gap.name));
    Some(names.into_iter().take(MAX_REPORT_ROWS).cloned().collect())
}

/// Puts the present folders on the own card, ahead of the next review. Returns whether that has changed it.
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

/// Gives the peers a card with the present folders. They decide whether a machine that has left is missed, and it may
/// be off a moment later.
pub(crate) async fn tell_folders(node: &LocalNode) {
    refresh_own_report(node);
    super::exchange::tell_all(node).await;
}

/// Identifies this computer within the network. Machines that were set up from one image differ only in their names.
fn computer(network: &str) -> Option<String> {
    let parts = [network.as_bytes(), &machine::id().ok()?, machine::host_name().as_bytes()].join(&0);
    Some(blake3::hash(&parts).to_hex()[..16].to_owned())
}

impl Worker for Reviewer {
    async fn round(&mut self) -> RoundOutcome {
        let Some(node) = self.node.upgrade() else { return Ok(NextRound::Never) };
        self.note_time(node.monitor());
        self.archives.poll(&node);
        let has_news = self.news.borrow_and_update().has_changed()
            | self.peers.borrow_and_update().has_changed()
            | self.member_list.borrow_and_update().has_changed();
        let signs = Some(VitalSigns::of(&node));
        // They are taken, so that a review that panics is repeated, and no poll passes for its success.
        let has_changed = self.signs.take() != signs;
        if has_news || has_changed || self.review_at <= Instant::now() {
            let is_unsaved = self.review(&node).await;
            if has_news || is_unsaved || self.saved_at.is_none_or(|at| at.elapsed() >= REST_INTERVAL) {
                self.saved_at = Some(Instant::now());
                node.monitor().save_soon();
            }
        }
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
        // This look dates the connected machines.
        drop(monitor.member_list.current());
        if now > before + self.polled_at.elapsed().as_secs() + MIN_SLEEP {
            self.woke_at = Instant::now();
            self.review_at = Instant::now();
        }
        self.polled_at = Instant::now();
        // The time before the first look is that between two runs, which the record has judged when it was loaded.
        let last_look = self.last_look.replace(before);
        if last_look.is_some() && record.note_absence(before, now) {
            self.review_at = Instant::now();
        }
    }

    fn review_within(&mut self, wait: Duration) {
        self.review_at = self.review_at.min(Instant::now() + wait);
    }

    /// Returns whether the record has changed.
    async fn review(&mut self, node: &LocalNode) -> bool {
        self.review_at = Instant::now() + REVIEW_INTERVAL;
        let monitor = node.monitor();
        report_departures(node);
        name_sleepers(node);
        let mut check = None;
        let reading = async {
            if let Some(wait) = self.archives.review(node).await {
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
            // One is not listed while it is being dialled for the first time.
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

        // These can change while the vital signs do not.
        let is_checked = facts.check.as_ref().is_some_and(CopyFindings::is_conclusive);
        let has_problems = !monitor.record().own.problems.is_empty();
        if !is_checked || has_problems || facts.status.replication.missing > 0 {
            self.review_within((2 * BRIEF).min(monitor.repair_delay));
        }
        is_unsaved
    }

    /// Returns whether the record has changed in a way that the card may not show.
    fn update_dates(&self, node: &LocalNode, facts: &Facts) -> bool {
        // A failing disk erases no date.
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
            // Reading a large catalogue takes about a thousandth of the time.
            self.wanted = Some((wanted, catalogue, began + 1000 * began.elapsed().saturating_sub(FREE_READING)));
        }
        if let Some((_, read, not_before)) = &self.wanted
            && *read != catalogue
        {
            self.review_at = self.review_at.min(*not_before);
        }
        timeout(POLL_INTERVAL, services.copy_check.local_findings(self.wanted.clone()?.0)).await.ok()?
    }

    /// Returns whether the card has changed in a way that must be saved.
    fn update_report(&mut self, node: &LocalNode, facts: &Facts, verdict: &Verdict) -> bool {
        let monitor = node.monitor();
        let now = monitor.now();
        let status = &facts.status;

        let backups = own_backup_statuses(node);
        let nearby_origin = node.nearby_origin();
        let is_pressing = node.services().archive.is_some() || !backups.is_empty();
        let mut record = monitor.record();
        let mut peer_report = PeerReport {
            sequence: record.own.sequence.saturating_add(1).max(now),
            label: status.label.clone().unwrap_or_default(),
            version: status.version.clone(),
            role: status.role,
            stores: node.services().store.takes_copies() && !status.draining,
            lacks_room: node.services().repair.health().is_full,
            sleeps: self.has_battery || matches!(record.wakings[..], [first, _] if now < first + 2 * WEEK),
            capacity: status.capacity,
            free_bytes: node.services().store.usage().free_bytes,
            disk: status.disk.clone().unwrap_or_default(),
            folders: report_folders(facts),
            unsaved: report_unsaved(facts),
            problems: report_problems(facts, verdict, &record.own.problems),
            dates: Some(PeerReportDates { backups, ..record.dates() }),
            computer: self.computer.clone(),
            trash_seconds: Some(node.services().trash_period.as_secs()),
            share_origin: node.shares().origin(),
            nearby_origin,
            seen: record.own.seen.clone(),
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

    /// Returns whether the record has changed.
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

/// Returns one problem for each alert, the most serious first. The `earlier` ones stay where the verdict is undecided.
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

/// Free space changes all the time, so it counts from a hundredth on.
fn differs(old: &PeerReport, new: &PeerReport) -> bool {
    let settle = |old: u64, new: u64, of: u64| if old.abs_diff(new) <= of / 100 { old } else { new };
    let mut new = PeerReport { sequence: old.sequence, ..new.clone() };
    new.free_bytes = settle(old.free_bytes, new.free_bytes, new.capacity);
    new.capacity = settle(old.capacity, new.capacity, new.capacity);
    new.disk.free_bytes = settle(old.disk.free_bytes, new.disk.free_bytes, new.disk.total_bytes);
    new.disk.total_bytes = settle(old.disk.total_bytes, new.disk.total_bytes, new.disk.total_bytes);
    if let Some(before) = old.archive()
        && let Some(archive) = new.dates.as_mut().and_then(|dates| dates.archive.as_mut())
        && archive.catalogue.is_some()
        && (archive.catalogue, archive.complete_at.is_some()) == (before.catalogue, before.complete_at.is_some())
    {
        archive.complete_at = before.complete_at;
    }
    *old != new
}

/// Returns the trouble in a verdict by key. Of findings with the same key, the first counts.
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
            // A machine's notes name files, which may be encrypted. Those of the network name only folders.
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

/// Says of each folder that is known to sync that it does so again, by the key of its alert. That alert also ends if the
/// folder is paused or stopped, or its machine is locked out.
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

/// Joins the sentences that fit a line. Advice that is cut off would give a command without what that destroys.
fn whole_sentences(mut sentences: Vec<String>) -> String {
    let mut text = sentences.join(" ");
    while text.chars().count() > MAX_LINE_CHARS {
        sentences.pop();
        text = format!("{} For details, run `p2p-node status --all`.", sentences.join(" ")).trim_start().to_owned();
    }
    text
}

/// Makes one short line of a text with names in it.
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
