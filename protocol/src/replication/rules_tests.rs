//! Tests each assignment, deletion and eviction rule of the [replication module](super), with one node and one chunk.

mod audits;
mod copies;
mod scans;
mod unreadable;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p_identity::{Keypair, PeerId};
use proptest::{collection::vec, prelude::*};

use super::{repair_loop::ChunkRole, *};
use crate::{
    Cid, Codec,
    placement::{KeyedPeer, STAND_INS},
    ranking::Ranking,
    rng::SeededRng,
    state_machine::StateMachine as _,
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const STORING: PeerFlags = PeerFlags {
    storing: true,
    full: false,
    failing: false,
    draining: false,
    indexes_all: false,
    location: crate::site::Location::UNKNOWN,
};
const K: u8 = 3;

/// Returns `count` distinct peer ids. Any 32 bytes are a valid ed25519 secret key.
fn peers(count: u8) -> Vec<PeerId> {
    let peer = |seed| Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id();
    (1..=count).map(peer).collect()
}

fn entry(name: &str) -> ChunkRef {
    ChunkRef { cid: Cid::of(Codec::Raw, name.as_bytes()), length: 1 << 20 }
}

/// Returns a row that one publication references.
fn published(entry: ChunkRef) -> ReferenceRow {
    let mut row = ReferenceRow::new(entry, LocalTime(0));
    row.add_reference(Referrer { publication: 1, copies: K });
    row
}

/// Sorts the peers by distance to a chunk.
fn nearest(peers: &[PeerId], entry: ChunkRef) -> Vec<PeerId> {
    let ranking = Ranking::new(peers.iter().copied().map(KeyedPeer::from));
    ranking.nearest(&entry.key(), peers.len())
}

/// A repair loop with an in-memory reference table.
struct LoopFixture {
    repair: RepairLoop,
    rows: BTreeMap<Key, ScannedRow>,
    now: Instant,
    /// Time and peer of each audit.
    audited: Vec<(Instant, PeerId)>,
}

impl LoopFixture {
    /// Creates node `local`, connected to all other `peers`.
    fn new(peers: &[PeerId], local: PeerId) -> Self {
        Self::with_config(RepairConfig::default(), peers, local)
    }

    fn with_config(settings: RepairConfig, peers: &[PeerId], local: PeerId) -> Self {
        let now = Instant::now();
        let repair = RepairLoop::new(local, true, settings, now, LocalTime(0), SeededRng::new(1));
        let mut node = Self { repair, rows: BTreeMap::new(), now, audited: Vec::new() };
        node.send(RepairInput::MaxCopies(K));
        for peer in peers.iter().filter(|peer| **peer != local) {
            node.send(RepairInput::Seen(*peer));
            node.send(RepairInput::Flags(*peer, STORING));
        }
        node
    }

    fn with(mut self, row: ReferenceRow, held: bool) -> Self {
        let key = row.entry.key();
        self.rows.insert(key, ScannedRow { key, row, held });
        self.send(RepairInput::Changed(KeyRange::single(key)));
        self
    }

    /// Handles an input, answers the resulting scans and audits, and returns the other outputs.
    fn send(&mut self, input: RepairInput) -> Vec<RepairOutput> {
        self.repair.handle(self.now, input);
        self.outputs()
    }

    /// Advances time, firing the node's timers on the way.
    fn wait(&mut self, time: Duration) -> Vec<RepairOutput> {
        let (until, mut outputs) = (self.now + time, self.outputs());
        while let Some((at, _)) = self.repair.poll_timeout()
            && at <= until
        {
            self.now = self.now.max(at);
            self.repair.handle_timeout(self.now);
            outputs.extend(self.outputs());
        }
        self.now = until;
        self.repair.handle_timeout(self.now);
        outputs.extend(self.outputs());
        outputs
    }

    fn outputs(&mut self) -> Vec<RepairOutput> {
        let mut outputs = Vec::new();
        while let Some(output) = self.repair.poll_output() {
            match output {
                RepairOutput::Scan { scan, range } => {
                    let rows = self.rows.values().filter(|row| range.contains(&row.key)).cloned().collect();
                    self.repair.handle(self.now, RepairInput::Rows { scan, rows, ended: true });
                }
                // Every audit is clean.
                RepairOutput::Audit(peer) => {
                    self.audited.push((self.now, peer));
                    self.repair.handle(self.now, RepairInput::Audited(peer, AuditOutcome::Equal));
                }
                other => outputs.push(other),
            }
        }
        outputs
    }

    fn role(&self, entry: ChunkRef) -> ChunkRole {
        self.repair.role(self.now, &entry.key(), &published(entry))
    }
}

fn queries(outputs: &[RepairOutput]) -> usize {
    outputs.iter().filter(|output| matches!(output, RepairOutput::Query { .. })).count()
}

fn frees(outputs: &[RepairOutput]) -> bool {
    outputs.iter().any(|output| matches!(output, RepairOutput::Free(_)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    /// A peer does not count as a holder if it was caught lying, or if it is full and not known to hold the chunk.
    #[test]
    fn chunk_is_assigned_to_the_k_nearest_credible_peers_within_k_plus_twelve(
        count in 1..20_u8, states in vec(prop_oneof![6 => 0..2_u8, 1 => 2..4_u8], 20), name: u64,
    ) {
        let (all, chunk) = (peers(count), entry(&name.to_string()));
        let order = nearest(&all, chunk);
        let unreliable = |at: usize| states[at] < 2;
        for (rank, local) in order.iter().enumerate() {
            let mut node = LoopFixture::new(&all, *local);
            for (at, peer) in order.iter().enumerate().filter(|(at, _)| *at != rank && unreliable(*at)) {
                match states[at] {
                    0 => { node.send(RepairInput::Flags(*peer, PeerFlags { full: true, ..STORING })); }
                    _ => { node.send(RepairInput::Audited(*peer, AuditOutcome::Lied(vec![chunk.key()]))); }
                }
            }
            let credible = (0..rank).filter(|at| !unreliable(*at)).count();
            let assigned = credible < usize::from(K) && rank < usize::from(K) + STAND_INS;
            prop_assert_eq!(node.role(chunk) == ChunkRole::Assigned, assigned, "rank {}", rank);
        }
    }
}

#[test]
fn restart_moves_nothing_and_departure_reassigns_to_one_peer() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut took = Vec::new();
    for (rank, local) in order.iter().enumerate().filter(|(rank, _)| *rank != 1) {
        let held = rank < usize::from(K);
        let mut node = LoopFixture::new(&all, *local).with(published(chunk), held);
        let left = node.now;
        node.send(RepairInput::Left(order[1], left));
        assert_eq!(queries(&node.wait(14 * MINUTE)), 0, "rank {rank} moves within the delay");
        let mut back = LoopFixture::new(&all, *local).with(published(chunk), held);
        back.send(RepairInput::Left(order[1], left));
        back.wait(14 * MINUTE);
        back.send(RepairInput::Seen(order[1]));
        assert_eq!(queries(&back.wait(HOUR)), 0, "it came back");
        took.extend((queries(&node.wait(2 * MINUTE)) > 0).then_some(rank));
    }
    assert_eq!(took, [usize::from(K)], "only the next nearest takes over");
}

#[test]
fn peer_that_lacks_a_chunk_is_credible_for_the_repair_delay() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut node = LoopFixture::new(&all, order[3]);
    node.send(RepairInput::Audited(order[0], AuditOutcome::Lacks { keys: vec![chunk.key()], filling: false }));
    node.repair.handle_timeout(node.now + 14 * MINUTE);
    let role =
        |node: &LoopFixture, after: Duration| node.repair.role(node.now + after, &chunk.key(), &published(chunk));
    assert_eq!((role(&node, 14 * MINUTE), role(&node, 15 * MINUTE)), (ChunkRole::Cached, ChunkRole::Assigned));
    node.send(RepairInput::Audited(order[0], AuditOutcome::Equal));
    assert_eq!(role(&node, HOUR), ChunkRole::Cached);
}

/// Missing chunks are remembered only for current neighbours. A peer that leaves the view and returns starts without
/// that record.
#[test]
fn returning_neighbour_is_not_assumed_to_be_filling() {
    let (all, chunk, other) = (peers(9), entry("a chunk"), entry("another"));
    let order = nearest(&all, chunk);
    for (away, role) in [(14 * MINUTE, ChunkRole::Cached), (16 * MINUTE, ChunkRole::Assigned)] {
        let mut node = LoopFixture::new(&all, order[3]);
        let lacks = |keys| RepairInput::Audited(order[0], AuditOutcome::Lacks { keys, filling: false });
        node.send(lacks(vec![chunk.key(), other.key()]));
        node.send(RepairInput::Left(order[0], node.now));
        node.wait(away);
        node.send(RepairInput::Seen(order[0]));
        node.send(lacks(vec![chunk.key()]));
        let later = node.now + 2 * MINUTE;
        assert_eq!(node.repair.role(later, &chunk.key(), &published(chunk)), role, "away for {away:?}");
    }
}

#[test]
fn delay_restarts_when_a_full_peer_has_space_again() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut node = LoopFixture::new(&all, order[3]);
    let report =
        |node: &mut LoopFixture, full| drop(node.send(RepairInput::Flags(order[0], PeerFlags { full, ..STORING })));
    let lacks = || RepairInput::Audited(order[0], AuditOutcome::Lacks { keys: vec![chunk.key()], filling: false });
    let role = |node: &LoopFixture, after| node.repair.role(node.now + after, &chunk.key(), &published(chunk));
    report(&mut node, true);
    node.send(lacks());
    assert_eq!(role(&node, HOUR), ChunkRole::Assigned);
    report(&mut node, false);
    assert_eq!(role(&node, HOUR), ChunkRole::Cached, "it fetches its share itself");
    node.send(lacks());
    assert_eq!((role(&node, 14 * MINUTE), role(&node, 15 * MINUTE)), (ChunkRole::Cached, ChunkRole::Assigned));
}

