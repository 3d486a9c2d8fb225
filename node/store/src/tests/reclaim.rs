//! Tests that the log stays close to the size of its live records.

use std::{path::Path, sync::Arc};

use futures::future::try_join_all;

use super::{super::*, SMALL, all_chunks, chunk, directory, run, segment_files, until};

const TUNING: StoreTuning = StoreTuning { segment_bytes: 1 << 30, min_dead_bytes: 20_000, ..SMALL };

fn open(path: &Path) -> Store {
    open_with(path, TUNING)
}

fn open_with(path: &Path, tuning: StoreTuning) -> Store {
    Store::open_on(Arc::new(SystemDisk), path, Some(1 << 40), tuning).expect("it opens")
}

fn log_bytes(path: &Path) -> u64 {
    segment_files(path).iter().filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[test]
fn log_stays_flat_while_chunks_are_replaced() {
    run(async {
        let directory = directory();
        let store = open(directory.path());
        store.put(chunk(0, 500_000)).await.expect("enough space");
        store.put(chunk(1, 20_000)).await.expect("enough space");
        store.remove(vec![chunk(1, 20_000).cid().hash]).await.expect("it is removed");
        until("the first segment is sealed", || segment_files(directory.path()).len() == 2).await;
        for seed in 2..30 {
            store.put(chunk(seed, 15_000)).await.expect("enough space");
            store.remove(vec![chunk(seed, 15_000).cid().hash]).await.expect("it is removed");
            // The first segment stays as it is, and the active segment keeps one dead chunk.
            until("dead chunks are reclaimed", || log_bytes(directory.path()) < 545_000).await;
        }
        assert_eq!(all_chunks(&store), [chunk(0, 500_000).to_ref()]);
        store.close().await.expect("it closes");
    });
}

#[test]
fn removing_everything_frees_the_disk_and_keeps_the_index() {
    run(async {
        let directory = directory();
        let store = open(directory.path());
        store.put(chunk(0, 500_000)).await.expect("enough space");
        store.remove(vec![chunk(0, 500_000).cid().hash]).await.expect("it is removed");
        until("the segment is deleted", || log_bytes(directory.path()) < 1000).await;
        store.close().await.expect("it closes");
        let store = open(directory.path());
        assert!(!directory.path().join("index.aside").exists(), "the index was rebuilt");
        store.close().await.expect("it closes");
    });
}

/// Puts chunks together, so that they share batches.
async fn put_all(store: &Store, chunks: &[Chunk]) {
    try_join_all(chunks.iter().map(|chunk| store.put(chunk.clone()))).await.expect("enough space");
}

async fn remove_all(store: &Store, chunks: impl IntoIterator<Item = &Chunk>) {
    store.remove(chunks.into_iter().map(|chunk| chunk.cid().hash).collect()).await.expect("they are removed");
}

#[test]
fn dead_bytes_that_are_spread_thinly_are_reclaimed_to_a_twentieth() {
    run(async {
        let directory = directory();
        let store = open_with(directory.path(), StoreTuning { segment_bytes: 200_000, ..TUNING });
        let chunks: Vec<_> = (0..400).map(|seed| chunk(seed, 5000)).collect();
        put_all(&store, &chunks).await;
        let before = log_bytes(directory.path());
        // Remove every fifth chunk, so that no segment reaches the threshold of 25 % dead bytes.
        remove_all(&store, chunks.iter().step_by(5)).await;
        until("most dead bytes are reclaimed", || log_bytes(directory.path()) < before * 86 / 100).await;
        assert_eq!(all_chunks(&store).len(), 320);
        store.close().await.expect("it closes");
    });
}

#[test]
fn deletion_records_do_not_pile_up_behind_a_segment_that_never_changes() {
    run(async {
        let directory = directory();
        let tuning = StoreTuning { segment_bytes: 50_000, min_dead_bytes: 5000, ..TUNING };
        let store = open_with(directory.path(), tuning);
        store.put(chunk(0, 49_800)).await.expect("enough space");
        // The deletion records alone take 240,000 bytes. The active segment may keep 50,000.
        for round in 1..=10 {
            let chunks: Vec<_> = (0..300).map(|seed| chunk(round * 1000 + seed, 200)).collect();
            put_all(&store, &chunks).await;
            remove_all(&store, &chunks).await;
        }
        until("the deletion records are dropped", || log_bytes(directory.path()) < 115_000).await;
        store.close().await.expect("it closes");

        // No removed chunk returns when the index is rebuilt from the log.
        std::fs::remove_dir_all(directory.path().join("index")).expect("it exists");
        let store = open_with(directory.path(), tuning);
        assert_eq!(all_chunks(&store), [chunk(0, 49_800).to_ref()]);
        store.close().await.expect("it closes");
    });
}
