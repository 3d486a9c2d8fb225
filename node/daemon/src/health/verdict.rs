//! Evaluates the network's health: [`judge`] turns collected facts into findings, without any I/O or clock
//! (`docs/dev/monitor.md`).
//!
//! Data is called safe only if there is evidence for it, and a silent machine counts as a problem. `status`, the status
//! reports, the alerts, the heartbeat and the metrics only present what `judge` returns.

mod archives;
mod backups;
mod command;
mod copies;
pub(crate) mod devices;
mod finding;
mod friends;
mod kind;
pub(crate) mod limits;
mod machines;
mod names;
mod obstacles;
pub(crate) mod outage;
mod overview;
mod own;
mod records;
mod remedy;
mod sites;
#[cfg(test)]
mod tests;
pub(crate) mod trash;
mod unreadable;
mod versions;
mod what_if;
pub(crate) mod workers;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::Timestamp;
use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_node_net::IncompatiblePeer;
use p2p_node_util::worker::{Stall, WorkerSnapshot};
use p2p_node_vfs::{ReplicaCountOutcome, SaveGap};
use p2p_protocol::placement::PairPolicy;

use self::finding::report;
pub use self::{
    command::{AdvisedCommand, NamedMachine, RunOn},
    finding::Finding,
    kind::FindingKind,
    remedy::{Act, Remedy},
};
pub(crate) use self::{
    finding::{Patience, SharedNotice},
    machines::failing_disk,
    own::Voice,
};
use crate::{
    calendar::WEEK,
    messages::listed,
    report::{
        FriendLine, MachineReport, MachineState, SafetyLevel, SafetyReport, StatusOverview, StatusReport, SyncState,
    },
    settings::{DEFAULT_REPLICAS, MachineRole},
};

/// The maximum number of findings listed in a status. An open network can have hundreds of offline machines.
const MAX_SHOWN: usize = 40;

/// All inputs from which a verdict is computed.
#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) now: Timestamp,
    /// The status, including the list of machines. This machine is the first in that list.
    pub(crate) status: StatusReport,
    /// The result of the copy check, which compares chunk sets; `None` while it runs. In the monitor's reviews the
    /// check is local and asks no peer.
    pub(crate) check: Option<CopyFindings>,
    /// The count that [`replica_count_scope`](Self::replica_count_scope) asks for; `None` while it runs.
    pub(crate) replica_count: Option<ReplicaCountFacts>,
    /// Another machine's verdict on the copies, if this one cannot check them.
    pub(crate) borrowed: Option<SafetyReport>,
    /// The problems in each machine's last status report, including this machine's, by peer id.
    pub(crate) reported: BTreeMap<String, Vec<Finding>>,
    /// The identifier of the computer that each machine runs on, by peer id.
    pub(crate) computers: BTreeMap<String, String>,
    /// For each site that cannot be lost, the seconds for which this machine has run without new evidence.
    pub(crate) site_exposure: BTreeMap<String, u64>,
    /// This machine's changes that no other machine is known to have.
    pub(crate) gaps: Vec<SaveGap>,
    /// For each of this machine's backups whose last run worked but missed unsaved changes, the folders with those.
    pub(crate) missed_by_backup: BTreeMap<String, Vec<String>>,
    /// The friends whose backups this machine keeps.
    pub(crate) friends: Vec<FriendLine>,
    pub(crate) stalled: Vec<(WorkerSnapshot, Stall)>,
    pub(crate) overruled: Vec<OverruledVersion>,
    /// For each folder that fails because a drive has claimed its name, the machine that serves that drive.
    pub(crate) claiming_drives: BTreeMap<String, String>,
    pub(crate) devices: Vec<devices::DeviceFacts>,
    pub(crate) certificate: Option<crate::https::CertificateFault>,
    pub(crate) awaited_writers: Vec<trash::AwaitedWriter>,
    pub(crate) member_list: limits::MemberFacts,
    /// For each name with a conflict notice, the exact references of the conflicting versions, the current version
    /// first.
    pub(crate) sides: BTreeMap<String, Vec<String>>,
    /// The names whose number of copies another machine has lowered, with the new number, while this machine still
    /// applies the higher one.
    pub(crate) lowered: BTreeMap<String, u8>,
    /// The names whose unreadable versions have kept this machine from freeing space for a day.
    pub(crate) unreadable_names: BTreeSet<String>,
    /// The keys of the alarms that a person has dismissed.
    pub(crate) dismissed: BTreeSet<String>,
    pub(crate) pair_policy: PairPolicy,
    /// Whether a known machine has refused this one's network key since the last connection.
    pub(crate) is_refused: bool,
    /// The machines that have another protocol number, by peer id.
    pub(crate) incompatible: BTreeMap<String, IncompatiblePeer>,
    /// The configured listen addresses that this machine does not have yet.
    pub(crate) awaited_listen: Vec<String>,
}

