//! Tests commit planning against in-memory maps that stand in for disks. A file's content is one number, and 0 is an
//! empty file.

use std::{collections::BTreeMap, sync::Arc};

use p2p_protocol::{
    Cid, Codec,
    dag::ChildLink,
    two_way::{StateWriter, TwoWayState, WriteTime},
};
use proptest::prelude::*;

use super::{
    LossHandling::{Commit, Undo, Wait},
    *,
};
use crate::sync::two_way::listing::ScannedFile;

type Files = BTreeMap<String, u8>;

fn parse(text: &str) -> Files {
    let files = text.split_whitespace().filter_map(|word| word.split_once('='));
    files.map(|(path, content)| (path.to_owned(), content.parse().expect("a number"))).collect()
}

fn read_file(content: u8) -> ScannedFile {
    let kind = StateKind::File;
    let size = content.into();
    let node = ChildLink { cid: Cid::of(Codec::Raw, &[content]), tsize: size };
    let digest = [content; 32];
    let content = EntryContent { kind, id: digest, size, mode: None, node, logs: Vec::new() };
    let read =
        Some(ReadEntry { content, disk_mode: None, id_as_cut: digest, digest, stamp: None, is_stored: true }.into());
    ScannedFile {
        inode: 0,
        kind,
        size,
        mode: None,
        stamp: None,
        is_busy: false,
        has_other_names: false,
        has_companions: false,
        modified: 0,
        sent_date: SentDate::OnDisk,
        read,
    }
}

fn scan(inventory: &Inventory, files: &Files) -> FolderScan {
    let mut directories = BTreeMap::from([("", DirectoryOnDisk::default())]);
    for (path, content) in files {
        let (above, name) = path.split_once('/').unwrap_or(("", path));
        directories.entry(above).or_default().files.insert(name.to_owned(), read_file(*content));
    }
    for (name, scanned) in &mut directories {
        scanned.key = if name.is_empty() { Some(TOP) } else { inventory.directory(TOP).children.get(*name).copied() };
        scanned.path = name.split_terminator('/').map(str::to_owned).collect();
    }
    FolderScan { directories: directories.into_values().collect(), ..FolderScan::default() }
}

/// Commits the content of a simulated disk, and returns the number of files that the deletion guard has counted.
fn send(inventory: &mut Inventory, state: &mut Arc<TwoWayState>, files: &Files, handling: LossHandling) -> u64 {
    let layout = StateLayout::of(state.clone());
    let scan = scan(inventory, files);
    let losses = FolderLosses::of(inventory, &scan, &layout, true);
    let count = losses.count();
    let writer = StateWriter { id: 1, label: String::new(), time: WriteTime::default() };
    let mut plan = CommitPlan::new(inventory, &layout, StateWrite::new(state.clone(), writer), losses, handling);
    plan.add_found(&scan);
    plan.add_losses();
    if let Some(next) = plan.write.finish() {
        *state = next.into();
    }
    plan.changes.into_iter().for_each(|change| inventory.change(change));
    count
}

fn stored(state: &Arc<TwoWayState>) -> Files {
    let layout = StateLayout::of(state.clone());
    let mut files = Files::new();
    for number in 0..layout.directories.len() {
        for (name, file) in layout.files(number) {
            files.insert(child_path(&layout.path(number), &name).join("/"), file.content().id[0]);
        }
    }
    files
}

#[test]
fn only_real_losses_count_and_wait() {
    for (before, hidden, after, handling, counted, expected) in [
        ("a=1 b=2", "", "b=3", Commit, 1, "b=3"),
        ("a=1 b=2", "", "b=3", Wait, 1, "a=1 b=3"),
        ("a=1 b=2", "", "b=3", Undo, 1, "a=1 b=3"),
        ("a=1", "", "a=0", Wait, 1, "a=1"),
        ("a=1", "", "a=0", Commit, 1, "a=0"),
        ("a=1", "", "d/b=1", Wait, 0, "d/b=1"),
        ("a=1 b=1", "", "c=1", Wait, 1, "b=1 c=1"),
        ("~$a.docx=1", "", "", Wait, 0, ""),
        ("d/a=1 d/b=2", "", "", Commit, 2, ""),
        ("d/a=1 b=2", "d", "", Commit, 1, "d/a=1"),
    ] {
        let mut inventory = Inventory::in_memory();
        let mut state = Arc::default();
        send(&mut inventory, &mut state, &parse(before), Commit);
        inventory.hide(TOP, hidden);
        let count = send(&mut inventory, &mut state, &parse(after), handling);
        assert_eq!((count, stored(&state)), (counted, parse(expected)), "{before} to {after}, {handling:?}");
    }
}

fn disks(contents: std::ops::Range<u8>) -> impl Strategy<Value = Vec<Files>> {
    prop::collection::vec(prop::collection::btree_map("([de]/)?[abc]", contents, 0..7), 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_state_follows_a_lone_disk_and_then_rests(disks in disks(0..4), waits: bool) {
        let mut inventory = Inventory::in_memory();
        let mut state = Arc::default();
        for files in &disks {
            send(&mut inventory, &mut state, files, if waits { Wait } else { Commit });
            send(&mut inventory, &mut state, files, Commit);
            prop_assert_eq!(&stored(&state), files);
            prop_assert_eq!(inventory.file_count(), files.len() as u64);
            let before = state.clone();
            prop_assert_eq!(send(&mut inventory, &mut state, files, Commit), 0);
            prop_assert!(Arc::ptr_eq(&before, &state));
        }
    }

    #[test]
    fn no_commit_removes_what_its_disk_has_not_shown(own in disks(0..4), others in disks(4..8)) {
        let [mut inventory, mut other] = [(); 2].map(|()| Inventory::in_memory());
        let mut state = Arc::default();
        for (own, others) in own.iter().zip(&others) {
            send(&mut other, &mut state, others, Commit);
            send(&mut inventory, &mut state, own, Commit);
            let mut expected: Vec<_> = own.values().chain(others.values()).copied().collect();
            let mut found: Vec<_> = stored(&state).into_values().collect();
            expected.sort_unstable();
            found.sort_unstable();
            prop_assert_eq!(found, expected);
        }
    }
}
