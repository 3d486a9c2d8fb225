//! Two-way sync: keeps a local folder and a two-way name identical (`docs/dev/folders.md`).
//!
//! [`round::run`] shows the whole sequence. Each module uses only those before it in this list:
//!
//! 1. The data: the [`disk`], the [`inventory`] of what was last synced, a scan's [`listing`], and the open [`folder`].
//! 2. A round's [`order`] and [`context`], and how it [`read`]s files.
//! 3. The phases: [`scan`], [`select`], [`send`], [`commit`], [`plan`], [`fetch`] and [`apply`].
//! 4. The small rounds that [`overtake`] a long transfer, and the regular [`round`].
//! 5. The [`direction`], which turns commands and changes into rounds.

mod apply;
mod backlog;
mod commit;
mod context;
mod direction;
mod disk;
mod fetch;
pub(crate) mod folder;
mod inventory;
mod listing;
mod order;
mod overtake;
mod plan;
mod read;
mod round;
mod scan;
mod select;
mod send;

pub use self::{backlog::BatchLimit, listing::WithheldEntries, select::first_contact::FirstContact};
pub(super) use self::{
    context::TwoWayRounds,
    disk::repository::is_object,
    inventory::stored_names::{InventoryAccess, recorded_name},
};
