//! Spreads and retains the signed versions of names.

pub mod catalogue;
pub mod catalogue_sync;
pub mod departed_versions;
pub mod rollout;
mod timers;
pub mod trash;
