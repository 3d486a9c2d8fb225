//! Benchmarks the cost of checking that a synced folder is stored: `sync` of an unchanged folder, a single save, and
//! `sync --verify`.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use p2p_tests::process::{Program, ScratchDir, utf8};

use crate::{
    Setup,
    commands::{command, output, require, seconds, timed},
    engine::{make_small_files, save, sync},
    figures::{Figures, mebibytes, row, row_with_goal},
    large::{LULL, REST, rest},
    network::Network,
    program_at,
    real::{MACHINES, copy_to_first},
};

#[derive(clap::Args)]
pub struct ClaimsOptions {
    /// The whole path of a tree, such as Debian's unpacked linux-source. It is only read
    #[arg(long, requires = "beside")]
    tree: Option<PathBuf>,
    /// Another build of p2p-node to compare with
    #[arg(long, value_name = "PROGRAM")]
    beside: Option<PathBuf>,
    /// Also measures the memory needed to verify this many small files
    #[arg(long)]
    files: Option<u64>,
}

/// The pause between saves. It is long enough that a save does not wait for the minimum interval between versions.
const PAUSE: Duration = Duration::from_secs(3);

pub fn run(setup: Setup, options: &ClaimsOptions) {
    if let (Some(tree), Some(beside)) = (&options.tree, &options.beside) {
        times(setup, program_at(beside), tree);
    }
    if let Some(files) = options.files {
        memory(setup.program, files);
    }
}

fn times(setup: Setup, beside: Program, tree: &Path) {
    require(&["b3sum"]);
    let scratch = ScratchDir::new("claims");
    let builds = [("other", beside), ("this", setup.program)].map(|(build, program)| {
        fs::create_dir(scratch.join(build)).expect("a writable directory");
        let [desk, laptop, _] = copy_to_first(tree, &scratch.join(build));
        let network = Network::found(program, MACHINES);
        for (machine, folder) in [&desk, &laptop].into_iter().enumerate() {
            output(network[machine].command(["sync", "--two-way", "--name", "docs", utf8(folder)]));
        }
        (build, network, [desk, laptop])
    });
    rest(&[&builds[0].1, &builds[1].1], LULL);

    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        for (build, network, folders) in &builds {
            thread::sleep(PAUSE);
            figures.record(&format!("{build} save"), save(folders, 0));
            thread::sleep(PAUSE);
            figures.record(&format!("{build} sync"), seconds(|| sync(&network[0], &folders[0])));
        }
        let (_, network, [desk, _]) = &builds[1];
        figures.record("verify", timed(network[0].command(["sync", "--verify", utf8(desk)])));
        let hash_all = r#"find "$0" -name .p2p-sync -prune -o -type f -exec b3sum {} + >/dev/null"#;
        figures.record("b3sum", timed(command("sh", ["-c", hash_all, utf8(desk)])));
    }
    row_with_goal("`sync DIR`, unchanged: this build / the other", figures.ratio("this sync", "other sync"), "1");
    row_with_goal("a save is on another disk: the same", figures.ratio("this save", "other save"), "1");
    row_with_goal("`sync DIR --verify` / b3sum", figures.ratio("verify", "b3sum"), "1.5");
}

fn memory(program: Program, files: u64) {
    let scratch = ScratchDir::new("claims");
    let folder = scratch.join("docs");
    make_small_files(&folder, files);
    let network = Network::found(program, 1);
    let daemon = &network[0];
    sync(daemon, &folder);
    rest(&[&network], REST);
    let before = daemon.resident_memory();
    // Writing 5 to `clear_refs` makes Linux reset the process's peak memory to its current size.
    fs::write(format!("/proc/{}/clear_refs", daemon.pid()), "5").expect("the daemon is ours");
    let time = timed(daemon.command(["sync", "--verify", utf8(&folder)]));
    row(&format!("`sync DIR --verify` of {files} files, s"), format!("{time:.1}"));
    let further = mebibytes(daemon.peak_memory().saturating_sub(before));
    row_with_goal("  further memory at the peak, MiB", format!("{further:.0}"), "30");
}
