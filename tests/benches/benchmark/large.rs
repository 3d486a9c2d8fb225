//! Benchmarks large two-way folders on three machines: memory use, the cost of a restart, and the duration of a first
//! sync.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use p2p_tests::process::{Daemon, Program, ScratchDir, timing::cpu_seconds, utf8};

use crate::{
    Setup,
    commands::{command, require, seconds, sync_disk, timed},
    engine::{make_small_files, save, sync, wait_for_save},
    figures::{Figures, mebibytes, row, row_with_goal},
    input::{make_file, remove},
    network::Network,
    program_at,
    real::{MACHINES, assert_equal, copy_to_first, first_sync},
    refuse,
};

#[derive(clap::Args)]
pub struct LargeOptions {
    /// The tree for `tree`, by its whole path, such as Debian's unpacked linux-source. It is only read
    #[arg(long)]
    tree: Option<PathBuf>,
    /// Another build of p2p-node to compare with
    #[arg(long, value_name = "PROGRAM")]
    beside: Option<PathBuf>,
    /// A file system in memory for the generated files and their data directories. The full sizes need 13 GB
    #[arg(long, default_value = "/dev/shm")]
    tmpfs: PathBuf,
    /// Makes the generated trees that many times smaller
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    divisor: u64,
    #[arg(value_enum, default_values = ["linear", "tree", "million"])]
    parts: Vec<LargePart>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum LargePart {
    /// First sendings of 300,000 small files (the other build makes one), beside those of 30,000
    Linear,
    /// One first sync of the tree to two more folders, beside rsync; then the memory at rest
    Tree,
    /// A million small files in two folders: the memory at rest, and the processor time of each build's restart
    Million,
}

/// The idle time to wait for before memory is measured. A store indexes and compacts for minutes after a first sync,
/// and keeps its caches for another minute.
pub const REST: Duration = Duration::from_secs(70);
/// An idle time that is longer than any pause in the store's indexing and compaction.
pub const LULL: Duration = Duration::from_secs(15);

/// The time limit for the daemons to become idle: several times what indexing and compaction take for a million files.
const MAX_UNREST: Duration = Duration::from_secs(3600);

/// A build of the program, with its label in the output.
type NamedBuild = (Program, &'static str);

pub fn run(setup: Setup, options: &LargeOptions) {
    if options.parts.contains(&LargePart::Tree) && options.tree.is_none() {
        refuse("the part `tree` needs --tree");
    }
    let beside = options.beside.as_deref().map(|path| (program_at(path), "the other build"));
    let builds = Vec::from_iter(beside.into_iter().chain([(setup.program, "this build")]));
    for part in &options.parts {
        let work = tempfile::tempdir_in(&options.tmpfs).unwrap_or_else(|error| refuse(error));
        match part {
            LargePart::Linear => linear(&builds, 30_000 / options.divisor, setup.rounds, work.path()),
            LargePart::Tree => options.tree.iter().for_each(|path| tree(&builds, path)),
            LargePart::Million => million(&builds, 1_000_000 / options.divisor, work.path()),
        }
    }
}

/// Waits for a `period` in which each machine uses under one percent of a core.
pub fn rest(networks: &[&Network], period: Duration) {
    let used = || networks.iter().map(|network| network.cpu_seconds()).sum::<f64>();
    let allowed = period.as_secs_f64() * (networks.len() * MACHINES) as f64 / 100.0;
    let began = Instant::now();
    loop {
        assert!(began.elapsed() < MAX_UNREST, "the daemons do not come to rest");
        let before = used();
        std::thread::sleep(period);
        if used() - before <= allowed {
            return;
        }
    }
}

fn report_memory(network: &Network, build: &str, goal: &str) {
    let each = |of: fn(&Daemon) -> u64| {
        Vec::from_iter(network.nodes.iter().map(|node| format!("{:.0}", mebibytes(of(node))))).join(", ")
    };
    row_with_goal(&format!("  {build}: MiB of each machine at rest"), each(Daemon::resident_memory), goal);
    row("    at the peak", each(Daemon::peak_memory));
}

fn compare(name: &str, figures: &[f64], goal: &str) {
    if let [other, this] = figures {
        row_with_goal(&format!("  {name}: this build / the other"), format!("{:.2}", this / other), goal);
    }
}

fn linear(builds: &[NamedBuild], files: u64, rounds: usize, work: &Path) {
    println!("first sending of {} files / of {files} (median of {rounds})", 10 * files);
    make_small_files(&work.join("small"), files);
    make_small_files(&work.join("large"), 10 * files);
    let mut figures: Vec<_> = builds.iter().map(|_| Figures::default()).collect();
    for round in 0..rounds {
        for (number, ((program, _), figures)) in builds.iter().zip(&mut figures).enumerate() {
            // The speed of a shared host drifts within minutes, so the small folder is synced both before and after the
            // large folder.
            let has_large = round == 0 || number + 1 == builds.len();
            for size in ["small", "large", "small"].into_iter().filter(|size| has_large || *size == "small") {
                let network = Network::found_in(*program, MACHINES, &work.join("data"));
                figures.record(size, seconds(|| sync(&network[0], &work.join(size))));
                figures.record(&format!("{size} work"), network.cpu_seconds());
                drop(network);
                remove(&work.join("data"));
                remove(&work.join(size).join(".p2p-sync"));
            }
        }
    }
    for ((_, build), figures) in builds.iter().zip(&figures) {
        row_with_goal(&format!("  {build}"), figures.ratio("large", "small"), "15");
        row("    processor time of all machines", figures.ratio("large work", "small work"));
    }
    compare("the smaller one", &Vec::from_iter(figures.iter().map(|of| of.median("small"))), "1");
}

fn tree(builds: &[NamedBuild], tree: &Path) {
    require(&["rsync"]);
    println!("first sync of the tree / two rsync -a");
    // No files are removed until the end, because for minutes after a deletion ext4 can take far longer to find a free
    // inode.
    let scratch = ScratchDir::new("large");
    let mut networks = Vec::new();
    let mut times = Vec::new();
    for (program, build) in builds {
        let work = scratch.join(build);
        fs::create_dir(&work).expect("a writable directory");
        let folders = copy_to_first(tree, &work);
        let rsync = |copy| timed(command("rsync", ["-a", utf8(&folders[0]), utf8(&work.join(copy))]));
        let baseline = rsync("one") + rsync("two");
        let network = Network::found(*program, MACHINES);
        let time = first_sync(&network, &folders);
        row(&format!("  {build}, s"), format!("{time:.1} / {baseline:.1} = {:.2}", time / baseline));
        row("    processor time of all machines, s", format!("{:.1}", network.cpu_seconds()));
        assert_equal(&folders);
        // These daemons must be idle before the next build is measured. The longer wait for `REST` is shared by all
        // builds.
        rest(&[&network], LULL);
        networks.push(network);
        times.push(time);
        sync_disk();
    }
    compare("the first sync", &times, "1");
    rest(&Vec::from_iter(&networks), REST);
    builds.iter().zip(&networks).for_each(|((_, build), network)| report_memory(network, build, "100"));
}

/// Measures a very large folder. Only the current build runs the first sync, which takes longest. Each build is then
/// restarted on the resulting data directory.
fn million(builds: &[NamedBuild], files: u64, work: &Path) {
    println!("{files} files on the first two machines");
    let folders = ["desk", "laptop"].map(|machine| work.join(machine).join("docs"));
    make_small_files(&folders[0], files);
    let (program, build) = builds.last().expect("this build is always measured");
    let mut network = Network::found_in(*program, MACHINES, &work.join("data"));
    let first = seconds(|| (0..2).for_each(|side| sync(&network[side], &folders[side])));
    row("  first sync; processor time, s", format!("{first:.0}; {:.0}", network.cpu_seconds()));
    for side in 0..2 {
        save(&folders, side);
    }
    rest(&[&network], REST);
    report_memory(&network, build, "200");
    row("    then a save is on the other disk, s", format!("{:.2}", save(&folders, 1)));

    let mut restarts = Vec::new();
    // The other build runs last, because it may not maintain all the files that the current build keeps in the data
    // directory.
    for (program, build) in builds.iter().rev() {
        rest(&[&network], LULL);
        let desk = &mut network.nodes[0];
        desk.keep_addresses();
        desk.terminate();
        make_file(&folders[0].join("note"), 1000);
        desk.restart_with_program(*program);
        wait_for_save(&folders);
        let until_saved = cpu_seconds(desk);
        row(&format!("  {build}: processor s from a restart to the first save"), format!("{until_saved:.1}"));
        restarts.insert(0, until_saved);
    }
    compare("to the first save", &restarts, "0.5");
}
