//! Lists what backups need from the rest of the node.

use std::{path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_net::BandwidthLimiter;
use p2p_node_store::Store;
use p2p_node_util::worker::TaskGroup;
use p2p_node_vfs::{Fs, FsEntry};
use p2p_protocol::evidence::Horizon;

use crate::{
    bridge::RuntimeBridge,
    error::Result,
    friendship::link::FriendLinks,
    repository::{connection::TargetConnection, faults::FileFaults, snapshot::short_hash},
    storage::{self, TargetAccess, target::BackupTarget},
};

/// The services and settings that backups depend on.
#[expect(missing_docs, reason = "the types document the fields")]
pub struct BackupDeps {
    pub fs: Fs,
    pub store: Store,
    pub data_dir: PathBuf,
    /// Directory for a job's temporary files.
    pub scratch: PathBuf,
    /// The id of the network.
    pub network_id: String,
    /// The bandwidth limiter, which is shared with the traffic to other machines.
    pub bandwidth: BandwidthLimiter,
    pub links: Arc<FriendLinks>,
    /// Lists this machine's folders that have changes not yet saved in a version, each with the time of its oldest such
    /// change in Unix seconds.
    pub unsaved: Box<dyn Fn() -> Vec<(String, u64)> + Send + Sync>,
    /// Returns the changes that are in no version yet, on any machine.
    pub horizon: Box<dyn Fn() -> Horizon + Send + Sync>,
    pub tasks: TaskGroup,
}

impl BackupDeps {
    /// Returns the directory that contains one subdirectory per backup.
    pub(crate) fn directory(&self) -> PathBuf {
        self.data_dir.join("backups")
    }

    /// Returns the directory that contains one subdirectory per friend whose backup this machine keeps.
    pub(crate) fn friends_directory(&self) -> PathBuf {
        self.data_dir.join("friends")
    }

    /// Returns the hash that tags this network's snapshots without revealing the network id.
    pub(crate) fn network(&self) -> String {
        short_hash(&self.network_id)
    }

    /// Connects to `target` on behalf of the backup called `name`.
    pub(crate) fn connect(
        &self,
        target: &BackupTarget,
        access: TargetAccess,
        name: &str,
        bridge: RuntimeBridge,
    ) -> Result<TargetConnection> {
        let writer = short_hash(&format!("{}/{name}", self.fs.names().local()));
        let storage = storage::connect(target, access, &writer, &bridge, &self.bandwidth, self.links.clone())?;
        Ok(TargetConnection { target: target.clone(), storage, bridge, writer, faults: FileFaults::default() })
    }
}

pub(crate) type FileBytes = BoxStream<'static, Result<Bytes, String>>;

pub(crate) fn bytes_of(fs: Fs, entry: FsEntry, offset: u64, length: u64) -> FileBytes {
    let opened = stream::once(async move { fs.names().open(&entry, offset, length).await });
    opened.try_flatten().map_err(|why| why.to_string()).boxed()
}
