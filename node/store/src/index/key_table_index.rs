//! Stores the key table in the index: small values keyed by Kademlia key, and *notes* keyed by name.
//!
//! Every key is prefixed with a generation number, and a *head* record names the current generation. A new generation
//! is loaded alongside the current one and activated in one write. The head also holds the XOR of the fingerprints of
//! all entries and notes, which detects lost writes (see `recover.rs`).

use std::{
    collections::BTreeMap,
    ops::{Bound, Range, RangeBounds},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use p2p_node_util::lock;
use p2p_protocol::Key;

use super::{Index, IndexWrite, MAX_BATCH, table::bounds};
use crate::{
    StoreError,
    key_table::{TableChange, TableEdit},
    record::{array, first_eight},
};

const SPACE: u8 = 7;
const HEAD: u8 = 8;
/// The byte after the generation, which distinguishes entries from notes.
const ENTRY: u8 = 0;
const NOTE: u8 = 1;

/// Extracts the Kademlia key from the index key of an entry of any generation.
pub(super) fn kademlia_key(key: &[u8]) -> Option<&[u8]> {
    (key.len() == 42 && key[0] == SPACE && key[9] == ENTRY).then(|| &key[10..])
}

/// Returns the current generation after this write, or `None` if the write does not touch the head.
pub(super) fn generation(key: &[u8], value: Option<&[u8]>) -> Option<u64> {
    (key == [HEAD]).then(|| value.and_then(|value| array(value, 0)).map_or(0, u64::from_be_bytes))
}

/// Number, entry count and checksum of a generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct GenerationHead {
    generation: u64,
    entries: u64,
    sum: u64,
}

#[derive(Default)]
struct GenerationState {
    head: Option<GenerationHead>,
    /// The generation being loaded.
    loading: Option<GenerationHead>,
}

/// The key table's storage in the index.
pub(crate) struct KeyTableIndex {
    index: Arc<dyn Index>,
    state: Mutex<GenerationState>,
    /// Whether stale generations may exist.
    garbage: AtomicBool,
}

impl KeyTableIndex {
    /// Opens the key table stored in `index`.
    pub(crate) fn open(index: Arc<dyn Index>) -> Result<Self, StoreError> {
        let head = match index.get(&[HEAD])? {
            None => None,
            Some(value) => {
                let head = || {
                    let [generation, entries, sum] = [0, 8, 16].map(|at| array(&value, at).map(u64::from_be_bytes));
                    Some(GenerationHead { generation: generation?, entries: entries?, sum: sum? })
                };
                Some(head().ok_or_else(|| StoreError::Index("the key table's head cannot be read".into()))?)
            }
        };
        let state = Mutex::new(GenerationState { head, loading: None });
        Ok(Self { index, state, garbage: AtomicBool::new(true) })
    }

    /// Returns the current generation, or `None` if the table is lost or was never built.
    pub(crate) fn generation(&self) -> Option<u64> {
        lock(&self.state).head.map(|head| head.generation)
    }

    /// Returns the number of entries.
    pub(crate) fn entries(&self) -> u64 {
        lock(&self.state).head.map_or(0, |head| head.entries)
    }

    pub(crate) fn get(&self, key: &Key) -> Result<Option<Bytes>, StoreError> {
        self.generation().map_or(Ok(None), |generation| self.index.get(&entry_key(generation, key)))
    }

