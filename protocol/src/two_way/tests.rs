//! Tests the algebraic properties of the merge, worked examples of it, and the encoding of a state.

use std::{collections::BTreeSet, sync::Arc};

use proptest::prelude::*;

use super::*;
use crate::{Cid, Codec, dag::ChildLink};

/// 2026-05-03 14:07, two hours ahead of UTC.
const TIME: WriteTime = WriteTime { seconds: 1_777_810_020, offset_minutes: 120 };
const DESK: WriterId = 0;
const LAPTOP: WriterId = 1;

/// Returns file content that is determined by `size`, so that assertions can identify content by its size.
fn content(size: u64) -> EntryContent {
    let cid = Cid::of(Codec::Raw, &size.to_be_bytes());
    let node = ChildLink { cid, tsize: size };
    EntryContent { kind: StateKind::File, id: cid.hash.digest, size, mode: Some(0o644), node, logs: Vec::new() }
}

fn begin(state: &TwoWayState, id: WriterId) -> StateWrite {
    let label = ["desk", "laptop", "nas"][id as usize].to_owned();
    StateWrite::new(state.clone().into(), StateWriter { id, label, time: TIME })
}

/// Applies steps such as `put d/f 1; mkdir e; mv d e/d; rm e` to a state. An impossible step is skipped.
fn run(state: &TwoWayState, writer: WriterId, steps: &str) -> TwoWayState {
    steps.split("; ").fold(state.clone(), |state, text| step(&state, writer, text).unwrap_or(state))
}

fn step(state: &TwoWayState, writer: WriterId, text: &str) -> Option<TwoWayState> {
    let layout = StateLayout::of(state.clone().into());
    let mut write = begin(state, writer);
    let words: Vec<_> = text.split(' ').collect();
    let split = |path: &str| Vec::from_iter(path.split('/').map(str::to_owned));
    let path = split(words[1]);
    let (name, above) = path.split_last()?;
    let parent = layout.find(above)?;
    for entry in layout.files(parent).get(name).into_iter().flat_map(ShownFile::entries) {
        if words[0] == "chmod" {
            write.amend(entry, EntryContent { mode: u32::from_str_radix(words[2], 8).ok(), ..entry.content.clone() });
        } else {
            write.remove_file(entry);
        }
    }
    match words[0] {
        "put" => drop(write.add_file(layout.directories[parent].id(), name, content(words[2].parse().ok()?))),
        "chmod" => {}
        "mkdir" => drop(write.add_directory(layout.directories[parent].id(), name, None)),
        "mv" => {
            let mut to = Some(split(words[2])).filter(|to| !to.starts_with(&path))?;
            let name = to.pop()?;
            for head in layout.directories[layout.find(&path)?].heads() {
                write.move_directory(&mut head.clone(), layout.directories[layout.find(&to)?].id(), &name);
            }
        }
        _ => {
            let inside = (0..layout.directories.len()).filter(|number| layout.path(*number).starts_with(&path));
            for part in inside.flat_map(|number| &layout.directories[number].parts) {
                write.remove_directory(&part.head);
                part.files().iter().for_each(|file| write.remove_file(file));
            }
        }
    }
    write.finish()
}

fn shown(state: &TwoWayState) -> Vec<String> {
    let layout = StateLayout::of(state.clone().into());
    let mut lines = BTreeSet::new();
    for number in 0..layout.directories.len() {
        let path: String = layout.path(number).into_iter().map(|name| name + "/").collect();
        lines.extend(layout.files(number).iter().map(|(name, file)| format!("{path}{name}={}", file.content().size)));
        lines.insert(path);
    }
    lines.into_iter().skip(1).collect()
}

fn meet(start: &str, on_desk: &str, on_laptop: &str) -> TwoWayState {
    let start = run(&TwoWayState::default(), LAPTOP, start);
    let desk = run(&start, DESK, on_desk);
    let laptop = run(&start, LAPTOP, on_laptop);
    let merged = desk.merge(&laptop);
    let mut write = begin(&merged, DESK);
    write.rescue(&desk, &laptop);
    write.rescue(&laptop, &desk);
    write.carry_modes(&desk, &laptop);
    write.carry_modes(&laptop, &desk);
    write.finish().unwrap_or(merged)
}

