//! Test harnesses shared by the suites of this package.

pub mod allocations;
pub mod bare_stream;
pub mod browser;
pub mod chaos;
pub mod contract;
pub mod drive;
pub mod fuzzing;
pub mod http;
pub mod mount;
pub mod nodes;
pub mod photos;
pub mod process;
pub mod sessions;
pub mod settled;
pub mod swarm;
pub mod webhook;

/// Returns whether a test may skip the checks that need a missing tool. This is not allowed under nextest, which would
/// count the test as passed and hide the reason.
pub fn may_skip() -> bool {
    std::env::var_os("NEXTEST").is_none()
}

// Only tests use this crate. It is a normal dependency for the features that it enables; see `Cargo.toml`.
use proptest as _;
