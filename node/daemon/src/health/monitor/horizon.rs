//! Collects the changes that are in no version yet, on this machine and on the others. They limit the date up to which
//! any site, archive or backup is [complete](p2p_protocol::evidence).

use std::sync::Arc;

use p2p_node_folder::sync::SyncService;
use p2p_node_net::Network;
use p2p_node_vfs::{Fs, GapKind, SaveGap};
use p2p_protocol::evidence::{Horizon, Present};

use super::{Monitor, PeerReport};
use crate::{
    health::known_gaps,
    node::{LocalNode, Services},
};

/// Returns whether the changes in `gap` are missing from a copy that is made now. A backup's run publishes the journal
/// first and then reads this machine's versions, so it does include journalled and unacknowledged changes.
pub(crate) fn is_missed(gap: &SaveGap) -> bool {
    match gap.kind {
        GapKind::Changed | GapKind::Sending | GapKind::Blocked | GapKind::StuckJournal => true,
        GapKind::Journal | GapKind::Unacknowledged => false,
    }
}

impl PeerReport {
    /// Yields the machine's folders with changes that no other machine has, each with the time of the oldest.
    pub(super) fn unsaved_folders(&self) -> impl Iterator<Item = (String, u64)> {
        self.unsaved.iter().filter_map(|name| Some((name.clone(), *self.dates.folders.get(name)?)))
    }
}

/// Finds the unsaved changes. It does not need the node, which the backups are started before.
#[derive(Clone)]
pub(crate) struct UnsavedChanges {
    fs: Fs,
    sync: SyncService,
    network: Network,
    monitor: Arc<Monitor>,
}

impl UnsavedChanges {
    pub(crate) fn new(services: &Services, monitor: Arc<Monitor>) -> Self {
        Self { fs: services.fs.clone(), sync: services.sync.clone(), network: services.network.clone(), monitor }
    }

    /// Returns this machine's folders with such changes, each with the time of the oldest.
    pub(crate) fn own(&self) -> Vec<(String, u64)> {
        let dates = self.monitor.dates().folders;
        let dated = |gap: SaveGap| {
            // The monitor records within seconds when a folder fell behind, and keeps that time across restarts.
            let since = dates.get(&gap.name).copied().unwrap_or_else(|| self.monitor.now());
            (gap.name, since)
        };
        known_gaps(&self.fs, &self.sync.list(), None).into_iter().filter(is_missed).map(dated).collect()
    }

    /// Returns the changes of this machine and of the connected ones. The last report of an offline machine would hold
    /// every date back indefinitely, so its saves count when they arrive.
    pub(crate) fn horizon(&self) -> Horizon {
        let table = self.network.peers().borrow().clone();
        let mut horizon = Horizon::default();
        let record = self.monitor.record();
        for (peer, report) in record.others.reports_where(|report| !report.unsaved.is_empty()) {
            if table.peers.get(&peer).is_some_and(|row| row.connected) {
                horizon.extend(report.unsaved_folders());
            }
        }
        let has_lags = !record.lags.is_empty();
        drop(record);
        // This keeps the polls of an idle machine from listing its folders.
        if has_lags {
            horizon.extend(self.own());
        }
        horizon
    }
}

/// Returns what this machine knows now. Causes no I/O.
pub(super) fn present(node: &LocalNode) -> Present {
    let is_published = node.fs().writer().unpublished().writes == 0;
    Present {
        now: node.monitor().now(),
        catalogue: is_published.then(|| node.services().catalogue.fingerprint().0),
        horizon: UnsavedChanges::new(node.services(), node.monitor().clone()).horizon(),
    }
}
