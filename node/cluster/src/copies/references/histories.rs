//! Stores the references of [histories](p2p_protocol::replication::history) in the reference table.
//!
//! A history is the set of live versions of one catalogue entry. A row references it once, with a span of version
//! numbers. Each rebuild of a history starts a new *epoch*, and a later *sweep* removes the references of earlier
//! epochs.
//!
//! A history's epoch note is deleted before its rows change, and written again afterwards. Index batches become durable
//! in order, so after a crash the note is either accurate or missing, and a missing note causes a rebuild.

use std::collections::BTreeMap;

use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_node_util::lock;
use p2p_protocol::{
    Cid,
    manifest::{ManifestChange, ManifestRef},
    replication::{
        KeyRange, KeyRangeSet, ReferenceRow, Referrer, RowEdit, SpanReference,
        history::{HistoryVersions, VersionSpan},
        references::RowChange,
    },
};

use super::{
    MAX_EDITS, NoteUpdate, ReferenceTable,
    coverage::{covered_name, covered_note},
};

/// Prefix of the note that holds a history's epoch; the history's id follows it. The note exists only while the rows
/// match the history's version notes.
const HISTORY_PREFIX: &[u8] = b"history/";
/// Prefix of the note that holds an indexed version's manifest root and entry count. The history's id and the version
/// number follow it.
const VERSION_PREFIX: &[u8] = b"version/";
/// Prefix of the note that schedules a sweep; the history's id follows it. References older than the epoch in the note
/// are still to be removed.
const SWEEP_PREFIX: &[u8] = b"sweep/";
/// Name of the note with the highest epoch so far.
const LAST_EPOCH: &[u8] = b"epoch";

/// The epoch (rebuild generation) with which a history's references are written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryEpoch {
    number: u32,
    /// Whether references from an earlier epoch may remain in the table and must be swept away.
    pub(crate) needs_sweep: bool,
}

impl ReferenceTable {
    /// Returns a history's epoch and indexed versions, or `None` if it needs a rebuild. Blocks.
    pub(crate) fn indexed_history(&self, id: u64) -> Result<Option<(HistoryEpoch, HistoryVersions)>, StoreError> {
        let Some(number) = self.epoch_note(&note_name(HISTORY_PREFIX, id))? else { return Ok(None) };
        Ok(Some((HistoryEpoch { number, needs_sweep: false }, self.indexed_versions(id)?)))
    }

    /// Marks a history's rows as unreliable until it is [saved](Self::save_history). Blocks.
    pub(crate) fn invalidate_history(&self, id: u64) -> Result<(), StoreError> {
        self.apply(Vec::new(), vec![(note_name(HISTORY_PREFIX, id), None)])
    }

    /// Invalidates a history and returns a new epoch for it. All histories share one epoch counter, so a delayed sweep
    /// cannot remove the references of a history that was deleted and recreated. Blocks.
    pub(crate) fn begin_epoch(&self, id: u64) -> Result<HistoryEpoch, StoreError> {
        self.before_add()?;
        let _guard = lock(&self.inner.epochs);
        let number = self.epoch_note(LAST_EPOCH)?.unwrap_or(0).saturating_add(1);
        let needs_sweep = self.inner.keys.note(&covered_name(id))?.is_some();
        let uncovered = covered_note(id, Some(&KeyRangeSet::new()));
        self.apply(
            Vec::new(),
            vec![epoch_update(LAST_EPOCH.into(), number), (note_name(HISTORY_PREFIX, id), None), uncovered],
        )?;
        Ok(HistoryEpoch { number, needs_sweep })
    }

    /// Adds `versions` to the version spans in the rows of added chunks, and removes them from the rows of removed
    /// chunks. Blocks.
    pub(crate) fn change_spans(
        &self,
        by: Referrer,
        epoch: HistoryEpoch,
        versions: VersionSpan,
        changes: &[ManifestChange],
    ) -> Result<(), StoreError> {
        let now = self.local_time();
        self.apply_all(changes.iter().map(|&ManifestChange { key, chunk, added, is_node }| {
            let span = SpanReference { epoch: epoch.number, is_node, versions };
            (key, if added { RowChange::Include(chunk, by, span, now) } else { RowChange::Exclude(by, span, now) })
        }))
    }

    /// Like [`change_spans`](Self::change_spans) for a small number of changes, but also returns the row edits that can
    /// affect repair. Most removals cannot, because a chunk removed from one version is usually still in other
    /// versions.
    pub(crate) fn edit_spans(
        &self,
        by: Referrer,
        epoch: HistoryEpoch,
        versions: VersionSpan,
        changes: &[ManifestChange],
    ) -> Result<Vec<RowEdit>, StoreError> {
        // Two histories that share a chunk must not both report its first reference.
        let _guard = lock(&self.inner.epochs);
        let mut rows = BTreeMap::new();
        for change in changes {
            rows.entry(change.key).or_insert((self.row(&change.key)?, false)).1 |= change.added;
        }
        self.change_spans(by, epoch, versions, changes)?;
        let (mut edits, claims) = (Vec::new(), |row: &ReferenceRow| (row.copies(), row.is_pinned()));
        for (key, (before, is_added)) in rows {
            let Some(after) = self.row(&key)? else { continue };
            if is_added || before.as_ref().map(claims) != Some(claims(&after)) {
                let is_lacking = after.is_referenced() && !self.holds(&after.entry)?;
                edits.push(RowEdit { key, before, after, is_lacking });
            }
        }
        Ok(edits)
    }

