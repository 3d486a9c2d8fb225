//! Provides access to a repository's files in a local directory, on a REST server or through rclone (restic's
//! references, "Repository Layout").
//!
//! `rustic_backend` is not used because it cannot access `locks`, recreates the directories of an unplugged disk, and
//! has no rate limit.

mod directory;
pub(crate) mod files;
mod http;
mod rclone;
mod rest;
pub(crate) mod target;
mod trust;

use std::sync::Arc;

use p2p_node_net::BandwidthLimiter;

use self::{directory::DirectoryStorage, files::RepositoryStorage, rest::RestStorage, target::BackupTarget};
use crate::{bridge::RuntimeBridge, error::Result};

/// Connects to `target`. `writer` distinguishes this backup's temporary files from those of other machines.
pub(crate) fn connect(
    target: &BackupTarget,
    certificates: Option<&str>,
    writer: &str,
    bridge: &RuntimeBridge,
    bandwidth: &BandwidthLimiter,
) -> Result<Arc<dyn RepositoryStorage>> {
    let client = match target {
        BackupTarget::Directory(path) => return Ok(Arc::new(DirectoryStorage::new(path.clone(), writer))),
        BackupTarget::Rest(_) => http::RestClient::to_server(target, certificates, bandwidth.clone())?,
        BackupTarget::Rclone(remote) => {
            let process = bridge.run(rclone::RcloneProcess::start(remote.clone()))??;
            http::RestClient::to_rclone(target, process, bandwidth.clone())
        }
    };
    Ok(Arc::new(RestStorage::new(client, bridge.clone())))
}
