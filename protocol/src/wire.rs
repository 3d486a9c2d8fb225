//! Wire formats for streams and gossip, specified in `SPEC.md`. The codecs are pure and never panic.

pub mod announce;
pub mod audit;
pub mod duplicate_identity;
pub mod frame;
pub mod fresh_read;
pub mod session;
pub mod sync;
pub mod transfer;
pub mod version;