/// Adds a pin to `row`.
fn pinned(mut row: ReferenceRow) -> ReferenceRow {
    row.add_reference(Referrer { publication: 99, copies: PIN });
    row
}

/// A pinned chunk is assigned however distant it is. A draining node has no other assignment.
#[test]
fn pinned_chunk_is_assigned_even_while_leaving() {
    let (all, chunk) = (peers(12), entry("a chunk"));
    let order = nearest(&all, chunk);
    let role = |node: &LoopFixture, row: ReferenceRow| node.repair.role(node.now, &chunk.key(), &row);
    let far = LoopFixture::new(&all, order[11]);
    assert_eq!(role(&far, pinned(published(chunk))), ChunkRole::Assigned);
    assert_eq!(role(&far, pinned(ReferenceRow::new(chunk, LocalTime(0)))), ChunkRole::Assigned, "even if unpublished");
    assert_eq!(far.role(chunk), ChunkRole::Cached);
    let mut near = LoopFixture::new(&all, order[0]);
    assert_eq!(near.role(chunk), ChunkRole::Assigned);
    near.send(RepairInput::Draining(true));
    assert_eq!(near.role(chunk), ChunkRole::Cached);
    assert_eq!(role(&near, pinned(published(chunk))), ChunkRole::Assigned);
}

