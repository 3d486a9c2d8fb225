//! Tests of disks that turn read-only, fail, fill up or change size, at run time and across restarts.

use std::{path::Path, sync::Arc, time::Instant};

use super::{
    super::*,
    SMALL, all_chunks, chunk, directory,
    disk::{DiskBreakage, TestDisk},
    run, until,
};
use crate::disk::{Disk as _, SystemDisk};

/// Disk space that chunks may not use.
const RESERVE: u64 = 1 << 20;

fn open_on(disk: &TestDisk, root: &Path, capacity_bytes: Option<u64>) -> Store {
    let tuning = StoreTuning { reserve_bytes: RESERVE, ..SMALL };
    Store::open_on(Arc::new(disk.clone()), root, capacity_bytes, tuning).expect("it opens")
}

/// Asserts that the chunks can be read, with retries. sled writes in the background, so on a broken disk the index can
/// fail at any moment, and reads then fail until it is reopened.
async fn assert_readable(store: &Store, seeds: impl IntoIterator<Item = u64>) {
    let began = Instant::now();
    for seed in seeds {
        let expected = chunk(seed, 1000);
        let found = loop {
            match store.get(&expected.cid().hash).await {
                Ok(found) => break found,
                Err(error) => assert!(began.elapsed() < Duration::from_secs(60), "reads still fail: {error}"),
            }
            tokio::time::sleep(SMALL.check_interval).await;
        };
        assert_eq!(found, Some(expected), "chunk {seed}");
    }
}

#[test]
fn unwritable_disk_serves_reads_and_accepts_writes_after_recovery() {
    let media_message = DiskBreakage::Media.error().to_string();
    for (breakage, state, message) in [
        (DiskBreakage::ReadOnly, DiskState::ReadOnly, "the disk is read-only"),
        (DiskBreakage::Media, DiskState::Failing, media_message.as_str()),
    ] {
        run(async {
            let (directory, disk) = (directory(), TestDisk::new());
            let store = open_on(&disk, directory.path(), None);
            for seed in 0..20 {
                store.put(chunk(seed, 1000)).await.expect("enough space");
            }
            assert_eq!((store.disk().state, store.usage().full), (DiskState::Ok, false));
            disk.state().broken = Some(breakage);
            let refused = store.put(chunk(20, 1000)).await.expect_err("nothing can be written").to_string();
            assert!(refused.contains(message), "{refused}");
            assert_eq!((store.disk().state, store.disk().writable), (state, false));
            assert!(store.usage().full, "an unwritable store counts as full");
            assert!(store.check_writable().is_err());
            assert_readable(&store, 0..20).await;
            // This write makes the index fail too, unless a background write has already failed and made the store
            // switch to a temporary copy of the index.
            let _either = store.set_meta("tree", b"key", b"value");
            until("the index can be read", || store.check().is_ok()).await;
            assert_readable(&store, 0..20).await;
            let refused = store.put(chunk(20, 1000)).await.expect_err("nothing can be written").to_string();
            assert!(refused.contains(message), "{refused}");
            assert!(store.remove(vec![chunk(0, 1000).cid().hash]).await.is_err(), "the removal cannot be logged");
            assert!(store.put_record("a".into(), "b".into()).await.is_err());

            disk.state().broken = None;
            until("it is written again", || store.disk().writable && store.check().is_ok()).await;
            until("it takes chunks", || !store.usage().full).await;
            assert_readable(&store, 0..20).await;
            // The index is reopened after the first successful write.
            let began = Instant::now();
            while let Err(error) = store.put(chunk(20, 1000)).await {
                assert!(began.elapsed() < Duration::from_secs(60), "puts still fail: {error}");
                tokio::time::sleep(SMALL.check_interval).await;
            }
            store.close().await.expect("it closes");
            let store = open_on(&disk, directory.path(), None);
            assert_readable(&store, 0..21).await;
            assert_eq!(all_chunks(&store).len(), 21);
            store.close().await.expect("it closes");
        });
    }
}

#[test]
fn idle_disk_that_turns_read_only_is_found_without_a_request() {
    for breakage in [DiskBreakage::ReadOnly, DiskBreakage::Aborted] {
        run(async {
            let (directory, disk) = (directory(), TestDisk::new());
            let store = open_on(&disk, directory.path(), None);
            disk.state().broken = Some(breakage);
            until("the disk is reported", || store.disk().state == DiskState::ReadOnly).await;
        });
    }
}

#[test]
fn idle_disk_that_fails_is_found_by_a_requested_probe() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let store = open_on(&disk, directory.path(), None);
        store.probe_disk().await;
        assert_eq!(store.disk().state, DiskState::Ok);
        disk.state().broken = Some(DiskBreakage::Media);
        store.probe_disk().await;
        assert_eq!(store.disk().state, DiskState::Failing);
    });
}

