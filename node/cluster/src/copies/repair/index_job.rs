//! Reads a publication's chunk list for given key ranges, and adds or removes its references in the reference table.

use std::sync::Arc;

use p2p_node_store::StoreError;
use p2p_protocol::{
    ChunkRef, Cid, Key,
    manifest::{ManifestReader, ManifestRef, ManifestStep, ManifestWalker},
    replication::{KeyRange, KeyRangeSet, PIN, Referrer, indexer::IndexerSource},
};

use super::{RepairDeps, unreadable::ManifestGaps};
use crate::copies::{
    fetch::{FetchJob, ManifestPrefetcher},
    references::{InlineUpdate, ReferenceTable},
};

/// Number of closest peers that are asked first for a pin's manifest. This is the default number of copies, regardless
/// of how many the pinned publication wants.
const PINNED_HOLDERS: u8 = 3;

/// How the entries of a listing are applied to the reference table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IndexMode {
    Add,
    /// Add only the references that are missing.
    Verify,
    Remove,
}

/// The keys changed by an index job, tracked individually up to `MAX_TOUCHED_KEYS`. Without this list, a new node would
/// rescan its whole key range once per publication.
#[derive(Debug, Default)]
pub(super) struct TouchedKeys {
    keys: Vec<Key>,
    overflowed: bool,
}

/// Maximum number of keys that are rescanned individually.
const MAX_TOUCHED_KEYS: usize = 2048;

impl TouchedKeys {
    pub(super) fn record(&mut self, keys: impl ExactSizeIterator<Item = Key>) {
        self.overflowed |= self.keys.len() + keys.len() > MAX_TOUCHED_KEYS;
        if !self.overflowed {
            self.keys.extend(keys);
        }
    }

    /// Returns the ranges to rescan after indexing `ranges`.
    pub(super) fn changed(&self, ranges: &KeyRangeSet) -> KeyRangeSet {
        if self.overflowed { ranges.clone() } else { self.keys.iter().copied().map(KeyRange::single).collect() }
    }
}

/// Starts reading the manifest `root` of a source.
pub(super) fn begin_fetch(deps: &RepairDeps, source: &IndexerSource, root: Cid) -> FetchJob {
    let holders = if source.copies == PIN { PINNED_HOLDERS } else { source.copies };
    deps.fetch.begin(root, source.publisher.into_iter().collect(), holders)
}

/// One pass over a publication's flat manifest.
#[derive(Debug)]
pub(super) struct IndexerJob<'a> {
    pub(super) deps: &'a RepairDeps,
    pub(super) source: &'a IndexerSource,
    /// Root of the manifest.
    pub(super) root: Cid,
    /// Key ranges to index. Stored chunks outside them are indexed too.
    pub(super) ranges: &'a KeyRangeSet,
    pub(super) mode: IndexMode,
    pub(super) touched: TouchedKeys,
    pub(super) gaps: ManifestGaps,
}

