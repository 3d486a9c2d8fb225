//! Tests of torn tails, flipped bits, and missing, corrupt or outdated indexes.

use std::fs;

use bytes::Bytes;
use p2p_protocol::Chunk;

use super::{super::*, all_chunks, chunk, directory, open, run, segment_files};

/// Copies a directory recursively.
pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("it can be made");
    for found in fs::read_dir(from).expect("it is there") {
        let found = found.expect("it is listed").path();
        let target = to.join(found.file_name().expect("it has one"));
        if found.is_dir() {
            copy(&found, &target)
        } else {
            let _ = fs::copy(&found, &target).expect("it is copied");
        }
    }
}

fn restore(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    copy(from, to);
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).expect("it is there");
    bytes[at] ^= 1 << (at % 8);
    fs::write(path, bytes).expect("it can be written");
}

/// Creates and closes a store with `count` small chunks and two records.
async fn populate(path: &Path, count: u64) -> Vec<Chunk> {
    let store = open(path);
    let chunks: Vec<_> = (0..count).map(|seed| chunk(seed, 40 + seed as usize)).collect();
    for chunk in &chunks {
        store.put(chunk.clone()).await.expect("enough space");
    }
    for key in [&b"a"[..], b"b"] {
        store.put_record(Bytes::from_static(key), Bytes::from_static(b"kept")).await.expect("it writes");
    }
    store.close().await.expect("it closes");
    chunks
}

#[test]
fn torn_tail_is_truncated_at_any_byte() {
    run(async {
        let (whole, scratch) = (directory(), directory());
        let scratch = scratch.path().join("tried");
        let mut chunks = populate(whole.path(), 3).await;
        let kept = chunks.clone();
        let (segment, start) = {
            let file = segment_files(whole.path()).pop().expect("there is one");
            let start = fs::metadata(&file).expect("it is there").len();
            (file, start)
        };
        // A crash leaves the index as it was before the last record.
        let index = directory();
        copy(&whole.path().join("index"), index.path());
        let store = open(whole.path());
        let last = chunk(77, 10);
        store.put(last.clone()).await.expect("enough space");
        store.close().await.expect("it closes");
        chunks.push(last.clone());
        let end = fs::metadata(&segment).expect("it is there").len();
        restore(index.path(), &whole.path().join("index"));
        for cut in start..=end {
            restore(whole.path(), &scratch);
            let file = segment_files(&scratch).pop().expect("there is one");
            let opened = fs::OpenOptions::new().write(true).open(&file).expect("it is there");
            opened.set_len(cut).expect("it can be cut");
            if cut % 2 == 1 {
                // Unwritten pages may also read as zeros.
                opened.set_len(end).expect("it can grow");
            }
            let store = open(&scratch);
            for chunk in &kept {
                assert_eq!(store.get(&chunk.cid().hash).await.expect("it reads").as_ref(), Some(chunk), "cut at {cut}");
            }
            let survived = cut == end || store.lookup(&last.cid().hash).expect("it reads").is_some();
            assert_eq!(store.get(&last.cid().hash).await.expect("it reads"), survived.then(|| last.clone()));
            assert_eq!(store.put(last.clone()).await.expect("it writes") == PutOutcome::Existing, survived);
            store.close().await.expect("it closes");
            let store = open(&scratch);
            assert_eq!(store.get(&last.cid().hash).await.expect("it reads").as_ref(), Some(&last), "cut at {cut}");
            assert_eq!(all_chunks(&store).len(), 4);
            store.close().await.expect("it closes");
        }
    });
}

