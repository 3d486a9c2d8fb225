//! The decisions about a name's past. They read no clock, catalogue or disk.
//!
//! Periods are in seconds of this machine's running time, because a wrong date would end them at once.

pub mod batches;
pub mod forgetting;
pub mod periods;
pub mod trash;
