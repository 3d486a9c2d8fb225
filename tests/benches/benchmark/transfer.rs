//! Benchmarks `add` and `get` of one large file and of many small files, relative to the speed of this machine's disk
//! and of a bare TCP or TLS stream.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    process,
};

use p2p_tests::{
    bare_stream::BareStream,
    process::{
        Program, ScratchDir,
        timing::{CpuOwner, cpu_seconds, process_cpu_seconds},
        utf8,
    },
};

use crate::{
    Setup,
    commands::{output, seconds, sync_disk, timed},
    figures::{Figures, MIB, mebibytes},
    input::{compare_and_remove, copy_to_disk, make_file, make_tree, remove, warm},
    network::Network,
    program_at,
};

#[derive(clap::Args)]
pub struct TransferOptions {
    /// Size of the large file in MiB. The run needs eleven times as much disk space
    #[arg(short, long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    size: u64,
    /// Number of small files
    #[arg(short, long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    files: u64,
    /// Another build of p2p-node, whose runs alternate with the program's
    #[arg(long, value_name = "PROGRAM")]
    beside: Option<PathBuf>,
}

const HASH: &str = "BLAKE3, 1 thread";
const COPY: &str = "copy + sync";
const TCP: &str = "TCP stream";
const TLS: &str = "TLS stream";
const THREE_COPIES: &str = "three copies + sync";
const TREE_COPY: &str = "tree: cp -r + sync";
const LOCAL_ADD: &str = "add --local";
const CAT: &str = "cat from one holder";
const GET: &str = "get from one holder";
const GET_FROM_THREE: &str = "get from three holders";
const ADD_ON_FIVE: &str = "add, 3 copies among 5";
const TREE_ADD: &str = "tree: add --local";
const TREE_GET: &str = "tree: get from one holder";

/// The timed rows of the output, each with its baselines. A row is compared with the slowest of its baselines.
const TIMES: [(&str, &[&str]); 13] = [
    (HASH, &[]),
    (COPY, &[]),
    (LOCAL_ADD, &[HASH, COPY]),
    (TCP, &[]),
    (TLS, &[TCP]),
    (CAT, &[TLS]),
    (GET, &[TLS, COPY]),
    (GET_FROM_THREE, &[TLS, COPY]),
    (THREE_COPIES, &[]),
    (ADD_ON_FIVE, &[THREE_COPIES]),
    (TREE_COPY, &[]),
    (TREE_ADD, &[TREE_COPY]),
    (TREE_GET, &[TREE_COPY]),
];
const IDLE: &str = "idle daemon";
/// The rows for which processor time or memory is also reported.
const COSTS: [&str; 8] = [IDLE, LOCAL_ADD, TLS, GET, GET_FROM_THREE, ADD_ON_FIVE, TREE_ADD, TREE_GET];

/// The measurements of one build.
struct Transfers<'a> {
    program: Program,
    work: &'a ScratchDir,
    size_mebibytes: u64,
    times: Figures,
    cpu_per_gibibyte: Figures,
    /// The highest peak memory of any daemon.
    memory: Figures,
}

pub fn run(setup: Setup, options: &TransferOptions) {
    let work = ScratchDir::new("transfer");
    let programs = [Some(setup.program), options.beside.as_deref().map(program_at)].into_iter().flatten();
    let mut all: Vec<_> = programs.map(|program| Transfers::new(program, &work, options.size)).collect();
    make_file(&work.join("file"), options.size * MIB);
    make_tree(&work.join("tree"), options.files);
    for round in 1..=setup.rounds {
        eprintln!("round {round} of {}", setup.rounds);
        for part in [Transfers::one_holder, Transfers::three_holders, Transfers::five_peers, Transfers::small_files] {
            // The order of the builds alternates, because a disk slows down under sustained writes.
            match round % 2 {
                1 => all.iter_mut().for_each(part),
                _ => all.iter_mut().rev().for_each(part),
            }
        }
    }
    println!("{} MiB in one file, {} small files; medians of {} (min–max)", options.size, options.files, setup.rounds);
    print_times(&all[0].times, all.get(1).map(|beside| &beside.times));
    println!("\n{:<28} {:<24} peak memory, MiB", "", "CPU, s/GiB");
    for name in COSTS {
        println!("{name:<28} {:<24} {}", all[0].cpu_per_gibibyte.spread(name), all[0].memory.spread(name));
    }
}

fn print_times(times: &Figures, beside: Option<&Figures>) {
    let heading = if beside.is_some() { "the other program, s" } else { "" };
    println!("\n{:<28} {:<24} {:<30} {heading}", "", "time, s", "against its baseline");
    for (name, baselines) in TIMES {
        let slowest = baselines.iter().max_by(|a, b| times.median(a).total_cmp(&times.median(b)));
        let ratio = slowest.map(|baseline| format!("{:.2} x {baseline}", times.median(name) / times.median(baseline)));
        let other = beside.map(|other| {
            format!("{:<24} this / other = {:.2}", other.spread(name), times.median(name) / other.median(name))
        });
        println!(
            "{name:<28} {:<24} {:<30} {}",
            times.spread(name),
            ratio.unwrap_or_default(),
            other.unwrap_or_default()
        );
    }
}

