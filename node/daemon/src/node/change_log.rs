//! Produces one-line log messages for operators about changes to machines, repair, the disk and keys.
//!
//! [`ChangeLog`] receives periodic snapshots and returns a line for each change. It is pure: the caller supplies the
//! time. A condition is reported at most [`MAX_REPORTS_PER_MONTH`] times a month, unless it lasts for
//! [`ALWAYS_REPORT_AFTER`], so a flapping link, a sleeping laptop or a disk that fills every evening cannot flood the
//! log.

pub(super) mod sampler;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use libp2p::PeerId;

use crate::settings::units::{human_duration, human_size};

/// Maximum number of reports of a short-lived condition within [`MONTH`].
const MAX_REPORTS_PER_MONTH: usize = 3;
const MONTH: Duration = Duration::from_hours(30 * 24);
/// Duration after which a condition is reported regardless of the monthly limit.
const ALWAYS_REPORT_AFTER: Duration = Duration::from_hours(3 * 24);
/// Delay before reporting a repair that has no reported cause. Copies left over from an add arrive within seconds.
const REPAIR_REPORT_DELAY: Duration = Duration::from_mins(1);
/// Time without progress after which a repair counts as finished.
const REPAIR_IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of tracked machines, equal to the number remembered across restarts.
const MAX_MACHINES: usize = 1024;

/// A snapshot of the node's state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeSample {
    /// Connected members and their display names.
    pub connected: BTreeMap<PeerId, String>,
    /// Machines excluded from the network.
    pub excluded: BTreeSet<PeerId>,
    /// Version of the network key.
    pub key_version: usize,
    /// Bytes fetched by repair since startup.
    pub repaired_bytes: u64,
    /// Number of chunks still missing on this node.
    pub missing: u64,
    /// Current disk faults and their messages.
    pub faults: BTreeMap<DiskFault, String>,
}

/// A fault of this machine's disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiskFault {
    /// The disk is full.
    Full,
    /// The disk is read-only or returns errors.
    Failing,
    /// Damaged chunks have not been replaced. Each damaged chunk is also logged separately.
    Damage,
}

impl DiskFault {
    /// Returns how long the fault must last before it is reported.
    fn delay(self) -> Duration {
        match self {
            Self::Full | Self::Failing => Duration::ZERO,
            Self::Damage => Duration::from_mins(15),
        }
    }

    /// Returns the message for the end of the fault.
    fn recovery_message(self) -> &'static str {
        match self {
            Self::Full => "The disk has free space again.",
            Self::Failing => "The disk is readable and writable again.",
            Self::Damage => "All damaged data on this disk has been repaired.",
        }
    }
}

/// A message for the daemon's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedChange {
    /// Whether the line needs the operator's attention.
    pub warning: bool,
    /// The message.
    pub text: String,
}

/// A recurring condition whose reports are rate-limited.
#[derive(Default, Debug)]
struct RecurringCondition {
    /// Start of the current occurrence, if any.
    since: Option<Instant>,
    reported: bool,
    /// Times of the reports within the last month.
    reports: VecDeque<Instant>,
}

impl RecurringCondition {
    /// Marks the condition active. Returns `true` once per occurrence, when it has lasted long enough to report.
    fn mark_active(&mut self, now: Instant, delay: Duration) -> bool {
        let lasted = now.saturating_duration_since(*self.since.get_or_insert(now));
        self.reports.retain(|report| now.saturating_duration_since(*report) < MONTH);
        let delay = if self.reports.len() < MAX_REPORTS_PER_MONTH { delay } else { delay.max(ALWAYS_REPORT_AFTER) };
        if self.reported || lasted < delay {
            return false;
        }
        self.reported = true;
        self.reports.push_back(now);
        true
    }

    /// Marks the condition inactive. Returns its duration if it was reported.
    fn clear(&mut self, now: Instant) -> Option<Duration> {
        let since = self.since.take()?;
        std::mem::take(&mut self.reported).then(|| now.saturating_duration_since(since))
    }
}

#[derive(Default, Debug)]
struct TrackedMachine {
    name: String,
    absence: RecurringCondition,
    /// Whether the repair caused by this machine's absence was reported.
    repair_reported: bool,
}

#[derive(Debug)]
struct TrackedRepair {
    condition: RecurringCondition,
    /// Value of `repaired_bytes` when the repair began.
    bytes_before: u64,
    last_progress: Instant,
}

