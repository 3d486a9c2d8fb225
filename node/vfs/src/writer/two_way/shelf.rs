//! Swaps the entries of a large two-way state out to a scratch file (the *shelf*) while they are unused.
//!
//! The file is anonymous, and disappears when the process exits. It contains the names of encrypted files, so it is
//! encrypted with a key that exists only in memory. If it cannot be written, the entries stay in memory.
//!
//! A full scan of the folder uses every entry, so the whole state is in memory during the scan.

use std::{
    collections::HashSet,
    fs::File,
    io,
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use p2p_node_platform::PositionedIo as _;
use p2p_node_util::worker::{NextRound, RoundOutcome, Worker, WorkerPlan};
use p2p_protocol::two_way::{EntryShelf, StateDirectory};

use super::MergedState;
use crate::writer::{
    Writer,
    volume::{Publisher, Volume, VolumeShared},
};

/// Minimum size of a state that is swapped out: about 2,500 files.
const MIN_BYTES: u64 = 256 << 10;
/// Interval between passes. A directory is swapped out at the second pass after its last use.
const PASS_INTERVAL: Duration = Duration::from_secs(15);
/// The scratch file is replaced once it is more than this many times as large as the state.
const MAX_GROWTH: u64 = 2;

/// A file to which directories are appended.
#[derive(derive_more::Debug)]
struct ShelfFile {
    file: File,
    #[debug(skip)]
    key: [u8; 32],
    end: AtomicU64,
    /// Set when a read fails.
    is_damaged: Arc<AtomicBool>,
}

impl ShelfFile {
    fn create(scratch: &Path, is_damaged: Arc<AtomicBool>) -> io::Result<Self> {
        std::fs::create_dir_all(scratch)?;
        Ok(Self { file: tempfile::tempfile_in(scratch)?, key: rand::random(), end: AtomicU64::new(0), is_damaged })
    }

    /// Encrypts or decrypts `bytes`. The key stream is derived from `hash`, so different plaintexts never share one.
    fn crypt(&self, bytes: &[u8], hash: &blake3::Hash) -> Vec<u8> {
        let mut stream = vec![0; bytes.len()];
        blake3::Hasher::new_keyed(&self.key).update(hash.as_bytes()).finalize_xof().fill(&mut stream);
        stream.iter_mut().zip(bytes).for_each(|(stream, byte)| *stream ^= byte);
        stream
    }
}

impl EntryShelf for ShelfFile {
    fn put(&self, bytes: &[u8], hash: &blake3::Hash) -> io::Result<u64> {
        let place = self.end.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.file.write_all_at(&self.crypt(bytes, hash), place).map(|()| place)
    }

    fn get(&self, place: u64, length: usize, hash: &blake3::Hash) -> Vec<u8> {
        let mut sealed = vec![0; length];
        let why = match self.file.read_exact_at(&mut sealed, place).map(|()| self.crypt(&sealed, hash)) {
            Ok(bytes) if blake3::hash(&bytes) == *hash => return bytes,
            Ok(_) => "its contents have changed".to_owned(),
            Err(why) => why.to_string(),
        };
        // As with failed swap memory, the reader cannot continue: without the entries, files would appear to be
        // deleted.
        self.is_damaged.store(true, Ordering::Relaxed);
        tracing::error!("a temporary file in the data directory cannot be read ({why}); check that disk");
        // This is not a bug, so unwind without running the panic hook.
        std::panic::resume_unwind(Box::new(why))
    }
}

/// The scratch file that holds a state's swapped-out entries, and whether the worker that writes it is running.
#[derive(Default, Debug)]
pub(crate) struct StateShelving {
    file: Option<Arc<ShelfFile>>,
    /// Set when a read fails. Shared with all scratch files of this state.
    is_damaged: Arc<AtomicBool>,
    has_worker: bool,
}

impl MergedState {
    /// Returns all distinct directories that this state holds in memory.
    fn directories(&self) -> Vec<Arc<StateDirectory>> {
        let states = [&self.layout.state, &self.drawn.layout.state];
        let all = states.into_iter().flat_map(|state| state.directories.values()).chain(self.blocks.directories());
        let mut seen = HashSet::new();
        all.filter(|directory| seen.insert(Arc::as_ptr(directory))).cloned().collect()
    }
}

fn packed_bytes<'a>(directories: impl IntoIterator<Item = &'a Arc<StateDirectory>>) -> u64 {
    directories.into_iter().map(|directory| directory.packed_bytes() as u64).sum()
}

impl Publisher {
    /// Discards the state if its scratch file is damaged, so that it is merged again from the versions, as after a
    /// start.
    pub(super) fn check_shelf(&mut self) {
        if self.shelving.is_damaged.load(Ordering::Relaxed) {
            self.shelving = StateShelving { has_worker: self.shelving.has_worker, ..StateShelving::default() };
            self.two_way = MergedState::default();
        }
    }

    /// Starts the worker that swaps the state out, once the state has become large.
    pub(super) fn shelve_if_large(&mut self, volume: &Volume) {
        if !self.shelving.has_worker && packed_bytes(self.two_way.layout.state.directories.values()) >= MIN_BYTES {
            self.shelving.has_worker = true;
            let plan = WorkerPlan { subject: Some(volume.name.clone()), ..WorkerPlan::new("shelving") };
            let shelver = StateShelver { writer: volume.writer.clone(), volume: volume.downgrade(), pass: 0 };
            volume.writer.deps.tasks.drive(plan, shelver);
        }
    }
}

/// The worker that swaps out one name's state. It holds only a weak reference, and stops when the volume is dropped.
struct StateShelver {
    writer: Writer,
    volume: Weak<VolumeShared>,
    pass: u64,
}

impl Worker for StateShelver {
    async fn round(&mut self) -> RoundOutcome {
        let Some(volume) = self.volume.upgrade() else { return Ok(NextRound::Never) };
        self.pass += 1;
        if let Err(error) = self.shelve(&volume).await {
            tracing::debug!(%error, "the state of a two-way name stays in memory");
        }
        Ok(NextRound::After(PASS_INTERVAL))
    }
}

impl StateShelver {
    async fn shelve(&self, volume: &VolumeShared) -> io::Result<()> {
        // Skip this pass if a commit is using the state.
        let Ok(mut publisher) = volume.publisher.try_lock() else { return Ok(()) };
        publisher.check_shelf();
        let directories = publisher.two_way.directories();
        let bytes = packed_bytes(&directories);
        let shelving = &mut publisher.shelving;
        if !self.writer.deps.store.can_spare(bytes) {
            return Ok(());
        }
        // Each directory keeps its old file open until it has moved to the new one.
        shelving.file.take_if(|file| file.end.load(Ordering::Relaxed) > MAX_GROWTH * bytes);
        if bytes == 0 {
            return Ok(());
        }
        let blocking = &self.writer.deps.blocking;
        let file = match &shelving.file {
            Some(file) => file.clone(),
            None => {
                let scratch = self.writer.deps.scratch.clone();
                let is_damaged = shelving.is_damaged.clone();
                let file =
                    blocking.run(move || ShelfFile::create(&scratch, is_damaged)).await.map_err(io::Error::other)??;
                shelving.file.insert(file.into()).clone()
            }
        };
        drop(publisher);
        let shelf: Arc<dyn EntryShelf> = file;
        let pass = self.pass;
        let shelve_all = move || directories.iter().try_for_each(|directory| directory.shelve(&shelf, pass));
        blocking.run(shelve_all).await.map_err(io::Error::other)?
    }
}
