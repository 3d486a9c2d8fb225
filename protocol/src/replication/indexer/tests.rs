//! Tests when the indexer reads, replays, removes and purges publications.

mod histories;

use super::*;
use crate::manifest::ChunkListing;
use crate::{
    Cid, Codec,
    key::Key,
    replication::{EXTRA, MARGIN},
};

const GRACE: Duration = Duration::from_secs(1000);
const SECOND: Duration = Duration::from_secs(1);

fn source(publication: u64) -> IndexerSource {
    let listing = ChunkListing::Manifest(Cid::of(Codec::Raw, &publication.to_be_bytes()));
    IndexerSource { publication, listing, chunks: 100, copies: 3, publisher: None, entry: None }
}

fn live(publication: u64) -> IndexerInput {
    IndexerInput::Live { source: source(publication), covered: Arc::default(), unverified: false }
}

fn gone(publication: u64) -> IndexerInput {
    IndexerInput::Gone { publication, source: Some(source(publication)) }
}

/// Replays `publications` as the complete live set.
fn replay(indexer: &mut ManifestIndexer, now: Instant, publications: impl IntoIterator<Item = u64>) {
    publications.into_iter().for_each(|publication| indexer.handle(now, live(publication)));
    indexer.handle(now, IndexerInput::ReplayEnd);
}

/// Returns a node's rank among `others` evenly spread peers.
fn rank(others: u32) -> PeerRank {
    let key = |at: u32| {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&at.wrapping_mul(0x9e37_79b9).to_be_bytes());
        Key(key)
    };
    let others: Vec<Key> = (1..=others).map(key).collect();
    PeerRank::new(key(0), &others)
}

fn outputs(indexer: &mut ManifestIndexer) -> Vec<IndexerOutput> {
    std::iter::from_fn(|| indexer.poll_output()).collect()
}

fn reads(outputs: &[IndexerOutput]) -> Vec<(u64, bool)> {
    let read = |output: &IndexerOutput| match output {
        IndexerOutput::Read { source, add, .. } => Some((source.publication, *add)),
        _ => None,
    };
    outputs.iter().filter_map(read).collect()
}

/// Completes all requested reads and returns them.
fn settle(indexer: &mut ManifestIndexer, now: Instant) -> Vec<(u64, bool)> {
    let mut all = Vec::new();
    loop {
        let read = reads(&outputs(indexer));
        if read.is_empty() {
            return all;
        }
        for (publication, _) in &read {
            indexer.handle(now, IndexerInput::Done { publication: *publication, complete: true });
        }
        all.extend(read);
    }
}

#[test]
fn manifests_are_read_a_few_at_a_time_once_the_rank_is_known() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    (1..=9).for_each(|publication| indexer.handle(now, live(publication)));
    let first = outputs(&mut indexer);
    assert!(reads(&first).is_empty() && !indexer.is_idle());
    assert_eq!(first, [IndexerOutput::PauseGc(Some(GcPause::Until(now + GRACE * GC_WAIT_GRACES)))]);
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    let read = reads(&outputs(&mut indexer));
    assert_eq!(read, (1..=4).map(|publication| (publication, true)).collect::<Vec<_>>());
    for (publication, _) in read {
        indexer.handle(now, IndexerInput::Done { publication, complete: true });
    }
    assert_eq!(settle(&mut indexer, now).len(), 5);
    assert!(indexer.is_idle() && indexer.poll_timeout().is_none(), "everything is indexed");
    let assigned = rank(100).within(3 + EXTRA + MARGIN);
    assert_eq!(*indexer.ranges()[&3], assigned);
}

#[test]
fn departure_reads_only_ranges_beyond_the_margin() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, live(1));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    settle(&mut indexer, now);
    let before = indexer.ranges()[&3].clone();
    // This finds the first departure that widens the required ranges.
    let needed = |others| rank(others).within(3 + EXTRA);
    let fewer = (1..100).rev().find(|others| !needed(*others).difference(&needed(100)).is_empty());
    indexer.handle(now, IndexerInput::RankChanged(rank(fewer.expect("some departure widens the ranges"))));
    let outputs_then = outputs(&mut indexer);
    assert!(reads(&outputs_then).is_empty(), "{outputs_then:?}");
    assert_eq!(indexer.ranges()[&3], before);
    indexer.handle(now, IndexerInput::RankChanged(rank(30)));
    let after = indexer.ranges()[&3].clone();
    let new = after.difference(&before);
    assert!(!new.is_empty());
    assert_eq!(
        outputs(&mut indexer),
        [IndexerOutput::PauseGc(Some(GcPause::Until(now + GRACE * GC_WAIT_GRACES + SECOND))), IndexerOutput::Replay]
    );
    replay(&mut indexer, now, [1]);
    let key_ranges = outputs(&mut indexer).into_iter().find_map(|output| match output {
        IndexerOutput::Read { ranges: key_ranges, .. } => Some(key_ranges),
        _ => None,
    });
    assert_eq!(key_ranges.as_deref(), Some(&new), "only what was not read before");
    indexer.handle(now, IndexerInput::Done { publication: 1, complete: true });
    indexer.handle(now, IndexerInput::RankChanged(rank(1000)));
    let outputs = outputs(&mut indexer);
    assert!(matches!(outputs.last(), Some(IndexerOutput::Narrowed { copies: 3, .. })), "{outputs:?}");
}