#[test]
fn pinned_chunk_is_fetched_even_if_distant_or_unpublished() {
    let (all, chunk) = (peers(12), entry("a chunk"));
    let order = nearest(&all, chunk);
    for row in [pinned(published(chunk)), pinned(ReferenceRow::new(chunk, LocalTime(0)))] {
        let mut node = LoopFixture::new(&all, order[11]).with(row, false);
        let outputs = node.wait(MINUTE);
        // There are no new outputs, because the queries were already sent during the call to `with`.
        assert!(outputs.is_empty(), "{outputs:?}");
        let pulls: Vec<RepairOutput> = (1..=11)
            .flat_map(|request| node.send(RepairInput::Holdings { request, has: Some(vec![request == 1]) }))
            .collect();
        assert!(
            matches!(&pulls[..], [RepairOutput::Pull { entry, from }] if *entry == chunk && from.len() == 1),
            "{pulls:?}"
        );
    }
}

#[test]
fn pinned_chunk_is_counted_and_never_freed_or_evicted() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let grace = RepairConfig::default().grace;
    let mut node = LoopFixture::new(&all, order[8]).with(pinned(ReferenceRow::new(chunk, LocalTime(0))), true);
    assert_eq!(node.repair.assigned(), 1, "at once");
    node.wait(2 * MINUTE);
    let catalogue_syncs: Vec<_> = order[..8].iter().map(|peer| RepairInput::CaughtUp(*peer, node.now)).collect();
    catalogue_syncs.into_iter().for_each(|input| assert!(node.send(input).is_empty()));
    assert!(!frees(&node.wait(3 * grace)));
    assert_eq!(node.repair.assigned(), 1);
    node = node.with(ReferenceRow::new(chunk, LocalTime(0)), true);
    assert_eq!(node.repair.assigned(), 0, "unpinned");
    let mut node = LoopFixture::new(&all, order[8]).with(pinned(published(chunk)), true);
    node.wait(25 * HOUR);
    assert!(proofs(&node.send(RepairInput::Space { used: 92, capacity: 100 })).is_empty());
}