#[test]
fn store_opens_on_an_unwritable_disk_without_changing_it() {
    for breakage in [DiskBreakage::ReadOnly, DiskBreakage::Media, DiskBreakage::Full] {
        run(async {
            let (directory, disk) = (directory(), TestDisk::new());
            let store = open_on(&disk, directory.path(), None);
            for seed in 0..20 {
                store.put(chunk(seed, 1000)).await.expect("enough space");
            }
            store.close().await.expect("it closes");
            disk.state().broken = Some(breakage);
            let store = open_on(&disk, directory.path(), None);
            assert!(!store.disk().writable && store.usage().full);
            assert!(store.usage().capacity_bytes > 0, "a node without capacity never stores");
            assert_readable(&store, 0..20).await;
            assert!(store.put(chunk(20, 1000)).await.is_err());
            store.close().await.expect("it closes");
            disk.state().broken = None;
            let store = open_on(&disk, directory.path(), None);
            assert_readable(&store, 0..20).await;
            store.put(chunk(20, 1000)).await.expect("it is written again");
            store.close().await.expect("it closes");
        });
    }
}

#[test]
fn the_index_is_read_from_a_copy_where_its_disk_is_full() {
    run(async {
        let directory = directory();
        let store = super::open(directory.path());
        for seed in 0..20 {
            store.put(chunk(seed, 1000)).await.expect("enough space");
        }
        store.close().await.expect("it closes");
        let before = std::fs::read(directory.path().join("index/db")).expect("it is there");
        // The huge reserve makes any disk count as full.
        let tuning = StoreTuning { reserve_bytes: u64::MAX, ..SMALL };
        let storage =
            super::super::opening::StoreDisk { disk: Arc::new(SystemDisk), root: directory.path().to_owned(), tuning };
        let opened = storage.open_read_only(super::super::health::WriteFault::Full).expect("it opens");
        assert_eq!(opened.recovered.counters.chunks, 20);
        drop(opened);
        assert!(std::fs::read(directory.path().join("index/db")).expect("it is there") == before, "it was changed");
        let store = super::open(directory.path());
        assert_readable(&store, 0..20).await;
        store.close().await.expect("it closes");
    });
}

#[test]
fn the_capacity_follows_the_disk_unless_it_was_set() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let resize = |free_bytes: u64, total_bytes: u64| {
            let mut state = disk.state();
            (state.free_bytes, state.total_bytes) = (free_bytes, total_bytes);
        };
        resize(100 << 20, 200 << 20);
        let store = open_on(&disk, directory.path(), None);
        let capacity = |store: &Store| store.usage().capacity_bytes;
        let share = |bytes: u64| (bytes / 100 * 80)..(bytes / 100 * 80 + (1 << 20));
        assert!(share(100 << 20).contains(&capacity(&store)), "{}", capacity(&store));
        for seed in 0..20 {
            store.put(chunk(seed, 100_000)).await.expect("enough space");
        }
        // The store's own size does not reduce its capacity.
        resize(98 << 20, 200 << 20);
        until("it is the same", || share(99 << 20).contains(&capacity(&store))).await;
        // The disk grows, then shrinks.
        resize(1000 << 20, 2000 << 20);
        until("it has grown", || capacity(&store) > 800 << 20).await;
        store.close().await.expect("it closes");
        resize(10 << 20, 20 << 20);
        let store = open_on(&disk, directory.path(), None);
        assert!(share(11 << 20).contains(&capacity(&store)), "{}", capacity(&store));
        assert_readable(&store, []).await;
        store.close().await.expect("it closes");
        let store = open_on(&disk, directory.path(), Some(5000 << 20));
        resize(20 << 20, 40 << 20);
        tokio::time::sleep(3 * SMALL.check_interval).await;
        assert_eq!(capacity(&store), 5000 << 20, "it was set");
        store.close().await.expect("it closes");
    });
}

#[test]
fn bad_sector_loses_its_chunks_but_the_store_opens() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let open = || {
            let tuning = StoreTuning { segment_bytes: 1 << 20, ..SMALL };
            Store::open_on(Arc::new(disk.clone()), directory.path(), None, tuning).expect("it opens")
        };
        let store = open();
        for seed in 0..20 {
            store.put(chunk(seed, 1000)).await.expect("enough space");
        }
        store.close().await.expect("it closes");
        // Without its index a start reads the whole log.
        disk.remove_directory(&directory.path().join("index")).expect("it is there");
        disk.state().bad_offset = Some(10_000);
        let store = open();
        assert_readable(&store, (0..6).chain(13..20)).await;
        assert!(all_chunks(&store).len() < 20, "the chunks of the bad page are to be fetched again");
        store.put(chunk(9, 1000)).await.expect("it is written");
        assert_readable(&store, [9]).await;
        store.close().await.expect("it closes");
    });
}