#[test]
fn unreadable_manifest_is_retried_and_pauses_gc_for_seven_grace_periods() {
    let (start, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(start, IndexerInput::RankChanged(rank(10)));
    indexer.handle(start, live(1));
    outputs(&mut indexer);
    let mut now = start;
    for wait in [60, 120, 240, 480, 960, 1920] {
        indexer.handle(now, IndexerInput::Done { publication: 1, complete: false });
        assert!(reads(&outputs(&mut indexer)).is_empty());
        now += Duration::from_secs(wait);
        assert_eq!(indexer.poll_timeout().map(|(at, _)| at), Some(now));
        indexer.handle_timeout(now);
        assert_eq!(reads(&outputs(&mut indexer)), [(1, true)]);
    }
    indexer.handle_timeout(start + GRACE * GC_WAIT_GRACES);
    assert_eq!(outputs(&mut indexer), [IndexerOutput::PauseGc(None)]);
    indexer.handle(now, IndexerInput::Done { publication: 1, complete: true });
    assert!(indexer.is_idle());
}

#[test]
fn private_pause_ends_by_a_read_a_removal_or_the_user_and_never_by_time() {
    let done = |complete| IndexerInput::Done { publication: 1, complete };
    for ending in [done(true), gone(1), IndexerInput::GivenUp(1)] {
        let start = Instant::now();
        let mut indexer = ManifestIndexer::new(GRACE, BTreeMap::new()).with_private(true);
        indexer.handle(start, IndexerInput::RankChanged(rank(10)));
        indexer.handle(start, live(1));
        assert_eq!(outputs(&mut indexer).pop(), Some(IndexerOutput::PauseGc(Some(GcPause::Reading))));
        indexer.handle(start, done(false));
        assert_eq!(outputs(&mut indexer), [IndexerOutput::PauseGc(Some(GcPause::Unreadable))]);
        let later = start + 1000 * GRACE;
        indexer.handle_timeout(later);
        assert!(matches!(outputs(&mut indexer)[..], [IndexerOutput::Read { .. }]));
        indexer.handle(later, ending);
        assert_eq!(outputs(&mut indexer), [IndexerOutput::PauseGc(None)]);
    }
}

#[test]
fn ended_publication_is_removed_by_manifest_or_purged() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(10)));
    (1..=2).for_each(|publication| indexer.handle(now, live(publication)));
    settle(&mut indexer, now);
    indexer.handle(now, gone(1));
    assert_eq!(settle(&mut indexer, now), [(1, false)]);
    indexer.handle(now, gone(2));
    assert_eq!(reads(&outputs(&mut indexer)), [(2, false)]);
    indexer.handle(now, IndexerInput::Done { publication: 2, complete: false });
    assert_eq!(outputs(&mut indexer), [IndexerOutput::Purge(vec![2])], "its manifest is gone too");
    // A publication restored during the purge is indexed again.
    indexer.handle(now, live(2));
    outputs(&mut indexer);
    indexer.handle(now, IndexerInput::Completed(vec![2]));
    assert_eq!(settle(&mut indexer, now), [(2, true)]);
    assert!(indexer.is_idle());
    indexer.handle(now, gone(3));
    assert!(indexer.is_idle(), "it was never live");
}