/// Deletion waits for catalogue syncs for at most seven grace periods. An unreadable manifest pauses deletion,
/// including deletion by the `gc` command.
#[test]
fn unreferenced_chunk_is_freed_after_grace_and_catalogue_syncs() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    let grace = RepairConfig::default().grace;
    let fresh = || LoopFixture::new(&all, all[0]).with(ReferenceRow::new(chunk, LocalTime(0)), true);
    let catalogue_syncs =
        |node: &mut LoopFixture| all[1..].iter().map(|peer| RepairInput::CaughtUp(*peer, node.now)).collect::<Vec<_>>();
    // While no catalogue sync has completed, the node requests syncs and keeps the chunk.
    let mut node = fresh();
    let outputs = node.wait(grace + HOUR);
    assert!(!frees(&outputs) && outputs.iter().any(|output| matches!(output, RepairOutput::CatalogueSync(_))));
    // Connected peers that never complete a catalogue sync are awaited no longer than departed peers.
    assert!(!frees(&node.wait(6 * grace - HOUR - MINUTE)));
    assert!(frees(&node.wait(20 * MINUTE)));
    // Both peers complete a catalogue sync within the grace period.
    let mut node = fresh();
    node.wait(2 * MINUTE);
    catalogue_syncs(&mut node).into_iter().for_each(|input| assert!(node.send(input).is_empty()));
    assert!(!frees(&node.wait(grace - 3 * MINUTE)));
    assert!(frees(&node.wait(3 * MINUTE)), "within two minutes");
    // One peer's catalogue sync does not count, because it did not begin after the chunk became unreferenced.
    let mut node = fresh();
    node.send(RepairInput::CaughtUp(all[1], node.now));
    node.wait(MINUTE);
    node.send(RepairInput::CaughtUp(all[2], node.now));
    assert!(!frees(&node.wait(grace + HOUR)));
    // An unreadable manifest may reference the chunk.
    let mut node = fresh();
    node.wait(MINUTE);
    catalogue_syncs(&mut node).into_iter().for_each(|input| assert!(node.send(input).is_empty()));
    let until = node.now + 2 * grace;
    node.send(RepairInput::PauseGc(Some(GcPause::Until(until))));
    assert!(!frees(&node.wait(2 * grace - MINUTE)));
    assert_eq!(node.repair.gc_limit(node.now), GcLimit::default(), "manual collection is paused too");
    assert!(frees(&node.wait(2 * MINUTE)) && !node.repair.is_gc_paused(), "not for ever");
    // The chunk is referenced again.
    let mut node = fresh().with(published(chunk), true);
    node.wait(MINUTE);
    catalogue_syncs(&mut node).into_iter().for_each(|input| assert!(node.send(input).is_empty()));
    assert!(!frees(&node.wait(3 * grace)));
}

