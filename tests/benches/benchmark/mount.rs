//! Benchmarks the FUSE mount against `rclone mount`. The mount runs on a light machine, and two other machines store
//! the content.
//!
//! Each run uses a new light machine or new rclone processes, so their caches and the kernel's cache of the mount are
//! empty. In both cases the serving side reads from the page cache.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::value_parser;
use p2p_tests::{
    drive::DriveClient,
    mount::Mount,
    process::{
        Daemon, ScratchDir, TIMEOUT, text, utf8,
        wait::{check, poll_until},
    },
};

use crate::{
    Setup,
    commands::{command, output, peak_memory, require, seconds, sync_disk, timed},
    figures::{Figures, MIB, mebibytes, row, row_with_goal},
    input::{compare_and_remove, make_file, make_tree},
    network::Network,
    rclone_mount::RcloneMount,
};

#[derive(clap::Args)]
pub struct MountOptions {
    /// Size of the file that is read, in MiB
    #[arg(short, long, default_value_t = 1024, value_parser = value_parser!(u64).range(MIN_FILM_MIB..=1 << 20))]
    size: u64,
    /// Files that are listed, 100 in each folder
    #[arg(short, long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..))]
    files: u64,
    /// Files that are unpacked
    #[arg(short, long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..))]
    unpacked: u64,
    /// Copies of the listed files in the tree for `memory`
    #[arg(short, long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    copies: u64,
    /// The cache mode of rclone. Reading is always measured with `writes` and `full` too
    #[arg(long, default_value = "writes", value_parser = ["off", "minimal", "writes", "full"])]
    vfs_cache_mode: String,
    /// A further argument of `rclone mount`; may be repeated. By default rclone pauses 10 ms between requests
    /// (`--webdav-pacer-min-sleep=0.01ms`, which 1.60 lacks), and uploads after 5 s (`--vfs-write-back=1s`)
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    rclone: Vec<String>,
    #[arg(value_enum, default_values = ["read", "list", "unpack", "memory"])]
    parts: Vec<MountPart>,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum MountPart {
    /// A large file: its first byte, seeks, and all of it, also beside `p2p-node cat`
    Read,
    /// `find -ls` over a tree that was added with and without `--preserve`
    List,
    /// `tar -x` of small files, until they are on the other machines
    Unpack,
    /// Peak memory of the mount and its daemon after `find -ls` over copies of the listed tree; one run
    Memory,
}

const FULL_MACHINES: usize = 2;
const SEEKS: u64 = 5;
/// The minimum size of the video file. It keeps the seeks further apart than the mount's read-ahead.
const MIN_FILM_MIB: u64 = 64;
const QUIET: Duration = Duration::from_millis(500);
/// The polling interval. Each poll of a daemon starts a process, which competes with the measured work.
const POLL: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(3600);
/// The names under which the tree to be listed is stored, each with its options for `add`.
const TREES: [(&str, &[&str]); 2] = [("plain", &[]), ("preserved", &["--preserve"])];

pub fn run(setup: Setup, options: &MountOptions) {
    require(&["fusermount3", "find", "tar"]);
    if options.parts.iter().any(|part| *part != MountPart::Memory) {
        require(&["rclone"]);
        let version = output(command("rclone", ["version"]));
        let version = version.lines().next().unwrap_or_default();
        println!("{version} --vfs-cache-mode={} {}", options.vfs_cache_mode, options.rclone.join(" "));
    }
    println!("medians of {}", setup.rounds);
    // Two parts of the benchmark share the trees, because adding them is slow.
    let mut with_trees = None;
    for part in &options.parts {
        let start = || MountTrial::new(setup, options);
        match part {
            MountPart::Read => start().read(),
            MountPart::List => with_trees.get_or_insert_with(|| start().with_trees()).list(),
            MountPart::Unpack => start().unpack(),
            MountPart::Memory => with_trees.get_or_insert_with(|| start().with_trees()).memory(),
        }
    }
}

/// A light machine with all names mounted. The fields are in the order in which they must be dropped.
struct Laptop {
    mount: Mount,
    daemon: Daemon,
    _directory: ScratchDir,
}

/// The two storing machines, and the folder that rclone serves.
struct MountTrial<'a> {
    options: &'a MountOptions,
    rounds: usize,
    network: Network,
    served: ScratchDir,
    figures: Figures,
}

impl<'a> MountTrial<'a> {
    fn new(setup: Setup, options: &'a MountOptions) -> Self {
        let network = Network::found(setup.program, FULL_MACHINES);
        Self { options, rounds: setup.rounds, network, served: ScratchDir::new("served"), figures: Figures::default() }
    }

    fn with_trees(self) -> Self {
        let tree = self.served.join("tree");
        make_tree(&tree, self.options.files);
        for (name, arguments) in TREES {
            self.add(name, &tree, arguments);
        }
        self
    }

    fn add(&self, name: &str, path: &Path, arguments: &[&str]) {
        let mut add = self.network[0].command(["add", "--name", name, utf8(path)]);
        add.args(arguments);
        eprintln!("added {name}: {:.1} s", timed(add));
    }

