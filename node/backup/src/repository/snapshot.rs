//! Encodes and decodes the metadata that a snapshot records about its version (`docs/dev/backup.md`, "Snapshots").
//!
//! The metadata is stored in tags, because restic drops unknown fields when it copies or rewrites a snapshot.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use rustic_core::{
    Id, StringList, TreeId,
    repofile::{SnapshotFile, SnapshotId},
};

use super::{faults::FileFault, session::RepositorySession};
use crate::{error::Result, storage::files::RepositoryPart};

/// Maximum number of missing paths that a snapshot lists.
pub(crate) const MAX_LISTED: usize = 1000;
/// The directory in a snapshot, next to the backed-up folder, that holds the blocks of the two-way sync state.
pub(crate) const STATE_DIRECTORY: &str = ".p2p-node-state";

/// The characters that are percent-encoded in tag values. restic splits tags at commas.
const ESCAPED: &AsciiSet = &CONTROLS.add(b',').add(b'%');
/// The tags with which restic marks a snapshot from which it may have removed files.
const ALTERED: [&str; 2] = ["repaired", "rewrite"];

/// The properties of a version that a snapshot records in addition to its files.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct VersionTraits {
    pub(crate) copies: u8,
    pub(crate) is_encrypted: bool,
    /// The original name of a single file, if it differs from the name in the snapshot's path.
    pub(crate) label: Option<String>,
    /// A hash that is equal for versions with the same files and attributes.
    pub(crate) content: String,
    /// A hash that is equal for versions with the same two-way sync state.
    pub(crate) state: Option<String>,
    /// The version's name and the origin of its timeline. Release 0.3 wrote neither.
    pub(crate) origin: Option<(String, String)>,
    /// Whether the version is a conflicting head of its timeline, rather than the current one.
    pub(crate) is_conflict: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct SnapshotTags {
    /// A hash that distinguishes this network's snapshots from those of a network that used the repository earlier.
    pub(crate) network: String,
    /// An id shared by all snapshots of one folder, even across renames.
    pub(crate) folder: String,
    /// A sequence number that increases with each snapshot of a path and of a folder, independently of the clock.
    pub(crate) number: u64,
    pub(crate) version: u64,
    /// The peer id of the machine that made the version. Release 0.3 did not write it.
    pub(crate) publisher: Option<String>,
    /// The number of versions that the name keeps (0 for all), if the user has set it.
    pub(crate) keep: Option<u64>,
    pub(crate) traits: VersionTraits,
    pub(crate) is_complete: bool,
    /// Whether no entry had a mode or a time of its own.
    pub(crate) is_plain: bool,
}

/// A snapshot that a p2p-node has written.
#[derive(Clone, Debug)]
pub(crate) struct VersionSnapshot {
    pub(crate) id: Id,
    /// The snapshot's path, without the leading slash.
    pub(crate) path: String,
    pub(crate) tree: TreeId,
    /// The time at which the snapshot was taken, in Unix seconds.
    pub(crate) time: i64,
    /// The size of the content in bytes, or 0 if another program has dropped the snapshot's summary.
    pub(crate) size: u64,
    pub(crate) tags: SnapshotTags,
    /// The paths that are missing from the snapshot, relative to the version's root. At most `MAX_LISTED` are listed.
    pub(crate) lacking: Vec<String>,
}

#[derive(Default, Debug)]
pub(crate) struct SnapshotList {
    /// p2p-node's snapshots by path (without the leading slash), oldest first.
    pub(crate) by_path: BTreeMap<String, Vec<VersionSnapshot>>,
    /// p2p-node's snapshots by folder id, oldest first.
    pub(crate) folders: BTreeMap<String, Vec<VersionSnapshot>>,
    /// The root tree and time of every snapshot, including those written by other programs.
    pub(crate) all: BTreeMap<Id, (TreeId, i64)>,
    pub(crate) unreadable: Vec<Id>,
}

