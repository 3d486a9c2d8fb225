//! Unit tests that span several modules of this crate.

mod edits;
mod past;
mod rewrites;
mod search;
mod tree;