    fn settle(&self) {
        sync_disk();
        self.network.settle(QUIET);
    }

    fn start_light(&self) -> Daemon {
        let light = self.network.start_light();
        wait_until_published(&self.network[0], &light);
        self.settle();
        light
    }

    fn start_laptop(&self) -> Laptop {
        self.start_laptop_with(&[])
    }

    fn start_laptop_with(&self, arguments: &[&str]) -> Laptop {
        let daemon = self.start_light();
        let directory = ScratchDir::new("laptop");
        let mount = Mount::start(&daemon, &directory.join("mount"), arguments);
        Laptop { mount, daemon, _directory: directory }
    }

    fn start_rclone(&self, cache_mode: &str) -> RcloneMount {
        self.settle();
        RcloneMount::start(self.served.path(), cache_mode, &self.options.rclone)
    }

    fn record(&mut self, name: &str, seconds: f64) {
        eprintln!("{name}: {seconds:.4} s");
        self.figures.record(name, seconds);
    }

    fn read(&mut self) {
        const FILM: &str = "films/film";
        let options = self.options;
        let film = self.served.join(FILM);
        fs::create_dir(self.served.join("films")).expect("a writable directory");
        make_file(&film, options.size * MIB);
        self.add("films", &self.served.join("films"), &[]);
        let mut modes = vec!["writes", "full"];
        if !modes.contains(&options.vfs_cache_mode.as_str()) {
            modes.push(&options.vfs_cache_mode);
        }
        let stored = Vec::from_iter((0..FULL_MACHINES).map(|at| self.network[at].data_dir().join("segments")));
        let read_whole = |mount: &Path, served: &[PathBuf]| {
            let mounted = mount.join(FILM);
            read_into_page_cache(served);
            let seconds = timed(command("cat", [&mounted]));
            output(command("cmp", [&film, &mounted]));
            seconds
        };
        for _ in 0..self.rounds {
            self.first_bytes(FILM);
            let ours = read_whole(self.start_laptop().mount.path(), &stored);
            self.record("read, mount", ours);
            let ours = read_whole(self.start_laptop_with(&["--cache", "1TiB"]).mount.path(), &stored);
            self.record("read, mount caching", ours);
            let light = self.start_light();
            read_into_page_cache(&stored);
            self.record("read, cat", timed(light.command(["cat", FILM])));
            drop(light);
            for mode in &modes {
                let theirs = read_whole(self.start_rclone(mode).path(), std::slice::from_ref(&film));
                self.record(&format!("read, rclone {mode}"), theirs);
            }
        }
        for name in ["first byte of a file", "first byte of a seek"] {
            let median = self.figures.median(name) * 1000.0;
            let most = self.figures.most(name) * 1000.0;
            row_with_goal(name, format!("{median:.1} ms, slowest {most:.1} ms"), "100 ms");
        }
        let name = format!("reading {} MiB / p2p-node cat", options.size);
        row_with_goal(&name, self.figures.ratio("read, mount", "read, cat"), "1.5");
        for mode in modes {
            let ratio = self.figures.ratio("read, mount", &format!("read, rclone {mode}"));
            row_with_goal(&format!("the same / rclone mount with cache mode {mode}"), ratio, "1.2");
        }
        let ratio = self.figures.ratio("read, mount caching", "read, rclone full");
        row("with a cache that takes the file / rclone mount with cache mode full", ratio);
    }

    /// Measures the time to read a file's first byte, which includes looking up and opening the file.
    fn first_bytes(&mut self, film: &str) {
        let laptop = self.start_laptop();
        let open = || File::open(laptop.mount.path().join(film)).expect("the mount shows the file");
        let read_byte = |file: &File, offset: u64| file.read_exact_at(&mut [0], offset).expect("a readable file");
        self.record("first byte of a file", seconds(|| read_byte(&open(), 0)));
        let file = open();
        let step = self.options.size * MIB / (SEEKS + 1);
        for number in (1..=SEEKS).rev() {
            self.record("first byte of a seek", seconds(|| read_byte(&file, number * step)));
        }
    }

    fn list(&mut self) {
        let files = self.options.files;
        for _ in 0..self.rounds {
            for (name, _) in TREES {
                let ours = time_find(&self.start_laptop().mount.path().join(name), files);
                self.record(&format!("list, {name}"), ours);
            }
            let theirs = time_find(&self.start_rclone(&self.options.vfs_cache_mode).path().join("tree"), files);
            self.record("list, rclone", theirs);
        }
        for (name, _) in TREES {
            let ratio = self.figures.ratio(&format!("list, {name}"), "list, rclone");
            row_with_goal(&format!("find -ls over {files} files, {name} / rclone mount"), ratio, "1.0");
        }
    }

    fn unpack(&mut self) {
        for round in 0..self.rounds {
            // Each round needs new content, because chunks that the machines have from an earlier round would not be
            // sent again.
            let archive = Archive::new(self.options.unpacked);
            let name = format!("unpacked-{round}");
            self.unpack_ours(&archive, &name);
            self.unpack_theirs(&archive, &name);
        }
        let name = format!("unpacking {} files until they have arrived / rclone mount", self.options.unpacked);
        row_with_goal(&name, self.figures.ratio("arrived, mount", "arrived, rclone"), "1.0");
        row("  until tar ends", self.figures.ratio("tar, mount", "tar, rclone"));
    }

