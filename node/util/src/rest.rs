//! How often an idle daemon may touch a disk.

use std::time::Duration;

/// The interval of all upkeep that reaches a disk while nothing happens, so that a hard disk can spin down.
///
/// Most of these timers start with the daemon, and so fire together. State that only dates the daemon's own run is
/// saved at this interval and at a clean stop. After a crash it can therefore be this much out of date.
pub const REST_INTERVAL: Duration = Duration::from_secs(6 * 3600);
