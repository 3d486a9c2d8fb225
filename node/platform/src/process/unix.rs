//! Signals and proc(5).

use std::{io, process::ExitCode, time::Duration};

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::ProcessStats;

/// Runs `main` with the usual 8 MiB of stack, which the main thread has.
pub fn run_main(main: fn() -> ExitCode) -> ExitCode {
    main()
}

/// The requests to stop: SIGINT, SIGTERM, and the SIGHUP of a terminal that is closed.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`, and after the first request.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the handlers.
    pub fn install() -> io::Result<Self> {
        let hangup = if is_hangup_ignored() { None } else { Some(signal(SignalKind::hangup())?) };
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())?, hangup })
    }

    /// Waits for the next request. Cancel-safe.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
        // Both the shell and the kernel send it, which must not count as an impatient user's second request. tokio
        // leaves its handler installed.
        self.hangup = None;
    }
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
