//! Detects that a program blocked in a call on the mount has a terminating signal pending, by polling
//! `proc_pid_status(5)`.
//!
//! FUSE's own interrupts are unsuitable. The kernel sends none for a read through the page cache, and otherwise sends
//! one for every signal, even a timer's. Programs do not expect `EINTR` from a disk for such signals, and an
//! interrupted page fault would kill them.

use std::time::Duration;

use libc::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns once `thread` has a terminating signal pending. Never returns for a thread in another PID namespace, whose
/// id is reported as 0.
pub(crate) async fn told_to_stop(thread: u32) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = tokio::fs::read(format!("/proc/{thread}/status")).await.unwrap_or_default();
        if has_stop_pending(&String::from_utf8_lossy(&status)) {
            return;
        }
    }
}

pub fn has_stop_pending(status: &str) -> bool {
    let mask = |field: &str| {
        let digits = status.lines().find_map(|line| line.strip_prefix(field));
        digits.and_then(|digits| u128::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0)
    };
    let pending = (mask("SigPnd:") | mask("ShdPnd:")) & !mask("SigBlk:");
    [SIGHUP, SIGINT, SIGQUIT, SIGKILL, SIGTERM].iter().any(|signal| pending & (1 << (signal - 1)) != 0)
}
