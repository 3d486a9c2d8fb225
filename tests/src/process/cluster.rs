//! A cluster of daemons on the loopback interface, bootstrapped from the first daemon.

use super::{Daemon, DaemonOptions, Program};

/// A group of connected daemons.
#[derive(Debug)]
pub struct Cluster {
    /// The daemons, in start order.
    pub nodes: Vec<Daemon>,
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
        let mut nodes: Vec<Daemon> = Vec::with_capacity(count);
        for index in 0..count {
            let mut options = configure(index, program.daemon());
            if let Some(first) = nodes.first() {
                options = options.bootstrap(first);
            }
            nodes.push(options.start());
        }
        let cluster = Self { nodes };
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
