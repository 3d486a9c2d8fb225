//! Writes backups outside the network, as ordinary restic repositories that restic can restore on its own
//! (`docs/dev/backup.md`).
//!
//! The [`BackupService`] owns this machine's backups, and starts each [`job`] on a dedicated thread ([`bridge`]). A
//! [`run`] writes a [`snapshot`] for each version in the [`selection`], a [`check`] reads the snapshots back, a
//! [`repair`] fixes their [`faults`], [`prune`] frees space, and [`restore`] repairs or repopulates a network. All jobs
//! access the [`storage`] through a [`session`], whose [`backend`] catches the errors that `rustic_core` ignores.

mod backend;
mod blobs;
mod bridge;
mod check;
mod cipher;
mod error;
mod faults;
mod folders;
mod form;
mod job;
mod keys;
mod lock;
mod losses;
mod moved;
mod node;
mod packs;
mod place;
mod prune;
mod record;
mod repair;
mod restore;
mod retention;
mod run;
mod selection;
mod service;
mod session;
mod snapshot;
mod spares;
mod storage;
mod target;
mod update;

use std::path::PathBuf;

use p2p_node_net::BandwidthLimiter;
use p2p_node_store::Store;
use p2p_node_util::worker::TaskGroup;
use p2p_node_vfs::Fs;

use self::{bridge::RuntimeBridge, faults::FileFaults, session::TargetConnection};
pub use self::{
    bridge::on_backup_threads_idle,
    check::CheckOutcome,
    error::BackupError,
    prune::{PruneMode, PruneOutcome},
    restore::{BackupRestoreOptions, NameRestoral, RestoralKind, RestoredName},
    run::RunOutcome,
    service::{AddedBackup, BackupService, BackupStanding, NewBackup},
    target::BackupTarget,
};

type Result<T, E = BackupError> = std::result::Result<T, E>;

/// The services and settings that backups depend on.
#[allow(missing_docs)] // The types document the fields.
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
    /// Lists this machine's folders that have changes not yet saved in a version, each with the time of its oldest such
    /// change in Unix seconds.
    pub unsaved: Box<dyn Fn() -> Vec<(String, u64)> + Send + Sync>,
    pub tasks: TaskGroup,
}

impl BackupDeps {
    /// Returns the directory that contains one subdirectory per backup.
    fn directory(&self) -> PathBuf {
        self.data_dir.join("backups")
    }

    /// Returns the hash that tags this network's snapshots without revealing the network id.
    fn network(&self) -> String {
        short_hash(&self.network_id)
    }

    /// Connects to `target` on behalf of the backup called `name`.
    fn connect(
        &self,
        target: &BackupTarget,
        certificates: Option<&str>,
        name: &str,
        bridge: RuntimeBridge,
    ) -> Result<TargetConnection> {
        let writer = short_hash(&format!("{}/{name}", self.fs.local()));
        let storage = storage::connect(target, certificates, &writer, &bridge, &self.bandwidth)?;
        Ok(TargetConnection { target: target.clone(), storage, bridge, writer, faults: FileFaults::default() })
    }
}

fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}

/// Returns the current time in Unix seconds.
fn now() -> u64 {
    p2p_node_cluster::date::since_epoch().as_secs()
}

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    record::FORMATS.to_vec()
}
