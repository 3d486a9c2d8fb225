//! Tests of an add's chunk list, which is either inline or a manifest that lists exactly the DAG's chunks and is stored
//! with them.

use std::{collections::BTreeSet, time::Duration};

use p2p_node_cluster::{
    copies::{locate::LocateService, references::ReferenceTable},
    fixture::{AMPLE_CAPACITY, ServeChunks as _, eventually, peer},
};
use p2p_node_net::simulated::SimulatedNetwork;
use p2p_protocol::{
    ChunkRef, Key,
    manifest::{ManifestReader, ManifestRef, ManifestStep, ManifestWalker, UnrequestedChunk},
};

use super::*;

const START: Key = Key([0; 32]);

fn small() -> ReadOptions {
    ReadOptions { attributes: false, chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() }
}

fn key(first: u8) -> Key {
    Key(std::array::from_fn(|at| if at == 0 { first } else { 0 }))
}

/// Runs a manifest reader to completion with chunks from `source`.
fn drive<R>(
    reader: &mut R,
    next: impl Fn(&mut R) -> ManifestStep,
    supply: impl Fn(&mut R, &Chunk) -> Result<(), UnrequestedChunk>,
    source: impl Fn(&Cid) -> Chunk,
) -> Vec<ChunkRef> {
    let mut listed = Vec::new();
    loop {
        match next(reader) {
            ManifestStep::Need(entry) => supply(reader, &source(&entry.cid)).expect("it was asked for"),
            ManifestStep::Entries(entries) => listed.extend(entries.into_iter().map(|(_, entry)| entry)),
            ManifestStep::Malformed(place) => panic!("{place:?} was made here"),
            ManifestStep::Done => return listed,
        }
    }
}

fn read(manifest: &ManifestRef, from: Key, to: Option<Key>, source: impl Fn(&Cid) -> Chunk) -> Vec<ChunkRef> {
    let mut reader = ManifestReader::new(manifest, from, to).expect("it was made here");
    drive(&mut reader, ManifestReader::next_step, ManifestReader::supply, source)
}

fn manifest_chunks(manifest: &ManifestRef, source: impl Fn(&Cid) -> Chunk) -> Vec<ChunkRef> {
    let mut own = ManifestWalker::new(manifest, START, None).expect("it was made here");
    drive(&mut own, ManifestWalker::next_step, ManifestWalker::supply, source)
}

fn manifest(listing: &ChunkListing, entries: u64) -> ManifestRef {
    let ChunkListing::Manifest(root) = listing else { panic!("{entries} entries are too many for {listing:?}") };
    ManifestRef { root: *root, entries }
}

/// Returns the distinct chunks of a tree in key order.
fn distinct(path: &Path, options: ReadOptions) -> Vec<ChunkRef> {
    let mut chunks = BTreeMap::new();
    chunks_of(path, options, |chunk| {
        let entry = chunk.to_ref();
        chunks.insert(entry.key(), entry);
    })
    .expect("it can be read");
    chunks.into_values().collect()
}

/// Writes large files and many small files, with and without duplicate content.
fn populate(tree: &IngestFixture) {
    let long: Vec<u8> = (0..400_000_u32).flat_map(|at| (at / 7).to_be_bytes()).collect();
    tree.write("long", &long);
    tree.write("again/long", &long);
    tree.write("again/half", &long[..500_000]);
    (0..300_u32).for_each(|number| tree.write(&format!("small/{number}"), &number_bytes(number / 2)));
}

#[tokio::test]
async fn a_manifest_lists_exactly_the_distinct_chunks_of_the_dag() {
    let tree = IngestFixture::new();
    populate(&tree);
    let added = tree.add_at(&tree.path(), small()).await.expect("it can be read");
    let expected = distinct(&tree.path(), small());
    assert!(expected.len() > 10 * 128, "{}", expected.len());
    assert_eq!((added.chunks, added.chunks_new), (expected.len() as u64, expected.len() as u64));
    let listed = manifest(&added.listing, added.chunks);
    let source = |cid: &Cid| tree.chunk(cid);
    assert_eq!(read(&listed, START, None, source), expected);
    for first in (0..=240).step_by(16) {
        let (from, to) = (key(first), Some(key(first + 11)));
        let within = expected.iter().filter(|entry| (from..key(first + 11)).contains(&entry.key()));
        assert_eq!(read(&listed, from, to, source), within.copied().collect::<Vec<_>>());
    }
    // The sink has exactly the DAG's chunks and the manifest's chunks.
    let own: BTreeSet<Cid> = manifest_chunks(&listed, source).into_iter().map(|entry| entry.cid).collect();
    let kept: BTreeSet<Cid> = tree.sink.0.lock().expect("not poisoned").keys().copied().collect();
    let all: BTreeSet<Cid> = expected.iter().map(|entry| entry.cid).chain(own).collect();
    assert_eq!(kept, all);
    let again = tree.add_at(&tree.path(), small()).await.expect("it can be read again");
    assert_eq!((again.listing, again.chunks, again.chunks_new), (added.listing, added.chunks, 0));
    assert_eq!(tree.sink.0.lock().expect("not poisoned").len(), all.len(), "the same manifest");
}

