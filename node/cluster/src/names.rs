//! Spreads and retains the signed versions of names.

pub mod catalogue;
pub mod catch_up;
pub mod estates;
pub mod rollout;
mod timers;
pub mod trash;
