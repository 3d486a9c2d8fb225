//! Benchmarks the disk space, traffic and durations of storing a real directory tree on three machines with three
//! copies.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use p2p_tests::process::{
    Daemon, Program, ScratchDir, utf8,
    wait::{check, poll_until},
};

use crate::{
    Setup, backup,
    commands::{Server, command, largest_mebibytes, output, require, seconds, sync_disk, timed},
    figures::{Figures, MIB, row, row_with_goal},
    input::{compare_and_remove, make_file, make_files, nested_folder, warm},
    network::Network,
    program_at, syncthing, versions,
};

#[derive(clap::Args)]
pub struct RealOptions {
    /// The tree, by its whole path, such as Debian's unpacked linux-source. It is only read
    #[arg(long)]
    tree: PathBuf,
    /// Another build of p2p-node, for `small` and `stream`
    #[arg(long, value_name = "PROGRAM")]
    beside: Option<PathBuf>,
    /// The number of files for `small`
    #[arg(short, long, default_value_t = 300_000)]
    files: u64,
    #[arg(value_enum, default_values = ["tree", "versions", "small", "stream"])]
    parts: Vec<RealPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum RealPart {
    /// One first two-way sync of the tree, beside rsync and restic
    Tree,
    /// The same with Syncthing 2
    Syncthing,
    /// A generated dump and database in six versions, beside restic; needs sqlite3
    Versions,
    /// One first two-way sync of generated files of 1 KB
    Small,
    /// A backup of the tree and 1 GiB of random bytes, beside restic
    Backup,
    /// Add and get of 512 MiB: random bytes, and the start of the tree as a tar archive
    Stream,
}

pub const MACHINES: usize = 3;
const FILES_PER_FOLDER: u64 = 100;
const STREAM_BYTES: u64 = 512 * MIB;
/// The time after a first sync at which memory is measured.
const REST: Duration = Duration::from_secs(120);
const PATIENCE: Duration = Duration::from_secs(3600);

pub fn run(setup: Setup, options: &RealOptions) {
    let beside = options.beside.as_deref().map(program_at);
    let programs: Vec<_> = [Some(setup.program), beside].into_iter().flatten().collect();
    // No files are removed until the end, because for minutes after a deletion ext4 can take far longer to find a free
    // inode.
    let work = ScratchDir::new("real");
    for (number, part) in options.parts.iter().enumerate() {
        let work = &work.join(number.to_string());
        fs::create_dir(work).expect("a writable directory");
        match part {
            RealPart::Tree => tree(setup.program, &options.tree, work),
            RealPart::Syncthing => tree_by_syncthing(&options.tree, work),
            RealPart::Backup => backup::run(setup.program, &options.tree, work),
            RealPart::Versions => versions::run(setup.program),
            RealPart::Small => small_files(&programs, options.files, work),
            RealPart::Stream => streams(&programs, &options.tree, setup.rounds, work),
        }
    }
}

/// Copies `tree` to the first machine's folder, and returns the folders of all machines.
pub fn copy_to_first(tree: &Path, work: &Path) -> [PathBuf; MACHINES] {
    let folders = ["desk", "laptop", "nas"].map(|machine| work.join(machine));
    output(command("cp", ["-a", utf8(tree), utf8(&folders[0])]));
    sync_disk();
    folders
}

/// Starts syncing `folders`, and returns the seconds until all of them have the content of the first.
pub fn first_sync(network: &Network, folders: &[PathBuf]) -> f64 {
    let sync =
        |machine: usize| network[machine].command(["sync", "--two-way", "--name", "docs", utf8(&folders[machine])]);
    sync_disk();
    seconds(|| {
        output(sync(0));
        thread::scope(|scope| {
            for command in (1..MACHINES).map(sync) {
                scope.spawn(|| output(command));
            }
        });
    })
}

pub fn assert_equal(folders: &[PathBuf; MACHINES]) {
    output(command("diff", ["-rq", "--no-dereference", "-x", ".p2p-sync", utf8(&folders[0]), utf8(&folders[2])]));
}

fn tree(program: Program, tree: &Path, work: &Path) {
    require(&["restic", "rsync"]);
    let folders = copy_to_first(tree, work);
    let rsync = |copy| timed(command("rsync", ["-a", utf8(&folders[0]), utf8(&work.join(copy))]));
    let baseline = rsync("one") + rsync("two");
    let network = Network::found(program, MACHINES);
    let time = first_sync(&network, &folders);
    row_with_goal(
        "the tree's first sync / two rsync -a, s",
        format!("{time:.0} / {baseline:.0} = {:.2}", time / baseline),
        "2.2",
    );
    row(
        "  processor time, s; peak memory, MiB",
        format!("{:.0}; {:.0}", network.cpu_seconds(), network.peak_mebibytes()),
    );
    assert_equal(&folders);
    let repository = work.join("restic");
    versions::back_up(&folders[0], &repository);
    row("  on the wire, MiB", format!("{:.0}", network.sent_kilobytes() * 1000.0 / MIB as f64));
    // The store's index releases its spare capacity once the daemon is idle.
    thread::sleep(REST);
    network.settle_below(Duration::from_secs(10), 0.5);
    row("  memory at rest, MiB", format!("{:.0}", largest_mebibytes(network.nodes.iter().map(Daemon::pid))));
    versions::compare_space("  a data directory", network[1].data_dir(), &repository, "1.7");
}

fn tree_by_syncthing(tree: &Path, work: &Path) {
    require(&["syncthing"]);
    let folders = copy_to_first(tree, work);
    let listed = output(command("find", [utf8(&folders[0]), "-type", "f", "-printf", "%P\n"]));
    let mut servers = Vec::new();
    let time = seconds(|| {
        servers = syncthing::start(work, &folders);
        for file in listed.lines() {
            let is_everywhere = || check(folders.iter().all(|folder| folder.join(file).exists()), file);
            poll_until("the file has arrived", PATIENCE, Duration::from_millis(100), is_everywhere);
        }
    });
    row("the tree's first sync by Syncthing, s", format!("{time:.0}"));
    thread::sleep(REST);
    row("  memory at rest, MiB", format!("{:.0}", largest_mebibytes(servers.iter().map(Server::pid))));
}

fn small_files(programs: &[Program], files: u64, work: &Path) {
    let source = work.join("desk");
    for number in 0..files / FILES_PER_FOLDER {
        make_files(&nested_folder(&source, number), "small", FILES_PER_FOLDER, 1000);
    }
    let mut times = Vec::new();
    for (program, build) in programs.iter().zip(["this", "the other"]) {
        let folders = [source.clone(), work.join(format!("{build} laptop")), work.join(format!("{build} nas"))];
        let network = Network::found(*program, MACHINES);
        let time = first_sync(&network, &folders);
        row(
            &format!("first sync of {files} files by {build} build, s; peak MiB"),
            format!("{time:.0}; {:.0}", network.peak_mebibytes()),
        );
        times.push(time);
        drop(network);
        assert_equal(&folders);
        fs::remove_dir_all(source.join(".p2p-sync")).expect("a writable directory");
    }
    if let [this, other] = times[..] {
        row("  this / the other", format!("{:.2}", this / other));
    }
}

fn streams(programs: &[Program], tree: &Path, rounds: usize, work: &Path) {
    let [random, text, copy] = ["random bytes", "text", "copy"].map(|name| work.join(name));
    make_file(&random, STREAM_BYTES);
    output(command("tar", ["--sort=name", "-cf", utf8(&text), "-C", utf8(tree), "."]));
    let archive = File::options().write(true).open(&text).expect("tar has written it");
    archive.metadata().and_then(|status| archive.set_len(status.len().min(STREAM_BYTES))).expect("it is writable");
    for (input, content) in [(&random, "random bytes"), (&text, "text")] {
        let mut times: Vec<_> = programs.iter().map(|_| Figures::default()).collect();
        for _ in 0..rounds {
            for (program, times) in programs.iter().zip(&mut times) {
                let network = Network::found(*program, MACHINES);
                warm(input);
                times.record("add", timed(network[0].command(["add", utf8(input), "--name", "file"])));
                warm(input);
                times.record("get", timed(network[1].command(["get", "file", "-o", utf8(&copy)])));
                compare_and_remove(input, &copy);
            }
        }
        for verb in ["add", "get"] {
            let ratio = |other: &Figures| {
                format!(" / {} = {:.2}", other.spread(verb), times[0].median(verb) / other.median(verb))
            };
            row(
                &format!("{verb} of {content}, s"),
                times[0].spread(verb) + &times.get(1).map(ratio).unwrap_or_default(),
            );
        }
    }
}