#[test]
fn flipped_bit_loses_at_most_one_record() {
    run(async {
        let (whole, scratch) = (directory(), directory());
        let scratch = scratch.path().join("tried");
        let chunks = populate(whole.path(), 6).await;
        let length = fs::metadata(&segment_files(whole.path())[0]).expect("it is there").len() as usize;
        for at in (0..length).step_by(11) {
            for rebuilt in [false, true] {
                restore(whole.path(), &scratch);
                flip(&segment_files(&scratch)[0], at);
                if rebuilt {
                    fs::remove_dir_all(scratch.join("index")).expect("it is there");
                }
                let store = open(&scratch);
                let mut lost = Vec::new();
                for chunk in &chunks {
                    match store.get(&chunk.cid().hash).await.expect("it reads") {
                        Some(found) => assert_eq!(&found, chunk),
                        None => lost.push(chunk.clone()),
                    }
                }
                let records = store.records(b"", None, usize::MAX).expect("it reads").len();
                assert!(lost.len() + (2 - records) <= 1, "byte {at}, rebuilt {rebuilt}: {lost:?}, {records} records");
                if !rebuilt {
                    // A damaged record stays dropped.
                    let again = store.records(b"", None, usize::MAX).expect("it reads").len();
                    assert_eq!(again, records, "byte {at}");
                    let damaged = store.damaged(None, 9).expect("it reads");
                    assert_eq!(
                        damaged.iter().map(|entry| entry.cid).collect::<Vec<_>>(),
                        lost.iter().map(|c| *c.cid()).collect::<Vec<_>>()
                    );
                    let kept = fs::read_dir(scratch.join("quarantine")).expect("it is there").count();
                    assert_eq!(kept, lost.len(), "damaged chunks are quarantined");
                }
                for chunk in &lost {
                    assert_eq!(store.lookup(&chunk.cid().hash).expect("it reads"), None);
                    assert_eq!(store.put(chunk.clone()).await.expect("it writes"), PutOutcome::New);
                    assert_eq!(store.get(&chunk.cid().hash).await.expect("it reads").as_ref(), Some(chunk));
                }
                assert_eq!(store.damaged(None, 9).expect("it reads"), [], "the chunk was replaced");
                store.close().await.expect("it closes");
            }
        }
    });
}

#[test]
fn damage_marks_survive_an_index_rebuild() {
    run(async {
        let directory = directory();
        let chunks = populate(directory.path(), 3).await;
        let length = fs::metadata(&segment_files(directory.path())[0]).expect("it is there").len() as usize;
        // The last chunk's payload ends before two records of 40 + 1 + 4 bytes.
        flip(&segment_files(directory.path())[0], length - 2 * 45 - 1);
        let store = open(directory.path());
        assert_eq!(store.get(&chunks[2].cid().hash).await.expect("it reads"), None);
        let damaged = store.damaged(None, 9).expect("it reads");
        assert_eq!(damaged, [ChunkRef { cid: *chunks[2].cid(), length: 42 }]);
        store.close().await.expect("it closes");
        fs::remove_dir_all(directory.path().join("index")).expect("it is there");
        let store = open(directory.path());
        assert_eq!(store.damaged(None, 9).expect("it reads"), damaged);
        store.close().await.expect("it closes");
    });
}

#[test]
fn missing_outdated_foreign_or_corrupt_index_is_recovered() {
    run(async {
        let (whole, older, scratch) = (directory(), directory(), directory());
        let scratch = scratch.path().join("tried");
        populate(whole.path(), 20).await;
        copy(&whole.path().join("index"), &older.path().join("index"));
        let store = open(whole.path());
        for seed in 100..160 {
            store.put(chunk(seed, 700)).await.expect("enough space");
        }
        store
            .remove((0..10).map(|seed| chunk(seed, 40 + seed as usize).cid().hash).collect())
            .await
            .expect("it writes");
        let expected = all_chunks(&store);
        store.close().await.expect("it closes");
        assert!(segment_files(whole.path()).len() > 2, "there is more than one segment to follow");
        let check = async |what: &str| {
            let store = open(&scratch);
            assert_eq!(all_chunks(&store), expected, "{what}");
            assert_eq!(store.records(b"", None, usize::MAX).expect("it reads").len(), 2, "{what}");
            for entry in &expected {
                assert!(store.get(&entry.cid.hash).await.expect("it reads").is_some(), "{what}");
            }
            store.put(chunk(9000, 10)).await.expect("enough space");
            store.close().await.expect("it closes");
        };
        restore(whole.path(), &scratch);
        fs::remove_dir_all(scratch.join("index")).expect("it is there");
        check("missing").await;
        for fresh in [whole.path(), &scratch] {
            assert!(!fresh.join("index.aside").exists(), "an index that was not there is not kept either");
        }
        restore(whole.path(), &scratch);
        restore(&older.path().join("index"), &scratch.join("index"));
        check("outdated").await;
        // The index belongs to another store.
        let other = directory();
        populate(other.path(), 5).await;
        restore(whole.path(), &scratch);
        restore(&other.path().join("index"), &scratch.join("index"));
        check("of another store").await;
        assert!(scratch.join("index.aside").exists());
        restore(whole.path(), &scratch);
        let files: Vec<_> = fs::read_dir(scratch.join("index"))
            .expect("it is there")
            .map(|file| file.expect("it is listed").path())
            .filter(|path| path.is_file())
            .collect();
        assert!(files.len() >= 2, "sled's data and its settings");
        for file in files {
            let name = file.file_name().expect("it has one").to_string_lossy().into_owned();
            // An earlier round may have left a different snapshot file.
            restore(whole.path(), &scratch);
            let length = fs::metadata(&file).expect("it is there").len() as usize;
            for (what, bytes) in [("empty", Vec::new()), ("garbage", vec![0xa5; length]), ("zeros", vec![0; length])] {
                restore(whole.path(), &scratch);
                fs::write(&file, bytes).expect("it can be written");
                check(&format!("{name}: {what}")).await;
            }
            for at in (0..length).step_by((length / 24).max(1)) {
                restore(whole.path(), &scratch);
                flip(&file, at);
                check(&format!("{name}: bit of byte {at}")).await;
            }
        }
    });
}

