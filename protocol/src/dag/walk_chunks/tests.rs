//! Tests of chunk walks over files with duplicate parts and over sharded directories.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::dag::{DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata, FileStep, FileWalker, NameLookup};

type ChunksByCid = BTreeMap<Cid, Chunk>;

/// Builds a file with one leaf per byte of `leaves`. Equal bytes produce equal leaves.
fn file(leaves: &[u8], width: usize) -> (DagLink, ChunksByCid) {
    let mut builder = FileBuilder::with_profile(FileMetadata::default(), DagProfile::STANDARD.with_width(width));
    let mut built = Vec::new();
    for leaf in leaves {
        let leaf = Chunk::new(Codec::Raw, vec![*leaf; 3 + usize::from(*leaf)]).expect("it is short");
        builder.add_leaf(DagLink::leaf(&leaf), &mut built);
        built.push(leaf);
    }
    let root = builder.finish(&mut built);
    (root, built.into_iter().map(|chunk| (*chunk.cid(), chunk)).collect())
}

fn walk(root: Cid, scope: DagScope, duplicates: bool, chunks: &ChunksByCid) -> Vec<Cid> {
    let (mut walker, mut seen) = (ChunkWalker::new(&[], root, scope, duplicates), Vec::new());
    while let Some(ChunkStep { cid, revisit }) = walker.next_step() {
        walker.supply(&chunks[&cid]).expect("the DAG is valid");
        if !revisit {
            seen.push(cid);
        }
    }
    seen
}

/// Returns the chunks needed to read `range`.
fn needed(root: Cid, range: Range<u64>, chunks: &ChunksByCid) -> BTreeSet<Cid> {
    let mut walker = FileWalker::new(&chunks[&root], range).expect("it is a file");
    let mut needed = BTreeSet::from([root]);
    while let Some(step) = walker.next_step() {
        match step {
            FileStep::Leaf { cid, .. } => drop(needed.insert(cid)),
            FileStep::Inner(cid) => {
                needed.insert(cid);
                walker.expand(&chunks[&cid]).expect("the DAG is valid");
            }
            FileStep::Bytes { .. } => {}
        }
    }
    needed
}

fn deduplicate(cids: &[Cid]) -> Vec<Cid> {
    let mut known = BTreeSet::new();
    cids.iter().filter(|cid| known.insert(**cid)).copied().collect()
}

proptest! {
    #[test]
    fn walk_visits_exactly_the_needed_chunks(
        leaves in prop::collection::vec(0_u8..5, 1..60),
        width in 2_usize..5,
        first in -300_i64..300,
        last in prop::option::of(-300_i64..300),
    ) {
        let (root, chunks) = file(&leaves, width);
        let span = EntityRange { first, last };
        for scope in [DagScope::Entity(span), DagScope::Entity(EntityRange::WHOLE), DagScope::All] {
            let range = if scope == DagScope::Entity(span) { span.resolve(root.size) } else { 0..root.size };
            let (all, each) = (walk(root.cid, scope, true, &chunks), walk(root.cid, scope, false, &chunks));
            prop_assert_eq!(&deduplicate(&all), &each, "the same, in the same order");
            prop_assert_eq!(each.into_iter().collect::<BTreeSet<_>>(), needed(root.cid, range, &chunks));
        }
    }
}

#[test]
fn entity_range_matches_spec() {
    for (first, last, expected) in [
        (0, None, 0..10),
        (0, Some(0), 0..1),
        (2, Some(4), 2..5),
        (-3, None, 7..10),
        (-99, Some(-3), 0..8),
        (4, Some(99), 4..10),
        (99, None, 10..10),
        (0, Some(-99), 0..0),
        (i64::MIN, Some(i64::MAX), 0..10),
    ] {
        assert_eq!(EntityRange { first, last }.resolve(10), expected, "{first}:{last:?}");
    }
}

#[test]
fn scope_selects_directory_chunks() {
    let (file, mut chunks) = file(&[1, 2], 2);
    let (mut builder, mut built) = (
        DirectoryBuilder::with_profile(FileMetadata::default(), DagProfile::STANDARD.with_shard_threshold(64)),
        Vec::new(),
    );
    for number in 0..600 {
        builder.add_entry(format!("{number}"), file).expect("the entry is valid");
    }
    let root = builder.finish(&mut |chunk| built.push(chunk)).expect("the names are distinct");
    let shards: BTreeSet<Cid> = built.iter().map(|chunk| *chunk.cid()).collect();
    chunks.extend(built.into_iter().map(|chunk| (*chunk.cid(), chunk)));
    let walked = |scope| walk(root.cid, scope, false, &chunks).into_iter().collect::<BTreeSet<Cid>>();
    assert!(shards.len() > 2, "it is sharded twice");
    assert_eq!(walked(DagScope::Entity(EntityRange::WHOLE)), shards);
    assert_eq!(walked(DagScope::All).len(), chunks.len());
    assert_eq!(walked(DagScope::Block), BTreeSet::from([root.cid]));
    assert!(NameLookup::new(&chunks[&root.cid], "7").is_ok());
}

#[test]
fn path_is_visited_first_without_hiding_its_subtrees() {
    let (file, chunks) = file(&[1, 1, 2, 2], 2);
    let inner = links(&chunks[&file.cid]).expect("it is a node")[0].cid;
    let mut walker = ChunkWalker::new(&[inner], file.cid, DagScope::All, false);
    let mut seen = Vec::new();
    while let Some(step) = walker.next_step() {
        assert!(matches!(
            walker.supply(&Chunk::new(Codec::Raw, "another").expect("short")),
            Err(DagError::Unrequested(_))
        ));
        walker.supply(&chunks[&step.cid]).expect("the DAG is valid");
        seen.push((step.cid, step.revisit));
    }
    assert_eq!(seen[..3], [(inner, false), (file.cid, false), (inner, true)]);
    assert_eq!(seen.iter().filter(|(_, revisit)| !revisit).count(), chunks.len());
}

#[test]
fn file_with_the_bytes_of_a_node_does_not_hide_that_node() {
    let (file, mut chunks) = file(&[1, 2], 2);
    let twin = Chunk::new(Codec::Raw, chunks[&file.cid].bytes().to_vec()).expect("the node is short");
    let mut builder = DirectoryBuilder::with_profile(FileMetadata::default(), DagProfile::STANDARD);
    builder.add_entry("a".to_owned(), DagLink::leaf(&twin)).expect("the entry is valid");
    builder.add_entry("b".to_owned(), file).expect("the entry is valid");
    chunks.insert(*twin.cid(), twin);
    let root = builder.finish(&mut |chunk| drop(chunks.insert(*chunk.cid(), chunk))).expect("the names are distinct");
    assert_eq!(walk(root.cid, DagScope::All, false, &chunks).len(), chunks.len());
}
