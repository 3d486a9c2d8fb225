//! Selects the versions that a backup should currently contain, and assigns each its path in the snapshot.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::{FolderFate, FolderTrace, Fs, FsError};
use p2p_protocol::{
    PeerId,
    catalogue::{ContentKind, Publication, label_from},
};

use super::{
    folders::{fate_of, is_ahead},
    job::BackupJob,
    retention::DAY_SECONDS,
};
use crate::{
    error::Result,
    repository::snapshot::{SnapshotList, VersionSnapshot, VersionTraits, first_folder_at, short_hash, shown},
};

/// How long runs keep reporting a snapshot that contains changes which its folder never received.
const FORK_NOTICE_SECONDS: u64 = 31 * DAY_SECONDS;

#[derive(Clone, Debug)]
pub(crate) struct SelectedVersion {
    /// `NAME`, `NAME (MACHINE)` for another version with that name, or `CID/LABEL` for content without one.
    pub(crate) path: String,
    /// See [`SnapshotTags::folder`](crate::repository::snapshot::SnapshotTags::folder).
    pub(crate) folder: String,
    pub(crate) version: Publication,
    pub(crate) traits: VersionTraits,
    /// The last snapshot that [is ahead](super::folders::is_ahead) of this version, meaning that it has changes which
    /// the version lacks.
    pub(crate) missed: Option<VersionSnapshot>,
}

#[derive(Default, Debug)]
pub(crate) struct BackupSelection {
    pub(crate) versions: Vec<SelectedVersion>,
    /// The backed-up folders that are known to be removed, each with the offline machines that may have restored it.
    pub(crate) removed: BTreeMap<String, Vec<p2p_protocol::PeerId>>,
    /// The empty names that are skipped because their snapshots would hide those of an earlier network.
    pub(crate) unrestored: Vec<String>,
    /// The names that are skipped because their snapshots would hide newer ones.
    pub(crate) outdated: Vec<String>,
    /// See [`RunOutcome::forked`](super::run::RunOutcome::forked).
    pub(crate) forked: Vec<(String, i64)>,
    /// The names that are skipped because they are the backups of other networks.
    pub(crate) other_backups: Vec<String>,
    /// The names that were asked for, and are not stored.
    pub(crate) unknown: Vec<String>,
}

impl SelectedVersion {
    pub(crate) fn new(path: String, version: Publication) -> Self {
        let mut content = blake3::Hasher::new();
        content.update(&version.root.hash.digest);
        // For a two-way name, the attribute tree holds the sync state, which can change even when the files do not.
        if !version.lineage.has_state
            && let Some(attributes) = version.lineage.attributes
        {
            content.update(&attributes.hash.digest);
        }
        let has_label =
            version.kind == ContentKind::File && version.name.as_ref().is_some_and(|it| *it != version.label);
        let state = if version.lineage.has_state { version.lineage.attributes } else { None };
        let traits = VersionTraits {
            state: state.map(|root| short_hash(&root.to_string())),
            origin: Self::origin_of(&version),
            is_conflict: false,
            copies: version.replicas,
            is_encrypted: version.kind == ContentKind::Sealed,
            label: has_label.then(|| version.label.clone()).filter(|label| *label != version.root.to_string()),
            content: content.finalize().to_hex()[..16].to_owned(),
        };
        Self { path, folder: String::new(), version, traits, missed: None }
    }

    pub(crate) fn origin_of(version: &Publication) -> Option<(String, String)> {
        Some((composed(version.name.as_ref()?).into_owned(), FolderTrace::origin_of(version)))
    }

    /// Returns whether this version was already backed up earlier, and is therefore older than the snapshot in
    /// `missed`.
    fn is_outdated(&self, snapshots: &SnapshotList) -> bool {
        let Some(VersionSnapshot { tags, .. }) = &self.missed else { return false };
        let earlier = snapshots.of_folder(&tags.folder);
        earlier.iter().any(|it| it.tags.is_complete && it.tags.traits == self.traits)
            && snapshots.of_folder(&self.folder).is_empty()
    }

    /// Returns the name under which messages refer to this version.
    pub(crate) fn shown(&self) -> &str {
        shown(&self.path)
    }
}