#[test]
fn catalogue_sync_counts_from_its_start_and_departed_peers_are_awaited() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    let grace = RepairConfig::default().grace;
    // Both catalogue syncs begin before the removal and end after it, so they may have missed a later reference and do
    // not count.
    let mut node = LoopFixture::new(&all, all[0]);
    node.wait(MINUTE);
    let begun = node.now;
    node.wait(HOUR);
    let mut row = published(chunk);
    row.remove_reference(1, LocalTime(61 * 60));
    let mut node = node.with(row, true);
    node.wait(MINUTE);
    all[1..].iter().for_each(|peer| assert!(node.send(RepairInput::CaughtUp(*peer, begun)).is_empty()));
    assert!(!frees(&node.wait(grace + HOUR)));
    all[1..].iter().for_each(|peer| drop(node.send(RepairInput::CaughtUp(*peer, node.now))));
    assert!(frees(&node.wait(MINUTE)));
    // A departed peer may return with a reference, so it is awaited for seven grace periods.
    let mut node = LoopFixture::new(&all, all[0]);
    node.wait(2 * grace);
    node.send(RepairInput::Left(all[2], node.now));
    let mut node = node.with(ReferenceRow::new(chunk, LocalTime(2 * grace.as_secs())), true);
    node.wait(2 * MINUTE);
    assert!(node.send(RepairInput::CaughtUp(all[1], node.now)).is_empty());
    let outputs = node.wait(7 * grace - 4 * MINUTE);
    assert!(!frees(&outputs));
    assert!(frees(&node.wait(20 * MINUTE)));
}

#[test]
fn short_grace_period_shortens_the_gc_intervals() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    let grace = Duration::from_secs(5);
    let settings = RepairConfig { grace, ..RepairConfig::default() };
    let mut node = LoopFixture::with_config(settings, &all, all[0]).with(ReferenceRow::new(chunk, LocalTime(0)), true);
    let count_catalogue_syncs = |outputs: Vec<RepairOutput>| {
        outputs.iter().filter(|output| matches!(output, RepairOutput::CatalogueSync(_))).count()
    };
    // Peers that have not completed a catalogue sync are asked again after an interval.
    assert_eq!(count_catalogue_syncs(node.wait(grace * 3 - Duration::from_millis(1))), 2);
    assert_eq!(count_catalogue_syncs(node.wait(grace * 2)), 4);
    all[1..].iter().for_each(|peer| assert!(node.send(RepairInput::CaughtUp(*peer, node.now)).is_empty()));
    assert!(frees(&node.wait(grace)));
    // Full scans keep a minimum interval even without a grace period.
    let settings = RepairConfig { grace: Duration::ZERO, ..settings };
    let mut node = LoopFixture::with_config(settings, &all, all[0]).with(ReferenceRow::new(chunk, LocalTime(0)), true);
    let (until, mut times) = (node.now + Duration::from_secs(10), 0);
    while let Some((at, _)) = node.repair.poll_timeout()
        && at <= until
        && times < 1000
    {
        node.now = node.now.max(at);
        node.repair.handle_timeout(node.now);
        node.outputs();
        times += 1;
    }
    assert!(times < 50, "{times}");
}