#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct ReplicaCountFacts {
    pub(crate) names: ReplicaCountOutcome,
    pub(crate) incomplete_pins: BTreeSet<String>,
    /// Whether the catalogue has changed since the count. An outdated count can still reveal problems, but cannot prove
    /// that data is safe.
    pub(crate) is_outdated: bool,
}

/// This machine's newest version of a name, which lost to another version and so is not current. `own` and `current`
/// are exact references.
pub(crate) struct OverruledVersion {
    pub(crate) name: String,
    pub(crate) own: String,
    pub(crate) current: String,
}

#[derive(Clone)]
pub(crate) struct Verdict {
    /// The findings on whether there are enough copies. Never empty, and the only source of the verdict "Safe".
    copies: Vec<Finding>,
    /// The findings about names that the replica count found to be unreadable or short of copies.
    names: Vec<Finding>,
    own: Vec<Finding>,
    others: Vec<Finding>,
    /// The findings about individual offline machines that were replaced by one combined finding.
    merged: Vec<Finding>,
    /// Key prefixes of the alarms that the facts can neither confirm nor rule out. Their alerts are neither raised nor
    /// cleared.
    undecided: Vec<String>,
}

/// Computes all findings. Each rule sees only the facts, not the other findings, so no finding can hide another.
pub(crate) fn judge(facts: &Facts, voice: Voice) -> Verdict {
    let mut verdict = Verdict {
        copies: copies::findings(facts),
        names: names::findings(facts),
        own: [
            own::findings(facts, voice),
            archives::own(facts),
            backups::own(facts),
            friends::findings(facts),
            devices::findings(facts),
            workers::findings(facts),
            records::findings(facts, voice),
            unreadable::findings(facts),
        ]
        .concat(),
        others: [
            versions::findings(facts),
            machines::findings(facts),
            backups::others(facts),
            limits::findings(facts),
            trash::findings(facts),
            sites::findings(facts),
        ]
        .concat(),
        merged: Vec::new(),
        undecided: undecided(facts),
    };
    let is_dismissed = |finding: &Finding| finding.key().is_some_and(|key| facts.dismissed.contains(&key));
    verdict.others.retain(|finding| !is_dismissed(finding));
    // Dismissing the alert about a machine does not bring its copies back, so keep the finding and remove only its
    // alarm.
    for finding in verdict.copies.iter_mut().filter(|finding| is_dismissed(finding)) {
        finding.alarm = None;
    }
    verdict.merged = outage::merge(facts, &mut verdict.copies);
    debug_assert_eq!(verdict.findings().find(|finding| !finding.has_fitting_remedies()), None);
    verdict
}

fn undecided(facts: &Facts) -> Vec<String> {
    let mut keys = Vec::new();
    let is_checked = match facts.replica_count_scope() {
        Some(_) => facts.replica_count.is_some(),
        None => facts.check.as_ref().is_some_and(|check| !check.local.indexing),
    };
    if !is_checked || facts.is_travelling() {
        keys.extend(["/lost/".to_owned(), "/copies/".to_owned()]);
    }
    let local = &facts.this().peer_id;
    if facts.check.is_none() {
        keys.push(format!("{local}/unsaved/"));
    }
    // A folder that is being retried may still fail, so its alert must not be cleared yet.
    let retried = facts.status.folders.iter().filter(|folder| folder.state == SyncState::Saving || folder.offline);
    keys.extend(retried.map(|folder| format!("{local}/folder/{}/", folder.name)));
    keys
}

