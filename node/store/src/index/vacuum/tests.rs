//! Tests of the vacuum on real files.

use std::{collections::BTreeMap, fs, thread};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use super::*;

/// Number of keys that remain after the burst of writes. Copying them takes several steps.
const LIVE_KEYS: u32 = 300;

/// An index that a burst of writes has left with a large file, and what it should contain.
struct WastefulIndex {
    index: VacuumedIndex,
    expected: BTreeMap<Vec<u8>, Vec<u8>>,
    root: TempDir,
}

impl WastefulIndex {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("enough space");
        let mut this = Self { index: open(root.path()), expected: BTreeMap::new(), root };
        (0..4000).for_each(|number| this.set(number, Some(vec![number as u8; 2000])));
        (LIVE_KEYS..4000).for_each(|number| this.set(number, None));
        this.index.sync().expect("it syncs");
        this
    }

    fn set(&mut self, number: u32, value: Option<Vec<u8>>) {
        let key = number.to_be_bytes().to_vec();
        match &value {
            Some(value) => self.expected.insert(key.clone(), value.clone()),
            None => self.expected.remove(&key),
        };
        self.index.apply(vec![(key, value)]).expect("it writes");
    }

    fn file_bytes(&self) -> u64 {
        self.index.with_current(SledIndex::file_bytes).expect("it has a file")
    }

    fn step(&self) -> bool {
        self.index.trim().expect("the index stays usable")
    }

    fn step_until_copying(&self) {
        assert!(self.index.poll_trim());
        while self.index.changed().is_none() {
            assert!(self.step(), "a copy begins");
        }
    }

    /// Checks the contents, also after a restart, and that nothing else is left in the data directory.
    #[track_caller]
    fn assert_intact(self) {
        let Self { index, expected, root } = self;
        assert!(contents(&index) == expected, "before the restart");
        drop(index);
        assert!(contents(&open(root.path())) == expected, "after the restart");
        assert_eq!(SystemDisk.list(root.path()).expect("it lists"), ["index"]);
    }
}

fn open(root: &Path) -> VacuumedIndex {
    VacuumedIndex { slack_bytes: 1 << 20, ..VacuumedIndex::open(&root.join("index")).expect("it opens") }
}

fn contents(index: &VacuumedIndex) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let pairs = index.range(&[], END, usize::MAX).expect("it reads");
    pairs.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

#[test]
fn vacuum_shrinks_the_file_and_keeps_writes_between_its_steps() {
    let (mut wasteful, mut random) = (WastefulIndex::new(), StdRng::seed_from_u64(1));
    let before = wasteful.file_bytes();
    assert!(wasteful.index.poll_trim());
    while wasteful.step() {
        for _ in 0..30 {
            let value = random.random_bool(0.7).then(|| vec![random.random(); 100]);
            wasteful.set(random.random_range(0..2 * LIVE_KEYS), value);
        }
    }
    assert!(wasteful.file_bytes() < before / 3, "{before} became {}", wasteful.file_bytes());
    assert!(!wasteful.index.poll_trim(), "the next vacuum waits for writes");
    assert_eq!(SystemDisk.list(wasteful.root.path()).expect("it lists"), ["index"]);
    if p2p_node_platform::HAS_MODES {
        assert_eq!(p2p_node_platform::status(&wasteful.index.directory).expect("it exists").mode & 0o777, 0o700);
    }
    wasteful.set(0, Some(b"after the swap".to_vec()));
    wasteful.assert_intact();
}

#[test]
fn other_threads_read_their_writes_throughout_a_vacuum() {
    let mut wasteful = WastefulIndex::new();
    let (before, key) = (wasteful.file_bytes(), 7_u32.to_be_bytes().to_vec());
    wasteful.step_until_copying();
    let mut last = wasteful.expected[&key].clone();
    thread::scope(|scope| {
        let vacuum = scope.spawn(|| while wasteful.step() {});
        for round in (0_u32..).take_while(|_| !vacuum.is_finished()) {
            assert_eq!(wasteful.index.get(&key).expect("it reads").as_deref(), Some(&last[..]));
            last = round.to_be_bytes().to_vec();
            wasteful.index.apply(vec![(key.clone(), Some(last.clone()))]).expect("it writes");
        }
    });
    wasteful.expected.insert(key, last);
    assert!(wasteful.file_bytes() < before);
    wasteful.assert_intact();
}

#[test]
fn file_is_copied_only_above_the_allowed_share_of_its_contents() {
    for (percent, is_copied) in [(MAX_FILE_PERCENT - 10, false), (MAX_FILE_PERCENT + 10, true)] {
        let mut wasteful = WastefulIndex::new();
        let live_bytes: usize = wasteful.expected.iter().map(|(key, value)| key.len() + value.len()).sum();
        wasteful.index.slack_bytes = wasteful.file_bytes() - live_bytes as u64 * percent / 100;
        assert!(wasteful.index.poll_trim());
        let mut has_copy = false;
        while wasteful.step() {
            has_copy |= wasteful.index.copy_path().exists();
        }
        assert_eq!(has_copy, is_copied, "at {percent} %");
    }
}

#[test]
fn fresh_file_is_little_larger_than_its_contents() {
    let mut wasteful = WastefulIndex::new();
    (0..2500).for_each(|number| wasteful.set(number, Some(vec![number as u8; 4000])));
    assert!(wasteful.index.poll_trim());
    while wasteful.step() {}
    let live_bytes = 2500 * 4000;
    assert!(wasteful.file_bytes() < live_bytes / 100 * MAX_FILE_PERCENT, "{} bytes", wasteful.file_bytes());
    wasteful.assert_intact();
}

#[test]
fn copy_is_abandoned_when_too_many_keys_change() {
    let mut wasteful = WastefulIndex::new();
    wasteful.step_until_copying();
    (0..=MAX_CHANGED_KEYS as u32).for_each(|number| wasteful.set(number, Some(vec![1])));
    assert!(!wasteful.step());
    assert!(!wasteful.index.copy_path().exists());
    wasteful.assert_intact();
}

#[test]
fn restart_discards_an_unfinished_copy() {
    let wasteful = WastefulIndex::new();
    wasteful.step_until_copying();
    assert!(wasteful.step() && wasteful.index.copy_path().exists());
    wasteful.assert_intact();
}

#[test]
fn failed_rename_leaves_the_index_in_use() {
    let mut wasteful = WastefulIndex::new();
    let before = wasteful.file_bytes();
    wasteful.step_until_copying();
    // A directory cannot be renamed onto one that is not empty.
    fs::create_dir_all(wasteful.index.replaced_path().join("obstacle")).expect("it is created");
    while wasteful.step() {}
    assert!(wasteful.file_bytes() > before / 2, "the file is the old one");
    wasteful.set(0, Some(b"after the failure".to_vec()));
    wasteful.assert_intact();
}