#[test]
fn eviction_needs_low_space_and_proofs_from_k_holders_past_probation() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut node = LoopFixture::new(&all, order[8]).with(published(chunk), true);
    assert!(proofs(&node.wait(25 * HOUR)).is_empty(), "enough space");
    let mut asked = proofs(&node.send(RepairInput::Space { used: 92, capacity: 100 }));
    asked.sort_by_key(|(_, peer)| order.iter().position(|other| other == peer));
    assert_eq!(asked.iter().map(|(_, peer)| *peer).collect::<Vec<_>>(), order[..3]);
    let proved = |at: usize, proved| RepairInput::Proved { request: asked[at].0, proved };
    assert!(node.send(proved(0, Some(vec![true]))).is_empty() && node.send(proved(1, Some(vec![true]))).is_empty());
    assert_eq!(node.send(proved(2, Some(vec![true]))), [RepairOutput::Evict(vec![chunk])]);
    // The holders joined less than a day ago, so they are still on probation and are not asked for proofs.
    let mut young = LoopFixture::new(&all, order[8]).with(published(chunk), true);
    young.wait(23 * HOUR);
    assert!(proofs(&young.send(RepairInput::Space { used: 92, capacity: 100 })).is_empty());
    assert!(proofs(&young.wait(HOUR - MINUTE)).is_empty());
    assert_eq!(proofs(&young.wait(2 * MINUTE)).len(), 3, "as soon as it is a day");
    // One holder was caught lying.
    let mut node = LoopFixture::new(&all, order[8]).with(published(chunk), true);
    node.wait(25 * HOUR);
    node.send(RepairInput::Audited(order[1], AuditOutcome::Lied(vec![])));
    let asked = proofs(&node.send(RepairInput::Space { used: 92, capacity: 100 }));
    assert!(asked.len() == 3 && asked.iter().all(|(_, peer)| [order[0], order[2], order[3]].contains(peer)));
}

/// A peer that failed a proof is known to lack the chunk, and is not asked again.
#[test]
fn copy_stays_after_a_failed_proof_or_with_fewer_than_k_peers() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut node = LoopFixture::new(&all, order[3]).with(published(chunk), true);
    node.wait(25 * HOUR);
    let asked = proofs(&node.send(RepairInput::Space { used: 92, capacity: 100 }));
    for (at, (request, _)) in asked.into_iter().enumerate() {
        assert!(node.send(RepairInput::Proved { request, proved: Some(vec![at != 1]) }).is_empty());
    }
    // A full scan runs before an audit can clear the failure.
    node.send(RepairInput::Space { used: 50, capacity: 100 });
    assert!(proofs(&node.send(RepairInput::Space { used: 92, capacity: 100 })).is_empty(), "it is known to lack it");
    // This node stores nothing itself and knows only two storing peers, which is fewer than k.
    let mut node = LoopFixture::new(&[], order[8]);
    node.repair = RepairLoop::new(order[8], false, RepairConfig::default(), node.now, LocalTime(0), SeededRng::new(1));
    node.send(RepairInput::MaxCopies(K));
    for peer in &order[..2] {
        node.send(RepairInput::Seen(*peer));
        node.send(RepairInput::Flags(*peer, STORING));
    }
    let mut node = node.with(published(chunk), true);
    node.wait(25 * HOUR);
    assert!(proofs(&node.send(RepairInput::Space { used: 92, capacity: 100 })).is_empty());
    // A third peer completes the replica set.
    node.send(RepairInput::Seen(order[2]));
    node.send(RepairInput::Flags(order[2], STORING));
    assert_eq!(proofs(&node.wait(25 * HOUR)).len(), 3);
}

fn proofs(outputs: &[RepairOutput]) -> Vec<(u64, PeerId)> {
    let proof = |output: &RepairOutput| match output {
        RepairOutput::Prove { request, peer, .. } => Some((*request, *peer)),
        _ => None,
    };
    outputs.iter().filter_map(proof).collect()
}

