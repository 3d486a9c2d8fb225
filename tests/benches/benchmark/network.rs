//! Starts a private network of daemons, and measures their processor time, memory and traffic.

use std::{collections::HashMap, fs, path::Path, thread::sleep, time::Duration};

use p2p_tests::process::{Daemon, DaemonOptions, Program, text, timing::cpu_seconds};

use crate::{
    commands::{command, output},
    figures::mebibytes,
};

/// Processor seconds that all daemons together may use in a period that counts as quiet.
const QUIET_CPU_SECONDS: f64 = 0.025;

pub struct Network {
    pub nodes: Vec<Daemon>,
    /// The options for starting an additional member.
    member: DaemonOptions,
}

impl Network {
    /// Starts `count` daemons that store copies.
    pub fn found(program: Program, count: usize) -> Self {
        Self::found_with(program.daemon(), count)
    }

    /// Like [`found`](Self::found), but puts the data directories in `directory`, which the caller must remove.
    pub fn found_in(program: Program, count: usize, directory: &Path) -> Self {
        fs::create_dir_all(directory).expect("a writable directory");
        Self::start(program.daemon(), count, |options, number| options.data_dir(directory.join(number.to_string())))
    }

    pub fn found_with(options: DaemonOptions, count: usize) -> Self {
        Self::start(options, count, |options, _| options)
    }

    /// Starts the daemons. The first daemon founds the network, as in normal use. Otherwise all daemons would spend
    /// minutes searching for a founder.
    fn start(options: DaemonOptions, count: usize, place: impl Fn(DaemonOptions, usize) -> DaemonOptions) -> Self {
        let options = options.capacity("1TiB");
        let founder = place(options.clone(), 0).environment("P2P_NODE_JOIN", "").start();
        let code = text(&founder.json(["network", "code"])["code"]);
        let member = options.environment("P2P_NODE_JOIN", &code).bootstrap(&founder);
        let mut nodes = vec![founder];
        nodes.extend((1..count).map(|number| place(member.clone(), number).start()));
        nodes.iter().for_each(|node| node.wait_for_peers(count - 1));
        Self { nodes, member }
    }

    /// Starts a member that stores nothing, so that it fetches every chunk that it reads.
    pub fn start_reader(&self) -> Daemon {
        let reader = self.member.clone().capacity("0").start();
        reader.wait_for_peers(self.nodes.len());
        reader
    }

    /// Starts a light member with an empty cache of the default size.
    pub fn start_light(&self) -> Daemon {
        let light = self.member.clone().default_capacity().arguments(["--role", "light"]).start();
        light.wait_for_peers(self.nodes.len());
        light
    }

    /// Adds a light member.
    pub fn add_light(&mut self) {
        let light = self.member.clone().arguments(["--role", "light"]).start();
        light.wait_for_peers(1);
        self.nodes.push(light);
    }

    /// Adds a member, after passing its options through `configure`.
    pub fn add(&mut self, configure: impl FnOnce(DaemonOptions) -> DaemonOptions) {
        self.nodes.push(configure(self.member.clone()).start());
        self.nodes.iter().for_each(|node| node.wait_for_peers(self.nodes.len() - 1));
    }

    pub fn member_options(&self) -> DaemonOptions {
        self.member.clone()
    }

    pub fn cpu_seconds(&self) -> f64 {
        self.nodes.iter().map(cpu_seconds).sum()
    }

    /// Returns the largest peak memory of a daemon, in MiB.
    pub fn peak_mebibytes(&self) -> f64 {
        mebibytes(self.nodes.iter().map(Daemon::peak_memory).max().unwrap_or_default())
    }

    /// Waits until the daemons have been quiet for `period`.
    pub fn settle(&self, period: Duration) {
        self.settle_below(period, QUIET_CPU_SECONDS);
    }

    /// Waits for a `period` in which the daemons together use no more than `cpu_seconds`.
    pub fn settle_below(&self, period: Duration, cpu_seconds: f64) {
        loop {
            let before = self.cpu_seconds();
            sleep(period);
            if self.cpu_seconds() - before <= cpu_seconds {
                return;
            }
        }
    }

    /// Returns the bytes that the daemons have written to their open TCP connections, in KB.
    pub fn sent_kilobytes(&self) -> f64 {
        let owners: Vec<_> = self.nodes.iter().map(|node| format!("pid={},", node.pid())).collect();
        let sockets = output(command("ss", ["-HtinpO"]));
        let ours = sockets.lines().filter(|socket| owners.iter().any(|owner| socket.contains(owner)));
        let counts = ours.flat_map(str::split_whitespace).filter_map(|field| field.strip_prefix("bytes_acked:"));
        counts.filter_map(|bytes| bytes.parse::<f64>().ok()).sum::<f64>() / 1000.0
    }
}

impl std::ops::Index<usize> for Network {
    type Output = Daemon;

    fn index(&self, index: usize) -> &Daemon {
        &self.nodes[index]
    }
}

/// The CPU time of each thread of a daemon, in nanoseconds. The per-process counter has a resolution of only 10 ms.
pub struct ThreadTimes(HashMap<std::ffi::OsString, u64>);

impl ThreadTimes {
    pub fn of(node: &Daemon) -> Self {
        let threads = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the daemon runs").flatten();
        let times = threads.filter_map(|thread| {
            let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), statistics.split_whitespace().next()?.parse().ok()?))
        });
        Self(times.collect())
    }

    /// Returns the CPU milliseconds used since `earlier`, excluding threads that have exited in the meantime.
    pub fn milliseconds_since(&self, earlier: &Self) -> f64 {
        let used = self.0.iter().map(|(thread, now)| now.saturating_sub(earlier.0.get(thread).copied().unwrap_or(0)));
        used.sum::<u64>() as f64 / 1e6
    }
}
