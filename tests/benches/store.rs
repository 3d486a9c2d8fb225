//! Manual benchmark of the store's time, memory and disk use at a million chunks. Each command is a separate process,
//! so that its memory is measured alone. Prints `name=value` lines in seconds and MiB.
//!
//! `cargo bench -p p2p-tests --bench store --` takes these arguments:
//!
//! ```text
//! fill DIR CHUNKS BYTES     puts CHUNKS chunks of BYTES, 256 in flight
//! again DIR CHUNKS BYTES    puts the same chunks again, which verifies them
//! open DIR                  opens the store twice, with a clean shutdown between
//! remove DIR CHUNKS BYTES EVERY   puts new chunks for 5 s, then while removing every
//!                           EVERYth chunk of `fill`, then waits for compaction
//! table DIR ENTRIES         builds a key table twice, changes it and scans it
//! records DIR RECORDS       stores, reads and removes records of 600 bytes
//! pass DIR                  scrubs every chunk
//! speed DIR CHUNKS BYTES    compares puts with plain writes, then reads and rebuilds the
//!                           index; DIR must be new, and the chunks must fit in memory
//! ```

use std::{error::Error, fs, io::Write as _, path::Path, process::ExitCode, time::Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use p2p_node::store::{MergeFn, PutOutcome, Store, TableChange, TableEdit};
use p2p_protocol::{Chunk, Codec, Key};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type BenchResult<T = ()> = Result<T, Box<dyn Error>>;

/// Puts in flight: enough to fill a batch, as when adding many small files.
const IN_FLIGHT: usize = 256;
/// Duration of the baseline, with puts only.
const BASELINE: std::time::Duration = std::time::Duration::from_secs(5);
/// Idle time after which compaction counts as finished. Longer than the gap between its steps.
const IDLE: std::time::Duration = std::time::Duration::from_secs(3);
/// A store capacity that the benchmark never reaches.
const CAPACITY: Option<u64> = Some(1 << 50);

fn main() -> ExitCode {
    // Cargo appends `--bench` to the arguments.
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(run(&args)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("store: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &[String]) -> BenchResult {
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["fill", directory, chunks, bytes] => {
            fill(Path::new(directory), chunks.parse()?, bytes.parse()?, PutOutcome::New).await
        }
        ["again", directory, chunks, bytes] => {
            fill(Path::new(directory), chunks.parse()?, bytes.parse()?, PutOutcome::Existing).await
        }
        ["open", directory] => open(Path::new(directory)).await,
        ["remove", directory, chunks, bytes, every] => {
            remove(Path::new(directory), chunks.parse()?, bytes.parse()?, every.parse()?).await
        }
        ["table", directory, entries] => table(Path::new(directory), entries.parse()?).await,
        ["records", directory, count] => records(Path::new(directory), count.parse()?).await,
        ["pass", directory] => pass(Path::new(directory)).await,
        ["speed", directory, chunks, bytes] => speed(Path::new(directory), chunks.parse()?, bytes.parse()?).await,
        _ => Err("usage: store fill|again|open|remove|table|records|pass|speed DIR …".into()),
    }
}

fn chunk(number: u64, bytes: usize) -> BenchResult<Chunk> {
    let mut payload = vec![0; bytes];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut payload);
    Ok(Chunk::new(Codec::Raw, payload)?)
}

async fn fill(directory: &Path, chunks: u64, bytes: usize, expected: PutOutcome) -> BenchResult {
    let started = Instant::now();
    let store = Store::open(directory, CAPACITY)?;
    print("open_s", started.elapsed().as_secs_f64());
    let started = Instant::now();
    let puts = futures::stream::iter(0..chunks).map(|number| {
        let store = store.clone();
        async move { Ok::<_, Box<dyn Error>>(store.put(chunk(number, bytes)?).await?) }
    });
    let mut puts = puts.buffer_unordered(IN_FLIGHT);
    while let Some(put) = puts.next().await {
        if put? != expected {
            return Err("unexpected put result: `fill` needs a new store, `again` a filled one".into());
        }
    }
    print("put_s", started.elapsed().as_secs_f64());
    print("peak_mib", memory("VmHWM")?);
    print("resident_mib", memory("VmRSS")?);
    let started = Instant::now();
    store.close().await?;
    print("close_s", started.elapsed().as_secs_f64());
    print("index_mib", size(&directory.join("index"))?);
    Ok(())
}

async fn speed(directory: &Path, chunks: u64, bytes: usize) -> BenchResult {
    // The plain file is synced after as many chunks as the store has in flight: 64 MiB at most.
    let batch = ((64 << 20) / bytes.max(1)).clamp(1, IN_FLIGHT);
    // Chunks are hashed before the timers start, because a put does not hash.
    let chunks = (0..chunks).map(|number| chunk(number, bytes)).collect::<BenchResult<Vec<_>>>()?;
    fs::create_dir(directory)?;
    let (mut file, started) = (tempfile::tempfile_in(directory)?, Instant::now());
    for part in chunks.chunks(batch) {
        part.iter().try_for_each(|chunk| file.write_all(chunk.bytes()))?;
        file.sync_data()?;
    }
    let plain = started.elapsed().as_secs_f64();
    drop(file);

    let (store, started) = (Store::open(directory, CAPACITY)?, Instant::now());
    let mut puts = futures::stream::iter(&chunks).map(|chunk| store.put(chunk.clone())).buffer_unordered(batch);
    while puts.next().await.transpose()?.is_some() {}
    let put = started.elapsed().as_secs_f64();
    print("plain_s", plain);
    print("put_s", put);
    print("put_time_of_plain", put / plain);
    let started = Instant::now();
    for chunk in &chunks {
        store.get(&chunk.cid().hash).await?.ok_or("a chunk is missing")?;
    }
    print("get_s", started.elapsed().as_secs_f64());
    store.close().await?;

    fs::remove_dir_all(directory.join("index"))?;
    let started = Instant::now();
    let rebuilt = Store::open(directory, CAPACITY)?;
    print("rebuild_s", started.elapsed().as_secs_f64());
    Ok(rebuilt.close().await?)
}

async fn open(directory: &Path) -> BenchResult {
    for round in ["first", "second"] {
        let started = Instant::now();
        let store = Store::open(directory, CAPACITY)?;
        print(&format!("{round}_open_s"), started.elapsed().as_secs_f64());
        print(&format!("{round}_resident_mib"), memory("VmRSS")?);
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        print(&format!("{round}_at_rest_mib"), memory("VmRSS")?);
        println!("{round}_chunks={}", store.usage().chunks);
        let started = Instant::now();
        store.close().await?;
        print(&format!("{round}_close_s"), started.elapsed().as_secs_f64());
    }
    print("peak_mib", memory("VmHWM")?);
    Ok(())
}

/// Puts new chunks until `done`, and returns the puts per second.
async fn put_until(store: &Store, from: u64, bytes: usize, done: impl Fn() -> bool) -> BenchResult<f64> {
    let started = Instant::now();
    let numbers = (from..).take_while(|_| !done());
    let puts = futures::stream::iter(numbers)
        .map(|number| async move { Ok::<_, Box<dyn Error>>(store.put(chunk(number, bytes)?).await?) });
    let mut puts = puts.buffer_unordered(IN_FLIGHT);
    let mut count = 0;
    while let Some(put) = puts.next().await {
        put?;
        count += 1;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

async fn remove(directory: &Path, chunks: u64, bytes: usize, every: usize) -> BenchResult {
    let store = Store::open(directory, CAPACITY)?;
    let hashes = (0..chunks)
        .step_by(every)
        .map(|number| Ok(chunk(number, bytes)?.cid().hash))
        .collect::<BenchResult<Vec<_>>>()?;
    let before = memory("VmRSS")?;
    let started = Instant::now();
    print("puts_alone_per_s", put_until(&store, chunks, bytes, || started.elapsed() >= BASELINE).await?);
    print("segments_before_mib", size(&directory.join("segments"))?);
    let removed = std::sync::atomic::AtomicBool::new(false);
    let started = Instant::now();
    let removing = async {
        let outcome = store.remove(hashes).await;
        removed.store(true, std::sync::atomic::Ordering::SeqCst);
        outcome
    };
    let done = || removed.load(std::sync::atomic::Ordering::SeqCst);
    let (outcome, puts) = tokio::join!(removing, put_until(&store, 2 * chunks + (1 << 32), bytes, done));
    let outcome = outcome?;
    print("remove_s", started.elapsed().as_secs_f64());
    print("puts_beside_per_s", puts?);
    print("freed_mib", outcome.bytes as f64 / f64::from(1 << 20));
    print("memory_mib", memory("VmHWM")? - before);
    let (started, mut changed) = (Instant::now(), Instant::now());
    let mut last = size(&directory.join("segments"))?;
    // The loop ends once compaction has been idle for a while.
    while changed.elapsed() < IDLE {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        let now = size(&directory.join("segments"))?;
        if (now - last).abs() > 1.0 {
            (last, changed) = (now, Instant::now());
        }
    }
    print("room_back_s", (changed - started).as_secs_f64());
    print("live_mib", store.usage().bytes as f64 / f64::from(1 << 20));
    print("segments_mib", size(&directory.join("segments"))?);
    Ok(store.close().await?)
}

async fn table(directory: &Path, entries: u64) -> BenchResult {
    let store = Store::open(directory, CAPACITY)?;
    let table = store.key_table();
    let mut keys: Vec<Key> = (0..entries).map(|number| Key(*blake3::hash(&number.to_be_bytes()).as_bytes())).collect();
    keys.sort_unstable();
    let value = Bytes::from(vec![7; 24]);
    for round in ["first", "second"] {
        let started = Instant::now();
        let mut rebuild = table.rebuild()?;
        for key in &keys {
            rebuild.push(*key, value.clone())?;
        }
        rebuild.finish(&[])?;
        print(&format!("{round}_rebuild_s"), started.elapsed().as_secs_f64());
    }
    let generation = table.generation()?.ok_or("it was just built")?;
    let started = Instant::now();
    for part in keys.chunks(1024).step_by(16).flat_map(|leaf| leaf.chunks(32)) {
        let add: MergeFn = |current, operand| current.map(|current| [&current[..23], operand].concat());
        let entries = part.iter().map(|key| (*key, TableEdit::Merge(add, Bytes::from_static(&[1])))).collect();
        let notes = vec![(Bytes::from_static(b"progress"), Some(Bytes::from_static(b"here")))];
        table.apply(&TableChange { generation, entries, notes })?;
    }
    table.flush().await?;
    print("change_a_sixteenth_s", started.elapsed().as_secs_f64());
    let started = Instant::now();
    let (mut after, mut found) = (std::ops::Bound::Unbounded, 0);
    loop {
        let page = table.range((after, std::ops::Bound::Unbounded), 1024)?;
        let Some((last, _)) = page.last() else { break };
        after = std::ops::Bound::Excluded(*last);
        found += page.len();
    }
    print("scan_s", started.elapsed().as_secs_f64());
    println!("entries={found}");
    print("peak_mib", memory("VmHWM")?);
    store.close().await?;
    print("index_mib", size(&directory.join("index"))?);
    Ok(())
}

async fn records(directory: &Path, count: u64) -> BenchResult {
    let store = Store::open(directory, CAPACITY)?;
    let key = |number: u64| Bytes::copy_from_slice(blake3::hash(&number.to_be_bytes()).as_bytes());
    for (phase, value) in [("put", Some(Bytes::from(vec![7; 600]))), ("remove", None)] {
        let started = Instant::now();
        for first in (0..count).step_by(4096) {
            let part = (first..count.min(first + 4096)).map(|number| (key(number), value.clone())).collect();
            store.change_records(part).await?;
        }
        print(&format!("{phase}_s"), started.elapsed().as_secs_f64());
        let started = Instant::now();
        let (mut after, mut found): (Option<Bytes>, _) = (None, 0);
        loop {
            let page = store.records(b"", after.as_deref(), 256)?;
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            found += page.len();
        }
        print(&format!("scan_after_{phase}_s"), started.elapsed().as_secs_f64());
        println!("records_after_{phase}={found}");
        print("peak_mib", memory("VmHWM")?);
    }
    store.close().await?;
    print("index_mib", size(&directory.join("index"))?);
    Ok(())
}

async fn pass(directory: &Path) -> BenchResult {
    let store = Store::open(directory, CAPACITY)?;
    let before = memory("VmRSS")?;
    let started = Instant::now();
    let (mut position, mut chunks, mut bytes) = (None, 0, 0);
    loop {
        let step = store.scrub_step(position, 4 << 20).await?;
        chunks += step.chunks;
        bytes += step.bytes;
        position = step.next;
        if position.is_none() {
            break;
        }
    }
    print("pass_s", started.elapsed().as_secs_f64());
    println!("chunks={chunks}");
    print("mib", bytes as f64 / f64::from(1 << 20));
    print("memory_mib", memory("VmHWM")? - before);
    Ok(store.close().await?)
}

fn print(name: &str, figure: f64) {
    println!("{name}={figure:.3}");
}

/// Returns this process's memory in MiB: current for `VmRSS`, peak for `VmHWM`.
fn memory(name: &str) -> BenchResult<f64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib: f64 = line.and_then(|line| line.split_whitespace().next()).ok_or("no such line")?.parse()?;
    Ok(kib / 1024.0)
}

/// Returns the recursive size of a directory in MiB.
fn size(directory: &Path) -> BenchResult<f64> {
    let mut total = 0.0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        total += match entry.metadata()? {
            found if found.is_dir() => size(&entry.path())?,
            found => found.len() as f64 / f64::from(1 << 20),
        };
    }
    Ok(total)
}
