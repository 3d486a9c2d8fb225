//! Rejects backup targets where the backup would contain itself, or would be lost together with the original files.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::TryStreamExt as _;
use p2p_node_platform::{is_in_store_mount, is_on_same_device};
use p2p_node_vfs::{Fs, REPOSITORY_CONFIG};
use p2p_protocol::catalogue::{Publication, WriterKind};

use super::deps::{BackupDeps, bytes_of};
use crate::{
    error::{BackupError, Result},
    repository::connection::TargetConnection,
    storage::target::BackupTarget,
};

/// Resolves the symlinks in the longest existing prefix of `path`.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    let resolve = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

impl BackupDeps {
    /// Fails if `target` is inside a directory that p2p-node manages, or is an rclone target without a remote, which
    /// rclone would treat as a local path. Blocks.
    pub(crate) fn check_place(&self, target: &BackupTarget) -> Result<()> {
        if target.lacks_remote() {
            return Err(BackupError::NoRemote(target.to_string()));
        }
        target.local_path().map_or(Ok(()), |path| self.check_directory(path))
    }

    /// Fails if `directory` is inside one that p2p-node manages. Blocks.
    pub(crate) fn check_directory(&self, directory: &Path) -> Result<()> {
        let path = resolved(directory);
        let inside = |place: String| Err(BackupError::TargetInside { target: directory.display().to_string(), place });
        if path.starts_with(resolved(&self.data_dir)) {
            return inside("the data directory".to_owned());
        }
        if path.ancestors().find(|above| above.exists()).is_some_and(is_in_store_mount) {
            return inside("a mount of p2p-node".to_owned());
        }
        match self.fs.names().synced_sources().into_iter().find(|folder| path.starts_with(resolved(&folder.path))) {
            Some(folder) => inside(format!("the synced folder {}", folder.name)),
            None => Ok(()),
        }
    }

    /// Fails if the target server is a machine of this network. The address does not reveal that, so the repository's
    /// `config` is compared with those of the restic repositories stored in the network.
    pub(crate) fn check_server(&self, connection: &TargetConnection) -> Result<()> {
        if connection.target.is_disk() || connection.target.is_friend() {
            return Ok(());
        }
        let configs = connection.bridge.run(repository_configs(self.fs.clone()))?;
        if !configs.is_empty() && connection.config()?.is_some_and(|config| configs.contains(&config)) {
            let target = connection.target.to_string();
            return Err(BackupError::TargetInside { target, place: "this network".to_owned() });
        }
        Ok(())
    }

    /// Returns whether a target is known to be on the file system of the data directory. Blocks.
    pub(crate) fn shares_disk(&self, target: &BackupTarget) -> bool {
        target.local_path().is_some_and(|path| is_on_same_device(path, &self.data_dir))
    }
}

/// Returns the `config` file of each restic repository stored in this network, skipping unreadable ones.
async fn repository_configs(fs: Fs) -> Vec<Bytes> {
    /// Read limit for a `config` file, which normally has a few hundred bytes.
    const MAX_BYTES: u64 = 4096;
    let is_repository = |version: &Publication| {
        std::future::ready(version.lineage.writer.is_some_and(|writer| writer.kind == WriterKind::Restic))
    };
    let mut repositories = fs.names().all_names().await.try_filter(is_repository);
    let mut configs = Vec::new();
    while let Ok(Some(version)) = repositories.try_next().await {
        let Some(name) = version.name else { continue };
        let read = async {
            let entry = fs.writer().view(&name).await.ok()?.lookup(&[REPOSITORY_CONFIG.to_owned()]).await.ok()??;
            bytes_of(fs.clone(), entry, 0, MAX_BYTES).try_collect::<Vec<_>>().await.ok()
        };
        configs.extend(read.await.map(|pieces| Bytes::from(pieces.concat())));
    }
    configs
}
