//! Tests of capacity limits, full disks and batching.

use std::sync::{Arc, atomic::Ordering};

use super::{super::*, SMALL, all_chunks, chunk, directory, disk::TestDisk, run};
use crate::{record::HEADER_BYTES, writer::map_full_disk};

/// Stored size of a 1000-byte chunk.
const COST: u64 = 1000 + HEADER_BYTES as u64;

/// Runs `test` in memory and on disk, with capacity for `chunks` chunks of 1000 bytes.
fn on_both_stores<F: Future<Output = ()>>(chunks: u64, test: impl Fn(Store) -> F) {
    run(async {
        test(Store::in_memory(chunks * COST)).await;
        let directory = directory();
        let store =
            Store::open_on(Arc::new(SystemDisk), directory.path(), Some(chunks * COST), SMALL).expect("it opens");
        test(store.clone()).await;
        let before = all_chunks(&store);
        store.close().await.expect("it closes");
        std::fs::remove_dir_all(directory.path().join("index")).expect("it is there");
        let store = super::open(directory.path());
        assert_eq!(all_chunks(&store), before, "removals are in the log");
        store.close().await.expect("it closes");
    });
}

#[test]
fn index_failure_on_a_full_disk_is_reported_as_no_space() {
    let failed = || StoreError::Index("its file cannot be synced".into());
    let io = |kind: std::io::ErrorKind| StoreError::Io { doing: "writing".into(), source: Arc::new(kind.into()) };
    let full = |error, free_bytes| matches!(map_full_disk(error, 7, free_bytes), StoreError::NoSpace { needed: 7, .. });
    assert!(full(failed(), 0) && !full(failed(), 1), "only a full disk is blamed");
    assert!(full(io(std::io::ErrorKind::StorageFull), 1) && !full(io(std::io::ErrorKind::NotFound), 0));
    assert!(matches!(map_full_disk(StoreError::Closed, 7, 0), StoreError::Closed));
}

#[test]
fn read_from_a_failed_index_reports_a_full_disk() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let store = Store::open_on(Arc::new(disk.clone()), directory.path(), Some(1 << 40), SMALL).expect("it opens");
        let hash = chunk(0, 1000).cid().hash;
        store.put(chunk(0, 1000)).await.expect("enough space");
        disk.state().free_bytes = 0;
        store.inner.shared.fail_index("a test");
        let full = store.lookup(&hash);
        assert!(matches!(&full, Err(StoreError::NoSpace { needed: 0, .. })), "{full:?}");
        assert_eq!(full.expect_err("it failed").to_string(), "the disk is full (the index failed: a test)");
        super::until("recovery", || store.check().is_ok()).await;
        // Chunk and record reads also report the full disk.
        store.inner.shared.fail_index("a test");
        assert!(matches!(store.get(&hash).await, Err(StoreError::NoSpace { .. })));
        super::until("recovery", || store.check().is_ok()).await;
        store.inner.shared.fail_index("a test");
        assert!(matches!(store.record(b"a key"), Err(StoreError::NoSpace { .. })));
        super::until("recovery", || store.check().is_ok()).await;
        disk.state().free_bytes = 1 << 40;
        store.inner.shared.fail_index("a test");
        assert!(matches!(store.lookup(&hash), Err(StoreError::Index(_))), "the disk is not full");
        super::until("recovery", || store.lookup(&hash).is_ok()).await;
        store.close().await.expect("it closes");
    });
}

fn stored(store: &Store, seeds: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let here = |seed: &u64| store.lookup(&chunk(*seed, 1000).cid().hash).expect("it reads").is_some();
    seeds.into_iter().filter(here).collect()
}

#[test]
fn full_store_refuses_puts_and_evicts_nothing() {
    on_both_stores(4, async |store| {
        for seed in 0..4 {
            assert_eq!(store.put(chunk(seed, 1000)).await.expect("enough space"), PutOutcome::New);
        }
        assert_eq!(store.usage().free_bytes, 0);
        for _ in 0..3 {
            assert!(matches!(store.put(chunk(9, 1000)).await, Err(StoreError::NoSpace { needed: COST, .. })));
        }
        // A duplicate needs no space.
        assert_eq!(store.put(chunk(1, 1000)).await.expect("it is there"), PutOutcome::Existing);
        assert_eq!(stored(&store, 0..10), [0, 1, 2, 3]);
        // A removal frees exactly the chunk's size.
        store.remove(vec![chunk(3, 1000).cid().hash]).await.expect("it writes");
        assert_eq!(store.usage().free_bytes, COST);
        assert!(matches!(store.put(chunk(7, 3000)).await, Err(StoreError::NoSpace { .. })));
        store.put(chunk(8, 1000)).await.expect("enough space");
        assert_eq!(stored(&store, 0..10), [0, 1, 2, 8]);
        assert_eq!((store.usage().chunks, store.usage().bytes), (4, 4000));
    });
}