#[test]
fn concurrent_changes_meet_as_documented() {
    let cases: [(_, _, _, &[&str]); 8] = [
        ("put old 1; put plan 2", "put plan 3", "rm old; rm plan", &["plan=3"]),
        ("put n.txt 1", "put n.txt 2", "put n.txt 3", &["n (conflict, desk, 2026-05-03 14.07).txt=2", "n.txt=3"]),
        ("put f 1", "put f 2", "put f 2", &["f=2"]),
        ("rm x", "mkdir x", "put x 1", &["x (conflict, laptop, 2026-05-03 14.07)=1", "x/"]),
        ("mkdir d; put d/f 1; put d/g 2", "mv d e", "put d/f 3; rm d/g", &["e/", "e/f=3"]),
        ("mkdir d; mkdir d/s; mkdir d/s/t; put d/s/t/f 1; put d/g 2", "mv d/s s", "rm d", &["s/", "s/t/", "s/t/f=1"]),
        ("mkdir p; mkdir q", "mv p q/p", "mv q p/q", &["q/", "q/p/"]),
        ("rm d", "mkdir d; put d/a 1", "mkdir d; put d/b 2", &["d/", "d/a=1", "d/b=2"]),
    ];
    for (start, on_desk, on_laptop, expected) in cases {
        assert_eq!(shown(&meet(start, on_desk, on_laptop)), expected, "{on_desk} and {on_laptop}");
    }
    assert_eq!(shown(&run(&meet("put f 1", "put f 2", "put f 3"), DESK, "rm f")), ["f=2"], "the copy takes the name");
}

#[test]
fn a_minor_change_yields_but_its_narrower_mode_stays() {
    for (minor, other, expected) in [
        ("chmod f 600", "rm f", ""),
        ("chmod f 600; chmod f 400", "chmod f 640; rm f", ""),
        ("chmod f 600", "put f 2", "f=2:600"),
        ("chmod f 755", "put f 2", "f=2:644"),
        ("chmod f 600; chmod f 644", "put f 2", "f=2:644"),
        ("chmod f 600", "rm f; put g 1", "g=1:600"),
        ("chmod f 600", "put g 2", "f=1:600 g=2:644"),
        ("chmod f 640; chmod f 600", "chmod f 755", "f=1:600"),
        ("put f 2; chmod f 600", "rm f", "f=2:600"),
    ] {
        for state in [meet("put f 1", minor, other), meet("put f 1", other, minor)] {
            let files = StateLayout::of(state.into()).files(0);
            let describe = |(name, file): (&String, &ShownFile)| {
                format!("{name}={}:{:o}", file.content().size, file.content().mode.unwrap_or(0))
            };
            assert_eq!(Vec::from_iter(files.iter().map(describe)).join(" "), expected, "{minor} and {other}");
        }
    }
}

#[test]
fn copies_fit_a_disk_and_are_numbered() {
    let mut write = begin(&TwoWayState::default(), DESK);
    (1..=3).for_each(|size| drop(write.add_file(Dot::TOP, &format!("{}.txt", "é".repeat(125)), content(size))));
    let files = StateLayout::of(write.finish().expect("changes").into()).files(0);
    assert!(files.len() == 3 && files.keys().all(|name| name.len() <= 255));
    assert!(files.keys().any(|name| name.ends_with("é (conflict, desk, 2026-05-03 14.07 2).txt")));
}

#[test]
fn a_copy_keeps_its_number_while_others_come_and_go() {
    let mut state = meet("put f 0", "put f 1", "put f 2");
    state = run(&state, DESK, "put f 3").merge(&run(&state, LAPTOP, "put f 4"));
    let second = "f (conflict, desk, 2026-05-03 14.07 2)=3";
    assert_eq!(shown(&state), [second, "f (conflict, desk, 2026-05-03 14.07)=1", "f=4"]);
    let mut write = begin(&state, DESK);
    write.remove(Dot::TOP, state.directories[&Dot::TOP].files()[2].dot);
    assert_eq!(shown(&write.finish().expect("a change")), [second, "f=4"]);
}

