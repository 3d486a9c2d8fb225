//! Tests of compressed records: accounting, damage, overwriting, range reads, and the conversion of uncompressed
//! records.

use std::fs;

use super::{
    super::*, SMALL, chunk, compressed_chunk, directory, disk::TestDisk, mark_unclean, open, run, segment_files, until,
};

fn without_frame(chunk: &Chunk) -> Chunk {
    Chunk::verify(*chunk.cid(), chunk.bytes().clone()).expect("the same bytes")
}

/// Returns the segment and the offset at which the log has a chunk's payload.
fn find_payload(path: &Path, chunk: &Chunk) -> Option<(std::path::PathBuf, usize)> {
    segment_files(path).into_iter().find_map(|file| {
        let at = fs::read(&file).ok()?.windows(64).position(|bytes| chunk.payload().starts_with(bytes))?;
        Some((file, at))
    })
}

async fn scrub(store: &Store) -> ScrubStep {
    store.scrub_step(None, 1 << 30).await.expect("it reads")
}

#[test]
fn capacity_bounds_the_compressed_bytes_however_the_store_is_opened() {
    run(async {
        let directory = directory();
        let path = directory.path();
        let mut store = Store::open(path, Some(150_000)).expect("it opens");
        store.put(chunk(0, 1000)).await.expect("it fits");
        let text = compressed_chunk(1, 100_000);
        let hash = &text.cid().hash;
        store.put(without_frame(&text)).await.expect("it fits once it is compressed");
        assert!(matches!(store.put(compressed_chunk(2, 100_000)).await, Err(StoreError::NoSpace { .. })));
        let lose_index = |path: &Path| fs::remove_dir_all(path.join("index")).expect("it is there");
        for accident in [|_: &Path| {}, mark_unclean, lose_index] {
            store.close().await.expect("it closes");
            accident(path);
            store = open(path);
            assert_eq!((store.usage().bytes, store.usage().disk_bytes), (201_000, 1000 + text.payload().len() as u64));
            assert_eq!(store.get(hash).await.expect("it reads").as_ref(), Some(&text));
            let range = store.get_range(hash, 200_000, 150_000..150_010).await.expect("it reads");
            assert_eq!(range, Some(text.bytes().slice(150_000..150_010)));
            assert_eq!(store.peek(hash, 10).await.expect("it reads"), Some(text.bytes().slice(..10)));
        }
        store.remove(vec![*hash]).await.expect("it is removed");
        assert_eq!((store.usage().bytes, store.usage().disk_bytes), (1000, 1000));
        store.close().await.expect("it closes");
    });
}

#[test]
fn every_reader_finds_a_damaged_frame_and_a_removed_one_is_overwritten() {
    run(async {
        let directory = directory();
        let store = open(directory.path());
        let chunks: Vec<_> = (0..6).map(|seed| compressed_chunk(seed, 1000)).collect();
        for chunk in &chunks {
            store.put(chunk.clone()).await.expect("it fits");
        }
        for chunk in &chunks[..3] {
            let (file, at) = find_payload(directory.path(), chunk).expect("it is stored as it is");
            let mut bytes = fs::read(&file).expect("it reads");
            bytes[at + 500] ^= 1;
            fs::write(file, bytes).expect("it is writable");
        }
        let hash = |number: usize| chunks[number].cid().hash;
        assert_eq!(store.get(&hash(0)).await.expect("it reads"), None);
        assert_eq!(store.get_bounded(&hash(1), 2000).await.expect("it reads"), None);
        store.remove(vec![hash(3)]).await.expect("it is removed");
        assert_eq!(scrub(&store).await.damaged, [chunks[2].to_ref()]);
        assert_eq!(find_payload(directory.path(), &chunks[3]), None);
        let frame = store.get_bounded(&hash(4), 2000).await.expect("it reads");
        assert_eq!(frame, Some(BoundedRead::Frame(chunks[4].payload().clone())));
        store.close().await.expect("it closes");

        fs::remove_dir_all(directory.path().join("index")).expect("it is there");
        let store = open(directory.path());
        assert_eq!((store.usage().chunks, store.damaged(None, 9).expect("it reads").len()), (2, 3));
        store.close().await.expect("it closes");
    });
}

#[test]
fn frames_beside_a_bad_sector_are_salvaged() {
    run(async {
        let (directory, disk) = (directory(), TestDisk::new());
        let tuning = StoreTuning { segment_bytes: 1 << 20, ..SMALL };
        let open = || Store::open_on(Arc::new(disk.clone()), directory.path(), None, tuning).expect("it opens");
        let chunks: Vec<_> = (0..20).map(|seed| compressed_chunk(seed, 1000)).collect();
        let store = open();
        for chunk in &chunks {
            store.put(chunk.clone()).await.expect("it fits");
        }
        store.close().await.expect("it closes");
        disk.remove_directory(&directory.path().join("index")).expect("it is there");
        disk.state().bad_offset = Some(10_000);
        let store = open();
        assert!(store.usage().chunks < 20);
        for chunk in chunks[..6].iter().chain(&chunks[13..]) {
            assert_eq!(store.get(&chunk.cid().hash).await.expect("it reads").as_ref(), Some(chunk));
        }
        store.close().await.expect("it closes");
    });
}

#[test]
fn compaction_and_the_scrub_compress_plain_records() {
    run(async {
        let directory = directory();
        let store = open(directory.path());
        let chunks: Vec<_> = (0..20).map(|seed| compressed_chunk(seed, 1000)).collect();
        for chunk in &chunks {
            store.submit(WriteRequest::Put(without_frame(chunk)), 0).await.expect("it fits");
        }
        assert_eq!(store.usage().disk_bytes, 40_000);
        let (removed, kept) = chunks.split_at(4);
        store.remove(removed.iter().map(|chunk| chunk.cid().hash).collect()).await.expect("they are removed");
        until("compaction compresses", || store.usage().disk_bytes < 32_000).await;
        scrub(&store).await;
        let compressed: usize = kept.iter().map(|chunk| chunk.payload().len()).sum();
        assert_eq!((store.usage().bytes, store.usage().disk_bytes), (32_000, compressed as u64));
        for chunk in kept {
            assert_eq!(store.get(&chunk.cid().hash).await.expect("it reads").as_ref(), Some(chunk));
        }
        store.close().await.expect("it closes");
    });
}
