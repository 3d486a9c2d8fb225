//! Benchmarks an archive machine: how much a slow link to it delays the other machines, and how much memory and CPU
//! time it needs for a large tree.

use std::{fs, time::Duration};

use p2p_tests::process::{
    Daemon, Program, ScratchDir,
    namespace::{IpVersion, Lan, skip_reason},
    utf8,
    wait::{check, poll_until},
};

use crate::{
    Setup,
    commands::{output, seconds},
    figures::{Figures, MIB, mebibytes, row, row_with_goal},
    input::{make_file, make_files, nested_folder},
    network::{Network, ThreadTimes},
    refuse,
};

#[derive(clap::Args)]
pub struct ArchiveOptions {
    /// The number of files for `tree`
    #[arg(short, long, default_value_t = 1_000_000)]
    files: u64,
    #[arg(value_enum, default_values = ["link", "tree"])]
    parts: Vec<ArchivePart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum ArchivePart {
    /// A save of 50 MiB in a two-way folder, with and without an archive behind 8 Mbit/s
    Link,
    /// Memory and the work for one save, beside the four other machines
    Tree,
}

const SAVE_BYTES: u64 = 50 * MIB;
const HOME_MACHINES: usize = 3;
const FILES_PER_FOLDER: u64 = 100;
const SAVES: usize = 21;
const PATIENCE: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(20);

pub fn run(setup: Setup, options: &ArchiveOptions) {
    for part in &options.parts {
        match part {
            ArchivePart::Link => link(setup),
            ArchivePart::Tree => tree(setup.program, options.files),
        }
    }
}

fn wait_for_archive(node: &Daemon) {
    let is_complete = || check(node.status()["archives"][0]["missing_bytes"] == 0, "it lacks something");
    poll_until("the archive is complete", PATIENCE, Duration::from_millis(500), is_complete);
}

fn link(setup: Setup) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        save(setup.program, false, &mut figures);
        save(setup.program, true, &mut figures);
    }
    row_with_goal("50 MiB reach a second laptop, with / without it", figures.ratio("with", "without"), "2");
    row_with_goal("bytes over its link, with headers / new bytes", format!("{:.2}", figures.most("link")), "1.15");
    row("until the archive has them, s", figures.spread("archived"));
}

fn save(program: Program, has_archive: bool, figures: &mut Figures) {
    let lan = Lan::new(HOME_MACHINES + 1, IpVersion::V4);
    let work = ScratchDir::new("archive");
    let mut network = Network::found_with(lan.on(0, program.daemon().listen::<String>([])), 1);
    for index in 1..HOME_MACHINES {
        network.add(|options| lan.on(index, options));
    }
    if has_archive {
        lan.limit(HOME_MACHINES, "8mbit");
        network.add(|options| lan.on(HOME_MACHINES, options).arguments(["--archive"]));
    }
    let folders = ["desk", "laptop"].map(|machine| work.join(machine));
    make_files(&folders[0], "small", 1, 1000);
    for (node, folder) in network.nodes.iter().zip(&folders) {
        output(node.command(["sync", "--two-way", "--name", "docs", utf8(folder)]));
    }
    make_file(&work.join("film"), SAVE_BYTES);
    network.settle(Duration::from_secs(2));
    let received = lan.received_bytes(HOME_MACHINES);
    let time = seconds(|| {
        fs::rename(work.join("film"), folders[0].join("film")).expect("a writable directory");
        poll_until("the file has arrived", PATIENCE, POLL, || check(folders[1].join("film").exists(), "it has not"));
    });
    figures.record(if has_archive { "with" } else { "without" }, time);
    if has_archive {
        figures.record("archived", time + seconds(|| wait_for_archive(&network[0])));
        figures.record("link", (lan.received_bytes(HOME_MACHINES) - received) as f64 / SAVE_BYTES as f64);
    }
}

fn tree(program: Program, files: u64) {
    let work = ScratchDir::new("archive");
    for number in 0..files / FILES_PER_FOLDER {
        make_files(&nested_folder(&work.join("tree"), number), "small", FILES_PER_FOLDER, 100);
    }
    let mut network = Network::found(program, 4);
    network.add(|options| options.arguments(["--archive"]));
    output(network[0].command(["add", "--name", "tree", utf8(&work.join("tree"))]));
    wait_for_archive(&network[0]);
    // Each store compacts its index after an idle period. Wait for that, so that it is not counted as part of a save.
    network.settle_below(Duration::from_secs(45), 1.0);

    // The first machine makes the saves, so only the other machines are measured.
    let observed = &network.nodes[1..];
    let mut times = Figures::default();
    for number in 0..SAVES {
        let before: Vec<_> = observed.iter().map(ThreadTimes::of).collect();
        let file = work.join(format!("save-{number}"));
        make_file(&file, 1000);
        output(network[0].command(["add", "--into", "tree", utf8(&file)]));
        wait_for_archive(&network[0]);
        for (node, before) in observed.iter().zip(&before) {
            times.record(&node.pid().to_string(), ThreadTimes::of(node).milliseconds_since(before));
        }
    }
    // The median is used because a mean would include the compactions and scans that each machine runs on its own
    // schedule.
    let medians = observed.iter().map(|node| times.median(&node.pid().to_string()));
    compare("processor time for one save, ms", medians.collect());
    compare("memory, MiB", observed.iter().map(|node| mebibytes(node.resident_memory())).collect());
    compare("its peak, MiB", observed.iter().map(|node| mebibytes(node.peak_memory())).collect());
}

/// Prints the last figure, which is the archive's, beside the mean of the others.
fn compare(name: &str, mut figures: Vec<f64>) {
    let archive = figures.pop().unwrap_or_default();
    let others = figures.iter().sum::<f64>() / figures.len() as f64;
    row_with_goal(name, format!("{archive:.0} / {others:.0} = {:.2}", archive / others), "1.5");
}
