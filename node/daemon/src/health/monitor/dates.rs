//! Tracks when each synced folder and pin on this machine was last complete, in Unix seconds.

use std::collections::BTreeMap;

use p2p_node_content::pin::ResolvedPin;
use p2p_node_vfs::GapKind;
use serde::{Deserialize, Serialize};

use super::{MonitorRecord, SharedArchiveStatus, backups::SharedBackupStatus, peer_reports::MAX_REPORT_ROWS};
use crate::{health::verdict::Facts, report::SyncState};

/// A folder that is not up to date, and has not produced a complete version since the time `since`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct FolderLag {
    since: u64,
    version: Option<u64>,
}

/// The timestamps in a status report. Only incomplete items have one, so that an idle machine sends no new reports. An
/// item without a timestamp was complete when its machine was last seen.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerReportDates {
    pub(crate) folders: BTreeMap<String, u64>,
    pub(crate) pins: BTreeMap<String, Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) archive: Option<SharedArchiveStatus>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) backups: BTreeMap<String, SharedBackupStatus>,
}

pub(super) fn pin_name(pin: &ResolvedPin) -> String {
    pin.content.name.clone().unwrap_or_else(|| pin.content.label.clone())
}

impl MonitorRecord {
    /// Updates the times since which folders and pins have been incomplete. An item that has just become incomplete was
    /// last complete at `last_look`. Returns whether the record should be saved immediately.
    pub(super) fn update_dates(&mut self, facts: &Facts, pins: &[ResolvedPin], last_look: u64, now: u64) -> bool {
        let mut lags = BTreeMap::new();
        for folder in &facts.status.folders {
            let has_all_files = folder.skipped.is_empty() && folder.differing.is_empty();
            if folder.state == SyncState::InStep && has_all_files {
                continue;
            }
            let since = match self.lags.get(&folder.name) {
                // A constantly changing folder is never up to date, but it was complete when each new version was made.
                Some(lag) if lag.version != folder.version && has_all_files => now,
                Some(lag) => lag.since,
                None if folder.version.is_none() => now,
                None => last_look,
            };
            lags.insert(folder.name.clone(), FolderLag { since: since.min(now), version: folder.version });
        }
        // A drive's writes that cannot be published are missing from every copy too.
        for gap in facts.gaps.iter().filter(|gap| gap.kind == GapKind::StuckJournal) {
            let since = self.lags.get(&gap.name).map_or(last_look, |lag| lag.since).min(now);
            lags.entry(gap.name.clone()).or_insert(FolderLag { since, version: None });
        }
        self.lags = lags;

        let before = std::mem::take(&mut self.pins);
        for name in pins.iter().map(pin_name) {
            let since = match before.get(&name) {
                _ if facts.is_pin_complete(&name) == Some(true) => None,
                Some(since) => Some(since.unwrap_or(last_look).min(now)),
                None => Some(now),
            };
            self.pins.insert(name, since);
        }
        self.pins != before
    }

    /// Returns the timestamps of all incomplete folders, and of the pins that have been incomplete the longest.
    pub(super) fn dates(&self) -> PeerReportDates {
        let mut pins = Vec::from_iter(&self.pins);
        pins.sort_by_key(|(_, since)| since.unwrap_or(u64::MAX));
        PeerReportDates {
            folders: self.lags.iter().map(|(name, lag)| (name.clone(), lag.since)).collect(),
            pins: pins.into_iter().take(MAX_REPORT_ROWS).map(|(name, since)| (name.clone(), *since)).collect(),
            archive: self.archive,
            backups: BTreeMap::new(),
        }
    }
}
