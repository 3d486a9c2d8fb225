//! Provides access to a repository's files in a local directory, on a REST server, through rclone or at a friend's
//! (restic's references, "Repository Layout").
//!
//! `rustic_backend` is not used because it cannot access `locks`, recreates the directories of an unplugged disk, and
//! has no rate limit.

pub(crate) mod directory;
pub(crate) mod files;
pub(crate) mod friend;
mod http;
mod rclone;
mod rest;
pub(crate) mod target;
mod trust;

use std::{path::PathBuf, sync::Arc};

use p2p_node_net::BandwidthLimiter;

use self::{
    directory::DirectoryStorage,
    files::RepositoryStorage,
    friend::{FriendStorage, SavedKeeper},
    rest::RestStorage,
    target::BackupTarget,
};
use crate::{
    bridge::RuntimeBridge,
    error::{BackupError, Result},
    friendship::link::FriendLinks,
};

/// What some kinds of target need besides their location.
#[derive(Clone, Default)]
pub(crate) struct TargetAccess {
    /// Trusted certificates in PEM. A server's certificate must be one of them, or be signed by one.
    pub(crate) certificates: Option<String>,
    pub(crate) keeper: Option<SavedKeeper>,
    /// A directory whose files may be deleted at any time.
    pub(crate) cache: Option<PathBuf>,
}

/// Connects to `target`. `writer` distinguishes this backup's temporary files from those of other machines.
pub(crate) fn connect(
    target: &BackupTarget,
    TargetAccess { certificates, keeper, cache }: TargetAccess,
    writer: &str,
    bridge: &RuntimeBridge,
    bandwidth: &BandwidthLimiter,
    links: Arc<FriendLinks>,
) -> Result<Arc<dyn RepositoryStorage>> {
    let client = match target {
        BackupTarget::Directory(path) => return Ok(Arc::new(DirectoryStorage::new(path.clone(), writer))),
        BackupTarget::Friend(_) => {
            let SavedKeeper { code, link } = keeper.ok_or_else(|| BackupError::NeedsCode(target.to_string()))?;
            let link = bridge.run(async move { links.open(&link).await })??;
            return Ok(Arc::new(FriendStorage::new(target.to_string(), code, link, cache, bridge.clone())));
        }
        BackupTarget::Rest(_) => http::RestClient::to_server(target, certificates.as_deref(), bandwidth.clone())?,
        BackupTarget::Rclone(remote) => {
            let server = bridge.run(rclone::RcloneServer::start(remote.clone()))??;
            http::RestClient::to_rclone(target, server, bandwidth.clone())
        }
    };
    Ok(Arc::new(RestStorage::new(client, bridge.clone())))
}