impl Facts {
    fn this(&self) -> &MachineReport {
        &self.status.machines[0]
    }

    fn in_state(&self, states: &[MachineState]) -> Vec<&MachineReport> {
        self.status.machines.iter().filter(|machine| states.contains(&machine.state)).collect()
    }

    /// Returns the machines that store copies and do not answer. An incompatible machine is away, but answers.
    fn offline(&self) -> Vec<&MachineReport> {
        let mut away = self.in_state(&[MachineState::Away]);
        away.retain(|machine| !machine.incompatible);
        away
    }

    /// Returns the connected machines whose copies count.
    pub(crate) fn keepers(&self) -> Vec<&MachineReport> {
        self.in_state(&[MachineState::Online, MachineState::Copying, MachineState::Full])
    }

    /// Returns the number of copies that counts as complete in this network for content that requests `wanted` copies.
    fn required_copies(&self, wanted: u8) -> u8 {
        let most = self.check.as_ref().and_then(|check| check.wanted.counts.last().copied()).unwrap_or(wanted);
        let storing = self.storing_machines();
        // The relaxed rule for two-machine networks does not apply if any content still requires more than two copies
        // under it. The network is then simply too small.
        if self.pair_policy.required(most, storing) > 2 { wanted } else { self.pair_policy.required(wanted, storing) }
    }

    /// Counts the machines that store copies, whether online or not. A departed machine counts while chunks are still
    /// assigned to it.
    fn storing_machines(&self) -> usize {
        let stores =
            |machine: &&MachineReport| !matches!(machine.state, MachineState::NotStoring | MachineState::Excluded);
        let members = self.status.machines.iter().filter(stores).map(|machine| machine.peer_id.clone());
        let assigned = self.check.iter().flat_map(|check| check.local.repair_at.keys()).map(ToString::to_string);
        BTreeSet::from_iter(members.chain(assigned)).len()
    }

    fn is_complete_pair(&self) -> bool {
        self.required_copies(DEFAULT_REPLICAS) < DEFAULT_REPLICAS
    }

    /// Returns the number of machines that still have chunks assigned to them, but are offline, locked out or no longer
    /// storing.
    fn awaited(&self) -> usize {
        let mut present = self.keepers();
        present.extend(self.in_state(&[MachineState::Unreliable, MachineState::Draining]));
        let assigned = self.check.iter().flat_map(|check| check.local.repair_at.keys()).map(ToString::to_string);
        assigned.filter(|peer| present.iter().all(|machine| machine.peer_id != *peer)).count()
    }

    /// Returns whether this is a laptop or light machine that cannot reach any other machine. It is then probably
    /// offline itself, so it cannot judge the others.
    fn is_travelling(&self) -> bool {
        let is_laptop = self.this().sleeps || self.status.role == MachineRole::Light;
        let has_others = self.status.machines[1..].iter().any(|machine| machine.state != MachineState::Excluded);
        is_laptop && has_others && self.status.peers == 0
    }

    /// Returns whether this machine was locked out, or has no connection and is refused for its key.
    pub(crate) fn needs_join_code(&self) -> bool {
        // A machine that was locked out refuses this one too, so some other machine must be missing.
        let is_cut_off = self.status.peers == 0 && !self.in_state(&[MachineState::Away]).is_empty();
        self.status.identity == Some(crate::report::IdentityFault::ShutOut) || self.is_refused && is_cut_off
    }

    /// Returns how long another machine must remain unreachable, once that is noticed, before an alert is raised.
    fn patience_with_others(&self) -> Patience {
        if self.is_travelling() { Patience::Day } else { Patience::RepairDelay }
    }

    fn seconds_since(&self, time: &str) -> i64 {
        self.now.as_second() - time.parse::<Timestamp>().unwrap_or_default().as_second()
    }

    fn is_week_old(&self, time: &str) -> bool {
        self.seconds_since(time) >= WEEK as i64
    }