#[tokio::test]
async fn up_to_eight_chunks_are_listed_inline() {
    let tree = IngestFixture::new();
    // Each file has distinct leaves, plus a root if there are several.
    for (leaves, inline) in [(1_u8, true), (7, true), (8, false)] {
        let path = tree.path().join(format!("{leaves}"));
        let bytes: Vec<u8> = (0..leaves).flat_map(|leaf| [leaf; 1024]).collect();
        tree.write(&format!("{leaves}"), &bytes);
        let before = tree.sink.0.lock().expect("not poisoned").len();
        let added = tree.add_at(&path, small()).await.expect("it can be read");
        let expected = distinct(&path, small());
        assert_eq!((added.chunks, expected.len()), (u64::from(leaves) + u64::from(leaves > 1), expected.len()));
        assert_eq!(expected.len() as u64, added.chunks);
        let kept = tree.sink.0.lock().expect("not poisoned").len() - before;
        if inline {
            assert_eq!(added.listing, ChunkListing::Inline(expected));
            assert_eq!(kept as u64, added.chunks_new, "nothing but the file is kept");
        } else {
            let listed = manifest(&added.listing, added.chunks);
            assert_eq!(read(&listed, START, None, |cid| tree.chunk(cid)), expected);
            assert_eq!(kept as u64, added.chunks_new + 1, "its manifest is one leaf, which is not counted");
        }
    }
}

#[tokio::test]
async fn stream_and_file_have_the_same_manifest() {
    let tree = IngestFixture::new();
    populate(&tree);
    let path = tree.path().join("long");
    let bytes = fs::read(&path).expect("it was written");
    let reader = StreamReader::new(Box::new(io::Cursor::new(bytes)), small()).expect("a good chunker");
    let (progress, _) = watch::channel(JobProgress::default());
    let gathered = DistinctChunks::new(&tree.directory.path().join("tmp"));
    let blocking = BlockingPool::new(TaskGroup::detached());
    let added = submit_all(reader, &tree.sink, gathered, ("-", &NoPreviousVersion), &progress, &blocking)
        .await
        .expect("it can be read");
    let listed = manifest(&added.listing, added.chunks);
    assert_eq!(read(&listed, START, None, |cid| tree.chunk(cid)), distinct(&path, small()));
    let file = tree.add_at(&path, small()).await.expect("it can be read");
    assert_eq!((file.listing, file.chunks), (added.listing, added.chunks));
}

/// A sink that accepts at most `capacity` chunks.
struct BoundedSink {
    kept: Mutex<BTreeSet<Cid>>,
    capacity: usize,
}

impl BoundedSink {
    async fn submit(&self, chunk: Chunk) -> Result<PutOutcome, StoreError> {
        let mut kept = self.kept.lock().expect("not poisoned");
        if kept.contains(chunk.cid()) {
            return Ok(PutOutcome::Existing);
        }
        if kept.len() == self.capacity {
            return Err(StoreError::NoSpace { needed: chunk.len() as u64, reason: "it is full".to_owned() });
        }
        kept.insert(*chunk.cid());
        Ok(PutOutcome::New)
    }
}

impl ChunkSink for BoundedSink {
    async fn submit_all(&self, chunks: Vec<Chunk>) -> Result<u64, StoreError> {
        let outcomes = futures::future::try_join_all(chunks.into_iter().map(|chunk| self.submit(chunk))).await?;
        Ok(outcomes.into_iter().filter(|put| *put == PutOutcome::New).count() as u64)
    }

    fn copies(&self) -> u64 {
        0
    }
}

