//! Tests history updates against encoded rows. A version's chunks are modelled as a bit mask, which is stored in the
//! entry count of its `ManifestRef`.

use super::*;
use crate::{
    ChunkRef, Cid, Codec,
    replication::{
        LocalTime, ReferenceRow, Referrer, SpanReference,
        references::{RowChange, merge},
    },
    rng::SeededRng,
};

const CHUNKS: usize = 12;
const BY: Referrer = Referrer { publication: 7, copies: 3 };
const NOW: LocalTime = LocalTime(0);

fn chunk() -> ChunkRef {
    ChunkRef { cid: Cid::of(Codec::Raw, b""), length: 0 }
}

fn manifest(mask: u64) -> ManifestRef {
    ManifestRef { root: chunk().cid, entries: mask }
}

fn listed(versions: &HistoryVersions) -> u64 {
    versions.values().fold(0, |all, manifest| all | manifest.entries)
}

#[derive(Default)]
struct MaskTable {
    rows: [Option<Vec<u8>>; CHUNKS],
    indexed: Option<HistoryVersions>,
    epoch: u32,
    writes: usize,
}

impl MaskTable {
    fn change(&mut self, at: usize, change: &RowChange) {
        self.rows[at] = merge(self.rows[at].as_deref(), &change.to_bytes());
        self.writes += 1;
    }

    fn referenced(&self) -> u64 {
        let row = |at: &usize| self.rows[*at].as_deref().map(|bytes| ReferenceRow::from_bytes(bytes).expect("a row"));
        (0..CHUNKS).filter(|at| row(at).is_some_and(|row| row.copies() == BY.copies)).map(|at| 1 << at).sum()
    }

    /// Updates the rows to the `live` versions, and returns whether the update completed. An incomplete step changes
    /// only half of the rows.
    fn update(&mut self, live: &HistoryVersions, mut outcome: impl FnMut() -> StepOutcome) -> bool {
        let (mut update, needed) =
            (HistoryUpdate::new(self.indexed.take(), live.clone()), self.referenced() & listed(live));
        while let Some(step) = update.next_step() {
            let [old, new] = [step.old, step.new].map(|of| of.map_or(0, |of| of.entries));
            let span = SpanReference {
                epoch: self.epoch + u32::from(update.is_rebuild()),
                is_node: false,
                versions: step.span,
            };
            let outcome = outcome();
            let rows = match outcome {
                StepOutcome::Applied => CHUNKS,
                StepOutcome::Incomplete => CHUNKS / 2,
                StepOutcome::NotStarted => 0,
            };
            for at in (0..rows).filter(|at| (old ^ new) >> at & 1 == 1) {
                let added = new >> at & 1 == 1;
                self.change(
                    at,
                    &if added { RowChange::Include(chunk(), BY, span, NOW) } else { RowChange::Exclude(BY, span, NOW) },
                );
            }
            update.finish_step(&step, outcome);
        }
        self.epoch += u32::from(update.is_rebuild());
        self.indexed = update.indexed().cloned();
        if update.is_rebuild() && self.indexed.is_some() {
            (0..CHUNKS).for_each(|at| self.change(at, &RowChange::Sweep(BY.publication, self.epoch, NOW)));
        }
        assert_eq!(self.referenced() & needed, needed, "a listed chunk lost its reference");
        update.is_complete()
    }
}

/// Returns ten versions in random order, each of which differs from its predecessor in up to two chunks.
fn shuffled_versions(rng: &mut SeededRng) -> Vec<(u64, ManifestRef)> {
    let mut mask = rng.below(1 << CHUNKS) as u64;
    let next = |version| {
        mask ^= 1 << rng.below(CHUNKS) | 1 << rng.below(CHUNKS);
        (version, manifest(mask))
    };
    let mut versions: Vec<_> = [1, 2, 3, 4, 6, 7, 8, 20, 21, u64::MAX].into_iter().map(next).collect();
    versions.sort_by_cached_key(|_| rng.next_u64());
    versions
}

#[test]
#[ignore = "run by .ci/run"]
fn rows_are_exact_for_any_order_of_arrival_and_any_failures() {
    for seed in 0..5000 {
        let (mut rng, mut table, mut live) = (SeededRng::new(seed), MaskTable::default(), HistoryVersions::new());
        let mut coming = shuffled_versions(&mut rng);
        while !coming.is_empty() || !live.is_empty() {
            live.extend(coming.drain(..rng.below(3).min(coming.len())));
            if rng.below(3) == 0
                && let Some((gone, _)) = live.pop_first()
            {
                coming.retain(|(version, _)| *version > gone);
            }
            let outcome = || match (seed % 2, rng.below(12)) {
                (1, 0) => StepOutcome::NotStarted,
                (1, 1) => StepOutcome::Incomplete,
                _ => StepOutcome::Applied,
            };
            if table.update(&live, outcome) {
                assert_eq!(table.referenced(), listed(&live), "seed {seed}");
            }
        }
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn no_listed_chunk_is_released_when_versions_go_or_are_replaced_in_any_order() {
    for seed in 0..2000 {
        let (mut rng, mut table, mut live) = (SeededRng::new(seed), MaskTable::default(), HistoryVersions::new());
        let versions = shuffled_versions(&mut rng);
        for _ in 0..30 {
            let version = versions[rng.below(10)].0;
            if live.remove(&version).is_none() || rng.below(4) == 0 {
                live.insert(version, versions[rng.below(10)].1);
            }
            assert!(table.update(&live, || StepOutcome::Applied));
            assert_eq!(table.referenced() & listed(&live), listed(&live), "seed {seed}");
        }
        table.indexed = None;
        table.update(&live, || StepOutcome::Applied);
        assert_eq!(table.referenced(), listed(&live), "seed {seed}: a rebuild leaves nothing over");
    }
}

#[test]
fn a_version_writes_only_the_rows_that_differ() {
    let (mut table, mut live) = (MaskTable::default(), HistoryVersions::new());
    for version in 1..=100 {
        live.insert(version, manifest(0xfc0 | 1 << (version % 6)));
        live.retain(|kept, _| kept + 30 > version);
        table.writes = 0;
        table.update(&live, || StepOutcome::Applied);
        assert!(version == 1 || table.writes == if version > 30 { 4 } else { 2 }, "{version}: {}", table.writes);
        assert_eq!(table.referenced(), listed(&live));
    }
}

#[test]
fn a_file_with_the_bytes_of_a_manifest_node_outlives_that_node() {
    let mut row = ReferenceRow::new(chunk(), NOW);
    let [file, node] = [false, true].map(|is_node| SpanReference { epoch: 1, is_node, versions: VersionSpan::ALL });
    row.include_versions(BY, file);
    row.include_versions(BY, node);
    row.exclude_versions(BY.publication, node, NOW);
    assert!(row.is_referenced());
    // These bytes are the test vector in `SPEC.md`.
    assert_eq!(row.to_bytes()[57..], [0, 0, 0, 0, 0, 0, 0, 7, 0x43, 0, 0, 0, 0, 1]);
    row.exclude_versions(BY.publication, file, NOW);
    assert!(!row.is_referenced());
}
