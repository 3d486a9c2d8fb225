//! Stores the references that overflow a chunk's row, so that any number of names can share a chunk.
//!
//! A row holds up to sixteen references, including one that wants the most copies, and flags that indicate whether more
//! exist. Deciding how to treat a chunk therefore requires only its row. Each further reference is *spilled* to a
//! separate note. The notes sort by chunk and then by wanted copies, so a change reads only a few of them, however many
//! there are. A reference count would be smaller, but its updates could not be repeated safely after a crash.
//!
//! Changing a spilled reference costs a few extra index reads. All versions of a name share one reference if they have
//! prefix-tree manifests, whereas each unnamed add has its own reference and is indexed in full.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_node_util::lock;
use p2p_protocol::{
    Key,
    replication::{
        KeyRange, ReferenceRow, ScannedRow,
        references::{RowChange, RowReference},
    },
};

use super::{MAX_EDITS, ReferenceTable, row_edit};

/// Prefix of the overflow notes, followed by the chunk's key and the reference's [sort position](RowReference::place).
const PREFIX: &[u8] = b"more/";
/// Number of overflow notes read at a time. One change removes at most three of them, so the fourth shows whether any
/// remain.
const SAMPLE: usize = 4;

impl ReferenceTable {
    /// Applies at most [`MAX_EDITS`] changes in order. Most need only the row, and share one write. Blocks.
    pub(super) fn apply_changes(&self, changes: &[(Key, RowChange)]) -> Result<(), StoreError> {
        let _alone = lock(&self.inner.spill_lock);
        self.promises().forget(changes.iter().map(|(key, _)| key));
        let (mut left, mut deleted) = (Vec::new(), Vec::new());
        let edits = changes.iter().map(|(key, change)| row_edit(*key, change)).collect();
        self.apply_observed(edits, Vec::new(), |at, before, after| match after {
            Some(after) if ReferenceRow::spills(after) => left.push(&changes[at]),
            None if ReferenceRow::spills(before) => deleted.push(changes[at].0),
            _ => {}
        })?;
        for key in deleted {
            let notes = self.notes(&prefix(&key), |place, _| Some((note_name(&key, place), None)))?;
            self.write_notes(&Vec::from_iter(notes))?;
        }
        left.into_iter().try_for_each(|(key, change)| self.change_spilled(key, change))
    }

    /// Applies a change atomically to a row and its overflow notes.
    fn change_spilled(&self, key: &Key, change: &RowChange) -> Result<(), StoreError> {
        let (Some(referrer), Some(mut row)) = (change.referrer(), self.row(key)?) else { return Ok(()) };
        let read = self.sample(key, referrer)?;
        let spilled = row.change_with(read.values().copied(), change);
        let mut notes: BTreeMap<_, _> = read.keys().map(|name| (name.clone(), None)).collect();
        for reference in spilled {
            notes.insert(note_name(key, &reference.place()), Some(reference.to_bytes().into()));
        }
        self.apply(vec![row_edit(*key, &RowChange::SetReferences(row))], notes.into_iter().collect())
    }

    /// Returns a sample of a chunk's overflow notes, keyed by note name: the notes of `referrer`, and the first few
    /// notes for each number of copies.
    fn sample(&self, key: &Key, referrer: u64) -> Result<BTreeMap<Bytes, RowReference>, StoreError> {
        let (prefix, mut found) = (prefix(key), BTreeMap::new());
        let read = |place: &[u8]| {
            let notes = self.inner.keys.notes(Some(&note_name(key, place)), SAMPLE)?;
            let own = notes.into_iter().filter(|(name, _)| name.starts_with(&prefix));
            Ok::<Vec<_>, StoreError>(
                own.filter_map(|(name, value)| Some((name, RowReference::from_bytes(&value)?))).collect(),
            )
        };
        let mut next = Some(0);
        while let Some(from) = next {
            let first = read(&[from])?;
            let Some((_, reference)) = first.first() else { break };
            let copies = reference.place()[0];
            found.extend(first);
            found.extend(read(&[&[copies][..], &referrer.to_be_bytes()].concat())?);
            next = copies.checked_add(1);
        }
        Ok(found)
    }

    /// Adds the overflow references to each row, for callers that search for a particular referrer. The returned rows
    /// must not be written back. Blocks.
    pub(crate) fn with_spilled(&self, mut rows: Vec<ScannedRow>) -> Result<Vec<ScannedRow>, StoreError> {
        for ScannedRow { key, row, .. } in rows.iter_mut().filter(|scanned| scanned.row.has_more()) {
            let notes =
                self.notes(&prefix(key), |place, value| Some((place.to_vec(), RowReference::from_bytes(value)?)))?;
            row.absorb(notes.into_values());
        }
        Ok(rows)
    }

