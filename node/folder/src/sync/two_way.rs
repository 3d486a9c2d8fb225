//! Two-way sync: keeps a local folder and a two-way name identical (`docs/dev/folders.md`).
//!
//! A [`round`] first [`send`]s: a [`scan`] compares the [`disk`] with the [`record`] of what was last synced, changed
//! files are [`read`], and a pure [`plan`] turns them into a commit. The round then [`receive`]s: it creates, moves and
//! removes [`directories`], [`fetch`]es the [`wanted`] files, and puts each in place with a [`swap`]. Rounds for small
//! files can [`overtake`] a long transfer.

mod apply;
mod backlog;
mod commit;
mod context;
mod direction;
mod disk;
mod fetch;
pub(crate) mod folder;
mod listing;
mod order;
mod overtake;
mod plan;
mod read;
mod receive;
mod record;
mod round;
mod scan;
mod select;
mod send;

pub use self::{backlog::BatchLimit, listing::WithheldEntries, select::first_contact::FirstContact};
pub(super) use self::{
    context::TwoWayRounds,
    record::stored_names::{RecordAccess, recorded_name},
};
