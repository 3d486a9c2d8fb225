//! Tests how the indexer handles a new version of a history that is fully indexed, being read, in backoff, or waiting
//! for a replay.

use super::*;

fn history(covered: Arc<KeyRangeSet>) -> IndexerInput {
    let source = IndexerSource { listing: ChunkListing::PrefixTree(Cid::of(Codec::Raw, b"")), ..source(0) };
    IndexerInput::Live { source, covered, unverified: false }
}

fn changed() -> IndexerInput {
    history(Arc::default())
}

fn done(complete: bool) -> IndexerInput {
    IndexerInput::Done { publication: 0, complete }
}

fn paused_from(now: Instant) -> IndexerOutput {
    IndexerOutput::PauseGc(Some(GcPause::Until(now + GRACE * GC_WAIT_GRACES)))
}

fn send(indexer: &mut ManifestIndexer, now: Instant, input: IndexerInput) -> Vec<IndexerOutput> {
    indexer.handle(now, input);
    outputs(indexer)
}

/// Returns for each read whether it is a rebuild.
fn rebuilds(outputs: &[IndexerOutput]) -> Vec<bool> {
    let rebuild = |output: &IndexerOutput| match output {
        IndexerOutput::Read { ranges, add: true, .. } => Some(!ranges.is_empty()),
        _ => None,
    };
    outputs.iter().filter_map(rebuild).collect()
}

/// Returns an indexer with one fully indexed history.
fn indexed() -> (Instant, ManifestIndexer) {
    let (now, mut indexer) = (Instant::now(), ManifestIndexer::new(GRACE, BTreeMap::new()));
    indexer.handle(now, IndexerInput::RankChanged(rank(100)));
    assert_eq!(rebuilds(&send(&mut indexer, now, changed())), [true]);
    send(&mut indexer, now, done(true));
    (now, indexer)
}

#[test]
fn reports_during_a_read_cause_one_more_and_pause_gc_until_it_ends() {
    for complete in [true, false] {
        let (start, mut indexer) = indexed();
        let (now, digest) = (start + GRACE * 100, indexer.digest().clone());
        let first = send(&mut indexer, now, changed());
        assert_eq!((rebuilds(&first), first.last()), (vec![false], Some(&paused_from(now))));
        (0..3).for_each(|_| assert_eq!(send(&mut indexer, now, changed()), []));
        let second = send(&mut indexer, now, done(complete));
        assert_eq!((rebuilds(&second), second.len()), (vec![false], 1));
        assert_eq!(send(&mut indexer, now, done(true)), [IndexerOutput::PauseGc(None)]);
        assert!(indexer.is_idle() && *indexer.digest() == digest);
    }
}

#[test]
fn restart_updates_a_history_and_wider_ranges_rebuild_it() {
    let (now, before) = indexed();
    let mut indexer = ManifestIndexer::new(GRACE, before.ranges().clone());
    indexer.handle(now, history(before.ranges()[&3].clone()));
    assert_eq!(rebuilds(&send(&mut indexer, now, IndexerInput::RankChanged(rank(100)))), [false]);
    indexer.handle(now, IndexerInput::RankChanged(rank(10)));
    assert_eq!(rebuilds(&send(&mut indexer, now, done(true))), [true]);
}

#[test]
fn report_ends_the_backoff_and_pauses_gc_for_one_attempt() {
    let (start, mut indexer) = indexed();
    send(&mut indexer, start, changed());
    assert_eq!(send(&mut indexer, start, done(false)), []);
    let now = start + GRACE * GC_WAIT_GRACES;
    indexer.handle_timeout(now);
    let retry = send(&mut indexer, now, done(false));
    assert_eq!((rebuilds(&retry), retry.last()), (vec![false], Some(&IndexerOutput::PauseGc(None))));
    let attempt = send(&mut indexer, now, changed());
    assert_eq!((rebuilds(&attempt), attempt.last()), (vec![false], Some(&paused_from(now))));
    assert_eq!(send(&mut indexer, now, done(false)), [IndexerOutput::PauseGc(None)]);
    indexer.handle(now, changed());
    settle(&mut indexer, now);
    assert!(indexer.is_idle() && indexer.poll_timeout().is_none());
}

#[test]
fn parked_history_pauses_gc_until_a_replay_reads_it() {
    let (now, mut indexer) = indexed();
    (1..=MAX_PENDING as u64).for_each(|publication| indexer.handle(now, live(publication)));
    indexer.handle(now, changed());
    assert!(!settle(&mut indexer, now).contains(&(0, true)));
    assert!(!indexer.is_idle() && indexer.poll_timeout().is_some(), "garbage collection is still paused");
    assert_eq!(rebuilds(&send(&mut indexer, now, changed())), [false]);
    indexer.handle(now, IndexerInput::ReplayEnd);
    assert_eq!(send(&mut indexer, now, done(true)), [IndexerOutput::PauseGc(None)]);
    assert!(indexer.is_idle());
}

#[test]
fn history_that_returns_during_its_removal_is_rebuilt() {
    let (now, mut indexer) = indexed();
    assert_eq!(reads(&send(&mut indexer, now, gone(0))), [(0, false)]);
    assert_eq!(send(&mut indexer, now, changed()), [paused_from(now)]);
    assert_eq!(rebuilds(&send(&mut indexer, now, done(true))), [true]);
}

#[test]
fn verification_during_an_update_rebuilds_afterwards() {
    let (now, mut indexer) = indexed();
    send(&mut indexer, now, changed());
    assert_eq!(send(&mut indexer, now, IndexerInput::Verify(vec![0])), []);
    assert_eq!(rebuilds(&send(&mut indexer, now, done(true))), [true]);
    indexer.handle(now, done(true));
    assert!(indexer.is_idle());
}
