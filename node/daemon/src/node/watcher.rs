//! Runs background work on a node whenever a watched value changes.

use p2p_node_util::worker::{NextRound, RoundOutcome, Worker, WorkerPlan, changed};
use tokio::sync::watch::Receiver;

use super::{LocalNode, WeakNode};

impl LocalNode {
    /// Drives `round` as a worker that each change of `changes` wakes. Between rounds, it does not keep the node alive.
    pub(crate) fn on_change<T, F>(&self, plan: WorkerPlan, changes: Receiver<T>, round: fn(Self) -> F)
    where
        T: Send + Sync + 'static,
        F: Future<Output = RoundOutcome> + Send + 'static,
    {
        self.tasks().drive(plan, NodeWatcher { node: self.downgrade(), changes, round });
    }
}

struct NodeWatcher<T, F> {
    node: WeakNode,
    changes: Receiver<T>,
    round: fn(LocalNode) -> F,
}

impl<T: Send + Sync + 'static, F: Future<Output = RoundOutcome> + Send + 'static> Worker for NodeWatcher<T, F> {
    async fn round(&mut self) -> RoundOutcome {
        let Some(node) = self.node.upgrade() else { return Ok(NextRound::Never) };
        (self.round)(node).await
    }

    async fn woken(&mut self) {
        changed(&mut self.changes).await;
    }
}
