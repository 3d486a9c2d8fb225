//! What a snapshot says of the version that it holds (`docs/dev/backup.md`, "Snapshots").
//!
//! All of it is in tags, because restic drops fields that it does not know when it copies or rewrites a snapshot.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use rustic_core::{
    FileType, Id, ReadBackend as _, StringList, TreeId,
    repofile::{SnapshotFile, SnapshotId},
};

use crate::{Result, session::RepositorySession};

/// restic splits tags at commas.
const ESCAPED: &AsciiSet = &CONTROLS.add(b',').add(b'%');
/// The tags by which restic marks a snapshot from which it may have taken files.
const ALTERED: [&str; 2] = ["repaired", "rewrite"];

/// How a version is stored, apart from its files.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct VersionTraits {
    pub(crate) copies: u8,
    pub(crate) is_encrypted: bool,
    /// The original name of a single file, if it is not the path's.
    pub(crate) label: Option<String>,
    /// Equal for versions with the same files and attributes.
    pub(crate) content: String,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct SnapshotTags {
    /// Tells this network's snapshots from those of one that wrote the repository before.
    pub(crate) network: String,
    /// Rises with each snapshot of a path, whatever the clock does.
    pub(crate) number: u64,
    pub(crate) version: u64,
    pub(crate) traits: VersionTraits,
    pub(crate) is_complete: bool,
    /// Whether no entry had a mode or a time of its own.
    pub(crate) is_plain: bool,
}

/// A snapshot that a p2p-node has written.
#[derive(Clone, Debug)]
pub(crate) struct VersionSnapshot {
    pub(crate) id: Id,
    pub(crate) tree: TreeId,
    /// In Unix seconds.
    pub(crate) time: i64,
    /// Its content bytes, or 0 if another program has dropped its summary.
    pub(crate) size: u64,
    pub(crate) tags: SnapshotTags,
    /// The first paths that it lacks, below the top.
    pub(crate) lacking: Vec<String>,
}

#[derive(Default, Debug)]
pub(crate) struct SnapshotList {
    /// By path without the first slash, oldest first.
    pub(crate) by_path: BTreeMap<String, Vec<VersionSnapshot>>,
    /// The trees of all snapshots, also those of other programs.
    pub(crate) trees: BTreeMap<Id, TreeId>,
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
        tags
    }

    fn decode(tags: &StringList) -> Option<Self> {
        let value = |key: &str| tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='));
        let [network, number, content] = Vec::from_iter(value("p2p-node")?.split('-')).try_into().ok()?;
        Some(Self {
            network: network.to_owned(),
            number: number.parse().ok()?,
            version: value("version")?.parse().ok()?,
            traits: VersionTraits {
                copies: value("copies")?.parse().ok()?,
                is_encrypted: tags.contains("encrypted"),
                label: value("label").map(|label| percent_decode_str(label).decode_utf8_lossy().into_owned()),
                content: content.to_owned(),
            },
            is_complete: tags.contains("complete") && !ALTERED.iter().any(|tag| tags.contains(tag)),
            is_plain: tags.contains("plain"),
        })
    }
}

impl SnapshotList {
    /// Reads all snapshots. One that is damaged, or has just been removed, is only listed as unreadable.
    pub(crate) fn read(session: &RepositorySession) -> Result<Self> {
        let mut list = Self::default();
        // Listing through the library clears its cache of the removed ones.
        let ids: Vec<SnapshotId> = session.backend.outcome(session.repository.list())?.collect();
        for id in ids {
            match session.repository.get_file::<SnapshotFile>(&id) {
                Ok(file) => list.add(*id, file),
                Err(_) => {
                    // The cache may have the damage, and not the repository.
                    let _noted_if_damaged = session.backend.read_full(FileType::Snapshot, &id);
                    session.backend.check()?;
                    list.unreadable.push(*id);
                }
            }
        }
        for snapshots in list.by_path.values_mut() {
            snapshots.sort_by_key(|snapshot| (snapshot.tags.number, snapshot.time, snapshot.id));
        }
        Ok(list)
    }

    pub(crate) fn add(&mut self, id: Id, file: SnapshotFile) {
        self.trees.insert(id, file.tree);
        let path = file.paths.iter().next().and_then(|path| path.strip_prefix('/'));
        if let Some((path, tags)) = path.zip(SnapshotTags::decode(&file.tags)) {
            let lacking = file.description.and_then(|list| serde_json::from_str(&list).ok()).unwrap_or_default();
            let size = file.summary.map_or(0, |summary| summary.total_bytes_processed);
            let time = file.time.timestamp().as_second();
            let snapshot = VersionSnapshot { id, tree: file.tree, time, size, tags, lacking };
            self.by_path.entry(path.to_owned()).or_default().push(snapshot);
        }
    }

    pub(crate) fn of(&self, path: &str) -> &[VersionSnapshot] {
        self.by_path.get(path).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_those_of_the_manual_and_come_back() {
        let label = Some("a, 5%.txt".to_owned());
        let traits = VersionTraits { copies: 3, is_encrypted: true, label, content: "c0ffee".to_owned() };
        let tags = SnapshotTags {
            network: "ab12".to_owned(),
            number: 7,
            version: 40,
            traits,
            is_complete: true,
            is_plain: true,
        };
        let text = tags.encode().to_string();
        assert_eq!(text, "complete,copies=3,encrypted,label=a%2C 5%25.txt,p2p-node=ab12-7-c0ffee,plain,version=40");
        let decode = |text: &str| SnapshotTags::decode(&text.parse().expect("any text is a list"));
        assert_eq!(decode(&text), Some(tags));
        assert_eq!(decode(&format!("{text},repaired")).map(|tags| tags.is_complete), Some(false));
        assert_eq!(decode("complete,copies=3,version=40"), None);
    }
}
