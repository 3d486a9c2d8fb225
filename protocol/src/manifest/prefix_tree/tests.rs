//! Tests of prefix trees: golden vectors, canonical form, comparisons and their cost.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{
    node::{encode_link, header},
    *,
};
use crate::{
    Chunk, ChunkRef, Cid, Codec,
    manifest::{ManifestForm, ManifestRef, ManifestWriteError, ManifestWriter},
    replication::KeyRangeSet,
    rng::SeededRng,
};

type EntrySet = BTreeMap<Key, ChunkRef>;

fn entries(numbers: impl IntoIterator<Item = u32>) -> EntrySet {
    let entry = |number: u32| ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 4 };
    numbers.into_iter().map(entry).map(|entry| (entry.key(), entry)).collect()
}

struct WrittenTree {
    manifest: ManifestRef,
    entries: EntrySet,
    nodes: HashMap<Cid, Chunk>,
}

fn write(entries: EntrySet) -> WrittenTree {
    let (mut writer, mut nodes) = (ManifestWriter::with_form(ManifestForm::PrefixTree), Vec::new());
    entries.values().for_each(|entry| writer.push(*entry, &mut nodes).expect("they ascend"));
    let manifest = writer.finish(&mut nodes).expect("there are entries");
    WrittenTree { manifest, entries, nodes: nodes.into_iter().map(|node| (*node.cid(), node)).collect() }
}

/// Runs a comparison to its end. Returns the changes, the bytes read and the number of round trips.
fn run(diff: &mut ManifestDiff, source: impl Fn(&Cid) -> Option<Chunk>) -> (Vec<ManifestChange>, usize, usize) {
    let (mut changes, mut bytes, mut rounds) = (Vec::new(), 0, 0);
    while let Some(wanted) = diff.wanted() {
        let nodes: Vec<_> = wanted.iter().map(|node| source(&node.cid)).collect();
        (bytes, rounds) = (bytes + nodes.iter().flatten().map(Chunk::len).sum::<usize>(), rounds + 1);
        changes.extend(diff.advance(nodes));
    }
    (changes, bytes, rounds)
}

fn compare(old: &WrittenTree, new: &WrittenTree, ranges: KeyRangeSet) -> (Vec<ManifestChange>, usize, usize) {
    let mut diff = ManifestDiff::new(Some(old.manifest), Some(new.manifest), ranges);
    let result = run(&mut diff, |cid| old.nodes.get(cid).or(new.nodes.get(cid)).cloned());
    assert!(!diff.has_gaps() && !diff.is_malformed());
    result
}

/// Builds a node top-down, as the specification defines it. Regions of `level` − 1 get at most `limit` entries.
fn define(
    level: u8,
    region: PrefixRegion,
    all: &EntrySet,
    limit: fn(u8) -> u64,
    out: &mut HashMap<Cid, Chunk>,
) -> ChunkRef {
    let inside =
        |region: PrefixRegion| all.range(region.keys().from..).take_while(move |(key, _)| region.contains(key.head()));
    let mut bytes = header(level, region);
    let mut regions = vec![region];
    while let Some(region) = regions.pop() {
        let count = inside(region).count() as u64;
        if level == 0 {
            bytes.extend(inside(region).flat_map(|(_, entry)| entry.to_bytes()));
        } else if count > limit(level - 1) {
            regions.extend(region.halves().expect("keys differ").into_iter().rev());
        } else {
            encode_link(region, count, (count > 0).then(|| define(level - 1, region, all, limit, out)), &mut bytes);
        }
    }
    let node = Chunk::new(Codec::Raw, bytes).expect("it is small");
    out.entry(*node.cid()).or_insert(node).to_ref()
}

/// Returns a random set whose size is near a threshold at which the tree gains a level. One set in three leaves most of
/// the keyspace empty.
fn random_set(rng: &mut SeededRng, pool: &EntrySet) -> EntrySet {
    let count = [1, 60, 200, 1020, 3000][rng.below(5)] + rng.below(10);
    let step = if rng.below(3) == 0 { 1 } else { pool.len() / count };
    pool.iter()
        .skip(rng.below(pool.len() + 1 - count * step))
        .step_by(step)
        .take(count)
        .map(|(key, entry)| (*key, *entry))
        .collect()
}

/// Checks the test vectors in `SPEC.md`, which were produced by a separate implementation of the specification.
#[test]
fn golden_roots() {
    for (count, root) in [
        (9, "bafkr4ibonrkhb7dlr6mhj4utfsowklixti6ddn3xmp3xc743hj5hw4jvd4"),
        (64, "bafkr4iapyh3pzpbiqnvqia734y66aatpzztacum5qsa7dskryhgvvlsmlu"),
        (65, "bafkr4ibhzttzfqqihugi4f7j2xzauvfeifguy3hlbxt3pr4e7gddxu737a"),
        (1024, "bafkr4idkam3qurglz4vsumlx7h7mxufy2h5i5ufymljjzu7w5c3arsszr4"),
        (1025, "bafkr4iggbv76uzm5fzd4j4j4ljdbrwiqdl7gd6durt4ntb25g4xuzypgcq"),
        (20000, "bafkr4iduei7acbqeahmdssarjch4d3ru6go6phe6wx2xfwjngsisnepz2y"),
    ] {
        assert_eq!(write(entries(0..count)).manifest.root.to_string(), root, "{count} entries");
    }
}

