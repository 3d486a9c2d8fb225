//! Starts, stops, kills and restarts a daemon process.

use std::{
    ffi::OsString,
    io::{BufRead, BufReader, Read},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal};
use serde_json::Value;

use super::{
    Program, TIMEOUT, isolate,
    reaper::{self, ScratchDir},
    wait_until,
};

/// Bytes of a daemon's log that are captured: enough for every test, but bounded in case it logs without end.
const MAX_LOG_BYTES: usize = 4 << 20;

/// Characters from the end of the log that are printed when a test fails.
const LOG_TAIL_CHARS: usize = 20_000;

/// Options for starting a daemon.
#[derive(Clone, Debug)]
pub struct DaemonOptions {
    program: Program,
    data_dir: Option<PathBuf>,
    listen: Vec<String>,
    bootstrap: Vec<String>,
    mdns: bool,
    capacity: Option<String>,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    prefix: Vec<OsString>,
}

impl DaemonOptions {
    /// Returns the defaults: a fresh directory, a free loopback TCP port, 2 GiB of capacity and no mDNS.
    pub fn new(program: Program) -> Self {
        Self {
            program,
            data_dir: None,
            listen: vec!["/ip4/127.0.0.1/tcp/0".into()],
            bootstrap: Vec::new(),
            mdns: false,
            capacity: Some("2GiB".into()),
            arguments: Vec::new(),
            environment: Vec::new(),
            prefix: Vec::new(),
        }
    }

