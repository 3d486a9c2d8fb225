//! Raises the alert that the reviews have stopped. They read from the disk, which may hang; this reads only memory.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_util::worker::{NextRound, RoundOutcome, Worker, WorkerPlan};

use super::{
    alerts::AlertTimes,
    review::{self, troubles},
};
use crate::{
    node::{LocalNode, WeakNode},
    report::MachineReport,
    verdict::{Facts, workers},
};

const INTERVAL: Duration = Duration::from_secs(60);

/// `this` is the machine as the first review saw it.
pub(super) fn start(node: &LocalNode, this: MachineReport) {
    let mut facts = Facts::default();
    facts.status.machines.push(MachineReport { disk: None, ..this });
    node.tasks().drive(WorkerPlan::new("watchdog"), MonitorWatchdog { node: node.downgrade(), facts });
}

struct MonitorWatchdog {
    node: WeakNode,
    facts: Facts,
}

impl Worker for MonitorWatchdog {
    async fn round(&mut self) -> RoundOutcome {
        let Some(node) = self.node.upgrade() else { return Ok(NextRound::Never) };
        self.facts.stalled = node.status().stalled_workers();
        self.facts.stalled.retain(|(worker, _)| worker.name == review::WORKER);
        if !self.facts.stalled.is_empty() {
            let monitor = node.monitor();
            let label = self.facts.status.machines[0].name();
            let troubles = troubles(workers::findings(&self.facts).iter(), &label, monitor.repair_delay);
            let times = AlertTimes { now: monitor.now(), settled: 0, calm: 0 };
            // It knows of no other trouble, and so ends no alert. The next review ends this one.
            if monitor.record().alerts.update(troubles, &BTreeMap::new(), |_| true, times).is_unsaved {
                monitor.queues_changed.send_replace(());
                monitor.news.send_replace(());
                monitor.save_soon();
            }
        }
        Ok(NextRound::After(INTERVAL))
    }
}
