//! Cuts the power at every step of a random workload. Acknowledged data must be intact, removed data must stay removed,
//! and the index must not need a rebuild.
//!
//! `P2P_TEST_SEED=7 cargo test --workspace --lib tests::power::` runs one seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use bytes::Bytes;
use futures::FutureExt as _;
use p2p_protocol::{Chunk, Key};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::oneshot;

use super::{
    super::*,
    SMALL, all_chunks, chunk,
    disk::{InjectedFault, Survives, TestDisk, TestDiskState},
};
use crate::writer;

const TUNING: StoreTuning = StoreTuning { segment_bytes: 6 * 1024, min_dead_bytes: 1000, ..SMALL };
const ROOT: &str = "/store";
const NAMES: u8 = 16;
/// The store's capacity in bytes. It is too small for all chunks, so that some puts are refused.
const CAPACITY: u64 = 14 * 1024;
const STEPS: usize = 30;

/// Polls `future` once. A store without threads never waits.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("it does not wait")
}

/// Returns the test chunk `name`. The chunks are cached, because every check compares all of them.
fn named(name: u8) -> Chunk {
    static CHUNKS: [OnceLock<Chunk>; 256] = [const { OnceLock::new() }; 256];
    let make = if name.is_multiple_of(2) { chunk } else { super::compressed_chunk };
    CHUNKS[usize::from(name)].get_or_init(|| make(u64::from(name), usize::from(name) * 397 % 2100)).clone()
}

fn reopen(disk: &TestDisk) -> Result<Store, StoreError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    open(&disk, Path::new(ROOT))
}

/// Opens a store without threads.
pub(super) fn open(disk: &Arc<dyn Disk>, root: &Path) -> Result<Store, StoreError> {
    let writer = writer::open(disk, root, Some(CAPACITY), TUNING)?;
    let shared = Arc::clone(&writer.shared);
    Ok(Store {
        inner: Arc::new(StoreInner {
            shared,
            writer: WriterAccess::Inline(Box::new(Mutex::new(Some(writer))), Default::default()),
        }),
    })
}

pub(super) fn writer(store: &Store) -> MutexGuard<'_, Option<StoreWriter>> {
    match &store.inner.writer {
        WriterAccess::Inline(writer, _) => writer.lock().expect("lock is not poisoned"),
        WriterAccess::Thread { .. } => panic!("opened without threads"),
    }
}

/// Commits `requests` as one batch, as the writer thread does, and returns the replies.
pub(super) fn batch(store: &Store, requests: Vec<WriteRequest>) -> Vec<WriteResult> {
    let (operations, answers): (Vec<_>, Vec<_>) = requests
        .into_iter()
        .map(|request| {
            let (reply, answer) = oneshot::channel();
            (WriteOp { request, reply, permit: None }, answer)
        })
        .unzip();
    writer(store).as_mut().expect("it is open").commit(operations);
    answers.into_iter().map(|answer| answer.blocking_recv().expect("all are answered")).collect()
}

/// Compacts every eligible segment.
pub(super) fn compact(store: &Store, disk: &Arc<dyn Disk>, root: &Path) -> Result<(), StoreError> {
    let mut stuck = BTreeSet::new();
    loop {
        let choose =
            |open: &mut writer::StoreWriter| open.next_to_compact(&stuck).or_else(|| open.next_to_tidy(&stuck));
        let job = choose(writer(store).as_mut().expect("it is open"));
        let Some((number, sealed)) = job else { return Ok(()) };
        let handle = store.clone();
        let submit = move |request| match request {
            WriteRequest::Retire(number) => writer(&handle).as_mut().expect("it is open").retire(number).map(drop),
            request => batch(&handle, vec![request]).remove(0).map(drop),
        };
        let (_running, stop) = std::sync::mpsc::channel();
        let compaction = Compactor {
            shared: Arc::clone(&store.inner.shared),
            disk: Arc::clone(disk),
            directory: root.join("segments"),
            submit: Box::new(submit),
            stop: Mutex::new(stop),
        };
        if !compaction.compact(number, sealed)? {
            stuck.insert(number);
        }
    }
}

