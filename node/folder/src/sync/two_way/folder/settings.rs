//! Stores a two-way folder's options, held patterns and network tag inside the folder itself, so that they survive the
//! loss of the data directory (`SPEC.md`, "The inventory of a two-way folder").

use std::{io, path::Path};

use p2p_node_content::scanner::{PatternList, PatternMemory, TWO_WAY_DIRECTORY};
use p2p_node_platform::Dir;
use p2p_node_store::{LocalStateFile, StoredFormats};
use p2p_node_vfs::trees::TreePath;
use p2p_protocol::two_way::Dot;
use serde::{Deserialize, Serialize};

use crate::sync::{
    SyncOptions,
    memory_file::{PURPOSE, PatternMemoryFile},
    unblock,
};

const FILE: LocalStateFile<FolderSettings> = LocalStateFile::json("settings", PURPOSE);
pub(crate) const FORMATS: StoredFormats = &[&FILE];

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FolderSettings {
    /// A copy of the options in the daemon's record, with the folder's own path removed from the patterns.
    #[serde(flatten)]
    pub(crate) options: SyncOptions,
    pub(crate) patterns: Vec<AbsentPatterns>,
    #[serde(skip_serializing_if = "PatternMemory::is_empty")]
    pub(crate) remembered: PatternMemory,
    /// The [tag](crate::sync::network_mark) of the folder's network. Release 0.3 does not write it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) network: Option<String>,
}

/// Returns a folder's network tag, if it has one that can be read. Blocks.
pub(crate) fn network_of(folder: &Path) -> Option<String> {
    FolderSettingsFile::recall(folder).ok()??.network
}

/// Returns the options with which a folder was last synced in both directions. A damaged settings file is an error only
/// if `is_two_way` is set, because a one-way backup may be the user's way to rescue the folder.
pub(crate) async fn options_of(folder: &Path, is_two_way: bool) -> io::Result<Option<SyncOptions>> {
    let folder = folder.to_owned();
    match unblock(move || FolderSettingsFile::recall(&folder)).await {
        Err(_) if !is_two_way => Ok(None),
        settings => Ok(settings?.map(|settings| settings.options)),
    }
}

/// A folder's settings file, with its unsaved changes. Every method blocks.
#[derive(Default, Debug)]
pub(crate) struct FolderSettingsFile {
    pub(crate) now: FolderSettings,
    saved: FolderSettings,
    /// A second copy of the held patterns, in the data directory. It survives the deletion of the folder's inventory,
    /// for example by `git clean -x`.
    pub(crate) copy: Option<PatternMemoryFile>,
}

impl FolderSettingsFile {
    /// Loads the settings. Fails if the file is damaged, because the folder could otherwise send files that must stay
    /// on this machine.
    pub(crate) fn load(private: &Dir) -> io::Result<Self> {
        let saved = match FILE.load_in(private) {
            Err(why) if why.kind() == io::ErrorKind::InvalidData => {
                let advice = "check that your patterns exclude everything private, then delete this file";
                return Err(io::Error::other(format!("{TWO_WAY_DIRECTORY}/{} is damaged; {advice}", FILE.name)));
            }
            loaded => loaded?.unwrap_or_default(),
        };
        Ok(Self { now: saved.clone(), saved, copy: None })
    }

    /// Returns the settings of a folder, or `None` if it has none or does not exist yet.
    fn recall(folder: &Path) -> io::Result<Option<FolderSettings>> {
        match Dir::open(&folder.join(TWO_WAY_DIRECTORY)) {
            Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            private => Ok(Some(Self::load(&private?)?.now).filter(|settings| *settings != FolderSettings::default())),
        }
    }

    pub(crate) fn set_options(&mut self, options: &SyncOptions, folder: &Path) {
        let relative = |patterns: &[String]| {
            let given = patterns.iter().filter(|pattern| !pattern.is_empty());
            given.map(|pattern| PatternList::without_top(pattern, folder)).collect()
        };
        let (exclude, omitted) = (relative(&options.exclude), relative(&options.omitted));
        self.now.options = SyncOptions { exclude, omitted, ..options.clone() };
    }

    /// Makes the changes durable, if there are any.
    pub(crate) fn save(&mut self, private: &Dir) -> io::Result<()> {
        if self.now == self.saved {
            return Ok(());
        }
        FILE.save_in(private, &self.now)?;
        // A full data directory must not keep the folder from receiving.
        if let Some(Err(error)) = self.copy.as_ref().map(|copy| copy.save(&self.now.remembered)) {
            tracing::warn!(%error, "cannot save a copy of a folder's exclusions");
        }
        self.saved.clone_from(&self.now);
        Ok(())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PatternStanding {
    /// The merged state has this version of the pattern file, under this dot.
    Stored(Dot),
    /// The merged state has this version, but it cannot be read for the given reason.
    Unreadable(String),
    /// Another machine has replaced this version. Only releases before 0.5 wrote this variant; the next round turns it
    /// into held patterns.
    Replaced,
    /// Like `Replaced`, but the user has already been asked.
    Asked,
}

/// A stored version of a pattern file that the disk does not have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct AbsentPatterns {
    /// The id of the file's directory, which stays valid across moves. `path`, in composed Unicode form, identifies a
    /// directory that is not in the inventory yet.
    pub(crate) directory: Dot,
    pub(crate) path: TreePath,
    pub(crate) text: String,
    pub(crate) standing: PatternStanding,
}
