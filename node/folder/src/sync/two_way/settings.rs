//! What a folder leaves out, and its network. They are noted in the folder itself, so that they outlast a stop, a move
//! and a new data directory (`SPEC.md`, "The record of a two-way folder").

use std::{io, path::Path};

use p2p_node_content::scanner::{PatternList, PatternMemory, TWO_WAY_DIRECTORY};
use p2p_node_fs::tree::TreePath;
use p2p_node_platform::Dir;
use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats};
use serde::{Deserialize, Serialize};

use super::pattern_files::AbsentPatterns;
use crate::sync::{SyncOptions, one_way::patterns::PatternMemoryFile};

const PURPOSE: RecordPurpose =
    RecordPurpose { what: "what a folder leaves out", loss: "may send files that it left out" };
const FILE: LocalStateFile<FolderSettings> = LocalStateFile::json("settings", PURPOSE);
pub(crate) const FORMATS: StoredFormats = &[&FILE];

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FolderSettings {
    /// The given patterns, without the folder's own path.
    pub(super) exclude: Vec<String>,
    pub(super) only: Vec<TreePath>,
    pub(super) patterns: Vec<AbsentPatterns>,
    #[serde(skip_serializing_if = "PatternMemory::is_empty")]
    pub(super) remembered: PatternMemory,
    /// The [mark](crate::sync::network_mark) of its network. Version 0.3 writes none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) network: Option<String>,
}

/// Returns the mark of a folder's network, if it has one that can be read. Blocks.
pub(in crate::sync) fn network_of(folder: &Path) -> Option<String> {
    FolderSettingsFile::recall(folder).ok()?.network
}

/// Every method blocks.
#[derive(Default, Debug)]
pub(super) struct FolderSettingsFile {
    pub(super) now: FolderSettings,
    saved: FolderSettings,
    /// Keeps the held patterns through the loss of the folder's record, as by `git clean -x`.
    pub(super) copy: Option<PatternMemoryFile>,
}

impl FolderSettingsFile {
    /// Fails if the file is damaged, because the folder could then expose files that must not leave it.
    pub(super) fn load(private: &Dir) -> io::Result<Self> {
        let saved = match FILE.load_in(private) {
            Err(why) if why.kind() == io::ErrorKind::InvalidData => {
                let advice = "see that your patterns leave out all that is private, and delete it";
                return Err(io::Error::other(format!("{TWO_WAY_DIRECTORY}/{} is damaged; {advice}", FILE.name)));
            }
            loaded => loaded?.unwrap_or_default(),
        };
        Ok(Self { now: saved.clone(), saved, copy: None })
    }

    /// Returns the settings of a folder that need not exist yet.
    pub(super) fn recall(folder: &Path) -> io::Result<FolderSettings> {
        match Dir::open(&folder.join(TWO_WAY_DIRECTORY)) {
            Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(FolderSettings::default())
            }
            private => Ok(Self::load(&private?)?.now),
        }
    }

    pub(super) fn set_options(&mut self, options: &SyncOptions, folder: &Path) {
        let given = options.exclude.iter().filter(|pattern| !pattern.is_empty());
        self.now.exclude = given.map(|pattern| PatternList::without_top(pattern, folder)).collect();
        self.now.only.clone_from(&options.only);
    }

    /// Makes the changes durable, if there are any.
    pub(super) fn save(&mut self, private: &Dir) -> io::Result<()> {
        if self.now == self.saved {
            return Ok(());
        }
        FILE.save_in(private, &self.now)?;
        if let Some(copy) = &self.copy {
            let mut memory = self.now.remembered.clone();
            self.now.patterns.iter().for_each(|absent| absent.hold_in(&mut memory));
            // A full data directory must not keep the folder from receiving.
            if let Err(error) = copy.save(&memory) {
                tracing::warn!(%error, "cannot keep a copy of what a folder leaves out");
            }
        }
        self.saved.clone_from(&self.now);
        Ok(())
    }
}
