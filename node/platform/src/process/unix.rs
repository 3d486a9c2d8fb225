//! Process management on Unix: signals, resource limits, and statistics from proc(5).

use std::{io, process::ExitCode, time::Duration};

use rustix::{
    fs::{Mode, OFlags},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::ProcessStats;

/// Raises the limit on open files, and runs `main` on the main thread, which has the usual 8 MiB of stack.
pub fn run_main(main: fn() -> ExitCode) -> ExitCode {
    if let Some(raised) = raised_file_limit(getrlimit(Resource::Nofile)) {
        let _stays_low = setrlimit(Resource::Nofile, raised);
    }
    main()
}

/// Restarts this process with the value of `option` in the environment `variable` instead of on the command line, which
/// every user can read. The `unset` variables are removed. Returns only if that is impossible.
pub fn move_to_environment(option: &str, value: &str, variable: &str, unset: &[&str]) {
    use std::os::unix::process::CommandExt as _;

    let mut arguments = Vec::from_iter(std::env::args_os());
    let joined = format!("{option}={value}");
    if let Some(at) = arguments.windows(2).position(|pair| pair[0] == option && pair[1] == value) {
        arguments.drain(at..at + 2);
    } else if let Some(at) = arguments.iter().position(|argument| *argument == *joined) {
        arguments.remove(at);
    } else {
        return;
    }
    let (Ok(program), [name, rest @ ..]) = (std::env::current_exe(), &arguments[..]) else { return };
    let mut command = std::process::Command::new(program);
    unset.iter().for_each(|other| _ = command.env_remove(other));
    let _cannot_restart = command.arg0(name).args(rest).env(variable, value).exec();
}

/// Returns a higher limit on open files, if one is needed and allowed. The default on macOS is only 256, for the store,
/// the connections and the folders together.
fn raised_file_limit(limit: Rlimit) -> Option<Rlimit> {
    /// `OPEN_MAX` of macOS, which may refuse more even without a hard limit (setrlimit(2)).
    const WANTED: u64 = 10_240;
    let allowed = limit.maximum.unwrap_or(WANTED).min(WANTED);
    (limit.current? < allowed).then_some(Rlimit { current: Some(allowed), ..limit })
}

/// Receives requests to stop the process: SIGINT, SIGTERM, and the closing of the controlling terminal.
///
/// SIGHUP alone is not such a request. restic sends it to the process named in a repository lock, to test whether that
/// process is alive.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`, without a terminal, and after the first request.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the handlers.
    pub fn install() -> io::Result<Self> {
        let mut hangup = None;
        if !is_hangup_ignored() {
            // tokio keeps its handler when the stream is dropped, so a process without a terminal survives the signal.
            let stream = signal(SignalKind::hangup())?;
            if has_terminal() {
                hangup = Some(stream);
            }
        }
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())?, hangup })
    }

    /// Waits for the next request.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { terminal_closed(self.hangup.as_mut()?).await } => {}
        }
        // Stop listening for SIGHUP. Both the shell and the kernel send it, and the duplicate must not count as the
        // user's second request to stop.
        self.hangup = None;
    }
}

/// Waits for a SIGHUP after which the terminal is gone. Returns `None` if the runtime is shutting down.
async fn terminal_closed(hangup: &mut Signal) -> Option<()> {
    /// How long to wait for the terminal to go away. An exiting shell signals its jobs first, and releases the terminal
    /// a moment later.
    const SHELL_EXIT_TIME: Duration = Duration::from_secs(2);
    loop {
        hangup.recv().await?;
        if has_terminal() {
            tokio::time::sleep(SHELL_EXIT_TIME).await;
        }
        if !has_terminal() {
            return Some(());
        }
    }
}

/// Returns whether the process has a controlling terminal. A hangup takes it away from the whole session (tty(4)).
fn has_terminal() -> bool {
    let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open("/dev/tty", flags, Mode::empty()).is_ok()
}

#[allow(unsafe_code)] // Neither nix nor rustix reads a disposition without changing it.
fn is_hangup_ignored() -> bool {
    use nix::libc;

    // SAFETY: zeroes are a valid `sigaction`, and without a new action the call only writes to `current`.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0 && current.sa_sigaction == libc::SIG_IGN
    }
}

impl ProcessStats {
    /// Reads the current values. Fails without `/proc`.
    pub fn now() -> std::io::Result<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat")?;
        // The program's name ends at the last parenthesis and may contain spaces.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let field = |at: usize| fields.get(at).and_then(|text| text.parse::<u64>().ok()).unwrap_or_default();
        let (ticks, page) = (rustix::param::clock_ticks_per_second().max(1), rustix::param::page_size() as u64);
        Ok(Self {
            cpu: Duration::from_secs_f64((field(11) + field(12)) as f64 / ticks as f64),
            resident_bytes: field(21) * page,
            open_files: std::fs::read_dir("/proc/self/fd")?.count() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_open_files_is_raised_as_far_as_allowed_and_never_lowered() {
        let raised = |current, maximum| raised_file_limit(Rlimit { current, maximum })?.current;
        assert_eq!(raised(Some(256), None), Some(10_240));
        assert_eq!(raised(Some(256), Some(4096)), Some(4096));
        assert_eq!(raised(Some(65_536), None), None);
        assert_eq!(raised(None, None), None);
    }
}