    /// Removes all references of `publications` by scanning every row. Blocks.
    ///
    /// # Errors
    /// Fails if the index cannot be read or written.
    pub fn purge(&self, publications: &BTreeSet<u64>) -> Result<(), StoreError> {
        let now = self.local_time();
        self.before_remove(publications.iter().copied())?;
        publications.iter().try_for_each(|id| self.forget_history(*id))?;
        let mut next = Some(KeyRange::ALL);
        while let Some(range) = next {
            let page = self.rows(&range)?;
            let rows = self.with_spilled(page.rows)?;
            let matching = rows.iter().flat_map(|scanned| {
                let matching = scanned.row.publications().filter(|publication| publications.contains(publication));
                matching.map(|publication| (scanned.key, RowChange::RemoveReference(publication, now)))
            });
            self.apply_all(matching)?;
            next = page.rest;
        }
        Ok(())
    }

    pub(super) fn apply_all(&self, mut changes: impl Iterator<Item = (Key, RowChange)>) -> Result<(), StoreError> {
        loop {
            let batch: Vec<_> = changes.by_ref().take(MAX_EDITS).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.apply_changes(&batch)?;
        }
    }
}

fn prefix(key: &Key) -> Vec<u8> {
    [PREFIX, &key.0].concat()
}

fn note_name(key: &Key, place: &[u8]) -> Bytes {
    [PREFIX, &key.0, place].concat().into()
}

#[cfg(test)]
mod tests {
    use p2p_node_store::Store;
    use p2p_protocol::{
        ChunkRef, Cid, Codec,
        replication::{KeyRangeSet, LocalTime, PIN, Referrer, SpanReference, history::VersionSpan},
        rng::SeededRng,
    };

    use super::*;

    const NOW: LocalTime = LocalTime(0);

    fn table() -> (ReferenceTable, ChunkRef) {
        let table = ReferenceTable::open(Store::in_memory(1 << 20)).expect("it opens");
        assert!(table.rebuild().expect("it is made"));
        (table, ChunkRef { cid: Cid::of(Codec::Raw, b"a chunk"), length: 7 })
    }

    fn add(table: &ReferenceTable, entry: ChunkRef, ids: std::ops::Range<u64>) {
        let change = |publication| RowChange::AddReference(entry, Referrer { publication, copies: 3 }, NOW);
        table.apply_all(ids.map(|id| (entry.key(), change(id)))).expect("it writes");
    }

    fn notes(table: &ReferenceTable) -> usize {
        table.notes(PREFIX, |name, _| Some((name.to_vec(), ()))).expect("it reads").len()
    }

    /// Compares a row and its overflow notes with a model: a row that can hold any number of references.
    #[test]
    fn a_row_and_its_notes_are_a_set_of_references() {
        for seed in 0..30 {
            let ((table, entry), mut rng) = (table(), SeededRng::new(seed));
            let mut model = ReferenceRow::new(entry, NOW);
            for step in 0..120 {
                let mut draw = || {
                    let (publication, kind) = (rng.next_u64() % 60, rng.next_u64() % 10);
                    // Some seeds produce mostly pin references.
                    let copies = [3, 2, PIN, 5, PIN, PIN, 1][((publication + seed) % (2 + seed % 6)) as usize];
                    let by =
                        Referrer { publication, copies: if seed % 5 == 0 && publication > 3 { PIN } else { copies } };
                    let span = SpanReference { epoch: 1, is_node: kind % 2 == 0, versions: VersionSpan::ALL };
                    match (kind < if step < 40 { 8 } else { 0 }, publication % 2 == 0) {
                        (true, true) => RowChange::AddReference(entry, by, NOW),
                        (true, false) => RowChange::Include(entry, by, span, NOW),
                        (false, false) if kind < 4 => RowChange::Exclude(by, span, NOW),
                        (false, false) if kind < 7 => RowChange::Sweep(publication, 2, NOW),
                        (false, _) => RowChange::RemoveReference(publication, NOW),
                    }
                };
                let changes: Vec<_> = (0..=step % 7).map(|_| (entry.key(), draw())).collect();
                table.apply_changes(&changes).expect("it writes");
                changes.iter().for_each(|(_, change)| model.change(change));
                let Some(row) = table.row(&entry.key()).expect("it reads") else { continue };
                let claims = |row: &ReferenceRow| (row.copies(), row.is_pinned(), row.is_published());
                assert_eq!(claims(&row), claims(&model), "seed {seed}, step {step}");
                let whole =
                    table.with_spilled(vec![ScannedRow { key: entry.key(), row, held: true }]).expect("it reads");
                let mut ids = [&whole[0].row, &model].map(|row| Vec::from_iter(row.publications()));
                ids.iter_mut().for_each(|ids| ids.sort_unstable());
                assert_eq!(ids[0], ids[1], "seed {seed}, step {step}");
                assert_eq!(notes(&table), ids[1].len().saturating_sub(16));
            }
        }
    }

    #[test]
    fn notes_go_with_a_purge_and_with_their_row() {
        let (table, entry) = table();
        add(&table, entry, 0..600);
        table.purge(&(0..580).collect()).expect("it writes");
        assert_eq!(notes(&table), 4);
        table.narrow(&KeyRangeSet::new()).expect("it writes");
        assert_eq!((notes(&table), table.row(&entry.key()).expect("it reads")), (0, None));
    }
}