impl SnapshotTags {
    pub(crate) fn encode(&self) -> StringList {
        let Self { network, number, version, traits, .. } = self;
        let mut tags = StringList::default();
        tags.add(format!("p2p-node={network}-{number}-{}", traits.content));
        tags.add(format!("version={version}"));
        tags.add(format!("copies={}", traits.copies));
        tags.add(if self.is_complete { "complete" } else { "incomplete" }.to_owned());
        if traits.is_encrypted {
            tags.add("encrypted".to_owned());
        }
        if self.is_plain {
            tags.add("plain".to_owned());
        }
        if let Some(label) = &traits.label {
            tags.add(format!("label={}", utf8_percent_encode(label, ESCAPED)));
        }
        tags.add(format!("folder={}", self.folder));
        if let Some((name, origin)) = &traits.origin {
            tags.add(format!("origin={}/{origin}", utf8_percent_encode(name, ESCAPED)));
        }
        if let Some(publisher) = &self.publisher {
            tags.add(format!("publisher={publisher}"));
        }
        if let Some(keep) = self.keep {
            tags.add(format!("keep={keep}"));
        }
        if let Some(state) = &traits.state {
            tags.add(format!("state={state}"));
        }
        if traits.is_conflict {
            tags.add("conflict".to_owned());
        }
        tags
    }

    fn decode(tags: &StringList, path: &str) -> Option<Self> {
        let value = |key: &str| tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='));
        let [network, number, content] = Vec::from_iter(value("p2p-node")?.split('-')).try_into().ok()?;
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let origin = value("origin").and_then(|origin| origin.split_once('/'));
        Some(Self {
            folder: value("folder").map_or_else(|| first_folder_at(network, path), str::to_owned),
            network: network.to_owned(),
            number: number.parse().ok()?,
            version: value("version")?.parse().ok()?,
            publisher: value("publisher").map(str::to_owned),
            keep: value("keep").and_then(|count| count.parse().ok()),
            traits: VersionTraits {
                copies: value("copies")?.parse().ok()?,
                is_encrypted: tags.contains("encrypted"),
                label: value("label").map(decoded),
                state: value("state").map(str::to_owned),
                origin: origin.map(|(name, origin)| (decoded(name), origin.to_owned())),
                is_conflict: tags.contains("conflict"),
                content: content.to_owned(),
            },
            is_complete: tags.contains("complete") && !ALTERED.iter().any(|tag| tags.contains(tag)),
            is_plain: tags.contains("plain"),
        })
    }
}

/// Prefix of the tag that holds a snapshot's real Unix time, if its `time` field was raised to sort it after a snapshot
/// dated in the future.
pub(crate) const TAKEN_TAG: &str = "taken=";

/// Prefix of the tag that holds the start of the root tree's id. The tag reveals `restic repair snapshots --forget`,
/// which truncates files but keeps all tags.
const TREE_TAG: &str = "tree=";

fn tree_tag(tree: TreeId) -> String {
    format!("{TREE_TAG}{}", &tree.to_hex()[..16])
}

/// Returns the snapshot `file` with its root tree set to `tree`, and its tree tag updated to match.
pub(crate) fn with_tree(file: SnapshotFile, tree: TreeId) -> SnapshotFile {
    let mut tags = StringList::default();
    file.tags.iter().filter(|tag| !tag.starts_with(TREE_TAG)).for_each(|tag| tags.add(tag.clone()));
    tags.add(tree_tag(tree));
    SnapshotFile { tree, tags, ..file }
}

/// Returns the `tags` of a snapshot whose root tree changes from `old` to `new`, which has no two-way state.
pub(crate) fn tags_after_erasure(tags: Vec<String>, old: TreeId, new: TreeId) -> Vec<String> {
    let kept = tags.into_iter().filter(|tag| !tag.starts_with("state="));
    kept.map(|tag| if tag == tree_tag(old) { tree_tag(new) } else { tag }).collect()
}

/// Returns the id of the first folder that a network has had at `path`. Snapshots from release 0.3, which have no
/// folder tag, belong to this folder.
pub(crate) fn first_folder_at(network: &str, path: &str) -> String {
    short_hash(&format!("{network}/{path}"))
}

