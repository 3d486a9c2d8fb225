//! Shares the status of each backup with all machines. Only dates and state are shared, never the target or a secret.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_backup::BackupStanding;
use p2p_protocol::{
    PeerId,
    evidence::{Evidence, Horizon, Present, complete_as_of},
    site::Site,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::horizon::present;
use crate::{
    node::LocalNode,
    report::{BackupLine, BackupProgress, BackupQuota, BackupState, rfc3339},
};

/// The maximum number of a backup's folders in a status report, whose size is limited.
const MAX_SHARED_NAMES: usize = 8;

/// How long a writer that has connected again needs to receive the versions that it lacks, and to send a new report.
const CATCHING_UP: Duration = Duration::from_mins(2);

/// The status of a backup, as published in its writer's status report. Times are Unix seconds.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SharedBackupStatus {
    complete_at: Option<u64>,
    checked_at: Option<u64>,
    behind_at: u64,
    /// Never `behind`. Each machine derives that state from `behind_at`, which works even if the writer has died.
    state: BackupState,
    /// The folders that the backup is limited to. Empty if it has all, or too many to list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    only: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shares_disk: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<Site>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_nearby: bool,
}

/// What this machine knows of a backup that its disconnected writer cannot.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct BackupSighting {
    /// The time in the writer's report. The sighting ends when that changes.
    reported_at: u64,
    complete_at: u64,
    /// When the writer was last seen to be disconnected.
    #[serde(skip)]
    apart_at: Option<Instant>,
}

fn sighting_key(writer: &PeerId, name: &str) -> String {
    format!("{writer}/{name}")
}

/// A backup of any machine.
pub(super) struct KnownBackup {
    pub(super) line: BackupLine,
    pub(super) evidence: Evidence,
}

impl SharedBackupStatus {
    fn of(standing: &BackupStanding) -> Self {
        let state = match standing {
            BackupStanding { damage: Some(_), .. } => BackupState::Damaged,
            BackupStanding { failure: Some(why), .. } if !why.may_pass() => BackupState::Failed,
            BackupStanding { lacking, .. } if !lacking.is_empty() => BackupState::Incomplete,
            BackupStanding { complete_at: None, .. } => BackupState::New,
            _ => BackupState::Ok,
        };
        let BackupStanding { complete_at, checked_at, behind_at, shares_disk, is_nearby, .. } = *standing;
        Self {
            complete_at,
            checked_at,
            behind_at,
            shares_disk,
            is_nearby,
            state,
            only: if standing.only.len() <= MAX_SHARED_NAMES { standing.only.clone() } else { Vec::new() },
            left_out: left_out(standing),
            site: standing.site.clone(),
        }
    }

    /// Returns the time in the report, or an earlier one if this machine knows better.
    fn complete_at(&self, sighting: Option<&BackupSighting>) -> Option<u64> {
        let sighting = sighting.filter(|sighting| Some(sighting.reported_at) == self.complete_at);
        sighting.map(|sighting| sighting.complete_at).or(self.complete_at)
    }

    fn known(&self, node: &LocalNode, writer: &PeerId, name: &str, present: &Present) -> KnownBackup {
        let at = self.complete_at(node.monitor().record().backups.get(&sighting_key(writer, name)));
        let folders = node.services().catalogue.coverage(&self.only, &present.horizon);
        let evidence = Evidence { folders, catalogue: None, at };
        let date = |seconds: u64| rfc3339(seconds.saturating_mul(1000));
        let is_behind = matches!(self.state, BackupState::Ok | BackupState::New) && self.behind_at < present.now;
        let line = BackupLine {
            name: name.to_owned(),
            label: node.services().locate.display_name(writer),
            peer_id: writer.to_string(),
            complete_as_of: complete_as_of(&evidence, present).map(date),
            checked: self.checked_at.map(date),
            state: if is_behind { BackupState::Behind } else { self.state },
            left_out: self.left_out.clone(),
            shares_disk: self.shares_disk,
            site: self.site.as_ref().map(Site::to_string),
            nearby: self.is_nearby,
            behind_from: date(self.behind_at),
            ..BackupLine::default()
        };
        KnownBackup { line, evidence }
    }
}

fn left_out(BackupStanding { only, unrestored, outdated, .. }: &BackupStanding) -> Vec<String> {
    /// The maximum number of names listed, to keep the status report small.
    const MAX_NAMED: usize = 3;
    let listed = |names: &[String]| {
        let named = names.iter().take(MAX_NAMED).map(|name| format!("{name:.40}"));
        let more = (names.len() > MAX_NAMED).then(|| format!("{} more", names.len() - MAX_NAMED));
        crate::messages::listed(named.chain(more).collect())
    };
    let mut all = Vec::new();
    if !only.is_empty() {
        all.push(format!("all but {}", listed(only)));
    }
    if !unrestored.is_empty() {
        all.push(format!(
            "the empty {}, whose earlier files have not been restored with `p2p-node backup restore`",
            listed(unrestored)
        ));
    }
    if !outdated.is_empty() {
        all.push(format!(
            "{}, whose newer files have not been restored with `p2p-node backup restore`",
            listed(outdated)
        ));
    }
    all
}

