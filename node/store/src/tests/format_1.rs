//! Tests the conversion from format 1 with power cuts, full disks and damage. `golden-1.txt` is a format 1 segment.

use std::{
    fs,
    io::IoSlice,
    path::Path,
    sync::{Arc, Mutex},
};

use p2p_protocol::{ChunkRef, Cid, Codec, catalogue::format_1::is_signed_for};
use rand::{SeedableRng as _, rngs::StdRng};

use super::{
    SMALL, all_chunks, directory,
    disk::{InjectedFault, Survives, TestDisk},
    open, run,
};
use crate::{
    Store, StoreError,
    convert::format_1::{PEERS, PUBLICATIONS, convert_segments},
    disk::Disk as _,
    index::{Index as _, sled::SledIndex},
};

/// The publication `hello` of `tests/fixtures/format-1.tar`.
const PUBLICATION: &str = "\
    0100000300240801122075be92643c5e55b70c7a34d98a282bf75088cbfdf3653fc25e539fd4557938d201551e208e4c7c1b99dbfd50e7a9\
    5185fead5ee1448fa904a2fdd778eaf5f2dbfd629a9900000000000000060000000000000001000001a2a91d1aa20568656c6c6f0968656c\
    6c6f2e74787494aed80e4a75976e55201fda70927fd72c81a3320182f1701e20d0692304dd3d45184a63b014b40b1006f2a03663dba88728\
    94db6145b89193d87e838cc76202";

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("it is hex")).collect()
}

/// Returns the golden segment, renumbered as `number`.
fn segment(number: u32) -> Vec<u8> {
    let lines = include_str!("golden-1.txt").lines();
    let mut bytes: Vec<u8> = lines.flat_map(|line| from_hex(line.rsplit(' ').next().expect("one word"))).collect();
    for header in bytes[..128].chunks_mut(64) {
        header[12..16].copy_from_slice(&number.to_be_bytes());
        let sum = blake3::hash(&header[..56]);
        header[56..].copy_from_slice(&sum.as_bytes()[..8]);
    }
    bytes
}

fn disk_with(root: &Path, segments: &[Vec<u8>]) -> TestDisk {
    let disk = TestDisk::new();
    for (bytes, number) in segments.iter().zip(1..) {
        let file = disk.create(&crate::segment::path(&root.join("segments"), number)).expect("it is made");
        file.write_at(&mut [IoSlice::new(bytes)], 0).and_then(|()| file.sync()).expect("it is written");
    }
    disk.sync_directory(&root.join("segments")).expect("it is synced");
    disk
}

/// Splits the golden segment in two: its first chunk, and all other records.
fn two_segments(root: &Path) -> TestDisk {
    let (mut first, mut second) = (segment(1), segment(2));
    first.truncate(128 + 96 + 12);
    second[128..first.len()].fill(0);
    disk_with(root, &[first, second])
}

fn convert(disk: &TestDisk, root: &Path) -> Result<Store, StoreError> {
    fs::write(root.join("format"), "1 to 2\n").expect("it can be written");
    Store::open_on(Arc::new(disk.clone()), root, Some(1 << 40), SMALL)
}

async fn assert_golden(store: Store) {
    let cid = Cid::of(Codec::Raw, b"hello world\n");
    assert_eq!(all_chunks(&store), [ChunkRef { cid, length: 12 }]);
    assert!(store.get(&cid.hash).await.expect("it reads").is_some());
    assert_eq!(store.damaged(None, 9).expect("it reads").len(), 1);
    assert_eq!(store.record(b"key").expect("it reads").as_deref(), Some(&b"value"[..]));
    store.close().await.expect("it closes");
}

#[test]
fn a_kill_or_a_power_cut_before_any_step_loses_nothing() {
    let root = directory();
    let (disk, states) = (two_segments(root.path()), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&states);
    disk.watch(move |state| seen.lock().expect("not poisoned").push(state.clone()));
    convert_segments(&disk, &root.path().join("segments")).expect("it converts");
    let states = std::mem::take(&mut *states.lock().expect("not poisoned"));
    assert!(states.len() > 10);
    let rng = &mut StdRng::seed_from_u64(1);
    run(async {
        for state in &states {
            for disk in
                [TestDisk::killed(state), state.power_cut(Survives::Nothing, rng), state.power_cut(Survives::Some, rng)]
            {
                assert_golden(convert(&disk, root.path()).expect("it opens")).await;
            }
        }
    });
}

#[test]
fn a_disk_that_fills_up_or_fails_at_any_write_loses_nothing() {
    // The conversion writes two files for each of the two segments and for the added one.
    for (fault, skip) in (0..6).flat_map(|skip| [(InjectedFault::Write, skip), (InjectedFault::Sync, skip)]) {
        let root = directory();
        let disk = two_segments(root.path());
        disk.fail(fault, skip);
        let error = convert(&disk, root.path()).expect_err("the disk fails");
        assert_eq!(matches!(error, StoreError::NoSpace { .. }), fault == InjectedFault::Write, "{error}");
        assert!(!disk.exists(&root.path().join("segments/converting")));
        run(assert_golden(convert(&disk, root.path()).expect("it opens")));
    }
}

#[test]
fn damage_costs_only_the_damaged_record() {
    let root = directory();
    let (mut first, mut unreadable, mut torn) = (segment(1), segment(2), segment(3));
    // The flips hit one copy of the segment header and the second chunk's header.
    first[20] ^= 1;
    first[128 + 108 + 20] ^= 1;
    unreadable[..128].fill(0);
    torn.truncate(128 + 96 + 5);
    let disk = disk_with(root.path(), &[first, unreadable, torn]);
    run(assert_golden(convert(&disk, root.path()).expect("it opens")));
    assert!(disk.exists(&root.path().join("segments/00000002.unreadable")));
}

#[test]
fn peers_and_their_publications_are_taken_from_the_old_index() {
    let (root, publication) = (directory(), from_hex(PUBLICATION));
    assert!(is_signed_for("fixture", &publication) && !is_signed_for("main", &publication));
    fs::create_dir(root.path().join("segments")).expect("it can be made");
    fs::write(root.path().join("segments/00000001.seg"), segment(1)).expect("it can be written");
    fs::write(root.path().join("format"), "1\n").expect("it can be written");
    let index = SledIndex::open(&root.path().join("index")).expect("it is made");
    let rows = [(&b"\x06\x05peersID"[..], b"row".to_vec()), (b"\x06\x09catalogueKEY", publication.clone())];
    index.apply(rows.map(|(key, value)| (key.to_vec(), Some(value))).into()).expect("it is written");
    index.sync().expect("it is synced");
    drop(index);
    let store = open(root.path());
    assert_eq!(store.record(&[PEERS, b"ID"].concat()).expect("it reads").as_deref(), Some(&b"row"[..]));
    assert_eq!(store.records(PUBLICATIONS, None, 9).expect("it reads")[0].1, publication);
    assert_eq!(fs::read_to_string(root.path().join("format")).expect("it is there"), "5\n");
    run(assert_golden(store));
}
