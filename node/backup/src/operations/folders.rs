//! Compares the snapshots of a backed-up folder with what the network now knows about that folder.

use p2p_node_vfs::{FolderFate, FolderTrace, Fs};
use p2p_protocol::catalogue::Publication;

use crate::repository::snapshot::VersionSnapshot;

/// Returns whether the folder whose newest snapshot is `last` is still stored, has been removed, or is unknown.
pub(crate) async fn fate_of(fs: &Fs, last: &VersionSnapshot) -> FolderFate {
    if let Some((root, _label)) = last.path.split_once('/') {
        return root.parse().map_or(FolderFate::Unknown, |root| fs.names().fate_of_content(root));
    }
    fs.names().fate_of(&trace_of(last)).await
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
    !snapshot.path.contains('/') && !is_it(current) && fs.names().has_missed(&trace_of(snapshot), publisher, is_it)
}
