//! Folders on disk that are kept in the file system.

pub mod sync;
