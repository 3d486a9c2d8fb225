//! Tests of lost segments, records of newer versions, the cost of a rebuild, and puts of damaged chunks.

use std::{io::IoSlice, path::Path};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use p2p_protocol::{Chunk, Key};

use super::{super::*, SMALL, all_chunks, chunk, directory, disk::TestDisk, run};
use crate::{
    index::table,
    record::{HEADER_BYTES, MAGIC, RecordHeader},
    segment::{SEGMENT_HEADER_BYTES, SegmentHeader},
};

fn open(disk: &TestDisk, path: &Path) -> Store {
    Store::open_on(Arc::new(disk.clone()), path, Some(1 << 40), SMALL).expect("the store opens")
}

/// Creates and closes a store of several segments. Value `a` is in the first; `b` is overwritten in the second.
async fn populate(disk: &TestDisk, path: &Path) -> Vec<Chunk> {
    let store = open(disk, path);
    for (key, value) in [("a", "kept"), ("b", "superseded")] {
        store
            .put_record(Bytes::from_static(key.as_bytes()), Bytes::from_static(value.as_bytes()))
            .await
            .expect("it writes");
    }
    let chunks: Vec<_> = (0..60).map(|seed| chunk(seed, 900)).collect();
    for (number, chunk) in chunks.iter().enumerate() {
        if number == 24 {
            // This record lands in the second segment.
            store.put_record(Bytes::from_static(b"b"), Bytes::from_static(b"kept")).await.expect("it writes");
        }
        store.put(chunk.clone()).await.expect("enough space");
    }
    store.close().await.expect("it closes");
    chunks
}

/// Asserts that each chunk is intact or marked as damaged, and that `values` records exist. Returns the damaged count.
async fn check_contents(store: &Store, chunks: &[Chunk], values: usize) -> usize {
    let damaged = store.damaged(None, 99).expect("it reads");
    for chunk in chunks {
        let found = store.get(&chunk.cid().hash).await.expect("it reads");
        let lost = damaged.iter().any(|entry| entry.cid == *chunk.cid());
        assert_eq!(found.as_ref(), (!lost).then_some(chunk), "lost: {lost}");
    }
    assert_eq!(all_chunks(store).len() + damaged.len(), chunks.len());
    let found = store.records(b"", None, usize::MAX).expect("it reads");
    assert_eq!(found.len(), values);
    assert!(found.iter().all(|(_, value)| value == "kept"), "what was superseded does not come back");
    damaged.len()
}

#[test]
fn a_segment_whose_header_is_damaged_is_read_with_the_copy() {
    run(async {
        for rebuilt in [false, true] {
            let (directory, disk) = (directory(), TestDisk::new());
            let chunks = populate(&disk, directory.path()).await;
            for name in disk.list(&directory.path().join("segments")).expect("it is there") {
                if name.ends_with(".seg") {
                    disk.tamper(&directory.path().join("segments").join(name), |bytes| bytes[..512].fill(0xa5));
                }
            }
            if rebuilt {
                disk.remove_directory(&directory.path().join("index")).expect("it is there");
            }
            let store = open(&disk, directory.path());
            // The damaged sector also held each segment's first record.
            let mut lost = 0;
            for chunk in &chunks {
                lost += usize::from(store.get(&chunk.cid().hash).await.expect("it reads").is_none());
            }
            assert!((1..=6).contains(&lost), "{lost} lost");
            store.close().await.expect("it closes");
        }
    });
}

#[test]
fn records_known_only_to_the_index_are_rescued_or_marked_damaged() {
    run(async {
        for (number, gone) in [(1, true), (1, false), (2, true), (2, false), (4, true), (4, false)] {
            let (directory, disk) = (directory(), TestDisk::new());
            let chunks = populate(&disk, directory.path()).await;
            let segment = directory.path().join(format!("segments/{number:08}.seg"));
            let side = directory.path().join(format!("segments/{number:08}.head"));
            if gone {
                disk.remove(&segment).expect("it is there");
            } else {
                disk.tamper(&segment, |bytes| bytes[..64].fill(0));
                disk.tamper(&side, |bytes| bytes.fill(0));
            }
            let store = open(&disk, directory.path());
            // The payloads survive the loss of the headers, and the index can locate them.
            let values = 2 - usize::from(gone && number < 3);
            let damaged = check_contents(&store, &chunks, values).await;
            assert_eq!(damaged > 0, gone, "segment {number}, gone {gone}: {damaged} damaged");
            store.close().await.expect("it closes");
            let store = open(&disk, directory.path());
            assert_eq!(check_contents(&store, &chunks, values).await, damaged, "and again");
            store.close().await.expect("it closes");
        }
    });
}

