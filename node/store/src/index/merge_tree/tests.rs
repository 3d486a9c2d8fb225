//! Tests the merge tree against a plain index, with concurrent readers, and with failing writes.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
};

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::index::memory::MemoryIndex;

/// A memtable limit of a few batches, in bytes.
const SMALL_LIMIT: usize = 6000;

/// Returns keys like the store's: singletons, hashes under two prefixes, and long keys with a common prefix.
fn key(number: u16) -> Vec<u8> {
    let hash = blake3::hash(&number.to_be_bytes());
    match number % 16 {
        0 if number < 32 => vec![0; 1 + usize::from(number / 16)],
        1..9 => [&[1], &hash.as_bytes()[..]].concat(),
        9..14 => [&[7; 10], &hash.as_bytes()[..]].concat(),
        _ => [&[5], &b"a name that many have/"[..], &number.to_be_bytes(), &vec![9; usize::from(number)]].concat(),
    }
}

fn value(seed: u16) -> Vec<u8> {
    // Some values fill most of a block.
    let length = if seed.is_multiple_of(97) { 3000 } else { seed % 60 };
    vec![(seed % 251) as u8; usize::from(length)]
}

fn all(index: &dyn Index, start: &[u8], end: &[u8], limit: usize) -> Vec<IndexPair> {
    index.range(start, end, limit).expect("it reads")
}

#[test]
fn matches_a_plain_index() {
    let change = (0_u16..1200, prop::option::weighted(0.7, any::<u16>()));
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig::with_cases(24));
    runner
        .run(&(vec(vec(change, 1..80), 0..200), any::<u64>()), |(batches, reopen_bits)| {
            let (inner, plain) = (Arc::new(MemoryIndex::default()), MemoryIndex::default());
            let mut tree = MergeTree::open_with(inner.clone(), SMALL_LIMIT).expect("it is empty");
            let same = |tree: &MergeTree| {
                let expected = all(&plain, &[], &[9], usize::MAX);
                prop_assert!(all(tree, &[], &[9], usize::MAX) == expected);
                for (position, (key, _)) in expected.iter().enumerate().step_by(41) {
                    let (after, rest) = (successor(key), &expected[position + 1..]);
                    prop_assert!(all(tree, &after, &[9], 5) == rest[..rest.len().min(5)]);
                    prop_assert!(all(tree, &[], key, usize::MAX) == expected[..position]);
                }
                let mut walked = Vec::new();
                let walk = tree.walk(&[1], &[7], &mut |key, value| {
                    walked.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    Ok(())
                });
                prop_assert!(walk.is_ok() && walked == all(&plain, &[1], &[7], usize::MAX));
                for number in 0..1200 {
                    let key = key(number);
                    prop_assert_eq!(tree.get(&key).expect("it reads"), plain.get(&key).expect("it reads"));
                }
                Ok(())
            };
            for (number, batch) in batches.into_iter().enumerate() {
                let writes: Vec<IndexWrite> =
                    batch.into_iter().map(|(number, seed)| (key(number), seed.map(value))).collect();
                plain.apply(writes.clone()).expect("it is in memory");
                tree.apply(writes).expect("it is in memory");
                let dice = reopen_bits >> (number % 64) & 15;
                // Run a few steps of a trim, which later batches then interrupt.
                if dice % 4 < 2 && (tree.poll_trim() || tree.poll_trim()) {
                    (0..number % 9).for_each(|_| _ = tree.trim().expect("it is in memory"));
                }
                if dice == 0 {
                    same(&tree)?;
                    let waiting = tree.memtable().clone();
                    tree = MergeTree::open_with(inner.clone(), SMALL_LIMIT).expect("it reads");
                    prop_assert!(*tree.memtable() == waiting, "merged changes are not reloaded");
                }
            }
            same(&tree)?;
            // Deleted keys leave nothing behind except the latest changes.
            let keys = all(&plain, &[], &[9], usize::MAX);
            for part in keys.chunks(64) {
                tree.apply(part.iter().map(|(key, _)| (key.to_vec(), None)).collect()).expect("it is in memory");
            }
            for _ in 0..2000 {
                tree.apply(vec![(vec![1], Some(vec![1; 100]))]).expect("it is in memory");
            }
            prop_assert_eq!(all(&tree, &[], &[9], usize::MAX).len(), 1);
            let left: usize = all(&*inner, &[], &[u8::MAX], usize::MAX).iter().map(|(_, value)| value.len()).sum();
            prop_assert!(left < 8 * SMALL_LIMIT, "{} bytes are left", left);
            Ok(())
        })
        .unwrap();
}

