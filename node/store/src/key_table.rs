//! The key table: derived data in the form of small values for millions of Kademlia keys, plus named notes.
//!
//! It lives only in the index, so its owner must rebuild it when the index is lost. Each [`TableRebuild`] creates a new
//! *generation*; a lost table has none. A change applies only to the generation that it names.

use std::{io, ops::RangeBounds};

use bytes::Bytes;
use p2p_protocol::Key;

use super::{
    Store, StoreError,
    writer::{WriteReply, WriteRequest},
};

/// Maximum size of a value or merge operand.
pub const MAX_TABLE_VALUE_BYTES: usize = 768;
/// Maximum entries plus notes per change, so that it fits in one index batch.
pub const MAX_TABLE_CHANGES: usize = 256;
/// Maximum length of a note's name.
pub const MAX_NOTE_NAME_BYTES: usize = 255;
/// Maximum size of a note. Notes hold progress markers, not content.
pub const MAX_NOTE_BYTES: usize = 1024;

/// Computes a new value of at most [`MAX_TABLE_VALUE_BYTES`] from the current value and an operand. `None` removes the
/// entry. Runs under the table's lock.
pub type MergeFn = fn(current: Option<&[u8]>, operand: &[u8]) -> Option<Vec<u8>>;

/// An edit of one key table entry.
#[derive(Clone, Debug)]
pub enum TableEdit {
    /// Sets the value.
    Set(Bytes),
    /// Removes the entry, if it exists.
    Remove,
    /// Applies a [`MergeFn`] to the current value, so that concurrent edits combine.
    Merge(MergeFn, Bytes),
}

/// Edits that are applied atomically, even across a crash.
#[derive(Clone, Debug, Default)]
pub struct TableChange {
    /// The generation to change.
    pub generation: u64,
    /// Edits of entries, applied in order.
    pub entries: Vec<(Key, TableEdit)>,
    /// New values of notes, by name. `None` removes the note.
    pub notes: Vec<(Bytes, Option<Bytes>)>,
}

impl TableChange {
    /// Fails with [`StoreError::Io`] (`InvalidInput`) if a size limit is exceeded.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        let long = |edit: &TableEdit| match edit {
            TableEdit::Set(value) | TableEdit::Merge(_, value) => value.len() > MAX_TABLE_VALUE_BYTES,
            TableEdit::Remove => false,
        };
        let fits = self.entries.len() + self.notes.len() <= MAX_TABLE_CHANGES
            && !self.entries.iter().any(|(_, edit)| long(edit))
            && self.notes.iter().all(|(name, value)| note_fits(name, value.as_deref().unwrap_or_default()));
        if fits { Ok(()) } else { Err(too_long()) }
    }
}

fn note_fits(name: &[u8], value: &[u8]) -> bool {
    name.len() <= MAX_NOTE_NAME_BYTES && value.len() <= MAX_NOTE_BYTES
}

fn too_long() -> StoreError {
    let source = io::Error::new(io::ErrorKind::InvalidInput, "a change, a value or a note is too long");
    StoreError::io("changing the key table", source)
}

/// Handle to the key table. Cheap to clone.
#[derive(Clone, Debug)]
pub struct KeyTable {
    store: Store,
}

impl Store {
    /// Returns this store's key table.
    pub fn key_table(&self) -> KeyTable {
        KeyTable { store: self.clone() }
    }
}

impl KeyTable {
    /// Returns the current generation, or `None` if the table is empty because it was lost or never built.
    pub fn generation(&self) -> Result<Option<u64>, StoreError> {
        self.store.with_index(|table| Ok(table.keys().generation()))
    }

    /// Returns the number of entries.
    pub fn entries(&self) -> Result<u64, StoreError> {
        self.store.with_index(|table| Ok(table.keys().entries()))
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &Key) -> Result<Option<Bytes>, StoreError> {
        self.store.with_index(|table| table.keys().get(key))
    }

    /// Returns up to `limit` entries of `range` in key order.
    pub fn range(&self, range: impl RangeBounds<Key>, limit: usize) -> Result<Vec<(Key, Bytes)>, StoreError> {
        self.store.with_index(|table| table.keys().range(&range, limit))
    }

    /// Returns the 16-bit prefixes whose entries or chunks may have changed since the last call, ascending. Returns all
    /// prefixes at first and after an index rebuild. Supports only one consumer.
    pub fn take_changed(&self) -> Result<Vec<u16>, StoreError> {
        self.store.with_index(|table| Ok(table.take_changed()))
    }

