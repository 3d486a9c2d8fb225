//! Stores a folder's held patterns in the data directory. These are exclude patterns that the folder no longer has, but
//! that still apply (`SPEC.md`, "Remembered patterns").
//!
//! Nothing is ever written into a one-way folder, so this file is the only place that has its held patterns. For a
//! two-way folder, it is a second copy.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use p2p_node_content::scanner::{FolderFilter, PatternMemory};
use p2p_node_platform::if_found;
use p2p_node_store::{LocalStateFile, RecordPurpose, Store, StoredFormats};

use super::{SyncDeps, record::SyncRecord, short_hex};

pub(super) const PURPOSE: RecordPurpose =
    RecordPurpose { what: "a folder's exclusions", loss: "may send files that were excluded" };
const FILES: LocalStateFile<PatternMemory> = LocalStateFile::json("left-out", PURPOSE);
pub(crate) const FORMATS: StoredFormats = &[&FILES];

/// The file with one folder's held patterns. Every method blocks.
#[derive(Debug)]
pub(crate) struct PatternMemoryFile {
    /// `None` on an in-memory node.
    path: Option<PathBuf>,
    store: Store,
}

impl PatternMemoryFile {
    pub(super) fn named(deps: &SyncDeps, name: &str) -> Self {
        Self { path: deps.ingest.data_dir().map(|top| top.join(FILES.name).join(name)), store: deps.store.clone() }
    }

    /// Returns the file of a folder that is being synced.
    pub(super) fn of(deps: &SyncDeps, record: &SyncRecord) -> Self {
        Self::at(deps, &record.path())
    }

    /// Returns the file of the folder that is being synced at `top`.
    pub(super) fn at(deps: &SyncDeps, top: &Path) -> Self {
        Self::named(deps, &short_hex(top.as_os_str().as_encoded_bytes()))
    }

    /// Loads the patterns. Fails if the file is damaged, because the folder could otherwise send files that must stay
    /// on this machine.
    pub(super) fn load(&self) -> io::Result<Option<PatternMemory>> {
        let Some(path) = &self.path else { return Ok(None) };
        let loaded = FILES.load(path, self.store.unreadable());
        loaded.map_err(|_| io::Error::other("the record of its exclusions is unreadable"))
    }

    /// Reads the patterns of the folder at `top` and saves them, unless the file already has some.
    pub(super) fn learn(&self, top: &Path, given: &[String]) -> io::Result<()> {
        if self.load()?.unwrap_or_default().is_empty() { self.save(&FolderFilter::learn(top, given)) } else { Ok(()) }
    }

    pub(super) fn save(&self, memory: &PatternMemory) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        if !memory.is_empty() || path.try_exists()? {
            path.parent().map(fs::create_dir_all).transpose()?;
            FILES.save(path, memory, self.store.unreadable())?;
        }
        Ok(())
    }

    /// Copies the file, if it exists, without decoding it. A damaged file thus stays damaged, and still stops the
    /// folder that later inherits it.
    pub(super) fn copy_to(&self, target: &Self) -> io::Result<()> {
        let (Some(from), Some(to)) = (&self.path, &target.path) else { return Ok(()) };
        let Some(bytes) = if_found(fs::read(from))? else { return Ok(()) };
        p2p_node_store::replace_private_file(to, &bytes)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        if_found(self.path.as_ref().map_or(Ok(()), fs::remove_file)).map(drop)
    }
}
