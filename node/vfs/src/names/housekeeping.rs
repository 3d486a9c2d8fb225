//! Helpers shared by the file system's background workers.

use p2p_node_content::inspect::ReadError;
use p2p_node_store::StoreError;
use p2p_node_util::worker::{Setback, SetbackKind, WorkerPlan};
use p2p_protocol::replication::LocalTime;

use super::Names;
use crate::error::FsError;

impl Names {
    /// Returns the plan for a worker whose rounds may wait for a long transfer, either its own or one by the name's
    /// writer.
    pub(crate) fn worker_plan(&self, name: &'static str, subject: &str) -> WorkerPlan {
        WorkerPlan {
            subject: Some(subject.to_owned()),
            gauge: Some(self.deps.replicate.traffic_gauge()),
            retry_on: Some(self.deps.locate.changes()),
            ..WorkerPlan::new(name)
        }
    }

    /// Classifies a worker's error as caused by an offline machine, as already reported, or as a fault.
    pub(crate) fn setback(&self, error: FsError) -> Setback {
        let kind = match &error {
            // The replica count already reports lost data and how to give up on it.
            _ if self.trees().is_lost(&error) => SetbackKind::Reported,
            FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. }) => SetbackKind::Absence,
            FsError::Unanswered(_) | FsError::Joining => SetbackKind::Absence,
            FsError::Store(StoreError::Unreadable(_)) => SetbackKind::Reported,
            FsError::Store(_) => SetbackKind::Fault,
            _ if self.deps.locate.reachable() == 0 && !self.trees().attendance().is_all_connected() => {
                SetbackKind::Absence
            }
            _ => SetbackKind::Fault,
        };
        Setback::new(kind, error)
    }

    /// Returns the running time up to which this machine has seen all other machines' changes to `name`. Fails if that
    /// time has not passed `due` yet.
    ///
    /// If a quorum answers, the result is the current time. Otherwise it is the *barrier*, the time since which every
    /// storing peer has completed a catalogue sync with this node. The barrier advances even if the machines are never
    /// all online at once.
    pub(crate) async fn informed_until(&self, name: &str, due: u64) -> Result<u64, Setback> {
        let now = self.now();
        if self.deps.catalogue_sync.refresh(name).await {
            return Ok(now);
        }
        let barrier = self.deps.repair.barrier_past(LocalTime(due.min(now))).await;
        barrier.map(|time| time.0).ok_or_else(Setback::no_quorum)
    }

    pub(crate) fn now(&self) -> u64 {
        self.deps.references.local_time().0
    }
}
