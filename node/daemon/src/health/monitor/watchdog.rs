//! Raises an alert if the disk is failing or the reviews have stopped. Reviews read from the disk and can hang on it,
//! whereas the watchdog reads only from memory.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_util::worker::{NextRound, RoundOutcome, Worker, WorkerPlan};

use super::{
    alerts::AlertTimes,
    review::{self, troubles},
};
use crate::{
    health::verdict::{Facts, failing_disk, workers},
    node::{LocalNode, WeakNode},
    report::{DiskState, MachineReport},
};

/// The interval between checks. Two intervals exceed the delay before an alert is raised, so a failing disk is reported
/// within a minute.
const INTERVAL: Duration = Duration::from_secs(20);

/// Starts the watchdog. `this` describes this machine as of the first review.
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
        let this = &self.facts.status.machines[0];
        let label = this.name();
        let monitor = node.monitor();
        let mut findings = workers::findings(&self.facts);
        let is_failing = node.services().store.last_disk_status().state == DiskState::Failing;
        findings.extend(is_failing.then(|| failing_disk(this, &label)));
        if !findings.is_empty() {
            let troubles = troubles(findings.iter(), &label, monitor.repair_delay);
            let times = AlertTimes { now: monitor.now(), settled: 0, calm: 0 };
            // Treat all other keys as undecided, so that the watchdog clears no alerts. The next review clears the
            // watchdog's own alert.
            if monitor.record().alerts.update(troubles, &BTreeMap::new(), |_| true, times).is_unsaved {
                monitor.queues_changed.send_replace(());
                monitor.news.send_replace(());
                monitor.save_soon();
            }
        }
        Ok(NextRound::After(INTERVAL))
    }
}