/// Performs the maintenance of an idle store's periodic disk check: seals a wasteful segment, compacts, and trims the
/// index's log.
fn reclaim(store: &Store, disk: &Arc<dyn Disk>) -> Result<(), StoreError> {
    let mut locked = writer(store);
    let open = locked.as_mut().expect("it is open");
    let sealed = open.seal_if_wasteful();
    open.recover_index()?;
    drop(locked);
    sealed?;
    compact(store, disk, Path::new(ROOT))?;
    // Poll twice, because a trim starts only if there have been few changes since the previous poll.
    for _ in 0..2 {
        if writer(store).as_ref().expect("it is open").poll_index_trim() {
            while store.with_index(|table| table.backend().trim())? {}
        }
    }
    Ok(())
}

/// Returns a record key. Odd names get the publication prefix, to cover `CompactLocations`.
fn value_key(name: u8) -> Bytes {
    if name.is_multiple_of(2) {
        vec![name].into()
    } else {
        [PUBLICATION_PREFIX, &[name; 16], &[0; 7], &[name]].concat().into()
    }
}

#[derive(Clone, Debug)]
pub(super) enum WorkloadOp {
    Put(u8),
    Remove(u8),
    Value(u8, u8),
    Unset(u8),
}

impl WorkloadOp {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        let name = rng.random_range(0..NAMES);
        match rng.random_range(0..9) {
            0..5 => Self::Put(name),
            5..8 => Self::Remove(name),
            _ if rng.random_bool(0.3) => Self::Unset(name % 4),
            _ => Self::Value(name % 4, rng.random()),
        }
    }

    pub(super) fn request(&self) -> WriteRequest {
        let hash = |name: &u8| named(*name).cid().hash;
        match self {
            Self::Put(name) if name % 3 == 1 => {
                WriteRequest::PutWith(named(*name).packed(), crate::TableChange::default(), crate::PutTarget::Copies)
            }
            Self::Put(name) => WriteRequest::Put(named(*name)),
            Self::Remove(name) => WriteRequest::Remove(vec![hash(name)]),
            Self::Value(name, value) if value % 2 == 1 => {
                WriteRequest::LoggedValues(vec![(value_key(*name), Some(vec![*value; 40].into()))])
            }
            Self::Value(name, value) => WriteRequest::Values(vec![(value_key(*name), Some(vec![*value; 40].into()))]),
            Self::Unset(name) => WriteRequest::Values(vec![(value_key(*name), None)]),
        }
    }

    /// Returns whether chunk `name` is stored after this operation, given whether it was before.
    fn after(&self, name: u8, stored: bool) -> bool {
        match self {
            Self::Put(put) if *put == name => true,
            Self::Remove(removed) if *removed == name => false,
            _ => stored,
        }
    }
}

/// Acknowledged state and pending operations.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpectedStore {
    chunks: BTreeSet<u8>,
    values: BTreeMap<u8, u8>,
    pub(super) pending: Vec<WorkloadOp>,
    /// Whether the index is durable, so that a power cut must not cause a rebuild.
    index_durable: bool,
}

impl ExpectedStore {
    /// Returns the allowed presence states of chunk `name`. Any subset of the pending operations may be applied.
    fn allowed(&self, name: u8) -> BTreeSet<bool> {
        let mut states = BTreeSet::from([self.chunks.contains(&name)]);
        for step in &self.pending {
            let more: Vec<_> = states.iter().map(|stored| step.after(name, *stored)).collect();
            states.extend(more);
        }
        states
    }

