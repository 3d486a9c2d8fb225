//! Benchmarks the same disk-to-disk transfers with p2p-node and other programs. The time of a get includes syncing its
//! files to disk.

use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    thread,
    time::Duration,
};

use p2p_tests::process::{
    Program, ScratchDir, TIMEOUT,
    timing::{CpuOwner, process_cpu_seconds},
    utf8,
    wait::check,
    wait_until,
};

use crate::{
    Setup,
    commands::{Server, command, is_installed, output, peak_memory, seconds, sync_disk},
    figures::{Figures, MIB, mebibytes},
    input::{compare_and_remove, make_file, make_tree, warm},
    network::Network,
};

#[derive(clap::Args)]
pub struct CompareOptions {
    /// Size of the large file in MiB
    #[arg(short, long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    size: u64,
    /// Number of small files
    #[arg(short, long, default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..))]
    files: u64,
}

/// An input that a program is ready to send.
struct Offer {
    /// The seconds that it took to make the input available, or `None` for rsync, which serves files in place.
    add_seconds: Option<f64>,
    get: Command,
    /// Where `get` writes.
    copy: PathBuf,
    /// The daemons that take part in the get.
    pids: Vec<u32>,
    /// Dropping this value stops the daemons.
    _daemons: Box<dyn std::any::Any>,
}

/// A function that makes `input` available for download. The program keeps all its files in the directory `work`.
type Offering = fn(program: Program, input: &Path, work: &ScratchDir) -> Offer;

struct Tool {
    version: String,
    offer: Offering,
    figures: Figures,
}

pub fn run(setup: Setup, options: &CompareOptions) {
    let mut tools = installed_tools(setup.program);
    let inputs = ScratchDir::new("inputs");
    make_file(&inputs.join("file"), options.size * MIB);
    make_tree(&inputs.join("tree"), options.files);
    for round in 1..=setup.rounds {
        for kind in ["file", "tree"] {
            for tool in &mut tools {
                eprintln!("round {round} of {}: {}, {kind}", setup.rounds, tool.version);
                measure(setup.program, tool, &inputs.join(kind), kind);
            }
        }
    }
    println!(
        "{} MiB in one file, {} small files; medians of {} (min–max)\n",
        options.size, options.files, setup.rounds
    );
    println!(
        "| | add, s | get, s | get CPU, s | get memory, MiB | small files: add, s | get, s | p2p-node's get / this |"
    );
    println!("{}|", "| --- ".repeat(8));
    for Tool { version, figures, .. } in &tools {
        let cells = ["add file", "get file", "cpu file", "memory file", "add tree", "get tree"];
        let cells = cells.map(|name| figures.spread(name)).join(" | ");
        println!("| {version} | {cells} | {:.2} |", tools[0].figures.median("get file") / figures.median("get file"));
    }
}

fn installed_tools(program: Program) -> Vec<Tool> {
    let mut offerings: Vec<(&str, Offering)> = vec![(program.0, offer_p2p_node)];
    for other in [("rsync", offer_rsync as Offering), ("sendme", offer_sendme), ("ipfs", offer_kubo)] {
        match is_installed(other.0) {
            true => offerings.push(other),
            false => eprintln!("{} is not installed, and is left out", other.0),
        }
    }
    let tool = |(program, offer)| {
        let printed = output(command(program, ["--version"]));
        let words: Vec<_> = printed.split_whitespace().filter(|word| *word != "version").take(2).collect();
        Tool { version: words.join(" "), offer, figures: Figures::default() }
    };
    offerings.into_iter().map(tool).collect()
}

fn measure(program: Program, tool: &mut Tool, input: &Path, kind: &str) {
    let work = ScratchDir::new("compare");
    warm(input);
    let offer = (tool.offer)(program, input, &work);
    let mut record = |name: &str, value: f64| tool.figures.record(&format!("{name} {kind}"), value);
    offer.add_seconds.into_iter().for_each(|seconds| record("add", seconds));
    sync_disk();
    let cpu = || {
        let daemons = offer.pids.iter().flat_map(|pid| [(*pid, CpuOwner::Process), (*pid, CpuOwner::Children)]);
        let all = daemons.chain([(process::id(), CpuOwner::Children)]);
        all.map(|(pid, owner)| process_cpu_seconds(pid, owner)).sum::<f64>()
    };
    let cpu_before = cpu();
    let (get_seconds, client_bytes) = time_with_peak_memory(offer.get);
    record("get", get_seconds + seconds(sync_disk));
    record("cpu", cpu() - cpu_before);
    record("memory", mebibytes(client_bytes + offer.pids.iter().filter_map(|pid| peak_memory(*pid)).sum::<u64>()));
    compare_and_remove(input, &offer.copy);
}

/// Runs a command that must succeed. Returns its duration in seconds, and its peak memory in bytes as last sampled
/// before it exited.
fn time_with_peak_memory(mut command: Command) -> (f64, u64) {
    let began = std::time::Instant::now();
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it is installed");
    let pid = child.id();
    let watching = thread::spawn(move || {
        let samples = std::iter::from_fn(|| peak_memory(pid)).inspect(|_| thread::sleep(Duration::from_millis(50)));
        samples.max().unwrap_or_default()
    });
    let ended = child.wait_with_output().expect("it can be awaited");
    let seconds = began.elapsed().as_secs_f64();
    assert!(ended.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&ended.stderr));
    (seconds, watching.join().expect("it does not panic"))
}

