//! Tests of building and walking files.

use proptest::prelude::*;

use super::*;

/// Builds a file from `leaves`.
fn build(leaves: &[Vec<u8>], metadata: FileMetadata, width: usize) -> (DagFixture, DagLink) {
    let mut source = DagFixture::default();
    let mut builder = FileBuilder::with_profile(metadata, DagProfile::STANDARD.with_width(width));
    let mut out = Vec::new();
    for leaf in leaves {
        let link = source.insert_raw(leaf);
        builder.add_leaf(link, &mut out);
    }
    let root = builder.finish(&mut out);
    for chunk in out {
        source.insert(chunk);
    }
    (source, root)
}

/// Collects the depths of all leaves under `cid`.
fn depths(source: &DagFixture, cid: &Cid, depth: usize, out: &mut Vec<usize>) {
    match links(source.get(cid)).expect("a valid node") {
        below if below.is_empty() => out.push(depth),
        below => below.iter().for_each(|link| depths(source, &link.cid, depth + 1, out)),
    }
}

fn metadata() -> impl Strategy<Value = FileMetadata> {
    let mode = prop::option::of(0_u32..=0o7777);
    let mtime = prop::option::of((any::<i64>(), 0_u32..1_000_000_000));
    (mode, mtime).prop_map(|(mode, mtime)| FileMetadata { mode, mtime })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn built_file_reads_back_in_any_range(
        leaves in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..9), 0..150),
        metadata in metadata(),
        width in 2_usize..6,
        ranges in prop::collection::vec((0_u64..1000, 0_u64..1000), 4),
    ) {
        let (source, root) = build(&leaves, metadata, width);
        let content = leaves.concat();
        prop_assert_eq!(root.size, content.len() as u64);
        prop_assert_eq!(source.read(&root.cid, 0..u64::MAX), Ok(content.clone()));
        for (start, end) in ranges {
            let part = content.get(start as usize..(end as usize).min(content.len())).unwrap_or_default();
            prop_assert_eq!(source.read(&root.cid, start..end), Ok(part.to_vec()));
        }
        let node = decode(source.get(&root.cid)).expect("valid");
        prop_assert_eq!((node.metadata(), node.file_size()), (metadata, Some(root.size)));
    }

    #[test]
    fn leaves_have_equal_and_minimal_depth(count in 1_usize..200, width in 2_usize..6) {
        let leaves: Vec<Vec<u8>> = (0..count).map(|leaf| vec![leaf as u8; 3]).collect();
        let (source, root) = build(&leaves, FileMetadata::default(), width);
        let mut found = Vec::new();
        depths(&source, &root.cid, 0, &mut found);
        let depth = (0..).find(|depth| width.pow(*depth) >= count).expect("some power is larger");
        prop_assert_eq!(found, vec![depth as usize; count]);
        let stored: u64 = root.tsize;
        let below: u64 = links(source.get(&root.cid)).expect("valid").iter().map(|link| link.tsize).sum();
        prop_assert_eq!(stored, below + source.get(&root.cid).len() as u64);
    }
}

#[test]
fn a_file_of_one_leaf_is_that_leaf_unless_it_carries_metadata() {
    let (_, plain) = build(&[b"x".to_vec()], FileMetadata::default(), 1024);
    assert_eq!(plain.cid, Cid::of(Codec::Raw, b"x"));
    let with_mode = FileMetadata { mode: Some(0o644), mtime: None };
    let (source, root) = build(&[b"x".to_vec()], with_mode, 1024);
    assert_eq!(root.cid.codec, Codec::DagPb);
    assert_eq!(links(source.get(&root.cid)).map(|links| links[0].cid), Ok(plain.cid));
    let (source, empty) = build(&[], with_mode, 1024);
    assert_eq!(source.read(&empty.cid, 0..9), Ok(vec![]));
    assert_eq!(source.0.len(), 1, "nothing but the root");
}

#[test]
fn inner_nodes_are_emitted_incrementally() {
    let mut builder = FileBuilder::with_profile(FileMetadata::default(), DagProfile::STANDARD.with_width(2));
    let leaf = DagLink::leaf(&Chunk::new(Codec::Raw, &b"leaf"[..]).expect("short"));
    let mut out = Vec::new();
    let emitted: Vec<usize> = (0..9)
        .map(|_| {
            builder.add_leaf(leaf, &mut out);
            std::mem::take(&mut out).len()
        })
        .collect();
    assert_eq!(emitted, [0, 0, 1, 0, 1, 0, 2, 0, 1]);
}

#[test]
fn inner_nodes_are_requested_in_order() {
    let leaves: Vec<Vec<u8>> = (0..16).map(|leaf| vec![leaf; 2]).collect();
    let (source, root) = build(&leaves, FileMetadata::default(), 4);
    let inner: Vec<Cid> = links(source.get(&root.cid)).expect("valid").iter().map(|link| link.cid).collect();
    let mut walker = FileWalker::new(source.get(&root.cid), 9..32).expect("a file");
    assert_eq!(walker.next_step(), Some(FileStep::Inner(inner[1])), "nodes before the range are skipped");
    assert_eq!(walker.expand(source.get(&inner[2])), Err(DagError::Unrequested(inner[2])), "supplied out of order");
    assert_eq!(walker.expand(source.get(&inner[1])), Ok(()));
    assert!(matches!(walker.next_step(), Some(FileStep::Leaf { offset: 8, skip: 1, take: 1, length: 2, .. })));
    let after_leaves = std::iter::from_fn(|| walker.next_step()).find(|step| matches!(step, FileStep::Inner(_)));
    assert_eq!(after_leaves, Some(FileStep::Inner(inner[2])));
}