    pub(super) fn check(&self, store: &Store, what: &str) {
        let mut found: BTreeMap<Key, ChunkRef> =
            all_chunks(store).into_iter().map(|entry| (entry.key(), entry)).collect();
        for name in 0..NAMES {
            let chunk = named(name);
            let entry = found.remove(&Key::from(&chunk.cid().hash));
            let allowed = self.allowed(name);
            assert!(allowed.contains(&entry.is_some()), "{what}: chunk {name} is {entry:?}, allowed {allowed:?}");
            let read = block_on(store.get(&chunk.cid().hash)).expect("it reads");
            assert_eq!(read, entry.map(|_| chunk), "{what}: chunk {name} is intact");
        }
        assert!(found.is_empty(), "{what}: {found:?}");
        let values: BTreeMap<Bytes, Bytes> =
            store.records(b"", None, usize::MAX).expect("it reads").into_iter().collect();
        for name in 0..4 {
            let mut allowed: Vec<Option<u8>> = vec![self.values.get(&name).copied()];
            let pending = self.pending.iter();
            allowed.extend(pending.filter_map(|step| match step {
                WorkloadOp::Value(key, value) if *key == name => Some(Some(*value)),
                WorkloadOp::Unset(key) if *key == name => Some(None),
                _ => None,
            }));
            let value = values.get(&value_key(name)).map(|value| value[0]);
            assert!(allowed.contains(&value), "{what}: value {name} is {value:?}, not one of {allowed:?}");
        }
        assert_eq!(store.damaged(None, 9).expect("it reads"), [], "{what}: nothing is damaged");
        let mut writer = writer(store);
        let segments = writer.as_mut().expect("it is open").log.segments().expect("on a disk").all();
        assert!(segments.iter().all(|(_, salt, _)| salt.is_some()), "{what}: every header is whole: {segments:?}");
    }
}

impl ExpectedStore {
    /// Updates the expected state from the replies to `steps`.
    pub(super) fn record_replies(&mut self, store: &Store, steps: &[WorkloadOp], answers: &[WriteResult]) {
        // A failed operation may still take effect after a kill, until another is acknowledged.
        if answers.iter().any(Result::is_ok) {
            self.pending.clear();
        }
        let done: Vec<&WorkloadOp> =
            steps.iter().zip(answers).filter(|(_, answer)| answer.is_ok()).map(|(step, _)| step).collect();
        let found: BTreeSet<_> = all_chunks(store).into_iter().map(|entry| entry.cid).collect();
        for name in 0..NAMES {
            let before = self.chunks.remove(&name);
            let after = done.iter().fold(before, |stored, step| step.after(name, stored));
            let stored = found.contains(named(name).cid());
            assert_eq!(stored, after, "chunk {name}");
            if stored {
                self.chunks.insert(name);
            }
        }
        for step in done {
            match step {
                WorkloadOp::Value(key, value) => drop(self.values.insert(*key, *value)),
                WorkloadOp::Unset(key) => drop(self.values.remove(key)),
                WorkloadOp::Put(_) | WorkloadOp::Remove(_) => {}
            }
        }
    }

    /// Resets the expected state to the store's contents.
    fn adopt(&mut self, store: &Store) {
        let found: BTreeSet<_> = all_chunks(store).into_iter().map(|entry| entry.cid).collect();
        self.chunks = (0..NAMES).filter(|name| found.contains(named(*name).cid())).collect();
        let values = store.records(b"", None, usize::MAX).expect("it reads").into_iter();
        self.values = values.map(|(key, value)| (key[key.len() - 1], value[0])).collect();
        self.pending.clear();
    }
}

fn without_index(disk: &TestDisk) -> TestDisk {
    let disk = TestDisk::killed(&disk.state());
    disk.remove_directory(&Path::new(ROOT).join("index")).expect("it is removed");
    disk
}

/// Checks recovery from power cuts at `state`.
fn check_cuts(state: &TestDiskState, expected: &ExpectedStore, rng: &mut StdRng, what: &str) {
    for survives in [Survives::Nothing, Survives::Some] {
        let what = format!("{what}, {survives:?} left");
        let disk = state.power_cut(survives, rng);
        let (image, seen) = (TestDisk::killed(&disk.state()), Arc::new(Mutex::new(Vec::new())));
        if rng.random_bool(0.1) {
            let seen = Arc::clone(&seen);
            disk.watch(move |state| seen.lock().expect("lock is not poisoned").push(state.clone()));
        }
        let before = disk.index_node(Path::new(ROOT));
        let store = reopen(&disk).unwrap_or_else(|error| panic!("{what}: {error}"));
        expected.check(&store, &what);
        let rebuilt = before.is_none() || before != disk.index_node(Path::new(ROOT));
        assert!(!(expected.index_durable && rebuilt), "{what}: the index was rebuilt");
        drop(store);
        let store = reopen(&without_index(&image)).unwrap_or_else(|error| panic!("{what}, no index: {error}"));
        expected.check(&store, &format!("{what}, no index"));
        // A second power cut hits during recovery.
        let seen = seen.lock().expect("lock is not poisoned");
        if !seen.is_empty() {
            let disk = seen[rng.random_range(0..seen.len())].power_cut(Survives::Some, rng);
            let store = reopen(&disk).unwrap_or_else(|error| panic!("{what}, twice: {error}"));
            expected.check(&store, &format!("{what}, twice"));
        }
    }
}

