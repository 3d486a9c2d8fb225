//! Provides typed access to a node's own records and state files, and tracks those that cannot be read
//! (`docs/dev/records.md`).
//!
//! A [`RecordTable`] reads and writes the values of one [`RecordKind`] in the log, and a [`LocalStateFile`] reads and
//! writes one small file. Both report unreadable data to the store's [`UnreadableRecords`], where it stays listed until
//! the user has it [set aside](crate::Store::set_aside_unreadable).

mod kind;
mod set_aside;
mod state_file;
mod table;
mod unreadable;

pub(crate) use self::unreadable::UnreadableValue;
pub use self::{
    kind::{RecordKind, RecordPurpose},
    state_file::{LocalStateFile, replace_private_file},
    table::RecordTable,
    unreadable::{UnreadableGroup, UnreadableRecords},
};

/// A type-erased table or state file, so that one test can check all of them against their golden samples.
pub trait StoredFormat: Sync {
    /// Returns the table's key prefix, or the file's name.
    fn name(&self) -> &'static str;

    /// Decodes a value and encodes it again. Returns `None` if it is unreadable.
    fn rewrite(&self, key: &[u8], value: &[u8]) -> Option<Vec<u8>>;
}

/// The tables and state files of a module.
pub type StoredFormats = &'static [&'static dyn StoredFormat];
