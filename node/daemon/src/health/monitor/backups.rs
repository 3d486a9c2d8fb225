//! Shares the status of each backup with all machines. Only dates and state are shared, never the target or a secret.

use std::collections::BTreeMap;

use p2p_node_backup::BackupStanding;
use p2p_protocol::{PeerId, site::Site};
use serde::{Deserialize, Serialize};

use crate::{
    node::LocalNode,
    report::{BackupLine, BackupProgress, BackupQuota, BackupState, rfc3339},
};

/// The status of a backup, as published in its writer's status report. Times are Unix seconds.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SharedBackupStatus {
    complete_at: Option<u64>,
    checked_at: Option<u64>,
    behind_at: u64,
    /// Never `behind`. Each machine derives that state from `behind_at`, which works even if the writer has died.
    state: BackupState,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shares_disk: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<Site>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_nearby: bool,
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
            left_out: left_out(standing),
            site: standing.site.clone(),
        }
    }

    fn line(&self, node: &LocalNode, writer: &PeerId, name: &str) -> BackupLine {
        let date = |seconds: u64| rfc3339(seconds.saturating_mul(1000));
        let is_behind =
            matches!(self.state, BackupState::Ok | BackupState::New) && self.behind_at < node.monitor().now();
        BackupLine {
            name: name.to_owned(),
            label: node.services().locate.display_name(writer),
            peer_id: writer.to_string(),
            complete_as_of: self.complete_at.map(date),
            checked: self.checked_at.map(date),
            state: if is_behind { BackupState::Behind } else { self.state },
            left_out: self.left_out.clone(),
            shares_disk: self.shares_disk,
            site: self.site.as_ref().map(Site::to_string),
            nearby: self.is_nearby,
            behind_from: date(self.behind_at),
            ..BackupLine::default()
        }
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

/// Returns the backups of all machines, starting with this machine's.
pub(crate) fn backup_lines(node: &LocalNode) -> Vec<BackupLine> {
    let mut lines = Vec::from_iter(node.backups().service.standings().into_iter().map(|own| own_line(node, own)));
    let mut others = Vec::new();
    for (peer, peer_report) in node.monitor().record().others.reports_where(|report| !report.dates.backups.is_empty()) {
        let backups = peer_report.dates.backups.iter();
        others.extend(backups.map(|(name, backup)| (peer, name.clone(), backup.clone())));
    }
    others.sort_by_key(|(peer, ..)| node.services().catalogue.member_list().is_given_up(peer));
    for (peer, name, backup) in others {
        let member_list = node.services().catalogue.member_list();
        let last_seen = member_list.lock().get(&peer).map_or(0, |entry| entry.last_seen);
        // Hide a departed machine's backup once another machine has taken it over under the same name. After a month, a
        // backup with any name counts as its replacement.
        let is_old = member_list.now().saturating_sub(last_seen) >= p2p_protocol::fresh::MEMBER_TTL.as_secs();
        let is_replaced = member_list.is_given_up(&peer) && lines.iter().any(|line| is_old || line.name == name);
        if !is_replaced {
            lines.push(backup.line(node, &peer, &name));
        }
    }
    lines
}

fn own_line(node: &LocalNode, standing: BackupStanding) -> BackupLine {
    let line = SharedBackupStatus::of(&standing).line(node, &node.fs().names().local(), &standing.name);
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
    BackupLine {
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
    }
}
