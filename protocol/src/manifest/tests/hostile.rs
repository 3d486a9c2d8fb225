//! Tests of manifests with forged or missing leaves and inner nodes.

use std::collections::BTreeSet;

use super::{super::*, *};
use crate::{HashCode, MAX_CHUNK_BYTES, Multihash, dag::DagProfile};

#[test]
fn no_bit_of_a_leaf_is_ignored() {
    let written = entries(0..5);
    let whole = bytes_of(&written);
    let mut accepted = 0;
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let Ok(leaf) = ManifestLeaf::decode(&flipped) else { continue };
        // A changed digest or length can still be valid; the leaf then lists the changed entry.
        assert_eq!(bytes_of(leaf.entries()), flipped);
        assert!(leaf.entries().is_sorted_by(|a, b| a.0 < b.0));
        assert!((2..39).contains(&(bit / 8 % ENTRY_BYTES)), "codec, function and spare have one value each");
        accepted += 1;
    }
    assert!(accepted > 0);
}

#[test]
fn a_leaf_out_of_bounds_is_malformed() {
    let written = entries(0..129);
    assert!(ManifestLeaf::decode(&bytes_of(&written)).is_err(), "129 entries");
    assert!(ManifestLeaf::decode(&[]).is_err());
    let two = bytes_of(&written[..2]);
    assert!(ManifestLeaf::decode(&[&two[40..], &two[..40]].concat()).is_err(), "descending");
    assert!(ManifestLeaf::decode(&[&two[..40], &two[..40]].concat()).is_err(), "twice");
    let too_long = ChunkRef { length: MAX_CHUNK_BYTES as u32 + 1, ..written[0].1 };
    assert!(ManifestLeaf::decode(&too_long.to_bytes()).is_err());
    let mut spare = written[0].1.to_bytes();
    spare[39] = 1;
    assert!(ManifestLeaf::decode(&spare).is_err());
    let leaf = ManifestLeaf::decode(&bytes_of(&written[1..3])).expect("two of them");
    assert_eq!((leaf.first(), leaf.last()), (written[1].0, written[2].0));
}

/// A malformed leaf at any position yields no entries, and the other leaves are still listed.
#[test]
fn malformed_leaves_are_skipped() {
    let written = entries(0..2000);
    let leaves: Vec<Vec<u8>> = written.chunks(LEAF_ENTRIES).map(bytes_of).collect();
    for bad in 0..leaves.len() {
        let mut forged = leaves.clone();
        // The entries stay valid, but the last two are swapped.
        let swapped = forged[bad].len() - 2 * ENTRY_BYTES;
        forged[bad][swapped..].rotate_left(ENTRY_BYTES);
        let mut source = ManifestFixture::default();
        let manifest = source.forge(&forged);
        let rest: Vec<_> = written.chunks(LEAF_ENTRIES).enumerate().filter(|(at, _)| *at != bad).collect();
        let rest: Vec<_> = rest.into_iter().flat_map(|(_, leaf)| leaf.to_vec()).collect();
        let trace = source.read(&manifest, START, None);
        assert_eq!(
            (trace.entries, trace.malformed),
            (rest.clone(), vec![TreePosition { level: 0, index: bad as u64 }])
        );
        for range in 0..16_u16 {
            let (from, to) = (key_at(range << 12), Some(key_at((range << 12) + 0x0fff)));
            let trace = source.read(&manifest, from, to);
            assert_eq!(trace.entries, within(&rest, from, to), "range {range}, leaf {bad}");
        }
    }
}

#[test]
fn a_leaf_that_repeats_the_previous_key_is_malformed() {
    let written = entries(0..255);
    let mut source = ManifestFixture::default();
    let manifest = source.forge(&[bytes_of(&written[..128]), bytes_of(&written[127..])]);
    let trace = source.read(&manifest, START, None);
    assert_eq!(trace.entries, written[..128]);
    assert_eq!(trace.malformed, [TreePosition { level: 0, index: 1 }]);
}