/// Turns snapshots into log lines.
#[derive(Debug)]
pub struct ChangeLog {
    /// Time before an absence is reported; longer than a reboot.
    delay: Duration,
    /// End of the period after this node joined, during which unknown machines are not reported as new.
    report_new_after: Instant,
    machines: BTreeMap<PeerId, TrackedMachine>,
    faults: BTreeMap<DiskFault, RecurringCondition>,
    repair: TrackedRepair,
    state: NodeSample,
}

impl ChangeLog {
    /// Creates a log with the machines `known` from earlier runs. `joined` means that the node has just joined a
    /// network whose machines it does not know yet.
    pub fn new(
        now: Instant,
        delay: Duration,
        known: impl IntoIterator<Item = (PeerId, String)>,
        joined: bool,
        key_version: usize,
    ) -> Self {
        let away = |name| TrackedMachine { name, ..TrackedMachine::default() };
        Self {
            delay,
            report_new_after: if joined { now + delay } else { now },
            machines: known.into_iter().take(MAX_MACHINES).map(|(peer, name)| (peer, away(name))).collect(),
            faults: BTreeMap::new(),
            repair: TrackedRepair { condition: RecurringCondition::default(), bytes_before: 0, last_progress: now },
            state: NodeSample { key_version, ..NodeSample::default() },
        }
    }

    /// Records a snapshot and returns the lines to log.
    pub fn observe(&mut self, now: Instant, state: NodeSample) -> Vec<LoggedChange> {
        let mut lines = Vec::new();
        let mut emit = |warning: bool, text: String| lines.push(LoggedChange { warning, text });
        if state.key_version > self.state.key_version {
            let out = state.excluded.difference(&self.state.excluded).map(|peer| self.name(peer)).collect();
            let out = join_names(out).map_or_else(String::new, |(names, verb)| format!(" {names} {verb} locked out."));
            emit(false, format!("The network has a new key (version {}).{out}", state.key_version));
        }
        self.machines.retain(|peer, _| !state.excluded.contains(peer));
        self.report_arrivals(now, &state, &mut emit);
        self.report_absences(now, &state, &mut emit);
        self.report_faults(now, &state, &mut emit);
        self.report_repair(now, &state, &mut emit);
        self.state = state;
        lines
    }

    fn name(&self, peer: &PeerId) -> String {
        self.machines.get(peer).map_or_else(|| peer.to_string(), |machine| machine.name.clone())
    }

    /// Reports machines that are new or back online.
    fn report_arrivals(&mut self, now: Instant, state: &NodeSample, emit: &mut impl FnMut(bool, String)) {
        let (mut new, mut back) = (Vec::new(), Vec::new());
        for (peer, name) in &state.connected {
            if let Some(machine) = self.machines.get_mut(peer) {
                machine.name.clone_from(name);
                machine.repair_reported = false;
                back.extend(machine.absence.clear(now).map(|_| name.clone()));
            } else if self.machines.len() < MAX_MACHINES {
                self.machines.insert(*peer, TrackedMachine { name: name.clone(), ..TrackedMachine::default() });
                new.extend((now >= self.report_new_after).then(|| name.clone()));
            }
        }
        if let Some((names, verb)) = join_names(new) {
            emit(false, format!("{names} {verb} new in this network."));
        }
        if let Some((names, verb)) = join_names(back) {
            emit(false, format!("{names} {verb} back online."));
        }
    }

    /// Reports machines that are offline.
    fn report_absences(&mut self, now: Instant, state: &NodeSample, emit: &mut impl FnMut(bool, String)) {
        let away = self.machines.iter_mut().filter(|(peer, _)| !state.connected.contains_key(peer));
        let away =
            away.filter_map(|(_, machine)| machine.absence.mark_active(now, self.delay).then(|| machine.name.clone()));
        if let Some((names, verb)) = join_names(away.collect()) {
            emit(
                false,
                format!("{names} {verb} offline (for {} or longer).", human_duration(self.delay.as_secs_f64())),
            );
        }
    }

    fn report_faults(&mut self, now: Instant, state: &NodeSample, emit: &mut impl FnMut(bool, String)) {
        for (fault, text) in &state.faults {
            if self.faults.entry(*fault).or_default().mark_active(now, fault.delay()) {
                emit(true, text.clone());
            }
        }
        for (fault, condition) in self.faults.iter_mut().filter(|(fault, _)| !state.faults.contains_key(fault)) {
            if condition.clear(now).is_some() {
                emit(false, fault.recovery_message().to_owned());
            }
        }
    }

