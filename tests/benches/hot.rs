//! Microbenchmarks of the per-byte and per-chunk paths: `cargo bench -p p2p-tests`. `cargo test` runs each once.

use std::{hint::black_box, path::Path, time::Duration};

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use libp2p::identity::Keypair;
use p2p_node::{
    cluster::copies::{references::ReferenceTable, transfer::TransferService},
    store::Store,
    util::worker::Workers,
};
use p2p_protocol::{
    Chunk, Codec, Key,
    chunker::{Chunker, ChunkerKind},
    dag::{DagLink, FileBuilder, FileMetadata, decode},
    placement::{EXTRA_CANDIDATES, KeyedPeer},
    ranking::Ranking,
    wire::{
        frame::{FrameHeader, HEADER_BYTES},
        transfer::{TransferMessage, limit},
    },
};
use p2p_tests::{
    process::tree,
    swarm::{SwarmOptions, TestSwarm, mesh},
};
use tokio::runtime::Runtime;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MIB: usize = 1 << 20;
/// Large enough never to be reached.
const CAPACITY_BYTES: u64 = 1 << 40;

fn chunking(criterion: &mut Criterion) {
    let content = tree::seeded_bytes(1, 8 * MIB);
    let mut group = criterion.benchmark_group("chunker");
    group.throughput(Throughput::Bytes(content.len() as u64));
    for (name, kind) in [("fixed", ChunkerKind::Fixed { bytes: MIB as u32 }), ("fastcdc", ChunkerKind::FastCdc)] {
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                let mut chunker = Chunker::new(kind).expect("it is allowed");
                let (mut rest, mut chunks) = (&content[..], 0);
                while !rest.is_empty() {
                    rest = &rest[chunker.push(rest)..];
                    while chunker.next_chunk().is_some() {
                        chunks += 1;
                    }
                }
                chunks + chunker.finish().len()
            });
        });
    }
    group.finish();
}

fn dags(criterion: &mut Criterion) {
    let leaf = DagLink::leaf(&Chunk::new(Codec::Raw, vec![1; 1000]).expect("it is short"));
    let build = || {
        let (mut file, mut nodes) = (FileBuilder::new(FileMetadata::default()), Vec::new());
        (0..1000).for_each(|_| file.add_leaf(leaf, &mut nodes));
        file.finish(&mut nodes);
        nodes.pop().expect("it has a root")
    };
    let root = build();
    criterion.bench_function("dag/build a root of 1000 links", |bencher| bencher.iter(build));
    criterion.bench_function("dag/decode it", |bencher| bencher.iter(|| decode(black_box(&root))));
}

fn frames(criterion: &mut Criterion) {
    let chunk = Bytes::from(tree::seeded_bytes(2, MIB));
    criterion.bench_function("frame/a chunk there and back", |bencher| {
        bencher.iter(|| {
            let mut head = Vec::new();
            let payload = TransferMessage::Chunk(chunk.clone()).encode(7, &mut head);
            let (header, _) = head.split_first_chunk::<HEADER_BYTES>().expect("it begins with a header");
            let header = FrameHeader::decode(header, limit).expect("it is one");
            TransferMessage::decode(header.kind, payload)
        });
    });
}

async fn open(directory: &Path) -> Store {
    Store::open(directory, Some(CAPACITY_BYTES)).expect("it opens")
}

fn stores(criterion: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    let directory = tempfile::tempdir().expect("a directory");
    let store = runtime.block_on(open(directory.path()));
    let mut seed = 0;
    let mut chunk = || {
        seed += 1;
        Chunk::new(Codec::Raw, tree::seeded_bytes(seed, MIB)).expect("it is no longer than a chunk")
    };
    let known = chunk();
    runtime.block_on(store.put(known.clone())).expect("enough space");
    let mut group = criterion.benchmark_group("store");
    group.throughput(Throughput::Bytes(MIB as u64));
    group.bench_function("append", |bencher| {
        bencher.iter_batched(&mut chunk, |chunk| runtime.block_on(store.put(chunk)), BatchSize::PerIteration);
    });
    group.bench_function("read", |bencher| bencher.iter(|| runtime.block_on(store.get(&known.cid().hash))));
    group.finish();
    runtime.block_on(store.close()).expect("all of it is on the disk");
}

/// Measures a fetch between two nodes over an in-memory connection: TLS, muxer, framing and hashing.
fn sessions(criterion: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    let workers = Workers::default();
    let serve = async |swarm: &TestSwarm| {
        let store = Store::in_memory(CAPACITY_BYTES);
        let references = ReferenceTable::open(store.clone()).expect("it opens");
        let tasks = workers.group();
        let transfer =
            TransferService::start(swarm.network.clone(), store.clone(), references, "bench", true, &tasks).await;
        (store, transfer.expect("streams are accepted"))
    };
    let chunk = Chunk::new(Codec::Raw, tree::seeded_bytes(3, MIB)).expect("it is no longer than a chunk");
    let cid = *chunk.cid();
    let (swarms, client) = runtime.block_on(async {
        let swarms = mesh(2, &SwarmOptions::default()).await;
        let (store, _serving) = serve(&swarms[0]).await;
        store.put(chunk).await.expect("enough space");
        let (_, client) = serve(&swarms[1]).await;
        (swarms, client)
    });
    let mut group = criterion.benchmark_group("session");
    group.throughput(Throughput::Bytes(MIB as u64));
    group.bench_function("fetch a chunk", |bencher| {
        bencher.iter(|| runtime.block_on(client.fetch(swarms[0].id(), cid)).expect("it answers").expect("it has it"));
    });
    group.finish();
    runtime.block_on(async {
        for swarm in swarms {
            swarm.driver.stop().await;
        }
    });
}

fn placement(criterion: &mut Criterion) {
    let candidates = (0..1000).map(|_| KeyedPeer::from(Keypair::generate_ed25519().public().to_peer_id()));
    let ranking = Ranking::new(candidates);
    let mut number = 0_u64;
    criterion.bench_function("placement/the nearest of 1000", |bencher| {
        bencher.iter(|| {
            number += 1;
            ranking.nearest(&Key(*blake3::hash(&number.to_be_bytes()).as_bytes()), 3 + EXTRA_CANDIDATES)
        });
    });
}

criterion_group! {
    name = hot;
    // Runs are short, because they write to disk and a comparison needs two.
    config = Criterion::default().sample_size(20).warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2));
    targets = chunking, dags, frames, stores, sessions, placement
}
criterion_main!(hot);