    fn unpack_ours(&mut self, archive: &Archive, name: &str) {
        let laptop = self.start_laptop();
        let tar = archive.time_unpack(&laptop.mount.path().join(name));
        self.record("tar, mount", tar);
        let rest = seconds(|| wait_until_published(&laptop.daemon, &self.network[1]));
        self.record("arrived, mount", tar + rest);
        // The writer is stopped first, so the comparison proves that all data had reached the other machines.
        drop(laptop);
        let copy = archive.directory.join("copy");
        self.network[1].get(name, &copy);
        compare_and_remove(&archive.tree, &copy);
    }

    fn unpack_theirs(&mut self, archive: &Archive, name: &str) {
        let files = output(command("find", [utf8(&archive.tree), "-type", "f", "-printf", "%P\\n"]));
        let copy = self.served.join(name);
        let rclone = self.start_rclone(&self.options.vfs_cache_mode);
        let tar = archive.time_unpack(&rclone.path().join(name));
        self.record("tar, rclone", tar);
        let rest = seconds(|| {
            for file in files.lines() {
                let size = |root: &Path| fs::metadata(root.join(file)).ok().map(|metadata| metadata.len());
                poll_until("rclone has uploaded", PATIENCE, POLL, || check(size(&copy) == size(&archive.tree), file));
            }
        });
        self.record("arrived, rclone", tar + rest);
        drop(rclone);
        compare_and_remove(&archive.tree, &copy);
    }

    /// Measures the peak memory for listing many copies of a tree. The copies share their chunks, so a chunk cache
    /// holds only one copy, but every copy needs its own inodes.
    fn memory(&self) {
        let files = self.options.files * self.options.copies;
        let drive = DriveClient::with_password(&self.network[0], "drive");
        for (tree, _) in TREES {
            let name = format!("{tree}-copies");
            drive.dav(&format!("MKCOL {name}"), &[], "", 201);
            for number in 0..self.options.copies {
                let destination = format!("/dav/{name}/{number}");
                drive.dav(&format!("COPY {tree}"), &[("Destination", &destination)], "", 201);
            }
            let laptop = self.start_laptop();
            eprintln!("list, {name}: {:.4} s", time_find(&laptop.mount.path().join(&name), files));
            let mount = mebibytes(peak_memory(laptop.mount.pid()).expect("the mount runs"));
            let daemon = mebibytes(laptop.daemon.peak_memory());
            let title = format!("peak memory with {files} files listed, {tree} (one run)");
            row_with_goal(&title, format!("{:.0} MiB", mount + daemon), "400 MiB");
            row("  of the mount", format!("{mount:.0} MiB"));
            row("  of the daemon", format!("{daemon:.0} MiB"));
        }
    }
}

/// A tar file of new small files, and the tree that it was made from.
struct Archive {
    file: PathBuf,
    tree: PathBuf,
    directory: ScratchDir,
}

impl Archive {
    fn new(files: u64) -> Self {
        let directory = ScratchDir::new("archive");
        let file = directory.join("tree.tar");
        let tree = directory.join("tree");
        make_tree(&tree, files);
        output(command("tar", ["-cf", utf8(&file), "-C", utf8(&tree), "."]));
        Self { file, tree, directory }
    }

    /// Creates `folder`, and returns the seconds that it takes to unpack the archive into it.
    fn time_unpack(&self, folder: &Path) -> f64 {
        fs::create_dir(folder).expect("a writable mount");
        // As root, tar would also set each file's owner.
        timed(command("tar", ["--no-same-owner", "-xf", utf8(&self.file), "-C", utf8(folder)]))
    }
}

fn read_into_page_cache(paths: &[PathBuf]) {
    for path in paths {
        timed(command("find", [utf8(path), "-type", "f", "-exec", "cat", "{}", "+"]));
    }
}

/// Returns the seconds that `find -ls` takes. It must list `files` files.
fn time_find(folder: &Path, files: u64) -> f64 {
    let mut listing = String::new();
    let seconds = seconds(|| listing = output(command("find", [utf8(folder), "-ls"])));
    let modes = listing.lines().filter_map(|line| line.split_whitespace().nth(2));
    assert_eq!(modes.filter(|mode| mode.starts_with('-')).count() as u64, files, "files in {}", folder.display());
    seconds
}

/// Waits until `writer` has no unpublished writes, and `reader` lists the same content under every name.
fn wait_until_published(writer: &Daemon, reader: &Daemon) {
    poll_until("the writes are published", TIMEOUT, POLL, || {
        let status = writer.status();
        check(status["unpublished"]["writes"] == 0, &status["unpublished"])
    });
    // Asking the writer for a CID any earlier would make it publish at once.
    let roots = |node: &Daemon| node.json_lines(["ls"]).iter().map(|name| text(&name["cid"])).collect::<Vec<_>>();
    poll_until("the versions have arrived", TIMEOUT, POLL, || check(roots(reader) == roots(writer), "they differ"));
}
