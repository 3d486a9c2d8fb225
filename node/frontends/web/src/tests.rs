//! Unit tests that span several modules of this crate.

mod dashboard;
mod gateway;
mod guard;
mod listen;
