//! Table-driven tests of the summaries and alarms that given facts produce.

use p2p_node_util::io_reason::SkipCause;
use p2p_node_vfs::{AilingName, NameHealth};
use p2p_protocol::PeerId;
use serde_json::json;

use super::*;
use crate::report::{
    DiskState, DiskStatus, IdentityFault, MachinePin,
    MachineState::{Away, Copying, Draining, Excluded, Full, NotStoring, Online, Unreliable},
    NoticeLine,
    SafetyLevel::{Critical, Empty, Safe, Unknown, Warning},
    SyncLine,
};

const NOW: &str = "2020-01-30T00:00:00Z";
const SIX_DAYS_AGO: &str = "2020-01-24T00:00:00Z";
const EIGHT_DAYS_AGO: &str = "2020-01-22T00:00:00Z";

type FactsChange = fn(&mut Facts);

/// Builds the facts for machines called a, b, c, … (a is the local one), and one name per entry of `wanted`: k2 wants 2
/// copies, and so on. Offline machines are still within the repair delay.
fn network(states: &[MachineState], wanted: &[u8]) -> Facts {
    let mut facts = Facts { now: NOW.parse().expect("a time"), ..Facts::default() };
    let check = facts.check.insert(CopyFindings::default());
    check.wanted.counts.extend(wanted);
    check.wanted.names.extend(wanted.iter().map(|copies| (*copies, [format!("k{copies}")].into())));
    check.local.storing = states[0] != NotStoring;
    for (&state, label) in states.iter().zip('a'..) {
        let peer = PeerId::random();
        let this = label == 'a';
        let connected = this || !matches!(state, Away | Excluded | NotStoring);
        if !this && !matches!(state, Draining | NotStoring) {
            check.complete.insert(peer, Some(!matches!(state, Copying | Full)));
            check.local.repair_at.insert(peer, tokio::time::Instant::now().into_std());
        }
        facts.status.peers += usize::from(connected && !this);
        facts.status.machines.push(MachineReport {
            peer_id: peer.to_string(),
            label: Some(label.to_string()),
            this,
            state,
            connected,
            last_seen: NOW.to_owned(),
            ..MachineReport::default()
        });
    }
    facts
}

impl Facts {
    fn checked(&mut self) -> &mut CopyFindings {
        self.check.as_mut().expect("a check")
    }

    fn counted(&mut self) -> &mut ReplicaCountFacts {
        self.replica_count.get_or_insert_default()
    }

    fn ail(&mut self, wanted: u8, health: NameHealth) {
        let name = format!("k{wanted}");
        self.counted().names.ailing.push(AilingName {
            reference: name.clone(),
            name,
            wanted,
            health,
            is_removed: false,
            publishers: BTreeSet::new(),
            last_readable: None,
        });
    }

    fn sleep(&mut self, machine: usize, since: &str) {
        self.status.machines[machine].sleeps = true;
        self.status.machines[machine].last_seen = since.to_owned();
    }

    fn sync(&mut self, machine: usize, state: &str, complete: &str, skipped: usize) {
        let skipped = vec![json!({ "path": "secret", "reason": "unreadable" }); skipped];
        let folder = json!({
            "name": "mail", "path": "/mail", "state": state, "summary": state, "since": NOW, "skipped": skipped,
            "complete_as_of": complete,
        });
        self.status.machines[machine].folders.push(serde_json::from_value(folder.clone()).expect("a folder"));
        if machine == 0 {
            let mut folder: SyncLine = serde_json::from_value(folder).expect("a folder");
            // The causes are not part of the JSON.
            folder.skipped_by_cause.extend(folder.skipped.first().map(|file| (SkipCause::Other, file.clone())));
            self.status.folders.push(folder);
        }
    }

    fn pin(&mut self, machine: usize, complete: &str) {
        self.status.machines[machine].pins.push(MachinePin { name: "films".into(), complete_as_of: complete.into() });
    }

    fn disk(&mut self, state: DiskState) {
        self.status.disk = Some(DiskStatus { state, ..DiskStatus::default() });
    }

    fn summary(&self) -> SafetyReport {
        judge(self, Voice::ThisMachine).summary()
    }

    fn alarms(&self) -> String {
        let verdict = judge(self, Voice::Label);
        let alarms = verdict.findings().filter_map(|finding| finding.alarm.as_ref());
        Vec::from_iter(alarms.map(|of| format!("{}/{}/{} {:?}", of.label, of.kind, of.subject, of.patience))).join(", ")
    }
}

