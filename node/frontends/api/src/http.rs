//! What the fronts that are served over TCP share.

pub(crate) mod body;
pub mod commands;
pub mod content;
pub mod file_parts;
pub mod files;
pub mod range;