    fn is_asleep(&self, machine: &MachineReport) -> bool {
        machine.sleeps && !self.is_week_old(&machine.last_seen)
    }

    /// Decides whether a replica count is needed. Returns `None` if the copy check is sufficient evidence. `Some(n)`
    /// requests a count of the pins, and of the names that want at most `n` copies.
    pub(crate) fn replica_count_scope(&self) -> Option<u8> {
        let check = self.check.as_ref()?;
        let local = &check.local;
        let is_blind = local.lacks_manifest || local.unavailable > 0 || local.is_full;
        // A light machine counts only its own pins, and leaves the names to the full machines, as long as there are
        // any.
        if self.is_travelling() || !local.storing && !self.keepers().is_empty() {
            return (is_blind && !self.this().pins.is_empty()).then_some(0);
        }
        // A problem that a replica count found can be cleared only by another replica count.
        let mut own_problems = self.reported.get(&self.this().peer_id).into_iter().flatten();
        let had_found = own_problems.any(Finding::is_about_chunks);
        if is_blind || had_found || self.keepers().is_empty() || !self.in_state(&[MachineState::Full]).is_empty() {
            return Some(u8::MAX);
        }
        // Repair looks for an absent machine's chunks only after it stops waiting for that machine. Until then, count
        // the names whose copies could all be on such machines.
        let awaited = u8::try_from(self.awaited()).unwrap_or(u8::MAX);
        (awaited >= *check.wanted.counts.first()?).then_some(awaited)
    }

    /// Returns the replica count if it covers every name and is up to date.
    fn whole_replica_count(&self) -> Option<&ReplicaCountOutcome> {
        let replica_count = self
            .replica_count
            .as_ref()
            .filter(|replica_count| !replica_count.is_outdated && !replica_count.names.is_partial)?;
        (self.replica_count_scope() == Some(u8::MAX)).then_some(&replica_count.names)
    }

    /// Returns whether this machine has all of a pin, or `None` if that is not known.
    pub(crate) fn is_pin_complete(&self, name: &str) -> Option<bool> {
        if let Some(replica_count) = &self.replica_count {
            return Some(!replica_count.incomplete_pins.contains(name));
        }
        let local = &self.check.as_ref()?.local;
        let lacks_nothing = local.missing == 0 && !local.indexing && !local.lacks_manifest && !local.is_full;
        lacks_nothing.then_some(true)
    }

    /// Returns whether to ask another machine for its verdict on the copies. A light machine has no copies to compare.
    /// A newly joined machine cannot check them either while its peers still count on a machine that it has never met.
    pub(crate) fn needs_second_opinion(&self) -> bool {
        let level = copies::findings(self).iter().map(|finding| finding.report.level).max();
        match self.status.role {
            MachineRole::Light => level != Some(SafetyLevel::Empty),
            MachineRole::Full => {
                level == Some(SafetyLevel::Unknown) && !self.in_state(&[MachineState::Away]).is_empty()
            }
        }
    }
}

impl Verdict {
    pub(crate) fn findings(&self) -> impl Iterator<Item = &Finding> {
        [&self.own, &self.names, &self.others, &self.copies].into_iter().flatten()
    }

    /// Returns the findings that may raise an alert.
    pub(crate) fn for_alerts(&self) -> impl Iterator<Item = &Finding> {
        self.findings().chain(&self.merged)
    }

    /// Returns the findings for this machine's status report: those that other machines cannot detect themselves.
    pub(crate) fn for_report(&self) -> impl Iterator<Item = &Finding> {
        self.own.iter().chain(&self.names).filter(|finding| finding.alarm.is_some())
    }

    pub(crate) fn is_undecided(&self, key: &str) -> bool {
        let key = format!("{key}/");
        self.undecided.iter().any(|beginning| key.starts_with(beginning))
    }

    /// Returns the most serious finding, with the others as its notes.
    pub(crate) fn summary(&self) -> SafetyReport {
        combine(self.weighed().into_iter().map(|finding| finding.report).collect())
    }

