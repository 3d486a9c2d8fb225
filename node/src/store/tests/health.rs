//! Disks that turn read-only, fail, fill up and change their size, while the store runs and over a start.

use std::{path::Path, sync::Arc};

use rustix::io::Errno;

use super::{super::*, SMALL, all, chunk, directory, disk::TestDisk, run, until};
use crate::store::disk::{Disk as _, SystemDisk};

/// So much is left free for other things than chunks.
const RESERVE: u64 = 1 << 20;

fn open_on(disk: &TestDisk, root: &Path, capacity_bytes: Option<u64>) -> Store {
    let tuning = Tuning { reserve_bytes: RESERVE, ..SMALL };
    Store::open_on(Arc::new(disk.clone()), root, capacity_bytes, tuning).expect("it opens")
}

async fn gives(store: &Store, seeds: impl IntoIterator<Item = u64>) {
    for seed in seeds {
        let wanted = chunk(seed, 1000);
        assert_eq!(store.get(&wanted.cid().hash).await.expect("it reads"), Some(wanted), "chunk {seed}");
    }
}

/// What a disk does, what is said of it, and what those are told who want to write.
const FAULTS: [(Errno, DiskState, &str); 2] = [
    (Errno::ROFS, DiskState::ReadOnly, "the disk is read-only"),
    (Errno::IO, DiskState::Failing, "Input/output error"),
];

#[test]
fn a_disk_that_takes_no_writes_is_read_and_is_written_again_once_it_does() {
    for (errno, state, told) in FAULTS {
        run(async {
            let (directory, disk) = (directory(), TestDisk::new());
            let store = open_on(&disk, directory.path(), None);
            for seed in 0..20 {
                store.put(chunk(seed, 1000)).await.expect("there is room");
            }
            assert_eq!((store.disk().state, store.usage().full), (DiskState::Ok, false));
            disk.state().broken = Some(errno);
            let refused = store.put(chunk(20, 1000)).await.expect_err("nothing can be written").to_string();
            assert!(refused.contains(told), "{refused}");
            assert_eq!((store.disk().state, store.disk().writable), (state, false));
            assert!(store.usage().full, "peers are told that it takes nothing");
            assert!(store.takes_writes().is_err());
            gives(&store, 0..20).await;
            // The index fails too: sled writes by itself.
            assert!(store.set_meta("tree", b"key", b"value").is_err());
            until("the index can be read", || store.check().is_ok()).await;
            gives(&store, 0..20).await;
            let refused = store.put(chunk(20, 1000)).await.expect_err("nothing can be written").to_string();
            assert!(refused.contains(told), "{refused}");
            assert!(store.remove(vec![chunk(0, 1000).cid().hash]).await.is_err(), "it would come back");
            assert!(store.put_record("a".into(), "b".into()).await.is_err());

            disk.state().broken = None;
            until("it is written again", || store.disk().writable && store.check().is_ok()).await;
            until("it takes chunks", || !store.usage().full).await;
            gives(&store, 0..20).await;
            // The index is opened anew after the first write that succeeds.
            let began = Instant::now();
            while let Err(error) = store.put(chunk(20, 1000)).await {
                assert!(began.elapsed() < Duration::from_secs(60), "it takes no chunk again: {error}");
                tokio::time::sleep(SMALL.look).await;
            }
            store.close().await.expect("it closes");
            let store = open_on(&disk, directory.path(), None);
            gives(&store, 0..21).await;
            assert_eq!(all(&store).len(), 21);
            store.close().await.expect("it closes");
        });
    }
}