#[test]
fn store_is_full_from_95_percent_until_below_85() {
    on_both_stores(100, async |store| {
        let put = async |seeds: std::ops::Range<u64>| {
            for seed in seeds {
                store.put(chunk(seed, 1000)).await.expect("enough space");
            }
            store.usage().full
        };
        let remove = async |seeds: std::ops::Range<u64>| {
            let hashes = seeds.map(|seed| chunk(seed, 1000).cid().hash).collect();
            (store.remove(hashes).await.expect("it writes"), store.usage().full)
        };
        assert!(!put(0..94).await);
        assert!(put(94..95).await);
        let (removed, full) = remove(0..10).await;
        assert_eq!(removed, RemovedChunks { chunks: 10, bytes: 10 * COST });
        assert!(full, "85 of 100 are still too many");
        assert!(!remove(10..11).await.1, "84 are not");
        assert_eq!(remove(0..11).await, (RemovedChunks::default(), false), "missing chunks free nothing");
        assert!(!put(300..310).await, "nor is it full again at 94");
        assert!(put(310..311).await);
    });
}

#[test]
fn store_is_full_when_other_programs_fill_the_disk() {
    // The store uses 80 bytes of a capacity of 1000, and the disk's free space varies.
    let full = |was, free| crate::usage::is_full(was, 80, free);
    assert!(!full(false, 920));
    assert!(!full(false, 5), "80 of 85");
    assert!(full(false, 4), "80 of 84");
    assert!(full(true, 14), "80 of 94");
    assert!(!full(true, 15), "80 of 95");
    assert!(crate::usage::is_full(false, 0, 0), "nothing at all fits");
    assert!(!crate::usage::is_full(true, u64::MAX / 2, u64::MAX), "no overflow");
}

#[test]
fn oversized_put_does_not_fail_its_batch() {
    on_both_stores(10, async |store| {
        let puts = (0..12).map(|seed| {
            let length = if seed % 4 == 1 { 20_000 } else { 1000 };
            store.put(chunk(seed, length))
        });
        let done = futures::future::join_all(puts).await;
        for (seed, put) in done.into_iter().enumerate() {
            assert_eq!(put.is_ok(), seed % 4 != 1, "{seed}");
        }
        assert_eq!(store.usage().chunks, 9);
    });
}

#[test]
fn full_disk_refuses_puts_and_still_serves_reads() {
    run(async {
        let directory = directory();
        let disk = TestDisk::new();
        let tuning = StoreTuning { segment_bytes: 1 << 20, ..SMALL };
        let store = Store::open_on(Arc::new(disk.clone()), directory.path(), Some(1 << 40), tuning).expect("it opens");
        store.put(chunk(0, 1000)).await.expect("enough space");
        // The disk has space for two more 1000-byte chunks.
        disk.state().full_at = 64 + 3 * COST + 50;
        let puts = [chunk(1, 1000), chunk(2, 30_000), chunk(3, 1000), chunk(4, 1000), chunk(5, 1000)];
        let done = futures::future::join_all(puts.map(|chunk| store.put(chunk))).await;
        let kept: Vec<_> = done.iter().map(Result::is_ok).collect();
        assert_eq!(kept, [true, false, true, false, false]);
        assert!(matches!(&done[1], Err(StoreError::NoSpace { reason, .. }) if reason == "the disk is full"));
        assert_eq!(stored(&store, 0..6), [0, 1, 3]);
        assert!(store.get(&chunk(1, 1000).cid().hash).await.expect("it reads").is_some());
        let segment = disk.open(&directory.path().join("segments/00000001.seg"), false).expect("it is there");
        assert_eq!(segment.length().expect("it is open"), 64 + 3 * COST, "the partial append is rolled back");
        disk.state().full_at = u64::MAX;
        store.put(chunk(4, 1000)).await.expect("space was freed");
        store.close().await.expect("it closes");
        let store = Store::open_on(Arc::new(disk), directory.path(), Some(1 << 40), tuning).expect("it opens");
        assert_eq!(stored(&store, 0..6), [0, 1, 3, 4]);
        store.close().await.expect("it closes");
    });
}

#[test]
fn many_small_chunks_share_their_syncs() {
    run(async {
        let directory = directory();
        let store = Store::open(directory.path(), Some(1 << 40)).expect("it opens");
        // Read the internal batch counter, because no public behaviour shows this bound. Each batch costs two syncs.
        let before = store.inner.shared.batches.load(Ordering::SeqCst);
        // Many puts are in flight at once, as during `add`.
        let puts = futures::stream::iter((0..5000).map(|seed| store.put(chunk(seed, 300))));
        let done: Vec<_> = futures::StreamExt::collect(futures::StreamExt::buffer_unordered(puts, 128)).await;
        assert!(done.iter().all(|put| matches!(put, Ok(PutOutcome::New))));
        let batches = store.inner.shared.batches.load(Ordering::SeqCst) - before;
        // With 64 puts per batch there would be 79 batches.
        assert!(batches < 400, "{batches} batches");
        store.close().await.expect("it closes");
    });
}
