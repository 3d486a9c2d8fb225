//! Stores checkpoints of the merge progress at the start of write-ahead log rows.
//!
//! They let a restart load only the unmerged changes into the memtable; the rows hold several times as many changes.

use super::{
    MergeProgress, StoreError,
    block::{BlockEntries, push_entry},
};
use crate::record::array;

/// Reserved key of a row's checkpoint. No index entry uses it.
const KEY: &[u8] = &[];

/// The [`MergeProgress`] just before a row's changes were added.
#[derive(Debug)]
struct MergeCheckpoint {
    row: u64,
    cycle_start: u64,
    done: u64,
    cursor: Vec<u8>,
}

/// The checkpoints of all rows, in order. The last is the current progress.
#[derive(Debug, Default)]
pub(super) struct MergeCheckpoints(Vec<MergeCheckpoint>);

/// Writes a checkpoint into `row`, ahead of its changes.
pub(super) fn write(row: &mut Vec<u8>, progress: &MergeProgress) -> Result<(), StoreError> {
    let MergeProgress { cycle_start, done, cursor, .. } = progress;
    push_entry(row, KEY, Some(&[&cycle_start.to_be_bytes(), &done.to_be_bytes(), &cursor[..]].concat()))
}

/// Returns whether a row's entry is a change rather than a checkpoint.
pub(super) fn is_change(key: &[u8]) -> bool {
    key != KEY
}

impl MergeCheckpoints {
    /// Reads the next row's checkpoint, if it has one.
    pub(super) fn read(&mut self, row: u64, bytes: &[u8]) -> Result<(), StoreError> {
        if let Some((KEY, Some(value))) = BlockEntries::of_row(bytes).next()? {
            let checkpoint = || {
                let [cycle_start, done] = [0, 8].map(|at| array(value, at).map(u64::from_be_bytes));
                Some(MergeCheckpoint { row, cycle_start: cycle_start?, done: done?, cursor: value.get(16..)?.to_vec() })
            };
            self.0.push(checkpoint().ok_or_else(|| StoreError::Index("a checkpoint is malformed".into()))?);
        }
        Ok(())
    }

    /// Restores `progress` from the last checkpoint, if any.
    pub(super) fn resume(&self, progress: &mut MergeProgress) {
        if let Some(MergeCheckpoint { cycle_start, done, cursor, .. }) = self.0.last() {
            (progress.cycle_start, progress.done, progress.cursor) =
                (*cycle_start, progress.first.max(*done), cursor.clone());
        }
    }

    /// Returns whether the change of `key` in `row`, or a later change of it, is certainly in a block.
    pub(super) fn is_merged(&self, row: u64, key: &[u8]) -> bool {
        let Some(now) = self.0.last() else { return false };
        let passed = *key < now.cursor[..];
        // `ahead` means that the key was ahead of the merge cursor when it was written. A row may precede the
        // first checkpoint.
        let last = self.0[..self.0.partition_point(|checkpoint| checkpoint.row <= row)].last();
        let ahead = last.is_some_and(|checkpoint| checkpoint.row >= now.done && *key >= checkpoint.cursor[..]);
        // A change of this cycle is merged if it was ahead of the cursor and the cursor has passed it since. For the
        // previous cycle, either condition is enough.
        row < now.done || if row >= now.cycle_start { passed && ahead } else { passed || ahead }
    }
}
