//! Benchmarks a folder's first sync and queries of its history, on three machines with three copies.

use std::{path::Path, time::Duration};

use p2p_tests::process::{ScratchDir, utf8};

use crate::{
    Setup,
    commands::{output, sync_disk, timed},
    figures::{Figures, row, row_with_goal},
    input::{make_file, make_files, nested_folder},
    network::Network,
};

#[derive(clap::Args)]
pub struct FoldersOptions {
    /// Makes every tree that many times smaller. The full sizes need 8 GB of disk space
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    divisor: u64,
    #[arg(value_enum, default_values = ["first", "history", "diff"])]
    parts: Vec<FoldersPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum FoldersPart {
    /// The first sync of 300,000 small files, beside that of 30,000
    First,
    /// One file's history in 1,000 versions of 100,000 files
    History,
    /// Two versions of a million files that differ in ten
    Diff,
}

const MACHINES: usize = 3;
const FILES_PER_FOLDER: u64 = 100;
const FILE_BYTES: u64 = 100;

pub fn run(setup: Setup, options: &FoldersOptions) {
    println!("medians of {}", setup.rounds);
    for part in &options.parts {
        let measure = match part {
            FoldersPart::First => first_sync,
            FoldersPart::History => history,
            FoldersPart::Diff => diff,
        };
        measure(setup, options.divisor);
    }
}

fn make_folders(tree: &Path, folders: u64) {
    (0..folders).for_each(|number| make_files(&nested_folder(tree, number), "small", FILES_PER_FOLDER, FILE_BYTES));
}

fn first_sync(setup: Setup, divisor: u64) {
    let (work, mut figures) = (ScratchDir::new("first"), Figures::default());
    let trees = [("small", 300 / divisor), ("large", 3000 / divisor)];
    trees.iter().for_each(|(tree, folders)| make_folders(&work.join(tree), *folders));
    for _ in 0..setup.rounds {
        for (tree, _) in trees {
            let network = Network::found(setup.program, MACHINES);
            sync_disk();
            figures.record(tree, timed(network[0].command(["sync", utf8(&work.join(tree))])));
        }
    }
    row_with_goal("first sync of ten times as many files", figures.ratio("large", "small"), "13");
}

/// Times a command on the second machine, which did not publish the versions.
fn report(network: &Network, rounds: usize, arguments: &[&str], lines: usize, goal: &str) {
    network.settle(Duration::from_secs(1));
    let mut figures = Figures::default();
    (0..rounds).for_each(|_| figures.record("seconds", timed(network[1].command(arguments))));
    assert_eq!(output(network[1].command(arguments)).lines().count(), lines);
    row_with_goal(&arguments.join(" "), format!("{:.3} s", figures.median("seconds")), goal);
    row("  the first run", format!("{:.3} s", figures.runs("seconds")[0]));
}

fn history(setup: Setup, divisor: u64) {
    const VERSIONS: usize = 1000;
    let (network, work) = (Network::found(setup.program, MACHINES), ScratchDir::new("history"));
    make_folders(&work.join("tree"), 1000 / divisor);
    output(network[0].command(["add", "--preserve", "--name", "tree", utf8(&work.join("tree"))]));
    for _ in 1..VERSIONS {
        make_file(&work.join("small-0"), FILE_BYTES);
        output(network[0].command(["add", utf8(&work.join("small-0")), "--into", "tree/00/00"]));
    }
    // `small-0` changes in every version and `small-1` in none, but the parent folders of both differ in every version.
    report(&network, setup.rounds, &["history", "tree/00/00/small-0"], VERSIONS, "2 s");
    report(&network, setup.rounds, &["history", "tree/00/00/small-1"], 1, "2 s");
}

fn diff(setup: Setup, divisor: u64) {
    let (network, work) = (Network::found(setup.program, MACHINES), ScratchDir::new("diff"));
    let (tree, folders) = (work.join("tree"), 10_000 / divisor);
    make_folders(&tree, folders);
    output(network[0].command(["sync", utf8(&tree)]));
    (0..10).for_each(|tenth| make_file(&nested_folder(&tree, tenth * folders / 10).join("small-0"), FILE_BYTES));
    output(network[0].command(["sync", utf8(&tree)]));
    report(&network, setup.rounds, &["diff", "tree@1"], 10, "0.5 s");
}
