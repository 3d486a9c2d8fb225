//! The file system: names as trees with versions.

pub mod folder_base;
pub mod search;
pub mod tree;
pub mod volume;
