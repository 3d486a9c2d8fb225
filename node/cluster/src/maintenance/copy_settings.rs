//! Applies the replica count that users have set for each name.
//!
//! A reduction requested by another machine takes effect only after the trash period, so the worker runs on a timer as
//! well as after each change.

use std::time::Duration;

use p2p_node_util::worker::{NextRound, RoundOutcome, TaskGroup, Worker, WorkerPlan};

use crate::{
    copies::repair::RepairService,
    names::trash_clock::{TrashClock, check_interval},
};

struct CopySettingsWorker {
    repair: RepairService,
    trash_period: Duration,
}

/// Starts the worker, which runs until the node stops.
pub fn start(repair: RepairService, trash_period: Duration, tasks: &TaskGroup) {
    tasks.drive(WorkerPlan::new("numbers of copies"), CopySettingsWorker { repair, trash_period });
}

impl Worker for CopySettingsWorker {
    async fn round(&mut self) -> RoundOutcome {
        let catalogue = &self.repair.deps().catalogue;
        catalogue.apply_copy_settings(|| TrashClock::now(&self.repair), self.trash_period).await?;
        Ok(NextRound::After(check_interval(self.trash_period)))
    }

    async fn woken(&mut self) {
        self.repair.deps().catalogue.copy_settings_changed().await;
    }
}
