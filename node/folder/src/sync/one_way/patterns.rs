//! Saves a one-way folder's memory of its patterns, in the data directory: nothing is written into such a folder.

use std::{
    fs, io, mem,
    path::{Path, PathBuf},
};

use p2p_node_content::scanner::{FolderFilter, HoldCause, PatternMemory, SYNCTHING_FILE};
use p2p_node_fs::Receipt;
use p2p_node_store::{LocalStateFile, RecordPurpose, Store, StoredFormats};

use super::{OneWayRounds, round::RoundOrder};
use crate::sync::{
    Result, SyncDecision, SyncDeps, WithheldEntries,
    changes::ChangedPaths,
    record::{SyncRecord, unplaced_patterns},
    worker::FolderWorker,
};

const PURPOSE: RecordPurpose =
    RecordPurpose { what: "what a folder leaves out", loss: "may send files that it left out" };
/// By the hash of the path, and again by that of the name, for a folder that is moved. It outlasts a stop, as the
/// folder's given patterns do.
const FILES: LocalStateFile<PatternMemory> = LocalStateFile::json("left-out", PURPOSE);
pub(crate) const FORMATS: StoredFormats = &[&FILES];

/// The files of one folder. A two-way folder has them as a copy. Every method blocks.
#[derive(Debug)]
pub(in crate::sync) struct PatternMemoryFile {
    /// The first that exists counts. A node that lives in memory has none.
    paths: Vec<PathBuf>,
    store: Store,
    /// Whether the folder is new and has no patterns, and this machine has written its name before.
    may_have_moved: bool,
}

impl PatternMemoryFile {
    pub(in crate::sync) fn of(deps: &SyncDeps, record: &SyncRecord) -> Self {
        let keys = [blake3::hash(record.path().as_os_str().as_encoded_bytes()), blake3::hash(record.name.as_bytes())];
        let path_of = |key: &blake3::Hash| Some(deps.ingest.data_dir()?.join(FILES.name).join(&key.to_hex()[..32]));
        let is_bare = !record.is_saved() && record.base.is_none() && record.options.exclude.is_empty();
        let may_have_moved = is_bare && deps.fs.named(&record.name).timeline_by(&deps.fs.local()).is_some();
        Self { paths: keys.iter().filter_map(path_of).collect(), store: deps.store.clone(), may_have_moved }
    }

    /// Fails if the file is damaged, because the folder could then expose files that must not leave it.
    pub(in crate::sync) fn load(&self) -> io::Result<PatternMemory> {
        let failed = |_| io::Error::other("the record of what it leaves out is unreadable");
        for path in &self.paths {
            if let Some(memory) = FILES.load(path, self.store.unreadable()).map_err(failed)? {
                return Ok(memory);
            }
        }
        let mut memory = PatternMemory::default();
        if self.may_have_moved {
            for text in unplaced_patterns(&self.store).map_err(io::Error::other)? {
                memory.hold(&[], text, HoldCause::Moved);
            }
        }
        Ok(memory)
    }

    /// Reads the patterns of the folder at `top`, unless some are remembered.
    pub(in crate::sync) fn learn(&self, top: &Path, given: &[String]) -> io::Result<()> {
        if self.load()?.is_empty() { self.save(&FolderFilter::learn(top, given)) } else { Ok(()) }
    }

    pub(in crate::sync) fn save(&self, memory: &PatternMemory) -> io::Result<()> {
        for path in &self.paths {
            if !memory.is_empty() || path.try_exists()? {
                path.parent().map(fs::create_dir_all).transpose()?;
                FILES.save(path, memory, self.store.unreadable())?;
            }
        }
        Ok(())
    }
}

impl FolderWorker<OneWayRounds> {
    /// Gives the filter its memory, once for each worker.
    pub(super) async fn recall_patterns(&mut self) -> Result<()> {
        if self.direction.has_patterns {
            return Ok(());
        }
        let file = PatternMemoryFile::of(&self.deps, &self.record);
        let is_new = !self.record.is_saved();
        let syncthing_file = self.record.path().join(SYNCTHING_FILE);
        let loading = tokio::task::spawn_blocking(move || {
            let mut memory = file.load()?;
            if is_new && p2p_node_platform::link_status(&syncthing_file).is_ok() {
                memory.begin_folder();
            }
            if is_new {
                file.save(&memory)?;
            }
            Ok::<_, io::Error>(memory)
        });
        self.inbox.filter.set_memory(loading.await.map_err(io::Error::from)??);
        self.direction.has_patterns = true;
        Ok(())
    }

    /// Makes the changes of the memory durable.
    pub(super) async fn save_patterns(&mut self) -> Result<()> {
        let filter = self.inbox.filter.clone();
        let file = PatternMemoryFile::of(&self.deps, &self.record);
        let unsaved = self.direction.unsaved_patterns.clone();
        let saving = tokio::task::spawn_blocking(move || {
            // The lock keeps the save of a round that was ended from coming after the next.
            let unsaved = &mut *p2p_node_util::lock(&unsaved);
            *unsaved = filter.take_changed_memory().or(unsaved.take());
            unsaved.as_ref().map(|memory| file.save(memory)).transpose()?;
            *unsaved = None;
            Ok::<_, io::Error>(())
        });
        Ok(saving.await.map_err(io::Error::from)??)
    }

    /// Finds what held patterns hide, after a walk of the `changed` parts that could not enter the `unlisted` ones.
    pub(super) fn settle_patterns(&mut self, changed: &ChangedPaths, unlisted: &[Vec<String>]) {
        let filter = &self.inbox.filter;
        self.direction.must_walk_again = if changed.is_everything() {
            self.direction.withheld = WithheldEntries::of(&filter.withheld());
            filter.end_whole_scan(unlisted)
        } else {
            filter.needs_whole_scan()
        };
    }

    /// Walks the whole folder after a round that has begun or ended a hold, so that its state has the right question.
    /// Returns the last version, which may be the round's own `receipt`.
    pub(super) async fn walk_for_patterns(
        &mut self,
        mut receipt: Option<Receipt>,
        is_command: bool,
    ) -> Result<Option<Receipt>> {
        // The first walk may end a hold, which leaves the filter with the second.
        for _ in 0..2 {
            if mem::take(&mut self.direction.must_walk_again) {
                // A command postpones no busy file, and its answer was for the round before.
                let decision = is_command.then_some(SyncDecision::Scan);
                let order = RoundOrder { changed: ChangedPaths::everything(), decision, ..RoundOrder::default() };
                receipt = self.round(order).await?.or(receipt);
            }
        }
        if self.direction.must_walk_again {
            self.inbox.report([Vec::new()]);
        }
        Ok(receipt)
    }
}
