//! Computes the status of each backup, taking into account disks that are used in rotation.

use std::{collections::BTreeSet, sync::Arc};

use p2p_node_util::{lock, progress::JobProgress};
use p2p_protocol::{evidence::Horizon, site::Site};

use super::{
    BackupService,
    own_backup::{OwnBackup, now},
};
use crate::{
    error::{BackupError, Result},
    friendship::contact::FriendContact,
    operations::retention::DAY_SECONDS,
    storage::files::TargetQuota,
};

/// How long a disk in a rotation may stay unplugged while another one receives the backups.
const MAX_TURN_SECONDS: u64 = 31 * DAY_SECONDS;
/// How long runs may continue without a finished check before that is reported.
const MAX_UNCHECKED_SECONDS: u64 = 14 * DAY_SECONDS;

/// The status of one of this machine's backups. Times are in Unix seconds. It contains no secrets.
#[derive(Clone, Default, Debug)]
pub struct BackupStanding {
    /// The name of the backup.
    pub name: String,
    /// The location of the repository, without credentials.
    pub target: String,
    /// The time up to which the backup contains all changes.
    pub complete_at: Option<u64>,
    /// This machine's folders with changes that the last run missed, because they were not yet saved in a version.
    pub unsaved: Vec<String>,
    /// When the backup was last read back without a fault.
    pub checked_at: Option<u64>,
    /// The time at which the backup becomes overdue, unless a run completes first.
    pub behind_at: u64,
    /// The progress of the running job, if any.
    pub progress: Option<JobProgress>,
    /// The stored names that the last run could not back up in full.
    pub lacking: Vec<String>,
    /// A description of the damage that a check has found.
    pub damage: Option<String>,
    /// Why the last run failed.
    pub failure: Option<BackupError>,
    /// The size in bytes of expired snapshots that exceed the automatic pruning budget, and so wait for a manual prune.
    pub waiting_bytes: u64,
    /// The host whose stale lock keeps old snapshots from being removed.
    pub stale_lock: Option<String>,
    /// Descriptions of the items that the backup has lost and that no run could store again. The list may be truncated.
    pub lost: Vec<String>,
    /// Whether the repository's password has been changed with another program.
    pub needs_password: bool,
    /// The error of the last check, if no check has finished for weeks.
    pub unchecked: Option<String>,
    /// Whether snapshots have vanished from the target.
    pub lacks_snapshots: bool,
    /// The current names of the folders that were selected with `--only`.
    pub only: Vec<String>,
    /// Whether the repository is on the same disk as the data directory.
    pub shares_disk: bool,
    /// Where the target is, if not at this machine's site.
    pub site: Option<Site>,
    /// Whether the last run found the target on the local network.
    pub is_nearby: bool,
    /// The target's quota after the last run, if it has one.
    pub quota: Option<TargetQuota>,
    /// The port on which this machine listens for the friend who keeps the backup.
    pub port: Option<u16>,
    /// Since when that friend has not been connected.
    pub apart_since: Option<u64>,
    /// Whether the password was derived from the recovery code of another network.
    pub has_old_code: bool,
    /// The names that are omitted because they are the backups of other networks.
    pub other_backups: Vec<String>,
    /// The empty names that are skipped because an earlier network's snapshots of them contain files.
    pub unrestored: Vec<String>,
    /// The names that are skipped because their snapshots are newer than their current versions.
    pub outdated: Vec<String>,
}

impl BackupService {
    /// Returns the status of each backup, sorted by name. This takes only microseconds.
    pub fn standings(&self) -> Vec<BackupStanding> {
        let backups = lock(&self.backups);
        let all = Vec::from_iter(backups.values().flatten().map(Arc::as_ref));
        let standing = |(name, backup): (&String, &Result<Arc<OwnBackup>>)| match backup {
            Ok(backup) => backup.standing_among(&all),
            Err(why) => BackupStanding { name: name.clone(), failure: Some(why.clone()), ..BackupStanding::default() },
        };
        backups.iter().map(standing).collect()
    }

