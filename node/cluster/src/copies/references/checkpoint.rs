//! Persists the indexer's checkpoint, which lets the next start skip publications that are already indexed.
//!
//! Nearly all publications list their chunks inline, and a coverage note for each would be as large as its row.
//! Instead, one [`PublicationDigest`] records the live publications at a time when all of them were indexed over the
//! assigned key ranges. The rows always contain at least the references that the digest implies, because a
//! publication's digest bucket is invalidated before its references are removed. The checkpoint is marked dirty before
//! the first reference is added.

use bytes::Bytes;
use p2p_node_store::{KeyTable, StoreError};
use p2p_node_util::lock;
use p2p_protocol::replication::PublicationDigest;

use super::{NoteUpdate, ReferenceTable};

/// Name of the checkpoint note: eight bytes of the hash of the assigned ranges, then the digest.
const CHECKPOINT: &[u8] = b"roll";
/// Name of the note whose presence means that references were added after the checkpoint.
const DIRTY: &[u8] = b"roll/since";

/// A saved state in which every live publication was indexed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexerCheckpoint {
    /// Digest of the publications that were live.
    pub digest: PublicationDigest,
    /// Whether references may have been added since the checkpoint was saved.
    pub dirty: bool,
    ranges_hash: [u8; 8],
}

/// In-memory copy of the checkpoint on disk.
#[derive(Debug)]
pub(super) enum CheckpointState {
    Absent,
    Saved(Box<IndexerCheckpoint>),
    /// The note on disk is out of date. It is ignored, and deleted with the next change.
    Invalid,
}

impl CheckpointState {
    pub(super) fn read(keys: &KeyTable) -> Result<Self, StoreError> {
        let Some(note) = keys.note(CHECKPOINT)? else { return Ok(Self::Absent) };
        let dirty = keys.note(DIRTY)?.is_some();
        let Some((ranges_hash, digest)) = note.split_first_chunk::<8>() else { return Ok(Self::Absent) };
        let Some(digest) = PublicationDigest::from_bytes(digest) else { return Ok(Self::Absent) };
        Ok(Self::Saved(Box::new(IndexerCheckpoint { digest, dirty, ranges_hash: *ranges_hash })))
    }

    /// Returns the note to write before a reference is added.
    fn on_add(&mut self) -> Option<NoteUpdate> {
        match self {
            Self::Saved(checkpoint) if !checkpoint.dirty => {
                checkpoint.dirty = true;
                Some((DIRTY.into(), Some(Bytes::new())))
            }
            _ => self.delete_if_invalid(),
        }
    }

    /// Returns the note to write before the references of `publications` are removed.
    fn on_remove(&mut self, publications: impl IntoIterator<Item = u64>) -> Option<NoteUpdate> {
        match self {
            Self::Saved(checkpoint) => {
                checkpoint.digest.invalidate(publications).then(|| (CHECKPOINT.into(), Some(encode(checkpoint))))
            }
            _ => self.delete_if_invalid(),
        }
    }

    /// Returns the note to write before rows are dropped or the assigned ranges change.
    fn on_range_change(&mut self) -> Option<NoteUpdate> {
        if !matches!(self, Self::Absent) {
            *self = Self::Invalid;
        }
        self.delete_if_invalid()
    }

    fn delete_if_invalid(&mut self) -> Option<NoteUpdate> {
        matches!(self, Self::Invalid).then(|| (CHECKPOINT.into(), None))
    }
}

impl ReferenceTable {
    /// Returns the checkpoint, if there is a valid one for the saved key ranges.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub fn checkpoint(&self) -> Result<Option<IndexerCheckpoint>, StoreError> {
        let ranges_hash = self.ranges_hash()?;
        match &*lock(&self.inner.checkpoint) {
            CheckpointState::Saved(checkpoint) if checkpoint.ranges_hash == ranges_hash => {
                Ok(Some((**checkpoint).clone()))
            }
            _ => Ok(None),
        }
    }

    /// Records that the publications in `digest`, and no others, are indexed over the saved key ranges. References must
    /// not change during the call. Blocks.
    ///
    /// # Errors
    /// Fails if the store fails, which leaves no valid checkpoint.
    pub fn save_checkpoint(&self, digest: &PublicationDigest) -> Result<(), StoreError> {
        let checkpoint = IndexerCheckpoint { digest: digest.clone(), dirty: false, ranges_hash: self.ranges_hash()? };
        let notes = vec![(CHECKPOINT.into(), Some(encode(&checkpoint))), (DIRTY.into(), None)];
        let mut state = lock(&self.inner.checkpoint);
        *state = CheckpointState::Invalid;
        self.apply(Vec::new(), notes)?;
        *state = CheckpointState::Saved(Box::new(checkpoint));
        Ok(())
    }

    /// Marks the checkpoint dirty before a reference is added.
    pub(super) fn before_add(&self) -> Result<(), StoreError> {
        self.update_checkpoint(CheckpointState::on_add)
    }

    /// Invalidates the digest buckets of `publications` before their references are removed.
    pub(super) fn before_remove(&self, publications: impl IntoIterator<Item = u64>) -> Result<(), StoreError> {
        self.update_checkpoint(|state| state.on_remove(publications))
    }

    /// Deletes the checkpoint before rows are dropped or the assigned ranges change.
    pub(super) fn before_range_change(&self) -> Result<(), StoreError> {
        self.update_checkpoint(CheckpointState::on_range_change)
    }

    /// Updates the checkpoint state with `note` and writes the resulting note, if any. Index batches become durable in
    /// order, so the note is durable before the caller's next change.
    fn update_checkpoint(
        &self,
        note: impl FnOnce(&mut CheckpointState) -> Option<NoteUpdate>,
    ) -> Result<(), StoreError> {
        let mut state = lock(&self.inner.checkpoint);
        let Some(note) = note(&mut state) else { return Ok(()) };
        let gone = note.1.is_none();
        match self.apply(Vec::new(), vec![note]) {
            Ok(()) if gone => *state = CheckpointState::Absent,
            Ok(()) => {}
            Err(error) => {
                *state = CheckpointState::Invalid;
                return Err(error);
            }
        }
        Ok(())
    }

    fn ranges_hash(&self) -> Result<[u8; 8], StoreError> {
        let mut hasher = blake3::Hasher::new();
        for (copies, ranges) in self.ranges()? {
            let ranges = ranges.to_bytes();
            // The ranges are stored in a single note, so they are only a few hundred bytes long.
            hasher.update(&[copies]).update(&(ranges.len() as u64).to_be_bytes()).update(&ranges);
        }
        let mut hash = [0; 8];
        hash.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        Ok(hash)
    }
}

