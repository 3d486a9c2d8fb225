//! Backups outside the network: ordinary restic repositories, which restic restores alone (`docs/dev/backup.md`).
//!
//! The [`BackupService`] has this machine's backups, and starts each [`job`] on a thread of its own ([`bridge`]). A
//! [`run`] writes a [`snapshot`] for each version of the [`selection`], a [`check`] reads them back, a [`repair`] ends
//! their [`faults`], [`prune`] frees space, and [`restore`] mends or fills a network. All reach their [`storage`] through
//! a [`session`], whose [`backend`] guards against what `rustic_core` lets pass.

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

/// What backups are built on.
#[allow(missing_docs)] // The types document the fields.
pub struct BackupDeps {
    pub fs: Fs,
    pub store: Store,
    pub data_dir: PathBuf,
    /// Directory for what a job needs only while it runs.
    pub scratch: PathBuf,
    /// The id of the network.
    pub network_id: String,
    /// The limits that the traffic with the other machines has too.
    pub bandwidth: BandwidthLimiter,
    /// Lists this machine's folders that have changes in no version, each with the time of the oldest in Unix seconds.
    pub unsaved: Box<dyn Fn() -> Vec<(String, u64)> + Send + Sync>,
    pub tasks: TaskGroup,
}

impl BackupDeps {
    /// Returns the directory that has one for each backup.
    fn directory(&self) -> PathBuf {
        self.data_dir.join("backups")
    }

    /// Returns what marks this network's snapshots, and does not reveal its id.
    fn network(&self) -> String {
        short_hash(&self.network_id)
    }

    /// Reaches a target for the backup with this `name`.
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

/// Returns the date in Unix seconds.
fn now() -> u64 {
    p2p_node_cluster::date::since_epoch().as_secs()
}

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    record::FORMATS.to_vec()
}