#[test]
fn only_unknown_ids_found_in_rows_are_purged() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(10)));
    (1..=2).for_each(|publication| indexer.handle(now, live(publication)));
    settle(&mut indexer, now);
    indexer.handle(now, gone(2));
    outputs(&mut indexer);
    indexer.handle(now, IndexerInput::Stale(vec![1, 2, 7]));
    assert_eq!(outputs(&mut indexer), [IndexerOutput::Purge(vec![7])], "1 is live, 2 is being removed");
    // A publication that becomes live during its purge is indexed afterwards.
    indexer.handle(now, live(7));
    assert_eq!(reads(&outputs(&mut indexer)), []);
    indexer.handle(now, IndexerInput::Completed(vec![7]));
    indexer.handle(now, IndexerInput::Done { publication: 2, complete: true });
    let again = outputs(&mut indexer);
    let expected = IndexerOutput::Read {
        source: source(7),
        ranges: indexer.ranges()[&3].clone(),
        add: true,
        covers: indexer.ranges()[&3].clone(),
    };
    assert!(again.contains(&expected), "the new listing is used: {again:?}");
    indexer.handle(now, IndexerInput::Done { publication: 7, complete: true });
    assert!(indexer.is_idle());
}

#[test]
fn verify_rereads_all_ranges_without_pausing_gc() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    (1..=2).for_each(|publication| indexer.handle(now, live(publication)));
    settle(&mut indexer, now);
    indexer.handle(now, gone(2));
    settle(&mut indexer, now);
    indexer.handle(now, IndexerInput::Verify(vec![1, 2, 3]));
    assert_eq!(outputs(&mut indexer), [IndexerOutput::Replay]);
    replay(&mut indexer, now, [1]);
    let all = indexer.ranges()[&3].clone();
    let expected = IndexerOutput::Read { source: source(1), ranges: all.clone(), add: true, covers: all };
    assert_eq!(outputs(&mut indexer), [expected], "garbage collection is not paused");
    indexer.handle(now, IndexerInput::Verify(vec![1]));
    indexer.handle(now, IndexerInput::Done { publication: 1, complete: false });
    assert!(outputs(&mut indexer).is_empty());
    indexer.handle_timeout(now + MIN_BACKOFF);
    assert_eq!(settle(&mut indexer, now), [(1, true)]);
    assert!(indexer.is_idle());
}

#[test]
fn pin_covers_the_whole_keyspace_regardless_of_peers() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    let pin = IndexerSource { copies: PIN, ..source(7) };
    indexer.handle(now, IndexerInput::Live { source: pin.clone(), covered: Arc::default(), unverified: false });
    indexer.handle(now, live(1));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    let all = Arc::new(KeyRangeSet::all());
    let expected = IndexerOutput::Read { source: pin.clone(), ranges: all.clone(), add: true, covers: all.clone() };
    assert!(outputs(&mut indexer).contains(&expected));
    for publication in [1, 7] {
        indexer.handle(now, IndexerInput::Done { publication, complete: true });
    }
    assert!(indexer.is_idle());
    assert_eq!((indexer.max_copies(), indexer.ranges().len()), (3, 1), "a pin wants no copies");
    // Peer changes do not re-index the pin.
    for others in [30, 1000] {
        indexer.handle(now, IndexerInput::RankChanged(rank(others)));
    }
    assert!(!settle(&mut indexer, now).iter().any(|(publication, _)| *publication == 7));
    // A restart does not re-index the pin.
    let mut again = ManifestIndexer::new(GRACE, indexer.ranges().clone());
    again.handle(now, IndexerInput::Live { source: pin, covered: all.clone(), unverified: false });
    again.handle(now, IndexerInput::RankChanged(rank(1000)));
    assert_eq!(reads(&outputs(&mut again)), []);
    // Ending the pin removes its references from the whole keyspace.
    indexer.handle(now, IndexerInput::Gone { publication: 7, source: None });
    let removed = outputs(&mut indexer).into_iter().find_map(|output| match output {
        IndexerOutput::Read { source: listed, ranges: key_ranges, add: false, .. } if listed.publication == 7 => {
            Some(key_ranges)
        }
        _ => None,
    });
    assert_eq!(removed, Some(all));
}

#[test]
fn saved_coverage_is_not_read_again() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, live(1));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    settle(&mut indexer, now);
    let ranges = indexer.ranges().clone();
    let mut again = ManifestIndexer::new(GRACE, ranges.clone());
    again.handle(now, IndexerInput::Live { source: source(1), covered: ranges[&3].clone(), unverified: false });
    again.handle(now, IndexerInput::RankChanged(rank(100)));
    assert_eq!(reads(&outputs(&mut again)), []);
    assert!(again.is_idle());
}

