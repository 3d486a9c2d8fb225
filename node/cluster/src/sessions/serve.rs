//! Admits inbound sessions, with a global limit, a per-peer limit and a per-peer budget.
//!
//! Creating a peer id costs nothing, so an attacker can fill every slot that is open to unknown peers. Known peers
//! therefore have priority and reserved slots.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use libp2p::PeerId;
use p2p_node_net::{InboundStream, Stream};
use p2p_node_util::{runner::now, worker::WorkerHandle};
use tokio::{
    sync::mpsc,
    task::{Id, JoinSet},
    time::{sleep, timeout},
};

use super::SessionError;

/// Maximum number of inbound streams waiting to be accepted.
pub(crate) const ACCEPT_BACKLOG: usize = 16;
/// Maximum number of sessions that wait to be served. Unknown peers are queued too, so that a burst of honest
/// newcomers is not rejected.
const MAX_QUEUED: usize = 64;
/// Number of sessions served concurrently. Each holds its handler's state and at most two 64 KiB frames: 3 MiB in total
/// with the reserved slots.
const MAX_CONCURRENT: usize = 16;
/// Additional slots reserved for known peers.
const RESERVED_FOR_KNOWN: usize = 8;
/// Maximum number of tracked budgets. A fully refilled budget can be dropped, so only busy peers count towards this
/// limit.
const MAX_BUDGETS: usize = 1024;
/// Timeout for a whole session.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(300);

/// A protocol's handler for inbound sessions.
pub(crate) trait SessionHandler: Send + 'static {
    /// Maximum served or queued sessions per peer. The default allows two concurrent sessions, or one session plus an
    /// earlier one that the peer has abandoned.
    const MAX_PER_PEER: usize = 2;
    /// The per-peer request budget, created full on first use.
    type Budget: SessionBudget;
    /// The result of a completed session.
    type Done: Send + 'static;

    /// Returns whether a peer is known, and so gets priority and reserved slots.
    fn is_known(&self, peer: &PeerId) -> bool;

    /// Serves one session until its opener closes it. The future is dropped after [`SESSION_TIMEOUT`].
    fn session(
        &self,
        peer: PeerId,
        stream: Stream,
        budget: Arc<Self::Budget>,
    ) -> BoxFuture<'static, Result<Self::Done, SessionError>>;

    /// Handles the end of a session. No other session is admitted until this returns.
    fn on_ended(
        &mut self,
        peer: PeerId,
        started: Instant,
        outcome: Result<Self::Done, SessionError>,
    ) -> impl Future<Output = ()> + Send;
}

/// One peer's request budget.
pub(crate) trait SessionBudget: Default + Send + Sync + 'static {
    /// Charges for opening a session. Returns `false` if the peer's debt is too high.
    fn try_open(&self) -> bool {
        true
    }

    /// Returns whether the budget is fully refilled.
    fn is_full(&self) -> bool;
}

