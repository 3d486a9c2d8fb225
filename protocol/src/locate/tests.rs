//! Tests of the locate table and the handshake scheduler.

use libp2p_identity::Keypair;
use proptest::{collection::vec, prelude::*};

use super::{
    handshake_scheduler::{
        HandshakeInput, HandshakeRequest, HandshakeScheduler, MAX_CONCURRENT_HANDSHAKES, TIE_BREAK_DELAY,
    },
    *,
};
use crate::{
    placement::{REGION_TTL, closest},
    state_machine::StateMachine as _,
};

const MINUTE: Duration = Duration::from_secs(60);

fn peer(seed: u8) -> PeerId {
    Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
}

const STORING: PeerFlags = PeerFlags {
    storing: true,
    full: false,
    failing: false,
    draining: false,
    indexes_all: false,
    location: crate::site::Location::UNKNOWN,
};
const CLIENT: PeerFlags = PeerFlags { storing: false, ..STORING };

fn unlabelled(peer: PeerId) -> (PeerId, Label) {
    (peer, Label::default())
}

#[test]
fn storing_peer_counts_until_an_hour_after_disconnect() {
    let (mut now, mut table) = (Instant::now(), LocateTable::new(peer(1), true));
    assert!(table.on_handshake(now, unlabelled(peer(2)), 1, true, STORING), "a storing peer appeared");
    assert!(table.on_handshake(now, unlabelled(peer(3)), 1, true, CLIENT), "an unknown client may have been storing");
    assert!(!table.on_handshake(now, unlabelled(peer(3)), 2, true, CLIENT), "a known client is not a storing peer");
    assert!(!table.on_handshake(now, unlabelled(peer(2)), 1, true, STORING), "a repeated greeting changes nothing");
    assert!(table.on_handshake(now, unlabelled(peer(2)), 2, true, STORING), "a reconnected peer may have lost chunks");
    assert_eq!((table.reachable(), table.recent_count(now), table.missing(now)), (1, 2, vec![]));
    assert!(table.update_connected(now, |other| *other != peer(2)), "it left");
    now += MINUTE * 59;
    assert!(!table.update_connected(now, |other| *other != peer(2)));
    assert_eq!((table.reachable(), table.recent_count(now), table.missing(now)), (0, 2, vec![peer(2)]));
    assert_eq!(table.recently_greeted(now), BTreeMap::from([(peer(2), MINUTE * 59)]));
    now += MINUTE;
    assert_eq!((table.recent_count(now), table.missing(now)), (1, vec![]));
}

#[test]
fn restored_peers_count_but_are_not_candidates() {
    let (now, mut table) = (Instant::now(), LocateTable::new(peer(1), true));
    table.restore(now, [(peer(2), Duration::ZERO), (peer(3), MINUTE * 61)]);
    table.update_connected(now, |_| true);
    assert_eq!((table.reachable(), table.recent_count(now), table.recently_greeted(now).len()), (0, 2, 0));
    table.on_handshake(now, unlabelled(peer(2)), 1, true, CLIENT);
    assert_eq!(
        (table.missing(now), table.recent_count(now)),
        (vec![], 1),
        "the new greeting overrides the restored status"
    );
}

#[test]
fn draining_peer_serves_but_accepts_no_chunks() {
    let (now, mut table) = (Instant::now(), LocateTable::new(peer(1), true));
    let draining = PeerFlags { draining: true, ..STORING };
    table.on_handshake(now, (peer(2), Label::new("nas")), 1, true, STORING);
    table.on_handshake(now, unlabelled(peer(3)), 1, true, STORING);
    assert!(
        table.on_handshake(now, (peer(2), Label::new("nas")), 1, true, PeerFlags { full: true, ..STORING }),
        "it filled up"
    );
    assert_eq!((table.reachable(), table.ranking().len(), table.recent_count(now)), (2, 3, 3));
    assert!(table.on_handshake(now, (peer(2), Label::new("nas")), 1, true, draining));
    assert!(!table.on_handshake(now, (peer(2), Label::new("nas")), 1, true, draining), "nothing changed");
    assert_eq!((table.reachable(), table.recent_count(now), table.sources().len()), (1, 2, 3));
    assert!(table.all_storing().any(|known| known == (peer(2), true, draining)));
    assert_eq!((table.label(&peer(2)), table.label(&peer(3))), (Some(Label::new("nas")), None));
    assert_eq!((table.peers_with_label("nas"), table.peers_with_label("laptop")), (vec![peer(2)], vec![]));
    table.update_connected(now, |other| *other == peer(3));
    assert_eq!((table.missing(now), table.sources().len()), (vec![], 2), "it is not waited for");
    // When this node drains, it is removed from the ranking like any other draining peer.
    assert!(table.set_draining(true) && !table.set_draining(true));
    assert_eq!((table.reachable(), table.recent_count(now)), (1, 1));
    assert_eq!(table.ranking().nearest(&Key([0; 32]), 9), [peer(3)]);
    assert!(table.set_draining(false));
    assert_eq!((table.reachable(), table.recent_count(now), table.ranking().len()), (1, 2, 2));
}

