//! A cluster of daemons on the loopback interface, bootstrapped from the first daemon.

use std::sync::{Condvar, Mutex, PoisonError};

use super::{Daemon, DaemonOptions, Program};

/// Maximum concurrent clusters per test process, regardless of the thread count. The limit is for memory and sockets:
/// daemons mostly wait (two clusters of the scrub suite use a tenth of two cores).
const MAX_CLUSTERS: usize = 4;

static RUNNING: Mutex<usize> = Mutex::new(0);
static PERMIT_RELEASED: Condvar = Condvar::new();

/// A group of connected daemons.
#[derive(Debug)]
pub struct Cluster {
    /// The daemons, in start order.
    pub nodes: Vec<Daemon>,
    // Fields drop in order, so the permit is released after the daemons have stopped.
    _permit: ClusterPermit,
}

impl Cluster {
    /// Starts `count` daemons and waits until each knows all the others.
    #[track_caller]
    pub fn start(program: Program, count: usize) -> Self {
        Self::start_with(program, count, |_, options| options)
    }

    /// Starts a cluster, passing each daemon's index and options through `configure`.
    #[track_caller]
    pub fn start_with(
        program: Program,
        count: usize,
        configure: impl Fn(usize, DaemonOptions) -> DaemonOptions,
    ) -> Self {
        let permit = ClusterPermit::acquire();
        let mut nodes: Vec<Daemon> = Vec::with_capacity(count);
        for index in 0..count {
            let mut options = configure(index, program.daemon());
            if let Some(first) = nodes.first() {
                options = options.bootstrap(first);
            }
            nodes.push(options.start());
        }
        let cluster = Self { nodes, _permit: permit };
        cluster.wait_for_mesh();
        cluster
    }

    /// Waits until each daemon knows all the others.
    #[track_caller]
    pub fn wait_for_mesh(&self) {
        for node in &self.nodes {
            node.wait_for_peers(self.nodes.len() - 1);
        }
    }

    /// Adds a daemon and waits until all the others know it.
    #[track_caller]
    pub fn join(&mut self, options: DaemonOptions) -> &Daemon {
        let first = self.nodes.first().expect("a cluster has a node");
        let daemon = options.bootstrap(first).start();
        self.nodes.push(daemon);
        self.wait_for_mesh();
        self.nodes.last().expect("just pushed")
    }

    /// Kills a daemon and deletes its data directory.
    pub fn destroy(&mut self, index: usize) {
        let mut lost = self.nodes.remove(index);
        lost.kill();
    }

    /// Returns the peer ids, in start order.
    pub fn peer_ids(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.peer_id().to_owned()).collect()
    }
}

impl std::ops::Index<usize> for Cluster {
    type Output = Daemon;

    fn index(&self, index: usize) -> &Daemon {
        &self.nodes[index]
    }
}

impl std::ops::IndexMut<usize> for Cluster {
    fn index_mut(&mut self, index: usize) -> &mut Daemon {
        &mut self.nodes[index]
    }
}

/// A permit to run one cluster.
#[derive(Debug)]
struct ClusterPermit;

impl ClusterPermit {
    fn acquire() -> Self {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let mut running =
            PERMIT_RELEASED.wait_while(running, |count| *count >= MAX_CLUSTERS).unwrap_or_else(PoisonError::into_inner);
        *running += 1;
        Self
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        PERMIT_RELEASED.notify_one();
    }
}