#[test]
fn half_indexed_publication_is_purged_if_it_ends_before_being_read() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    // Nothing is read until the rank is known.
    for input in [
        live(7),
        IndexerInput::Gone { publication: 7, source: None },
        IndexerInput::Stale(vec![7]),
        IndexerInput::RankChanged(rank(10)),
    ] {
        indexer.handle(now, input);
    }
    assert!(outputs(&mut indexer).contains(&IndexerOutput::Purge(vec![7])));
    indexer.handle(now, IndexerInput::Completed(vec![7]));
    assert!(indexer.is_idle() && outputs(&mut indexer).is_empty());
}

#[test]
fn range_change_requests_one_replay_for_settled_publications() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    (1..=100).for_each(|publication| indexer.handle(now, live(publication)));
    assert_eq!(settle(&mut indexer, now).len(), 100);
    // The memory bound is checked on the private field, because no behaviour reveals it.
    assert!(indexer.tasks.is_empty(), "settled listings are dropped");
    // A repeated replay, as after a lagged channel, causes no work.
    replay(&mut indexer, now, 1..=100);
    assert_eq!(outputs(&mut indexer), []);
    indexer.handle(now, IndexerInput::RankChanged(rank(30)));
    let asked = outputs(&mut indexer);
    assert_eq!(asked.iter().filter(|output| **output == IndexerOutput::Replay).count(), 1, "{asked:?}");
    assert!(
        matches!(asked[..], [IndexerOutput::PauseGc(Some(_)), IndexerOutput::Replay]),
        "nothing is freed until then: {asked:?}"
    );
    // A rank change during a replay requests another replay afterwards.
    indexer.handle(now, live(1));
    indexer.handle(now, IndexerInput::RankChanged(rank(10)));
    assert!(!outputs(&mut indexer).contains(&IndexerOutput::Replay) && !indexer.is_idle());
    replay(&mut indexer, now, 2..=100);
    assert!(outputs(&mut indexer).contains(&IndexerOutput::Replay));
    (2..=4).for_each(|publication| indexer.handle(now, IndexerInput::Done { publication, complete: true }));
    replay(&mut indexer, now, 1..=100);
    settle(&mut indexer, now);
    indexer.handle(now, IndexerInput::Done { publication: 1, complete: true });
    settle(&mut indexer, now);
    assert!(indexer.is_idle() && indexer.poll_timeout().is_none(), "garbage collection resumes");
    replay(&mut indexer, now, 1..=100);
    assert_eq!(outputs(&mut indexer), [], "every publication covers the new ranges");
}

#[test]
fn settled_publications_are_removed_by_listing_or_by_batched_purge() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    (1..=100).for_each(|publication| indexer.handle(now, live(publication)));
    settle(&mut indexer, now);
    indexer.handle(now, gone(1));
    let assigned = indexer.ranges()[&3].clone();
    let remove = IndexerOutput::Read { source: source(1), ranges: assigned, add: false, covers: Arc::default() };
    assert_eq!(outputs(&mut indexer), [remove]);
    for publication in 2..=100 {
        indexer.handle(now, IndexerInput::Gone { publication, source: None });
    }
    let mut purged = BTreeSet::new();
    let mut scans = 0;
    while let Some(output) = indexer.poll_output() {
        let IndexerOutput::Purge(ids) = output else { panic!("{output:?}") };
        scans += 1;
        purged.extend(&ids);
        indexer.handle(now, IndexerInput::Completed(ids));
    }
    assert_eq!(purged, (2..=100).collect());
    assert!(scans <= MAX_SLOW_READS, "{scans} full scans");
    indexer.handle(now, IndexerInput::Done { publication: 1, complete: true });
    assert!(indexer.is_idle());
    // The memory bound is checked on the private field, because no behaviour reveals it.
    assert!(indexer.tasks.is_empty());
}

fn inline(publication: u64) -> IndexerSource {
    IndexerSource { listing: ChunkListing::Inline(Vec::new()), chunks: 0, ..source(publication) }
}