    /// Returns up to `limit` entries in key order.
    pub(crate) fn range(&self, range: &impl RangeBounds<Key>, limit: usize) -> Result<Vec<(Key, Bytes)>, StoreError> {
        let Some(generation) = self.generation() else { return Ok(Vec::new()) };
        let after = |key: &Key| [&entry_key(generation, key)[..], &[0]].concat();
        let start = match range.start_bound() {
            Bound::Included(key) => entry_key(generation, key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => kind_prefix(generation, ENTRY),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => entry_key(generation, key),
            Bound::Unbounded => kind_prefix(generation, ENTRY + 1),
        };
        let pairs = self.index.range(&start, &end, limit)?;
        let decode = |(key, value): (Bytes, Bytes)| match array(&key, 10) {
            Some(bytes) if key.len() == 42 => Ok((Key(bytes), value)),
            _ => Err(StoreError::Index("a key of the key table has the wrong length".into())),
        };
        pairs.into_iter().map(decode).collect()
    }

    pub(crate) fn note(&self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.generation().map_or(Ok(None), |generation| self.index.get(&note_key(generation, name)))
    }

    /// Returns up to `limit` notes in name order, strictly after `after`.
    pub(crate) fn notes(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let Some(generation) = self.generation() else { return Ok(Vec::new()) };
        let start = match after {
            None => kind_prefix(generation, NOTE),
            Some(name) => [&note_key(generation, name)[..], &[0]].concat(),
        };
        let pairs = self.index.range(&start, &kind_prefix(generation, NOTE + 1), limit)?;
        Ok(pairs.into_iter().map(|(name, value)| (name.slice(10..), value)).collect())
    }

    /// Applies each change atomically, in as few index batches as possible. Returns one flag per change: `false` if it
    /// targets a stale generation. `replaced` is as for [`crate::KeyTable::apply_observed`].
    pub(crate) fn apply_observed<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a TableChange>,
        mut replaced: impl FnMut(usize, &[u8], Option<&[u8]>),
    ) -> Result<Vec<bool>, StoreError> {
        let mut state = lock(&self.state);
        let mut applied = Vec::new();
        let mut writes = KeyTableBatch::default();
        for change in changes {
            let Some(mut head) = writes.head.or(state.head).filter(|head| head.generation == change.generation) else {
                applied.push(false);
                continue;
            };
            if writes.values.len() + change.entries.len() + change.notes.len() > MAX_BATCH {
                self.write(&mut state, std::mem::take(&mut writes))?;
            }
            for (position, (key, edit)) in change.entries.iter().enumerate() {
                let key = entry_key(head.generation, key);
                // The value is read under the lock, so that no concurrent edit is lost.
                let before = self.current(&writes, &key)?;
                let after = match edit {
                    TableEdit::Set(value) => Some(value.to_vec()),
                    TableEdit::Remove => None,
                    TableEdit::Merge(merge, operand) => merge(before.as_deref(), operand),
                };
                if let Some(before) = &before {
                    replaced(position, before, after.as_deref());
                }
                if before.as_deref() == after.as_deref() {
                    continue;
                }
                head.entries = head.entries + u64::from(after.is_some()) - u64::from(before.is_some());
                head.update_sum(&key, before.as_deref(), after.as_deref());
                writes.values.insert(key, after);
            }
            for (name, value) in &change.notes {
                let key = note_key(head.generation, name);
                let before = self.current(&writes, &key)?;
                if before.as_deref() == value.as_deref() {
                    continue;
                }
                head.update_sum(&key, before.as_deref(), value.as_deref());
                writes.values.insert(key, value.as_deref().map(<[u8]>::to_vec));
            }
            writes.head = Some(head);
            applied.push(true);
        }
        self.write(&mut state, writes)?;
        Ok(applied)
    }

    fn write(&self, state: &mut GenerationState, writes: KeyTableBatch) -> Result<(), StoreError> {
        let KeyTableBatch { values, head: Some(head) } = writes else { return Ok(()) };
        // A batch without effect is skipped.
        if values.is_empty() {
            return Ok(());
        }
        self.index.apply(values.into_iter().chain([head_write(&head)]).collect())?;
        state.head = Some(head);
        Ok(())
    }

    /// Returns the value that `key` has after `writes`.
    fn current(&self, writes: &KeyTableBatch, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match writes.values.get(key) {
            Some(value) => Ok(value.as_deref().map(Bytes::copy_from_slice)),
            None => self.index.get(key),
        }
    }

