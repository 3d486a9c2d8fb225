//! Catalogues that are full, flooded or large, with real processes.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
    time::{Duration, Instant},
};

use bytes::Bytes;
use libp2p::identity::Keypair;
use p2p_protocol::{
    catalogue::SignedPublication,
    wire::{
        session::SessionFrame as _,
        sync::{CatchUpFrame, try_pack},
        version::Hello,
    },
};
use p2p_tests::process::{
    Cluster, DEFAULT_NETWORK, Daemon, Program, ScratchDir, TIMEOUT,
    evil::{EvilPeer, Tactic},
    forge::{Chunks, publication},
    membership, text,
    timing::{cpu_seconds, median},
    utf8,
    wait::{check, poll_until},
    wait_until,
};

use super::NODE;

/// Longer than any flood takes on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(300);

/// Pushes publications to a daemon over the catch-up protocol and returns how many it accepted.
fn push(evil: &EvilPeer, to: &Daemon, publications: impl IntoIterator<Item = Bytes>) -> u64 {
    let mut requests = CatchUpFrame::Greeting(Hello { version: 1, features: 0 }).encode(0);
    let (mut entries, mut packed, mut request) = (Vec::new(), 0, 0);
    let mut frame = |entries: &mut Vec<Bytes>| {
        request += 1;
        requests.extend(CatchUpFrame::Push(std::mem::take(entries)).encode(request));
    };
    for publication in publications {
        if !try_pack(&mut packed, publication.len()) {
            frame(&mut entries);
            packed = 0;
            assert!(try_pack(&mut packed, publication.len()), "one publication must fit in a frame");
        }
        entries.push(publication);
    }
    frame(&mut entries);
    // The response is the stream's accept byte, the greeting, and one count per frame.
    const PREFIX_BYTES: usize = 1 + 18;
    let responses = evil.exchange(to, "catalogue", requests, PREFIX_BYTES + 11 * request as usize, LONG_TIMEOUT);
    let kept = responses.get(PREFIX_BYTES..).unwrap_or_default().chunks_exact(11);
    let taken = |frame: &[u8]| match CatchUpFrame::decode(frame[0], Bytes::copy_from_slice(&frame[9..])) {
        Ok(CatchUpFrame::Taken(count)) => u64::from(count),
        other => panic!("expected a count of accepted entries, got {other:?}"),
    };
    kept.map(taken).sum()
}

fn history(node: &Daemon, name: &str) -> usize {
    node.json_lines(["history", name]).len()
}

#[test]
fn flood_of_new_publishers_does_not_evict_known_publishers() {
    const FLOOD: u64 = 65_700;
    let cluster = Cluster::start(NODE, 3);
    let work = ScratchDir::new("flood");
    let file = work.join("file");
    // Each node publishes several versions, because the unknown publisher with the most is evicted first.
    let publish = |content: &str| {
        for (index, node) in cluster.nodes.iter().enumerate() {
            fs::write(&file, format!("{content} {index}")).expect("write file");
            node.json(["add", utf8(&file), "--name", &format!("of {index}")]);
        }
    };
    let wait_for_versions = |versions: usize| {
        for node in &cluster.nodes {
            for index in 0..cluster.nodes.len() {
                wait_until("the honest nodes' versions are listed", TIMEOUT, || {
                    let found = history(node, &format!("of {index}"));
                    check(found == versions, format!("{found} of {versions} versions of {index}"))
                });
            }
        }
    };
    publish("one");
    publish("two");
    wait_for_versions(2);

    let evil = EvilPeer::start("main", &[&cluster[0]], Tactic::Serve, Chunks::new());
    evil.wait_until_known_by(&cluster[0], 2);
    let keys = (0..FLOOD).map(|number| {
        let mut seed = [7; 32];
        seed[..8].copy_from_slice(&number.to_be_bytes());
        publication(
            DEFAULT_NETWORK,
            &Keypair::ed25519_from_bytes(seed).expect("32 bytes are a key"),
            number,
            &number.to_be_bytes(),
        )
    });
    let kept = push(&evil, &cluster[0], keys);
    assert!(kept > 60_000, "only {kept} publications of the flood were accepted");
    // Honest nodes forward the flood until every catalogue is full.
    for node in &cluster.nodes {
        // Each poll lists the whole catalogue, which competes with the flood for CPU.
        poll_until("the flood is everywhere", LONG_TIMEOUT, Duration::from_secs(10), || {
            let lines = node.json_lines(["ls"]).len();
            check(lines > 60_000, format!("{lines} entries"))
        });
    }
    wait_for_versions(2);
    publish("three");
    wait_for_versions(3);
    // The content is still readable.
    let content = cluster[2].run(["cat", "of 0"]).ok().text();
    assert_eq!(content, "three 0");
}

