//! Runs and times commands without a time limit, and manages the server processes of other programs.

use std::{
    ffi::OsStr,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use p2p_tests::{
    drive::missing_program,
    process::{TIMEOUT, reaper, wait::poll_until},
};

pub fn command<S: AsRef<OsStr>>(program: &str, arguments: impl IntoIterator<Item = S>) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command
}

pub fn is_installed(program: &str) -> bool {
    missing_program(&[program]).is_none()
}

/// Ends the run before its first measurement if one of `programs` is missing.
pub fn require(programs: &[&str]) {
    if let Some(program) = missing_program(programs) {
        crate::refuse(format!("{program} is not installed"));
    }
}

/// Runs a command that must succeed, and returns its standard output.
pub fn output(mut command: Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{command:?} failed: {stdout}{stderr}");
    stdout.trim().to_owned()
}

/// Returns the seconds that `work` takes.
pub fn seconds<T>(work: impl FnOnce() -> T) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// Runs a command that must succeed, and returns its duration in seconds. Its standard output is discarded.
pub fn timed(mut command: Command) -> f64 {
    command.stdout(Stdio::null());
    seconds(|| output(command))
}

/// Syncs the benchmark's file system to disk, so that earlier writes and deletions do not affect the next measurement.
pub fn sync_disk() {
    output(command("sync", [OsStr::new("-f"), reaper::root().as_os_str()]));
}

/// Returns the peak resident memory of a process in bytes, or `None` if it has ended.
pub fn peak_memory(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?.split_whitespace().next()?;
    Some(kibibytes.parse::<u64>().ok()? * 1024)
}

/// Another program's server. Dropping it kills the process.
pub struct Server {
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts `command` with all its output in the file `log`.
    pub fn start(mut command: Command, log: &Path) -> Self {
        let file = File::create(log).expect("a writable directory");
        command.stdout(file.try_clone().expect("a free descriptor")).stderr(file);
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        reaper::register_process(child.id());
        Self { child, log: log.to_owned() }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until `find` returns something for a line of the output.
    pub fn wait_for(&mut self, find: impl Fn(&str) -> Option<String>) -> String {
        // The last line may be incomplete.
        self.wait_until(|log| log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).find_map(&find))
    }

    /// Waits until `find`, which is given the output so far, returns something.
    pub fn wait_until<T>(&mut self, find: impl Fn(&str) -> Option<T>) -> T {
        poll_until("the server is ready", TIMEOUT, Duration::from_millis(10), || {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            assert!(matches!(self.child.try_wait(), Ok(None)), "the server has ended: {log}");
            find(&log).ok_or(log)
        })
    }

    /// Waits until the server has printed the loopback port that it listens on, and returns that address.
    pub fn wait_for_address(&mut self) -> String {
        self.wait_for(|line| {
            let port = line.split_once("127.0.0.1:")?.1.split(|c: char| !c.is_ascii_digit()).next()?;
            (port.parse::<u16>().ok()? != 0).then(|| format!("127.0.0.1:{port}"))
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        reaper::unregister_process(self.child.id());
    }
}

/// Returns the resident memory of the largest of these processes, in MiB.
pub fn largest_mebibytes(processes: impl IntoIterator<Item = u32>) -> f64 {
    let kibibytes = |pid: u32| output(command("ps", ["-o", "rss=", "-p", &pid.to_string()])).parse::<f64>();
    processes.into_iter().flat_map(kibibytes).fold(0.0, f64::max) / 1024.0
}