    /// Returns the note called `name`.
    pub fn note(&self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.with_index(|table| table.keys().note(name))
    }

    /// Returns up to `limit` notes in name order, strictly after `after`.
    pub fn notes(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.store.with_index(|table| table.keys().notes(after, limit))
    }

    /// Applies `change`, or returns `false` if its generation is stale. The change is visible on return, and durable
    /// after the next commit, a [`KeyTable::flush`], or about a second. A crash loses a suffix of the applied changes.
    /// Fails with [`StoreError::Io`] (`InvalidInput`) if a size limit is exceeded.
    pub fn apply(&self, change: &TableChange) -> Result<bool, StoreError> {
        self.apply_observed(change, |_, _, _| {})
    }

    /// Like [`KeyTable::apply`], but calls `replaced` with the position, old value and new value of each edit of an
    /// existing entry. `replaced` runs under the table's lock.
    pub fn apply_observed(
        &self,
        change: &TableChange,
        replaced: impl FnMut(usize, &[u8], Option<&[u8]>),
    ) -> Result<bool, StoreError> {
        change.check()?;
        self.store.with_index(|table| Ok(table.keys().apply_observed([change], replaced)? == [true]))
    }

    /// Like [`KeyTable::apply`], but durable on return, with a shared sync. Also returns `false` if the table was lost
    /// meanwhile. A cancelled call may still apply the change.
    pub async fn commit(&self, change: TableChange) -> Result<bool, StoreError> {
        change.check()?;
        let answer = self.store.submit(WriteRequest::Table(change), 0).await?;
        Ok(matches!(answer, WriteReply::Table(true)))
    }

    /// Makes all applied changes durable.
    pub async fn flush(&self) -> Result<(), StoreError> {
        self.store.submit(WriteRequest::Flush, 0).await.map(drop)
    }

    /// Starts building a new generation and abandons any unfinished one. The current generation stays in use until
    /// [`TableRebuild::finish`], but its changes are not carried over.
    pub fn rebuild(&self) -> Result<TableRebuild, StoreError> {
        let generation = self.store.with_index(|table| Ok(table.keys().begin()))?;
        Ok(TableRebuild { table: self.clone(), generation, waiting: Vec::new(), last: None })
    }
}

/// A key table generation under construction.
#[derive(Debug)]
pub struct TableRebuild {
    table: KeyTable,
    generation: u64,
    /// Buffered entries, at most [`MAX_TABLE_CHANGES`].
    waiting: Vec<(Key, Bytes)>,
    last: Option<Key>,
}

impl TableRebuild {
    /// Returns the number of the new generation.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Adds the next entry in ascending key order. May block. Returns `false` if the index was lost or another rebuild
    /// has started. Fails with [`StoreError::Io`] (`InvalidInput`) for a key out of order or an oversized value.
    pub fn push(&mut self, key: Key, value: Bytes) -> Result<bool, StoreError> {
        if value.len() > MAX_TABLE_VALUE_BYTES {
            return Err(too_long());
        }
        if self.last.is_some_and(|last| last >= key) {
            let source = io::Error::new(io::ErrorKind::InvalidInput, "the keys are not in ascending order");
            return Err(StoreError::io("rebuilding the key table", source));
        }
        self.last = Some(key);
        self.waiting.push((key, value));
        if self.waiting.len() < MAX_TABLE_CHANGES { Ok(true) } else { self.load() }
    }

    /// Adds `notes` (at most [`MAX_TABLE_CHANGES`]) and durably activates the generation. Blocks. Returns `false` as
    /// [`TableRebuild::push`] does. The old generation is deleted in the background.
    pub fn finish(mut self, notes: &[(Bytes, Bytes)]) -> Result<bool, StoreError> {
        if notes.len() > MAX_TABLE_CHANGES || !notes.iter().all(|(name, value)| note_fits(name, value)) {
            return Err(too_long());
        }
        Ok(self.load()? && self.table.store.with_index(|table| table.keys().finish(self.generation, notes))?)
    }

    fn load(&mut self) -> Result<bool, StoreError> {
        let waiting = std::mem::take(&mut self.waiting);
        self.table.store.with_index(|table| table.keys().load(self.generation, &waiting))
    }
}

impl Drop for TableRebuild {
    fn drop(&mut self) {
        // There is nothing to abandon after `finish` or after an index failure.
        let _ = self.table.store.with_index(|table| {
            table.keys().abandon(self.generation);
            Ok(())
        });
        self.table.store.sweep();
    }
}
