//! Tests that every key range of a valid manifest reads back correctly, with few extra reads.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use proptest::prelude::*;

use super::{super::*, *};
use crate::MAX_CHUNK_BYTES;

/// Generates entry counts, including the layout boundaries that are cheap enough to test.
fn count() -> impl Strategy<Value = u64> {
    prop_oneof![1_u64..300, prop::sample::select(vec![1, 8, 9, 127, 128, 129, 255, 256, 257]), 300_u64..3000]
}

/// Enough entries to populate every part of the keyspace, generated once.
static MANY: LazyLock<Vec<(Key, ChunkRef)>> = LazyLock::new(|| entries(0..40_000));

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn every_range_round_trips(count in count(), seed: u32, ranges: [(u16, u16); 4], ends: [prop::sample::Index; 2]) {
        let written = entries((0..count).map(|number| u64::from(seed) << 32 | number));
        let mut source = ManifestFixture::default();
        let manifest = source.write(&written);
        prop_assert_eq!(manifest.entries, count);
        let [a, b] = ends.map(|end| end.get(&written).0);
        let mut wanted = vec![(START, None), (a, Some(b)), (b, None), (a, Some(a)), (Key([0xff; 32]), None)];
        wanted.extend(ranges.map(|(from, to)| (key_at(from), Some(key_at(to)))));
        for (from, to) in wanted {
            let trace = source.read(&manifest, from, to);
            prop_assert_eq!(&trace.entries, &within(&written, from, to));
            prop_assert!(trace.malformed.is_empty());
            prop_assert!(to.is_none_or(|to| to > from) || trace.requested.is_empty(), "an empty range reads no chunks");
        }
    }

    #[test]
    fn one_set_has_one_manifest(numbers in prop::collection::btree_set(0_u64..5000, 1..700)) {
        // The input order differs from both the set's order and key order.
        let reversed = entries(numbers.iter().rev().copied());
        let mut source = ManifestFixture::default();
        let manifest = source.write(&reversed);
        prop_assert_eq!(source.write(&entries(numbers.iter().copied())), manifest);
        let mut out = Vec::new();
        let listing = ChunkListing::build(ManifestForm::Flat, reversed.iter().map(|(_, entry)| *entry), &mut out).expect("they ascend");
        if numbers.len() <= MAX_INLINE_ENTRIES {
            prop_assert_eq!(listing, ChunkListing::Inline(reversed.iter().map(|(_, entry)| *entry).collect()));
            prop_assert!(out.is_empty());
        } else {
            prop_assert_eq!(listing, ChunkListing::Manifest(manifest.root));
            prop_assert!(out.iter().any(|chunk| *chunk.cid() == manifest.root));
            let mut fewer = numbers.clone();
            fewer.pop_last();
            prop_assert_ne!(source.write(&entries(fewer)).root, manifest.root);
        }
    }

    /// Most keys are clustered in a small part of the keyspace, as if chosen by an attacker.
    #[test]
    #[ignore = "run by .ci/run"]
    fn clustered_keys_are_found_like_others(corner in 0_u8..255, others in 0_usize..200, from: u16, near: u16) {
        let mut written = MANY.clone();
        let stride = written.len() / (others + 1);
        let keep: BTreeSet<Key> = written.iter().step_by(stride.max(1)).map(|(key, _)| *key).collect();
        written.retain(|(key, _)| (corner..=corner.saturating_add(12)).contains(&key.0[0]) || keep.contains(key));
        let mut source = ManifestFixture::default();
        let manifest = source.write(&written);
        let leaves = written.len().div_ceil(LEAF_ENTRIES);
        for from in [key_at(from), key_at(u16::from(corner) << 8 | near & 0xff)] {
            let mut end = from;
            end.0[1] = end.0[1].saturating_add(1);
            let trace = source.read(&manifest, from, Some(end));
            prop_assert_eq!(&trace.entries, &within(&written, from, Some(end)));
            let needed = trace.entries.len() / LEAF_ENTRIES + 2;
            prop_assert!(trace.leaves() <= needed + 4 + 2 * leaves.ilog2() as usize, "{} of {}", trace.leaves(), leaves);
        }
    }

    #[test]
    fn leaf_is_accepted_only_if_fully_valid(count in 1_u64..=128, bytes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3), cut: prop::sample::Index) {
        let written = entries(0..count);
        let whole = bytes_of(&written);
        prop_assert_eq!(ManifestLeaf::decode(&whole).map(ManifestLeaf::into_entries), Ok(written));
        let mut changed = whole.clone();
        bytes.iter().for_each(|(at, byte)| changed[at.index(whole.len())] ^= byte);
        if let Ok(leaf) = ManifestLeaf::decode(&changed) {
            prop_assert_eq!(bytes_of(leaf.entries()), changed);
            prop_assert!(leaf.entries().is_sorted_by(|a, b| a.0 < b.0));
            prop_assert!(leaf.entries().iter().all(|(key, entry)| entry.key() == *key && entry.length as usize <= MAX_CHUNK_BYTES));
        }
        let cut = cut.index(whole.len());
        prop_assert_eq!(ManifestLeaf::decode(&whole[..cut]).is_ok(), cut > 0 && cut % ENTRY_BYTES == 0);
    }
}