    /// Starts loading a new generation and returns its number. Abandons any unfinished load.
    pub(crate) fn begin(&self) -> u64 {
        // A random number stays unique across index rebuilds.
        let generation = rand::random_range(1..u64::MAX);
        let mut state = lock(&self.state);
        if state.loading.replace(GenerationHead { generation, entries: 0, sum: 0 }).is_some() {
            self.garbage.store(true, Ordering::SeqCst);
        }
        generation
    }

    /// Adds new, distinct entries to `generation`. Returns `false` if that generation is not being loaded.
    pub(crate) fn load(&self, generation: u64, entries: &[(Key, Bytes)]) -> Result<bool, StoreError> {
        let Some(mut loading) = lock(&self.state).loading.filter(|loading| loading.generation == generation) else {
            return Ok(false);
        };
        let mut writes = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            loading.entries += 1;
            let key = entry_key(generation, key);
            loading.update_sum(&key, None, Some(value));
            writes.push((key, Some(value.to_vec())));
        }
        // The lock is not held here, so changes to the current generation need not wait.
        self.index.apply(writes)?;
        let mut state = lock(&self.state);
        let same = state.loading.is_some_and(|loading| loading.generation == generation);
        if same {
            state.loading = Some(loading);
        }
        Ok(same)
    }

    /// Adds `notes` and durably activates `generation`. Returns `false` if it is no longer being loaded.
    pub(crate) fn finish(&self, generation: u64, notes: &[(Bytes, Bytes)]) -> Result<bool, StoreError> {
        let mut state = lock(&self.state);
        let Some(mut head) = state.loading.filter(|loading| loading.generation == generation) else {
            return Ok(false);
        };
        let mut writes = Vec::with_capacity(1 + notes.len());
        for (name, value) in notes {
            let key = note_key(generation, name);
            head.update_sum(&key, None, Some(value));
            writes.push((key, Some(value.to_vec())));
        }
        writes.push(head_write(&head));
        self.index.apply(writes)?;
        *state = GenerationState { head: Some(head), loading: None };
        drop(state);
        self.garbage.store(true, Ordering::SeqCst);
        self.index.sync()?;
        Ok(true)
    }

    /// Abandons `generation` if it is being loaded.
    pub(crate) fn abandon(&self, generation: u64) {
        let mut state = lock(&self.state);
        if state.loading.is_some_and(|loading| loading.generation == generation) {
            state.loading = None;
            self.garbage.store(true, Ordering::SeqCst);
        }
    }

    /// Returns whether [`Self::sweep`] may have work.
    pub(crate) fn has_garbage(&self) -> bool {
        self.garbage.load(Ordering::SeqCst)
    }

    /// Deletes up to `limit` entries of stale generations. Returns `false` if none were left.
    pub(crate) fn sweep(&self, limit: usize) -> Result<bool, StoreError> {
        // The flag is cleared first, so that the next sweep finds garbage created meanwhile.
        self.garbage.store(false, Ordering::SeqCst);
        // The lock is held throughout, so that a newly started generation is not mistaken for garbage.
        let state = lock(&self.state);
        let mut live: Vec<u64> = [state.head, state.loading].into_iter().flatten().map(|h| h.generation).collect();
        live.sort_unstable();
        // Garbage lies in the gaps between live generations. `u64::MAX` is never used, so `+ 1` cannot overflow.
        let starts = [vec![SPACE]].into_iter().chain(live.iter().map(|generation| generation_prefix(generation + 1)));
        let ends = live.iter().map(|generation| generation_prefix(*generation)).chain([vec![SPACE + 1]]);
        for (start, end) in starts.zip(ends) {
            let pairs = self.index.range(&start, &end, limit)?;
            if !pairs.is_empty() {
                self.index.apply(pairs.into_iter().map(|(key, _)| (key.to_vec(), None)).collect())?;
                self.garbage.store(true, Ordering::SeqCst);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sums the current generation's entries whose first key byte is in `part`, a subrange of `0..256`.
    pub(crate) fn count(&self, part: &Range<u16>) -> Result<KeyTableSum, StoreError> {
        self.generation()
            .map_or(Ok(KeyTableSum::default()), |generation| self.tally(&bounds(&kind_prefix(generation, ENTRY), part)))
    }

    /// Compares the [total](Self::count) of all `entries`, plus the notes, with the count and checksum in the head
    /// record. Invalidates the table on a mismatch.
    pub(crate) fn check(&self, entries: KeyTableSum) -> Result<(), StoreError> {
        let Some(head) = lock(&self.state).head else { return Ok(()) };
        let notes = self.tally(&[NOTE, NOTE + 1].map(|kind| kind_prefix(head.generation, kind)))?;
        if (entries.sum ^ notes.sum, entries.rows) != (head.sum, head.entries) {
            tracing::warn!("a part of the index failed its checksum; rebuilding it");
            self.invalidate()?;
        }
        Ok(())
    }

    /// Marks the table as lost, so that its owner rebuilds it.
    pub(crate) fn invalidate(&self) -> Result<(), StoreError> {
        self.index.apply(vec![(vec![HEAD], None)])?;
        lock(&self.state).head = None;
        Ok(())
    }

    fn tally(&self, [start, end]: &[Vec<u8>; 2]) -> Result<KeyTableSum, StoreError> {
        let mut tally = KeyTableSum::default();
        self.index.walk(start, end, &mut |key, value| {
            tally.add(KeyTableSum { rows: 1, sum: fingerprint(key, value) });
            Ok(())
        })?;
        Ok(tally)
    }
}

/// Row count and checksum of a part of the key table.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyTableSum {
    rows: u64,
    sum: u64,
}

impl KeyTableSum {
    /// Adds the totals of another part.
    pub(crate) fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.sum ^= other.sum;
    }
}