/// Returns this machine's backups, by name.
pub(super) fn own_backup_statuses(node: &LocalNode) -> BTreeMap<String, SharedBackupStatus> {
    let standings = node.backups().service.standings();
    standings.iter().map(|standing| (standing.name.clone(), SharedBackupStatus::of(standing))).collect()
}

fn other_backups(node: &LocalNode) -> Vec<(PeerId, String, SharedBackupStatus)> {
    let mut others = Vec::new();
    for (peer, peer_report) in node.monitor().record().others.reports_where(|report| !report.dates.backups.is_empty()) {
        let backups = peer_report.dates.backups.iter();
        others.extend(backups.map(|(name, backup)| (peer, name.clone(), backup.clone())));
    }
    others
}

/// Moves back the dates of the backups whose writers are disconnected, and so do not hear of the saves in `horizon`.
pub(super) fn note_missed(node: &LocalNode, horizon: &Horizon) {
    let table = node.services().network.peers().borrow().clone();
    let mut sightings = BTreeMap::new();
    for (peer, name, backup) in other_backups(node) {
        let key = sighting_key(&peer, &name);
        let Some(reported_at) = backup.complete_at else { continue };
        let earlier = node.monitor().record().backups.get(&key).copied().filter(|old| old.reported_at == reported_at);
        let sighting = if table.peers.get(&peer).is_some_and(|row| row.connected) {
            earlier.filter(|old| old.apart_at.is_some_and(|at| at.elapsed() < CATCHING_UP))
        } else {
            let folders = node.services().catalogue.coverage(&backup.only, horizon);
            let complete_at = horizon.limit(&folders, earlier.map_or(reported_at, |old| old.complete_at));
            (complete_at < reported_at).then(|| BackupSighting {
                reported_at,
                complete_at,
                apart_at: Some(Instant::now()),
            })
        };
        sightings.extend(sighting.map(|sighting| (key, sighting)));
    }
    node.monitor().record().backups = sightings;
}

/// Returns the backups of all machines, starting with this machine's.
pub(crate) fn backup_lines(node: &LocalNode) -> Vec<BackupLine> {
    known_backups(node, &present(node)).into_iter().map(|backup| backup.line).collect()
}

pub(super) fn known_backups(node: &LocalNode, present: &Present) -> Vec<KnownBackup> {
    let own = node.backups().service.standings().into_iter();
    let mut known = Vec::from_iter(own.map(|standing| own_backup(node, standing, present)));
    let mut others = other_backups(node);
    others.sort_by_key(|(peer, ..)| node.services().catalogue.member_list().is_given_up(peer));
    for (peer, name, backup) in others {
        let member_list = node.services().catalogue.member_list();
        let last_seen = member_list.lock().get(&peer).map_or(0, |entry| entry.last_seen);
        // Hide a departed machine's backup once another machine has taken it over under the same name. After a month, a
        // backup with any name counts as its replacement.
        let is_old = member_list.now().saturating_sub(last_seen) >= p2p_protocol::fresh::MEMBER_TTL.as_secs();
        let is_replaced = member_list.is_given_up(&peer) && known.iter().any(|other| is_old || other.line.name == name);
        if !is_replaced {
            known.push(backup.known(node, &peer, &name, present));
        }
    }
    known
}

fn own_backup(node: &LocalNode, standing: BackupStanding, present: &Present) -> KnownBackup {
    let status = SharedBackupStatus { only: standing.only.clone(), ..SharedBackupStatus::of(&standing) };
    let KnownBackup { line, evidence } = status.known(node, &node.fs().names().local(), &standing.name, present);
    let BackupStanding { lacking, damage, failure, unsaved, .. } = standing;
    let lacks = (!lacking.is_empty()).then(|| format!("it is missing files from {}", crate::messages::listed(lacking)));
    let failure = failure.map(|why| why.to_string());
    let problem = match line.state {
        BackupState::Damaged => damage,
        BackupState::Incomplete => lacks,
        BackupState::Behind if failure.is_none() && !unsaved.is_empty() => {
            Some(format!("it cannot include the changes in {} until they are saved", crate::messages::listed(unsaved)))
        }
        _ => failure,
    };
    let line = BackupLine {
        target: Some(standing.target),
        progress: standing.progress.map(|now| BackupProgress { bytes: now.bytes, total_bytes: now.total_bytes }),
        problem,
        prunable_bytes: (standing.waiting_bytes > 0).then_some(standing.waiting_bytes),
        stale_lock: standing.stale_lock,
        lost: standing.lost,
        needs_password: standing.needs_password,
        unchecked: standing.unchecked,
        lacks_snapshots: standing.lacks_snapshots,
        quota: standing.quota.map(|quota| BackupQuota {
            size: quota.size,
            used: quota.used,
            nearly_full: quota.used >= quota.warning_level(),
        }),
        port: standing.port,
        apart_since: standing.apart_since.map(|seconds| rfc3339(seconds.saturating_mul(1000))),
        old_recovery_code: standing.has_old_code,
        other_backups: standing.other_backups,
        ..line
    };
    KnownBackup { line, evidence }
}
