//! Tests that a scrub pass reads every chunk, finds damage, resumes, and misses nothing during compaction.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::FutureExt as _;
use p2p_protocol::{Chunk, Cid};
use rand::{SeedableRng, rngs::StdRng};

use super::{
    super::*,
    all_chunks, chunk,
    disk::{InjectedFault, Survives, TestDisk},
    power::{self, batch, compact},
};
use crate::{index::table::IndexedChunk, record::HEADER_BYTES};

const ROOT: &str = "/store";

fn reopen(disk: &TestDisk) -> Store {
    power::open(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it opens")
}

fn indexed(store: &Store, chunk: &Chunk) -> IndexedChunk {
    let key = Key::from(&chunk.cid().hash);
    store.with_index(|table| table.chunk(&key)).expect("it reads").expect("it is here")
}

fn segment(number: u32, extension: &str) -> PathBuf {
    Path::new(ROOT).join(format!("segments/{number:08}.{extension}"))
}

/// Changes a byte of a chunk's payload on the disk.
fn damage(disk: &TestDisk, store: &Store, chunk: &Chunk) {
    let location = indexed(store, chunk).location;
    disk.tamper(&segment(location.segment, "seg"), |bytes| bytes[location.offset as usize + HEADER_BYTES + 7] ^= 1);
}

fn put(store: &Store, chunks: &[Chunk]) {
    // Each segment holds three chunks.
    for three in chunks.chunks(3) {
        let puts = three.iter().map(|chunk| WriteRequest::Put(chunk.clone())).collect();
        assert!(batch(store, puts).iter().all(Result::is_ok));
    }
}

/// Runs one step, keeping the cursor in serialised form.
fn step(store: &Store, position: &mut Option<[u8; 24]>, bytes: u64) -> ScrubStep {
    let from = position.map(|bytes| ScrubCursor::from_bytes(&bytes).expect("it has its length"));
    let pass = store.scrub_step(from, bytes).now_or_never().expect("it does not wait").expect("it reads");
    *position = pass.next.map(|next| next.to_bytes());
    pass
}

/// Finishes the pass. Returns the number of chunks read and the damaged CIDs.
fn finish(store: &Store, position: &mut Option<[u8; 24]>, bytes: u64) -> (u64, BTreeSet<Cid>) {
    let (mut chunks, mut damaged) = (0, BTreeSet::new());
    loop {
        let pass = step(store, position, bytes);
        assert!(pass.bytes < bytes + 2000, "a step is bounded: {pass:?}");
        chunks += pass.chunks;
        damaged.extend(pass.damaged.iter().map(|entry| entry.cid));
        if position.is_none() {
            return (chunks, damaged);
        }
    }
}

#[test]
fn pass_reads_every_chunk_once_and_quarantines_damage() {
    for bytes in [1, 2500, 1 << 30] {
        let disk = TestDisk::new();
        let mut store = reopen(&disk);
        let chunks: Vec<_> = (0..8).map(|seed| chunk(seed, 1500)).collect();
        put(&store, &chunks);
        batch(&store, vec![WriteRequest::Remove(vec![chunks[0].cid().hash])]);
        assert_eq!(finish(&store, &mut None, bytes), (7, BTreeSet::new()), "removed chunks are not counted");
        for number in [3, 7] {
            damage(&disk, &store, &chunks[number]);
        }
        // One header is damaged too. Its payload is intact, but only the index can locate it.
        let location = indexed(&store, &chunks[5]).location;
        disk.tamper(&segment(location.segment, "seg"), |found| found[location.offset as usize] ^= 1);
        let mut position = None;
        let mut first = step(&store, &mut position, bytes);
        if bytes == 1 {
            assert_eq!((first.chunks, first.bytes), (0, 0), "a removed chunk takes a step too");
            first = step(&store, &mut position, bytes);
            assert_eq!((first.chunks, first.bytes), (1, 1500), "no more than was asked for");
        }
        // The pass resumes after a restart.
        drop(store);
        store = reopen(&disk);
        let (mut read, mut damaged) =
            (first.chunks, first.damaged.iter().map(|entry| entry.cid).collect::<BTreeSet<_>>());
        if position.is_some() {
            let (more, others) = finish(&store, &mut position, bytes);
            read += more;
            damaged.extend(others);
        }
        assert_eq!((read, damaged), (7, [3, 7].map(|number| *chunks[number].cid()).into()));
        assert_eq!(all_chunks(&store).len(), 5, "they are not here any more");
        let marked = store.damaged(None, 9).expect("it reads").into_iter().map(|entry| entry.cid);
        assert_eq!(marked.collect::<BTreeSet<_>>(), [3, 7].map(|number| *chunks[number].cid()).into());
        assert_eq!(finish(&store, &mut None, bytes), (5, BTreeSet::new()), "nor in the next pass");
        // A damaged chunk can be stored again like any missing chunk.
        put(&store, &chunks[7..]);
        assert_eq!(finish(&store, &mut None, bytes), (6, BTreeSet::new()));
    }
}

#[test]
fn removing_a_damaged_chunk_clears_its_mark_durably() {
    let disk = TestDisk::new();
    let mut store = reopen(&disk);
    let chunks: Vec<_> = (0..5).map(|seed| chunk(seed, 1500)).collect();
    put(&store, &chunks);
    for number in [1, 2] {
        damage(&disk, &store, &chunks[number]);
    }
    finish(&store, &mut None, 1 << 30);
    let marked = |store: &Store| [1, 2, 3].map(|at| store.is_damaged(&chunks[at].cid().hash).expect("it reads"));
    assert_eq!(marked(&store), [true, true, false]);
    batch(&store, vec![WriteRequest::Remove(vec![chunks[1].cid().hash])]);
    assert_eq!(marked(&store), [false, true, false]);
    for lose in [false, true] {
        drop(store);
        if lose {
            // A rebuild from the log gives the same marks.
            disk.remove_directory(&Path::new(ROOT).join("index")).expect("it is there");
        }
        store = reopen(&disk);
        assert_eq!(marked(&store), [false, true, false]);
        assert_eq!(store.usage().chunks, 3);
    }
}

#[test]
fn segment_without_a_header_is_scrubbed_through_the_index() {
    let disk = TestDisk::new();
    let store = reopen(&disk);
    let chunks: Vec<_> = (0..8).map(|seed| chunk(seed, 1500)).collect();
    put(&store, &chunks);
    damage(&disk, &store, &chunks[1]);
    disk.tamper(&segment(1, "seg"), |bytes| bytes[..64].fill(0));
    disk.tamper(&segment(1, "head"), |bytes| bytes.fill(0));
    assert_eq!(finish(&store, &mut None, 1 << 30), (8, [*chunks[1].cid()].into()));
}

#[test]
fn chunks_moved_during_a_pass_are_still_verified() {
    let disk = TestDisk::new();
    let store = reopen(&disk);
    // Only the first chunk of each sealed segment is kept.
    let chunks: Vec<_> = (0..8).map(|seed| chunk(seed, 1500)).collect();
    put(&store, &chunks);
    let mut position = None;
    assert_eq!(step(&store, &mut position, 1).chunks, 1);
    // Two chunks ahead of the cursor are damaged. Compaction then covers one of them and the chunk already read.
    damage(&disk, &store, &chunks[6]);
    batch(&store, vec![WriteRequest::Remove([1, 2, 4, 5].map(|number| chunks[number].cid().hash).into())]);
    damage(&disk, &store, &chunks[3]);
    let before = indexed(&store, &chunks[0]).location;
    compact(&store, &(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it compacts");
    assert_ne!(indexed(&store, &chunks[0]).location, before, "it was moved");
    let (_, damaged) = finish(&store, &mut position, 1);
    // Compaction finds one damaged chunk, and the pass finds the other.
    assert_eq!(damaged, [*chunks[6].cid()].into());
    let marked = store.damaged(None, 9).expect("it reads").into_iter().map(|entry| entry.cid);
    assert_eq!(marked.collect::<BTreeSet<_>>(), [3, 6].map(|number| *chunks[number].cid()).into());
    for number in [0, 7] {
        let read = store.get(&chunks[number].cid().hash).now_or_never().expect("it does not wait");
        assert_eq!(read.expect("it reads").as_ref(), Some(&chunks[number]));
    }
}

#[test]
fn cursor_of_the_wrong_length_is_rejected() {
    assert_eq!(ScrubCursor::from_bytes(&[0; 23]), None);
    assert_eq!(ScrubCursor::from_bytes(&[0; 25]), None);
    assert!(ScrubCursor::from_bytes(&[7; 24]).is_some_and(|position| position.to_bytes() == [7; 24]));
}

/// Returns whether any segment file contains a sample of the chunk's payload.
fn has_bytes(disk: &TestDisk, chunk: &Chunk) -> bool {
    let names = disk.list(&Path::new(ROOT).join("segments")).expect("it is there");
    names.iter().any(|name| {
        let mut found = false;
        disk.tamper(&Path::new(ROOT).join("segments").join(name), |bytes| {
            found = bytes.windows(64).any(|part| part == &chunk.bytes()[1000..1064]);
        });
        found
    })
}

/// Checks that overwriting survives a power cut, and that an index rebuild does not mistake overwritten records for
/// damage.
#[test]
fn a_pass_overwrites_what_was_removed_and_nothing_else() {
    for bytes in [1, 2500, 1 << 30] {
        let disk = TestDisk::new();
        let mut store = reopen(&disk);
        let chunks: Vec<_> = (0..8).map(|seed| chunk(seed, 1500)).collect();
        put(&store, &chunks);
        // The removals cover a sealed segment, the active segment and a chunk that is stored again. A new chunk
        // follows.
        let [gone, last, again] = [0, 7, 4].map(|number| &chunks[number]);
        batch(&store, vec![WriteRequest::Remove([gone, last, again].map(|chunk| chunk.cid().hash).into())]);
        let late = chunk(8, 1500);
        put(&store, &[again.clone(), late.clone()]);
        assert!(has_bytes(&disk, gone) && has_bytes(&disk, last), "a removal alone leaves them");
        let overwritten = |store: &Store| {
            let (mut position, mut overwritten) = (None, 0);
            loop {
                overwritten += step(store, &mut position, bytes).overwritten;
                if position.is_none() {
                    return overwritten;
                }
            }
        };
        assert_eq!(overwritten(&store), 3 * 1500, "includes the old copy of the re-added chunk");
        assert_eq!(overwritten(&store), 0, "once");
        let cut = disk.state().power_cut(Survives::Nothing, &mut StdRng::seed_from_u64(1));
        // The overwriting survives a power cut and an index rebuild.
        for lose in [false, true] {
            let disk = TestDisk::killed(&cut.state());
            if lose {
                disk.remove_directory(&Path::new(ROOT).join("index")).expect("it is there");
            }
            store = reopen(&disk);
            assert!(!has_bytes(&disk, gone) && !has_bytes(&disk, last), "they are gone from the disk");
            for (number, chunk) in chunks.iter().chain([&late]).enumerate() {
                let found = store.get(&chunk.cid().hash).now_or_never().expect("it does not wait").expect("it reads");
                assert_eq!(found.as_ref(), (![0, 7].contains(&number)).then_some(chunk), "chunk {number}");
            }
            assert_eq!(store.damaged(None, 9).expect("it reads"), [], "what was removed is not damaged");
        }
    }
}

#[test]
fn failed_overwriting_does_not_end_the_pass_and_is_retried() {
    let disk = TestDisk::new();
    let store = reopen(&disk);
    let chunks: Vec<_> = (0..8).map(|seed| chunk(seed, 1500)).collect();
    put(&store, &chunks);
    batch(&store, vec![WriteRequest::Remove(vec![chunks[0].cid().hash])]);
    disk.fail(InjectedFault::Write, 0);
    assert_eq!(finish(&store, &mut None, 1), (7, BTreeSet::new()));
    assert!(has_bytes(&disk, &chunks[0]));
    assert_eq!(finish(&store, &mut None, 1), (7, BTreeSet::new()));
    assert!(!has_bytes(&disk, &chunks[0]));
}
