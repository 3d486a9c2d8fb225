//! Harness for tests that run real daemons and commands.
//!
//! A suite names the binary once, `const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));`, and then
//! calls [`Program::daemon`], [`Program::cluster`] or [`Program::run`]. Tests can run in parallel: directories are
//! fresh and the OS assigns the ports. A run is cleaned up even if it is killed ([`reaper`]).

pub mod attacks;
pub mod cluster;
mod commands;
pub mod daemon;
pub mod evil;
pub mod fixture;
pub mod forge;
mod home;
pub mod link;
pub mod mounts;
pub mod namespace;
pub mod newcomer;
pub mod output;
pub mod outsider;
pub mod placement;
pub mod prometheus;
pub mod reaper;
pub mod routers;
#[cfg(target_os = "linux")]
pub mod seccomp;
pub mod segments;
pub mod sybil;
mod synced;
pub mod timing;
pub mod tree;
pub mod two_way;
pub mod wait;
mod watcher;

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
};

pub use cluster::{Cluster, settled};
pub use daemon::{Daemon, DaemonOptions};
pub use home::UserHome;
pub use output::{CommandOutput, text, utf8};
use p2p_protocol::admission::{JoinCode, Membership, Secret};
pub use reaper::ScratchDir;
pub use wait::{TIMEOUT, wait_until};
pub use watcher::Watcher;

/// The binary that the tests run.
#[derive(Clone, Copy, Debug)]
pub struct Program(pub &'static str);

impl Program {
    /// Returns the default daemon options. Nothing runs until [`DaemonOptions::start`].
    pub fn daemon(self) -> DaemonOptions {
        DaemonOptions::new(self)
    }

    /// Returns the binary to benchmark: the absolute path in `P2P_NODE` if set, otherwise `self`.
    pub fn for_benchmark(self) -> Self {
        std::env::var("P2P_NODE").map_or(self, |path| Self(Box::leak(path.into_boxed_str())))
    }

    /// Starts a cluster of `nodes` connected daemons.
    pub fn cluster(self, nodes: usize) -> Cluster {
        Cluster::start(self, nodes)
    }

    /// Starts a cluster with [`DaemonOptions::fast_repair`].
    pub fn fast_cluster(self, nodes: usize, grace: &str) -> Cluster {
        Cluster::start_with(self, nodes, |_, options| options.fast_repair(grace))
    }

    /// Builds the command `args` in an isolated environment, without a data directory.
    pub fn command<S: AsRef<OsStr>>(self, args: impl IntoIterator<Item = S>) -> Command {
        let mut command = Command::new(self.0);
        command.args(args);
        isolate(&mut command);
        command
    }

    /// Builds a command that runs a shell `script` on a pseudo-terminal, in which `$PROGRAM` is the binary. Killing the
    /// command closes the terminal. It needs util-linux.
    pub fn in_terminal(self, script: &str) -> Command {
        let mut command = Command::new("script");
        isolate(&mut command);
        command.args(["-qefc", script, "/dev/null"]).env("SHELL", "/bin/sh").env("PROGRAM", self.0);
        command
    }

    /// Runs `args` to completion against the daemon of `data_dir`.
    pub fn run_on<S: AsRef<OsStr>>(self, data_dir: &Path, args: impl IntoIterator<Item = S>) -> CommandOutput {
        let mut command = self.command([OsStr::new("--data-dir"), data_dir.as_os_str()]);
        command.args(args);
        CommandOutput::run(command)
    }

    /// Runs `args` to completion without a data directory.
    pub fn run<S: AsRef<OsStr>>(self, args: impl IntoIterator<Item = S>) -> CommandOutput {
        CommandOutput::run(self.command(args))
    }
}

/// Name of the private network that daemons join unless a test names another.
pub const DEFAULT_NETWORK: &str = "main";

/// Returns the join code of the default test network.
///
/// # Panics
/// Never: the name is valid.
pub fn default_join_code() -> JoinCode {
    JoinCode::new(Secret::new(*b"the tests' own 1"), DEFAULT_NETWORK, &[]).expect("a valid name")
}

/// Returns the membership of network `name`: private for [`DEFAULT_NETWORK`], otherwise open.
pub fn membership(name: &str) -> Membership {
    if name == DEFAULT_NETWORK { Membership::private(default_join_code().secret()) } else { Membership::open(name) }
}

/// Isolates `command` from the developer's environment, and gives it the test run's home directory and the default join
/// code.
pub fn isolate(command: &mut Command) {
    let home = reaper::root();
    command
        .env("HOME", home)
        .env("XDG_DATA_HOME", home.join("share"))
        .env("XDG_CONFIG_HOME", home.join("config"))
        .env("XDG_RUNTIME_DIR", home)
        .stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        let ours = name.to_string_lossy().starts_with("P2P_NODE_");
        if ours || name == "RUST_LOG" || name == "RUST_BACKTRACE" || name == "SSLKEYLOGFILE" {
            command.env_remove(name);
        }
    }
    command.env("P2P_NODE_DESKTOP_ALERTS", "false");
    // The default test network has no founder, so daemons with its join code must not wait for a founder's catalogue.
    for name in ["P2P_NODE_JOIN", "P2P_TEST_FOUNDERLESS"] {
        command.env(name, default_join_code().to_text().as_str());
    }
}

/// Returns a free TCP port for a server that cannot choose its own port, or that releases it temporarily. The port is
/// below the ephemeral range, so that the system does not assign it to another test's socket in the meantime.
///
/// # Panics
/// If no port is free.
pub fn spare_port() -> u16 {
    let mut candidates = (0..100).map(|_| rand::random_range(10_000..32_000));
    candidates.find(|port| std::net::TcpListener::bind(("0.0.0.0", *port)).is_ok()).expect("a free port")
}
