//! Tests who may sign a membership note, and which machines stay in the member list.

use libp2p_identity::Keypair;

use super::{Departure::*, *};
use crate::{
    Label,
    admission::{Membership, RecoveryCode},
};

const DAY: u64 = 86_400;
const NOW: u64 = 20_000 * DAY;
const IDLE: PeerReportSummary = PeerReportSummary {
    stores: false,
    has_duties: false,
    has_backups: false,
    trash_seconds: DAY,
    sleeps: false,
    location: Location::UNKNOWN,
};
const SERVER: PeerReportSummary = PeerReportSummary { stores: true, ..IDLE };
const LAPTOP: PeerReportSummary = PeerReportSummary { has_duties: true, ..IDLE };

fn key(number: u8) -> Keypair {
    Keypair::ed25519_from_bytes([number; 32]).unwrap()
}

fn peer(number: u8) -> PeerId {
    key(number).public().to_peer_id()
}

fn code() -> RecoveryCode {
    RecoveryCode::new([7; 16])
}

fn network() -> String {
    Membership::private(&code().first_secret()).id().to_owned()
}

fn note(number: u8, departure: Departure, time: u64) -> MembershipNote {
    MembershipNote { machine: peer(number), time, joined: time, departure, label: Label::new("nas") }
}

fn signed(number: u8, departure: Departure, time: u64) -> SignedMembershipNote {
    let note = note(number, departure, time);
    note.sign(&key(number), &network()).or_else(|| note.sign_with_code(&code(), &network())).unwrap()
}

fn member_list_of(peer_reports: &[PeerReportSummary]) -> MemberList {
    let mut member_list = MemberList::new(true);
    for (number, peer_report) in (0..).zip(peer_reports) {
        member_list.on_report(NOW, peer(number), NOW, *peer_report);
    }
    member_list
}

#[test]
fn only_the_machine_or_the_recovery_code_signs() {
    for departure in [Cancelled, WhenSilent, Ended, Drained, Forgotten] {
        let note = note(1, departure, NOW);
        assert_eq!(note.sign(&key(2), &network()), None);
        assert_eq!(note.sign_with_code(&RecoveryCode::new([8; 16]), &network()), None);
        assert_eq!(note.sign(&key(1), &network()).is_some(), departure != Forgotten);
        assert_eq!(note.sign_with_code(&code(), &network()).is_some(), departure == Forgotten);
    }
}

#[test]
fn note_is_void_after_any_change_and_in_another_network() {
    let bytes = signed(1, Drained, NOW).bytes().to_vec();
    assert_eq!(
        blake3::hash(&bytes).to_hex().as_str(),
        "a05fbb7522f564e6950695e7536908e19ff3d64b162fa385b5bd82988ac50085"
    );
    assert_eq!(SignedMembershipNote::decode("another", &bytes), None);
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert_eq!(SignedMembershipNote::decode(&network(), &changed), None);
        assert_eq!(SignedMembershipNote::decode(&network(), &bytes[..at]), None);
    }
    assert!(crate::catalogue::SignedPublication::decode(&network(), &bytes).unwrap_err().is_unknown());
}

#[test]
fn latest_note_wins_in_any_order_and_the_recovery_code_wins_a_tie() {
    for (time, winner) in [(NOW + 1, Cancelled), (NOW, Forgotten)] {
        let notes = [signed(0, Forgotten, NOW), signed(0, Cancelled, time)];
        for order in [[0, 1], [1, 0]] {
            let mut member_list = member_list_of(&[SERVER]);
            for at in order {
                member_list.merge_note(notes[at].clone());
            }
            assert_eq!(member_list.departure(&peer(0)), Some(winner));
            assert_eq!(member_list.dialled().count(), usize::from(winner == Cancelled));
        }
    }
}

