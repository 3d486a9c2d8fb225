//! Tests of the on-disk format of a scan cache.

use p2p_node_platform::FileKind;
use p2p_protocol::{
    Chunk, Codec,
    dag::{DagLink, FileMetadata},
};
use proptest::prelude::*;

use super::*;

fn entry(content: u8) -> RecordedEntry {
    let chunk = Chunk::new(Codec::Raw, vec![content]).expect("a chunk");
    let entry = RecordedEntry::new(FileKind::File, DagLink::leaf(&chunk), vec![RecordedPiece::stored(chunk.to_ref())]);
    RecordedEntry { stamp: Some(FileStamp { attributes: 1, inode: 2 }), ..entry }
}

/// Records a directory with one file for each byte of `contents`. Returns the scan cache and the entries that it had
/// before.
fn scan(place: &Path, contents: &[u8]) -> (ScanCache, Vec<Option<RecordedEntry>>) {
    let mut cache = ScanCache::open(place, CacheUse::Read, b"tree", b"").expect("it opens");
    let visit = |(at, content): (u8, &u8)| {
        let (directory, mut block) = (cache.root().child(&[at]), RecordedBlock::default());
        let (file, before) = (directory.child(b"file"), cache.load(directory));
        block.put(file, &entry(*content));
        cache.save(directory, block, before.as_ref());
        before?.get(file)
    };
    let before = (0..).zip(contents).map(visit).collect();
    (cache, before)
}

/// Commits a scan and returns the scan cache's path and bytes.
fn commit(place: &Path, contents: &[u8]) -> (PathBuf, Vec<u8>) {
    let (cache, _) = scan(place, contents);
    let path = cache.path.clone();
    cache.commit(1);
    let bytes = fs::read(&path).expect("it exists");
    (path, bytes)
}

#[test]
fn only_changed_directories_are_written_and_the_file_stays_bounded() {
    let place = tempfile::tempdir().expect("a directory");
    let (_, first) = commit(place.path(), &[0, 0, 0, 0]);
    assert_eq!(commit(place.path(), &[0, 0, 0, 0]).1, first);
    assert_eq!(commit(place.path(), &[0, 0, 0, 1]).1.len(), first.len() + (first.len() - HEADER_BYTES as usize) / 4);
    for content in 2..50 {
        assert!(commit(place.path(), &[0, 0, 0, content]).1.len() <= 2 * first.len());
        assert_eq!(scan(place.path(), &[9; 4]).1, [0, 0, 0, content].map(|content| Some(entry(content))));
    }
}

#[test]
fn an_unfinished_scan_locks_the_cache_and_leaves_no_trace() {
    let place = tempfile::tempdir().expect("a directory");
    commit(place.path(), &[1]);
    let unfinished = scan(place.path(), &[2, 2]);
    assert!(ScanCache::open(place.path(), CacheUse::Read, b"tree", b"").is_err());
    drop(unfinished);
    assert_eq!(scan(place.path(), &[3, 3]).1, [Some(entry(1)), None]);
}

#[test]
fn damage_never_yields_a_wrong_entry() {
    let place = tempfile::tempdir().expect("a directory");
    let (path, intact) = commit(place.path(), &[0, 1]);
    for at in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[at] ^= 0x10;
        for damaged in [&flipped[..], &intact[..at]] {
            fs::write(&path, damaged).expect("it is written");
            let found = scan(place.path(), &[0, 1]).1;
            assert!((0..).zip(found).all(|(content, found)| found.is_none_or(|found| found == entry(content))));
        }
    }
}

#[test]
fn caches_that_were_unused_for_long_are_deleted() {
    let place = tempfile::tempdir().expect("a directory");
    let (path, _) = commit(place.path(), &[0]);
    for (age, stays) in [(MAX_AGE / 2, true), (MAX_AGE * 2, false)] {
        for file in [&path, &place.path().join(MARKER)] {
            let file = File::options().write(true).open(file).expect("it exists");
            file.set_modified(SystemTime::now() - age).expect("a new time");
        }
        ScanCache::open(place.path(), CacheUse::Read, b"another tree", b"").expect("it opens");
        assert_eq!(path.exists(), stays);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn entries_come_back_as_they_were_saved(
        fields in prop::collection::vec(any::<(u8, bool, Option<u64>, Option<u16>, Option<(i64, u16)>, bool)>(), 0..8),
    ) {
        let place = tempfile::tempdir().expect("a directory");
        let open = || ScanCache::open(place.path(), CacheUse::Written, b"tree", b"").expect("it opens");
        let (mut cache, mut block, mut saved) = (open(), RecordedBlock::default(), Vec::new());
        for (at, (content, complete, attributes, mode, time, decrypted)) in (0..).zip(fields) {
            let metadata = FileMetadata { mode: mode.map(u32::from), mtime: time.map(|time| (time.0, time.1.into())) };
            let mut entry = RecordedEntry { complete, attributes, metadata, ..entry(content) };
            entry.pieces.push(RecordedPiece::new(entry.link.cid, &[content], decrypted));
            block.put(cache.root().child(&[at]), &entry);
            saved.push((cache.root().child(&[at]), entry));
        }
        cache.save(cache.root(), block, None);
        cache.commit(1);
        let cache = open();
        let loaded = cache.load(cache.root()).expect("it is known");
        prop_assert_eq!(loaded.ids().len(), saved.len());
        prop_assert!(saved.into_iter().all(|(id, entry)| loaded.get(id) == Some(entry)));
    }
}