#[test]
fn trims_keep_a_quiet_index_flat_and_yield_to_a_busy_one() {
    let inner = Arc::new(MemoryIndex::default());
    let tree = MergeTree::open_with(inner.clone(), 20 * SMALL_LIMIT).expect("it is empty");
    let numbered = |number: u32| [&[1], &blake3::hash(&number.to_be_bytes()).as_bytes()[..]].concat();
    let put = |number| tree.apply(vec![(numbered(number), Some(vec![0; 40]))]).expect("it is in memory");
    let row_bytes = || all(&*inner, &[ROW], &[ROW + 1], usize::MAX).iter().map(|(_, row)| row.len()).sum::<usize>();
    (0..500).for_each(put);
    assert!(!tree.poll_trim(), "the index is busy");
    assert!(tree.poll_trim());
    (500..1000).for_each(put);
    assert!(!tree.trim().expect("it is in memory") && !tree.poll_trim(), "the index is busy again");
    for number in 1000..3000 {
        put(number);
        tree.apply(vec![(numbered(number), None)]).expect("it is in memory");
        if tree.poll_trim() {
            while tree.trim().expect("it is in memory") {}
        }
        assert!(number < 1002 || row_bytes() < 30_000, "{} bytes of rows after key {number}", row_bytes());
    }
}

#[test]
fn small_changes_of_a_large_index_write_one_row_after_a_trim() {
    let inner = Arc::new(MemoryIndex::default());
    let tree = MergeTree::open_with(inner.clone(), 10 * SMALL_LIMIT).expect("it is empty");
    let numbered = |number: u32| [&[1], &blake3::hash(&number.to_be_bytes()).as_bytes()[..]].concat();
    let put = |numbers: std::ops::Range<u32>| {
        tree.apply(numbers.map(|number| (numbered(number), Some(vec![0; 40]))).collect()).expect("it is in memory");
    };
    let stored = |space: u8| all(&*inner, &[space], &[space + 1], usize::MAX);
    (0..300).for_each(|batch| put(batch * 50..(batch + 1) * 50));
    assert!(!tree.poll_trim() && tree.poll_trim(), "the index was busy, and its memtable is full");
    while tree.trim().expect("it is in memory") {}
    assert!(!tree.poll_trim() && tree.memtable().len() > 300, "only a part is merged");
    let (blocks, next_row) = (stored(BLOCK), || tree.progress.lock().expect("not poisoned").next);
    let first_row = next_row();
    put(20_000..20_040);
    assert!(stored(BLOCK) == blocks, "no block is written");
    assert_eq!(next_row(), first_row + 1);
    assert_eq!(all(&tree, &[1], &[2], usize::MAX).len(), 15_040);
}

#[test]
fn concurrent_readers_see_all_unchanged_keys_in_order() {
    let tree = MergeTree::open_with(Arc::new(MemoryIndex::default()), SMALL_LIMIT).expect("it is empty");
    let numbered = |number: u32| [&[1], &blake3::hash(&number.to_be_bytes()).as_bytes()[..]].concat();
    let stable: BTreeSet<Vec<u8>> = (0..500).map(numbered).collect();
    for key in &stable {
        tree.apply(vec![(key.clone(), Some(vec![0; 40]))]).expect("it is in memory");
    }
    let (done, reads) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        for seed in 0..2_usize {
            let (tree, stable, done, reads) = (&tree, &stable, &done, &reads);
            scope.spawn(move || {
                while !done.load(Relaxed) {
                    let found = all(tree, &[1], &[2], if seed == 0 { usize::MAX } else { 700 });
                    assert!(found.is_sorted_by(|(one, _), (other, _)| one < other), "in key order, and once");
                    let last = found.last().map(|(key, _)| key.to_vec()).unwrap_or_default();
                    let found: BTreeSet<_> = found.iter().map(|(key, _)| &key[..]).collect();
                    let until = if found.len() < 700 || seed == 0 { vec![2] } else { last };
                    assert!(stable.range(..until).all(|key| found.contains(&key[..])), "no key is skipped");
                    for key in stable {
                        assert!(tree.get(key).expect("it reads").is_some());
                    }
                    reads.fetch_add(1, Relaxed);
                }
            });
        }
        let mut number = 500;
        // Other keys are added and removed until the readers have run many times.
        while reads.load(Relaxed) < 100 || number < 20_000 {
            let added = (number..number + 20).map(|number| (numbered(number), Some(vec![1; 40])));
            let removed =
                (number..number + 20).filter(|number| *number > 4000).map(|number| (numbered(number - 3000), None));
            tree.apply(added.chain(removed).collect()).expect("it is in memory");
            number += 20;
        }
        done.store(true, Relaxed);
    });
}

