//! Pure decision logic for version retention and the trash. It reads no clock, catalogue or disk.
//!
//! Periods are measured in seconds of this machine's running time, because a wrong wall clock could end them at once.

pub mod batches;
pub mod forgetting;
pub mod handovers;
pub mod periods;
pub mod trash;