#[test]
#[ignore = "run by .ci/run"]
fn table_is_bounded_and_failed_lookup_backs_off() {
    let (now, mut table) = (Instant::now(), LocateTable::new(peer(1), true));
    for number in 0..MAX_KNOWN_PEERS + 10 {
        let seed = *blake3::hash(&number.to_be_bytes()).as_bytes();
        let other = Keypair::ed25519_from_bytes(seed).expect("32 bytes are a key").public().to_peer_id();
        table.on_handshake(now, unlabelled(other), 1, false, STORING);
    }
    assert_eq!(table.all_storing().count(), MAX_KNOWN_PEERS);
    let key = Key([7; 32]);
    assert!(!table.covers(now, &key));
    table.on_lookup(now, &key, &[]);
    assert!(table.covers(now, &key) && !table.covers(now + LOOKUP_BACKOFF, &key));
}

#[test]
fn lookup_that_omits_known_peers_covers_only_its_key() {
    let (now, mut table) = (Instant::now(), LocateTable::new(peer(1), true));
    let candidates = |seeds: std::ops::Range<u8>| seeds.map(|seed| KeyedPeer::from(peer(seed))).collect::<Vec<_>>();
    let (honest, liars) = (candidates(2..202), candidates(202..252));
    // Handshakes with the peers in a lookup result happen before the result is recorded. Malicious peers complete them
    // normally.
    for known in honest.iter().step_by(2).chain(&liars) {
        table.on_handshake(now, unlabelled(known.peer), 1, true, STORING);
    }
    let (key, mut adjacent) = (Key([7; 32]), Key([7; 32]));
    adjacent.0[31] ^= 1;
    table.on_lookup(now, &key, &closest(&key, &liars, LOOKUP_RESULT_SIZE));
    assert!(table.covers(now, &key) && !table.covers(now, &adjacent));
    let all = [honest, liars].concat();
    table.on_lookup(now, &key, &closest(&key, &all, LOOKUP_RESULT_SIZE));
    assert!(table.covers(now, &adjacent));
    // A single omitted peer may just have been busy, so the result is still trusted.
    let mut answer = closest(&key, &all, LOOKUP_RESULT_SIZE + 1);
    table.on_handshake(now, unlabelled(answer.remove(1)), 1, true, STORING);
    let later = now + REGION_TTL;
    assert!(!table.covers(later, &key));
    table.on_lookup(later, &adjacent, &answer);
    assert!(table.covers(later, &key));
}

/// Returns two peer ids: one smaller and one greater than the id of peer 50.
fn pair() -> [PeerId; 2] {
    let find = |predicate: fn(&PeerId) -> bool| (60..).map(peer).find(predicate).expect("ids are spread");
    [find(|id| *id < peer(50)), find(|id| *id > peer(50))]
}

/// Runs `handshake_scheduler` until `end`, with `answer` deciding whether each handshake succeeds. Returns the
/// requested handshakes with their times.
fn run_handshakes(
    handshake_scheduler: &mut HandshakeScheduler,
    mut now: Instant,
    end: Instant,
    mut answer: impl FnMut(HandshakeRequest) -> bool,
) -> Vec<(Instant, HandshakeRequest)> {
    let mut sent = Vec::new();
    loop {
        while let Some(greet) = handshake_scheduler.poll_output() {
            sent.push((now, greet));
            let HandshakeRequest { peer, epoch, .. } = greet;
            let input = if answer(greet) {
                HandshakeInput::Greeted { peer, epoch }
            } else {
                HandshakeInput::Failed { peer, epoch }
            };
            handshake_scheduler.handle(now, input);
        }
        match handshake_scheduler.poll_timeout() {
            Some((at, _)) if at <= end => now = now.max(at),
            _ => return sent,
        }
        handshake_scheduler.handle_timeout(now);
    }
}

#[test]
fn every_peer_is_greeted_once_per_connection_and_refreshed() {
    let (now, mut handshake_scheduler) = (Instant::now(), HandshakeScheduler::new(peer(99)));
    let connected: Vec<_> = (0..50).map(|seed| (peer(seed), 1)).collect();
    handshake_scheduler.handle(now, HandshakeInput::Peers { connected: connected.clone(), discovered: false });
    let sent = run_handshakes(&mut handshake_scheduler, now, now + MINUTE, |_| true);
    assert_eq!(sent.iter().filter(|(_, greet)| !greet.refresh).count(), 50);
    assert_eq!((sent.len(), handshake_scheduler.is_settled(), handshake_scheduler.counts()), (50, false, (50, 50)));
    handshake_scheduler.handle(now, HandshakeInput::Peers { connected: connected.clone(), discovered: true });
    assert!(handshake_scheduler.is_settled());
    let refreshed = run_handshakes(&mut handshake_scheduler, now, now + MINUTE * 61, |_| true);
    assert!(refreshed.iter().all(|(_, greet)| greet.refresh));
    assert_eq!(refreshed.len(), 50, "not only the first few of them");
    let reconnected: Vec<_> = connected.iter().map(|(peer, _)| (*peer, 2)).take(1).collect();
    handshake_scheduler.handle(now, HandshakeInput::Peers { connected: reconnected, discovered: true });
    assert_eq!(run_handshakes(&mut handshake_scheduler, now, now + TIE_BREAK_DELAY, |_| true).len(), 1);
}

