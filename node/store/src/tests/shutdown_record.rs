//! Tests that the shutdown record is trusted only for an unchanged store, and then equals a full scan.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
};

use futures::FutureExt as _;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    super::*,
    all_chunks, chunk, directory,
    disk::{InjectedFault, Survives, TestDisk, TestDiskState},
    power::{self, WorkloadOp, batch, compact},
    run,
};
use crate::{change_set::ChunkCounters, index::table};

const ROOT: &str = "/store";

fn reopen(disk: &TestDisk) -> Store {
    power::open(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it opens")
}

fn record_path() -> std::path::PathBuf {
    Path::new(ROOT).join("census")
}

fn close(store: &Store) {
    store.close().now_or_never().expect("it does not wait").expect("it closes");
}

/// Returns the counters, and the live and deletion bytes per segment.
fn counts(store: &Store) -> (ChunkCounters, BTreeMap<u32, u64>, BTreeMap<u32, u64>) {
    let writer = power::writer(store);
    let writer = writer.as_ref().expect("it is open");
    let some = |of: &BTreeMap<u32, u64>| of.iter().map(|(n, bytes)| (*n, *bytes)).filter(|(_, b)| *b > 0).collect();
    (*store.inner.shared.counters(), some(&writer.live), some(&writer.deletions))
}

/// Deletes a chunk's index entry without updating the checksum.
fn drop_index_entry(store: &Store, chunk: &Chunk) {
    let key = table::chunk_key(&Key::from(&chunk.cid().hash));
    store.with_index(|table| table.index().apply(vec![(key.clone(), None)])).expect("it writes");
}

#[test]
fn shutdown_record_gives_the_same_totals_as_a_scan() {
    for seed in power::seeds() {
        let (disk, mut rng) = (TestDisk::new(), StdRng::seed_from_u64(seed));
        let mut store = reopen(&disk);
        for _ in 0..12 {
            for _ in 0..rng.random_range(0..4) {
                let steps: Vec<WorkloadOp> =
                    (0..rng.random_range(1..6)).map(|_| WorkloadOp::random(&mut rng)).collect();
                batch(&store, steps.iter().map(WorkloadOp::request).collect());
            }
            if rng.random_bool(0.3) {
                compact(&store, &(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it compacts");
            }
            let before = (all_chunks(&store), counts(&store));
            close(&store);
            assert!(disk.exists(&record_path()));
            let uncounted = TestDisk::killed(&disk.state());
            uncounted.remove(&record_path()).expect("it is there");
            let counted = reopen(&uncounted);
            store = reopen(&disk);
            assert!(!disk.exists(&record_path()), "the record is used only once");
            assert_eq!((all_chunks(&store), counts(&store)), before);
            let (entries, (counters, live, _)) = before;
            assert_eq!((all_chunks(&counted), counts(&counted)), (entries, (counters, live, BTreeMap::new())));
        }
    }
}

#[test]
fn index_is_scanned_only_after_an_unclean_shutdown() {
    run(async {
        for clean in [true, false] {
            let directory = directory();
            let store = super::open(directory.path());
            for seed in 0..9 {
                store.put(chunk(seed, 100)).await.expect("enough space");
            }
            drop_index_entry(&store, &chunk(4, 100));
            store.close().await.expect("it closes");
            if !clean {
                super::mark_unclean(directory.path());
            }
            let store = super::open(directory.path());
            assert_eq!(store.lookup(&chunk(4, 100).cid().hash).expect("it reads").is_some(), !clean);
            assert_eq!(directory.path().join("index.aside").exists(), !clean, "its checksum does not match");
            assert_eq!(store.usage().chunks, 9);
            store.close().await.expect("it closes");
        }
    });
}

#[test]
fn outdated_index_is_scanned() {
    run(async {
        let directory = directory();
        let (index, older) = (directory.path().join("index"), directory.path().join("older"));
        let store = super::open(directory.path());
        for seed in 0..9 {
            store.put(chunk(seed, 100)).await.expect("enough space");
        }
        drop_index_entry(&store, &chunk(4, 100));
        store.close().await.expect("it closes");
        super::damage::copy(&index, &older);
        let store = super::open(directory.path());
        store.put(chunk(9, 100)).await.expect("enough space");
        store.close().await.expect("it closes");
        std::fs::remove_dir_all(&index).expect("it is there");
        super::damage::copy(&older, &index);
        let store = super::open(directory.path());
        assert_eq!((store.usage().chunks, all_chunks(&store).len()), (10, 10));
        store.close().await.expect("it closes");
    });
}

#[test]
fn mismatched_shutdown_record_is_ignored() {
    let disk = TestDisk::new();
    let put = |store: &Store, seeds: std::ops::Range<u64>| {
        let puts = seeds.map(|seed| WriteRequest::Put(chunk(seed, 900))).collect();
        assert!(batch(store, puts).iter().all(Result::is_ok));
    };
    let store = reopen(&disk);
    put(&store, 0..5);
    put(&store, 5..10);
    close(&store);
    let older = TestDisk::killed(&disk.state());
    let mut bytes = Vec::new();
    disk.tamper(&record_path(), |found| bytes.clone_from(found));
    let restore = |disk: &TestDisk, bytes: Vec<u8>| {
        drop(disk.create(&record_path()).expect("it can be made"));
        disk.tamper(&record_path(), |found| *found = bytes);
    };
    // Test an outdated shutdown record, and then one from another store.
    let store = reopen(&disk);
    put(&store, 10..12);
    batch(&store, vec![WriteRequest::Remove(vec![chunk(0, 900).cid().hash])]);
    drop(store);
    restore(&disk, bytes.clone());
    let store = reopen(&disk);
    assert_eq!((store.usage().chunks, all_chunks(&store).len()), (11, 11));
    close(&store);
    let other = TestDisk::new();
    drop(reopen(&other));
    restore(&other, bytes.clone());
    assert_eq!(reopen(&other).usage().chunks, 0);
    // A flipped, truncated or extended record forces a scan.
    for at in 0..bytes.len() {
        for damage in 0..3 {
            let disk = TestDisk::killed(&older.state());
            disk.tamper(&record_path(), |found| match damage {
                0 => found[at] ^= 1 << (at % 8),
                1 => found.truncate(at),
                _ => found.insert(at, 0),
            });
            let store = reopen(&disk);
            assert_eq!((store.usage().chunks, store.usage().bytes), (10, 9000), "byte {at}, damage {damage}");
        }
    }
    // A segment is missing while the index is unchanged.
    let disk = TestDisk::killed(&older.state());
    disk.remove(&Path::new(ROOT).join("segments/00000001.seg")).expect("it is there");
    let store = reopen(&disk);
    assert_eq!(store.usage().chunks + store.damaged(None, 9).expect("it reads").len() as u64, 10);
    assert!((1..10).contains(&store.usage().chunks), "the segment's chunks are lost");
}

#[test]
fn unsynced_index_pages_of_a_killed_process_are_not_trusted() {
    let disk = TestDisk::new();
    let store = reopen(&disk);
    let states: Arc<Mutex<Vec<TestDiskState>>> = Arc::default();
    let seen = Arc::clone(&states);
    disk.watch(move |state| seen.lock().expect("lock is not poisoned").push(state.clone()));
    disk.fail(InjectedFault::IndexSync, 0);
    batch(&store, vec![WriteRequest::Put(chunk(1, 900))]);
    let states = std::mem::take(&mut *states.lock().expect("lock is not poisoned"));
    let mut known = 0;
    for state in states {
        // The process is killed here. The next run acknowledges the chunk, commits and shuts down cleanly.
        let disk = TestDisk::killed(&state);
        let store = reopen(&disk);
        let put = batch(&store, vec![WriteRequest::Put(chunk(1, 900))]).remove(0).expect("enough space");
        known += usize::from(put == WriteReply::Put(PutOutcome::Existing));
        batch(&store, vec![WriteRequest::Put(chunk(2, 900))]);
        close(&store);
        // A power cut follows.
        let store = reopen(&disk.state().power_cut(Survives::Nothing, &mut StdRng::seed_from_u64(1)));
        for seed in [1, 2] {
            assert!(store.lookup(&chunk(seed, 900).cid().hash).expect("it reads").is_some(), "chunk {seed} is lost");
        }
    }
    assert!(known > 0, "the case was never reached");
}