fn offer_p2p_node(program: Program, input: &Path, work: &ScratchDir) -> Offer {
    let network = Network::found(program, 1);
    let reader = network.start_reader();
    let mut root = String::new();
    let add_seconds = seconds(|| root = output(network[0].command(["add", "--replicas", "1", utf8(input)])));
    let copy = work.join("copy");
    Offer {
        add_seconds: Some(add_seconds),
        get: reader.command(["get", &root, "-o", utf8(&copy)]),
        copy,
        pids: vec![network[0].pid(), reader.pid()],
        _daemons: Box::new((network, reader)),
    }
}

/// Serves `input` with an rsync daemon, which uses neither a cipher nor a checksum.
fn offer_rsync(_: Program, input: &Path, work: &ScratchDir) -> Offer {
    // rsync cannot choose a port itself.
    let port = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port").port();
    // An rsync daemon started by root would read as `nobody`, which cannot access the files. Other users cannot change
    // their groups, so for them the `uid` and `gid` settings would make every request fail.
    let account = if rustix::process::getuid().is_root() { "uid = 0\ngid = 0\n" } else { "" };
    let served = input.parent().expect("a folder").display();
    let settings = work.join("rsyncd.conf");
    fs::write(&settings, format!("use chroot = no\n{account}[all]\npath = {served}\n")).expect("write");
    let mut daemon = command("rsync", ["--daemon", "--no-detach", "--address=127.0.0.1", &format!("--port={port}")]);
    daemon.arg("--config").arg(settings).arg("--log-file").arg(work.join("rsyncd.log"));
    let server = Server::start(daemon, &work.join("log"));
    let url = format!("rsync://127.0.0.1:{port}/all/");
    wait_until("rsync listens", TIMEOUT, || {
        check(command("rsync", [&url]).output().is_ok_and(|listing| listing.status.success()), "not yet")
    });
    let name = input.file_name().expect("a name").to_string_lossy();
    let source = format!("{url}{name}");
    Offer {
        add_seconds: None,
        get: command("rsync", ["-a", "--whole-file", "--checksum-choice=none", &source, utf8(work.path())]),
        copy: work.join(&*name),
        pids: vec![server.pid()],
        _daemons: Box::new(server),
    }
}

/// Serves `input` with sendme, which keeps its data in the working directory and downloads a file there under its
/// original name.
fn offer_sendme(_: Program, input: &Path, work: &ScratchDir) -> Offer {
    let sendme = |side: &str, arguments: &[&str]| {
        fs::create_dir(work.join(side)).expect("a writable directory");
        let mut sendme = command("sendme", [side, "--relay", "disabled", "--magic-ipv4-addr", "127.0.0.1:0"]);
        sendme.args(arguments).current_dir(work.join(side));
        sendme
    };
    let mut server = Server::start(sendme("send", &["--ticket-type", "addresses", utf8(input)]), &work.join("log"));
    let mut ticket = String::new();
    let add_seconds = seconds(|| ticket = server.wait_for(|line| Some(line.split_once("sendme receive ")?.1.into())));
    Offer {
        add_seconds: Some(add_seconds),
        get: sendme("receive", &[ticket.trim()]),
        copy: work.join("receive").join(input.file_name().expect("a name")),
        pids: vec![server.pid()],
        _daemons: Box::new(server),
    }
}

/// Serves `input` with Kubo. Its `test` profile listens only on the loopback interface and has no bootstrap peers.
fn offer_kubo(_: Program, input: &Path, work: &ScratchDir) -> Offer {
    let ipfs = |side: &str, arguments: &[&str]| {
        let mut ipfs = command("ipfs", arguments);
        ipfs.env("IPFS_PATH", work.join(side)).env("IPFS_TELEMETRY", "off");
        ipfs
    };
    let servers = ["holder", "reader"].map(|side| {
        output(ipfs(side, &["init", "--profile", "test"]));
        let mut server = Server::start(ipfs(side, &["daemon"]), &work.join(format!("{side}.log")));
        server.wait_for(|line| line.contains("Daemon is ready").then(String::new));
        server
    });
    let addresses = output(ipfs("holder", &["id", "-f", "<addrs>"]));
    output(ipfs("reader", &["swarm", "connect", addresses.lines().next().expect("an address")]));
    let add = ipfs("holder", &["add", "-Q", "-r", "--raw-leaves", "--chunker", "size-1048576", utf8(input)]);
    let mut root = String::new();
    let add_seconds = seconds(|| root = output(add));
    let copy = work.join("copy");
    Offer {
        add_seconds: Some(add_seconds),
        get: ipfs("reader", &["get", "-o", utf8(&copy), &root]),
        copy,
        pids: servers.iter().map(Server::pid).collect(),
        _daemons: Box::new(servers),
    }
}