/// Uses enough chunks to occupy several scan threads.
#[test]
fn parallel_scan_counts_all_chunks_and_detects_every_loss() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let root = directory.path();
        // Without the shutdown record the index is scanned, as after a kill.
        let reopened = || {
            disk.remove(&root.join("census")).expect("the store was closed cleanly");
            open(&disk, root)
        };
        let store = open(&disk, root);
        let chunks: Vec<_> = (0..4000).map(|seed| chunk(seed, 20)).collect();
        let puts = stream::iter(&chunks).map(|chunk| store.put(chunk.clone())).buffer_unordered(256);
        puts.for_each(async |put| assert_eq!(put.expect("enough space"), PutOutcome::New)).await;
        let counts = |store: &Store| (store.usage().chunks, store.usage().bytes);
        let before = (all_chunks(&store), counts(&store));
        assert_eq!(before.1, (4000, 80_000));
        store.close().await.expect("it closes");
        let mut store = reopened();
        assert_eq!((all_chunks(&store), counts(&store)), before);
        // A lost entry at either end of a scan range causes a rebuild.
        for at in [0, 7, 8, 127, 128, 247, 248, 255] {
            let first = |entry: &&ChunkRef| entry.key().0[0] == at;
            let lost = Key::from(&before.0.iter().find(first).expect("keys are hashes").cid.hash);
            store.with_index(|table| table.index().apply(vec![(table::chunk_key(&lost), None)])).expect("it writes");
            store.close().await.expect("it closes");
            store = reopened();
            assert_eq!((all_chunks(&store), counts(&store)), before, "{at}");
        }
        store.close().await.expect("it closes");
        // The test deletes the longest sealed segment. Sizes depend on timing, and a segment with one small chunk may
        // be compacted away.
        let mut segments = disk.list(&root.join("segments")).expect("it is there");
        segments.retain(|name| name.ends_with(".seg"));
        segments.sort_unstable();
        segments.pop();
        let path = |name: &String| root.join("segments").join(name);
        let length =
            |name: &&String| disk.open(&path(name), false).and_then(|file| file.length()).expect("it is there");
        disk.remove(&path(segments.iter().max_by_key(length).expect("there are some"))).expect("it is there");
        let store = reopened();
        let lost = store.damaged(None, 4000).expect("it reads");
        let mut accounted = all_chunks(&store);
        assert_eq!(counts(&store).0, accounted.len() as u64);
        accounted.extend(&lost);
        accounted.sort_unstable_by_key(ChunkRef::key);
        assert_eq!(accounted, before.0);
        let half = lost.iter().filter(|entry| entry.key().0[0] < 128).count();
        assert!(0 < half && half < lost.len());
        store.close().await.expect("it closes");
    });
}

#[test]
fn a_record_of_an_unknown_kind_is_stepped_over_and_kept() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let chunks = populate(&disk, directory.path()).await;
        let segments = directory.path().join("segments");
        let path = segments.join("00000001.seg");
        // The record mimics a newer version: kind 9, a 48-byte header, and a body that looks like records.
        let file = disk.open(&path, true).expect("it is there");
        let salt = SegmentHeader::read(&*file, 1).expect("it reads").expect("it is whole").salt;
        let mut head = [&MAGIC[..], &[9, 0, 0, 48], &100_u32.to_be_bytes(), &[0; 36]].concat();
        let sum = |head: &[u8]| {
            let mut hasher = blake3::Hasher::new();
            hasher.update(&salt.0).update(&SEGMENT_HEADER_BYTES.to_be_bytes()).update(&head[..16]).update(&head[24..]);
            hasher.finalize().as_bytes()[..8].to_vec()
        };
        let sum = sum(&head);
        head[16..24].copy_from_slice(&sum);
        assert_eq!(
            RecordHeader::decode(&head, salt, SEGMENT_HEADER_BYTES),
            Some(RecordHeader::Unknown { header: 48, body: 100 })
        );
        // The first segment holds only this record.
        let body = MAGIC.repeat(25);
        file.set_length(SEGMENT_HEADER_BYTES).expect("it writes");
        file.write_at(&mut [IoSlice::new(&head), IoSlice::new(&body)], SEGMENT_HEADER_BYTES).expect("it writes");
        file.sync().expect("it syncs");
        disk.open(&segments.join("00000001.head"), true)
            .and_then(|_| SegmentHeader { salt, end: 0 }.write_sidecar(&disk, &segments, 1))
            .expect("it writes");
        for rebuilt in [false, true] {
            if rebuilt {
                disk.remove_directory(&directory.path().join("index")).expect("it is there");
            }
            let store = open(&disk, directory.path());
            // The segment has no live data, yet compaction must keep it.
            store.remove(vec![chunks[59].cid().hash]).await.expect("it writes");
            store.put(chunks[59].clone()).await.expect("enough space");
            store.close().await.expect("it closes");
            let found = disk.open(&path, false).expect("the segment stays").length().expect("it is open");
            assert_eq!(found, SEGMENT_HEADER_BYTES + 148);
        }
    });
}