impl BackupJob {
    /// Selects the current versions of the folders that `--only` has named, or else of everything.
    pub(crate) fn selection(&self, snapshots: &SnapshotList) -> Result<BackupSelection> {
        let network = self.deps.network();
        let newest = Vec::from_iter(snapshots.folders_of(network.clone()).filter_map(|all| all.last().cloned()));
        let fs = self.fs().clone();
        let (stored, removed, other_backups) = self.bridge.run(async move {
            let mut stored = stored_versions(&fs).await?;
            let removed = assign_folders(&fs, &mut stored, newest).await;
            let mut other_backups = BTreeSet::new();
            for selected in &stored {
                if fs.is_other_networks_backup(&selected.version).await {
                    other_backups.insert(selected.path.clone());
                }
            }
            Ok::<_, FsError>((stored, removed, other_backups))
        })??;
        let only = BTreeSet::from_iter(self.settings.only.iter().map(|name| composed(name).into_owned()));
        let mut unknown = only.clone();
        let mut selection = BackupSelection { removed, ..BackupSelection::default() };
        let mut chosen = self.ledger().chosen;
        let stored_paths = BTreeSet::from_iter(stored.iter().map(|selected| selected.path.clone()));
        for mut selected in stored {
            let earlier = snapshots.of_folder(&selected.folder);
            let names = selected.traits.origin.iter().map(|(name, _)| name).chain(chosen.get(&selected.folder));
            // If another folder now has one of this folder's former names, `--only` selects that other folder.
            let former = earlier.iter().map(|it| &it.path).filter(|path| !stored_paths.contains(*path));
            let chosen_as = names.chain(former).find(|name| only.contains(*name)).cloned();
            if earlier.is_empty() {
                selected.folder = first_folder_at(&network, &selected.path);
                while snapshots.folders.contains_key(&selected.folder) {
                    selected.folder = short_hash(&selected.folder);
                }
            }
            if let Some(name) = chosen_as {
                unknown.remove(&name);
                chosen.insert(selected.folder.clone(), name);
            } else if !only.is_empty() {
                continue;
            } else if other_backups.contains(&selected.path) {
                selection.other_backups.push(selected.path);
                continue;
            }
            let hides =
                snapshots.at_path(&selected.path).last().is_some_and(|it| it.tags.network != network && it.size > 0);
            match &selected.version {
                Publication { size: 0, .. } if hides => selection.unrestored.push(selected.path),
                _ if selected.is_outdated(snapshots) => selection.outdated.push(selected.path),
                _ => selection.versions.push(selected),
            }
        }
        let since = self.began.saturating_sub(FORK_NOTICE_SECONDS).cast_signed();
        let missed = selection.versions.iter().filter_map(|selected| selected.missed.as_ref());
        selection.forked = missed.filter(|it| it.time > since).map(|it| (it.path.clone(), it.time)).collect();
        // Keep a removed folder's snapshots if a folder of the same name may have been restored from them, or if it may
        // have been moved into a folder that `--only` excludes.
        selection.removed.retain(|folder, _| {
            let mut names = snapshots.of_folder(folder).iter().map(|it| &it.path).chain(chosen.get(folder));
            !names.any(|name| unknown.contains(name) || stored_paths.contains(name))
        });
        let mut chosen_names = BTreeSet::new();
        if !only.is_empty() {
            chosen_names.extend(selection.versions.iter().filter_map(|selected| selected.version.name.clone()));
            chosen_names.extend(unknown.iter().chain(&selection.unrestored).chain(&selection.outdated).cloned());
        }
        self.note_if_changed(|ledger| {
            ledger.chosen = chosen;
            ledger.chosen_names = chosen_names;
        });
        selection.unknown = unknown.into_iter().collect();
        Ok(selection)
    }
}

