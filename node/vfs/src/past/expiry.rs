//! The worker that ends the periods of versions and deleted files.

use std::time::Duration;

use p2p_node_util::worker::{NextRound, RoundOutcome, Worker, WorkerPlan, WorstSetback};
use p2p_protocol::reconcile::Fingerprint;

use crate::{Fs, Past};

/// Leaves the time to meet the other machines after a start.
const FIRST_ROUND: Duration = Duration::from_secs(300);

impl Past<'_> {
    pub(crate) fn start_retention(&self) {
        let interval = Duration::from_secs(self.check_interval());
        let plan = WorkerPlan {
            // A machine that never runs for an hour must end its periods too.
            first: NextRound::After(interval.min(FIRST_ROUND)),
            gauge: Some(self.fs.deps.replicate.traffic_gauge()),
            retry_on: Some(self.fs.deps.locate.changes()),
            ..WorkerPlan::periodic("retention", interval)
        };
        self.fs.deps.tasks.drive(plan, RetentionWorker { fs: self.fs.clone(), examined: None });
    }
}

/// Thins the versions and snapshots of names that nothing writes, and frees the deleted files whose time is over.
struct RetentionWorker {
    fs: Fs,
    /// The catalogue in which all periods have been started.
    examined: Option<Fingerprint>,
}

impl Worker for RetentionWorker {
    async fn round(&mut self) -> RoundOutcome {
        let fs = &self.fs;
        let mut worst = WorstSetback::default();
        let fingerprint = Some(fs.deps.catalogue.fingerprint());
        if self.examined != fingerprint && fs.shares_names() {
            let started = fs.past().start_periods().await;
            if started.is_ok() {
                self.examined = fingerprint;
            }
            worst.note(started);
        }
        worst.note(fs.past().prune_all().await);
        worst.note(fs.move_renamed_pins().await);
        worst.note(fs.past().expire_deleted().await);
        worst.note(fs.past().expire_dropped().await);
        fs.prune_uses().await;
        worst.into_result()?;
        Ok(NextRound::After(Duration::from_secs(fs.past().check_interval())))
    }
}
