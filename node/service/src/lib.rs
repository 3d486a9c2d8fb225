//! The node's services. Each module covers one subject and owns its state.

pub mod audit;
pub mod baseline;
pub mod blocking;
pub mod catalogue;
pub mod catch_up;
pub mod clock_check;
pub mod copy_check;
pub mod distinct_chunks;
pub mod duplicate_identity;
pub mod export;
pub mod fetch;
#[cfg(test)]
pub(crate) mod fixture;
pub mod holders;
pub mod import;
pub mod ingest;
pub mod inspect;
pub mod io_reason;
pub mod key_rotation;
pub mod locate;
pub mod migrate;
pub mod peer_cache;
pub mod pin;
pub mod progress;
pub mod references;
pub mod repair;
pub mod replicate;
pub mod rollout;
pub mod scan_record;
pub mod scrub;
mod sessions;
pub mod throttle;
pub mod transfer;
pub mod worker;