    /// Records that the rows of an invalidated history now match `versions` within `covered`. Blocks.
    pub(crate) fn save_history(
        &self,
        id: u64,
        epoch: HistoryEpoch,
        versions: &HistoryVersions,
        covered: &KeyRangeSet,
    ) -> Result<(), StoreError> {
        let mut notes = self.version_updates(id, versions)?;
        notes.push(covered_note(id, Some(covered)));
        notes.extend(epoch.needs_sweep.then(|| epoch_update(note_name(SWEEP_PREFIX, id), epoch.number)));
        notes.push(epoch_update(note_name(HISTORY_PREFIX, id), epoch.number));
        let _guard = lock(&self.inner.epochs);
        self.write_notes(&notes)
    }

    /// Deletes the epoch note and version notes of a history. Does nothing if `id` is not a history. Blocks.
    pub(crate) fn forget_history(&self, id: u64) -> Result<(), StoreError> {
        if self.epoch_note(&note_name(HISTORY_PREFIX, id))?.is_some() {
            self.invalidate_history(id)?;
        }
        self.write_notes(&self.version_updates(id, &HistoryVersions::new())?)
    }

    /// Returns the current epoch of each rebuilt history whose older references are still to be removed. Blocks.
    pub(crate) fn pending_sweeps(&self) -> Result<BTreeMap<u64, u32>, StoreError> {
        self.notes(SWEEP_PREFIX, |id, epoch| {
            Some((u64::from_be_bytes(id.try_into().ok()?), u32::from_be_bytes(epoch.try_into().ok()?)))
        })
    }

    /// Removes references of outdated epochs from one page of rows, and returns the remaining key range. After the last
    /// page, `sweeps` are marked as done. Blocks.
    pub(crate) fn sweep(&self, sweeps: &BTreeMap<u64, u32>, range: &KeyRange) -> Result<Option<KeyRange>, StoreError> {
        let (page, now) = (self.rows(range)?, self.local_time());
        self.apply_all(self.with_spilled(page.rows)?.iter().flat_map(|scanned| {
            scanned.row.epochs().filter_map(|(id, epoch)| {
                let current = sweeps.get(&id).filter(|current| epoch < **current)?;
                Some((scanned.key, RowChange::Sweep(id, *current, now)))
            })
        }))?;
        if page.rest.is_none() {
            let _guard = lock(&self.inner.epochs);
            // A history that was rebuilt again meanwhile needs another sweep.
            let done = self.pending_sweeps()?.into_iter().filter(|(id, epoch)| sweeps.get(id) == Some(epoch));
            self.write_notes(&done.map(|(id, _)| (note_name(SWEEP_PREFIX, id), None)).collect::<Vec<_>>())?;
        }
        Ok(page.rest)
    }

    fn indexed_versions(&self, id: u64) -> Result<HistoryVersions, StoreError> {
        self.notes(&note_name(VERSION_PREFIX, id), |version, value| {
            let (entries, root) = value.split_first_chunk()?;
            let manifest = ManifestRef { root: Cid::from_bytes(root).ok()?, entries: u64::from_be_bytes(*entries) };
            Some((u64::from_be_bytes(version.try_into().ok()?), manifest))
        })
    }

    /// Returns the updates that make a history's version notes equal to `versions`.
    fn version_updates(&self, id: u64, versions: &HistoryVersions) -> Result<Vec<NoteUpdate>, StoreError> {
        let (saved, prefix) = (self.indexed_versions(id)?, note_name(VERSION_PREFIX, id));
        let gone = saved.keys().filter(|version| !versions.contains_key(version));
        let changed = versions.keys().filter(|version| saved.get(version) != versions.get(version));
        let encode = |of: &ManifestRef| [&of.entries.to_be_bytes()[..], &of.root.to_bytes()].concat().into();
        Ok(gone
            .chain(changed)
            .map(|version| (note_name(&prefix, *version), versions.get(version).map(encode)))
            .collect())
    }

    pub(super) fn write_notes(&self, notes: &[NoteUpdate]) -> Result<(), StoreError> {
        notes.chunks(MAX_EDITS).try_for_each(|batch| self.apply(Vec::new(), batch.to_vec()))
    }

    fn epoch_note(&self, name: &[u8]) -> Result<Option<u32>, StoreError> {
        Ok(self.inner.keys.note(name)?.and_then(|bytes| Some(u32::from_be_bytes(bytes.as_ref().try_into().ok()?))))
    }
}

fn note_name(prefix: &[u8], number: u64) -> Bytes {
    [prefix, &number.to_be_bytes()].concat().into()
}

fn epoch_update(name: Bytes, epoch: u32) -> NoteUpdate {
    (name, Some(Bytes::copy_from_slice(&epoch.to_be_bytes())))
}