    /// Sets the data directory. The daemon creates it, and the harness does not remove it.
    #[must_use]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Replaces the listen addresses. An empty list selects the daemon's defaults.
    #[must_use]
    pub fn listen<S: Into<String>>(mut self, addresses: impl IntoIterator<Item = S>) -> Self {
        self.listen = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// Adds `daemon` as a bootstrap peer.
    #[must_use]
    pub fn bootstrap(mut self, daemon: &Daemon) -> Self {
        self.bootstrap.extend(daemon.listen().iter().cloned());
        self
    }

    /// Adds a bootstrap address.
    #[must_use]
    pub fn bootstrap_address(mut self, address: impl Into<String>) -> Self {
        self.bootstrap.push(address.into());
        self
    }

    /// Enables mDNS discovery.
    #[must_use]
    pub fn mdns(mut self) -> Self {
        self.mdns = true;
        self
    }

    /// Sets the storage capacity.
    #[must_use]
    pub fn capacity(mut self, size: &str) -> Self {
        self.capacity = Some(size.into());
        self
    }

    /// Lets the daemon choose its capacity.
    #[must_use]
    pub fn default_capacity(mut self) -> Self {
        self.capacity = None;
        self
    }

    /// Selects the open network `name`.
    #[must_use]
    pub fn network(self, name: &str) -> Self {
        self.arguments(["--network", name])
    }

    /// Sets a repair delay of three seconds and the grace period `grace`.
    #[must_use]
    pub fn fast_repair(self, grace: &str) -> Self {
        self.arguments(["--repair-delay", "3s", "--gc-grace", grace])
    }

    /// Appends command-line arguments.
    #[must_use]
    pub fn arguments<S: Into<String>>(mut self, arguments: impl IntoIterator<Item = S>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn environment(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Runs the daemon and its commands through a wrapper that execs its arguments, such as `ip netns exec NAME`.
    #[must_use]
    pub fn prefix<S: Into<OsString>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.prefix = args.into_iter().map(Into::into).collect();
        self
    }

    /// Starts the daemon and waits until it is ready.
    ///
    /// # Panics
    /// If it exits or is not ready in time. The message includes its log.
    #[track_caller]
    pub fn start(self) -> Daemon {
        self.try_start().unwrap_or_else(|(status, log)| panic!("the daemon did not become ready ({status}): {log}"))
    }

    /// Starts the daemon, or returns its exit status and log if it fails.
    pub fn try_start(self) -> Result<Daemon, (String, String)> {
        let scratch = self.data_dir.is_none().then(|| ScratchDir::new("node"));
        let data_dir = match (&self.data_dir, &scratch) {
            (Some(path), _) => path.clone(),
            // The daemon creates the directory itself, as it would for a user.
            (None, Some(scratch)) => scratch.join("d"),
            (None, None) => unreachable!("a scratch directory exists if no data directory is set"),
        };
        let mut daemon = Daemon {
            options: self,
            data_dir,
            _scratch: scratch,
            child: None,
            peer_id: String::new(),
            listen: Vec::new(),
            ready_line: String::new(),
            log: Arc::default(),
        };
        daemon.launch()?;
        Ok(daemon)
    }

    fn base_command(&self) -> Command {
        let program = OsString::from(self.program.0);
        let mut args = self.prefix.iter().cloned().chain([program]);
        let mut command = Command::new(args.next().unwrap_or_default());
        command.args(args);
        isolate(&mut command);
        command
    }

    /// Returns the command that starts the daemon on `data_dir`.
    pub(super) fn daemon_command(&self, data_dir: &Path) -> Command {
        let mut command = self.base_command();
        command.arg("--data-dir").arg(data_dir).arg("daemon");
        for address in &self.listen {
            command.args(["--listen", address]);
        }
        for address in &self.bootstrap {
            command.args(["--bootstrap", address]);
        }
        if !self.mdns {
            command.arg("--no-mdns");
        }
        if let Some(capacity) = &self.capacity {
            command.args(["--capacity", capacity]);
        }
        command.args(&self.arguments).envs(self.environment.iter().map(|(name, value)| (name, value)));
        // `P2P_TEST_LOG` sets the daemons' `RUST_LOG`, for debugging.
        if let Some(log) = std::env::var_os("P2P_TEST_LOG") {
            command.env("RUST_LOG", log);
        }
        command
    }
}

/// A running or stopped daemon. Dropping it kills the process and removes its scratch directory.
#[derive(Debug)]
pub struct Daemon {
    options: DaemonOptions,
    data_dir: PathBuf,
    child: Option<Child>,
    peer_id: String,
    listen: Vec<String>,
    ready_line: String,
    log: Arc<Mutex<Vec<u8>>>,
    // Fields drop after `Drop::drop`, so the process is killed before its directory is removed.
    _scratch: Option<ScratchDir>,
}

impl Daemon {
    /// Returns the peer id in base58.
    pub fn peer_id(&self) -> &str {
        &self.peer_id
    }

    /// Returns the listen addresses, with the bound ports and a `/p2p/…` suffix.
    pub fn listen(&self) -> &[String] {
        &self.listen
    }

    /// Returns the port of the first TCP address.
    ///
    /// # Panics
    /// If the daemon does not listen on TCP.
    pub fn tcp_port(&self) -> u16 {
        self.port("/tcp/")
    }

    /// Returns the UDP port of the first QUIC address.
    ///
    /// # Panics
    /// If the daemon does not listen on QUIC.
    pub fn udp_port(&self) -> u16 {
        self.port("/udp/")
    }

    fn port(&self, protocol: &str) -> u16 {
        self.listen
            .iter()
            .find_map(|address| address.split_once(protocol)?.1.split('/').next()?.parse().ok())
            .unwrap_or_else(|| panic!("no port of {protocol} in {:?}", self.listen))
    }

    /// Returns the line that the daemon printed when it became ready.
    pub fn ready_line(&self) -> &str {
        &self.ready_line
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the process id.
    ///
    /// # Panics
    /// If the daemon is not running.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the daemon runs").id()
    }

    /// Returns whether the process is still running.
    pub fn is_alive(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the process state from `/proc`, for failure messages.
    fn state(&self) -> String {
        let Some(child) = &self.child else { return "not started".to_owned() };
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
        let state = status.lines().find_map(|line| line.strip_prefix("State:"));
        state.map_or("state unknown", str::trim).to_owned()
    }

    /// Returns the log since the first start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&self.log.lock().unwrap_or_else(std::sync::PoisonError::into_inner)).into_owned()
    }

    /// Returns the options for the next start.
    pub fn options(&mut self) -> &mut DaemonOptions {
        &mut self.options
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
            reaper::unregister_process(child.id());
        }
    }

    /// Stops the daemon with SIGTERM. Returns its exit status and the time it took to stop.
    ///
    /// # Panics
    /// If it is still running long after the 10 s that a stop may take.
    #[track_caller]
    pub fn terminate(&mut self) -> (ExitStatus, Duration) {
        self.stop(Signal::TERM)
    }

    /// Stops the daemon with `signal`. Returns its exit status and the time it took to stop.
    #[track_caller]
    pub fn stop(&mut self, signal: Signal) -> (ExitStatus, Duration) {
        let started = Instant::now();
        self.signal(signal);
        let mut child = self.child.take().expect("the daemon runs");
        let status = wait_until("the daemon stopped", TIMEOUT, || match child.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err("still running"),
            Err(error) => panic!("{error}"),
        });
        reaper::unregister_process(child.id());
        (status, started.elapsed())
    }

