//! Tells restic repositories from other names. restic's password opens only them, and the drive's changes none.

use std::sync::Arc;

use p2p_node_fs::{
    tree::TreeError,
    volume::{Volume, VolumeEntry},
};
use p2p_node_local::node::Services;
use p2p_protocol::catalogue::{ContentKind, WriterKind};

/// The only file at the root of a repository.
pub const CONFIG: &str = "config";
/// The folders at the root of a repository.
pub const FOLDERS: [&str; 5] = ["data", "index", KEYS, "locks", "snapshots"];
const KEYS: &str = "keys";

/// Returns whether `name` is one that restic gives its files: a SHA-256 digest in hex.
pub fn is_restic_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_restic_folder(entry: &VolumeEntry) -> bool {
    entry.kind == ContentKind::Directory && FOLDERS.contains(&&*entry.name)
}

/// Returns whether restic writes the name, or it has restic's keys and nothing that restic would not make. A repository
/// has no writer after `release`, or if it was added from a disk.
pub async fn is_repository(volume: &Arc<Volume>) -> Result<bool, TreeError> {
    if volume.lock().await?.writer_kind() == Some(WriterKind::Restic) {
        return Ok(true);
    }
    // The keys come first, which spares most other names a listing of their root.
    let keys = match volume.list(&[KEYS.to_owned()]).await {
        Err(TreeError::NotFound(_) | TreeError::NoFolder(_) | TreeError::NotFolder(_)) => return Ok(false),
        keys => keys?,
    };
    let is_key = |entry: &VolumeEntry| entry.kind == ContentKind::File && is_restic_id(&entry.name);
    let belongs =
        |entry: &VolumeEntry| is_restic_folder(entry) || entry.kind == ContentKind::File && entry.name == CONFIG;
    Ok(!keys.is_empty() && keys.iter().all(is_key) && volume.list(&[]).await?.iter().all(belongs))
}

/// Returns whether no version of the name has more than restic's empty folders, so that `restic init` may take it.
pub async fn never_had_content(services: &Services, volume: &Arc<Volume>) -> Result<bool, TreeError> {
    let tree = volume.lock().await?.tree().clone();
    let shared = services.catalogue.named(&tree.name);
    let versions = shared.active().flat_map(|line| [line.versions(), &services.catalogue.snapshots(line)].concat());
    let differs = versions.into_iter().any(|version| version.is_content() && version.root != tree.head.root);
    if differs || !volume.lock().await?.is_directory(&[]).await? {
        return Ok(false);
    }
    for entry in volume.list(&[]).await? {
        if !is_restic_folder(&entry) || !volume.list(&[entry.name]).await?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether the name is a repository that the drive's password must leave alone. One that came in through a
/// drive stays the drive's until restic writes it.
pub async fn is_closed_to_drive(services: &Services, volume: &Arc<Volume>) -> Result<bool, TreeError> {
    let guard = volume.lock().await?;
    let last_writer = guard.writer_kind().or_else(|| {
        let shared = services.catalogue.named(&guard.tree().name);
        let marked = shared.timeline_of(&guard.tree().head)?.versions().iter().filter(|of| of.writer_kind().is_some());
        marked.max_by_key(|of| of.version)?.writer_kind()
    });
    drop(guard);
    Ok(last_writer != Some(WriterKind::Drive) && is_repository(volume).await?)
}
