//! Benchmarks adding a tree that is already stored, on five machines with three copies. Traffic is measured as the
//! bytes that the daemons write to their TCP connections.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    path::PathBuf,
    process::Command,
    time::Duration,
};

use p2p_tests::process::{Daemon, DaemonOptions, ScratchDir, timing::median, utf8};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    Setup,
    commands::{command, is_installed, output, require, sync_disk, timed},
    figures::{Figures, mebibytes, row, row_with_goal},
    input::{compare_and_remove, make_file, make_files, nested_folder},
    network::{Network, ThreadTimes},
};

#[derive(clap::Args)]
pub struct AgainOptions {
    /// Makes every tree that many times smaller. The full sizes need 15 GB of disk space
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    divisor: u64,
    #[arg(value_enum, default_values_t = [AgainPart::Tree, AgainPart::Million, AgainPart::Versions])]
    parts: Vec<AgainPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum AgainPart {
    /// 20,000 files, 1.65 GB: nothing changed, one small file changed, and a get onto the last one
    Tree,
    /// A million small files: nothing changed, the other machines' work for one change, find, and add --into
    Million,
    /// A hundred versions of 100,000 small files, with ten files changed in each
    Versions,
}

/// The number and sizes of the files in a generated tree.
struct TreeShape {
    folders: u64,
    small_per_folder: u64,
    small_bytes: u64,
    large_per_folder: u64,
}

const MACHINES: usize = 5;
const LARGE_BYTES: u64 = 396_000;
/// The number of versions that a name keeps by default. Once it has that many, each add also drops the oldest version.
const KEPT_VERSIONS: usize = 10;
const SECONDS: &str = "seconds";
const KILOBYTES: &str = "kilobytes";
const BASELINE: &str = "baseline";

pub fn run(setup: Setup, options: &AgainOptions) {
    require(&["ss"]);
    for part in &options.parts {
        let daemon = setup.program.daemon();
        let start = |daemon, folders: u64, small_per_folder, small_bytes, large_per_folder| {
            let shape =
                TreeShape { folders: folders / options.divisor, small_per_folder, small_bytes, large_per_folder };
            AddedTree::new(daemon, shape, setup.rounds)
        };
        let slowest_add = match part {
            AgainPart::Tree => start(daemon, 200, 80, 4096, 20).beside_backups(),
            AgainPart::Million => start(daemon, 10_000, 100, 100, 0).million(),
            // The chunks of a dropped version are deleted only after the grace period, so the period is shortened to
            // expire during the run.
            AgainPart::Versions => start(daemon.arguments(["--gc-grace", "20s"]), 1000, 100, 1000, 0).versions(),
        };
        row("slowest add after the first", format!("{slowest_add:.3} s"));
    }
}

/// A tree that the first machine has added under the name `tree`.
struct AddedTree {
    network: Network,
    work: ScratchDir,
    shape: TreeShape,
    rounds: usize,
    rng: StdRng,
    /// The duration of the slowest add, in seconds. A median would hide a single slow add.
    slowest_add: f64,
}

impl AddedTree {
    fn new(daemon: DaemonOptions, shape: TreeShape, rounds: usize) -> Self {
        let network = Network::found_with(daemon, MACHINES);
        let work = ScratchDir::new("again");
        let tree = Self { network, work, shape, rounds, rng: StdRng::seed_from_u64(1), slowest_add: 0.0 };
        let TreeShape { folders, small_per_folder, small_bytes, large_per_folder } = tree.shape;
        for number in 0..folders {
            let folder = nested_folder(&tree.path(), number);
            make_files(&folder, "small", small_per_folder, small_bytes);
            make_files(&folder, "large", large_per_folder, LARGE_BYTES);
        }
        let megabytes = folders * (small_per_folder * small_bytes + large_per_folder * LARGE_BYTES) / 1_000_000;
        println!("\n{} files, {megabytes} MB; medians of {rounds}", folders * (small_per_folder + large_per_folder));
        sync_disk();
        row("first add (one run)", format!("{:.3} s", timed(tree.add_command())));
        tree.network.settle(Duration::from_secs(2));
        tree
    }

    fn path(&self) -> PathBuf {
        self.work.join("tree")
    }

    fn add_command(&self) -> Command {
        self.network[0].command(["add", "--name", "tree", utf8(&self.path())])
    }