/// Waits for the `time` that a token bucket demands. Skips a zero-length sleep, which would still take a timer tick.
pub(crate) async fn wait_for_tokens(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

/// Serves inbound sessions until the network stops.
pub(crate) async fn run<S: SessionHandler>(
    mut service: S,
    mut inbound: mpsc::Receiver<InboundStream>,
    work: WorkerHandle,
) {
    let mut sessions: JoinSet<(PeerId, Instant, Result<S::Done, SessionError>)> = JoinSet::new();
    let mut running: HashMap<Id, PeerId> = HashMap::new();
    let mut waiting: VecDeque<(PeerId, Stream, Arc<S::Budget>)> = VecDeque::new();
    let mut budgets: HashMap<PeerId, Arc<S::Budget>> = HashMap::new();
    let mut finished = 0;
    loop {
        // Sessions start in arrival order, known peers first.
        while let Some(next) = next_to_serve(sessions.len(), waiting.iter().map(|(peer, ..)| service.is_known(peer)))
            && let Some((peer, stream, budget)) = waiting.remove(next)
        {
            let (session, started) = (service.session(peer, stream, budget), now());
            let task = sessions.spawn(async move {
                let outcome = timeout(SESSION_TIMEOUT, session).await;
                (peer, started, outcome.unwrap_or(Err(SessionError::Timeout)))
            });
            running.insert(task.id(), peer);
        }
        match sessions.len() as u64 {
            0 => work.idle(),
            running => work.working(finished, Some(finished + running)),
        }
        tokio::select! {
            arrived = inbound.recv() => {
                let Some((peer, stream)) = arrived else { return };
                let Some(budget) = budget_of(&mut budgets, peer) else { continue };
                let all = running.values().chain(waiting.iter().map(|(peer, ..)| peer));
                // Dropping the stream closes it; the peer tries again later.
                if all.filter(|other| **other == peer).count() >= S::MAX_PER_PEER || !budget.try_open() {
                    tracing::debug!(%peer, "too many sessions from one peer");
                } else if waiting.len() >= if service.is_known(&peer) { 2 * MAX_QUEUED } else { MAX_QUEUED } {
                    tracing::debug!(%peer, "too many queued sessions");
                } else {
                    waiting.push_back((peer, stream, budget));
                }
            }
            Some(done) = sessions.join_next_with_id(), if !sessions.is_empty() => {
                finished += 1;
                match done {
                    Ok((task, (peer, started, outcome))) => {
                        running.remove(&task);
                        service.on_ended(peer, started, outcome).await;
                    }
                    // A session task fails only by panicking.
                    Err(panicked) => drop(running.remove(&panicked.id())),
                }
            }
        }
    }
}

/// Returns the index of the queued session to start next, if a slot is free. `waiting` yields whether each peer is
/// known.
fn next_to_serve(running: usize, mut waiting: impl Iterator<Item = bool> + Clone) -> Option<usize> {
    let known = waiting.clone().position(|known| known).filter(|_| running < MAX_CONCURRENT + RESERVED_FOR_KNOWN);
    known.or_else(|| waiting.position(|known| !known).filter(|_| running < MAX_CONCURRENT))
}

/// Returns the peer's budget, creating it if needed. Returns `None` if too many peers are busy.
fn budget_of<B: SessionBudget>(budgets: &mut HashMap<PeerId, Arc<B>>, peer: PeerId) -> Option<Arc<B>> {
    if !budgets.contains_key(&peer) && budgets.len() >= MAX_BUDGETS {
        budgets.retain(|_, budget| Arc::strong_count(budget) > 1 || !budget.is_full());
        if budgets.len() >= MAX_BUDGETS {
            return None;
        }
    }
    Some(budgets.entry(peer).or_default().clone())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[derive(Default)]
    struct StubBudget(AtomicBool);

    impl SessionBudget for StubBudget {
        fn is_full(&self) -> bool {
            !self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn known_peers_have_priority_and_reserved_slots() {
        let [stranger, known] = [false, true];
        let next_index = |running, waiting: &[bool]| next_to_serve(running, waiting.iter().copied());
        assert_eq!(next_index(0, &[]), None);
        assert_eq!(next_index(MAX_CONCURRENT - 1, &[stranger, stranger]), Some(0));
        assert_eq!(next_index(MAX_CONCURRENT, &[stranger, stranger]), None);
        assert_eq!(next_index(MAX_CONCURRENT, &[stranger, known, known]), Some(1));
        assert_eq!(next_index(MAX_CONCURRENT + RESERVED_FOR_KNOWN, &[stranger, known]), None);
    }

    /// Only a fully refilled, unused budget may be evicted. Evicting a budget that is partly spent or in use would give
    /// its peer a fresh one.
    #[test]
    fn budget_table_is_bounded_and_evicts_only_full_unused_budgets() {
        let mut budgets: HashMap<PeerId, Arc<StubBudget>> = HashMap::new();
        let busy: Vec<PeerId> = (0..MAX_BUDGETS).map(|_| PeerId::random()).collect();
        let owe = |budgets: &HashMap<PeerId, Arc<StubBudget>>, owes| {
            budgets.values().for_each(|budget| budget.0.store(owes, Ordering::Relaxed));
        };
        for peer in &busy {
            budget_of(&mut budgets, *peer).expect("below the limit");
        }
        owe(&budgets, true);
        assert!(budget_of(&mut budgets, PeerId::random()).is_none(), "all of them owe something");
        let served = budget_of(&mut budgets, busy[7]).expect("it is known");
        owe(&budgets, false);
        assert!(budget_of(&mut budgets, PeerId::random()).is_some());
        assert_eq!(budgets.len(), 2, "full budgets are dropped");
        let again = budget_of(&mut budgets, busy[7]).expect("it is known");
        assert!(Arc::ptr_eq(&served, &again), "two sessions of one peer have one budget");
    }
}
