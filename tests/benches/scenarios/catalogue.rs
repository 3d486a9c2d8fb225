//! Benchmarks the speed and memory use of a catalogue with a million entries.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
    time::{Duration, Instant},
};

use libp2p::identity::Keypair;
use p2p_protocol::catalogue::SignedPublication;
use p2p_tests::process::{
    DEFAULT_NETWORK, Daemon, Program, ScratchDir,
    evil::{EvilPeer, Tactic},
    forge::{Chunks, publication},
    membership,
    timing::{cpu_seconds, median},
    utf8,
    wait::check,
    wait_until,
};

use super::NODE;

const MIB: f64 = 1024.0 * 1024.0;
const CATALOGUE_SYNC_TIMEOUT: Duration = Duration::from_secs(300);
/// Content of every publication.
const CONTENT: &[u8; 8] = b"constant";

fn print(name: &str, value: f64) {
    println!("{name}={value:.3}");
}

/// Runs `ls` and returns the seconds to its first line, the seconds to its end, and the line count.
fn time_ls(program: Program, node: &Daemon) -> (f64, f64, usize) {
    let started = Instant::now();
    let mut command = program.command(["--data-dir", utf8(node.data_dir()), "--json", "ls"]);
    let mut child = command.stdout(Stdio::piped()).spawn().expect("spawn");
    let mut lines = BufReader::new(child.stdout.take().expect("piped stdio")).lines();
    lines.next().expect("a first line").expect("read");
    let first = started.elapsed().as_secs_f64();
    let count = 1 + lines.count();
    assert!(child.wait().expect("wait for child").success());
    (first, started.elapsed().as_secs_f64(), count)
}

/// Returns the median seconds to add a small file.
fn time_adds(node: &Daemon, work: &ScratchDir, round: &str) -> f64 {
    let times = (0..9).map(|number| {
        let file = work.join(format!("{round} {number}"));
        fs::write(&file, format!("{round} {number}")).expect("write file");
        let started = Instant::now();
        node.json(["add", utf8(&file)]);
        started.elapsed().as_secs_f64()
    });
    median(times.collect())
}

pub fn million_entries() {
    let count: u64 = std::env::var("ENTRIES").ok().and_then(|count| count.parse().ok()).unwrap_or(1_000_000);
    let program = NODE.for_benchmark();
    let options = || {
        let limit = (2 * count + 100_000).to_string();
        // One copy is wanted, because the pushing peer stores nothing and has left when the adds are timed.
        let options = program.daemon().arguments(["--catalogue-entries", &limit, "--replicas", "1"]);
        options.environment("RUST_LOG", "info,p2p_node_cluster::names::catalogue_sync=debug")
    };
    let work = ScratchDir::new("million");
    let mut first = options().start();
    print("memory_empty_mib", first.resident_memory() as f64 / MIB);
    // All publications reference one existing chunk, so that replication does not affect the measurement.
    fs::write(work.join("content"), CONTENT).expect("write file");
    first.json(["add", utf8(&work.join("content"))]);
    let few = time_adds(&first, &work, "few");
    print("ls_of_few_first_s", time_ls(program, &first).0);
    let evil = EvilPeer::start("main", &[&first], Tactic::Serve, Chunks::new());
    evil.wait_until_known_by(&first, 0);
    let keypair = Keypair::ed25519_from_bytes([7; 32]).expect("32 bytes are a key");
    // Signature checks give a baseline for this machine: a new node does one per entry.
    let (signed, started) = (publication(DEFAULT_NETWORK, &keypair, 0, CONTENT), Instant::now());
    for _ in 0..10_000 {
        SignedPublication::decode(membership(DEFAULT_NETWORK).id(), &signed).expect("valid publication");
    }
    print("a_million_signatures_s", 100.0 * started.elapsed().as_secs_f64());
    let started = Instant::now();
    for part in 0..count.div_ceil(50_000) {
        let numbers = part * 50_000..count.min((part + 1) * 50_000);
        let expected = numbers.end - numbers.start;
        assert_eq!(
            evil.push_publications(
                &first,
                numbers.map(|number| publication(DEFAULT_NETWORK, &keypair, number, CONTENT))
            ),
            expected
        );
    }
    print("pushed_s", started.elapsed().as_secs_f64());
    drop(evil);
    print("memory_mib", first.resident_memory() as f64 / MIB);
    print("memory_peak_mib", first.peak_memory() as f64 / MIB);
    let (line, all, lines) = time_ls(program, &first);
    print("ls_first_line_s", line);
    print("ls_all_s", all);
    println!("ls_lines={lines}");
    print("memory_after_ls_mib", first.resident_memory() as f64 / MIB);
    let many = time_adds(&first, &work, "many");
    print("add_of_few_s", few);
    print("add_of_many_s", many);
    print("add_ratio", many / few);
    let started = Instant::now();
    first.restart();
    print("restart_s", started.elapsed().as_secs_f64());
    print("memory_restarted_mib", first.resident_memory() as f64 / MIB);
    let before = cpu_seconds(&first);
    let started = Instant::now();
    let newcomer = options().bootstrap(&first).start();
    wait_until("the new node has caught up", CATALOGUE_SYNC_TIMEOUT, || {
        check(newcomer.log().contains("caught up"), newcomer.log())
    });
    print("newcomer_s", started.elapsed().as_secs_f64());
    // Both nodes share the cores here. On a LAN each would have its own.
    print("newcomer_cpu_s", cpu_seconds(&newcomer));
    print("server_cpu_s", cpu_seconds(&first) - before);
    print("newcomer_memory_mib", newcomer.resident_memory() as f64 / MIB);
    print("newcomer_memory_peak_mib", newcomer.peak_memory() as f64 / MIB);
    // By now the first node has also loaded all live publications into its reference table, as after every start.
    print("server_memory_mib", first.resident_memory() as f64 / MIB);
    print("server_memory_peak_mib", first.peak_memory() as f64 / MIB);
    let (line, _, lines) = time_ls(program, &newcomer);
    print("newcomer_ls_first_line_s", line);
    assert_eq!(lines as u64, count + 19);
}
