//! Law 22: what a node notes for itself, and what happens if it cannot read that (`docs/dev/records.md`).
//!
//! A [`RecordTable`] reads and writes the values of one [`RecordKind`] in the log, and a [`LocalStateFile`] one small file.
//! Both report what they cannot read to the store's [`UnreadableRecords`], where it stays until a person has it
//! [set aside](crate::Store::set_aside_unreadable).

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

/// A table or state file without its type, so that one test can check them all against their golden samples.
pub trait StoredFormat: Sync {
    /// Returns the table's key prefix, or the file's name.
    fn name(&self) -> &'static str;

    /// Decodes a value and encodes it again. Returns `None` if it is unreadable.
    fn rewrite(&self, key: &[u8], value: &[u8]) -> Option<Vec<u8>>;
}

/// The tables and state files of a module.
pub type StoredFormats = &'static [&'static dyn StoredFormat];