impl IndexerJob<'_> {
    /// Reads the manifest and adds or removes references. Returns `false` if part of it was unavailable.
    pub(super) async fn run(&mut self) -> Result<bool, StoreError> {
        let manifest = ManifestRef { root: self.root, entries: self.source.chunks };
        let job = begin_fetch(self.deps, self.source, self.root);
        let strays = self.deps.references.occupied_gaps(self.ranges)?;
        let ranges = self.ranges.iter().chain(strays.iter());
        let mut complete = true;
        for range in ranges.collect::<Vec<_>>() {
            complete &= self.index_entries(&manifest, &job, range).await?;
            complete &= self.index_own_chunks(&manifest, &job, range).await?;
        }
        Ok(complete)
    }

    /// Indexes the manifest's entries in a key range.
    async fn index_entries(
        &mut self,
        manifest: &ManifestRef,
        job: &FetchJob,
        range: KeyRange,
    ) -> Result<bool, StoreError> {
        // An invalid root or entry count references nothing, and a retry would not help.
        let Ok(mut reader) = ManifestReader::new(manifest, range.from, range.to) else { return Ok(true) };
        let (mut complete, mut ahead) = (true, ManifestPrefetcher::default());
        loop {
            match reader.next_step() {
                ManifestStep::Need(entry) => {
                    if let Err(error) = ahead.supply(&mut reader, entry, |entry| job.entry_chunk(entry)).await {
                        tracing::debug!(%error, "part of a manifest is unavailable");
                        complete = false;
                        self.gaps.entry(self.root).or_insert(entry.cid);
                        reader.skip_missing();
                    }
                }
                ManifestStep::Entries(entries) => self.apply(entries).await?,
                ManifestStep::Malformed(_) => {
                    tracing::warn!(root = %manifest.root, "ignoring a malformed part of a manifest");
                }
                ManifestStep::Done => return Ok(complete),
            }
        }
    }

    /// Indexes the chunks of the manifest itself in a key range.
    async fn index_own_chunks(
        &mut self,
        manifest: &ManifestRef,
        job: &FetchJob,
        range: KeyRange,
    ) -> Result<bool, StoreError> {
        let Ok(mut reader) = ManifestWalker::new(manifest, range.from, range.to) else { return Ok(true) };
        let mut complete = true;
        loop {
            match reader.next_step() {
                ManifestStep::Need(entry) => match job.entry_chunk(entry).await {
                    Ok(chunk) => drop(reader.supply(&chunk)),
                    Err(_) => {
                        complete = false;
                        self.gaps.entry(self.root).or_insert(entry.cid);
                        reader.skip_missing();
                    }
                },
                ManifestStep::Entries(entries) => self.apply(entries).await?,
                ManifestStep::Malformed(_) => {}
                ManifestStep::Done => return Ok(complete),
            }
        }
    }

    /// Updates the rows of the `entries` that are in the job's ranges or stored locally.
    async fn apply(&mut self, entries: Vec<(Key, ChunkRef)>) -> Result<(), StoreError> {
        let (ranges, mode) = (self.ranges.clone(), self.mode);
        let reference = Referrer { publication: self.source.publication, copies: self.source.copies };
        let step = move |table: &ReferenceTable| {
            let selected = select_entries(table, reference, &ranges, mode, entries)?;
            match mode {
                IndexMode::Add | IndexMode::Verify => table.add_references(reference, &selected)?,
                IndexMode::Remove => {
                    table.remove_references(reference.publication, selected.iter().map(|(key, _)| *key))?
                }
            }
            Ok::<_, StoreError>(selected)
        };
        // Pins are not throttled, because a user is waiting.
        let selected = match self.source.copies {
            PIN => self.deps.with_table(step).await?,
            _ => self.deps.with_table_throttled(step).await?,
        };
        self.touched.record(selected.iter().map(|(key, _)| *key));
        Ok(())
    }
}

/// Selects the entries to apply: all within `ranges`, and stored chunks outside them. Blocks.
fn select_entries(
    references: &ReferenceTable,
    reference: Referrer,
    ranges: &KeyRangeSet,
    mode: IndexMode,
    entries: Vec<(Key, ChunkRef)>,
) -> Result<Vec<(Key, ChunkRef)>, StoreError> {
    let mut selected = Vec::with_capacity(entries.len());
    for (key, entry) in entries {
        let referenced =
            || Ok::<_, StoreError>(references.row(&key)?.is_some_and(|row| row.has_reference(reference.publication)));
        if (ranges.contains(&key) || references.holds(&entry)?) && (mode != IndexMode::Verify || !referenced()?) {
            selected.push((key, entry));
        }
    }
    if mode == IndexMode::Verify && !selected.is_empty() {
        tracing::debug!(chunks = selected.len(), "references were missing from the reference table");
    }
    Ok(selected)
}

/// An index job for a publication with an inline listing.
#[derive(Debug)]
pub(super) struct InlineJob {
    pub(super) reference: Referrer,
    pub(super) entries: Vec<ChunkRef>,
    pub(super) ranges: Arc<KeyRangeSet>,
    pub(super) mode: IndexMode,
}

impl InlineJob {
    /// Applies all jobs and returns the sorted keys of the changed rows. Blocks.
    pub(super) fn apply_all(references: &ReferenceTable, all: Vec<Self>) -> Result<Vec<Key>, StoreError> {
        let mut touched = Vec::new();
        let mut updates = Vec::with_capacity(all.len());
        for Self { reference, entries, ranges, mode } in all {
            let keyed = entries.into_iter().map(|entry| (entry.key(), entry)).collect();
            let entries = select_entries(references, reference, &ranges, mode, keyed)?;
            touched.extend(entries.iter().map(|(key, _)| *key));
            updates.push(InlineUpdate { reference, entries, add: mode != IndexMode::Remove });
        }
        references.apply_inline(updates)?;
        touched.sort_unstable();
        touched.dedup();
        Ok(touched)
    }
}
