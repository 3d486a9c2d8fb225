//! Benchmarks a two-way folder on three machines with three copies, compared with Syncthing.

use std::{
    fs,
    path::{Path, PathBuf},
    thread::{self, sleep},
    time::Duration,
};

use p2p_tests::{
    drive::DriveClient,
    process::{
        ScratchDir,
        timing::{CpuOwner, process_cpu_seconds},
        utf8,
        wait::{check, poll_until},
    },
};

use crate::{
    Setup,
    commands::{command, is_installed, largest_mebibytes, output, seconds, sync_disk},
    figures::{Figures, MIB, row},
    input::{make_file, make_files, nested_folder},
    network::Network,
    syncthing,
};

#[derive(clap::Args)]
pub struct TwoWayOptions {
    /// Makes every tree that many times smaller. The full sizes need 20 GB of disk space
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    divisor: u64,
    #[arg(value_enum, default_values = ["tree", "million", "light"])]
    parts: Vec<TwoWayPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum TwoWayPart {
    /// 20,000 files and 1.1 GB, beside Syncthing 2 if that is installed
    Tree,
    /// A million small files in two folders; the third machine only stores copies
    Million,
    /// The tree on two light machines and a full one: their disks, and the traffic of status reports
    Light,
}

const MACHINES: usize = 3;
const FILES_PER_FOLDER: u64 = 100;
/// The time allowed for the index compaction that a store runs after a large number of writes.
const HOUSEKEEPING: Duration = Duration::from_secs(120);
const REST: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(3600);
const WRITE_LOCK: &str =
    "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
const ROWS: [&str; 12] = [
    "first sync, until all folders are whole, s (one run)",
    "at rest, % of a core for each machine",
    "at rest, MiB of the largest",
    "a save is on the other disks, s",
    "  processor time of the save, s",
    "  sent by all for the save, KB",
    "a renamed folder is on the other disks, s",
    "  processor time of the rename, s",
    "  sent by all for the rename, KB",
    "a WebDAV save that conflicts is on all disks, s",
    "  processor time of the conflict, s",
    "  sent by all for the conflict, KB",
];

/// The synced folders and measurements of one program.
struct SyncTrial {
    work: ScratchDir,
    folders: Vec<PathBuf>,
    processes: Vec<u32>,
    figures: Figures,
}

pub fn run(setup: Setup, options: &TwoWayOptions) {
    for part in &options.parts {
        let make = |tree: &Path| match part {
            TwoWayPart::Tree | TwoWayPart::Light => {
                make_folders(tree, 200 / options.divisor, 29_000);
                make_files(tree, "large", 2, 256 * MIB / options.divisor);
            }
            TwoWayPart::Million => make_folders(tree, 10_000 / options.divisor, 100),
        };
        if matches!(part, TwoWayPart::Light) {
            SyncTrial::new(2, make).light(setup);
            continue;
        }
        let is_tree = matches!(part, TwoWayPart::Tree);
        // The rename moves a hundred files in the `Tree` part, and all files otherwise.
        let renamed = if is_tree { "top/00/01" } else { "top" };
        let count = if is_tree { MACHINES } else { 2 };
        let ours = SyncTrial::new(count, make).ours(setup, renamed);
        let theirs = (is_tree && is_installed("syncthing")).then(|| SyncTrial::new(count, make).theirs(setup, renamed));
        let theirs = theirs.unwrap_or_default();
        row(&format!("medians of {}", setup.rounds), format!("{:<26}Syncthing", "p2p-node"));
        ROWS.iter().for_each(|name| row(name, format!("{:<26}{}", ours.spread(name), theirs.spread(name))));
    }
}

fn make_folders(tree: &Path, folders: u64, file_bytes: u64) {
    (0..folders).for_each(|number| {
        make_files(&nested_folder(&tree.join("top"), number), "small", FILES_PER_FOLDER, file_bytes)
    });
}

impl SyncTrial {
    fn new(count: usize, make: impl Fn(&Path)) -> Self {
        let work = ScratchDir::new("two-way");
        let folders: Vec<_> = (0..count).map(|number| work.join(format!("{number}/docs"))).collect();
        make(&folders[0]);
        sync_disk();
        Self { work, folders, processes: Vec::new(), figures: Figures::default() }
    }

    fn ours(mut self, setup: Setup, renamed: &str) -> Figures {
        let network = Network::found(setup.program, MACHINES);
        self.processes = network.nodes.iter().map(|node| node.pid()).collect();
        let sync = |machine: usize| network[machine].command(["sync", "--two-way", utf8(&self.folders[machine])]);
        let first = seconds(|| {
            output(sync(0));
            thread::scope(|scope| {
                (1..self.folders.len()).map(sync).for_each(|sync| drop(scope.spawn(|| output(sync))))
            });
        });
        self.measure(first, setup.rounds, renamed, Some(&network))
    }

    fn light(self, setup: Setup) {
        let mut network = Network::found(setup.program, 1);
        for (machine, folder) in (1..).zip(&self.folders) {
            network.add_light();
            output(network[machine].command(["sync", "--two-way", utf8(folder)]));
        }
        (0..2).for_each(|machine| self.save(machine, "top/00/00/small-0"));
        network.settle(REST / 4);
        let total = |arguments: &[&str]| {
            let sizes = output(command("du", [&["-sk"], arguments].concat()));
            sizes.lines().filter_map(|line| line.split('\t').next()?.parse::<f64>().ok()).sum::<f64>()
        };
        for (machine, side) in [(1, "sent"), (2, "received")] {
            let folder = utf8(&self.folders[machine - 1]);
            let ratio = total(&[folder, utf8(network[machine].data_dir())]) / total(&["--exclude=.p2p-sync", folder]);
            row(&format!("disk of the light machine that {side} it / the files"), format!("{ratio:.3}"));
        }
        // Pausing changes only the status report, which is sent to two machines. When idle, each machine starts one
        // exchange of reports per hour.
        let before = network.sent_kilobytes();
        output(network[1].command(["sync", "--pause", utf8(&self.folders[0])]));
        sleep(REST / 4);
        row("cards at rest, KB a day and machine", format!("{:.0}", (network.sent_kilobytes() - before) / 2.0 * 24.0));
    }

