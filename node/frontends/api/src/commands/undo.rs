//! `sync DIR --undo` for a one-way folder: writes the stored files that have vanished from the disk back into it.

use std::{io::ErrorKind, path::Path};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::export::{GetOptions, OverwritePolicy};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
};
use p2p_node_folder::sync::{FolderCondition, SyncCommand, SyncedFolder};
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::trees::join_path;
use tokio::sync::watch::Sender;

/// Number of entries that are fetched at once, to hide the latency of a slow link.
const CONCURRENT_ENTRIES: usize = 16;

/// Returns whether a one-way folder is at `path`, and asks whether to delete files.
pub(super) fn has_vanished_files(node: &LocalNode, path: &Path) -> bool {
    let asks = |known: &SyncedFolder| !known.is_two_way && matches!(known.condition, FolderCondition::DeletionsWait(_));
    node.folders().list().iter().any(|known| known.path == path && asks(known))
}

/// Fetches the entries whose deletion the folder asks about. Every other file stays as it is, because it may have
/// changes that are not saved yet.
pub(super) async fn fetch_vanished(
    node: &LocalNode,
    folder: (&Path, String),
    progress: &Sender<JobProgress>,
) -> Result<()> {
    // Some of the entries may have come back since the last scan.
    let (folder, _) = node.folders().keep(folder, SyncCommand::default(), progress.clone()).await?;
    let FolderCondition::DeletionsWait(vanished) = &folder.condition else { return Ok(()) };
    let fs = node.fs();
    let own = format!("{}/{}", fs.names().local(), folder.name);
    let mut gets = Vec::new();
    for entry in vanished.paths.iter() {
        let path = folder.path.join(entry.join("/"));
        let existing = match tokio::fs::symlink_metadata(&path).await {
            Err(why) if why.kind() == ErrorKind::NotFound => OverwritePolicy::Refuse,
            Err(why) => return Err(Error::failed(format!("Cannot read {}: {why}", path.display()))),
            Ok(found) if found.is_file() && found.len() == 0 => OverwritePolicy::Replace,
            Ok(_) => continue,
        };
        let options = GetOptions {
            reference: join_path(&own, entry),
            output: Some(path),
            directory: folder.path.clone(),
            existing,
            keep_going: false,
            umask: None,
            footprints: None,
            synced: Vec::new(),
        };
        gets.push(fs.get(options, false, progress));
    }
    Ok(stream::iter(gets).buffer_unordered(CONCURRENT_ENTRIES).try_for_each(async |_| Ok(())).await?)
}
