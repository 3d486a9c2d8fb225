//! Matches the snapshots of each backed-up folder to the folder's current version, following renames.

use std::collections::BTreeMap;

use p2p_node_vfs::{FolderFate, FolderTrace, Fs};
use p2p_protocol::{PeerId, catalogue::Publication};

use crate::{selection::SelectedVersion, snapshot::VersionSnapshot};

/// Returns whether the folder whose newest snapshot is `last` is still stored, has been removed, or is unknown.
pub(crate) async fn fate_of(fs: &Fs, last: &VersionSnapshot) -> FolderFate {
    if let Some((root, _label)) = last.path.split_once('/') {
        return root.parse().map_or(FolderFate::Unknown, |root| fs.fate_of_content(root));
    }
    fs.fate_of(&trace_of(last)).await
}

fn trace_of(snapshot: &VersionSnapshot) -> FolderTrace {
    let version = snapshot.tags.version;
    match snapshot.tags.traits.origin.clone() {
        Some((name, origin)) => FolderTrace { name, origin: Some(origin), version },
        None => FolderTrace { name: snapshot.path.clone(), origin: None, version },
    }
}

/// Returns whether `snapshot` contains changes that never reached the folder's timeline, for example because the
/// machine that made them died.
pub(crate) fn is_ahead(fs: &Fs, snapshot: &VersionSnapshot, current: &Publication) -> bool {
    let tags = &snapshot.tags;
    let publisher = tags.publisher.as_deref().and_then(|peer| peer.parse().ok());
    let is_it = |version: &Publication| tags.traits.describes(version);
    !snapshot.path.contains('/') && !is_it(current) && fs.has_missed(&trace_of(snapshot), publisher, is_it)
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
                removed.insert(last.tags.folder, fs.may_have_restored(time));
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
