//! Tests of when a file is read again. Most use synthetic file attributes, so that they can model any clock and file
//! system.

use std::{collections::BTreeSet, fs};

use p2p_protocol::{Chunk, Codec, seal::ContentKey};

use super::*;
use crate::ingest::tree::TreeReader;

const FILES: usize = 300;
/// Unix time at which the files were written.
const WRITTEN: u64 = 1_700_000_000;
const DAY: u64 = 86_400;

/// A directory of files with one byte each.
struct InventedTree {
    caches: tempfile::TempDir,
    files: Vec<(FileStatus, u8)>,
    options: ReadOptions,
    reread_period: Duration,
    /// The name of the directory that contains the files.
    directory: &'static str,
}

impl InventedTree {
    fn new() -> Self {
        let caches = tempfile::tempdir().expect("a directory");
        let mut stat = p2p_node_platform::status(caches.path()).expect("it exists");
        (stat.kind, stat.modified, stat.changed) = (FileKind::File, (WRITTEN as _, 0), (WRITTEN as _, 0));
        let files = (0..FILES).map(|_| {
            stat.id.inode += 1;
            (stat, 0)
        });
        Self {
            caches,
            files: files.collect(),
            options: ReadOptions::default(),
            reread_period: Duration::ZERO,
            directory: "old",
        }
    }

    fn scanned() -> Self {
        let tree = Self::new();
        assert_eq!(tree.counts(10), (FILES, FILES));
        tree
    }

    /// Runs a scan `seconds` after the files were written. Returns the indices of the files that were read, and the
    /// number of files that were sent.
    fn scan(&self, seconds: u64) -> (Vec<usize>, usize) {
        let options = ScanOptions { directory: self.caches.path().to_owned(), reread_period: self.reread_period };
        let mut scan = TreeScan::open(&options, Path::new("/tree"), &self.options).expect("it opens");
        // `elapsed` is zero for an instant in the future, which freezes the scan's clock.
        scan.began = (Instant::now() + Duration::from_secs(DAY), Duration::from_secs(WRITTEN + seconds));
        let (mut batch, mut read) = (IngestBatch::default(), Vec::new());
        scan.enter(self.directory, 7);
        for (at, (stat, content)) in self.files.iter().enumerate() {
            if let Some((id, entry, stat)) = scan.unchanged(&at.to_string(), || Some(*stat)) {
                scan.reuse(id, entry, &stat, &mut batch);
            } else {
                let (chunk, from) = (Chunk::new(Codec::Raw, vec![*content]).expect("a chunk"), batch.position());
                scan.begin_file(&at.to_string(), stat, None);
                batch.push(chunk.clone());
                scan.collect(&mut batch, from);
                scan.finish(DagLink::leaf(&chunk));
                read.push(at);
            }
        }
        scan.leave();
        scan.commit();
        assert_eq!(batch.seen.len(), FILES);
        (read, batch.chunks.len())
    }

    fn counts(&self, seconds: u64) -> (usize, usize) {
        let (read, sent) = self.scan(seconds);
        (read.len(), sent)
    }
}

#[test]
fn a_file_is_read_if_any_attribute_differs_and_sent_if_its_content_does() {
    let mut tree = InventedTree::scanned();
    assert_eq!(tree.counts(20), (0, 0));
    tree.files[1].0.size += 1;
    tree.files[2].0.modified.0 -= 1;
    tree.files[3].0.modified.1 += 1;
    tree.files[4].0.changed.1 += 1;
    tree.files[5].0.mode ^= 1;
    tree.files[6].0.id.inode += 1000;
    tree.files[4].1 = 1;
    assert_eq!(tree.scan(30), (vec![1, 2, 3, 4, 5, 6], 1));
    assert_eq!(tree.counts(40), (0, 0));
}

#[test]
fn the_files_of_a_renamed_directory_are_read_only_if_their_attributes_differ() {
    let mut tree = InventedTree::scanned();
    tree.directory = "new";
    tree.files[1].0.changed.1 += 1;
    assert_eq!(tree.scan(20), (vec![1], 0));
    assert_eq!(tree.counts(30), (0, 0));
}

#[test]
fn a_file_written_within_two_seconds_of_the_scan_is_read_again() {
    let mut tree = InventedTree::new();
    tree.scan(2);
    tree.files[7].1 = 1;
    assert_eq!(tree.counts(3), (FILES, 1));
    assert_eq!(tree.counts(4), (0, 0));
}

#[test]
fn a_file_from_a_server_whose_clock_is_ahead_is_read_again() {
    let mut tree = InventedTree::new();
    tree.files[1].0.modified.0 += 600;
    tree.files[2].0.modified.0 += 100_000_000;
    tree.scan(10);
    assert_eq!(tree.scan(20).0, [1]);
}