#[test]
fn greater_id_greets_only_if_the_other_does_not() {
    let now = Instant::now();
    let ([low, high], peers_input) =
        (pair(), HandshakeInput::Peers { connected: vec![(peer(50), 1)], discovered: true });
    let mut first = HandshakeScheduler::new(low);
    first.handle(now, peers_input.clone());
    assert_eq!(run_handshakes(&mut first, now, now, |_| true).len(), 1);

    let mut second = HandshakeScheduler::new(high);
    second.handle(now, peers_input.clone());
    assert!(run_handshakes(&mut second, now, now + TIE_BREAK_DELAY / 2, |_| true).is_empty() && !second.is_settled());
    second.handle(now + TIE_BREAK_DELAY / 2, HandshakeInput::Received { peer: peer(50), epoch: 0 });
    assert!(!second.is_settled(), "that was another connection");
    second.handle(now + TIE_BREAK_DELAY / 2, HandshakeInput::Received { peer: peer(50), epoch: 1 });
    assert!(second.is_settled() && run_handshakes(&mut second, now, now + MINUTE * 59, |_| true).is_empty());

    let mut ungreeted = HandshakeScheduler::new(high);
    ungreeted.handle(now, peers_input);
    assert_eq!(run_handshakes(&mut ungreeted, now, now + TIE_BREAK_DELAY, |_| true).len(), 1);
}

#[test]
fn failed_handshake_backs_off_without_blocking_others() {
    let (now, mut handshake_scheduler) = (Instant::now(), HandshakeScheduler::new(peer(99)));
    handshake_scheduler
        .handle(now, HandshakeInput::Peers { connected: vec![(peer(1), 1), (peer(2), 1)], discovered: true });
    let sent = run_handshakes(&mut handshake_scheduler, now, now + MINUTE * 10, |greet| greet.peer == peer(2));
    assert!(handshake_scheduler.is_settled(), "a failure counts as an attempt");
    let failed: Vec<_> = sent.iter().filter(|(_, greet)| greet.peer == peer(1)).map(|(at, _)| *at - now).collect();
    assert!((10..25).contains(&failed.len()), "{failed:?}");
    assert!(failed.windows(2).all(|pair| pair[1] - pair[0] <= MINUTE));
}

proptest! {
    /// Under any churn, the concurrency limit holds, no peer has two handshakes in flight, and every connected peer
    /// that responds eventually completes a handshake.
    #[test]
    fn greeter_invariants_hold(steps in vec((0..30_u8, 0..3_u64, any::<bool>(), 0..2000_u64), 1..120)) {
        let (mut now, mut handshake_scheduler) = (Instant::now(), HandshakeScheduler::new(peer(15)));
        let (mut connected, mut open) = (BTreeMap::new(), Vec::<HandshakeRequest>::new());
        for (seed, epoch, present, wait) in steps {
            now += Duration::from_millis(wait);
            if present { connected.insert(peer(seed), epoch); } else { connected.remove(&peer(seed)); }
            let all = connected.iter().map(|(peer, epoch)| (*peer, *epoch)).collect();
            handshake_scheduler.handle(now, HandshakeInput::Peers { connected: all, discovered: true });
            handshake_scheduler.handle_timeout(now);
            open.extend(std::iter::from_fn(|| handshake_scheduler.poll_output()));
            prop_assert!(open.len() <= MAX_CONCURRENT_HANDSHAKES);
            prop_assert!(open.iter().all(|one| open.iter().filter(|other| other.peer == one.peer).count() == 1));
            if wait % 3 == 0 && !open.is_empty() {
                let HandshakeRequest { peer, epoch, .. } = open.swap_remove(usize::try_from(wait).expect("small") % open.len());
                handshake_scheduler.handle(now, if present { HandshakeInput::Greeted { peer, epoch } } else { HandshakeInput::Failed { peer, epoch } });
            }
        }
        for HandshakeRequest { peer, epoch, .. } in open {
            handshake_scheduler.handle(now, HandshakeInput::Greeted { peer, epoch });
        }
        run_handshakes(&mut handshake_scheduler, now, now + MINUTE * 2, |_| true);
        prop_assert_eq!(handshake_scheduler.counts(), (connected.len(), connected.len()));
        prop_assert!(handshake_scheduler.is_settled());
    }
}