fn encode(checkpoint: &IndexerCheckpoint) -> Bytes {
    [&checkpoint.ranges_hash[..], &checkpoint.digest.to_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use p2p_node_store::Store;
    use p2p_protocol::{
        ChunkRef, Cid, Codec,
        replication::{KeyRange, KeyRangeSet, Referrer},
    };

    use super::*;
    use crate::copies::references::InlineUpdate;

    fn entry(number: u64) -> ChunkRef {
        ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 8 }
    }

    fn update(publication: u64, add: bool) -> InlineUpdate {
        let entry = entry(publication);
        InlineUpdate { reference: Referrer { publication, copies: 3 }, entries: vec![(entry.key(), entry)], add }
    }

    /// Returns the checkpoint that a restarted node would find.
    fn reopened(store: &Store) -> Option<IndexerCheckpoint> {
        ReferenceTable::open(store.clone()).expect("open").checkpoint().expect("read")
    }

    /// Creates a table with `publications` indexed and checkpointed.
    fn checkpointed(publications: &[u64]) -> (Store, ReferenceTable, PublicationDigest) {
        let store = Store::in_memory(1 << 30);
        let table = ReferenceTable::open(store.clone()).expect("open");
        assert!(table.rebuild().expect("create") && reopened(&store).is_none());
        table.set_ranges(3, &KeyRangeSet::all()).expect("write");
        table.apply_inline(publications.iter().map(|publication| update(*publication, true))).expect("write");
        let mut digest = PublicationDigest::new(11);
        publications.iter().for_each(|publication| digest.toggle(*publication));
        table.save_checkpoint(&digest).expect("write");
        let checkpoint = reopened(&store).expect("a checkpoint");
        assert!(checkpoint.digest == digest && !checkpoint.dirty);
        (store, table, digest)
    }

    #[test]
    fn adding_marks_the_checkpoint_dirty_and_removing_invalidates_its_bucket() {
        let (store, table, digest) = checkpointed(&[1, 2, 3]);
        table.apply_inline([update(9, true)]).expect("write");
        let checkpoint = reopened(&store).expect("a checkpoint");
        assert!(checkpoint.digest == digest && checkpoint.dirty);

        let invalidated = |publication: u64| {
            let mut digest = digest.clone();
            assert!(digest.invalidate([publication]));
            reopened(&store).is_some_and(|checkpoint| checkpoint.digest == digest)
        };
        table.apply_inline([update(2, false)]).expect("write");
        assert!(invalidated(2));
        table.save_checkpoint(&digest).expect("write");
        assert!(
            reopened(&store).is_some_and(|checkpoint| checkpoint.digest == digest && !checkpoint.dirty),
            "a new checkpoint is clean"
        );
        table.remove_references(1, [entry(1).key()]).expect("write");
        assert!(invalidated(1));
        table.save_checkpoint(&digest).expect("write");
        table.purge(&BTreeSet::from([3])).expect("write");
        assert!(invalidated(3));
        table.save_checkpoint(&digest).expect("write");
        table.add_references(Referrer { publication: 12, copies: 3 }, &[(entry(12).key(), entry(12))]).expect("write");
        assert!(reopened(&store).is_some_and(|checkpoint| checkpoint.dirty));
    }

    #[test]
    fn range_change_or_rebuild_discards_the_checkpoint() {
        let half: KeyRangeSet = [KeyRange { to: None, from: entry(0).key() }].into_iter().collect();
        let (store, table, digest) = checkpointed(&[1, 2]);
        table.set_ranges(3, &half).expect("write");
        assert_eq!(reopened(&store), None);
        // Restoring the ranges does not restore the checkpoint, because rows may have been dropped.
        table.set_ranges(3, &KeyRangeSet::all()).expect("write");
        assert_eq!(reopened(&store), None);
        table.save_checkpoint(&digest).expect("write");
        table.narrow(&half).expect("write");
        assert_eq!(reopened(&store), None);
        table.save_checkpoint(&digest).expect("write");
        assert!(table.rebuild().expect("create"));
        assert_eq!((reopened(&store), table.checkpoint().expect("read")), (None, None));
    }
}