#[test]
fn each_first_contact_loses_to_the_earlier_ones() {
    let mut state = TwoWayState::default();
    for (size, random) in (1..).zip([5, u64::MAX, 0, 1 << 50]) {
        let mut write = begin(&state, DESK);
        write.yield_to_base(random);
        write.add_file(Dot::TOP, "f", content(size));
        state = write.finish().expect("a change");
        assert!(shown(&state).contains(&"f=1".to_owned()));
    }
}

#[test]
fn malformed_states_are_refused() {
    let mut write = begin(&TwoWayState::default(), DESK);
    for name in ["", ".", "..", "a/b", "a\0"] {
        let file = StatePart { head: None, files: vec![write.add_file(Dot::TOP, name, content(1))] };
        let directory = StatePart { head: Some(write.add_directory(Dot::TOP, name, None)), files: Vec::new() };
        for part in [file, directory] {
            assert_eq!(StatePart::decode(&part.encode()), Err(InvalidState::Name(name.to_owned())));
        }
    }
    let state = run(&TwoWayState::default(), DESK, "mkdir d; mkdir d/e");
    let inner = state.directories.values().last().expect("two directories").clone();
    assert_eq!(StateDirectory::from_parts(inner.to_parts(), &VersionVector::default()), Err(InvalidState::Count));
    assert_eq!(TwoWayState::from_directories(state.seen, vec![inner]), Err(InvalidState::Parent("e".to_owned())));
}

#[test]
fn one_change_in_a_large_directory_rewrites_one_block() {
    let mut write = begin(&TwoWayState::default(), DESK);
    (0..3000).for_each(|size| drop(write.add_file(Dot::TOP, &size.to_string(), content(size))));
    let before = write.finish().expect("changes");
    let [old, new] = [&before, &run(&before, LAPTOP, "put 7 8")].map(|state| state.directories[&Dot::TOP].to_parts());
    assert_eq!((old.len(), old.iter().zip(&new).filter(|(old, new)| old != new).count()), (16, 1));
}

/// Encodes a state as length-prefixed blocks, the input format of the fuzz target.
fn framed(state: &TwoWayState) -> Vec<u8> {
    let parts = state.directories.values().flat_map(|directory| directory.to_parts()).map(|part| part.encode());
    let blocks = state.seen.to_blocks().into_iter().chain(parts);
    blocks.flat_map(|block| [&(block.len() as u16).to_be_bytes(), &block[..]].concat()).collect()
}

#[test]
fn blocks_match_the_golden_vector() {
    let state = run(&run(&TwoWayState::default(), DESK, "mkdir d"), LAPTOP, "put d/f 5");
    let digest = content(5).id;
    let expected = [
        &b"\x00\x11\x02\x02\x00\x04desk\x03\x01\x06laptop"[..],
        b"\x00\x6b\x01\x02\x00\x01\x02\x00\x01\x00\x00\x00\x01d\x01\x02\x00\x01\x00",
        b"\x01\x03\x01\x01\x01f\xe4\xf4\xdc\xcf\x06\xf0\x01\x01\x00",
        &digest,
        b"\x05\x01\xa4\x03\x24\x01\x55\x1e\x20",
        &digest,
        b"\x05\x00",
    ];
    assert_eq!(framed(&state), expected.concat());
    assert!(framed(&run(&state, DESK, "chmod d/f 600")).ends_with(b"\x05\x00\x01\x00\x03\x01\x01\x24"));
}