/// Up to [`MAX_BATCH`] writes and the resulting head. Repeated changes of a key collapse into one write.
#[derive(Default)]
struct KeyTableBatch {
    values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    head: Option<GenerationHead>,
}

impl GenerationHead {
    /// Updates the checksum for a changed value.
    fn update_sum(&mut self, key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>) {
        for value in [before, after].into_iter().flatten() {
            self.sum ^= fingerprint(key, value);
        }
    }
}

/// Returns the hash of an entry or note that is combined into the checksum by XOR.
fn fingerprint(key: &[u8], value: &[u8]) -> u64 {
    // A key is 10 to 265 bytes long.
    let length = (key.len() as u32).to_be_bytes();
    u64::from_be_bytes(first_eight(blake3::Hasher::new().update(&length).update(key).update(value)))
}

fn head_write(head: &GenerationHead) -> IndexWrite {
    (vec![HEAD], Some([head.generation, head.entries, head.sum].map(u64::to_be_bytes).concat()))
}

fn generation_prefix(generation: u64) -> Vec<u8> {
    [&[SPACE][..], &generation.to_be_bytes()].concat()
}

fn kind_prefix(generation: u64, kind: u8) -> Vec<u8> {
    [&[SPACE][..], &generation.to_be_bytes(), &[kind]].concat()
}

fn entry_key(generation: u64, key: &Key) -> Vec<u8> {
    [&kind_prefix(generation, ENTRY)[..], &key.0].concat()
}

