//! The background worker that expires old versions and deleted files.

use std::time::Duration;

use p2p_node_util::worker::{NextRound, RoundOutcome, Worker, WorkerPlan, WorstSetback};
use p2p_protocol::reconcile::Fingerprint;

use super::History;

/// Delay before the first round after a start, which leaves time to connect to the other machines.
const FIRST_ROUND: Duration = Duration::from_mins(5);

impl History {
    pub(crate) fn start_retention(&self) {
        let interval = Duration::from_secs(self.check_interval());
        let plan = WorkerPlan {
            // Run the first round early, so that expiry also happens on a machine that is never up for a full hour.
            first: NextRound::After(interval.min(FIRST_ROUND)),
            gauge: Some(self.deps.replicate.traffic_gauge()),
            retry_on: Some(self.deps.locate.changes()),
            ..WorkerPlan::periodic("retention", interval)
        };
        self.deps.tasks.drive(plan, RetentionWorker { history: self.clone(), examined: None });
    }
}

/// Prunes the versions and snapshots of names that are not being written, and frees deleted files whose trash period is
/// over.
struct RetentionWorker {
    history: History,
    /// The catalogue fingerprint at which `start_periods` last succeeded.
    examined: Option<Fingerprint>,
}

impl Worker for RetentionWorker {
    async fn round(&mut self) -> RoundOutcome {
        let history = &self.history;
        let mut worst = WorstSetback::default();
        let fingerprint = Some(history.deps.catalogue.fingerprint());
        if self.examined != fingerprint && history.names().shares_names() {
            let started = history.start_periods().await;
            if started.is_ok() {
                self.examined = fingerprint;
            }
            worst.note(started);
        }
        worst.note(history.prune_all().await);
        worst.note(history.move_renamed_pins().await);
        worst.note(history.expire_deleted().await);
        worst.note(history.expire_dropped().await);
        history.trees().prune_uses().await;
        worst.into_result()?;
        Ok(NextRound::After(Duration::from_secs(history.check_interval())))
    }
}