    /// Records that each backup may lack the saves in `horizon`, until a run begins without them.
    pub fn note_missed(&self, horizon: &Horizon) {
        let backups = Vec::from_iter(lock(&self.backups).values().flatten().cloned());
        backups.iter().for_each(|backup| backup.note_missed(horizon));
    }
}

impl OwnBackup {
    fn takes_turns_with(&self, other: &Self) -> bool {
        self.name != other.name
            && self.settings.target == other.settings.target
            && BTreeSet::from_iter(&self.settings.only) == BTreeSet::from_iter(&other.settings.only)
    }

    /// Returns the time up to which the backup is complete. A time far in the future, from a clock that ran ahead, is
    /// ignored because it would hide that backups have stopped.
    fn complete_at(&self) -> Option<u64> {
        lock(&self.ledger).complete_at.filter(|at| *at <= now().saturating_add(self.settings.warn_after))
    }

    fn behind_at(&self, partners: &[&Self]) -> u64 {
        let own = self.complete_at().unwrap_or(self.settings.added_at);
        let alone = own.saturating_add(self.settings.warn_after);
        if self.settings.is_warn_after_given {
            return alone;
        }
        let latest = partners.iter().filter_map(|partner| partner.complete_at()).max().unwrap_or(0);
        latest.saturating_add(self.settings.warn_after).min(own.saturating_add(MAX_TURN_SECONDS)).max(alone)
    }

    fn standing_among(&self, all: &[&Self]) -> BackupStanding {
        let partners = Vec::from_iter(all.iter().copied().filter(|other| self.takes_turns_with(other)));
        let complete_at = self.complete_at();
        let behind_at = self.behind_at(&partners);
        let gone = lock(&self.ledger).gone.clone().map(BackupError::Gone);
        let failure = match lock(&self.failure).clone() {
            Some(BackupError::OtherRepository(_) | BackupError::NoConfig(_)) if !partners.is_empty() => {
                Some(BackupError::NotPluggedIn(format!("the disk of {}", self.name)))
            }
            Some(lasting) if !lasting.may_pass() => Some(lasting),
            passing if partners.is_empty() => gone.or(passing),
            passing => passing,
        };
        let only = self.chosen_names();
        let ledger = lock(&self.ledger);
        let target = self.settings.target.to_string();
        let is_overdue = |since: u64| ledger.ran_at > Some(since.saturating_add(MAX_UNCHECKED_SECONDS));
        BackupStanding {
            name: self.name.clone(),
            complete_at: complete_at.map(|at| at.min(ledger.missed_since.unwrap_or(at))),
            unsaved: ledger.unsaved.clone(),
            checked_at: ledger.checked_at,
            behind_at,
            progress: self.turn.try_lock().is_err().then(|| self.progress.borrow().clone()),
            lacking: ledger.lacking.keys().cloned().collect(),
            damage: ledger.damage.as_ref().map(|damage| damage.what.clone()),
            failure: if ledger.needs_password { Some(BackupError::PasswordChanged(target.clone())) } else { failure },
            target,
            waiting_bytes: ledger.waiting_bytes,
            stale_lock: ledger.stale_lock.clone(),
            lost: ledger.lost.clone(),
            needs_password: ledger.needs_password,
            unchecked: ledger.unchecked.clone().filter(|(since, _)| is_overdue(*since)).map(|(_, why)| why),
            lacks_snapshots: ledger.lacks_snapshots,
            only,
            shares_disk: ledger.shares_disk,
            site: self.settings.site.clone(),
            is_nearby: ledger.is_nearby,
            quota: ledger.quota,
            port: self.settings.keeper.as_ref().map(|keeper| keeper.link.port),
            apart_since: self.contact.as_ref().and_then(FriendContact::apart_since),
            has_old_code: self.settings.recovery.as_ref().is_some_and(|it| it.network != self.deps.network()),
            other_backups: ledger.other_backups.clone(),
            unrestored: ledger.unrestored.clone(),
            outdated: ledger.outdated.clone(),
        }
    }
}