    fn theirs(mut self, setup: Setup, renamed: &str) -> Figures {
        let listed = output(command("find", [utf8(&self.folders[0]), "-type", "f", "-printf", "%P\\n"]));
        let mut servers = Vec::new();
        let first = seconds(|| {
            servers = syncthing::start(self.work.path(), &self.folders);
            listed.lines().for_each(|file| self.wait_for(|folder| folder.join(file).exists()));
        });
        self.processes = servers.iter().map(|server| server.pid()).collect();
        self.measure(first, setup.rounds, renamed, None)
    }

    fn wait_for(&self, holds: impl Fn(&Path) -> bool) {
        let all = || check(self.folders.iter().all(|folder| holds(folder)), "not yet");
        poll_until("the change has arrived", PATIENCE, Duration::from_millis(10), all);
    }

    fn cpu_seconds(&self) -> f64 {
        self.processes.iter().map(|pid| process_cpu_seconds(*pid, CpuOwner::Process)).sum()
    }

    fn cpu_during(&self, period: Duration) -> f64 {
        let before = self.cpu_seconds();
        sleep(period);
        self.cpu_seconds() - before
    }

    fn settle(&self) {
        while self.cpu_during(Duration::from_secs(2)) > 0.06 {}
    }

    fn measure(&mut self, first: f64, rounds: usize, renamed: &str, network: Option<&Network>) -> Figures {
        self.record(ROWS[0], first);
        let sample = |machine: usize| self.folders[machine].join("top/00");
        output(command("diff", ["-rq", utf8(&sample(0)), utf8(&sample(1))]));
        let files =
            |folder| output(command("find", [utf8(folder), "-name", ".*", "-prune", "-o", "-printf", "x"])).len();
        assert_eq!(files(&self.folders[0]), files(&self.folders[1]));
        // The machines take turns to save, so the measurement includes each machine's first save.
        for round in 0..rounds {
            self.change(&ROWS[3..6], network, |trial| trial.save(round % trial.folders.len(), "top/00/00/small-0"));
        }
        if self.folders.len() == MACHINES {
            sleep(HOUSEKEEPING);
            (0..rounds).for_each(|_| self.rest());
        }
        if let Some(network) = network {
            (0..rounds).for_each(|round| self.conflict(network, round));
        }
        for round in 0..rounds {
            let [old, new] = [round, round + 1].map(|count| format!("{renamed}{}", "+".repeat(count)));
            self.change(&ROWS[6..9], network, |trial| {
                fs::rename(trial.folders[0].join(&old), trial.folders[0].join(&new)).expect("a writable directory");
                trial.wait_for(|folder| folder.join(&new).exists() && !folder.join(&old).exists());
            });
        }
        std::mem::take(&mut self.figures)
    }

    /// Records a figure and prints it immediately, because a run can take half an hour.
    fn record(&mut self, name: &str, value: f64) {
        eprintln!("{name}: {value:.2}");
        self.figures.record(name, value);
    }

    fn rest(&mut self) {
        self.record(ROWS[1], 100.0 * self.cpu_during(REST) / REST.as_secs_f64() / MACHINES as f64);
        self.record(ROWS[2], largest_mebibytes(self.processes.iter().copied()));
    }

    fn save(&self, machine: usize, file: &str) {
        let path = self.folders[machine].join(file);
        make_file(&path, 1000);
        self.wait_for(|folder| fs::read(folder.join(file)).ok() == fs::read(&path).ok());
    }

    /// Measures a conflict: locks a file on one machine, edits it on another, and then saves it on the first. Every
    /// folder must end up with one conflict copy.
    fn conflict(&mut self, network: &Network, round: usize) {
        let drive = DriveClient::with_password(&network[0], "drive");
        let file = format!("top/00/01/small-{round}");
        let lock = drive.dav(&format!("LOCK docs/{file}"), &[], WRITE_LOCK, 200);
        let condition = format!("({})", lock.header("lock-token"));
        self.save(1, &file);
        self.change(&ROWS[9..], Some(network), |trial| {
            drive.dav(&format!("PUT docs/{file}"), &[("If", &condition)], "saved", 204);
            let count = |folder: &Path| fs::read_dir(folder.join("top/00/01")).map_or(0, Iterator::count);
            trial.wait_for(|folder| count(folder) == FILES_PER_FOLDER as usize + round + 1);
        });
    }

    /// Records the duration of a change, and the processor time and traffic until all machines are idle again.
    fn change(&mut self, rows: &[&str], network: Option<&Network>, change: impl Fn(&Self)) {
        self.settle();
        let cpu = self.cpu_seconds();
        let sent = network.map(Network::sent_kilobytes);
        self.record(rows[0], seconds(|| change(self)));
        self.settle();
        self.record(rows[1], self.cpu_seconds() - cpu);
        if let Some((network, before)) = network.zip(sent) {
            self.record(rows[2], network.sent_kilobytes() - before);
        }
    }
}