#[test]
fn a_change_that_leaves_the_attributes_is_found_within_a_period() {
    let mut tree = InventedTree::scanned();
    tree.reread_period = Duration::from_secs(30 * DAY);
    tree.files[7].1 = 1;
    let (nights, sent): (Vec<_>, Vec<_>) = (1..=30).map(|night| tree.scan(10 + night * DAY)).unzip();
    assert!(nights.iter().all(|read| read.len() < FILES / 10), "the reading is spread out");
    let mut read = nights.concat();
    read.sort_unstable();
    assert_eq!((read, sent.iter().sum()), ((0..FILES).collect(), 1));
    assert_eq!(tree.counts(100 * DAY), (FILES, 0), "after a long pause");
    assert_eq!(tree.counts(40 * DAY), (FILES, 0), "after the clock was set back");
}

#[test]
fn reread_reads_and_sends_everything() {
    let mut tree = InventedTree::scanned();
    tree.options.reread = true;
    assert_eq!(tree.counts(20), (FILES, FILES));
}

#[test]
fn device_numbers_are_ignored() {
    let mut tree = InventedTree::scanned();
    tree.files.iter_mut().for_each(|(stat, _)| stat.id.device += 1);
    assert_eq!(tree.counts(20), (0, 0));
}

#[test]
fn inodes_are_ignored_only_where_all_are_new_and_the_content_is_not() {
    let mut tree = InventedTree::scanned();
    tree.files.iter_mut().for_each(|(stat, _)| stat.id.inode += 1000);
    assert_eq!(tree.counts(20), (RENUMBERED_FILES as usize, 0));
    tree.files.iter_mut().step_by(2).for_each(|(stat, _)| stat.id.inode += 1000);
    assert_eq!(tree.counts(30), (FILES / 2, 0));
    tree.files.iter_mut().for_each(|(stat, _)| stat.id.inode += 1000);
    tree.files[3].1 = 1;
    assert_eq!(tree.counts(40), (FILES, 1));
}

#[test]
fn a_cache_holds_for_one_chunker_key_and_choice_of_metadata() {
    let (mut tree, plain) = (InventedTree::scanned(), ReadOptions::default);
    for options in [
        ReadOptions { chunker: ChunkerKind::FastCdc, ..plain() },
        ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..plain() },
        ReadOptions { preserve: true, ..plain() },
        ReadOptions { key: Some(ContentKey::new([1; 32])), ..plain() },
        ReadOptions { key: Some(ContentKey::new([2; 32])), ..plain() },
    ] {
        tree.options = options;
        assert_eq!([tree.counts(20), tree.counts(30)], [(FILES, FILES), (0, 0)]);
    }
}

/// Walks a real tree as if its files were a minute old. Returns the root, the listed chunks and the number sent.
fn walk(tree: &Path, options: &ReadOptions, scan: Option<&ScanOptions>) -> (DagLink, BTreeSet<(Cid, u32)>, usize) {
    let mut reader = TreeReader::open(tree, "tree", options.clone(), None).expect("it is there").with_scan(scan);
    if let Some(scan) = &mut reader.scan {
        scan.began.1 += Duration::from_secs(60);
    }
    let (mut listed, mut sent) = (BTreeSet::new(), 0);
    while !reader.done() {
        let mut batch = IngestBatch::default();
        reader.read(&mut batch);
        listed.extend(batch.seen.iter().map(|chunk| (chunk.cid, chunk.length)));
        sent += batch.chunks.len();
    }
    let outcome = reader.outcome().expect("it is readable");
    outcome.scan.into_iter().for_each(TreeScan::commit);
    (outcome.link, listed, sent)
}

#[test]
fn a_walk_with_a_cache_lists_the_same_chunks_as_one_without() {
    for (preserve, key) in [(false, None), (true, Some(ContentKey::new([1; 32])))] {
        let options =
            ReadOptions { preserve, key, chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
        let home = tempfile::tempdir().expect("a directory");
        let at = |path: &str| home.path().join(path);
        let scan = ScanOptions { directory: at(crate::scan_cache::OTHER_USER_SCANS), reread_period: Duration::ZERO };
        let sent_after = |edit: std::io::Result<()>| {
            edit.expect("the edit succeeds");
            let (with, without) = (walk(home.path(), &options, Some(&scan)), walk(home.path(), &options, None));
            assert_eq!((with.0, with.1), (without.0, without.1));
            with.2
        };
        let long: Vec<u8> = (0..200_000_u32).flat_map(u32::to_be_bytes).collect();
        assert_eq!(sent_after(fs::create_dir_all(at("a/b"))), 3);
        assert!(sent_after(fs::write(at("a/b/long"), &long)) > 780);
        #[cfg(unix)]
        assert_eq!(sent_after(std::os::unix::fs::symlink("a", at("link"))), 2);
        sent_after(fs::write(at("empty"), ""));
        assert_eq!(sent_after(Ok(())), 0);
        assert_eq!(sent_after(fs::write(at("a/b/long"), [&long[..], b"more"].concat())), 5);
        sent_after(fs::remove_file(at("empty")).and_then(|()| fs::rename(at("a/b"), at("empty"))));
        sent_after(fs::write(at("a/b"), "a file in place of a folder"));
        assert_eq!(sent_after(Ok(())), 0);
    }
}