#[test]
fn summary_follows_machines_and_wanted_copies() {
    let cases: &[(&[MachineState], &[u8], SafetyLevel, &str)] = &[
        (&[Online], &[], Empty, "No files yet"),
        (&[Online], &[1], Warning, "Only on 1 machine: there is no second copy"),
        (&[Online; 2], &[3], Safe, "Safe on 2 machines"),
        (&[Online; 3], &[3], Safe, "Safe on 3 machines"),
        (&[Online; 3], &[2, 3], Safe, "Safe on 2 machines"),
        (&[Online; 3], &[1, 3], Warning, "There is only 1 copy of k1"),
        (&[Online; 8], &[3], Safe, "Safe on 3 machines, as far as this machine can see"),
        (&[Online, Online, Away], &[3], Warning, "c is offline: 2 of 3 copies are reachable"),
        (&[Online, Copying, Away], &[3], Warning, "c is offline: copies may be missing"),
        (&[Online, Away, Away], &[3], Warning, "b is offline: 1 of 3 copies is reachable"),
        (&[Online, Away, Away], &[2], Critical, "b is offline: some files may be unreadable"),
        (&[Online, Online, Online, Away], &[3], Warning, "d is offline: some files may be on only 2 machines"),
        (&[Online, Online, Online, Excluded], &[4], Warning, "d no longer stores copies: 3 of 4 copies are reachable"),
        (&[Online, Online, Draining], &[3], Warning, "Kept on 2 machines, but 3 copies are wanted"),
        (&[Online, Online, NotStoring], &[2], Safe, "Safe on 2 machines"),
        (&[Online, Online, Copying], &[3], Warning, "Copies are still being made on c"),
        (&[Online, Online, Full], &[3], Warning, "c is full: new files get too few copies"),
        (&[Online, Online, Full], &[2], Unknown, "Checking the copies"),
        (&[Online, Online, Unreliable], &[2], Warning, "The copies on c failed a check and do not count"),
        (&[NotStoring, Online, Online], &[2], Unknown, "This machine stores no copies and cannot check them"),
        (&[NotStoring], &[2], Critical, "No machine stores copies"),
    ];
    for (states, wanted, level, summary) in cases {
        let verdict = network(states, wanted).summary();
        assert_eq!((verdict.level, &*verdict.summary), (*level, *summary), "{states:?} {wanted:?}");
    }
}

#[test]
fn two_machines_are_complete_unless_more_copies_are_required() {
    use PairPolicy::{Strict, TwoAreEnough};
    type Case = (PairPolicy, &'static [MachineState], &'static [u8], SafetyLevel, &'static str, &'static str);
    const TOO_FEW: &str = "/copies/ Day";

    let cases: &[Case] = &[
        (TwoAreEnough, &[Online; 2], &[3], Safe, "Safe on 2 machines", ""),
        (TwoAreEnough, &[Online; 2], &[2, 3], Safe, "Safe on 2 machines", ""),
        (TwoAreEnough, &[Online, Online, NotStoring], &[3], Safe, "Safe on 2 machines", ""),
        (TwoAreEnough, &[Online; 2], &[4], Warning, "Kept on 2 machines, but 4 copies are wanted", TOO_FEW),
        (TwoAreEnough, &[Online; 2], &[3, 4], Warning, "Kept on 2 machines, but 4 copies are wanted", TOO_FEW),
        (
            TwoAreEnough,
            &[Online, Away],
            &[3],
            Warning,
            "b is offline: 1 of 2 copies is reachable",
            "b/away/ RepairDelay",
        ),
        (
            TwoAreEnough,
            &[Online, Online, Away],
            &[3],
            Warning,
            "c is offline: 2 of 3 copies are reachable",
            "c/away/ RepairDelay",
        ),
        (Strict, &[Online; 2], &[3], Warning, "Kept on 2 machines, but 3 copies are wanted", TOO_FEW),
        (
            TwoAreEnough,
            &[Online, Online, Excluded],
            &[3],
            Warning,
            "c no longer stores copies: 2 of 3 copies are reachable",
            TOO_FEW,
        ),
    ];
    for (row, (policy, states, wanted, level, summary, alarms)) in cases.iter().enumerate() {
        let facts = Facts { pair_policy: *policy, ..network(states, wanted) };
        let verdict = facts.summary();
        assert_eq!((verdict.level, &*verdict.summary, &*facts.alarms()), (*level, *summary, *alarms), "row {row}");
    }
}

