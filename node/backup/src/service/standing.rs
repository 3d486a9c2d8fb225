//! How each backup stands, alone and among the disks that take turns with it.

use std::{collections::BTreeSet, sync::Arc};

use p2p_node_util::{lock, progress::JobProgress};

use super::{BackupService, OwnBackup};
use crate::{BackupError, Result, now, retention::DAY_SECONDS};

/// How long a disk may be away while another takes its turn.
const MAX_TURN_SECONDS: u64 = 31 * DAY_SECONDS;
/// For how long runs may go on without a check that comes to its end.
const MAX_UNCHECKED_SECONDS: u64 = 14 * DAY_SECONDS;

/// How a backup of this machine stands. Times are Unix seconds. It has no secret.
#[derive(Clone, Default, Debug)]
pub struct BackupStanding {
    /// What the user calls it.
    pub name: String,
    /// Where it is.
    pub target: String,
    /// The time up to which it has all changes.
    pub complete_at: Option<u64>,
    /// The folders of this machine whose changes the last run could not get, because they were in no version.
    pub unsaved: Vec<String>,
    /// When it was last read back without a fault.
    pub checked_at: Option<u64>,
    /// From when on it counts as behind, unless a run completes.
    pub behind_at: u64,
    /// Set while a job works on it.
    pub progress: Option<JobProgress>,
    /// The stored names of which the last run left something out.
    pub lacking: Vec<String>,
    /// What a check has found wrong.
    pub damage: Option<String>,
    /// Why the last run failed.
    pub failure: Option<BackupError>,
    /// The bytes of old snapshots that are too many to go without a person.
    pub waiting_bytes: u64,
    /// The host whose stale lock keeps old snapshots from being removed.
    pub stale_lock: Option<String>,
    /// The first things that it has lost, and that no run could store again.
    pub lost: Vec<String>,
    /// Whether its password has been changed with another program.
    pub needs_password: bool,
    /// Why no check has come to its end for weeks.
    pub unchecked: Option<String>,
    /// Whether snapshots have vanished from its target.
    pub lacks_snapshots: bool,
    /// The present names of the folders that it was given with `--only`.
    pub only: Vec<String>,
    /// The items that it leaves out because they were encrypted without a name.
    pub keyless: u64,
    /// The empty names that it leaves out because an earlier network's snapshots have files.
    pub unrestored: Vec<String>,
    /// The names that it leaves out because its snapshots of them are newer.
    pub outdated: Vec<String>,
}

impl BackupService {
    /// Returns how each backup stands, by name. It takes microseconds.
    pub fn standings(&self) -> Vec<BackupStanding> {
        let backups = lock(&self.backups);
        let all = Vec::from_iter(backups.values().flatten().map(Arc::as_ref));
        let standing = |(name, backup): (&String, &Result<Arc<OwnBackup>>)| match backup {
            Ok(backup) => backup.standing_among(&all),
            Err(why) => BackupStanding { name: name.clone(), failure: Some(why.clone()), ..BackupStanding::default() },
        };
        backups.iter().map(standing).collect()
    }
}

impl OwnBackup {
    fn takes_turns_with(&self, other: &Self) -> bool {
        self.name != other.name
            && self.settings.target == other.settings.target
            && BTreeSet::from_iter(&self.settings.only) == BTreeSet::from_iter(&other.settings.only)
    }

    /// A date from a clock that ran ahead would hide that it has stopped.
    fn complete_at(&self) -> Option<u64> {
        lock(&self.ledger).complete_at.filter(|at| *at <= now().saturating_add(self.settings.warn_after))
    }

    fn behind_at(&self, partners: &[&Self]) -> u64 {
        let own = self.complete_at().unwrap_or(self.settings.added_at);
        let alone = own.saturating_add(self.settings.warn_after);
        if self.settings.has_own_warn_after() {
            return alone;
        }
        let latest = partners.iter().filter_map(|partner| partner.complete_at()).max().unwrap_or(0);
        latest.saturating_add(self.settings.warn_after).min(own.saturating_add(MAX_TURN_SECONDS)).max(alone)
    }

    fn standing_among(&self, all: &[&Self]) -> BackupStanding {
        let partners = Vec::from_iter(all.iter().copied().filter(|other| self.takes_turns_with(other)));
        let complete_at = self.complete_at();
        let behind_at = self.behind_at(&partners);
        let failure = match lock(&self.failure).clone() {
            Some(BackupError::OtherRepository(_) | BackupError::NoConfig(_)) if !partners.is_empty() => {
                Some(BackupError::NotPluggedIn(format!("the disk of {}", self.name)))
            }
            failure => failure,
        };
        let ledger = lock(&self.ledger);
        let target = self.settings.target.to_string();
        let is_overdue = |since: u64| ledger.ran_at > Some(since.saturating_add(MAX_UNCHECKED_SECONDS));
        BackupStanding {
            name: self.name.clone(),
            complete_at,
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
            only: match ledger.chosen_names.is_empty() {
                true => self.settings.only.clone(),
                false => ledger.chosen_names.iter().cloned().collect(),
            },
            keyless: ledger.keyless,
            unrestored: ledger.unrestored.clone(),
            outdated: ledger.outdated.clone(),
        }
    }
}