#[test]
fn a_store_opens_on_a_disk_that_takes_no_writes_and_leaves_it_as_it_is() {
    for errno in [Errno::ROFS, Errno::IO, Errno::NOSPC] {
        run(async {
            let (directory, disk) = (directory(), TestDisk::new());
            let store = open_on(&disk, directory.path(), None);
            for seed in 0..20 {
                store.put(chunk(seed, 1000)).await.expect("there is room");
            }
            store.close().await.expect("it closes");
            disk.state().broken = Some(errno);
            let store = open_on(&disk, directory.path(), None);
            assert!(!store.disk().writable && store.usage().full);
            assert!(store.usage().capacity_bytes > 0, "a node without capacity never stores");
            gives(&store, 0..20).await;
            assert!(store.put(chunk(20, 1000)).await.is_err());
            store.close().await.expect("it closes");
            disk.state().broken = None;
            let store = open_on(&disk, directory.path(), None);
            gives(&store, 0..20).await;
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
            store.put(chunk(seed, 1000)).await.expect("there is room");
        }
        store.close().await.expect("it closes");
        let before = std::fs::read(directory.path().join("index/db")).expect("it is there");
        // More than any disk has: this one counts as full.
        let tuning = Tuning { reserve_bytes: u64::MAX, ..SMALL };
        let place =
            super::super::opening::StoreDisk { disk: Arc::new(SystemDisk), root: directory.path().to_owned(), tuning };
        let opened = place.open_to_read(super::super::health::Blocked::Full).expect("it opens");
        assert_eq!(opened.recovered.counters.chunks, 20);
        drop(opened);
        assert!(std::fs::read(directory.path().join("index/db")).expect("it is there") == before, "it was changed");
        let store = super::open(directory.path());
        gives(&store, 0..20).await;
        store.close().await.expect("it closes");
    });
}

#[test]
fn the_capacity_follows_the_disk_unless_it_was_set() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let sized = |free_bytes: u64, total_bytes: u64| {
            let mut state = disk.state();
            (state.free_bytes, state.total_bytes) = (free_bytes, total_bytes);
        };
        // What an earlier version remembered of a disk that was there then.
        std::fs::write(directory.path().join("capacity"), "123456\n").expect("it is ours");
        sized(100 << 20, 200 << 20);
        let store = open_on(&disk, directory.path(), None);
        let capacity = |store: &Store| store.usage().capacity_bytes;
        let share = |bytes: u64| (bytes / 100 * 80)..(bytes / 100 * 80 + (1 << 20));
        assert!(share(100 << 20).contains(&capacity(&store)), "{}", capacity(&store));
        for seed in 0..20 {
            store.put(chunk(seed, 100_000)).await.expect("there is room");
        }
        // What the store takes itself is its own.
        sized(98 << 20, 200 << 20);
        until("it is the same", || share(99 << 20).contains(&capacity(&store))).await;
        // A larger disk in its place, and then a smaller one.
        sized(1000 << 20, 2000 << 20);
        until("it has grown", || capacity(&store) > 800 << 20).await;
        store.close().await.expect("it closes");
        sized(10 << 20, 20 << 20);
        let store = open_on(&disk, directory.path(), None);
        assert!(share(11 << 20).contains(&capacity(&store)), "{}", capacity(&store));
        gives(&store, []).await;
        store.close().await.expect("it closes");
        let store = open_on(&disk, directory.path(), Some(5000 << 20));
        sized(20 << 20, 40 << 20);
        tokio::time::sleep(3 * SMALL.look).await;
        assert_eq!(capacity(&store), 5000 << 20, "it was set");
        store.close().await.expect("it closes");
    });
}

#[test]
fn a_bad_sector_costs_its_chunks_and_not_the_start() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let open = || {
            let tuning = Tuning { segment_bytes: 1 << 20, ..SMALL };
            Store::open_on(Arc::new(disk.clone()), directory.path(), None, tuning).expect("it opens")
        };
        let store = open();
        for seed in 0..20 {
            store.put(chunk(seed, 1000)).await.expect("there is room");
        }
        store.close().await.expect("it closes");
        // Without its index a start reads the whole log.
        disk.remove_directory(&directory.path().join("index")).expect("it is there");
        disk.state().bad_offset = Some(10_000);
        let store = open();
        gives(&store, (0..6).chain(13..20)).await;
        assert!(all(&store).len() < 20, "the chunks of the bad page are to be fetched again");
        store.put(chunk(9, 1000)).await.expect("it is written");
        gives(&store, [9]).await;
        store.close().await.expect("it closes");
    });
}