/// A store that applies the diff of each successive edit ends up with exactly the nodes of the final set's canonical
/// tree.
#[test]
#[ignore = "run by .ci/run"]
fn a_set_has_one_form_whatever_the_order_of_edits() {
    let pool = entries(0..8000);
    for seed in 0..60 {
        let mut rng = SeededRng::new(seed);
        let (start, end) = (random_set(&mut rng, &pool), random_set(&mut rng, &pool));
        let mut edits: Vec<_> =
            pool.iter().filter(|(key, _)| start.contains_key(key) != end.contains_key(key)).collect();
        edits.sort_by_cached_key(|_| rng.next_u64());
        let mut tree = write(start);
        let (mut set, mut stored): (_, BTreeSet<Cid>) = (tree.entries.clone(), tree.nodes.keys().copied().collect());
        for batch in edits.chunks(1 + edits.len() / 8) {
            for (key, entry) in batch {
                if set.remove(key).is_none() {
                    set.insert(**key, **entry);
                }
            }
            if set.is_empty() {
                continue;
            }
            let next = write(set.clone());
            for node in compare(&tree, &next, KeyRangeSet::new()).0 {
                assert!(if node.added { stored.insert(node.chunk.cid) } else { stored.remove(&node.chunk.cid) });
            }
            tree = next;
        }
        let mut defined = HashMap::new();
        let level = (0..).find(|level| end.len() as u64 <= capacity(*level)).expect("a level");
        assert_eq!(
            define(level, PrefixRegion::ALL, &end, capacity, &mut defined).cid,
            tree.manifest.root,
            "seed {seed}"
        );
        assert_eq!(stored, defined.into_keys().collect(), "seed {seed}");
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn a_comparison_lists_exactly_the_differences() {
    let pool = entries(0..8000);
    for seed in 0..200 {
        let mut rng = SeededRng::new(seed);
        let old = write(random_set(&mut rng, &pool));
        let mut new = random_set(&mut rng, &pool);
        new.extend(old.entries.iter().filter(|_| seed % 2 == 0 && rng.below(300) > 0));
        let new = write(new);
        let part = KeyRange { from: Key(rng.bytes()), to: Some(Key(rng.bytes())) };
        let ranges = KeyRangeSet::all().difference(&[part].into_iter().collect());
        let (nodes, listed): (Vec<_>, Vec<_>) =
            compare(&old, &new, ranges.clone()).0.into_iter().partition(|change| change.is_node);
        let differing = pool
            .keys()
            .filter(|key| ranges.contains(key) && old.entries.contains_key(key) != new.entries.contains_key(key));
        let expected = differing.map(|key| (pool[key], new.entries.contains_key(key)));
        assert!(listed.iter().map(|change| (change.chunk, change.added)).eq(expected), "seed {seed}");
        for (one, other, added) in [(&old, &new, false), (&new, &old, true)] {
            let own: Vec<_> = nodes.iter().filter(|node| node.added == added).map(|node| node.chunk).collect();
            let expected: Vec<_> = one.nodes.values().filter(|node| !other.nodes.contains_key(node.cid())).collect();
            assert!(
                own.len() == expected.len() && expected.iter().all(|node| own.contains(&node.to_ref())),
                "seed {seed}"
            );
        }
    }
}

/// Replacing four entries, as a change to a file three folders deep does, must read only a few nodes of a large tree.
#[test]
#[ignore = "run by .ci/run"]
fn one_changed_file_costs_a_few_nodes() {
    let (old, new) = (write(entries(0..300_000)), write(entries(4..300_004)));
    let (changes, bytes, rounds) = compare(&old, &new, KeyRangeSet::all());
    assert_eq!(changes.iter().filter(|change| !change.is_node).count(), 8);
    assert!(bytes < 64_000 && rounds == 5, "{bytes} bytes in {rounds} rounds");
}

#[test]
fn a_missing_leaf_hides_only_its_entries() {
    let tree = write(entries(0..2000));
    let leaf = tree.nodes.values().find(|node| node.bytes()[0] == 0).expect("a leaf");
    let mut diff = ManifestDiff::new(None, Some(tree.manifest), KeyRangeSet::all());
    let (changes, ..) = run(&mut diff, |cid| tree.nodes.get(cid).filter(|node| *node != leaf).cloned());
    assert!(diff.has_gaps() && !diff.is_malformed());
    assert_eq!(changes.len(), tree.nodes.len() + 2000 - leaf.len() / 40);
}

#[test]
fn other_forms_of_a_set_are_malformed() {
    let set = entries(0..200);
    let is_malformed = |level, entries, limit| {
        let mut nodes = HashMap::new();
        let root = define(level, PrefixRegion::ALL, &set, limit, &mut nodes).cid;
        let mut diff = ManifestDiff::new(None, Some(ManifestRef { root, entries }), KeyRangeSet::all());
        run(&mut diff, |cid| nodes.get(cid).cloned());
        diff.is_malformed()
    };
    assert!(!is_malformed(1, 200, capacity));
    assert!(is_malformed(1, 201, capacity), "another count");
    assert!(is_malformed(2, 200, capacity), "a needless level");
    assert!(is_malformed(1, 200, |_| 32), "needless splits");
    assert!(is_malformed(1, 200, |_| 128), "overfull leaves");
}

#[test]
fn keys_that_no_region_separates_are_refused() {
    let (mut writer, mut out) = (PrefixTreeWriter::default(), Vec::new());
    let results: Vec<_> =
        entries(0..65).into_values().map(|entry| writer.push(&Key([0; 32]), entry, &mut out)).collect();
    assert!(results[..64].iter().all(Result::is_ok) && results[64] == Err(ManifestWriteError::TooDense));
}
