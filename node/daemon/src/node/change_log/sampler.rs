//! Passes periodic snapshots of this node to [`ChangeLog`] and logs the resulting lines.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_cluster::copies::{locate::LocateService, repair::RepairService};
use p2p_node_net::{Keyring, Network};
use p2p_node_store::{DiskState, Store};
use p2p_node_util::worker::WorkerHandle;
use tokio::time::{Instant, sleep_until};

use super::{ChangeLog, DiskFault, LoggedChange, NodeSample};

/// Interval between snapshots: faults are reported within seconds, and a snapshot costs microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The services from which snapshots are read.
#[derive(Debug)]
pub(crate) struct SamplerDeps {
    pub(crate) network: Network,
    pub(crate) keyring: Keyring,
    pub(crate) locate: LocateService,
    pub(crate) repair: RepairService,
    pub(crate) store: Store,
}

/// Logs changes until the task is dropped.
pub(crate) async fn run(sources: SamplerDeps, mut log: ChangeLog, work: WorkerHandle) {
    loop {
        for LoggedChange { warning, text } in log.observe(Instant::now().into_std(), sources.snapshot()) {
            if warning {
                tracing::warn!("{text}");
            } else {
                tracing::info!("{text}");
            }
        }
        let next = Instant::now() + POLL_INTERVAL;
        work.waiting(next);
        sleep_until(next).await;
    }
}

impl SamplerDeps {
    fn snapshot(&self) -> NodeSample {
        let (membership, health) = (self.keyring.current(), self.repair.health());
        let name = |peer| self.locate.label(peer).map_or_else(|| peer.to_string(), |label| label.as_str().to_owned());
        let table = self.network.peers().borrow().clone();
        // An open network has no fixed members, so its peers are not tracked.
        let members = table.peers.iter().filter(|(_, row)| row.connected && membership.is_private());
        NodeSample {
            connected: members.map(|(peer, _)| (*peer, name(peer))).collect(),
            excluded: membership.excluded_peers(),
            key_version: membership.key_version(),
            repaired_bytes: health.repaired_bytes,
            missing: health.missing as u64,
            faults: self.faults(),
        }
    }

    fn faults(&self) -> BTreeMap<DiskFault, String> {
        let mut faults = BTreeMap::new();
        let (usage, disk) = (self.store.usage(), self.store.disk());
        if let (DiskState::ReadOnly | DiskState::Failing, Some(complaint)) = (disk.state, disk.problem()) {
            let text = format!("No new data is stored on this machine: {complaint}. Other machines store it instead.");
            faults.insert(DiskFault::Failing, text);
        } else if disk.state == DiskState::Full || (usage.full && usage.capacity_bytes > 0) {
            let text = "The disk is full: other machines keep the copies that do not fit here.";
            faults.insert(DiskFault::Full, text.to_owned());
        }
        if self.store.damaged(None, 1).is_ok_and(|damaged| !damaged.is_empty()) {
            let text = "Some data on this disk is damaged, and no connected machine has a copy.";
            faults.insert(DiskFault::Damage, text.to_owned());
        }
        faults
    }
}