/// Returns the current versions and the versions in conflict with them. Their folder ids are not assigned yet.
async fn stored_versions(fs: &Fs) -> Result<Vec<SelectedVersion>, FsError> {
    // `all_names` waits for the other machines after a start, and `names` publishes the drives' pending writes.
    drop(fs.names().all_names().await);
    let mut currents: Vec<Publication> = fs.writer().list_names().await.try_collect().await?;
    // Skip versions that this machine may not change: in an open network, any stranger could otherwise fill the backup
    // disk.
    currents.retain(|current| fs.names().may_change(current));
    // If several versions share a name, the one that the bare name resolves to keeps it as its snapshot path.
    let is_given = |current: &Publication| {
        current
            .name
            .as_ref()
            .is_some_and(|name| fs.names().find_version(name).is_ok_and(|(given, _)| given == *current))
    };
    currents.sort_by_cached_key(|current| (current.name.clone(), !is_given(current), current.publisher));
    // Skip the conflicting heads of a two-way name, because they are about to be merged.
    let in_conflict = currents.iter().filter(|current| !current.lineage.has_state).flat_map(|it| fs.names().others(it));
    let in_conflict = Vec::from_iter(in_conflict.filter(Publication::is_content));

    let mut stored = Vec::new();
    let mut paths = BTreeSet::new();
    let current_count = currents.len();
    for (position, version) in currents.into_iter().chain(in_conflict).enumerate() {
        let name = version.name.as_ref().map(|name| composed(name).into_owned());
        let path = match &name {
            Some(name) if paths.contains(name) => {
                label_from(&format!("{name:.180} ({})", fs.names().machine_name(&version.publisher)), name)
            }
            Some(name) => name.clone(),
            None => format!("{}/{}", version.root, version.label),
        };
        let is_taken = !paths.insert(path.clone());
        let path = match name {
            // Several machines have added the same content.
            None if is_taken => continue,
            // Two machines have the same label, so use the peer id instead.
            Some(name) if is_taken => format!("{name:.50} ({})", version.publisher),
            _ => path,
        };
        paths.insert(path.clone());
        let mut selected = SelectedVersion::new(path, version);
        selected.traits.is_conflict = position >= current_count;
        stored.push(selected);
    }
    Ok(stored)
}

impl VersionTraits {
    /// Returns whether `version` has the same files and attributes as the version that these traits were computed from.
    pub(crate) fn describes(&self, version: &Publication) -> bool {
        SelectedVersion::new(String::new(), version.clone()).traits.content == self.content
    }
}

/// Sets the folder id of each of the `versions`, by matching it against the `newest` snapshot of each folder. Returns
/// the folders that are known to be removed, each with the offline machines that may have restored it.
pub(crate) async fn assign_folders(
    fs: &Fs,
    versions: &mut [SelectedVersion],
    mut newest: Vec<VersionSnapshot>,
) -> BTreeMap<String, Vec<PeerId>> {
    let by_path = BTreeMap::from_iter(versions.iter().enumerate().map(|(at, it)| (it.path.clone(), at)));
    let mut by_origin = BTreeMap::new();
    for (at, selected) in versions.iter().enumerate().filter(|(_, it)| !it.traits.is_conflict) {
        by_origin.extend(selected.traits.origin.clone().map(|origin| (origin, at)));
    }
    let mut removed = BTreeMap::new();
    // If two folders were merged, the one with the later snapshot is processed last and keeps its id.
    newest.sort_by_key(|last| last.tags.number);
    for last in newest {
        let traits = &last.tags.traits;
        let is_alike = |at: &&usize| {
            let now = &versions[**at].traits;
            traits.origin.is_none() || now.origin == traits.origin && now.is_conflict == traits.is_conflict
        };
        let in_place = by_path.get(&last.path).filter(is_alike);
        let heir = match fate_of(fs, &last).await {
            FolderFate::Stored(current) if !traits.is_conflict => {
                in_place.or_else(|| by_origin.get(&SelectedVersion::origin_of(&current)?))
            }
            // The snapshots of a conflicting version count as a removed folder once the conflict is resolved.
            FolderFate::Stored(_) if in_place.is_none() => {
                removed.insert(last.tags.folder, Vec::new());
                continue;
            }
            FolderFate::Removed(time) if in_place.is_none() => {
                removed.insert(last.tags.folder, fs.names().may_have_restored(time));
                continue;
            }
            _ => in_place,
        };
        let Some(heir) = heir.map(|at| &mut versions[*at]) else { continue };
        // If the snapshot has changes that the version lacks, the version gets a new folder id. The snapshot then stays
        // the newest of its folder, so pruning keeps it.
        if is_ahead(fs, &last, &heir.version) {
            heir.missed = Some(last);
        } else {
            heir.folder = last.tags.folder;
        }
    }
    removed
}
