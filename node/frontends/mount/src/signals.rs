//! Finds out that a waiting program has been told to stop (`proc_pid_status(5)`).
//!
//! FUSE's own interrupts do not serve: none comes for a read of the page cache, and one comes for any signal, such as
//! that of a timer. Programs expect no `EINTR` from a disk for that, and a page fault would end them.

use std::time::Duration;

use libc::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns once `thread` has such a signal pending. That is never for one in another namespace, whose id is 0.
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
