//! A cluster of daemons on the loopback interface, bootstrapped from the first daemon.

use super::{Daemon, DaemonOptions, Program, TIMEOUT, wait_until};
use crate::settled::check_settled;

/// Waits until these daemons know each other and no other storing peer, and have [settled](crate::settled).
#[track_caller]
pub fn settled<'a>(nodes: impl IntoIterator<Item = &'a Daemon>) {
    let nodes = Vec::from_iter(nodes);
    wait_until("the daemons have settled", TIMEOUT, || {
        let statuses = nodes.iter().map(|node| serde_json::from_value(node.status()).expect("a status"));
        check_settled(&Vec::from_iter(statuses))
    });
}

/// A group of connected daemons.
#[derive(Debug)]
pub struct Cluster {
    /// The daemons, in start order.
    pub nodes: Vec<Daemon>,
}

impl Cluster {
    /// Starts `count` daemons and waits until they have settled.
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
        let mut nodes: Vec<Daemon> = Vec::with_capacity(count);
        for index in 0..count {
            let mut options = configure(index, program.daemon());
            if let Some(first) = nodes.first() {
                options = options.bootstrap(first);
            }
            nodes.push(options.start());
        }
        let cluster = Self { nodes };
        cluster.settled();
        cluster
    }

    /// Waits until the daemons have [`settled`].
    #[track_caller]
    pub fn settled(&self) {
        settled(&self.nodes);
    }

    /// Adds a daemon and waits until all have settled.
    #[track_caller]
    pub fn join(&mut self, options: DaemonOptions) -> &Daemon {
        let first = self.nodes.first().expect("a cluster has a node");
        let daemon = options.bootstrap(first).start();
        self.nodes.push(daemon);
        self.settled();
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
