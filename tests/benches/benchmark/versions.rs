//! Benchmarks the disk space that six versions of a file take with one copy, compared with restic.

use std::{fs, path::Path, time::Duration};

use p2p_tests::process::{Program, ScratchDir, tree::seeded_text, utf8};

use crate::{
    commands::{command, output},
    figures::{mebibytes, row_with_goal},
    network::Network,
};

const VERSIONS: u64 = 6;
const DUMP_BYTES: usize = 28_000_000;
/// The amount of text that, imported as rows, makes a database of 31 MB.
const TABLE_BYTES: usize = 28_300_000;

pub fn run(program: Program) {
    measure(program, "an SQL dump of 28 MB in six versions", "1.5", change_dump);
    measure(program, "an SQLite file of 31 MB in six versions", "1.0", change_database);
}

/// Writes the next version of a text dump, by inserting one line near the top.
fn change_dump(file: &Path, version: u64) {
    let mut text = if version == 0 { seeded_text(1, DUMP_BYTES) } else { fs::read(file).expect("it was written") };
    text.splice(1000..1000, format!("-- version {version}\n").into_bytes());
    fs::write(file, text).expect("a writable directory");
}

/// Writes the next version of a database, by making ten scattered updates.
fn change_database(file: &Path, version: u64) {
    if version == 0 {
        let lines = file.with_extension("txt");
        fs::write(&lines, seeded_text(2, TABLE_BYTES)).expect("a writable directory");
        let import = format!(".import '{}' log", lines.display());
        output(command("sqlite3", [utf8(file), "CREATE TABLE log (line)", &import]));
    }
    let rows = format!("rowid % (SELECT count(*) / 10 FROM log) = {}", 1 + 5000 * version);
    output(command("sqlite3", [utf8(file), &format!("UPDATE log SET line = upper(line) WHERE {rows}")]));
}

fn measure(program: Program, title: &str, goal: &str, change: fn(&Path, u64)) {
    let work = ScratchDir::new("versions");
    let [file, copy, folder, repository] = ["file", "copy", "docs", "restic"].map(|name| work.join(name));
    fs::create_dir(&folder).expect("a writable directory");
    let network = Network::found(program, 1);
    for version in 0..VERSIONS {
        change(&file, version);
        // The file is renamed into place so that the daemon never sees a partly written version.
        fs::copy(&file, &copy).expect("a writable directory");
        fs::rename(&copy, folder.join("file")).expect("a writable directory");
        output(network[0].command(["sync", "--two-way", utf8(&folder)]));
        back_up(&folder, &repository);
    }
    network.settle(Duration::from_secs(2));
    compare_space(title, network[0].data_dir(), &repository, goal);
}

/// Makes a snapshot with restic's defaults.
pub fn back_up(folder: &Path, repository: &Path) {
    let restic = |arguments: &[&str]| {
        let mut restic = command("restic", ["--no-cache", "--repo", utf8(repository)].iter().chain(arguments));
        restic.env("RESTIC_PASSWORD", "benchmark");
        output(restic);
    };
    if !repository.exists() {
        restic(&["init"]);
    }
    restic(&["backup", "--exclude", ".p2p-sync", utf8(folder)]);
}

/// Prints the sizes of a whole data directory and of restic's repository.
pub fn compare_space(title: &str, data_dir: &Path, repository: &Path, goal: &str) {
    let [ours, theirs] = [data_dir, repository].map(|directory| mebibytes(allocated_bytes(directory)));
    row_with_goal(&format!("{title} / restic, MiB"), format!("{ours:.1} / {theirs:.1} = {:.2}", ours / theirs), goal);
}

fn allocated_bytes(directory: &Path) -> u64 {
    // `du` fails if a file vanishes meanwhile, and still prints the total.
    let usage = command("du", ["-sB1", utf8(directory)]).output().expect("du is installed");
    String::from_utf8_lossy(&usage.stdout).split('\t').next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}