#[test]
fn rebuild_reads_one_page_per_chunk() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let tuning = StoreTuning { segment_bytes: 4 << 20, ..SMALL };
        let open = || Store::open_on(Arc::new(disk.clone()), directory.path(), Some(1 << 40), tuning);
        let store = open().expect("it opens");
        for seed in 0..61 {
            store.put(chunk(seed, 256 * 1024)).await.expect("enough space");
        }
        store.close().await.expect("it closes");
        disk.remove_directory(&directory.path().join("index")).expect("it is there");
        let before = disk.state().read_bytes;
        let store = open().expect("it opens");
        let read = disk.state().read_bytes - before;
        assert_eq!(store.usage().chunks, 61);
        // The active segment's only chunk is read in full, to be hashed and rewritten.
        assert!(read < 61 * 8192 + 3 * 256 * 1024, "{read} bytes");
        store.close().await.expect("it closes");
    });
}

#[test]
fn put_rewrites_a_damaged_chunk() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let chunks = populate(&disk, directory.path()).await;
        disk.tamper(&directory.path().join("segments/00000002.seg"), |bytes| {
            bytes[SEGMENT_HEADER_BYTES as usize + HEADER_BYTES + 5] ^= 1;
        });
        let store = open(&disk, directory.path());
        let mut new = Vec::new();
        for chunk in &chunks {
            let hash = chunk.cid().hash;
            assert!(store.lookup(&hash).expect("it reads").is_some(), "the index cannot know");
            if store.put(chunk.clone()).await.expect("enough space") == PutOutcome::New {
                new.push(hash);
            }
            assert_eq!(store.verify(&hash).await.expect("it reads").map(|entry| entry.cid), Some(*chunk.cid()));
        }
        assert_eq!(new.len(), 1, "only the damaged chunk is rewritten");
        assert_eq!(check_contents(&store, &chunks, 2).await, 0);
        // `verify` also detects damage without a put.
        let hash = new[0];
        store.close().await.expect("it closes");
        let segments = directory.path().join("segments");
        let head = disk.list(&segments).expect("it is there").into_iter().filter(|name| name.ends_with(".seg")).max();
        disk.tamper(&segments.join(head.expect("there is one")), |bytes| {
            let last = bytes.len() - 1;
            bytes[last] ^= 1;
        });
        let store = open(&disk, directory.path());
        assert_eq!(store.verify(&hash).await.expect("it reads"), None);
        assert_eq!(store.damaged(None, 9).expect("it reads").len(), 1);
        store.close().await.expect("it closes");
    });
}

#[test]
fn put_replaces_a_damaged_copy_whatever_the_caller_looked_up() {
    for (missing, reopen) in [(false, false), (true, false), (true, true)] {
        run(async {
            let (directory, disk) = (directory(), TestDisk::new());
            let chunks = populate(&disk, directory.path()).await;
            disk.tamper(&directory.path().join("segments/00000002.seg"), |bytes| {
                bytes[SEGMENT_HEADER_BYTES as usize + HEADER_BYTES + 5] ^= 1;
            });
            let mut store = open(&disk, directory.path());
            if reopen {
                // Verify the chunks first, so that the damage mark is written before the store is reopened.
                for chunk in &chunks {
                    store.verify(&chunk.cid().hash).await.expect("it reads");
                }
                store.close().await.expect("it closes");
                store = open(&disk, directory.path());
            }
            let mut new = 0;
            for chunk in &chunks {
                let put = crate::ChunkPut { chunk: chunk.packed(), change: TableChange::default(), missing };
                let mut outcomes = store.put_all(vec![put], crate::PutTarget::Copies).await.expect("it is valid");
                let (put, _) = outcomes.remove(0).expect("it fits");
                new += usize::from(put == PutOutcome::New);
            }
            assert_eq!((new, store.damaged(None, 9).expect("it reads")), (1, Vec::new()));
            assert_eq!(check_contents(&store, &chunks, 2).await, 0);
            store.close().await.expect("it closes");
        });
    }
}
