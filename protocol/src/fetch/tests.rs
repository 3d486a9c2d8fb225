//! Runs the fetch scheduler against a model network, and checks that every want ends exactly once with the right
//! result, in any order of events.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use libp2p_identity::Keypair;
use proptest::prelude::*;

use super::*;

pub(super) fn peers(count: usize) -> Vec<PeerId> {
    (0..count).map(|seed| peer(u8::try_from(seed).expect("few"))).collect()
}

fn peer(seed: u8) -> PeerId {
    Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes are a key").public().to_peer_id()
}

fn drain(scheduler: &mut FetchScheduler) -> Vec<FetchOutput> {
    std::iter::from_fn(|| scheduler.poll_output()).collect()
}

/// How a model peer responds to requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FetchPeerModel {
    Has,
    Lacks,
    Fails,
    FailsOnce,
    Lies,
    Silent,
}

/// A small seeded random generator (Steele et al., SplitMix64). The model needs only reproducibility.
struct SplitMix64(u64);

impl SplitMix64 {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((z ^ (z >> 31)) % bound as u64).expect("below a usize")
    }
}

#[derive(Default)]
struct FetchTrace {
    ended: BTreeMap<WantId, Option<PeerId>>,
    in_flight: BTreeSet<(WantId, PeerId)>,
    banned: BTreeSet<PeerId>,
    failed_once: BTreeSet<(WantId, PeerId)>,
}

/// Runs `wants` wants to completion against the model peers, in an order determined by `seed`. Unless `prompt` is set,
/// some lookups are lost and timeouts fire while responses are pending.
fn run(
    models: &[FetchPeerModel],
    extra: &[FetchPeerModel],
    wants: u64,
    replicas: u8,
    seed: u64,
    prompt: bool,
) -> FetchTrace {
    let ids = peers(models.len() + extra.len());
    let (ranked, more) = ids.split_at(models.len());
    let model: BTreeMap<PeerId, FetchPeerModel> =
        ids.iter().copied().zip(models.iter().chain(extra).copied()).collect();
    let mut rng = SplitMix64(seed);
    let mut scheduler = FetchScheduler::new(replicas);
    let mut now = Instant::now();
    let mut trace = FetchTrace::default();
    let mut pending: Vec<FetchInput> = (0..wants).map(|want| FetchInput::Want { want, bytes: 1 << 20 }).collect();
    for _ in 0..200_000 {
        while let Some(output) = scheduler.poll_output() {
            match output {
                FetchOutput::Locate { want, limit } => {
                    if prompt || rng.below(20) > 0 {
                        let peers = ranked.iter().take(limit).copied().collect();
                        pending.push(FetchInput::Candidates { want, peers });
                    }
                }
                FetchOutput::Widen { want } => {
                    if prompt || rng.below(20) > 0 {
                        let mut peers = more.to_vec();
                        peers.extend(ranked.first());
                        pending.push(FetchInput::Providers { want, peers });
                    }
                }
                FetchOutput::Request { want, peer } => {
                    assert!(!trace.ended.contains_key(&want), "want {want} sent a request after it ended");
                    assert!(!trace.banned.contains(&peer), "a liar is asked again");
                    assert!(trace.in_flight.insert((want, peer)), "asked twice at once");
                    assert!(trace.in_flight.iter().filter(|(of, _)| *of == want).count() <= MAX_REQUESTS_PER_WANT);
                    assert!(trace.in_flight.iter().filter(|(_, of)| *of == peer).count() <= 64);
                    match model[&peer] {
                        FetchPeerModel::Has => pending.push(FetchInput::Delivered { want, peer, bytes: 1 << 20 }),
                        FetchPeerModel::Lacks => pending.push(FetchInput::Missing { want, peer }),
                        FetchPeerModel::Fails => pending.push(FetchInput::Failed { want, peer }),
                        FetchPeerModel::FailsOnce if trace.failed_once.insert((want, peer)) => {
                            pending.push(FetchInput::Failed { want, peer });
                        }
                        FetchPeerModel::FailsOnce => pending.push(FetchInput::Delivered { want, peer, bytes: 1 << 20 }),
                        FetchPeerModel::Lies => pending.push(FetchInput::Misbehaved { want, peer }),
                        FetchPeerModel::Silent => {}
                    }
                }
                FetchOutput::Abandon { want, peer } => {
                    assert!(trace.in_flight.remove(&(want, peer)), "abandoned a request that is not in flight");
                    // The response may still arrive, so it stays in `pending`.
                }
                FetchOutput::Found { want, peer } => {
                    assert!(trace.ended.insert(want, Some(peer)).is_none(), "want {want} ended twice");
                }
                FetchOutput::NotFound { want, .. } => {
                    assert!(trace.ended.insert(want, None).is_none(), "want {want} ended twice");
                }
            }
        }
        if pending.is_empty() || (!prompt && rng.below(8) == 0) {
            let Some((at, _)) = scheduler.poll_timeout() else {
                if pending.is_empty() {
                    break;
                }
                continue;
            };
            now = now.max(at);
            scheduler.handle_timeout(now);
        } else {
            let input = pending.swap_remove(rng.below(pending.len()));
            match &input {
                FetchInput::Delivered { want, peer, .. }
                | FetchInput::Missing { want, peer }
                | FetchInput::Failed { want, peer } => {
                    trace.in_flight.remove(&(*want, *peer));
                }
                FetchInput::Misbehaved { want, peer } => {
                    trace.in_flight.remove(&(*want, *peer));
                    trace.banned.insert(*peer);
                }
                _ => {}
            }
            now += Duration::from_millis(rng.below(200) as u64);
            scheduler.handle(now, input);
        }
    }
    assert_eq!(scheduler.wants.len(), 0, "some want never ended");
    // The counters must return to zero, or they would limit later hedges. The public API does not expose them.
    assert_eq!((scheduler.in_flight, scheduler.hedges), (0, 0), "the in-flight counters drifted");
    assert!(trace.in_flight.is_empty());
    trace
}