#[test]
fn writer_requires_ascending_keys() {
    let written = entries(0..3);
    let (mut writer, mut out) = (ManifestWriter::with_form(ManifestForm::Flat), Vec::new());
    writer.push(written[1].1, &mut out).expect("the first");
    for wrong in [written[1].1, written[0].1] {
        assert_eq!(writer.push(wrong, &mut out), Err(ManifestWriteError::OutOfOrder));
    }
    let other_codec = ChunkRef { cid: Cid { codec: Codec::DagPb, ..written[1].1.cid }, length: 8 };
    assert_eq!(
        writer.push(other_codec, &mut out),
        Err(ManifestWriteError::OutOfOrder),
        "a multihash may appear only once"
    );
    let length = MAX_CHUNK_BYTES as u32 + 1;
    assert_eq!(writer.push(ChunkRef { length, ..written[2].1 }, &mut out), Err(ManifestWriteError::TooLong(length)));
    writer.push(written[2].1, &mut out).expect("a failed push changes nothing");
    let manifest = writer.finish(&mut out).expect("there are two");
    assert_eq!(manifest, ManifestFixture::default().write(&written[1..]));
    assert_eq!(ManifestWriter::with_form(ManifestForm::Flat).finish(&mut out), None);
    assert_eq!(ChunkListing::build(ManifestForm::Flat, [], &mut out), Ok(ChunkListing::Inline(Vec::new())));
    let listed = |count| {
        ChunkListing::build(ManifestForm::Flat, entries(0..count).into_iter().map(|(_, entry)| entry), &mut Vec::new())
    };
    assert!(
        matches!(listed(8), Ok(ChunkListing::Inline(few)) if few.len() == 8)
            && matches!(listed(9), Ok(ChunkListing::Manifest(_)))
    );
}

/// The writer buffers one leaf and one node's links per level, and emits chunks as they fill.
#[test]
fn writer_emits_chunks_incrementally() {
    let (mut writer, mut out) = (ManifestWriter::with_form(ManifestForm::Flat), Vec::new());
    let (mut leaves, mut max) = (0, 0);
    for (at, (_, entry)) in entries(0..2000).into_iter().enumerate() {
        writer.push(entry, &mut out).expect("they ascend");
        leaves += out.len();
        max = max.max(out.len());
        out.clear();
        assert_eq!(leaves, (at + 1) / LEAF_ENTRIES);
    }
    assert_eq!(max, 1);
    writer.finish(&mut out);
    assert_eq!(out.len(), 2, "the last leaf and the root");
}