    /// Sends a signal to the daemon.
    ///
    /// # Panics
    /// If it is not running.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw).expect("a positive pid");
        rustix::process::kill_process(pid, signal).expect("send signal");
    }

    /// Stops the daemon and restarts it with another version of the binary.
    ///
    /// # Panics
    /// As [`restart`](Self::restart).
    #[track_caller]
    pub fn restart_with_program(&mut self, program: Program) {
        if self.is_alive() {
            self.terminate();
        }
        self.options.program = program;
        self.restart();
    }

    /// Kills the daemon if it is running, and starts it on the same directory.
    #[track_caller]
    pub fn restart(&mut self) {
        self.try_restart().unwrap_or_else(|(status, log)| panic!("the daemon did not restart ({status}): {log}"));
    }

    /// Makes restarts reuse the current listen addresses, so that peers find the daemon again.
    pub fn keep_addresses(&mut self) {
        let addresses = self.listen.iter().map(|address| address.split("/p2p/").next().unwrap_or(address).to_owned());
        self.options.listen = addresses.collect();
    }

    /// Restarts the daemon, or returns its exit status and log if it fails.
    pub fn try_restart(&mut self) -> Result<(), (String, String)> {
        self.kill();
        self.launch()
    }

    /// Returns the peak resident memory in bytes.
    pub fn peak_memory(&self) -> u64 {
        self.memory("VmHWM:")
    }

    /// Returns the current resident memory in bytes.
    pub fn resident_memory(&self) -> u64 {
        self.memory("VmRSS:")
    }

    fn memory(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = line.and_then(|line| line.split_whitespace().next()).and_then(|number| number.parse::<u64>().ok());
        kib.map_or(0, |kib| kib * 1024)
    }

    pub(super) fn base_command(&self) -> Command {
        self.options.base_command()
    }

    fn launch(&mut self) -> Result<(), (String, String)> {
        let options = &self.options;
        let mut command = options.daemon_command(&self.data_dir);
        // The daemon gets its own process group. Otherwise a SIGSTOPped daemon causes a SIGHUP when the shell that
        // started the tests in the background exits (POSIX, "orphaned process group").
        command.process_group(0);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let spawned = match options.prefix.is_empty() {
            // The seccomp filter would break wrappers that enter namespaces or switch users.
            #[cfg(target_os = "linux")]
            true => super::seccomp::spawn_confined(&mut command),
            _ => command.spawn(),
        };
        let mut child = spawned.map_err(|error| ("not started".to_owned(), error.to_string()))?;
        reaper::register_process(child.id());

        let pipe = child.stderr.take();
        let log = Arc::clone(&self.log);
        let logging = thread::spawn(move || pipe.map(|pipe| capture_log(pipe, &log)));
        let pipe = child.stdout.take();
        let (first_line, ready) = mpsc::channel();
        thread::spawn(move || {
            let Some(pipe) = pipe else { return };
            let mut lines = BufReader::new(pipe);
            let mut line = String::new();
            // Dropping the sender signals that the daemon printed nothing.
            if lines.read_line(&mut line).is_ok_and(|read| read > 0) {
                let _ = first_line.send(line);
            }
            let _ = std::io::copy(&mut lines, &mut std::io::sink());
        });
        match ready.recv_timeout(TIMEOUT) {
            Ok(line) => {
                self.child = Some(child);
                self.parse_ready_line(line.trim_end());
                Ok(())
            }
            Err(reason) => {
                if matches!(reason, mpsc::RecvTimeoutError::Timeout) {
                    let _ = child.kill();
                }
                let status = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
                reaper::unregister_process(child.id());
                let _ = logging.join();
                Err((status, self.log()))
            }
        }
    }

    fn parse_ready_line(&mut self, line: &str) {
        self.ready_line = line.to_owned();
        if let Ok(event) = serde_json::from_str::<Value>(line) {
            self.peer_id = event["peer_id"].as_str().unwrap_or_default().to_owned();
            let listen = event["listen"].as_array().cloned().unwrap_or_default();
            self.listen = listen.iter().filter_map(|address| address.as_str().map(str::to_owned)).collect();
            return;
        }
        for word in line.split_whitespace() {
            if let Some(peer) = word.strip_prefix("peer=") {
                self.peer_id = peer.to_owned();
            }
            if let Some(listen) = word.strip_prefix("listen=") {
                self.listen = listen.split(',').map(str::to_owned).collect();
            }
        }
        assert!(line.starts_with("ready "), "unexpected ready line: {line:?}");
        let peer = self.peer_id.clone();
        for address in &mut self.listen {
            if !address.contains("/p2p/") {
                address.push_str("/p2p/");
                address.push_str(&peer);
            }
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let state = thread::panicking().then(|| self.state());
        self.kill();
        if let Some(state) = state {
            let log = self.log();
            let tail = log.char_indices().rev().nth(LOG_TAIL_CHARS).map_or(log.as_str(), |(start, _)| &log[start..]);
            eprintln!("--- log of {} on {} ({state}):\n{tail}", self.peer_id, self.data_dir.display());
        } else if let Some(line) = own_panic(&self.log()) {
            // A daemon survives the panic of a task, so the log is the only place where a failed assertion shows.
            panic!("{} has panicked: {line}", self.peer_id);
        }
    }
}