    /// Records a command's duration, the traffic until the network is idle again, and the CPU milliseconds of each
    /// other machine.
    fn measure(&self, figures: &mut Figures, command: Command) {
        let others = &self.network.nodes[1..];
        let sent = self.network.sent_kilobytes();
        let threads: Vec<_> = others.iter().map(ThreadTimes::of).collect();
        figures.record(SECONDS, timed(command));
        self.network.settle(Duration::from_millis(500));
        figures.record(KILOBYTES, (self.network.sent_kilobytes() - sent).ceil());
        for (node, before) in others.iter().zip(&threads) {
            figures.record(node.peer_id(), ThreadTimes::of(node).milliseconds_since(before));
        }
    }

    /// Measures `runs` adds, each after appending to `changed` small files. If `baseline` returns a command, that
    /// command is timed after each add.
    fn adds(&mut self, runs: usize, changed: usize, baseline: impl Fn(&Self) -> Option<Command>) -> Figures {
        let mut figures = Figures::default();
        for _ in 0..runs {
            for _ in 0..changed {
                let folder = nested_folder(&self.path(), self.rng.random_range(0..self.shape.folders));
                let path = folder.join(format!("small-{}", self.rng.random_range(0..self.shape.small_per_folder)));
                let mut file = OpenOptions::new().append(true).open(path).expect("the file exists");
                writeln!(file, "{}", self.rng.random::<u64>()).expect("the disk has room");
            }
            self.measure(&mut figures, self.add_command());
            baseline(self).into_iter().for_each(|command| figures.record(BASELINE, timed(command)));
        }
        self.slowest_add = self.slowest_add.max(figures.most(SECONDS));
        figures
    }

    fn fill_history(&mut self) {
        self.adds(KEPT_VERSIONS - 1, 1, |_| None);
        self.network.settle(Duration::from_secs(1));
    }

    fn rsync(&self, options: &[&str]) -> Option<Command> {
        let mut rsync = command("rsync", options);
        rsync.arg("-a").arg(self.path().join("")).arg(self.work.join("rsync"));
        is_installed("rsync").then_some(rsync)
    }

    fn restic(&self, arguments: &[&str]) -> Option<Command> {
        let mut restic = command("restic", arguments);
        restic.env("RESTIC_REPOSITORY", self.work.join("restic")).env("RESTIC_PASSWORD", "benchmark");
        restic.env("RESTIC_CACHE_DIR", self.work.join("cache"));
        is_installed("restic").then_some(restic)
    }

    fn restic_backup(&self) -> Option<Command> {
        self.restic(&["backup", utf8(&self.path())])
    }

    fn beside_backups(mut self) -> f64 {
        for first_backup in [self.restic(&["init"]), self.restic_backup(), self.rsync(&[])].into_iter().flatten() {
            output(first_backup);
        }
        sync_disk();
        let figures = self.adds(self.rounds, 0, |tree| tree.rsync(&[]));
        row("nothing changed: time / rsync -a", time_ratio(&figures));
        let figures = self.adds(self.rounds, 0, Self::restic_backup);
        row_with_goal("nothing changed: time / restic", time_ratio(&figures), "0.35");
        row_with_goal("nothing changed: sent by all machines", traffic(&figures), "20 KB");
        self.fill_history();
        let figures = self.adds(self.rounds, 1, Self::restic_backup);
        row_with_goal("one small file changed: time / restic", time_ratio(&figures), "0.5");
        row_with_goal("one small file changed: sent by all machines", traffic(&figures), "400 KB");

        let got = self.work.join("got");
        fs::create_dir(&got).expect("a writable directory");
        let mut figures = Figures::default();
        self.measure(&mut figures, self.network[1].command(["get", "tree", utf8(&got)]));
        row("first get (one run)", time_and_traffic(&figures));
        let mut figures = Figures::default();
        for _ in 0..self.rounds {
            self.adds(1, 1, |_| None);
            self.measure(&mut figures, self.network[1].command(["get", "--merge", "tree", utf8(&got)]));
        }
        row("one small file changed: get --merge", time_and_traffic(&figures));
        compare_and_remove(&self.path(), &got.join("tree"));

        // `--preserve` is stored with the name, so later adds need not repeat it.
        output(self.network[0].command(["add", "--preserve", "--name", "tree", utf8(&self.path())]));
        self.network.settle(Duration::from_secs(1));
        let figures = self.adds(self.rounds, 0, Self::restic_backup);
        row_with_goal("nothing changed, with attributes: time / restic", time_ratio(&figures), "0.35");
        self.slowest_add
    }