#[test]
fn watched_machine_outlasts_any_silence_and_any_crowd() {
    let mut member_list = member_list_of(&[SERVER, LAPTOP, IDLE]);
    for peer_report in [IDLE, LAPTOP] {
        for _ in 0..MAX_MACHINES {
            member_list.on_report(NOW + 1, PeerId::random(), NOW + 1, peer_report);
        }
        member_list.expire(NOW + 1);
        assert_eq!(member_list.entries().count(), MAX_MACHINES);
        assert_eq!([0, 1, 2].map(|number| member_list.get(&peer(number)).is_some()), [true, true, false]);
        member_list.expire(NOW + 3000 * DAY);
    }
    assert_eq!(Vec::from_iter(member_list.dialled()), [peer(0)]);
}

#[test]
fn open_network_watches_no_machine_and_takes_no_note() {
    let mut member_list = MemberList::new(false);
    member_list.on_handshake(NOW, peer(0), NOW, true);
    member_list.merge_note(signed(0, Drained, NOW));
    assert!(member_list.stores(&peer(0)));
    assert_eq!(member_list.dialled().count(), 0);
    member_list.expire(NOW + 30 * DAY);
    assert_eq!(member_list.get(&peer(0)), None);
}

#[test]
fn own_note_ends_no_watch_over_folders_or_copies() {
    let mut member_list = member_list_of(&[SERVER, LAPTOP, SERVER, LAPTOP]);
    for (number, departure) in (0..).zip([Drained, Drained, Ended, Forgotten]) {
        member_list.merge_note(signed(number, departure, NOW));
    }
    assert_eq!([0, 1, 2, 3].map(|number| member_list.is_gone(NOW, &peer(number))), [true, false, false, true]);
}

#[test]
fn killed_container_has_gone_after_an_hour_and_its_note_after_its_versions() {
    let mut member_list = member_list_of(&[LAPTOP]);
    member_list.merge_note(signed(0, WhenSilent, NOW - DAY));
    assert!(!member_list.is_gone(NOW + 3599, &peer(0)));
    member_list.expire(NOW + 3600);
    assert!(member_list.is_gone(NOW + 3600, &peer(0)) && member_list.get(&peer(0)).is_none());
    member_list.merge_note(signed(1, Forgotten, NOW));
    assert_eq!(member_list.spent_notes(NOW + DAY, |_| false), [].into());
    assert_eq!(member_list.spent_notes(NOW + 99 * DAY, |_| true), [].into());
    assert_eq!(member_list.spent_notes(NOW + 99 * DAY, |_| false), [peer(0)].into());
}

#[test]
fn connection_says_nothing_about_the_time_of_a_sleep() {
    let mut member_list = MemberList::new(true);
    member_list.on_connections(NOW, &[peer(0)].into());
    member_list.on_connections(NOW + 7 * DAY, &[].into());
    assert_eq!(member_list.get(&peer(0)).unwrap().last_seen, NOW);
}

#[test]
fn pruning_waits_for_the_longest_period_of_the_storing_machines() {
    let mut member_list = member_list_of(&[
        SERVER,
        PeerReportSummary { trash_seconds: 90 * DAY, ..SERVER },
        PeerReportSummary { trash_seconds: 365 * DAY, ..LAPTOP },
    ]);
    assert_eq!(member_list.longest_trash_seconds(), Some(90 * DAY));
    member_list.on_handshake(NOW, peer(3), NOW, true);
    assert_eq!(member_list.longest_trash_seconds(), None, "a storing machine has not reported yet");
    member_list.merge_note(signed(3, Forgotten, NOW));
    assert_eq!(member_list.longest_trash_seconds(), Some(90 * DAY));
}

#[test]
fn the_report_of_a_forgotten_backup_writer_stays() {
    let mut member_list = member_list_of(&[PeerReportSummary { has_backups: true, ..LAPTOP }, LAPTOP]);
    (0..2).for_each(|number| member_list.merge_note(signed(number, Forgotten, NOW)));
    member_list.expire(NOW + 400 * DAY);
    assert_eq!([0, 1].map(|number| member_list.get(&peer(number)).is_some()), [true, false]);
}
