//! Runs the fetch scheduler against simulated links of known speed, and measures the read time and the duplicate
//! transfers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{tests::peers, *};

const CHUNK_BYTES: u32 = 1 << 20;
const ROOT_BYTES: u32 = 2 << 10;
/// Number of wants that a `get` keeps open.
const OPEN_WANTS: u64 = 40;
/// Time from a request to the first response byte on an idle link.
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// A peer's link. It delivers responses in order, even for abandoned requests.
#[derive(Clone, Copy)]
struct ModelLink {
    chunks_per_second: f64,
    /// Number of chunks after which the link stalls while staying connected.
    stalls_after: u64,
}

const fn link(chunks_per_second: f64) -> ModelLink {
    ModelLink { chunks_per_second, stalls_after: u64::MAX }
}

/// Measurements from reading a file that all peers have.
struct ModelReadStats {
    seconds: f64,
    /// Number of chunks transferred over each link.
    transferred: Vec<u64>,
    /// Longest time from a chunk's first request to its delivery.
    max_latency: Duration,
    /// Longest time from a chunk's first request to its first hedge.
    max_hedge_delay: Duration,
}

fn read(chunks: u64, links: &[ModelLink]) -> ModelReadStats {
    let ids = peers(links.len());
    let start = Instant::now();
    let mut free_at = vec![start; links.len()];
    let mut transferred = vec![0; links.len()];
    let mut asked_at = BTreeMap::new();
    let [mut max_latency, mut max_hedge_delay] = [Duration::ZERO; 2];
    let mut scheduler = FetchScheduler::new(3);
    let mut answers = BTreeSet::<(Instant, WantId, PeerId)>::new();
    let (mut now, mut next, mut found) = (start, 0, 0);
    while found < chunks {
        // The root must arrive first, because it names the other chunks. Its small size is not known in advance.
        while next < chunks && (next == 0 || found > 0) && next < found + OPEN_WANTS {
            scheduler.handle(
                now,
                FetchInput::Want { want: next, bytes: if next == 0 { CHUNK_BYTES / 4 } else { CHUNK_BYTES } },
            );
            next += 1;
        }
        let answer = answers.first().map(|(at, ..)| *at);
        let timeout = scheduler.poll_timeout().map(|(at, _)| at);
        if scheduler.outputs.is_empty() {
            now = answer.into_iter().chain(timeout).min().expect("it waits for something").max(now);
            match answers.pop_first() {
                Some((at, want, peer)) if at <= now => {
                    let bytes = if want == 0 { ROOT_BYTES } else { CHUNK_BYTES };
                    scheduler.handle(now, FetchInput::Delivered { want, peer, bytes });
                }
                later => {
                    answers.extend(later);
                    scheduler.handle_timeout(now);
                }
            }
        }
        while let Some(output) = scheduler.poll_output() {
            match output {
                FetchOutput::Locate { want, limit } => {
                    scheduler
                        .handle(now, FetchInput::Candidates { want, peers: ids.iter().copied().take(limit).collect() });
                }
                FetchOutput::Request { want, peer } => {
                    let asked: &mut Vec<Instant> = asked_at.entry(want).or_default();
                    asked.push(now);
                    if let [first, again] = asked[..] {
                        max_hedge_delay = max_hedge_delay.max(again - first);
                    }
                    let index = ids.iter().position(|id| *id == peer).expect("one of them");
                    let link = links[index];
                    if transferred[index] < link.stalls_after {
                        let chunks = if want == 0 { 0.0 } else { 1.0 };
                        let takes = Duration::from_secs_f64(chunks / link.chunks_per_second);
                        free_at[index] = free_at[index].max(now) + takes;
                        transferred[index] += 1;
                        answers.insert((free_at[index] + ROUND_TRIP, want, peer));
                    }
                }
                FetchOutput::Found { want, .. } => {
                    found += 1;
                    max_latency = max_latency.max(now - asked_at[&want][0]);
                }
                FetchOutput::Abandon { .. } => {}
                FetchOutput::Widen { .. } | FetchOutput::NotFound { .. } => {
                    panic!("every peer has the chunk: {output:?}")
                }
            }
        }
    }
    ModelReadStats { seconds: (now - start).as_secs_f64(), transferred, max_latency, max_hedge_delay }
}

impl ModelReadStats {
    /// Returns the number of duplicate transfers.
    fn duplicates(&self, chunks: u64) -> u64 {
        self.transferred.iter().sum::<u64>() - chunks
    }
}

#[test]
fn three_equal_links_carry_a_third_each() {
    let [one, three] = [1, 3].map(|links| read(200, &vec![link(10.0); links]));
    assert!(three.seconds * 2.9 < one.seconds, "{} s over one, {} s over three", one.seconds, three.seconds);
    assert_eq!(three.duplicates(200), 0, "{:?}", three.transferred);
}

#[test]
fn nothing_is_hedged_while_all_holders_are_late() {
    let crowded = read(17, &[link(0.1), link(0.12), link(0.15)]);
    assert_eq!(crowded.duplicates(17), 0, "{:?}", crowded.transferred);
}

#[test]
fn a_slow_link_among_fast_ones_costs_nothing() {
    for chunks in [48, 200, 1024] {
        let fast_only = read(chunks, &[link(10.0), link(10.0)]);
        let with_slow = read(chunks, &[link(10.0), link(10.0), link(0.6)]);
        assert!(
            with_slow.seconds < fast_only.seconds * 1.05,
            "{chunks}: {} s, {} s with it",
            fast_only.seconds,
            with_slow.seconds
        );
        assert!(with_slow.duplicates(chunks) * 50 <= chunks, "{chunks}: {:?}", with_slow.transferred);
    }
}

#[test]
fn stalled_requests_are_hedged_within_twice_the_usual_latency() {
    let stalls = ModelLink { stalls_after: 20, ..link(10.0) };
    for chunks in [200, 1024] {
        let usual = read(chunks, &[link(10.0); 2]);
        for links in [&[link(10.0), stalls][..], &[link(10.0), link(10.0), stalls]] {
            let found = read(chunks, links);
            assert!(
                found.max_hedge_delay < usual.max_latency * 2,
                "{chunks}: usually {:?}, {:?}",
                usual.max_latency,
                found.max_hedge_delay
            );
            assert!(
                found.max_latency < usual.max_latency * 3,
                "{chunks}: usually {:?}, {:?}",
                usual.max_latency,
                found.max_latency
            );
            assert!(found.duplicates(chunks) <= 2 + chunks / 50, "{chunks}: {:?}", found.transferred);
        }
    }
}
