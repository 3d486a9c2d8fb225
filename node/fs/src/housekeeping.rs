//! The worker that ends the periods of versions and deleted files, and what the file system's workers share.

use std::time::Duration;

use p2p_node_content::inspect::ReadError;
use p2p_node_store::StoreError;
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan, WorstSetback};
use p2p_protocol::{reconcile::Fingerprint, replication::LocalTime};

use crate::{Fs, FsError};

/// Leaves the time to meet the other machines after a start.
const FIRST_ROUND: Duration = Duration::from_secs(300);

impl Fs {
    /// Returns the plan of a worker whose rounds may wait for a long transfer, their own or that of a name's writer.
    pub(crate) fn worker_plan(&self, name: &'static str, subject: &str) -> WorkerPlan {
        WorkerPlan {
            subject: Some(subject.to_owned()),
            gauge: Some(self.deps.replicate.traffic_gauge()),
            retry_on: Some(self.deps.locate.changes()),
            ..WorkerPlan::new(name)
        }
    }

    /// Tells an error that a sleeping machine explains from one that is a failure.
    pub(crate) fn setback(&self, error: FsError) -> Setback {
        let kind = match &error {
            // The census names what is lost, and how to give it up.
            _ if self.is_lost(&error) => SetbackKind::Reported,
            FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. }) => SetbackKind::Absence,
            FsError::Unanswered(_) | FsError::NotUpgraded(_) => SetbackKind::Absence,
            FsError::Store(StoreError::Unreadable(_)) => SetbackKind::Reported,
            FsError::Store(_) => SetbackKind::Fault,
            _ if self.deps.locate.reachable() == 0 && !self.is_all_connected() => SetbackKind::Absence,
            _ => SetbackKind::Fault,
        };
        Setback::new(kind, error)
    }

    /// Returns the running time up to which this machine knows what the others have done to a name, once that has
    /// passed `due`. A quorum tells it at once. Where some machines are always off, the barrier does in time.
    pub(crate) async fn informed_until(&self, name: &str, due: u64) -> Result<u64, Setback> {
        let now = self.now();
        if self.deps.catch_up.refresh(name).await {
            return Ok(now);
        }
        let barrier = self.deps.repair.barrier_past(LocalTime(due.min(now))).await;
        barrier.map(|time| time.0).ok_or_else(Setback::no_quorum)
    }

    pub(crate) fn start_retention(&self) {
        let interval = Duration::from_secs(self.check_interval());
        let plan = WorkerPlan {
            // A machine that never runs for an hour must end its periods too.
            first: NextRound::After(interval.min(FIRST_ROUND)),
            gauge: Some(self.deps.replicate.traffic_gauge()),
            retry_on: Some(self.deps.locate.changes()),
            ..WorkerPlan::periodic("retention", interval)
        };
        self.deps.tasks.drive(plan, RetentionWorker { fs: self.clone(), examined: None });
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
            let started = fs.start_periods().await;
            if started.is_ok() {
                self.examined = fingerprint;
            }
            worst.note(started);
        }
        worst.note(fs.thin_all().await);
        worst.note(fs.move_renamed_pins().await);
        worst.note(fs.expire_deleted().await);
        worst.note(fs.expire_dropped().await);
        fs.prune_uses().await;
        worst.into_result()?;
        Ok(NextRound::After(Duration::from_secs(fs.check_interval())))
    }
}