#[test]
fn long_absent_machine_is_an_alarm_but_a_danger_only_without_a_replacement() {
    for (wanted, summary) in [(2, "Safe on 2 machines"), (3, "c is offline: 2 of 3 copies are reachable")] {
        let mut facts = network(&[Online, Online, Away], &[wanted]);
        let absent = facts.status.machines[2].peer_id.clone();
        facts.checked().local.repair_at.retain(|peer, _| peer.to_string() != absent);
        assert_eq!(facts.alarms(), "c/away/ RepairDelay");
        facts.dismissed.insert(format!("{absent}/away/"));
        assert_eq!(facts.alarms(), "");
        assert_eq!(facts.summary().summary, summary);
    }
}

#[test]
fn no_fault_or_doubt_is_called_safe() {
    let cases: &[(FactsChange, SafetyLevel)] = &[
        (|facts| facts.status.damaged = 1, Warning),
        (|facts| facts.status.catalogue_full = true, Warning),
        (|facts| facts.status.draining = true, Warning),
        (|facts| facts.disk(DiskState::ReadOnly), Warning),
        (|facts| facts.disk(DiskState::Failing), Critical),
        (|facts| facts.status.identity = Some(IdentityFault::Copied), Critical),
        (|facts| facts.sync(0, "in_step", NOW, 1), Warning),
        (|facts| facts.checked().local.unavailable = 1, Unknown),
        (|facts| facts.checked().local.lacks_manifest = true, Unknown),
        (|facts| facts.checked().local.is_full = true, Unknown),
        (|facts| facts.checked().local.indexing = true, Unknown),
        (|facts| facts.checked().complete.extend([(PeerId::random(), None)]), Unknown),
        (|facts| facts.checked().complete.clear(), Unknown),
        (|facts| facts.check = None, Unknown),
    ];
    for (row, (change, level)) in cases.iter().enumerate() {
        let mut facts = network(&[Online; 3], &[3]);
        change(&mut facts);
        let summary = facts.summary();
        assert_eq!(summary.level, *level, "row {row}");
        assert!(!format!("{summary:?}").contains("Safe on"), "{summary:?}");
    }
}

#[test]
fn replica_count_decides_beside_a_full_machine() {
    let cases: &[(FactsChange, SafetyLevel, &str)] = &[
        (|_| (), Safe, ""),
        (|facts| facts.disk(DiskState::Full), Safe, "a/disk/full Brief"),
        (|facts| facts.counted().is_outdated = true, Unknown, ""),
        (|facts| facts.counted().names.is_partial = true, Unknown, ""),
        (|facts| facts.ail(2, NameHealth::Short), Warning, "/copies/k2 Day"),
        (|facts| facts.ail(2, NameHealth::HistoryUnreadable), Warning, "/lost/k2/history RepairDelay"),
        (|facts| facts.ail(2, NameHealth::Unreadable), Critical, "/lost/k2 RepairDelay"),
    ];
    for (row, (change, level, alarms)) in cases.iter().enumerate() {
        let mut facts = network(&[Online, Online, Full], &[2]);
        facts.counted();
        change(&mut facts);
        assert_eq!((facts.summary().level, &*facts.alarms()), (*level, *alarms), "row {row}");
    }
}

#[test]
fn silence_is_trouble_after_a_week() {
    let cases: &[(MachineState, FactsChange, &str)] = &[
        (Away, |facts| facts.sleep(2, SIX_DAYS_AGO), "c/away/ Endless"),
        (Away, |facts| facts.sleep(2, EIGHT_DAYS_AGO), "c/away/ RepairDelay"),
        (NotStoring, |facts| facts.sleep(2, EIGHT_DAYS_AGO), ""),
        (NotStoring, |facts| facts.sync(2, "in_step", SIX_DAYS_AGO, 0), ""),
        (NotStoring, |facts| facts.sync(2, "in_step", EIGHT_DAYS_AGO, 0), "c/folder/mail RepairDelay"),
        (NotStoring, |facts| facts.pin(2, EIGHT_DAYS_AGO), "c/pin/films RepairDelay"),
        (Excluded, |facts| facts.sync(2, "in_step", EIGHT_DAYS_AGO, 0), ""),
        (Online, |facts| facts.sync(0, "paused", SIX_DAYS_AGO, 0), ""),
        (Online, |facts| facts.sync(0, "paused", EIGHT_DAYS_AGO, 0), "a/folder/mail Brief"),
        (Online, |facts| facts.sync(0, "saving", EIGHT_DAYS_AGO, 1), "a/folder/mail/skipped RepairDelay"),
    ];
    for (row, (state, change, alarms)) in cases.iter().enumerate() {
        let mut facts = network(&[Online, Online, *state], &[2]);
        change(&mut facts);
        assert_eq!(facts.alarms(), *alarms, "row {row}");
    }
}