/// Checks that chunks acknowledged after a kill, which keeps the cache, survive a later power cut.
fn check_kill(state: &TestDiskState, expected: &ExpectedStore, rng: &mut StdRng, what: &str) {
    let disk = TestDisk::killed(state);
    let store = reopen(&disk).unwrap_or_else(|error| panic!("{what}, killed: {error}"));
    expected.check(&store, &format!("{what}, killed"));
    let stored: Vec<u8> =
        (0..NAMES).filter(|name| store.lookup(&named(*name).cid().hash).expect("it reads").is_some()).collect();
    for name in &stored {
        assert_eq!(block_on(store.put(named(*name))).expect("it is here"), PutOutcome::Existing);
    }
    let cut = disk.state().power_cut(Survives::Nothing, rng);
    for disk in [without_index(&cut), cut] {
        let store = reopen(&disk).unwrap_or_else(|error| panic!("{what}, killed and cut: {error}"));
        for name in &stored {
            let found = block_on(store.get(&named(*name).cid().hash)).expect("it reads");
            assert_eq!(found, Some(named(*name)), "{what}: chunk {name} was known after a kill, and lost by a cut");
        }
    }
}

/// Runs random operations, optionally with faults, and checks crash recovery at every disk step.
fn run_workload(seed: u64, faults: bool) {
    let mut rng = StdRng::seed_from_u64(seed);
    let disk = TestDisk::new();
    let expected = Arc::new(Mutex::new(ExpectedStore::default()));
    let now = || expected.lock().expect("lock is not poisoned");
    {
        let expected = Arc::clone(&expected);
        let mut rng = StdRng::seed_from_u64(seed ^ 1);
        let mut step = 0;
        disk.watch(move |state| {
            step += 1;
            let expected = expected.lock().expect("lock is not poisoned").clone();
            let what = format!("P2P_TEST_SEED={seed}, faults {faults}, step {step}");
            check_cuts(state, &expected, &mut rng, &what);
            check_kill(state, &expected, &mut rng, &what);
        });
    }
    let mut store = reopen(&disk).expect("it opens");
    now().index_durable = true;
    for _ in 0..STEPS {
        if faults && rng.random_bool(0.3) {
            let fault = [InjectedFault::Sync, InjectedFault::Write, InjectedFault::IndexSync][rng.random_range(0..3)];
            disk.fail(fault, rng.random_range(0..2));
            now().index_durable &= fault != InjectedFault::IndexSync;
        }
        match rng.random_range(0..16) {
            14.. => {
                let reclaimed = reclaim(&store, &(Arc::new(disk.clone()) as Arc<dyn Disk>));
                assert!(faults || reclaimed.is_ok(), "{reclaimed:?}");
            }
            // A scrub pass overwrites removed chunks.
            12..14 => {
                let mut position = None;
                loop {
                    let step = block_on(store.scrub_step(position, 700));
                    let Ok(step) = step.map_err(|error| assert!(faults, "{error}")) else { break };
                    position = step.next;
                    if position.is_none() {
                        break;
                    }
                }
            }
            0 => drop(
                compact(&store, &(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT))
                    .map_err(|error| assert!(faults, "{error}")),
            ),
            kind @ 1..4 => {
                if kind > 1 {
                    block_on(store.close()).expect("it closes");
                }
                drop(store);
                if kind == 3 {
                    now().index_durable = false;
                    disk.remove_directory(&Path::new(ROOT).join("index")).expect("it is removed");
                }
                store = match reopen(&disk) {
                    Ok(store) => store,
                    Err(error) => {
                        assert!(faults, "{error}");
                        // An injected fault fires only once.
                        reopen(&disk).expect("it opens without a fault")
                    }
                };
                // Reopening settles the outcome of failed operations.
                let seen = now().clone();
                seen.check(&store, &format!("P2P_TEST_SEED={seed}, faults {faults}, opened"));
                now().adopt(&store);
            }
            _ => {
                let steps: Vec<WorkloadOp> =
                    (0..rng.random_range(1..6)).map(|_| WorkloadOp::random(&mut rng)).collect();
                now().pending.extend_from_slice(&steps);
                let answers = batch(&store, steps.iter().map(WorkloadOp::request).collect());
                let refused = |answer: &WriteResult| matches!(answer, Err(StoreError::NoSpace { .. }));
                assert!(faults || answers.iter().all(|answer| answer.is_ok() || refused(answer)), "{answers:?}");
                now().record_replies(&store, &steps, &answers);
                // A rebuilt index is synced before any acknowledgement, so success means that it is durable.
                now().index_durable = disk.state().faultless() && answers.iter().all(Result::is_ok);
            }
        }
        let seen = now().clone();
        seen.check(&store, &format!("P2P_TEST_SEED={seed}, faults {faults}"));
    }
}