/// Generates the sequence of states of three machines that make random changes and merge with each other.
fn histories() -> impl Strategy<Value = Vec<TwoWayState>> {
    let path = || prop::sample::select(vec!["a", "b", "a/a", "a/b", "b/a", "a/b/a"]);
    prop::collection::vec((0..3_usize, 0..10_usize, path(), path()), 3..40).prop_map(|steps| {
        let mut machines = vec![TwoWayState::default(); 3];
        let take = |(number, (machine, kind, path, to)): (usize, (usize, usize, &str, &str))| {
            let text = match kind {
                0 | 1 => format!("put {path} {}", number % 5),
                2 | 3 => format!("mkdir {path}"),
                4 => format!("mv {path} {to}"),
                8 | 9 => format!("chmod {path} 60{}", number % 8),
                _ => format!("rm {path}"),
            };
            machines[machine] = match kind {
                6 | 7 => machines[machine].merge(&machines[(machine + kind - 5) % 3]),
                _ => run(&machines[machine], machine as u64, &text),
            };
            machines[machine].clone()
        };
        steps.into_iter().enumerate().map(take).collect()
    })
}

fn files(state: &TwoWayState) -> impl Iterator<Item = Arc<StateFile>> {
    state.directories.values().flat_map(|directory| directory.files())
}

fn dots(state: &TwoWayState) -> BTreeSet<Dot> {
    files(state)
        .map(|file| file.dot)
        .chain(state.directories.values().flat_map(|directory| directory.head.dots.clone()))
        .collect()
}

proptest! {
    /// The order of merges can affect only the location of a directory that was concurrently moved, deleted and written
    /// to. The differing results then converge after one more merge.
    #[test]
    fn any_order_and_repetition_keep_the_same_entries(states in histories().prop_shuffle()) {
        let forward = states.iter().fold(TwoWayState::default(), |merged, next| merged.merge(next));
        let backward = states.iter().rev().chain(&states).fold(TwoWayState::default(), |merged, next| next.merge(&merged));
        let all: Vec<_> = states.iter().map(dots).collect();
        let is_deleted = |dot: &Dot| states.iter().zip(&all).any(|(of, has)| of.seen.has_seen(*dot) && !has.contains(dot));
        let mut expected: BTreeSet<_> = all.iter().flatten().copied().filter(|dot| !is_deleted(dot)).collect();
        let lacks = |state: &TwoWayState, write| state.seen.has_seen(write) && files(state).all(|own| own.real_write() != write);
        for file in states.iter().flat_map(files).filter(|file| states.iter().any(|of| lacks(of, file.real_write()))) {
            expected.remove(&file.dot);
        }
        prop_assert_eq!(&dots(&forward), &expected);
        prop_assert_eq!(&dots(&backward), &expected);
        prop_assert_eq!(&forward.seen, &backward.seen);
        prop_assert_eq!(forward.merge(&backward), backward.merge(&forward));
        prop_assert_eq!(&forward.merge(&forward), &forward);
    }

    #[test]
    fn merged_states_survive_their_blocks_and_show_every_entry(states in histories().prop_shuffle()) {
        let state = states[0].merge(&states[1]);
        prop_assert_eq!(&state, &states[1].merge(&states[0]));
        let mut seen = VersionVector::default();
        state.seen.to_blocks().iter().try_for_each(|block| seen.add_block(block))?;
        let mut directories = Vec::new();
        for directory in state.directories.values() {
            let parts: Result<_, _> = directory.to_parts().iter().map(|part| StatePart::decode(&part.encode())).collect();
            directories.push(Arc::new(StateDirectory::from_parts(parts?, &seen)?));
        }
        prop_assert_eq!(&TwoWayState::from_directories(seen, directories)?, &state);
        crate::decoders::two_way(&framed(&state));
    }
}

#[test]
fn a_minor_change_neither_wins_a_conflict_nor_renames_its_copy() {
    let plain = shown(&meet("put a 0", "put a 1", "put a 2"));
    assert_eq!(shown(&meet("put a 0", "put a 1; chmod a 600", "put a 2")), plain);
    assert_eq!(shown(&meet("put a 0", "put a 1", "put a 2; chmod a 600")), plain);
}
