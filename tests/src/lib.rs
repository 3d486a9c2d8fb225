//! Test harnesses shared by the suites of this package.

pub mod allocations;
pub mod bare_stream;
pub mod browser;
pub mod chaos;
pub mod contract;
pub mod drive;
pub mod http;
pub mod mount;
pub mod nodes;
pub mod photos;
pub mod process;
pub mod sessions;
pub mod settled;
pub mod swarm;
pub mod webhook;