pub(super) fn seeds() -> Vec<u64> {
    match std::env::var("P2P_TEST_SEED").ok().and_then(|text| text.parse().ok()) {
        Some(seed) => vec![seed],
        None => (1..=4).collect(),
    }
}

#[test]
fn a_power_cut_at_any_step_loses_nothing_that_was_acknowledged() {
    seeds().into_iter().for_each(|seed| run_workload(seed, false));
}

#[test]
fn failed_sync_or_write_is_never_acknowledged() {
    seeds().into_iter().for_each(|seed| run_workload(seed, true));
}

#[test]
fn compacted_segment_does_not_resurrect_deleted_chunks() {
    let disk = TestDisk::new();
    let store = reopen(&disk).expect("it opens");
    let put = |seed: u64| {
        let chunk = chunk(seed, 1000);
        (chunk.cid().hash, WriteRequest::Put(chunk))
    };
    // The first segment holds chunks. The second holds their deletions and filler, which is removed too.
    let (gone, puts): (Vec<_>, Vec<_>) = (0..5).map(put).unzip();
    batch(&store, puts);
    batch(&store, vec![put(10).1]);
    batch(&store, vec![WriteRequest::Remove(gone.clone())]);
    batch(&store, vec![put(11).1, put(12).1, put(13).1]);
    batch(&store, vec![put(20).1]);
    batch(&store, vec![WriteRequest::Remove((10..14).map(|seed| put(seed).0).collect())]);
    compact(&store, &(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it compacts");
    let segments = disk.list(&Path::new(ROOT).join("segments")).expect("it is there");
    assert!(!segments.iter().any(|name| name == "00000001.seg" || name == "00000002.seg"), "{segments:?}");
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..100 {
        let store = reopen(&without_index(&disk.state().power_cut(Survives::Some, &mut rng))).expect("it opens");
        for hash in &gone {
            assert_eq!(store.lookup(hash).expect("it reads"), None, "it was removed, and compacted away");
        }
    }
}

#[test]
fn deferred_put_is_durable_with_the_next_request_or_counted_as_discarded() {
    let record = || WriteRequest::LoggedValues(vec![(value_key(0), Some(vec![1; 40].into()))]);
    let survives_cut = |disk: &TestDisk, chunk: &Chunk| {
        let store = reopen(&disk.state().power_cut(Survives::Nothing, &mut StdRng::seed_from_u64(1))).unwrap();
        block_on(store.get(&chunk.cid().hash)).unwrap().is_some()
    };
    let staged = chunk(1, 1000);
    let followers: [(_, &dyn Fn() -> WriteRequest, _); 6] = [
        ("a record", &record, None),
        ("the same chunk", &|| WriteRequest::Put(staged.clone()), None),
        ("a new segment", &|| WriteRequest::Put(chunk(2, 5500)), None),
        ("a full disk", &record, Some(InjectedFault::Write)),
        ("a failed sync", &record, Some(InjectedFault::Sync)),
        ("a failed sync without records", &|| WriteRequest::Flush, Some(InjectedFault::Sync)),
    ];
    for (what, follower, fault) in followers {
        let disk = TestDisk::new();
        let store = reopen(&disk).unwrap();
        let put = WriteRequest::PutWith(staged.packed(), crate::TableChange::default(), crate::PutTarget::Outbox);
        batch(&store, vec![put]).remove(0).unwrap();
        assert!(store.lookup(&staged.cid().hash).unwrap().is_some() && !survives_cut(&disk, &staged), "{what}");
        fault.into_iter().for_each(|fault| disk.fail(fault, 0));
        assert_eq!(batch(&store, vec![follower()]).remove(0).is_ok(), fault.is_none(), "{what}");
        batch(&store, vec![record()]).remove(0).unwrap();
        let is_kept = !matches!(fault, Some(InjectedFault::Sync));
        assert_eq!(store.check_discards(0).is_ok(), is_kept, "{what}");
        // A discarded chunk may return, but must then be durable.
        let is_stored = block_on(store.get(&staged.cid().hash)).unwrap().is_some();
        assert!(is_stored || !is_kept, "{what}");
        assert_eq!(survives_cut(&disk, &staged), is_stored, "{what}");
    }
}

#[test]
fn rolled_back_append_does_not_reappear() {
    let disk = TestDisk::new();
    let store = reopen(&disk).expect("it opens");
    let hashes: Vec<_> = (1..3).map(|name| named(name).cid().hash).collect();
    for name in 1..3 {
        block_on(store.put(named(name))).expect("enough space");
    }
    // Only the first of two deletions reaches the file, so both are rolled back.
    disk.fail(InjectedFault::Write, 0);
    assert!(matches!(block_on(store.remove(hashes.clone())), Err(StoreError::NoSpace { .. })));
    assert_eq!(block_on(store.put(named(1))).expect("it is here"), PutOutcome::Existing);
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..100 {
        let store = reopen(&disk.state().power_cut(Survives::Some, &mut rng)).expect("it opens");
        assert!(store.lookup(&hashes[0]).expect("it reads").is_some(), "it was acknowledged after the deletion failed");
    }
}

#[test]
fn segment_is_deleted_only_after_the_durable_index_has_passed_it() {
    let disk = TestDisk::new();
    let store = reopen(&disk).expect("it opens");
    let gone: Vec<_> = (0..5).map(|seed| chunk(seed, 1000)).collect();
    batch(&store, gone.iter().map(|chunk| WriteRequest::Put(chunk.clone())).collect());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let states = Arc::clone(&seen);
    disk.watch(move |state| states.lock().expect("lock is not poisoned").push(state.clone()));
    // The deletions land in the next segment while the index briefly still points into the first.
    let hashes = gone.iter().map(|chunk| chunk.cid().hash).collect();
    batch(&store, vec![WriteRequest::Remove(hashes), WriteRequest::Put(chunk(9, 1500))]);
    let states = std::mem::take(&mut *seen.lock().expect("lock is not poisoned"));
    assert!(states.len() > 5, "{}", states.len());
    for state in states {
        let disk = TestDisk::killed(&state);
        let store = reopen(&disk).expect("it opens");
        compact(&store, &(Arc::new(disk.clone()) as Arc<dyn Disk>), Path::new(ROOT)).expect("it compacts");
        let disk = disk.state().power_cut(Survives::Nothing, &mut StdRng::seed_from_u64(1));
        let before = disk.index_node(Path::new(ROOT));
        let store = reopen(&disk).expect("it opens");
        assert_eq!(disk.index_node(Path::new(ROOT)), before, "the index was rebuilt");
        assert_eq!(store.damaged(None, 9).expect("it reads"), [], "what was removed is not damaged");
    }
}