#[test]
fn full_node_evicts_in_batches_and_backs_off_from_silent_peers() {
    let all = peers(4);
    // All three peers are nearer to these chunks than this node.
    let cached = |name: u32| Some(entry(&name.to_string())).filter(|entry| nearest(&all, *entry)[3] == all[0]);
    let mut node = LoopFixture::new(&all, all[0]);
    for chunk in (0..).filter_map(cached).take(REQUEST_KEYS + 10) {
        node = node.with(published(chunk), true);
    }
    node.wait(25 * HOUR);
    let mut asked = proofs(&node.send(RepairInput::Space { used: 96, capacity: 100 }));
    assert_eq!(asked.len(), 3);
    // One holder does not answer.
    let (silent, others) = (asked[0], asked.split_off(1));
    assert!(node.send(RepairInput::Proved { request: silent.0, proved: None }).is_empty());
    for (request, _) in others {
        assert!(node.send(RepairInput::Proved { request, proved: Some(vec![true; REQUEST_KEYS]) }).is_empty());
    }
    assert!(proofs(&node.wait(9 * MINUTE)).is_empty(), "not asked again at once");
    // The node still counts as full, though it is below the eviction threshold.
    node.send(RepairInput::Space { used: 88, capacity: 100 });
    let (mut asked, mut gone) = (proofs(&node.wait(2 * MINUTE)), BTreeSet::new());
    for _ in 0..3 {
        assert_eq!(asked.len(), 3);
        let mut next = Vec::new();
        for (request, _) in asked {
            for output in node.send(RepairInput::Proved { request, proved: Some(vec![true; REQUEST_KEYS]) }) {
                match output {
                    RepairOutput::Evict(entries) => gone.extend(entries.iter().map(ChunkRef::key)),
                    other => next.extend(proofs(&[other])),
                }
            }
        }
        asked = next;
    }
    assert_eq!(gone.len(), REQUEST_KEYS + 10);
}

#[test]
fn replica_set_change_invalidates_proofs() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut node = LoopFixture::new(&all, order[8]).with(published(chunk), true);
    node.wait(25 * HOUR);
    let asked = node.send(RepairInput::Space { used: 92, capacity: 100 });
    let requests: Vec<u64> = asked
        .iter()
        .filter_map(|output| match output {
            RepairOutput::Prove { request, .. } => Some(*request),
            _ => None,
        })
        .collect();
    let proved = |at: usize| RepairInput::Proved { request: requests[at], proved: Some(vec![true]) };
    assert!(node.send(proved(0)).is_empty() && node.send(proved(1)).is_empty());
    // A holder starts draining, so the fourth peer joins the replica set without having proved anything.
    node.send(RepairInput::Flags(order[0], PeerFlags { draining: true, ..STORING }));
    let outputs = node.send(proved(2));
    assert!(!outputs.iter().any(|output| matches!(output, RepairOutput::Evict(_))), "{outputs:?}");
}

#[test]
fn full_node_fetches_nothing_until_it_has_space() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    let mut node = LoopFixture::new(&all, all[0]);
    node.send(RepairInput::Space { used: 95, capacity: 100 });
    assert!(node.repair.is_full());
    let mut node = node.with(published(chunk), false);
    assert_eq!(queries(&node.wait(7 * HOUR)), 0);
    assert_eq!(queries(&node.send(RepairInput::Space { used: 90, capacity: 100 })), 0, "still full");
    assert!(queries(&node.send(RepairInput::Space { used: 85, capacity: 100 })) > 0 && !node.repair.is_full());
    let mut node = LoopFixture::new(&all, all[0]);
    node.send(RepairInput::Space { used: 0, capacity: 0 });
    assert!(node.repair.is_full(), "zero capacity");
}

#[test]
fn node_is_full_from_95_until_85_percent_and_evicts_from_90() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let mut node = LoopFixture::new(&all, order[8]).with(published(chunk), true);
    node.wait(25 * HOUR);
    assert!(proofs(&node.send(RepairInput::Space { used: 89, capacity: 100 })).is_empty());
    assert_eq!(proofs(&node.send(RepairInput::Space { used: 90, capacity: 100 })).len(), usize::from(K));
    let mut node = LoopFixture::new(&all, order[8]);
    for (used, full) in [(94, false), (95, true), (94, true), (86, true), (85, false), (94, false), (95, true)] {
        node.send(RepairInput::Space { used, capacity: 100 });
        assert_eq!(node.repair.is_full(), full, "{used} %");
    }
}