    fn report_repair(&mut self, now: Instant, state: &NodeSample, emit: &mut impl FnMut(bool, String)) {
        let TrackedRepair { condition, bytes_before, last_progress } = &mut self.repair;
        let progressed = state.repaired_bytes > self.state.repaired_bytes;
        if progressed {
            if condition.since.is_none() {
                *bytes_before = self.state.repaired_bytes;
            }
            *last_progress = now;
        }
        let absent = self.machines.values_mut().filter(|machine| machine.absence.reported && !machine.repair_reported);
        let absent: Vec<&mut TrackedMachine> = absent.collect();
        // A short repair can finish one snapshot before the absence that caused it is reported.
        let is_due = progressed || condition.since.is_some() && !absent.is_empty();
        if is_due && condition.mark_active(now, if absent.is_empty() { REPAIR_REPORT_DELAY } else { Duration::ZERO }) {
            let absent = absent.into_iter().map(|machine| {
                machine.repair_reported = true;
                machine.name.clone()
            });
            let why = match join_names(absent.collect()) {
                Some((names, verb)) => format!("{names} {verb} offline"),
                None => "some of its copies are missing".to_owned(),
            };
            emit(false, format!("Repair started: copying data to this machine, because {why}."));
        }
        if now.saturating_duration_since(*last_progress) >= REPAIR_IDLE_TIMEOUT
            && let Some(lasted) = condition.clear(*last_progress)
        {
            let (size, time) = (human_size(state.repaired_bytes - *bytes_before), human_duration(lasted.as_secs_f64()));
            let lost = if state.missing == 0 { "" } else { " No connected machine has the rest." };
            emit(state.missing > 0, format!("Repair finished: {size} copied to this machine in {time}.{lost}"));
        }
    }
}