    fn million(mut self) -> f64 {
        self.rsync(&[]).map(output);
        sync_disk();
        let figures = self.adds(self.rounds, 0, |tree| tree.rsync(&["--dry-run"]));
        row_with_goal("nothing changed: time / rsync -a --dry-run", time_ratio(&figures), "1.5");
        self.fill_history();
        let changed = self.adds(self.rounds, 1, |_| None);
        row("one file changed", time_and_traffic(&changed));
        // The other machines use some CPU time even when idle, so adds that change nothing serve as the baseline.
        let at_rest = self.adds(self.rounds, 0, |_| None);
        let extra = |peer: &str| changed.median(peer) - at_rest.median(peer);
        let others = self.network.nodes[1..].iter().map(Daemon::peer_id);
        let busiest = others.max_by(|a, b| extra(a).total_cmp(&extra(b))).expect("there are other machines");
        let figure = format!("{:.0} ms, and {:.0} at rest", extra(busiest), at_rest.median(busiest));
        row_with_goal("one file changed: computing on the busiest other machine", figure, "50 ms");

        let needle = self.work.join("needle");
        self.first_and_repeated("add --into on another machine", || {
            make_file(&needle, 20);
            self.network[1].command(["add", utf8(&needle), "--into", "tree/00/00"])
        });
        let find = || self.network[2].command(["find", "needle"]);
        self.first_and_repeated("find on another machine", find);
        assert_eq!(output(find()), "tree/00/00/needle");
        self.slowest_add
    }

    fn first_and_repeated(&self, name: &str, command: impl Fn() -> Command) {
        for (label, runs) in [(format!("first {name} (one run)"), 1), (format!("repeated {name}"), self.rounds)] {
            let mut figures = Figures::default();
            (0..runs).for_each(|_| self.measure(&mut figures, command()));
            row(&label, time_and_traffic(&figures));
        }
    }

    fn versions(mut self) -> f64 {
        let print = |cells: [&str; 8]| println!("{}", cells.map(|cell| format!("{cell:>16}")).concat());
        print(["versions", "seconds", "/ find", "KB sent", "ms, another", "MiB memory", "MiB stored", "MiB disk"]);
        for last in (10..=100).step_by(10) {
            // A `find` over the tree does the same work each time, so its duration shows when the host slows down.
            let walk = |tree: &Self| Some(command("find", [utf8(&tree.path()), "-size", "0"]));
            let figures = self.adds(if last == 10 { 9 } else { 10 }, 10, walk);
            let ratios = figures.runs(SECONDS).iter().zip(figures.runs(BASELINE)).map(|(add, walk)| add / walk);
            let nodes = &self.network.nodes;
            // Periodic background work falls into up to half of the runs, which would make a median unstable. The mean
            // always includes that work.
            let cpu: Vec<_> = nodes[1..].iter().flat_map(|node| figures.runs(node.peer_id())).copied().collect();
            let least = cpu.iter().copied().fold(f64::INFINITY, f64::min);
            let total = |bytes: fn(&Daemon) -> u64| format!("{:.0}", mebibytes(nodes.iter().map(bytes).sum()));
            print([
                &format!("to {last}"),
                &format!("{:.3}", figures.median(SECONDS)),
                &format!("{:.1}", median(ratios.collect())),
                &format!("{:.0}", figures.median(KILOBYTES)),
                &format!("{least:.0}, mean {:.0}", cpu.iter().sum::<f64>() / cpu.len() as f64),
                &total(Daemon::resident_memory),
                &total(|node| node.status()["bytes"].as_u64().expect("a number")),
                &total(disk_bytes),
            ]);
        }
        self.slowest_add
    }
}

fn disk_bytes(node: &Daemon) -> u64 {
    // `du` fails if a file vanishes meanwhile, and still prints the total.
    let usage = command("du", ["-sB1", utf8(node.data_dir())]).output().expect("du is installed");
    let printed = String::from_utf8_lossy(&usage.stdout);
    printed.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

fn time_ratio(figures: &Figures) -> String {
    match figures.runs(BASELINE) {
        [] => format!("{:.3} s / not installed", figures.median(SECONDS)),
        _ => figures.ratio(SECONDS, BASELINE),
    }
}

fn traffic(figures: &Figures) -> String {
    format!("{:.0} KB", figures.median(KILOBYTES))
}

fn time_and_traffic(figures: &Figures) -> String {
    format!("{:.3} s, {}", figures.median(SECONDS), traffic(figures))
}