    /// Returns the short form of the summary, for `status` and the dashboard's banner.
    pub(crate) fn overview(&self, facts: &Facts) -> StatusOverview {
        overview::overview(facts, self.weighed())
    }

    /// Returns the verdict without the notices about an owner's actions. Those do not endanger current files, and do
    /// not concern a limited login.
    pub(crate) fn for_devices(&self) -> Self {
        let mut verdict = self.clone();
        for findings in [&mut verdict.own, &mut verdict.others] {
            findings.retain(|finding| finding.shared_notice().is_none());
        }
        verdict
    }

    /// Returns the findings, with their levels adjusted in the light of the other findings. The "Safe" finding is
    /// included, in first place, only if nothing is more serious.
    fn weighed(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter([&self.own, &self.names, &self.others].into_iter().flatten().cloned());
        let has_all_copies = self.summary_of_copies().level == SafetyLevel::Safe;
        for finding in &mut findings {
            // A full machine is not a danger while all copies exist.
            if has_all_copies && finding.is_about("disk", "full") {
                finding.report.level = SafetyLevel::Safe;
            }
        }
        let mut findings = self.with_copies(findings);
        // Nothing is known about the changes in a paused folder, so no finding may speak of everything.
        if findings[0].kind == FindingKind::Safe
            && let Some(paused) = findings.iter().position(|finding| finding.kind == FindingKind::FolderPaused)
        {
            findings[0].report.notes.clear();
            findings[..=paused].rotate_right(1);
        }
        // Of two findings with one level, the earlier becomes the headline.
        findings.sort_by_key(Finding::is_about_others);
        findings
    }

    fn with_copies(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        let is_safe = |finding: &Finding| finding.report.level == SafetyLevel::Safe;
        // If all findings about the copies are safe, the first of them is the "Safe on N machines" headline.
        let claims_safety = self.copies.iter().all(is_safe);
        if claims_safety && findings.iter().all(is_safe) {
            findings.insert(0, self.copies[0].clone());
        }
        findings.extend(self.copies.iter().skip(claims_safety.into()).cloned());
        findings
    }

    /// Returns the verdict on the copies alone, which a machine that cannot check them [borrows](Facts::borrowed).
    pub(crate) fn summary_of_copies(&self) -> SafetyReport {
        combine(self.with_copies(self.names.clone()).into_iter().map(|finding| finding.report).collect())
    }
}

/// Merges reports into one, headed by the most serious. Each sentence appears once, even if several machines reported
/// the same problem.
fn combine(mut reports: Vec<SafetyReport>) -> SafetyReport {
    reports.sort_by_key(|report| Reverse(report.level));
    let mut all = report(reports[0].level, &reports[0].summary);
    // If there is a real problem, omit reports that only say that the copies are being checked or that there are no
    // files.
    reports.retain(|report| {
        report.level == all.level || !matches!(report.level, SafetyLevel::Empty | SafetyLevel::Unknown)
    });
    let mut said = BTreeSet::from([sentence(&all.summary)]);
    let left_out = reports.len().saturating_sub(MAX_SHOWN);
    for report in reports.into_iter().take(MAX_SHOWN) {
        let sentences = [sentence(&report.summary)].into_iter().chain(report.notes);
        all.notes.extend(sentences.filter(|note| said.insert(note.clone())));
        all.advice.extend(report.advice.into_iter().filter(|advice| said.insert(advice.clone())));
    }
    if left_out > 0 {
        all.notes.push(format!("{left_out} more findings are not shown."));
    }
    all
}

/// Returns the date of an RFC 3339 time.
fn date_of(time: &str) -> &str {
    time.split('T').next().unwrap_or_default()
}

/// Ends a summary with a full stop, unless it is a question.
pub(crate) fn sentence(summary: &str) -> String {
    format!("{summary}{}", if summary.ends_with('?') { "" } else { "." })
}

fn labels(machines: &[&MachineReport]) -> String {
    let mut labels: Vec<_> = machines.iter().map(|machine| machine.name()).collect();
    // Sort, so that all machines word the same finding identically and duplicates can be merged.
    labels.sort();
    listed(labels)
}