/// Returns the last component of a snapshot's path: the name, or the label of unnamed content.
pub(crate) fn shown(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

impl SnapshotList {
    /// Reads all snapshots. A snapshot that is damaged or has just been removed is listed as unreadable, and does not
    /// cause an error.
    pub(crate) fn read(session: &RepositorySession) -> Result<Self> {
        let mut list = Self::default();
        // List through `rustic_core`, which then evicts removed snapshots from its cache.
        let ids: Vec<SnapshotId> = session.backend.outcome(session.repository.list())?.collect();
        for id in ids {
            match session.repository.get_file::<SnapshotFile>(&id) {
                Ok(file) => list.add(*id, file),
                Err(_) => {
                    session.backend.check()?;
                    session.connection.faults.note(RepositoryPart::Snapshots.file(*id), FileFault::Changed);
                    list.unreadable.push(*id);
                }
            }
        }
        for snapshots in list.by_path.values_mut().chain(list.folders.values_mut()) {
            snapshots.sort_by_key(|snapshot| (snapshot.tags.number, snapshot.time, snapshot.id));
        }
        Ok(list)
    }

    pub(crate) fn add(&mut self, id: Id, file: SnapshotFile) {
        let time = file.time.timestamp().as_second();
        self.all.insert(id, (file.tree, time));
        let path = file.paths.iter().next().and_then(|path| path.strip_prefix('/'));
        if let Some(path) = path
            && let Some(mut tags) = SnapshotTags::decode(&file.tags, path)
        {
            tags.is_complete &= file.tags.iter().all(|tag| !tag.starts_with(TREE_TAG) || *tag == tree_tag(file.tree));
            let time = file.tags.iter().find_map(|tag| tag.strip_prefix(TAKEN_TAG)?.parse().ok()).unwrap_or(time);
            let lacking = file.description.and_then(|list| serde_json::from_str(&list).ok()).unwrap_or_default();
            let size = file.summary.map_or(0, |summary| summary.total_bytes_processed);
            let snapshot = VersionSnapshot { id, path: path.to_owned(), tree: file.tree, time, size, tags, lacking };
            self.folders.entry(snapshot.tags.folder.clone()).or_default().push(snapshot.clone());
            self.by_path.entry(path.to_owned()).or_default().push(snapshot);
        }
    }

    pub(crate) fn trees(&self) -> impl Iterator<Item = TreeId> {
        self.all.values().map(|(tree, _)| *tree)
    }

    /// Returns the snapshots of each folder of a network.
    pub(crate) fn folders_of(&self, network: String) -> impl Iterator<Item = &[VersionSnapshot]> {
        self.folders.values().filter(move |all| all.iter().all(|it| it.tags.network == network)).map(Vec::as_slice)
    }

    /// Returns the latest snapshot time at `path` as restic sees it, ignoring the `taken` tag.
    pub(crate) fn latest_time(&self, path: &str) -> Option<i64> {
        self.at_path(path).iter().filter_map(|snapshot| Some(self.all.get(&snapshot.id)?.1)).max()
    }

    pub(crate) fn of_folder(&self, folder: &str) -> &[VersionSnapshot] {
        self.folders.get(folder).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn at_path(&self, path: &str) -> &[VersionSnapshot] {
        self.by_path.get(path).map_or(&[], Vec::as_slice)
    }
}

pub(crate) fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_those_of_the_manual_and_come_back() {
        let label = Some("a, 5%.txt".to_owned());
        let traits = VersionTraits {
            copies: 3,
            is_encrypted: true,
            label,
            content: "c0ffee".to_owned(),
            state: None,
            origin: Some(("a,b".to_owned(), "9f/0".to_owned())),
            is_conflict: false,
        };
        let tags = SnapshotTags {
            network: "ab12".to_owned(),
            folder: "f0".to_owned(),
            number: 7,
            version: 40,
            publisher: Some("12D3".to_owned()),
            keep: None,
            traits,
            is_complete: true,
            is_plain: true,
        };
        let text = tags.encode().to_string();
        assert_eq!(
            text,
            "complete,copies=3,encrypted,folder=f0,label=a%2C 5%25.txt,origin=a%2Cb/9f/0,\
             p2p-node=ab12-7-c0ffee,plain,publisher=12D3,version=40"
        );
        let decode = |text: &str| SnapshotTags::decode(&text.parse().expect("any text is a list"), "docs");
        assert_eq!(decode(&text), Some(tags));
        assert_eq!(decode(&format!("{text},repaired")).map(|tags| tags.is_complete), Some(false));
        assert_eq!(
            decode(&text.replace("folder=f0,", "")).map(|tags| tags.folder),
            Some(first_folder_at("ab12", "docs"))
        );
        assert_eq!(decode("complete,copies=3,version=40"), None);
    }
}
