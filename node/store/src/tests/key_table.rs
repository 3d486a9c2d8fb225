//! Tests the key table against a model, with power cuts at every step, and with a lost index.
//!
//! `P2P_TEST_SEED=7 cargo test --workspace --lib tests::key_table::` runs one seed of the power cuts.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_protocol::Key;
use proptest::prelude::*;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    super::*,
    chunk, directory,
    disk::{InjectedFault, Survives, TestDisk, TestDiskState},
    power::{self, batch, seeds},
    run, until,
};

const ROOT: &str = "/store";
const PROGRESS: &[u8] = b"progress";
const NAMES: u8 = 8;

fn key(name: u8) -> Key {
    // The keys include both ends of the keyspace.
    Key([name.wrapping_mul(85); 32])
}

fn add(current: Option<&[u8]>, operand: &[u8]) -> Option<Vec<u8>> {
    let sum = current.map_or(0, |current| current[0]).wrapping_add(operand[0]);
    // A sum of zero removes the entry.
    (sum != 0).then(|| vec![sum])
}

/// Generation, entries and progress note of the table, or `None` if it is lost.
type TableSnapshot = Option<(u64, BTreeMap<Key, Bytes>, Option<Bytes>)>;

fn snapshot(store: &Store) -> TableSnapshot {
    let table = store.key_table();
    let generation = table.generation().expect("it reads");
    let entries: BTreeMap<_, _> = table.range(.., usize::MAX).expect("it reads").into_iter().collect();
    assert_eq!(table.entries().expect("it reads"), entries.len() as u64, "they are counted");
    let progress = table.note(PROGRESS).expect("it reads");
    generation.map(|generation| (generation, entries, progress))
}

/// The table's states, starting with the last one known to be durable.
#[derive(Clone, Debug)]
pub(super) struct TableHistory {
    states: Vec<TableSnapshot>,
    number: u32,
}

impl TableHistory {
    /// Returns the history of a table that was never built.
    pub(super) fn lost() -> Self {
        Self { states: vec![None], number: 0 }
    }

    fn last(&self) -> TableSnapshot {
        self.states.last().cloned().flatten()
    }

    /// Builds a change of `name` and records the resulting state.
    pub(super) fn change(&mut self, name: u8, edit: TableEdit) -> TableChange {
        self.number += 1;
        let progress = Bytes::copy_from_slice(&self.number.to_be_bytes());
        let (generation, mut entries, _) = self.last().unwrap_or_default();
        let after = match &edit {
            TableEdit::Set(value) => Some(value.clone()),
            TableEdit::Remove => None,
            TableEdit::Merge(merge, operand) => {
                merge(entries.get(&key(name)).map(|v| &v[..]), operand).map(Bytes::from)
            }
        };
        match after {
            Some(value) => drop(entries.insert(key(name), value)),
            None => drop(entries.remove(&key(name))),
        }
        if self.last().is_some() {
            self.states.push(Some((generation, entries, Some(progress.clone()))));
        }
        let notes = vec![(Bytes::from_static(PROGRESS), Some(progress))];
        TableChange { generation, entries: vec![(key(name), edit)], notes }
    }

    /// Marks the latest state as durable.
    pub(super) fn mark_durable(&mut self) {
        self.states.drain(..self.states.len() - 1);
    }

    /// Records that the table is durably lost.
    fn lose(&mut self) {
        self.states = vec![None];
    }

    /// Adds an empty table of `generation` to the states that a recovery may find.
    pub(super) fn allow_empty(&mut self, generation: u64) {
        self.states.push(Some((generation, BTreeMap::new(), None)));
    }

    /// Resets the history to the store's current state.
    pub(super) fn adopt(&mut self, store: &Store) {
        self.states = vec![snapshot(store)];
    }

    pub(super) fn check(&self, store: &Store, may_be_lost: bool, what: &str) {
        let seen = snapshot(store);
        let allowed = self.states.contains(&seen) || (may_be_lost && seen.is_none());
        assert!(allowed, "{what}: {seen:?} is none of {:?}, lost: {may_be_lost}", self.states);
    }
}

pub(super) fn edit(rng: &mut StdRng) -> TableEdit {
    match rng.random_range(0..4) {
        0 => TableEdit::Remove,
        1 => TableEdit::Merge(add, vec![rng.random_range(0..3)].into()),
        _ => TableEdit::Set(vec![rng.random(); 40].into()),
    }
}

