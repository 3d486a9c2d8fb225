//! The CRDT behind two-way sync: the state of a folder that several machines write, and how states are merged
//! (`SPEC.md`, "Two-way names").
//!
//! The state is an observed-remove set without tombstones (Bieniusa et al., "An optimized conflict-free replicated
//! set", 2012). Each [`write`](mod@write) tags the entries that it adds with a unique [`dot`]. The [`merge`] keeps an
//! entry if both states have it, or if the other state has never seen its dot. The [`layout`] turns a [`state`] into a
//! directory tree with conflict copies, and [`blocks`] are the stored form of a state.

mod blocks;
pub mod copy_name;
mod directory;
mod dot;
mod layout;
mod merge;
mod packed;
mod state;
#[cfg(test)]
mod tests;
mod write;

pub use self::{
    blocks::{InvalidState, StatePart, part_of},
    directory::StateDirectory,
    dot::{Dot, VersionVector, WriterId},
    layout::{ShownDirectory, ShownFile, StateLayout},
    packed::EntryShelf,
    state::{
        ContentId, DatabaseLog, DirectoryHead, DirectoryPlace, EntryContent, MinorMark, StateFile, StateKind,
        TwoWayState, WriteTime, group_id, is_git_object, is_repository_name,
    },
    write::{StateWrite, StateWriter},
};