#[test]
fn inline_listings_are_batched_and_do_not_wait_for_manifests() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    (0..3).for_each(|publication| indexer.handle(now, live(publication)));
    for publication in 1000..2000 {
        indexer.handle(
            now,
            IndexerInput::Live { source: inline(publication), covered: Arc::default(), unverified: false },
        );
    }
    let read = reads(&outputs(&mut indexer));
    assert_eq!(read.len(), MAX_IN_FLIGHT, "three manifests are being read meanwhile");
    indexer.handle(
        now,
        IndexerInput::Completed(read.iter().map(|(publication, _)| *publication).filter(|id| *id > 3).collect()),
    );
    let again = reads(&outputs(&mut indexer));
    assert_eq!(again.len(), MAX_IN_FLIGHT - 3);
    // Only the failed publications are retried.
    let failed: Vec<u64> = again.into_iter().map(|(publication, _)| publication).collect();
    indexer.handle(now, IndexerInput::Failed(failed.clone()));
    let rest: BTreeSet<u64> = settle(&mut indexer, now).into_iter().map(|(publication, _)| publication).collect();
    assert!(rest.is_disjoint(&failed.iter().copied().collect()), "not at once");
    indexer.handle_timeout(now + MIN_BACKOFF);
    let tried: BTreeSet<u64> = reads(&outputs(&mut indexer)).into_iter().map(|(publication, _)| publication).collect();
    assert!(!tried.is_empty() && tried.is_subset(&failed.into_iter().collect()));
}

#[test]
#[ignore = "run by .ci/run"]
fn large_catalogue_is_fully_indexed_with_bounded_memory() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    let all = 0..5 * MAX_PENDING as u64;
    let replay_all = |indexer: &mut ManifestIndexer| {
        for publication in all.clone() {
            indexer.handle(
                now,
                IndexerInput::Live { source: inline(publication), covered: Arc::default(), unverified: false },
            );
        }
        indexer.handle(now, IndexerInput::ReplayEnd);
    };
    replay_all(&mut indexer);
    // The memory bound is checked on the private field, because no behaviour reveals it.
    assert!(indexer.tasks.len() <= MAX_PENDING, "{} listings are kept", indexer.tasks.len());
    let paused = outputs(&mut indexer).pop();
    assert!(
        matches!(paused, Some(IndexerOutput::PauseGc(Some(GcPause::Until(until)))) if until >= now + GRACE * GC_WAIT_GRACES),
        "nothing is freed meanwhile: {paused:?}"
    );
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    let (mut read, mut replayed) = (BTreeSet::new(), 0);
    loop {
        let outputs = outputs(&mut indexer);
        let now_read: Vec<u64> = reads(&outputs).into_iter().map(|(publication, _)| publication).collect();
        let needs_replay = outputs.contains(&IndexerOutput::Replay);
        if now_read.is_empty() && !needs_replay {
            break;
        }
        indexer.handle(now, IndexerInput::Completed(now_read.clone()));
        read.extend(now_read);
        if needs_replay {
            replayed += 1;
            replay_all(&mut indexer);
        }
    }
    assert_eq!(
        (read.len() as u64, indexer.is_idle(), indexer.poll_timeout()),
        (all.end, true, None),
        "{replayed} replays"
    );
}

#[test]
fn publication_omitted_from_a_replay_is_gone() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    indexer.handle(now, IndexerInput::ReplayStart);
    replay(&mut indexer, now, 0..10);
    indexer.handle(
        now,
        IndexerInput::Live {
            source: IndexerSource { copies: PIN, ..source(99) },
            covered: Arc::default(),
            unverified: false,
        },
    );
    settle(&mut indexer, now);
    // Publication 3 is being verified, 10 is new, and 4 is reported twice.
    indexer.handle(now, IndexerInput::Verify(vec![3]));
    indexer.handle(now, IndexerInput::ReplayStart);
    [live(3), live(10), live(4), live(4)].into_iter().for_each(|input| indexer.handle(now, input));
    indexer.handle(now, IndexerInput::ReplayEnd);
    indexer.handle(now, IndexerInput::ListLive);
    let outputs = outputs(&mut indexer);
    assert!(outputs.contains(&IndexerOutput::Live(vec![3, 4, 10, 99])), "pins need no replay: {outputs:?}");
    let purged: Vec<u64> = outputs
        .iter()
        .flat_map(|output| match output {
            IndexerOutput::Purge(ids) => ids.clone(),
            _ => Vec::new(),
        })
        .collect();
    assert!(!purged.is_empty() && purged.iter().all(|id| [0, 1, 2, 5, 6, 7, 8, 9].contains(id)), "{purged:?}");
    // Publications that an aborted replay did not reach stay live.
    indexer.handle(now, IndexerInput::ReplayStart);
    indexer.handle(now, live(3));
    indexer.handle(now, IndexerInput::ReplayStart);
    replay(&mut indexer, now, [3, 4, 10]);
    indexer.handle(now, IndexerInput::ListLive);
    let last = std::iter::from_fn(|| indexer.poll_output()).last();
    assert_eq!(last, Some(IndexerOutput::Live(vec![3, 4, 10, 99])));
}

