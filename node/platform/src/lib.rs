//! The calls to the operating system with which users' folders are read and written. Every function blocks.
//!
//! Entries are reached through an open [`Dir`] and never through a symbolic link, so a directory that is swapped for a
//! link cannot lead a walk out of its tree. Another system needs its own version of the module `unix`.

mod status;
mod unix;

pub use self::{
    status::{ExtendedAttributes, FileId, FileKind, FileStatus, FileSystemSpace, FileTime},
    unix::*,
};
