//! Benchmarks the sync engine of two-way folders. The network has three machines, of which the first two sync the
//! folders.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use p2p_tests::process::{
    Daemon, ScratchDir, utf8,
    wait::{check, poll_until},
};

use crate::{
    Setup,
    commands::{command, output, seconds},
    figures::{Figures, row},
    input::{make_file, make_files, nested_folder},
    network::Network,
};

#[derive(clap::Args)]
pub struct EngineOptions {
    #[arg(value_enum, default_values = ["calls", "folders"])]
    parts: Vec<EnginePart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum EnginePart {
    /// All system calls of a daemon during a first sync, counted by strace
    Calls,
    /// Saves in 20 folders in turn
    Folders,
}

const FILES_PER_FOLDER: u64 = 100;
const QUIET: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(600);

pub fn run(setup: Setup, options: &EngineOptions) {
    for part in &options.parts {
        let work = ScratchDir::new("engine");
        match part {
            EnginePart::Calls => calls(setup, &work),
            EnginePart::Folders => many_folders(setup, &work),
        }
    }
}

/// Returns the folders of both machines, after filling the first with `files` small files.
fn make_pair(work: &ScratchDir, name: &str, files: u64) -> [PathBuf; 2] {
    let folders = ["desk", "laptop"].map(|machine| work.join(machine).join(name));
    make_small_files(&folders[0], files);
    folders
}

/// Fills a folder with `files` files of 100 bytes each.
pub fn make_small_files(folder: &Path, files: u64) {
    fs::create_dir_all(folder).expect("a writable directory");
    for number in 0..files / FILES_PER_FOLDER {
        make_files(&nested_folder(folder, number), "small", FILES_PER_FOLDER, 100);
    }
}

pub fn sync(node: &Daemon, folder: &Path) {
    output(node.command(["sync", "--two-way", utf8(folder)]));
}

/// Saves a file in `folders[side]`, and returns the seconds until it appears in the other folder.
pub fn save(folders: &[PathBuf; 2], side: usize) -> f64 {
    seconds(|| {
        make_file(&folders[side].join("note"), 1000);
        wait_for_save(folders);
    })
}

/// Waits until the file `note` has the same content in both folders.
pub fn wait_for_save(folders: &[PathBuf; 2]) {
    let note = |side: usize| fs::read(folders[side].join("note")).ok();
    poll_until("the save has arrived", PATIENCE, Duration::from_millis(10), || check(note(0) == note(1), "not yet"));
}

fn calls(setup: Setup, work: &ScratchDir) {
    const FILES: u64 = 5000;
    let folders = make_pair(work, "docs", FILES);
    let network = Network::found(setup.program, 3);
    for (side, verb) in ["send", "receive"].into_iter().enumerate() {
        let pid = network[side].pid().to_string();
        let counts = work.join(verb);
        let mut strace =
            command("strace", ["-qfc", "-U", "calls,name", "-S", "calls", "-o", utf8(&counts), "-p", &pid]);
        let mut strace = strace.spawn().expect("strace is installed");
        network.settle(QUIET);
        sync(&network[side], &folders[side]);
        network.settle(QUIET);
        output(command("kill", ["-INT", &strace.id().to_string()]));
        strace.wait().expect("it has started");
        let counts = fs::read_to_string(counts).expect("strace has written its table");
        let share = |line: &str| {
            let (count, name) = line.trim().split_once(' ')?;
            let share = count.parse::<f64>().ok()? / FILES as f64;
            (share >= 0.5).then(|| format!("{name} {share:.1}"))
        };
        row(&format!("calls to {verb} a small file"), Vec::from_iter(counts.lines().filter_map(share)).join(", "));
    }
}

fn many_folders(setup: Setup, work: &ScratchDir) {
    const NAME: &str = "a save in one of 20 folders, s";
    let network = Network::found(setup.program, 3);
    let pairs = Vec::from_iter((0..20).map(|number| make_pair(work, &format!("docs{number}"), 500)));
    for folders in &pairs {
        (0..2).for_each(|side| sync(&network[side], &folders[side]));
    }
    network.settle(QUIET);
    let mut figures = Figures::default();
    for round in 0..setup.rounds {
        pairs.iter().for_each(|folders| figures.record(NAME, save(folders, round % 2)));
    }
    row(NAME, figures.spread(NAME));
}
