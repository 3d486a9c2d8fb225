//! Manual benchmark of comparing a node's stored chunks with its assignment, at scale.
//!
//! `cargo bench -p p2p-tests --bench table --` takes these arguments:
//!
//! ```text
//! DIR CHUNKS PEERS
//! ```
//!
//! Stores CHUNKS chunks of 1 KiB, referenced by one publication with three copies. Then runs the repair loop with PEERS
//! peers on the real reference table: a full scan, and a rescan after each of three peers leaves. Prints `name=value`
//! lines with rows scanned and process CPU seconds. A second run reuses the directory's chunks.

use std::{collections::BTreeSet, error::Error, path::Path, process::ExitCode, time::Instant};

use futures::{StreamExt as _, stream};
use libp2p::{PeerId, identity::Keypair};
use p2p_node::{cluster::copies::references::ReferenceTable, store::Store};
use p2p_protocol::{
    Chunk, ChunkRef, Codec, Key,
    replication::{PeerFlags, Referrer, RepairConfig, RepairInput, RepairLoop, RepairOutput},
    rng::SeededRng,
    state_machine::StateMachine as _,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type BenchResult<T = ()> = Result<T, Box<dyn Error>>;

/// Puts in flight: enough to fill a batch.
const IN_FLIGHT: usize = 256;
const CHUNK_BYTES: usize = 1024;
const COPIES: u8 = 3;
/// Rows referenced per call.
const PAGE: usize = 4096;
const STORING: PeerFlags = PeerFlags {
    storing: true,
    full: false,
    failing: false,
    draining: false,
    indexes_all: false,
    location: p2p_protocol::site::Location::UNKNOWN,
};

fn main() -> ExitCode {
    // Cargo appends `--bench` to the arguments.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(run(&args)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("table: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &[String]) -> BenchResult {
    let [directory, chunks, peers] = args else { return Err("usage: table DIR CHUNKS PEERS".into()) };
    let (chunks, peers): (u64, u8) = (chunks.parse()?, peers.parse()?);
    let store = Store::open(Path::new(directory), Some(1 << 50))?;
    let references = ReferenceTable::open(store.clone())?;
    if !references.is_built() {
        references.rebuild()?;
    }
    if store.usage().chunks < chunks {
        fill(&store, &references, chunks).await?;
    }
    let peers: Vec<PeerId> = (0..=peers).map(peer).collect::<BenchResult<_>>()?;
    compare(&references, &peers)?;
    Ok(store.close().await?)
}

/// Returns a deterministic peer id. Any 32 bytes are a valid ed25519 secret key.
fn peer(seed: u8) -> BenchResult<PeerId> {
    Ok(Keypair::ed25519_from_bytes([seed; 32])?.public().to_peer_id())
}

async fn fill(store: &Store, references: &ReferenceTable, chunks: u64) -> BenchResult {
    let began = (Instant::now(), cpu()?);
    let chunk = |number: u64| {
        let mut payload = vec![0; CHUNK_BYTES];
        blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut payload);
        Chunk::new(Codec::Raw, payload)
    };
    let put = |number| async move { Ok::<_, Box<dyn Error>>(references.put(chunk(number)?).await?) };
    let mut puts = stream::iter(0..chunks).map(put).buffer_unordered(IN_FLIGHT);
    while let Some(put) = puts.next().await {
        put?;
    }
    print("put_s", began.0.elapsed().as_secs_f64());
    print("put_cpu_s", cpu()? - began.1);
    let began = (Instant::now(), cpu()?);
    let mut after = None;
    loop {
        let page = store.scan(after, PAGE)?;
        let Some(last) = page.last() else { break };
        after = Some(Key::from(&last.cid.hash));
        let entry = |cid, length| {
            let entry = ChunkRef { cid, length };
            (entry.key(), entry)
        };
        let entries: Vec<_> = page.iter().map(|stored| entry(stored.cid, stored.length)).collect();
        references.add_references(Referrer { publication: 1, copies: COPIES }, &entries)?;
    }
    print("list_s", began.0.elapsed().as_secs_f64());
    print("list_cpu_s", cpu()? - began.1);
    Ok(())
}

fn compare(references: &ReferenceTable, peers: &[PeerId]) -> BenchResult {
    let [local, others @ ..] = peers else { return Err("no peers".into()) };
    // The state machine runs on simulated time, so delays are free.
    let mut now = Instant::now();
    let mut repair =
        RepairLoop::new(*local, true, RepairConfig::default(), now, references.local_time(), SeededRng::new(1));
    repair.handle(now, RepairInput::MaxCopies(COPIES));
    repair.handle(now, RepairInput::Space { used: 1, capacity: 1 << 40 });
    for peer in others {
        repair.handle(now, RepairInput::Seen(*peer));
        repair.handle(now, RepairInput::Flags(*peer, STORING));
    }
    measure_scan("everything", references, &mut repair, now)?;
    for (index, peer) in others.iter().take(3).enumerate() {
        repair.handle(now, RepairInput::Left(*peer, now));
        now += RepairConfig::default().repair_delay * 9;
        // The remaining peers have been seen in the meantime.
        others.iter().skip(index + 1).for_each(|peer| repair.handle(now, RepairInput::Seen(*peer)));
        repair.handle_timeout(now);
        measure_scan(&format!("peer_{}_left", index + 1), references, &mut repair, now)?;
    }
    Ok(())
}

/// Serves the repair loop's scans and holdings queries until it is idle, and prints the cost. Ignores other outputs.
fn measure_scan(what: &str, references: &ReferenceTable, repair: &mut RepairLoop, now: Instant) -> BenchResult {
    let (began, started) = (cpu()?, Instant::now());
    let (mut rows, mut asked) = (0, BTreeSet::new());
    loop {
        while let Some(output) = repair.poll_output() {
            match output {
                RepairOutput::Scan { scan, range } => {
                    let (found, ended) = references.scan(&range)?;
                    rows += found.len();
                    repair.handle(now, RepairInput::Rows { scan, rows: found, ended });
                }
                RepairOutput::Query { request, entries, .. } => {
                    asked.extend(entries.iter().map(ChunkRef::key));
                    let has = Some(vec![true; entries.len()]);
                    repair.handle(now, RepairInput::Holdings { request, has });
                }
                _ => {}
            }
        }
        match repair.poll_timeout() {
            Some((at, _)) if at <= now => repair.handle_timeout(now),
            _ => break,
        }
    }
    println!("{what}_rows={rows}");
    println!("{what}_asked={}", asked.len());
    print(&format!("{what}_cpu_s"), cpu()? - began);
    print(&format!("{what}_s"), started.elapsed().as_secs_f64());
    Ok(())
}

fn print(name: &str, figure: f64) {
    println!("{name}={figure:.3}");
}

/// Returns this process's user plus system CPU seconds (proc_pid_stat(5); Linux counts 100 ticks a second).
fn cpu() -> BenchResult<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(')').ok_or("malformed /proc/self/stat")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(ticks as f64 / 100.0)
}
