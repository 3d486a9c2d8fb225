//! Spreads and retains the signed versions of names.

pub mod catalogue;
pub mod catch_up;
pub mod rollout;
pub mod trash;
