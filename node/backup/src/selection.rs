//! The versions that a backup is to have now, and the path of each in its snapshot.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use p2p_node_fs::{Fs, FsError};
use p2p_node_util::plain_text::composed;
use p2p_protocol::catalogue::{ContentKind, Publication, label_from};

use crate::{Result, snapshot::VersionTraits};

#[derive(Clone, Debug)]
pub(crate) struct SelectedVersion {
    /// `NAME`, `NAME (MACHINE)` for another version with that name, or `CID/LABEL` for content without one.
    pub(crate) path: String,
    pub(crate) version: Publication,
    pub(crate) traits: VersionTraits,
}

#[derive(Default, Debug)]
pub(crate) struct BackupSelection {
    pub(crate) versions: Vec<SelectedVersion>,
    /// The paths of all that is stored, whether it is selected or not.
    pub(crate) stored: BTreeSet<String>,
    /// The names that were asked for, and are not stored.
    pub(crate) unknown: Vec<String>,
    /// The items that were encrypted without a name. No machine has their keys.
    pub(crate) keyless: u64,
}

impl SelectedVersion {
    fn new(path: String, version: Publication) -> Self {
        let mut content = blake3::Hasher::new();
        content.update(&version.root.hash.digest);
        // That of a two-way name has its state, which changes also when the files do not.
        if !version.lineage.has_state
            && let Some(attributes) = version.lineage.attributes
        {
            content.update(&attributes.hash.digest);
        }
        let has_label =
            version.kind == ContentKind::File && version.name.as_ref().is_some_and(|it| *it != version.label);
        let traits = VersionTraits {
            copies: version.replicas,
            is_encrypted: version.kind == ContentKind::Sealed,
            label: has_label.then(|| version.label.clone()).filter(|label| *label != version.root.to_string()),
            content: content.finalize().to_hex()[..16].to_owned(),
        };
        Self { path, version, traits }
    }

    /// Returns what messages call it.
    pub(crate) fn shown(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

impl BackupSelection {
    /// Selects the current versions of the names in `only`, or of everything if that is empty.
    pub(crate) async fn read(fs: Fs, only: Vec<String>) -> Result<Self> {
        // The first waits for the other machines after a start, and the second publishes the drives' last writes.
        drop(fs.all_names().await);
        let mut currents: Vec<Publication> = fs.names().await.try_collect().await.map_err(FsError::from)?;
        // In an open network, any stranger could fill the disk.
        currents.retain(|current| fs.may_change(current));
        // Of several versions with one name, the one that a plain reference gives keeps that name.
        let is_given = |current: &Publication| {
            current.name.as_ref().is_some_and(|name| fs.find_version(name).is_ok_and(|(given, _)| given == *current))
        };
        currents.sort_by_cached_key(|current| (current.name.clone(), !is_given(current), current.publisher));
        // The heads of a two-way name are about to be merged.
        let in_conflict = currents.iter().filter(|current| !current.lineage.has_state).flat_map(|it| fs.others(it));
        let in_conflict = Vec::from_iter(in_conflict.filter(Publication::is_content));

        let mut selection = Self::default();
        let only = BTreeSet::from_iter(only.iter().map(|name| composed(name).into_owned()));
        for version in currents.into_iter().chain(in_conflict) {
            let name = version.name.as_ref().map(|name| composed(name).into_owned());
            let path = match &name {
                Some(name) if selection.stored.contains(name) => {
                    label_from(&format!("{name:.180} ({})", fs.machine_name(&version.publisher)), name)
                }
                Some(name) => name.clone(),
                None => format!("{}/{}", version.root, version.label),
            };
            let is_wanted = only.is_empty() || name.as_ref().is_some_and(|name| only.contains(name));
            let is_taken = !selection.stored.insert(path.clone());
            let path = match name {
                // Several machines have added the same content.
                None if is_taken => continue,
                // Two machines have one label.
                Some(name) if is_taken => format!("{name:.50} ({})", version.publisher),
                _ => path,
            };
            selection.stored.insert(path.clone());
            if is_wanted && version.name.is_none() && version.kind == ContentKind::Sealed {
                selection.keyless += 1;
            } else if is_wanted {
                selection.versions.push(SelectedVersion::new(path, version));
            }
        }
        selection.unknown = only.into_iter().filter(|name| !selection.stored.contains(name)).collect();
        Ok(selection)
    }
}

impl VersionTraits {
    /// Returns whether a version has the files and attributes that these were made for.
    pub(crate) fn describes(&self, version: &Publication) -> bool {
        SelectedVersion::new(String::new(), version.clone()).traits.content == self.content
    }
}