fn any_peer_model() -> impl Strategy<Value = FetchPeerModel> {
    prop_oneof![
        Just(FetchPeerModel::Has),
        Just(FetchPeerModel::Lacks),
        Just(FetchPeerModel::Fails),
        Just(FetchPeerModel::FailsOnce),
        Just(FetchPeerModel::Lies),
        Just(FetchPeerModel::Silent)
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, ..ProptestConfig::default() })]

    #[test]
    fn every_want_ends_once_and_correctly(
        models in prop::collection::vec(any_peer_model(), 0..12),
        extra in prop::collection::vec(any_peer_model(), 0..3),
        wants in 1_u64..40,
        replicas in 1_u8..6,
        seed in any::<u64>(),
    ) {
        let trace = run(&models, &extra, wants, replicas, seed, false);
        prop_assert_eq!(trace.ended.len() as u64, wants);
        let ids = peers(models.len() + extra.len());
        let holders: BTreeSet<PeerId> = ids
            .iter()
            .zip(models.iter().chain(&extra))
            .filter(|(_, model)| matches!(model, FetchPeerModel::Has | FetchPeerModel::FailsOnce))
            .map(|(id, _)| *id)
            .collect();
        for (want, end) in &trace.ended {
            if let Some(peer) = end {
                prop_assert!(holders.contains(peer), "want {} came from a peer that does not have it", want);
            }
        }
        if holders.is_empty() {
            prop_assert!(trace.ended.values().all(Option::is_none));
        }
    }

    #[test]
    fn chunk_on_an_honest_peer_is_found(
        mut models in prop::collection::vec(
            prop_oneof![Just(FetchPeerModel::Lacks), Just(FetchPeerModel::Lies), Just(FetchPeerModel::Fails), Just(FetchPeerModel::Silent)], 0..9),
        at in any::<prop::sample::Index>(),
        wants in 1_u64..20,
        seed in any::<u64>(),
    ) {
        let index = at.index(models.len() + 1);
        models.insert(index, FetchPeerModel::Has);
        let trace = run(&models, &[], wants, 3, seed, true);
        prop_assert!(trace.ended.values().all(Option::is_some), "{:?}", trace.ended);
    }
}