/// Returns the line of a log that reports a panic in the product's own code. Libraries, whose paths are absolute, may
/// panic on damaged data.
fn own_panic(log: &str) -> Option<&str> {
    let is_own = |line: &str| ["\"node/", "\"protocol/"].iter().any(|folder| line.contains(folder));
    log.lines().find(|line| line.contains("internal error: ") && is_own(line))
}

/// Reads a daemon's log to the end, keeping the first `MAX_LOG_BYTES`.
fn capture_log(mut pipe: impl Read, log: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 8192];
    while let Ok(read @ 1..) = pipe.read(&mut buffer) {
        let mut log = log.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let space = MAX_LOG_BYTES.saturating_sub(log.len());
        log.extend_from_slice(&buffer[..read.min(space)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_panic_of_our_own_code_counts() {
        let text = r#"ERROR internal error: a head is dropped location="protocol/src/catalogue.rs:1:1""#;
        let json = r#"{"fields":{"message":"internal error: overflow","location":"node/vfs/src/lib.rs:1:1"}}"#;
        let library = r#"ERROR internal error: bad page location="/registry/redb/src/node/page.rs:1:1""#;
        for own in [text, json] {
            assert_eq!(own_panic(&format!("INFO ready\n{library}\n{own}\n")), Some(own));
        }
        assert_eq!(own_panic(library), None);
    }
}
