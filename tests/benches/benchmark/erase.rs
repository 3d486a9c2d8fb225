//! Benchmarks `erase` of one file in a large two-way folder with many versions, beside `history` of that file.

use std::{fs, time::Duration};

use p2p_tests::process::{ScratchDir, utf8};

use crate::{
    Setup,
    commands::{output, timed},
    figures::{MIB, row},
    input::{make_file, make_notes},
    network::Network,
};

const FILES: u64 = 50_000;
const VERSIONS: usize = 100;

/// The files that are erased, each with the number of versions that have it, and its size. The search for copies of a
/// file must consider every larger one, so the key is the worst case.
const ERASED: [(&str, usize, u64); 4] =
    [("late", 1, MIB), ("recent", 10, MIB), ("key", 20, 400), ("early", VERSIONS, MIB)];

pub fn run(setup: Setup) {
    let work = ScratchDir::new("erase");
    let folder = work.join("docs");
    let notes = make_notes(&folder, FILES);
    let network = Network::found(setup.program, 3);
    for version in 0..VERSIONS {
        fs::write(&notes[version * notes.len() / VERSIONS], version.to_string()).expect("a writable file");
        for (name, _, bytes) in ERASED.iter().filter(|(_, versions, _)| version + versions == VERSIONS) {
            make_file(&folder.join(name), *bytes);
        }
        output(network[0].command(["sync", "--two-way", utf8(&folder)]));
    }
    for (name, versions, bytes) in ERASED {
        network.settle(Duration::from_secs(3));
        let path = format!("docs/{name}");
        let history = timed(network[0].command(["history", &path]));
        let sent_before = network.sent_kilobytes();
        let erase = timed(network[0].command(["erase", "--yes", &path]));
        network.settle(Duration::from_secs(3));
        row(&format!("`history` of {bytes} bytes in {versions} versions, s"), format!("{history:.2}"));
        row("`erase` of that file, s", format!("{erase:.2}"));
        row("traffic of all machines, KB", format!("{:.0}", network.sent_kilobytes() - sent_before));
    }
}