#[test]
fn rounds_widen_from_nearest_peers_to_providers() {
    let ids = peers(20);
    let mut scheduler = FetchScheduler::new(3);
    let now = Instant::now();
    scheduler.handle(now, FetchInput::Want { want: 1, bytes: 100 });
    let (mut asked, mut located) = (Vec::new(), Vec::new());
    loop {
        let outputs = drain(&mut scheduler);
        match outputs.as_slice() {
            [FetchOutput::Locate { want: 1, limit }] => {
                located.push((*limit, asked.len()));
                let peers = ids[..18].iter().take(*limit).copied().collect();
                scheduler.handle(now, FetchInput::Candidates { want: 1, peers });
            }
            [FetchOutput::Request { want: 1, peer }] => {
                asked.push(*peer);
                scheduler.handle(now, FetchInput::Missing { want: 1, peer: *peer });
            }
            [FetchOutput::Widen { want: 1 }] => break,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(asked, ids[..18], "nearest first, each once");
    assert_eq!(located, [(7, 0), (14, 7), (28, 14)], "more peers are ranked only when a round is exhausted");
    scheduler.handle(now, FetchInput::Providers { want: 1, peers: vec![ids[0], ids[19]] });
    assert_eq!(drain(&mut scheduler), [FetchOutput::Request { want: 1, peer: ids[19] }], "no peer is asked twice");
    scheduler.handle(now, FetchInput::Missing { want: 1, peer: ids[19] });
    assert_eq!(drain(&mut scheduler), [FetchOutput::NotFound { want: 1, asked: 19 }]);
    assert_eq!(scheduler.poll_timeout(), None);
}

#[test]
fn readers_of_one_chunk_share_its_holders() {
    let ids = peers(37);
    let (candidates, readers) = ids.split_at(7);
    let now = Instant::now();
    let mut requests = BTreeMap::<PeerId, usize>::new();
    for reader in readers {
        let mut scheduler = FetchScheduler::new(3).for_reader(reader);
        scheduler.handle(now, FetchInput::Want { want: 1, bytes: 100 });
        scheduler.handle(now, FetchInput::Candidates { want: 1, peers: candidates.to_vec() });
        let Some(FetchOutput::Request { peer, .. }) = drain(&mut scheduler).pop() else { panic!("no request") };
        *requests.entry(peer).or_default() += 1;
    }
    assert_eq!(BTreeSet::from_iter(requests.keys()), BTreeSet::from_iter(&candidates[..3]));
    assert!(requests.values().all(|count| *count <= readers.len() / 2), "{requests:?}");
}

#[test]
fn late_request_is_hedged_and_first_response_wins() {
    let ids = peers(3);
    let mut scheduler = FetchScheduler::new(3);
    let start = Instant::now();
    scheduler.handle(start, FetchInput::Want { want: 7, bytes: 100 });
    scheduler.handle(start, FetchInput::Candidates { want: 7, peers: ids.clone() });
    drain(&mut scheduler);
    let (late, _) = scheduler.poll_timeout().expect("a request is in flight");
    scheduler.handle_timeout(late);
    assert_eq!(drain(&mut scheduler), [FetchOutput::Request { want: 7, peer: ids[1] }]);
    scheduler.handle(late, FetchInput::Delivered { want: 7, peer: ids[1], bytes: 1 << 20 });
    assert_eq!(
        drain(&mut scheduler),
        [FetchOutput::Abandon { want: 7, peer: ids[0] }, FetchOutput::Found { want: 7, peer: ids[1] }]
    );
    scheduler.handle(late, FetchInput::Delivered { want: 7, peer: ids[0], bytes: 1 << 20 });
    assert_eq!(drain(&mut scheduler), []);
}

#[test]
fn window_grows_on_delivery_and_shrinks_on_failure() {
    let ids = peers(1);
    let mut scheduler = FetchScheduler::new(1);
    let mut now = Instant::now();
    let mut next = 0;
    let mut in_flight = VecDeque::new();
    let want = |scheduler: &mut FetchScheduler, now, next: &mut u64| {
        scheduler.handle(now, FetchInput::Want { want: *next, bytes: 1024 });
        scheduler.handle(now, FetchInput::Candidates { want: *next, peers: ids.clone() });
        *next += 1;
    };
    for _ in 0..200 {
        want(&mut scheduler, now, &mut next);
    }
    for _ in 0..150 {
        in_flight.extend(drain(&mut scheduler).into_iter().filter_map(|output| match output {
            FetchOutput::Request { want, .. } => Some(want),
            _ => None,
        }));
        let want = in_flight.pop_front().expect("something is in flight");
        now += Duration::from_millis(1);
        scheduler.handle(now, FetchInput::Delivered { want, peer: ids[0], bytes: 1 << 20 });
    }
    assert_eq!(scheduler.peers[&ids[0]].window(), 64);
    drain(&mut scheduler);
    let want = in_flight.pop_front().expect("something is in flight");
    scheduler.handle(now, FetchInput::Failed { want, peer: ids[0] });
    assert_eq!(scheduler.peers[&ids[0]].window(), 32);
}

#[test]
fn load_follows_peer_throughput() {
    let ids = peers(2);
    let mut scheduler = FetchScheduler::new(2);
    let start = Instant::now();
    let (wants, step) = (400_u64, Duration::from_millis(1));
    let mut delivered = BTreeMap::<PeerId, u64>::new();
    // Each link delivers chunks serially at a fixed rate. The second is five times slower.
    let pace = [Duration::from_millis(2), Duration::from_millis(10)];
    let mut pipes = [VecDeque::<WantId>::new(), VecDeque::new()];
    let mut ready = [start; 2];
    let (mut now, mut asked, mut done) = (start, 0, 0);
    while done < wants {
        while asked < wants && scheduler.wants.len() < 32 {
            scheduler.handle(now, FetchInput::Want { want: asked, bytes: 1 << 20 });
            scheduler.handle(now, FetchInput::Candidates { want: asked, peers: ids.clone() });
            asked += 1;
        }
        for output in drain(&mut scheduler) {
            match output {
                FetchOutput::Request { want, peer } => {
                    let at = usize::from(peer == ids[1]);
                    if pipes[at].is_empty() {
                        ready[at] = now + pace[at];
                    }
                    pipes[at].push_back(want);
                }
                FetchOutput::Abandon { want, peer } => pipes[usize::from(peer == ids[1])].retain(|of| *of != want),
                FetchOutput::Found { peer, .. } => {
                    *delivered.entry(peer).or_default() += 1;
                    done += 1;
                }
                other => assert!(matches!(other, FetchOutput::Locate { .. }), "{other:?}"),
            }
        }
        now += step;
        for at in 0..2 {
            if now >= ready[at]
                && let Some(want) = pipes[at].pop_front()
            {
                ready[at] = now + pace[at];
                scheduler.handle(now, FetchInput::Delivered { want, peer: ids[at], bytes: 1 << 20 });
            }
        }
        if scheduler.poll_timeout().is_some_and(|(due, _)| due <= now) {
            scheduler.handle_timeout(now);
        }
    }
    let (fast, slow) = (delivered[&ids[0]], delivered[&ids[1]]);
    assert!(fast > 3 * slow && slow > wants / 20, "the fast gave {fast}, the slow {slow}");
}

#[test]
fn a_cancelled_want_leaves_nothing_behind() {
    let ids = peers(2);
    let mut scheduler = FetchScheduler::new(2);
    let now = Instant::now();
    scheduler.handle(now, FetchInput::Want { want: 1, bytes: 1 });
    scheduler.handle(now, FetchInput::Candidates { want: 1, peers: ids.clone() });
    drain(&mut scheduler);
    scheduler.handle(now, FetchInput::Cancel { want: 1 });
    assert_eq!(drain(&mut scheduler), [FetchOutput::Abandon { want: 1, peer: ids[0] }]);
    assert_eq!((scheduler.wants.len(), scheduler.in_flight, scheduler.poll_timeout()), (0, 0, None));
    scheduler.handle(now, FetchInput::Delivered { want: 1, peer: ids[0], bytes: 1 << 20 });
    assert_eq!(drain(&mut scheduler), []);
}
