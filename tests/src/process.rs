//! Real processes: daemons and their command line, started, watched, broken and removed by a test.
//!
//! A suite names the binary once, `const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));`, and
//! starts from there: [`Program::daemon`], [`Program::cluster`], [`Program::run`]. Everything is safe to run side by
//! side: directories are fresh, ports are the system's, and nothing of a run outlives it, not even when it is
//! killed ([`reaper`]).

pub mod cluster;
pub mod daemon;
pub mod evil;
pub mod fixture;
pub mod forge;
pub mod link;
pub mod mounts;
pub mod namespace;
pub mod output;
pub mod placement;
pub mod prometheus;
pub mod reaper;
pub mod routers;
pub mod speeds;
pub mod sybil;
pub mod tree;
#[cfg(target_os = "linux")]
pub mod unit;
mod verbs;
pub mod wait;
mod watching;

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
};

use p2p_protocol::admission::{JoinCode, Membership, Secret};

pub use cluster::Cluster;
pub use daemon::{Daemon, Options};
pub use output::{Output, text, utf8};
pub use reaper::Scratch;
pub use wait::{LONG, until};
pub use watching::Watching;

/// The binary that the tests run.
#[derive(Clone, Copy, Debug)]
pub struct Program(pub &'static str);

impl Program {
    /// How a daemon is started; nothing is until [`Options::start`].
    pub fn daemon(self) -> Options {
        Options::new(self)
    }

    /// The one to measure: that of the environment variable `P2P_NODE`, a whole path, or this one.
    pub fn to_measure(self) -> Self {
        std::env::var("P2P_NODE").map_or(self, |path| Self(Box::leak(path.into_boxed_str())))
    }

    /// `nodes` daemons that know each other.
    pub fn cluster(self, nodes: usize) -> Cluster {
        Cluster::start(self, nodes)
    }

    /// The command `args`, with no data directory named and none to be found by default.
    pub fn command<S: AsRef<OsStr>>(self, args: impl IntoIterator<Item = S>) -> Command {
        let mut command = Command::new(self.0);
        command.args(args);
        isolate(&mut command);
        command
    }

    /// Runs `args` to the end against the daemon of `data_dir`.
    pub fn run_on<S: AsRef<OsStr>>(self, data_dir: &Path, args: impl IntoIterator<Item = S>) -> Output {
        let mut command = self.command([OsStr::new("--data-dir"), data_dir.as_os_str()]);
        command.args(args);
        Output::of(command)
    }

    /// Runs `args` to the end, with no data directory named.
    pub fn run<S: AsRef<OsStr>>(self, args: impl IntoIterator<Item = S>) -> Output {
        Output::of(self.command(args))
    }
}

/// What the private network is called that daemons are of where a test names none.
pub const HOME: &str = "main";

/// What lets a daemon into it.
///
/// # Panics
/// Never: the name is a good one.
pub fn invitation() -> JoinCode {
    JoinCode::new(Secret::new(*b"the tests' own 1"), HOME, &[]).expect("a good name")
}

/// The network that a test calls `name`: [`HOME`], or the open one of that name.
pub fn membership(name: &str) -> Membership {
    if name == HOME { Membership::private(invitation().secret()) } else { Membership::open(name) }
}

/// Takes away what a developer's environment would change, gives a home that belongs to the run, and the network of all
/// tests.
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
    command.env("P2P_NODE_JOIN", invitation().to_text().as_str());
}
