//! Places, finds, checks and frees the copies of chunks.

pub mod audit;
pub mod baseline;
pub mod copy_check;
pub mod fetch;
pub mod holders;
pub mod locate;
pub mod references;
pub mod repair;
pub mod replicate;
pub mod scrub;
pub mod throttle;
pub mod transfer;
