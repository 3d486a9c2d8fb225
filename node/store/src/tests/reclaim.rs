//! Tests that a store which never fills a segment still frees disk space.

use std::{path::Path, sync::Arc};

use super::{super::*, SMALL, all_chunks, chunk, directory, run, segment_files, until};

const TUNING: StoreTuning = StoreTuning { segment_bytes: 1 << 30, min_dead_bytes: 20_000, ..SMALL };

fn open(path: &Path) -> Store {
    Store::open_on(Arc::new(SystemDisk), path, Some(1 << 40), TUNING).expect("it opens")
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