impl<'a> Transfers<'a> {
    fn new(program: Program, work: &'a ScratchDir, size_mebibytes: u64) -> Self {
        let [times, cpu_per_gibibyte, memory] = Default::default();
        Self { program, work, size_mebibytes, times, cpu_per_gibibyte, memory }
    }

    /// Records the seconds that `work` returns, and the increase of the processor time `cpu` during the work.
    fn measure(&mut self, name: &str, cpu: impl Fn() -> f64, work: impl FnOnce() -> f64) {
        let before = cpu();
        self.times.record(name, work());
        self.cpu_per_gibibyte.record(name, (cpu() - before) * 1024.0 / self.size_mebibytes as f64);
    }

    fn one_holder(&mut self) {
        let file = self.work.join("file");
        let copy = self.work.join("copy");
        self.times.record(HASH, hash_seconds(&file));
        warm(&file);
        self.times.record(COPY, seconds(|| copy_to_disk(&file, &copy)));
        remove(&copy);

        let network = Network::found(self.program, 1);
        self.memory.record(IDLE, mebibytes(network[0].resident_memory()));
        warm(&file);
        let mut root = String::new();
        let add = || seconds(|| root = output(network[0].command(["add", "--local", utf8(&file)])));
        self.measure(LOCAL_ADD, || network.cpu_seconds(), add);
        self.memory.record(LOCAL_ADD, network.peak_mebibytes());

        let size = self.size_mebibytes;
        self.times.record(TCP, BareStream::Tcp.time(size, |port| port));
        let own_cpu = || process_cpu_seconds(process::id(), CpuOwner::Process);
        self.measure(TLS, own_cpu, || BareStream::Tls.time(size, |port| port));
        self.times.record(CAT, timed(network.start_reader().command(["cat", &root])));
        self.get(GET, &network, &root);
    }

    fn three_holders(&mut self) {
        let network = Network::found(self.program, 3);
        let root = output(network[0].command(["add", utf8(&self.work.join("file"))]));
        self.get(GET_FROM_THREE, &network, &root);
    }

    fn get(&mut self, name: &str, network: &Network, root: &str) {
        let file = self.work.join("file");
        let copy = self.work.join("copy");
        let reader = network.start_reader();
        warm(&file);
        let get = || timed(reader.command(["get", root, "-o", utf8(&copy)]));
        self.measure(name, || network.cpu_seconds() + cpu_seconds(&reader), get);
        self.memory.record(name, network.peak_mebibytes().max(mebibytes(reader.peak_memory())));
        compare_and_remove(&file, &copy);
    }

    /// Measures an add on five machines. The baseline runs both before and after the add, because a disk slows down
    /// under sustained writes. The baseline's files are kept until the end, because freeing their memory would affect
    /// the next measurement.
    fn five_peers(&mut self) {
        let file = self.work.join("file");
        let copies = ScratchDir::new("copies");
        let copy_thrice = |prefix: &str| {
            seconds(|| (0..3).for_each(|number| copy_to_disk(&file, &copies.join(format!("{prefix}-{number}")))))
        };
        let network = Network::found(self.program, 5);
        sync_disk();
        let before = copy_thrice("before");
        self.measure(ADD_ON_FIVE, || network.cpu_seconds(), || timed(network[0].command(["add", utf8(&file)])));
        self.memory.record(ADD_ON_FIVE, network.peak_mebibytes());
        self.times.record(THREE_COPIES, (before + copy_thrice("after")) / 2.0);
    }

    fn small_files(&mut self) {
        let tree = self.work.join("tree");
        let copy = self.work.join("copy");
        sync_disk();
        self.times.record(TREE_COPY, seconds(|| copy_to_disk(&tree, &copy)));
        remove(&copy);
        let network = Network::found(self.program, 1);
        sync_disk();
        let mut root = String::new();
        self.times.record(TREE_ADD, seconds(|| root = output(network[0].command(["add", "--local", utf8(&tree)]))));
        self.memory.record(TREE_ADD, network.peak_mebibytes());
        let reader = network.start_reader();
        self.times.record(TREE_GET, timed(reader.command(["get", &root, "-o", utf8(&copy)])));
        self.memory.record(TREE_GET, mebibytes(reader.peak_memory()));
        compare_and_remove(&tree, &copy);
    }
}

/// Returns the seconds that it takes to hash a file in chunks of 1 MiB, excluding the time to read it.
fn hash_seconds(path: &Path) -> f64 {
    let mut file = File::open(path).expect("the input exists");
    let mut piece = vec![0; MIB as usize];
    let mut total = 0.0;
    while let length @ 1.. = file.read(&mut piece).expect("the input is readable") {
        total += seconds(|| std::hint::black_box(blake3::hash(&piece[..length])));
    }
    total
}
