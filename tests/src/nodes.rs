//! Runs complete nodes in one process on the simulated network, and provides clients for their frontends.

#![allow(missing_docs)] // Most items are named after the command or event that they stand for.

pub mod client;
pub mod clock;
pub mod erasure;
pub mod follower;
mod inventory;
pub mod machines;
pub mod mounted;
