//! Store tests: against a model, and with damage, crashes, full disks and compaction.

mod capacity;
mod compression;
mod convert;
mod crash;
mod damage;
mod disk;
mod format_1;
mod golden;
mod health;
mod key_table;
mod model;
mod power;
mod range_read;
mod reclaim;
mod records;
mod recovery;
mod scrub;
mod shutdown_record;
mod sled_power_cuts;

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use p2p_protocol::{Chunk, ChunkRef, Codec};

use super::{Store, StoreTuning};

/// Small segments, so that tests roll over and compact, and no reserve, so that they run on any disk.
const SMALL: StoreTuning = StoreTuning {
    segment_bytes: 16 * 1024,
    min_dead_bytes: u64::MAX,
    reserve_bytes: 0,
    check_interval: Duration::from_millis(50),
    is_read_only: false,
};

/// Returns a chunk of `length` bytes derived from `seed`.
fn chunk(seed: u64, length: usize) -> Chunk {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
    let mark = seed.to_be_bytes();
    let marked = length.min(8);
    bytes[..marked].copy_from_slice(&mark[8 - marked..]);
    Chunk::new(Codec::Raw, bytes).expect("test chunks are small")
}

/// Returns a chunk of twice `length` bytes whose payload has about `length`.
fn compressed_chunk(seed: u64, length: usize) -> Chunk {
    let bytes: Vec<u8> = chunk(seed, length).bytes().iter().flat_map(|byte| [byte >> 4, byte & 15]).collect();
    Chunk::new(Codec::Raw, bytes).expect("test chunks are small").compressed()
}

fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory can be made")
}

fn open(path: &Path) -> Store {
    Store::open_on(std::sync::Arc::new(super::disk::SystemDisk), path, Some(1 << 40), SMALL).expect("the store opens")
}

fn all_chunks(store: &Store) -> Vec<ChunkRef> {
    let mut entries = Vec::new();
    loop {
        let after = entries.last().map(|entry: &ChunkRef| (&entry.cid.hash).into());
        let page = store.scan(after, 7).expect("the index reads");
        if page.is_empty() {
            return entries;
        }
        entries.extend(page);
    }
}

fn segment_files(path: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(path.join("segments")).expect("it is there");
    let mut files: Vec<_> = files.map(|file| file.expect("it is listed").path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    files.sort();
    files
}

/// Simulates an unclean shutdown by deleting the shutdown record.
fn mark_unclean(path: &Path) {
    std::fs::remove_file(path.join("census")).expect("the store was closed cleanly");
}

/// Waits until `done` returns `true`. Panics after a generous timeout.
pub(crate) async fn until(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < Duration::from_secs(60), "{what}: timed out");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Runs `future` on a multi-threaded runtime, as the daemon does.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be made")
        .block_on(future)
}