#[test]
fn a_record_inside_a_payload_stays_a_payload() {
    run(async {
        let (directory, other) = (directory(), directory());
        // The chunk's payload is another store's segment, which contains deletions.
        let chunks = populate(other.path(), 4).await;
        let store = open(other.path());
        store.remove(chunks.iter().map(|chunk| chunk.cid().hash).collect()).await.expect("it writes");
        store.close().await.expect("it closes");
        let bytes = fs::read(&segment_files(other.path())[0]).expect("it is there");
        populate(directory.path(), 4).await;
        let store = open(directory.path());
        let inner = Chunk::new(p2p_protocol::Codec::Raw, bytes).expect("it is short");
        // Compression would hide the inner records.
        let plain = ChunkPut { chunk: inner.packed(), change: TableChange::default(), missing: true };
        store.put_all(vec![plain], PutTarget::Copies).await.expect("it writes").remove(0).expect("enough space");
        store.put(chunk(50, 10)).await.expect("enough space");
        store.close().await.expect("it closes");
        // A damaged header makes the reader search the payload for records.
        let segment = segment_files(directory.path()).pop().expect("there is one");
        let whole = fs::read(&segment).expect("it is there");
        let at = whole.windows(128).rposition(|window| window == &inner.bytes()[..128]).expect("it is in there");
        // The flipped bit is in the header's hash field, so only the checksum detects it.
        flip(&segment, at - 30);
        fs::remove_dir_all(directory.path().join("index")).expect("it is there");
        let store = open(directory.path());
        for chunk in &chunks {
            assert!(store.lookup(&chunk.cid().hash).expect("it reads").is_some(), "embedded records are ignored");
        }
        assert!(store.lookup(&chunk(50, 10).cid().hash).expect("it reads").is_some());
        assert_eq!(store.lookup(&inner.cid().hash).expect("it reads"), None);
        store.close().await.expect("it closes");
    });
}

#[test]
fn index_that_fails_at_run_time_is_rebuilt() {
    run(async {
        let directory = directory();
        let chunks = populate(directory.path(), 20).await;
        let store = open(directory.path());
        let expected = all_chunks(&store);
        // Every read now fails, as with a damaged sled.
        store.inner.shared.fail_index("a test");
        assert!(matches!(store.lookup(&chunks[0].cid().hash), Err(StoreError::Index(_))));
        // A failed read triggers the rebuild.
        super::until("recovery", || store.lookup(&chunks[0].cid().hash).is_ok()).await;
        assert_eq!(all_chunks(&store), expected);
        // A put also triggers the index rebuild, and then succeeds.
        store.inner.shared.fail_index("a test");
        store.put(chunk(500, 10)).await.expect("the index is rebuilt first");
        store.remove(vec![chunks[0].cid().hash]).await.expect("it writes");
        assert_eq!((all_chunks(&store).len(), store.usage().chunks), (20, 20));
        store.close().await.expect("it closes");
    });
}