#[test]
fn restore_is_advised_first_once_the_publishers_are_gone() {
    for (state, position) in [(Excluded, Some(0)), (Online, Some(1)), (Away, None)] {
        let mut facts = network(&[Online, state], &[2]);
        let publisher: PeerId = facts.status.machines[1].peer_id.parse().expect("a peer id");
        facts.ail(2, NameHealth::Unreadable);
        let name = &mut facts.counted().names.ailing[0];
        name.last_readable = Some("k2@1".to_owned());
        name.publishers.insert(publisher);
        let advice = names::findings(&facts).remove(0).report.advice;
        assert_eq!(advice.iter().position(|line| line.contains("restore k2@1")), position, "{advice:?}");
    }
}

#[test]
fn no_finding_hides_another() {
    let mut facts = network(&[Online, Online, Away], &[1, 2, 4]);
    facts.sleep(2, SIX_DAYS_AGO);
    facts.ail(1, NameHealth::Unreadable);
    facts.ail(2, NameHealth::Unreadable);
    facts.sync(0, "failed", NOW, 1);
    facts.pin(0, EIGHT_DAYS_AGO);
    facts.counted().incomplete_pins.insert("films".into());
    for kind in ["lost", "dropped"] {
        facts.status.notices.push(NoticeLine { kind: kind.into(), name: "k2".into(), message: kind.into() });
    }
    facts.overruled.push(OverruledVersion { name: "k2".into(), own: "a/k2@3".into(), current: "b/k2@2".into() });
    let expected = [
        "a/folder/mail Brief",
        "a/folder/mail/skipped RepairDelay",
        "a/pin/films RepairDelay",
        "a/unsaved/k2/lost Brief",
        "/dropped/k2 Brief",
        "a/unsaved/k2/conflict Brief",
        "/lost/k1 Day",
        "/lost/k2 RepairDelay",
        "c/away/ Endless",
        "/copies/ Day",
    ];
    assert_eq!(facts.alarms(), expected.join(", "));
    let summary = facts.summary();
    assert!(["copies k1 2`", "copies k4 3`"].iter().all(|command| summary.advice.concat().contains(command)));

    // The same finding reported by another machine must not appear twice in the summary.
    facts.reported.insert(facts.status.machines[1].peer_id.clone(), names::findings(&facts));
    assert_eq!(facts.summary(), summary);
}

#[test]
fn daemons_on_one_computer_get_a_note() {
    let mut facts = network(&[Online; 3], &[2]);
    let peers = facts.status.machines.iter().map(|machine| machine.peer_id.clone());
    facts.computers = peers.zip(["one", "other", "one"].map(str::to_owned)).collect();
    let summary = facts.summary();
    assert_eq!(summary.summary, "Safe on 2 machines");
    assert_eq!(summary.notes[1], "a and c run on the same computer, so they would fail together.");
}

#[test]
fn a_foretold_loss_has_the_level_of_a_real_one() {
    let cases = [
        (json!([]), json!([]), None, "Nothing would be lost"),
        (
            json!([]),
            json!(["k2"]),
            Some(NameHealth::HistoryUnreadable),
            "Earlier or removed versions of k2 would be lost",
        ),
        (json!(["k2"]), json!(["k3"]), Some(NameHealth::Unreadable), "2 files (9 B) in k2 would be lost"),
    ];
    for (lost, history, health, summary) in cases {
        let counts = json!({
            "lost": lost, "lost_history": history, "lost_files": 2, "lost_bytes": 9,
            "copied_bytes": 0, "seconds": 0, "remaining": 2, "away": [],
        });
        let foretold = serde_json::from_value::<crate::report::WhatIfReport>(counts).expect("a report").judge();
        let mut facts = network(&[Online; 2], &[2]);
        if let Some(health) = health {
            facts.ail(2, health);
        }
        assert_eq!((foretold.level, &*foretold.summary), (facts.summary().level, summary));
    }
}

#[test]
fn a_file_that_is_in_use_gets_the_advice_to_close_its_program() {
    let mut facts = network(&[Online; 2], &[2]);
    facts.sync(0, "in_step", NOW, 1);
    let causes = &mut facts.status.folders[0].skipped_by_cause;
    let file = causes.remove(&SkipCause::Other).expect("a skipped file");
    causes.insert(SkipCause::InUse, file);
    let advice = facts.summary().advice;
    assert!(matches!(&advice[..], [only] if only.starts_with("Close the program")), "{advice:?}");
}