#[test]
fn reordered_leaves_terminate_without_duplicates() {
    let written = entries(0..2000);
    let leaves: Vec<Vec<u8>> = written.chunks(LEAF_ENTRIES).take(15).map(bytes_of).collect();
    let mut source = ManifestFixture::default();
    let mut reversed = leaves.clone();
    reversed.reverse();
    let manifest = source.forge(&reversed);
    let trace = source.read(&manifest, START, None);
    assert_eq!((trace.entries, trace.malformed.len()), (written[14 * 128..15 * 128].to_vec(), 14));
    let mut swapped = leaves;
    swapped.swap(4, 9);
    let manifest = source.forge(&swapped);
    for range in 0..16_u16 {
        let (from, to) = (key_at(range << 12), Some(key_at((range << 12) + 0x0fff)));
        let trace = source.read(&manifest, from, to);
        let valid: BTreeSet<Key> = within(&written, from, to).iter().map(|(key, _)| *key).collect();
        assert!(trace.entries.iter().all(|(key, _)| valid.contains(key)));
    }
}

/// An unavailable leaf is skipped in every range, and the other leaves are listed.
#[test]
#[ignore = "run by .ci/run"]
fn missing_leaf_is_skipped() {
    let written = entries(0..2000);
    for lost in 0..16_usize {
        let mut source = ManifestFixture::default();
        let manifest = source.write(&written);
        let leaf = &written[lost * LEAF_ENTRIES..written.len().min((lost + 1) * LEAF_ENTRIES)];
        source.0.remove(&Cid::of(Codec::Raw, &bytes_of(leaf)));
        let rest: Vec<_> = written.iter().filter(|entry| !leaf.contains(entry)).copied().collect();
        // Ranges that start just before the missing leaf make the search probe it.
        let before = written[..lost * LEAF_ENTRIES].iter().rev().take(30).map(|(key, _)| (*key, None));
        for (from, to) in
            [(START, None), (leaf[0].0, None), (key_at(0x3000), Some(key_at(0x6000))), (leaf[1].0, Some(leaf[9].0))]
                .into_iter()
                .chain(before)
        {
            let trace = source.read(&manifest, from, to);
            assert_eq!((trace.entries, trace.malformed), (within(&rest, from, to), Vec::new()));
        }
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn forged_or_missing_inner_node_does_not_hide_siblings() {
    let written = entries(0..140_000);
    let mut source = ManifestFixture::default();
    let manifest = source.write(&written);
    let shape = ManifestShape::new(manifest.entries).expect("it is not too large");
    let root = &source.0[&manifest.root];
    let lower = shape.children(shape.root(), root).expect("it was made here");
    let kept = source.0.remove(&lower[0].entry.cid).expect("it was made here");
    let trace = source.read(&manifest, START, None);
    assert_eq!((trace.entries, trace.malformed), (written[131_072..].to_vec(), Vec::new()));
    let own = source.walk(&manifest, START, None);
    assert_eq!(own.entries.len(), 3 + 70, "the root, what it links to, and the leaves of the second");
    source.0.insert(*kept.cid(), kept);

    // This root links to a file with the right content but a layout that is invalid for a manifest.
    let (mut builder, mut out) =
        (FileBuilder::with_profile(FileMetadata::default(), DagProfile::STANDARD.with_width(512)), Vec::new());
    let leaves: Vec<Chunk> = written[..131_072]
        .chunks(LEAF_ENTRIES)
        .map(|leaf| Chunk::new(Codec::Raw, bytes_of(leaf)).expect("short"))
        .collect();
    leaves.iter().for_each(|leaf| builder.add_leaf(DagLink::leaf(leaf), &mut out));
    let deeper = builder.finish(&mut out);
    source.insert(out);
    let mut links: Vec<DagLink> =
        lower.iter().map(|child| DagLink { cid: child.entry.cid, size: 0, tsize: 0 }).collect();
    links[0] = DagLink { tsize: 131_072 * 40 + u64::from(lower[0].entry.length), ..deeper };
    links[1] = DagLink { size: 8928 * 40, tsize: 8928 * 40 + u64::from(lower[1].entry.length), ..links[1] };
    let forged = Chunk::new(Codec::DagPb, crate::dag::node_bytes(&links, FileMetadata::default())).expect("short");
    let manifest = ManifestRef { root: *forged.cid(), entries: 140_000 };
    assert!(shape.children(shape.root(), &forged).is_ok(), "nothing is wrong with the root itself");
    source.insert(vec![forged]);
    let trace = source.read(&manifest, START, None);
    assert_eq!(
        (trace.entries, trace.malformed),
        (written[131_072..].to_vec(), vec![TreePosition { level: 1, index: 0 }])
    );
    assert_eq!(source.walk(&manifest, START, None).malformed, [TreePosition { level: 1, index: 0 }]);
}

/// A file with a different depth, size or encoding is not a valid manifest.
#[test]
fn forged_roots_are_refused() {
    let written = entries(0..1000);
    let mut source = ManifestFixture::default();
    let manifest = source.write(&written);
    let shape = ManifestShape::new(1000).expect("it is not too large");
    let root = source.0[&manifest.root].clone();
    let children = shape.children(shape.root(), &root).expect("it was made here");
    assert_eq!(children.len(), 8);
    let links: Vec<DagLink> = children
        .iter()
        .map(|child| {
            let length = u64::from(child.entry.length);
            DagLink { cid: child.entry.cid, size: length, tsize: length }
        })
        .collect();
    let node =
        |links: &[DagLink], metadata| Chunk::new(Codec::DagPb, crate::dag::node_bytes(links, metadata)).expect("short");
    assert_eq!(node(&links, FileMetadata::default()), root);
    let with = |at: usize, change: &dyn Fn(&mut DagLink)| {
        let mut changed = links.clone();
        change(&mut changed[at]);
        node(&changed, FileMetadata::default())
    };
    let sha = Multihash::of(HashCode::Sha2_256, b"");
    // Every byte outside the link digests has exactly one valid value.
    let free: BTreeSet<usize> = links
        .iter()
        .flat_map(|link| {
            let digest = link.cid.hash.digest;
            let at = root.bytes().windows(32).position(|window| *window == digest).expect("it is linked");
            at..at + 32
        })
        .collect();
    for at in 0..root.len() {
        let mut bytes = root.bytes().to_vec();
        bytes[at] ^= 1;
        let changed = Chunk::new(Codec::DagPb, bytes).expect("short");
        assert_eq!(shape.children(shape.root(), &changed).is_ok(), free.contains(&at), "byte {at}");
    }
    let forged = [
        node(&links[..7], FileMetadata::default()),
        node(&[&links[..], &links[..1]].concat(), FileMetadata::default()),
        node(&links, FileMetadata { mode: Some(0o644), mtime: None }),
        with(3, &|link| link.size -= 40),
        with(3, &|link| link.tsize += 1),
        with(3, &|link| link.cid.codec = Codec::DagPb),
        with(3, &|link| link.cid.hash = sha),
        with(3, &|link| link.cid = links[2].cid),
        Chunk::new(Codec::Raw, root.bytes().clone()).expect("short"),
        Chunk::new(Codec::DagPb, [&root.bytes()[..], &[0x0a, 0]].concat()).expect("short"),
        Chunk::new(Codec::DagPb, Vec::new()).expect("short"),
    ];
    for (at, forged) in forged.into_iter().enumerate() {
        assert!(shape.children(shape.root(), &forged).is_err(), "forged root {at}");
        if forged.cid().codec == Codec::DagPb {
            let manifest = ManifestRef { root: *forged.cid(), ..manifest };
            source.insert(vec![forged]);
            let trace = source.read(&manifest, START, None);
            assert_eq!((trace.entries, trace.malformed), (Vec::new(), vec![shape.root()]), "forged root {at}");
        }
    }
    for entries in [1001, 999, 1, 128, 140_000] {
        let claimed = ManifestRef { entries, ..manifest };
        // A manifest with a single leaf must have a raw root, so entry counts that fit in one leaf are rejected here.
        let Ok(shape) = ManifestShape::new(entries).and_then(|shape| shape.root_link(&claimed).map(|_| shape)) else {
            continue;
        };
        assert!(entries > 128);
        let trace = source.read(&claimed, START, None);
        assert_eq!((trace.entries, trace.malformed), (Vec::new(), vec![shape.root()]), "{entries} entries claimed");
    }
    let leaf = children[0].entry.cid;
    assert!(ManifestReader::new(&ManifestRef { root: leaf, entries: 1000 }, START, None).is_err());
    assert!(ManifestReader::new(&ManifestRef { root: leaf, entries: 0 }, START, None).is_err());
    assert!(ManifestWalker::new(&ManifestRef { root: leaf, entries: MAX_ENTRIES + 1 }, START, None).is_err());
    assert_eq!(ManifestShape::new(MAX_ENTRIES).map(|shape| (shape.leaves(), shape.root().level)), Ok((1 << 25, 3)));
    assert!(
        ManifestShape::new(MAX_ENTRIES + 1).is_err()
            && ManifestShape::new(0).is_err()
            && ManifestShape::new(u64::MAX).is_err()
    );
    let short = source.read(&ManifestRef { root: leaf, entries: 127 }, START, None);
    assert_eq!(
        (short.entries, short.malformed),
        (Vec::new(), vec![TreePosition { level: 0, index: 0 }]),
        "a leaf of 128"
    );
    for (position, why) in [
        (TreePosition { level: 0, index: 0 }, "a leaf has no children"),
        (TreePosition { level: 2, index: 0 }, "above the root"),
        (TreePosition { level: 1, index: 1 }, "beside the root"),
        (TreePosition { level: 255, index: u64::MAX }, "anywhere"),
    ] {
        assert!(shape.children(position, &root).is_err(), "{why}");
        assert!(position.level == 0 || shape.leaves_under(position).is_empty() || position.level == 2);
    }
}

/// The first listed leaf must sort after the preceding leaf that the search probed.
#[test]
fn a_first_leaf_that_overlaps_the_one_before_is_malformed() {
    let all = entries(0..4000);
    let between = |from: u16, to: u16| within(&all, key_at(from), Some(key_at(to)));
    let low = between(0, 0x2000);
    let (stray, low) = (low[5], [&low[..5], &low[6..129]].concat());
    let middle = [&[stray][..], &between(0x2000, 0x4000)[..127]].concat();
    let high = between(0x8000, 0xffff)[..40].to_vec();
    let mut source = ManifestFixture::default();
    let manifest = source.forge(&[bytes_of(&low), bytes_of(&middle), bytes_of(&high)]);
    // Interpolation probes the first leaf, which ends below the range.
    let trace = source.read(&manifest, key_at(0x2400), None);
    assert_eq!((trace.entries, trace.malformed), (high, vec![TreePosition { level: 0, index: 1 }]));
}

/// A reader gives up early on a huge manifest that reuses a few malformed chunks.
#[test]
fn reader_gives_up_after_too_many_malformed_nodes() {
    let written = entries(0..128);
    let leaf = bytes_of(&written);
    // Every inner node reuses these distinct malformed leaves.
    let mut links = Vec::new();
    let mut source = ManifestFixture::default();
    for number in 0..1024_u32 {
        let mut leaf = leaf.clone();
        leaf[2..6].copy_from_slice(&number.to_be_bytes());
        leaf[39] = 1;
        let leaf = Chunk::new(Codec::Raw, leaf).expect("short");
        links.push(DagLink::leaf(&leaf));
        source.insert(vec![leaf]);
    }
    // The root has 1,024 children, each with the same leaves in a different order.
    let mut nodes = Vec::new();
    for _ in 0..1024 {
        links.rotate_left(1);
        let node = Chunk::new(Codec::DagPb, crate::dag::node_bytes(&links, FileMetadata::default())).expect("short");
        let size = 1024 * LEAF_BYTES as u64;
        nodes.push(DagLink { cid: *node.cid(), size, tsize: size + node.len() as u64 });
        source.insert(vec![node]);
    }
    let root = Chunk::new(Codec::DagPb, crate::dag::node_bytes(&nodes, FileMetadata::default())).expect("short");
    let manifest = ManifestRef { root: *root.cid(), entries: 128 << 20 };
    source.insert(vec![root]);
    let trace = source.read(&manifest, key_at(0x1234), None);
    assert!(trace.entries.is_empty());
    assert_eq!(trace.malformed.last(), Some(&TreePosition { level: 2, index: 0 }), "all the rest is given up");
    assert!(trace.requested.len() < 200, "{}", trace.requested.len());

    // The limit also applies when every child of the root is garbage.
    for (number, node) in (0_u32..).zip(&mut nodes) {
        let garbage = Chunk::new(Codec::DagPb, number.to_be_bytes().to_vec()).expect("short");
        node.cid = *garbage.cid();
        source.insert(vec![garbage]);
    }
    let root = Chunk::new(Codec::DagPb, crate::dag::node_bytes(&nodes, FileMetadata::default())).expect("short");
    let manifest = ManifestRef { root: *root.cid(), ..manifest };
    source.insert(vec![root]);
    let trace = source.walk(&manifest, START, None);
    assert_eq!((trace.requested.len(), trace.malformed.len()), (65, 64));
    assert_eq!(trace.malformed.last(), Some(&TreePosition { level: 2, index: 0 }));
}