#[test]
fn add_over_the_publisher_quota_is_refused_up_front() {
    let node = NODE.daemon().arguments(["--catalogue-entries", "16"]).start();
    let work = ScratchDir::new("share");
    let add = |name: &str, more: &[&str]| {
        let file = work.join(name);
        fs::write(&file, name).expect("write file");
        node.run_json(["add", utf8(&file)].into_iter().chain(more.iter().copied()))
    };
    for number in 0..8 {
        add(&format!("file {number}"), &[]).ok();
    }
    let chunks = node.json(["status"])["chunks"].clone();
    for more in [&[][..], &["--name", "site"]] {
        let message = add("one more", more).failure(6, "refused");
        assert!(message.contains("8 versions") && message.contains("p2p-node rm"), "{message}");
    }
    assert_eq!(node.json(["status"])["chunks"], chunks, "the refused add stored chunks");
    assert_eq!(node.json_lines(["ls"]).len(), 8, "an entry was evicted");
    // A removal frees no slot, because it is itself a version.
    let listed = node.json_lines(["ls"]);
    assert!(listed.is_sorted_by_key(|line| text(&line["name"])));
    node.run(["rm", &text(&listed[0]["cid"])]).ok();
    add("one more", &[]).failure(6, "refused");
    let message =
        NODE.daemon().arguments(["--catalogue-entries", "3"]).try_start().expect_err("the limit is too low").1;
    assert!(message.contains("--catalogue-entries") && message.contains("16"), "{message}");
}

#[test]
fn full_catalogue_is_reported_in_status_and_log() {
    let small = NODE.daemon().arguments(["--catalogue-entries", "16"]).start();
    let other = NODE.daemon().bootstrap(&small).start();
    let work = ScratchDir::new("no-room");
    let listed = |count: usize| {
        wait_until("the small catalogue has the expected entries", LONG_TIMEOUT, || {
            let listed = small.json_lines(["ls"]).len();
            check(listed == count, format!("{listed} entries"))
        });
    };
    for number in 0..9 {
        if number == 8 {
            listed(8);
            assert!(small.json(["status"])["catalogue_full"].is_null());
            assert!(!small.run(["status"]).ok().text().contains("Catalogue"));
        }
        let file = work.join(format!("file {number}"));
        fs::write(&file, format!("file {number}")).expect("write file");
        // The small node does not confirm the last add.
        other.run_json(["add", utf8(&file)]);
    }
    wait_until("status reports a full catalogue", LONG_TIMEOUT, || {
        let status = small.json(["status"]);
        check(status["catalogue_full"] == true, format!("{status}"))
    });
    listed(8);
    assert!(small.run(["status"]).ok().text().contains("Catalogue   full: some of what others publish"));
    assert!(small.log().contains("the catalogue is full"), "{}", small.log());
    assert!(other.json(["status"])["catalogue_full"].is_null());
}

/// Content of every publication in [`bench_million_entries`].
const CONTENT: &[u8; 8] = b"constant";

/// Returns a memory field of the daemon's `/proc` status, in MiB.
fn memory(node: &Daemon, name: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("read");
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect("a memory field");
    let kib: f64 = line.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a number");
    kib / 1024.0
}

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

/// Run manually: `P2P_NODE=$PWD/target/release/p2p-node ENTRIES=1000000 cargo test -p p2p-tests --test daemons million
/// -- --ignored --nocapture`.
#[test]
#[ignore = "benchmark; takes several minutes"]
fn bench_million_entries() {
    let count: u64 = std::env::var("ENTRIES").ok().and_then(|count| count.parse().ok()).unwrap_or(1_000_000);
    let program = NODE.for_benchmark();
    let options = || {
        let limit = (2 * count + 100_000).to_string();
        // One copy is wanted, because the pushing peer stores nothing and has left when the adds are timed.
        let options = program.daemon().arguments(["--catalogue-entries", &limit, "--replicas", "1"]);
        options.environment("RUST_LOG", "info,p2p_node_service::catch_up=debug")
    };
    let work = ScratchDir::new("million");
    let mut first = options().start();
    print("memory_empty_mib", memory(&first, "VmRSS"));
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
            push(&evil, &first, numbers.map(|number| publication(DEFAULT_NETWORK, &keypair, number, CONTENT))),
            expected
        );
    }
    print("pushed_s", started.elapsed().as_secs_f64());
    drop(evil);
    print("memory_mib", memory(&first, "VmRSS"));
    print("memory_peak_mib", memory(&first, "VmHWM"));
    let (line, all, lines) = time_ls(program, &first);
    print("ls_first_line_s", line);
    print("ls_all_s", all);
    println!("ls_lines={lines}");
    print("memory_after_ls_mib", memory(&first, "VmRSS"));
    let many = time_adds(&first, &work, "many");
    print("add_of_few_s", few);
    print("add_of_many_s", many);
    print("add_ratio", many / few);
    let started = Instant::now();
    first.restart();
    print("restart_s", started.elapsed().as_secs_f64());
    print("memory_restarted_mib", memory(&first, "VmRSS"));
    let before = cpu_seconds(&first);
    let started = Instant::now();
    let newcomer = options().bootstrap(&first).start();
    wait_until("the new node has caught up", LONG_TIMEOUT, || {
        check(newcomer.log().contains("caught up"), newcomer.log())
    });
    print("newcomer_s", started.elapsed().as_secs_f64());
    // Both nodes share the cores here. On a LAN each would have its own.
    print("newcomer_cpu_s", cpu_seconds(&newcomer));
    print("server_cpu_s", cpu_seconds(&first) - before);
    print("newcomer_memory_mib", memory(&newcomer, "VmRSS"));
    print("newcomer_memory_peak_mib", memory(&newcomer, "VmHWM"));
    // By now the first node has also loaded all live publications into its reference table, as after every start.
    print("server_memory_mib", memory(&first, "VmRSS"));
    print("server_memory_peak_mib", memory(&first, "VmHWM"));
    let (line, _, lines) = time_ls(program, &newcomer);
    print("newcomer_ls_first_line_s", line);
    assert_eq!(lines as u64, count + 19);
}
