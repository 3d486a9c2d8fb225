//! Defines how often an idle daemon may access a disk.

use std::time::Duration;

/// The interval of all periodic maintenance that accesses a disk while the daemon is idle. It is long so that a hard
/// disk can spin down.
///
/// Most of these timers start with the daemon, and so fire together. State that only records when the daemon was
/// running is saved at this interval and at a clean stop. After a crash it can therefore be out of date by this much.
pub const REST_INTERVAL: Duration = Duration::from_secs(6 * 3600);