fn note_key(generation: u64, name: &[u8]) -> Vec<u8> {
    [&kind_prefix(generation, NOTE)[..], name].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::{IndexPair, memory::MemoryIndex};

    /// An index that counts the writes of each batch.
    #[derive(Default)]
    struct CountingIndex(MemoryIndex, Mutex<Vec<usize>>);

    impl Index for CountingIndex {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.0.get(key)
        }

        fn range(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<IndexPair>, StoreError> {
            self.0.range(start, end, limit)
        }

        fn apply(&self, writes: Vec<IndexWrite>) -> Result<(), StoreError> {
            self.1.lock().expect("not poisoned").push(writes.len());
            self.0.apply(writes)
        }

        fn sync(&self) -> Result<(), StoreError> {
            self.0.sync()
        }
    }

    fn loaded() -> (Arc<CountingIndex>, KeyTableIndex, u64) {
        let index = Arc::new(CountingIndex::default());
        let keys = KeyTableIndex::open(index.clone()).expect("it is empty");
        let generation = keys.begin();
        assert!(keys.finish(generation, &[]).expect("it is in memory"));
        index.1.lock().expect("not poisoned").clear();
        (index, keys, generation)
    }

    /// Concatenates operands, so that the result reveals the order and number of edits.
    fn add(current: Option<&[u8]>, operand: &[u8]) -> Option<Vec<u8>> {
        Some([current.unwrap_or_default(), operand].concat())
    }

    #[test]
    fn key_ranges_count_each_entry_once() {
        let (index, keys, generation) = loaded();
        // The keys lie on and next to the range boundaries.
        let entries: Vec<_> = [0, 1, 7, 8, 127, 128, 254, 255]
            .into_iter()
            .flat_map(|first| {
                [0, u8::MAX].map(|rest| {
                    let mut key = [rest; 32];
                    key[0] = first;
                    (Key(key), TableEdit::Set(Bytes::from_static(b"value")))
                })
            })
            .collect();
        let notes = vec![(Bytes::from_static(b"\xff"), Some(Bytes::from_static(b"note")))];
        keys.apply_observed([&TableChange { generation, entries, notes }], |_, _, _| {}).expect("it is in memory");
        let count = |bytes: usize| {
            let mut tally = KeyTableSum::default();
            for start in (0..256).step_by(bytes) {
                tally.add(keys.count(&(start..start + bytes as u16)).expect("it reads"));
            }
            tally
        };
        for bytes in [1, 8, 128, 256] {
            let tally = count(bytes);
            assert_eq!(tally.rows, 16);
            keys.check(tally).expect("it reads");
            assert!(keys.generation().is_some(), "it adds up in parts of {bytes}");
        }
        // A changed value is detected although the row count is the same.
        index.apply(vec![(entry_key(generation, &Key([0; 32])), Some(b"other".to_vec()))]).expect("it is in memory");
        keys.check(count(8)).expect("it reads");
        assert_eq!(keys.generation(), None, "it does not add up any more");
    }

    #[test]
    fn batched_changes_equal_single_changes_and_use_few_bounded_batches() {
        let (apart, one_by_one, apart_generation) = loaded();
        let (together, at_once, generation) = loaded();
        let changes = |generation| -> Vec<TableChange> {
            let change = |number: u8| TableChange {
                // Every tenth change targets an unknown generation.
                generation: generation + u64::from(number % 10 == 9),
                // Some keys are changed more than once.
                entries: vec![(Key([number % 150; 32]), TableEdit::Merge(add, Bytes::copy_from_slice(&[number])))],
                notes: vec![(Bytes::from_static(b"clock"), Some(Bytes::copy_from_slice(&[number / 7])))],
            };
            (0..200).map(change).collect()
        };
        let mut expected = Vec::new();
        for change in changes(apart_generation) {
            expected.extend(one_by_one.apply_observed([&change], |_, _, _| {}).expect("it is in memory"));
        }
        assert_eq!(at_once.apply_observed(&changes(generation), |_, _, _| {}).expect("it is in memory"), expected);
        assert_eq!(expected.iter().filter(|applied| **applied).count(), 180);
        let seen = |keys: &KeyTableIndex| {
            (keys.range(&(..), 1000).expect("it reads"), keys.notes(None, 1000).expect("it reads"), keys.entries())
        };
        assert_eq!(seen(&at_once), seen(&one_by_one));
        let state = lock(&at_once.state).head;
        at_once.check(at_once.count(&(0..256)).expect("it reads")).expect("it reads");
        assert_eq!((lock(&at_once.state).head, state.is_some()), (state, true), "what is written adds up to its sum");
        let batches = |index: &CountingIndex| index.1.lock().expect("not poisoned").clone();
        assert_eq!(batches(&apart).len(), 180);
        let batches = batches(&together);
        // Each batch writes the note and the head once.
        assert!(batches.len() <= 4 && batches.iter().all(|writes| *writes <= MAX_BATCH + 1), "{batches:?}");
    }
}