/// An index whose next predecessor lookup can be answered as if no block had been written yet.
#[derive(Default)]
struct OvertakenIndex(MemoryIndex, AtomicBool);

impl Index for OvertakenIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(key)
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        self.0.range(start, end, limit)
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        self.0.apply(writes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl PredecessorIndex for OvertakenIndex {
    fn last_in(&self, start: &[u8], key: &[u8]) -> Result<Option<IndexPair>, StoreError> {
        if self.1.swap(false, Relaxed) { Ok(None) } else { self.0.last_in(start, key) }
    }
}

#[test]
fn read_that_a_merge_overtakes_stays_in_its_range() {
    let inner = Arc::new(OvertakenIndex::default());
    let tree = MergeTree::open_with(inner.clone(), SMALL_LIMIT).expect("it is empty");
    for number in 0..4000 {
        tree.apply(vec![(key(number), Some(vec![0; 40]))]).expect("it is in memory");
    }
    let expected = all(&tree, &[7], &[8], 100);
    inner.1.store(true, Relaxed);
    assert!(all(&tree, &[7], &[8], 100) == expected);
}

/// An index that fails after a set number of writes, and records the size of the largest.
struct FailingIndex {
    index: Arc<MemoryIndex>,
    left: AtomicUsize,
    largest_bytes: AtomicUsize,
}

impl FailingIndex {
    fn after(writes: usize, index: &Arc<MemoryIndex>) -> Arc<Self> {
        Arc::new(Self { index: index.clone(), left: AtomicUsize::new(writes), largest_bytes: AtomicUsize::new(0) })
    }
}

impl Index for FailingIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.index.get(key)
    }

    fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
        self.index.range(start, end, limit)
    }

    fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
        let left = self.left.load(Relaxed).checked_sub(1).ok_or(StoreError::Closed)?;
        self.left.store(left, Relaxed);
        let bytes = writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum();
        self.largest_bytes.fetch_max(bytes, Relaxed);
        self.index.apply(writes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl PredecessorIndex for FailingIndex {
    fn last_in(&self, start: &[u8], key: &[u8]) -> Result<Option<IndexPair>, StoreError> {
        self.index.last_in(start, key)
    }
}

#[test]
fn sequential_inserts_are_merged_in_small_steps() {
    let below = FailingIndex::after(usize::MAX, &Arc::default());
    let tree = MergeTree::open_with(below.clone(), 50 * SMALL_LIMIT).expect("it is empty");
    for batch in 0_u32..300 {
        let writes = (0..20_u32).map(|number| ([batch, number].map(u32::to_be_bytes).concat(), Some(vec![1; 40])));
        tree.apply(writes.collect()).expect("it is in memory");
    }
    assert!(below.index.range(&[BLOCK], &[ROW], usize::MAX).expect("it reads").len() > 50, "much is in blocks");
    let largest = below.largest_bytes.load(Relaxed);
    assert!(largest < 2 * SMALL_LIMIT, "{largest} bytes at once");
}

#[test]
fn entry_outside_the_blocks_fails_the_index() {
    let inner = Arc::new(MemoryIndex::default());
    inner.apply(vec![(key(1), Some(value(1)))]).expect("it is in memory");
    assert!(matches!(MergeTree::open(inner), Err(StoreError::Index(_))));
}