/// Checks the read cost for which the layout was chosen.
#[test]
#[ignore = "run by .ci/run"]
fn a_thousandth_of_a_large_manifest_is_read_in_three_leaves() {
    let written = entries(0..100_000);
    let mut source = ManifestFixture::default();
    let manifest = source.write(&written);
    let root = source.0[&manifest.root].len() as u64;
    let (mut leaves, mut max) = (0, 0);
    let ranges = 400_u16;
    for range in 0..ranges {
        let from = key_at(range * 163);
        let to = key_at(range * 163 + 66);
        let trace = source.read(&manifest, from, Some(to));
        assert_eq!(trace.entries, within(&written, from, Some(to)));
        assert_eq!(trace.requested.len() - trace.leaves(), 1, "the only inner node is the root");
        let bytes: u64 = trace.requested.iter().map(|entry| u64::from(entry.length)).sum();
        assert!(bytes <= root + 6 * LEAF_BYTES as u64, "{bytes}");
        leaves += trace.leaves();
        max = max.max(trace.leaves());
    }
    // On average, about 1.5 leaves hold the range, one more is read to find its end, and one is a probe that missed.
    assert!(leaves <= 3 * usize::from(ranges) && max <= 6, "{leaves} leaves in {ranges} ranges, {max} at most");
    let whole = source.read(&manifest, START, None);
    assert_eq!((whole.entries.len(), whole.leaves()), (100_000, 782), "each leaf once");
}

/// A manifest with over 131,072 entries has two inner levels.
#[test]
#[ignore = "run by .ci/run"]
fn a_manifest_of_two_inner_levels_is_read_and_its_own_chunks_are_found() {
    let written = entries(0..140_000);
    let mut source = ManifestFixture::default();
    let manifest = source.write(&written);
    let shape = ManifestShape::new(manifest.entries).expect("it is not too large");
    assert_eq!((shape.leaves(), shape.root().level), (1094, 2));
    assert_eq!(source.read(&manifest, START, None).entries, written);
    // The range crosses the boundary between the two lower nodes, at leaf 1024 of 1094.
    let (from, to) = (written[130_900].0, written[131_300].0);
    let trace = source.read(&manifest, from, Some(to));
    assert_eq!(trace.entries, written[130_900..131_300]);
    assert!(trace.leaves() <= 8 && trace.requested.len() - trace.leaves() == 3, "{}", trace.requested.len());

    let all: BTreeMap<Key, ChunkRef> = source.0.values().map(Chunk::to_ref).map(|entry| (entry.key(), entry)).collect();
    assert_eq!(all.len(), 1094 + 3);
    for (from, to) in [(START, None), (key_at(0x4000), Some(key_at(0x8000))), (key_at(5), Some(key_at(5)))] {
        let trace = source.walk(&manifest, from, to);
        let expected: Vec<_> = all.iter().map(|(key, entry)| (*key, *entry)).collect();
        let found: BTreeMap<Key, ChunkRef> = trace.entries.iter().copied().collect();
        assert_eq!(found.len(), trace.entries.len(), "each once");
        assert_eq!(found.into_iter().collect::<Vec<_>>(), within(&expected, from, to));
        assert_eq!((trace.requested.len(), trace.leaves()), (3, 0), "all inner nodes and no leaf");
    }
    let small = source.write(&written[..128]);
    let alone = source.walk(&small, START, None);
    assert_eq!((alone.entries.len(), alone.requested.len()), (1, 0), "one leaf is its own root");
}

#[test]
fn prefetched_leaves_are_requested_later() {
    let written = entries(0..5000);
    let mut source = ManifestFixture::default();
    let manifest = source.write(&written);
    let (mut prefetched, mut wanted) = (BTreeSet::new(), Vec::new());
    let (from, to) = (key_at(0x2000), key_at(0xa000));
    let mut reader = ManifestReader::new(&manifest, from, Some(to)).expect("it has the right root");
    loop {
        prefetched.extend(reader.upcoming(4).into_iter().map(|entry| entry.cid));
        assert!(reader.upcoming(4).len() <= 4);
        match reader.next_step() {
            ManifestStep::Need(entry) => {
                wanted.push(entry.cid);
                assert!(reader.supply(&Chunk::new(Codec::Raw, &b"another"[..]).expect("short")).is_err());
                reader.supply(&source.0[&entry.cid]).expect("it was asked for");
                assert!(reader.supply(&source.0[&entry.cid]).is_err(), "once");
            }
            ManifestStep::Done => break,
            step => assert!(matches!(step, ManifestStep::Entries(_)), "{step:?}"),
        }
    }
    let wasted = prefetched.iter().filter(|cid| !wanted.contains(cid)).count();
    assert!(prefetched.len() > wanted.len() / 2 && wasted <= 2, "{} of {}", wasted, prefetched.len());
}
