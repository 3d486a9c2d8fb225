//! Writes backups outside the network, as ordinary restic repositories that restic can restore on its own
//! (`docs/dev/backup.md`).
//!
//! Each layer uses only those before it:
//!
//! 1. [`storage`] reads and writes files on a target. Only it knows the kinds of target.
//! 2. [`repository`] implements restic's format on those files.
//! 3. [`operations`] runs, checks, repairs, prunes and restores a backup, each on a thread of its own ([`bridge`]).
//! 4. [`service`] owns this machine's backups, and schedules their operations.
//!
//! A target may be a friend's machine. [`friendship`] connects the two, and [`keeper`] is the friend's side.

mod bridge;
mod error;
mod friendship;
mod keeper;
mod operations;
mod repository;
mod service;
mod storage;

#[cfg(feature = "simulated")]
pub use self::friendship::fuzzing::fuzz_friend;
pub use self::{
    bridge::on_backup_threads_idle,
    error::BackupError,
    friendship::link::{FriendLinks, LinkOptions},
    keeper::{FriendRole, FriendService, FriendStanding, OfferedSpace, RewindOutcome, SpaceOffer},
    operations::{
        check::CheckOutcome,
        deps::BackupDeps,
        prune::{PruneMode, PruneOutcome},
        restore::{
            context::BackupRestoreOptions,
            outcome::{NameRestoral, RestoralKind, RestoredName},
        },
        run::RunOutcome,
    },
    repository::keys::RepositorySecrets,
    service::{AddedBackup, BackupService, BackupStanding, FriendOptions, NewBackup},
    storage::{files::TargetQuota, target::BackupTarget},
};

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    [operations::local_files::FORMATS, &[&friendship::contact::CONTACT_FILE, &keeper::settings::FRIEND_FILE]].concat()
}
