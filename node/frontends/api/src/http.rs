//! HTTP helpers shared by the frontends that are served over TCP.

pub(crate) mod body;
pub mod commands;
pub mod content;
pub mod file_parts;
pub mod files;
pub mod range;