#[tokio::test]
async fn add_fails_without_space_for_the_manifest() {
    let tree = IngestFixture::new();
    populate(&tree);
    let expected: BTreeSet<Cid> = distinct(&tree.path(), small()).iter().map(|entry| entry.cid).collect();
    let chunks = expected.len();
    let (progress, _) = watch::channel(JobProgress::default());
    let blocking = BlockingPool::new(TaskGroup::detached());
    // In the first round the sink has capacity for the DAG only, in the second for everything except the manifest's
    // root.
    for capacity in [chunks, chunks + chunks.div_ceil(128)] {
        let sink = BoundedSink { kept: Mutex::default(), capacity };
        let reader = tree.reader(small());
        let gathered = DistinctChunks::new(&tree.directory.path().join("tmp"));
        let error = submit_all(reader, &sink, gathered, ("tree", &NoPreviousVersion), &progress, &blocking)
            .await
            .expect_err("it is full");
        assert!(matches!(error, AddError::Full { .. }), "{error}");
        let kept = sink.kept.lock().expect("not poisoned");
        assert!(kept.len() == capacity && expected.is_subset(&kept), "the DAG is kept");
    }
}

#[tokio::test]
async fn unusable_scratch_directory_fails_the_add() {
    let tree = IngestFixture::new();
    populate(&tree);
    // A file blocks the scratch directory's path, and small runs force a spill.
    tree.write("in the way", b"");
    let scratch = tree.path().join("in the way/tmp");
    let (progress, _) = watch::channel(JobProgress::default());
    for run in [100, 1_000] {
        let reader = tree.reader(small());
        let gathered = DistinctChunks::with_run(&scratch, run);
        let blocking = BlockingPool::new(TaskGroup::detached());
        let error = submit_all(reader, &tree.sink, gathered, ("tree", &NoPreviousVersion), &progress, &blocking)
            .await
            .expect_err("no disk");
        assert!(matches!(error, AddError::Scratch(_)), "{error}");
    }
}

/// When an add returns, the content and its manifest are on the k nearest nodes.
#[tokio::test(start_paused = true)]
async fn a_manifest_is_placed_like_any_chunks() {
    let fabric = SimulatedNetwork::default();
    let mut nodes = Vec::new();
    for seed in 1..6 {
        let (network, store, transfer) = fabric.serve(seed, AMPLE_CAPACITY).await;
        let locate = LocateService::start(network, transfer.clone(), true, &TaskGroup::detached());
        let replicate = ReplicateService::new(
            store.clone(),
            ReferenceTable::open(store.clone()).expect("it opens"),
            locate.clone(),
            transfer,
            Duration::from_secs(24 * 3600),
            std::env::temp_dir(),
            &TaskGroup::detached(),
        );
        nodes.push((store, locate, replicate));
    }
    eventually("all connected", || nodes.iter().all(|(_, locate, _)| locate.reachable() == 4)).await;
    let tree = IngestFixture::new();
    populate(&tree);
    let ingest = IngestService::new(
        nodes[0].2.clone(),
        Some(tree.directory.path().join("data")),
        BlockingPool::new(TaskGroup::detached()),
    );
    let replication = ReplicationOptions { wanted: 3, wait: None, local: false, leaves_slow: false };
    let (progress, _) = watch::channel(JobProgress::default());
    let added = ingest
        .add_path(&tree.path(), "tree", replication, small(), Arc::new(NoPreviousVersion), &progress)
        .await
        .expect("enough space");
    assert_eq!((added.report.min, added.report.failures.len()), (3, 0));
    let expected = distinct(&tree.path(), small());
    let mut manifest = Vec::new();
    let listing = ChunkListing::build(ManifestForm::PrefixTree, expected.clone(), &mut manifest);
    assert_eq!(added.listing, listing.expect("the entries are sorted"));
    let own = Vec::from_iter(manifest.iter().map(Chunk::to_ref));
    assert!(own.len() > expected.len() / 128);
    for entry in own.iter().chain(&expected) {
        let mut nearest: Vec<u8> = (1..6).collect();
        nearest.sort_by_key(|seed| Key::from(&peer(*seed)).distance(&entry.key()));
        for seed in &nearest[..3] {
            let held = nodes[usize::from(*seed) - 1].0.lookup(&entry.cid.hash).expect("it reads");
            assert!(held.is_some_and(|held| held.length == entry.length), "{} is not on {seed}", entry.cid);
        }
    }
}