#[test]
fn becoming_full_clears_the_repair_queue() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    let mut node = LoopFixture::new(&all, all[0]).with(published(chunk), false);
    assert_eq!(node.repair.backlog().0, 1);
    node.send(RepairInput::Space { used: 95, capacity: 100 });
    for request in 1..all.len() as u64 {
        assert!(node.send(RepairInput::Holdings { request, has: Some(vec![true]) }).is_empty());
    }
    assert_eq!(node.repair.backlog().0, 0);
}

#[test]
fn full_peer_is_credible_for_chunks_it_holds() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    for has in [true, false] {
        let mut node = LoopFixture::new(&all, order[3]).with(published(chunk), false);
        let asked = node.send(RepairInput::Flags(order[0], PeerFlags { full: true, ..STORING }));
        assert!(queries(&asked) > 2 && node.role(chunk) == ChunkRole::Assigned, "its holdings are unknown");
        let mut pulls = 0;
        for output in asked {
            let RepairOutput::Query { request, peer, .. } = output else { panic!("{output:?}") };
            let report = vec![has || peer != order[0]];
            pulls += node.send(RepairInput::Holdings { request, has: Some(report) }).len();
        }
        let expected = if has { (ChunkRole::Cached, 0) } else { (ChunkRole::Assigned, 1) };
        assert_eq!((node.role(chunk), pulls), expected);
    }
}

#[test]
fn archive_notes_a_missing_chunk_only_for_the_peers_that_should_have_it() {
    let all = peers(9);
    let chunk = entry("a chunk");
    let order = nearest(&all, chunk);
    for (holders, lacked) in [(3, 0), (2, 1)] {
        let settings = RepairConfig { is_archive: true, ..RepairConfig::default() };
        let mut node = LoopFixture::with_config(settings, &all, order[8]);
        let key = chunk.key();
        node.rows.insert(key, ScannedRow { key, row: published(chunk), held: false });
        let asked = node.send(RepairInput::Changed(KeyRange::single(key)));
        assert!(queries(&asked) > 3);
        for output in asked {
            let RepairOutput::Query { request, peer, .. } = output else { panic!("{output:?}") };
            node.send(RepairInput::Holdings { request, has: Some(vec![order[..holders].contains(&peer)]) });
        }
        assert_eq!(node.repair.backlog().2, lacked);
    }
}

#[test]
fn refused_write_marks_the_node_full_for_ten_minutes() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    let mut node = LoopFixture::new(&all, all[0]).with(published(chunk), false);
    node.send(RepairInput::Space { used: 50, capacity: 100 });
    node.send(RepairInput::Pulled(chunk.key(), PullOutcome::NoSpace));
    node.send(RepairInput::Space { used: 50, capacity: 100 });
    assert!(node.repair.is_full(), "the refusal overrides the reported usage");
    node.send(RepairInput::Space { used: 40, capacity: 100 });
    assert!(!node.repair.is_full(), "usage dropped since the refusal");
    node.send(RepairInput::Pulled(chunk.key(), PullOutcome::NoSpace));
    node.wait(9 * MINUTE);
    assert!(node.repair.is_full());
    node.wait(2 * MINUTE);
    assert!(!node.repair.is_full(), "it is tried again");
}

#[test]
fn freeing_a_shared_disk_ends_the_full_state() {
    let (all, chunk) = (peers(3), entry("a chunk"));
    // The capacity reported before the refusal may be stale or current.
    for initial in [100, 10] {
        let mut node = LoopFixture::new(&all, all[0]);
        node.send(RepairInput::Space { used: 10, capacity: initial });
        node.send(RepairInput::Pulled(chunk.key(), PullOutcome::NoSpace));
        node.send(RepairInput::Space { used: 10, capacity: 10 });
        assert!(node.repair.is_full());
        let mut node = node.with(published(chunk), false);
        assert_eq!(queries(&node.wait(5 * MINUTE)), 0, "capacity {initial}");
        assert!(queries(&node.send(RepairInput::Space { used: 10, capacity: 100 })) > 0, "capacity {initial}");
        assert!(!node.repair.is_full(), "capacity {initial}");
    }
}