fn reopen(disk: &TestDisk) -> Store {
    power::open(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it opens")
}

fn check(state: &TestDiskState, history: &TableHistory, faults: bool, rng: &mut StdRng, what: &str) {
    let cuts = [TestDisk::killed(state), state.power_cut(Survives::Nothing, rng), state.power_cut(Survives::Some, rng)];
    for (disk, kind) in cuts.into_iter().zip(["killed", "nothing left", "some left"]) {
        history.check(&reopen(&disk), faults, &format!("{what}, {kind}"));
        let disk = TestDisk::killed(&disk.state());
        disk.remove_directory(&Path::new(ROOT).join("index")).expect("it is removed");
        assert_eq!(snapshot(&reopen(&disk)), None, "{what}: with the index it is lost");
    }
}

/// Rebuilds the table with random entries and adds the result to the history.
fn rebuild(store: &Store, history: &Mutex<TableHistory>, rng: &mut StdRng) -> Result<bool, StoreError> {
    let mut rebuild = store.key_table().rebuild()?;
    let mut names: Vec<u8> = (0..NAMES).filter(|_| rng.random()).collect();
    names.sort_by_key(|name| key(*name));
    let note = (Bytes::from_static(PROGRESS), Bytes::copy_from_slice(&rng.random::<[u8; 4]>()));
    let entries = names.iter().map(|name| (key(*name), Bytes::from(vec![*name; 3])));
    let state = (rebuild.generation(), entries.clone().collect(), Some(note.1.clone()));
    history.lock().expect("lock is not poisoned").states.push(Some(state));
    for (key, value) in entries {
        rebuild.push(key, value)?;
    }
    rebuild.finish(&[note])
}

/// Runs random operations, optionally with faults, and checks crash recovery at every disk step.
fn run_workload(seed: u64, faults: bool) {
    let mut rng = StdRng::seed_from_u64(seed);
    let disk = TestDisk::new();
    let store = reopen(&disk);
    let history = Arc::new(Mutex::new(TableHistory::lost()));
    let now = || history.lock().expect("lock is not poisoned");
    assert_eq!(snapshot(&store), None, "a new store has no key table");
    assert!(!store.key_table().apply(&TableChange::default()).expect("it answers"), "a lost table refuses changes");
    let (watched, mut cut_rng) = (Arc::clone(&history), StdRng::seed_from_u64(seed ^ 1));
    let mut step = 0;
    disk.watch(move |state| {
        step += 1;
        let history = watched.lock().expect("lock is not poisoned").clone();
        let what = format!("P2P_TEST_SEED={seed}, faults {faults}, step {step}");
        check(state, &history, faults, &mut cut_rng, &what);
    });
    for round in 0..60_u64 {
        if faults && rng.random_bool(0.2) {
            disk.fail([InjectedFault::Sync, InjectedFault::IndexSync][rng.random_range(0..2)], rng.random_range(0..2));
        }
        let name = rng.random_range(0..NAMES);
        let lost = now().last().is_none();
        // `Ok(true)` means that the operation is applied and durable.
        let outcome = match rng.random_range(0..11) {
            kind if lost || kind == 0 => rebuild(&store, &history, &mut rng),
            1..4 => {
                let change = now().change(name, edit(&mut rng));
                assert!(store.key_table().apply(&change).expect("applying syncs nothing"));
                continue;
            }
            4 => batch(&store, vec![WriteRequest::Flush]).remove(0).map(|_| true),
            5..8 => {
                let change = now().change(name, edit(&mut rng));
                batch(&store, vec![WriteRequest::Table(change)])
                    .remove(0)
                    .map(|answer| answer == WriteReply::Table(true))
            }
            8..10 => {
                // Even an outbox put, which may skip the index sync, must not leave an outdated entry.
                let has_entry = now().last().is_some_and(|(_, entries, _)| entries.contains_key(&key(name)));
                let target = if has_entry && round % 2 == 0 { PutTarget::Outbox } else { PutTarget::Copies };
                let change = now().change(name, edit(&mut rng));
                let put = WriteRequest::PutWith(chunk(round, 100).packed(), change, target);
                let answer = batch(&store, vec![put, WriteRequest::LoggedValues(Vec::new())]).remove(0);
                answer.map(|answer| answer == WriteReply::PutWith(PutOutcome::New, true))
            }
            _ => {
                let stale = TableChange { generation: 7, ..now().clone().change(name, TableEdit::Remove) };
                assert!(!store.key_table().apply(&stale).expect("it answers"), "it was for another generation");
                continue;
            }
        };
        assert!(faults || matches!(outcome, Ok(true)), "{outcome:?}");
        if store.key_table().generation().is_err() {
            // The index has failed, and the next commit rebuilds it.
            batch(&store, vec![WriteRequest::Flush]);
        }
        match snapshot(&store) {
            None => now().lose(),
            found => {
                let done = matches!(outcome, Ok(true));
                if !done && now().last() != found {
                    // The change was refused.
                    now().states.pop();
                }
                assert_eq!(now().last(), found, "P2P_TEST_SEED={seed}, round {round}");
                if done {
                    now().mark_durable();
                }
                let all =
                    store.with_index(|table| table.index().range(&[7], &[8], usize::MAX)).expect("it reads").len();
                assert_eq!(
                    all,
                    now().last().map_or(0, |(_, entries, _)| entries.len() + 1),
                    "no other generation stays"
                );
            }
        }
    }
}

#[test]
fn a_power_cut_leaves_the_key_table_in_a_state_that_it_had_since_the_last_sync() {
    seeds().into_iter().for_each(|seed| run_workload(seed, false));
}

#[test]
fn failed_sync_reports_the_key_table_as_lost() {
    seeds().into_iter().for_each(|seed| run_workload(seed, true));
}

#[derive(Clone, Debug)]
enum KeyTableOp {
    Edit(u8, Option<u8>, bool),
    Merge(u8, u8),
    Note(u8, Option<u8>),
    Rebuild(Vec<u8>),
    Reopen,
    Lose,
}

fn step() -> impl Strategy<Value = KeyTableOp> {
    prop_oneof![
        6 => (0..NAMES, any::<Option<u8>>(), any::<bool>()).prop_map(|(name, value, synced)| KeyTableOp::Edit(name, value, synced)),
        4 => (0..NAMES, 0..4u8).prop_map(|(name, operand)| KeyTableOp::Merge(name, operand)),
        2 => (0..3u8, any::<Option<u8>>()).prop_map(|(name, value)| KeyTableOp::Note(name, value)),
        1 => proptest::collection::vec(0..NAMES, 0..8).prop_map(KeyTableOp::Rebuild),
        1 => Just(KeyTableOp::Reopen),
        1 => Just(KeyTableOp::Lose),
    ]
}

async fn play(path: Option<&Path>, steps: &[KeyTableOp]) {
    let mut store = path.map_or_else(|| Store::in_memory(1 << 40), super::open);
    let (mut model, mut notes) = (BTreeMap::<Key, Bytes>::new(), BTreeMap::<Bytes, Bytes>::new());
    for step in steps {
        let table = store.key_table();
        let generation = match table.generation().expect("it reads") {
            Some(generation) => generation,
            None => {
                let rebuild = table.rebuild().expect("it begins");
                let generation = rebuild.generation();
                assert!(rebuild.finish(&[]).expect("it is made"));
                generation
            }
        };
        let mut change = TableChange { generation, ..TableChange::default() };
        match step {
            KeyTableOp::Edit(name, value, synced) => {
                let value = value.map(|value| Bytes::from(vec![value; usize::from(value) % 65]));
                // The second of two edits of a key sees the first.
                change.entries.push((key(*name), TableEdit::Set(vec![9].into())));
                change.entries.push((key(*name), value.clone().map_or(TableEdit::Remove, TableEdit::Set)));
                match value {
                    Some(value) => drop(model.insert(key(*name), value)),
                    None => drop(model.remove(&key(*name))),
                }
                let done = if *synced { table.commit(change).await } else { table.apply(&change) };
                assert!(done.expect("it writes"));
            }
            KeyTableOp::Merge(name, operand) => {
                let operand = Bytes::from(vec![*operand]);
                let current = model.get(&key(*name)).filter(|value| !value.is_empty());
                match add(current.map(|value| &value[..]), &operand) {
                    Some(sum) => drop(model.insert(key(*name), sum.into())),
                    None => drop(model.remove(&key(*name))),
                }
                let merge: MergeFn = |current, operand| add(current.filter(|value| !value.is_empty()), operand);
                change.entries.push((key(*name), TableEdit::Merge(merge, operand)));
                assert!(table.apply(&change).expect("it writes"));
            }
            KeyTableOp::Note(name, value) => {
                let (name, value) = (Bytes::from(vec![*name; 9]), value.map(|value| Bytes::from(vec![value; 9])));
                match value.clone() {
                    Some(value) => drop(notes.insert(name.clone(), value)),
                    None => drop(notes.remove(&name)),
                }
                change.notes.push((name, value));
                assert!(table.apply(&change).expect("it writes"));
            }
            KeyTableOp::Rebuild(names) => {
                (model, notes) = Default::default();
                model.extend(names.iter().map(|name| (key(*name), Bytes::from(vec![*name]))));
                let abandoned = table.rebuild().expect("it begins");
                let mut rebuild = table.rebuild().expect("it begins");
                for (key, value) in &model {
                    assert!(rebuild.push(*key, value.clone()).expect("it is in order"));
                }
                assert!(!abandoned.finish(&[]).expect("it answers"), "another has begun");
                assert!(rebuild.finish(&[]).expect("it is made"));
            }
            KeyTableOp::Reopen | KeyTableOp::Lose => {
                let Some(path) = path else { continue };
                store.close().await.expect("it closes");
                if matches!(step, KeyTableOp::Lose) {
                    std::fs::remove_dir_all(path.join("index")).expect("it is there");
                    (model, notes) = Default::default();
                }
                store = super::open(path);
                let generation = store.key_table().generation().expect("it reads");
                assert_eq!(generation.is_none(), matches!(step, KeyTableOp::Lose), "it is known to be lost");
            }
        }
        compare(&store.key_table(), &model, &notes);
    }
    store.close().await.expect("it closes");
}

fn compare(table: &KeyTable, model: &BTreeMap<Key, Bytes>, notes: &BTreeMap<Bytes, Bytes>) {
    let expected: Vec<_> = model.iter().map(|(key, value)| (*key, value.clone())).collect();
    assert_eq!(table.range(.., usize::MAX).expect("it reads"), expected);
    assert_eq!(table.entries().expect("it reads"), expected.len() as u64);
    let expected: Vec<_> = notes.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    assert_eq!(table.notes(None, 9).expect("it reads"), expected);
    for name in 0..NAMES {
        let (key, other) = (key(name), key(name.wrapping_add(3)));
        assert_eq!(table.get(&key).expect("it reads").as_ref(), model.get(&key));
        let count = |range: Vec<(Key, Bytes)>| range.into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        if key <= other {
            let within = model.range(key..=other).map(|(key, _)| *key).take(2).collect::<Vec<_>>();
            assert_eq!(count(table.range(key..=other, 2).expect("it reads")), within);
        }
        let behind = (std::ops::Bound::Excluded(key), std::ops::Bound::Unbounded);
        let after = model.range(behind).map(|(key, _)| *key).collect::<Vec<_>>();
        assert_eq!(count(table.range(behind, 99).expect("it reads")), after);
        let before = model.range(..key).map(|(key, _)| *key).collect::<Vec<_>>();
        assert_eq!(count(table.range(..key, 99).expect("it reads")), before);
    }
    let first = notes.keys().next().map(|name| &name[..]);
    let after = table.notes(first, 1).expect("it reads").pop().map(|(name, _)| name);
    assert_eq!(after.as_ref(), notes.keys().nth(1));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn key_table_matches_the_model(steps in proptest::collection::vec(step(), 1..30)) {
        run(async {
            play(None, &steps).await;
            let directory = directory();
            play(Some(directory.path()), &steps).await;
        });
    }
}

fn hashed_key(number: u64) -> Key {
    Key(*blake3::hash(&number.to_be_bytes()).as_bytes())
}

/// Rebuilds the table with an entry for each of `numbers`.
fn fill(table: &KeyTable, numbers: std::ops::Range<u64>) {
    let mut rebuild = table.rebuild().expect("it begins");
    let mut keys: Vec<_> = numbers.map(hashed_key).collect();
    keys.sort_unstable();
    keys.iter().for_each(|key| assert!(rebuild.push(*key, Bytes::from_static(b"value")).expect("it loads")));
    assert!(matches!(rebuild.push(keys[0], Bytes::new()), Err(StoreError::Io { .. })), "the keys ascend");
    assert!(rebuild.finish(&[]).expect("it is made"));
}

#[test]
fn generation_started_during_a_sweep_keeps_its_entries() {
    run(async {
        let directory = directory();
        let store = super::open(directory.path());
        let table = store.key_table();
        for round in 0..300 {
            fill(&table, round * 10..(round + 1) * 10);
            assert_eq!(table.range(.., usize::MAX).expect("it reads").len(), 10);
        }
        store.close().await.expect("it closes");
    });
}

#[test]
fn oversized_changes_are_refused_and_old_generations_are_swept() {
    run(async {
        let directory = directory();
        let store = super::open(directory.path());
        let table = store.key_table();
        fill(&table, 0..3000);
        fill(&table, 3000..7000);
        let in_index =
            || store.with_index(|table| table.index().range(&[7], &[8], usize::MAX)).expect("it reads").len();
        until("the sweep", || in_index() == 4000).await;
        assert_eq!(table.entries().expect("it reads"), 4000);
        assert_eq!(table.get(&hashed_key(1)).expect("it reads"), None);
        let generation = table.generation().expect("it reads").expect("it was made");
        let value = Bytes::from(vec![0; MAX_TABLE_VALUE_BYTES + 1]);
        let many = (0..=MAX_TABLE_CHANGES as u64).map(|number| (hashed_key(number), TableEdit::Remove)).collect();
        let note = (Bytes::from_static(b"note"), Some(Bytes::from(vec![0; MAX_NOTE_BYTES + 1])));
        let change = TableChange { generation, ..TableChange::default() };
        for bad in [
            TableChange { entries: vec![(hashed_key(1), TableEdit::Set(value))], ..change.clone() },
            TableChange { entries: many, ..change.clone() },
            TableChange { notes: vec![note], ..change },
        ] {
            assert!(matches!(table.apply(&bad), Err(StoreError::Io { .. })), "{bad:?}");
            assert!(matches!(table.commit(bad).await, Err(StoreError::Io { .. })));
        }
        assert_eq!(table.entries().expect("it reads"), 4000);
        store.close().await.expect("it closes");
    });
}

#[test]
fn a_key_table_that_lost_an_entry_is_lost_as_a_whole() {
    run(async {
        let directory = directory();
        let store = super::open(directory.path());
        let mut rebuild = store.key_table().rebuild().expect("it begins");
        assert!(rebuild.push(key(0), Bytes::from_static(b"value")).expect("it loads"));
        assert!(rebuild.push(key(1), Bytes::from_static(b"value")).expect("it loads"));
        assert!(rebuild.finish(&[]).expect("it is made"));
        store.put(chunk(1, 100)).await.expect("enough space");
        // The deletion mimics a kill after a failed sync.
        let found = store.with_index(|table| table.index().range(&[7], &[8], 1)).expect("it reads");
        store.with_index(|table| table.index().apply(vec![(found[0].0.to_vec(), None)])).expect("it writes");
        store.close().await.expect("it closes");
        super::mark_unclean(directory.path());
        let store = super::open(directory.path());
        assert_eq!(store.key_table().generation().expect("it reads"), None);
        assert!(store.lookup(&chunk(1, 100).cid().hash).expect("it reads").is_some());
        assert!(!directory.path().join("index.aside").exists(), "the index itself is sound");
        store.close().await.expect("it closes");
    });
}

#[test]
fn present_is_correct_for_dense_and_sparse_keys() {
    run(async {
        let store = Store::in_memory(1 << 30);
        let keys = |numbers: std::ops::Range<u64>| numbers.map(|number| Key::from(&chunk(number, 20).cid().hash));
        for number in 0..500 {
            store.put(chunk(number, 20)).await.expect("enough space");
        }
        // The cases are: all stored keys, a sparse subset, a mix, one key, only missing keys, and no keys.
        for (every, numbers) in [(1, 0..500), (40, 0..500), (3, 250..2000), (1, 499..500), (1, 500..700), (1, 0..0)] {
            let mut asked: Vec<_> = keys(numbers).step_by(every).collect();
            asked.sort_unstable();
            let stored: std::collections::BTreeSet<_> = keys(0..500).collect();
            let expected: Vec<_> = asked.iter().map(|key| stored.contains(key)).collect();
            assert_eq!(store.present(&asked).expect("it reads"), expected, "every {every}");
        }
    });
}
