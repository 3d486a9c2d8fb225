//! What the file system's workers share.

use p2p_node_content::inspect::ReadError;
use p2p_node_store::StoreError;
use p2p_node_util::worker::{Setback, SetbackKind, WorkerPlan};
use p2p_protocol::{manifest::ManifestForm, replication::LocalTime};

use crate::{Fs, FsError};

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
            FsError::Unanswered(_) | FsError::NotUpgraded(_) | FsError::Joining => SetbackKind::Absence,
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
        if self.deps.catalogue_sync.refresh(name).await {
            return Ok(now);
        }
        let barrier = self.deps.repair.barrier_past(LocalTime(due.min(now))).await;
        barrier.map(|time| time.0).ok_or_else(Setback::no_quorum)
    }

    /// Returns whether every machine's program knows snapshots, and a version that is signed with a higher floor.
    pub(crate) async fn has_snapshots(&self) -> bool {
        self.deps.rollout.form().await == ManifestForm::PrefixTree
    }

    pub(crate) fn now(&self) -> u64 {
        self.deps.references.local_time().0
    }
}