/// Joins names as in `laptop, nas and server`, and returns the matching verb. Returns `None` for no names.
fn join_names(mut names: Vec<String>) -> Option<(String, &'static str)> {
    names.sort_unstable();
    let last = names.pop()?;
    if names.is_empty() { Some((last, "is")) } else { Some((format!("{} and {last}", names.join(", ")), "are")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(seed: u8) -> PeerId {
        libp2p::identity::Keypair::ed25519_from_bytes([seed; 32]).expect("any 32 bytes are a key").public().to_peer_id()
    }

    const MINUTE: Duration = Duration::from_mins(1);
    const HOUR: Duration = Duration::from_hours(1);
    const DAY: Duration = Duration::from_hours(24);
    const DELAY: Duration = Duration::from_mins(15);

    /// A node that knows three machines, and its log output.
    struct ChangeLogFixture {
        log: ChangeLog,
        now: Instant,
        state: NodeSample,
        lines: Vec<String>,
    }

    impl ChangeLogFixture {
        fn new() -> Self {
            let names = ["nas", "server", "laptop"];
            let known: BTreeMap<PeerId, String> = (1..).map(peer).zip(names.map(str::to_owned)).collect();
            let now = Instant::now();
            let log = ChangeLog::new(now, DELAY, known.clone(), false, 1);
            let state = NodeSample { connected: known, key_version: 1, ..NodeSample::default() };
            Self { log, now, state, lines: Vec::new() }
        }

        /// Advances the clock by `time`, taking a snapshot every 30 s.
        fn advance(&mut self, time: Duration) -> &mut Self {
            let until = self.now + time;
            while self.now < until {
                self.now += (MINUTE / 2).min(until - self.now);
                let lines = self.log.observe(self.now, self.state.clone());
                let priority = |line: &LoggedChange| if line.warning { "warning: " } else { "" };
                self.lines.extend(lines.iter().map(|line| format!("{}{}", priority(line), line.text)));
            }
            self
        }

        fn disconnect(&mut self, seed: u8) -> &mut Self {
            self.state.connected.remove(&peer(seed));
            self
        }

        fn connect(&mut self, seed: u8, name: &str) -> &mut Self {
            self.state.connected.insert(peer(seed), name.to_owned());
            self
        }

        fn take_lines(&mut self) -> Vec<String> {
            std::mem::take(&mut self.lines)
        }
    }

    #[test]
    fn reboots_and_flapping_links_are_not_reported() {
        let mut fixture = ChangeLogFixture::new();
        fixture.advance(DAY);
        for _ in 0..500 {
            fixture.disconnect(1).advance(5 * MINUTE).connect(1, "nas").advance(MINUTE);
        }
        assert_eq!(fixture.take_lines(), [""; 0]);
    }

    #[test]
    fn absence_and_return_are_each_reported_once() {
        let mut fixture = ChangeLogFixture::new();
        fixture
            .advance(HOUR)
            .disconnect(1)
            .disconnect(2)
            .advance(5 * HOUR)
            .connect(1, "nas")
            .advance(HOUR)
            .connect(2, "server")
            .advance(HOUR);
        let lines = fixture.take_lines();
        assert_eq!(
            lines,
            ["nas and server are offline (for 15 min 0 s or longer).", "nas is back online.", "server is back online."]
        );
        fixture.connect(4, "phone").advance(HOUR);
        assert_eq!(fixture.take_lines(), ["phone is new in this network."]);
    }

    #[test]
    fn joining_node_does_not_report_existing_machines_as_new() {
        let (now, connected) = (Instant::now(), |seeds: std::ops::Range<u8>| {
            let connected = seeds.map(|seed| (peer(seed), format!("machine {seed}"))).collect();
            NodeSample { connected, ..NodeSample::default() }
        });
        let mut log = ChangeLog::new(now, DELAY, [], true, 0);
        assert_eq!(log.observe(now + MINUTE, connected(1..4)), []);
        let lines = log.observe(now + HOUR, connected(1..5));
        assert_eq!(lines[0].text, "machine 4 is new in this network.");
        let founder = ChangeLog::new(now, DELAY, [], false, 0).observe(now + MINUTE, connected(1..2));
        assert_eq!(founder[0].text, "machine 1 is new in this network.");
    }

    #[test]
    fn repair_is_reported_with_cause_and_size() {
        let mut fixture = ChangeLogFixture::new();
        fixture.advance(HOUR).disconnect(1).advance(20 * MINUTE).take_lines();
        for _ in 0..10 {
            fixture.state.repaired_bytes += 1 << 30;
            fixture.advance(MINUTE / 2);
        }
        fixture.advance(HOUR);
        let begins = "Repair started: copying data to this machine, because nas is offline.";
        assert_eq!(fixture.take_lines(), [begins, "Repair finished: 10.0 GiB copied to this machine in 4 min 30 s."]);
        // Fetching the copies left over from an add is not reported.
        fixture.state.repaired_bytes += 1 << 20;
        fixture.advance(HOUR);
        assert_eq!(fixture.take_lines(), [""; 0]);
        fixture.state.missing = 1;
        for _ in 0..4 {
            fixture.state.repaired_bytes += 1 << 20;
            fixture.advance(MINUTE / 2);
        }
        let lines = fixture.advance(HOUR).take_lines();
        assert!(lines[0].ends_with("because some of its copies are missing."), "{lines:?}");
        assert!(
            lines[1].starts_with("warning: Repair finished: 4.0 MiB") && lines[1].contains("No connected machine"),
            "{lines:?}"
        );
    }

    #[test]
    fn repair_that_ends_just_before_its_cause_is_known_is_reported() {
        let mut fixture = ChangeLogFixture::new();
        fixture.advance(HOUR).disconnect(1).advance(DELAY - MINUTE / 2);
        fixture.state.repaired_bytes += 1 << 20;
        assert_eq!(fixture.advance(MINUTE / 2).take_lines(), [""; 0]);
        let lines = fixture.advance(HOUR).take_lines();
        assert!(lines.len() == 3 && lines[1].ends_with("because nas is offline."), "{lines:?}");
    }

    #[test]
    fn fault_logs_a_warning_and_its_recovery() {
        let mut fixture = ChangeLogFixture::new();
        fixture.state.faults.insert(DiskFault::Full, "The disk is full.".to_owned());
        fixture.advance(HOUR).state.faults.clear();
        assert_eq!(
            fixture.advance(HOUR).take_lines(),
            ["warning: The disk is full.", "The disk has free space again."]
        );
    }

    #[test]
    fn rotation_names_the_excluded_machines() {
        let mut fixture = ChangeLogFixture::new();
        fixture.advance(HOUR).disconnect(3).state.excluded.insert(peer(3));
        fixture.state.key_version = 2;
        assert_eq!(fixture.advance(DAY).take_lines(), ["The network has a new key (version 2). laptop is locked out."]);
    }

    #[test]
    fn a_month_with_a_laptop_that_sleeps_each_night_fits_a_screen() {
        let mut fixture = ChangeLogFixture::new();
        for night in 0..30 {
            fixture.advance(15 * HOUR).disconnect(3).advance(HOUR);
            fixture.state.repaired_bytes += 1 << 30;
            fixture.advance(8 * HOUR).connect(3, "laptop");
            if night % 2 == 0 {
                fixture.state.faults.insert(DiskFault::Full, "The disk is full.".to_owned());
            } else {
                fixture.state.faults.clear();
            }
        }
        let lines = fixture.take_lines();
        assert!(lines.len() <= 24, "{lines:#?}");
        // A lasting absence is reported despite the monthly limit.
        fixture.disconnect(3).advance(4 * DAY);
        assert_eq!(fixture.take_lines().len(), 1);
    }
}