/// Returns a live publication whose full coverage still has to be confirmed by the checkpoint.
fn unverified(publication: u64, ranges: &BTreeMap<u8, Arc<KeyRangeSet>>) -> IndexerInput {
    IndexerInput::Live { source: inline(publication), covered: ranges[&3].clone(), unverified: true }
}

/// Returns an id in digest bucket `number`.
fn bucket_id(number: u64) -> u64 {
    number << 58 | number
}

#[test]
fn only_publications_that_differ_from_the_checkpoint_are_read() {
    let now = Instant::now();
    let mut indexer = ManifestIndexer::new(GRACE, BTreeMap::new()).with_salt(7);
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    (0..20).for_each(|number| {
        indexer.handle(
            now,
            IndexerInput::Live { source: inline(bucket_id(number)), covered: Arc::default(), unverified: false },
        );
    });
    settle(&mut indexer, now);
    let (saved, ranges) = (indexer.digest().clone(), indexer.ranges().clone());
    let again = |replayed: std::ops::Range<u64>, saved: &PublicationDigest| {
        let mut again = ManifestIndexer::new(GRACE, ranges.clone()).with_salt(saved.salt());
        replayed.for_each(|number| again.handle(now, unverified(bucket_id(number), &ranges)));
        for input in [IndexerInput::ReplayEnd, IndexerInput::Checkpoint(Box::new(saved.clone()))] {
            again.handle(now, input);
        }
        again
    };
    let mut same = again(0..20, &saved);
    same.handle(now, IndexerInput::RankChanged(rank(100)));
    assert!(same.is_idle() && outputs(&mut same).is_empty());

    // Three new publications are indexed before anything is freed. Other buckets are not read.
    let mut more = again(0..23, &saved);
    more.handle(now, IndexerInput::RankChanged(rank(100)));
    let emitted = outputs(&mut more);
    assert!(emitted.contains(&IndexerOutput::Drifted) && emitted.contains(&IndexerOutput::Replay), "{emitted:?}");
    assert!(
        emitted.iter().any(|output| matches!(output, IndexerOutput::PauseGc(Some(_)))),
        "nothing is freed: {emitted:?}"
    );
    (0..23).for_each(|number| more.handle(now, unverified(bucket_id(number), &ranges)));
    more.handle(now, IndexerInput::ReplayEnd);
    let read = settle(&mut more, now);
    assert_eq!(read.iter().map(|(id, _)| *id).collect::<Vec<_>>(), (20..23).map(bucket_id).collect::<Vec<_>>());
    assert!(more.is_idle());
    assert_eq!(more.digest().differing(again(0..23, &saved).digest()), 0);

    // A publication that is no longer live may have left stale references.
    let mut fewer = again(1..20, &saved);
    fewer.handle(now, IndexerInput::RankChanged(rank(100)));
    let emitted = outputs(&mut fewer);
    assert!(emitted.contains(&IndexerOutput::Drifted) && fewer.is_idle(), "{emitted:?}");
    // An invalidated bucket is re-indexed.
    let mut taken = saved.clone();
    taken.invalidate([bucket_id(4)]);
    let mut taken = again(0..20, &taken);
    assert!(!taken.is_idle() && outputs(&mut taken).contains(&IndexerOutput::Drifted));
    // A digest with another salt confirms nothing.
    assert!(!again(0..20, &PublicationDigest::new(8)).is_idle());
}

#[test]
fn digest_always_matches_the_live_set() {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    let mut number = 1_u64;
    for _ in 0..600 {
        // A linear congruential generator makes the steps deterministic.
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let id = bucket_id(number >> 33 & 15);
        match number >> 40 & 7 {
            0..=2 => indexer.handle(now, live(id)),
            3 => indexer.handle(now, gone(id)),
            4 => indexer.handle(now, IndexerInput::Stale(vec![id])),
            5 => indexer.handle(now, IndexerInput::Gone { publication: id, source: None }),
            6 => drop(settle(&mut indexer, now)),
            _ => replay(&mut indexer, now, (0..16).filter(|other| *other != id).map(bucket_id).take(3)),
        }
        let mut digest = PublicationDigest::new(0);
        let active = indexer.tasks.iter().filter(|(_, task)| !task.gone).map(|(id, _)| *id);
        active.chain(indexer.settled.ids()).for_each(|id| digest.toggle(id));
        assert_eq!(*indexer.digest(), digest);
    }
}
