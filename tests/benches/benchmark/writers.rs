//! Benchmarks writing through synced folders, restic and WebDAV, on three machines with three copies.

use std::{fs, path::Path, process::Command, thread::sleep, time::Duration};

use p2p_tests::{
    drive::{DriveClient, local_command},
    process::{
        Daemon, ScratchDir, TIMEOUT,
        timing::cpu_seconds,
        utf8,
        wait::{check, poll_until},
    },
};

use crate::{
    Setup,
    commands::{Server, command, output, require, seconds, sync_disk, timed},
    figures::{Figures, mebibytes, row, row_with_goal},
    input::{compare_and_remove, make_file, make_files, nested_folder},
    network::Network,
};

#[derive(clap::Args)]
pub struct WritersOptions {
    /// Makes every input that many times smaller. The full sizes need 35 GB of disk space
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    divisor: u64,
    #[arg(value_enum, default_values = ["sync", "restic", "webdav", "whole"])]
    parts: Vec<WritersPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum WritersPart {
    /// A million small files: the time and traffic from a save to three copies, the cost at rest, and an add
    Sync,
    /// Backup and restore of 5 GB, beside rest-server
    Restic,
    /// 2,000 small files and one of 1 GiB, in and out, beside `rclone serve webdav`
    Webdav,
    /// 10,000 files from 0 bytes to 5 GB through rclone, compared after they are read on another machine
    Whole,
}

impl WritersPart {
    fn programs(self) -> &'static [&'static str] {
        match self {
            Self::Sync => &["ss"],
            Self::Restic => &["restic", "rest-server"],
            Self::Webdav | Self::Whole => &["rclone"],
        }
    }
}

const MACHINES: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

pub fn run(setup: Setup, options: &WritersOptions) {
    options.parts.iter().for_each(|part| require(part.programs()));
    println!("medians of {}", setup.rounds);
    for part in &options.parts {
        let measure = match part {
            WritersPart::Sync => synced_folder,
            WritersPart::Restic => restic,
            WritersPart::Webdav => webdav,
            WritersPart::Whole => whole,
        };
        measure(setup, options.divisor);
    }
}

/// Times a command after the background work of earlier commands has finished. WebDAV writes are published only after
/// two idle seconds.
fn timed_at_rest(network: &Network, command: Command) -> f64 {
    sleep(3 * SECOND);
    network.settle(SECOND);
    sync_disk();
    timed(command)
}

/// Returns the duration of `work` in seconds, and the KB that all machines send until they are idle again.
fn time_and_traffic(network: &Network, work: impl FnOnce()) -> (f64, f64) {
    network.settle(SECOND);
    let before = network.sent_kilobytes();
    let seconds = seconds(work);
    network.settle(SECOND);
    (seconds, (network.sent_kilobytes() - before).ceil())
}

fn synced_folder(setup: Setup, divisor: u64) {
    let network = Network::found(setup.program, MACHINES);
    let writer = &network[0];
    let work = ScratchDir::new("sync");
    let tree = work.join("tree");
    let saved = tree.join("00/00/saved");
    (0..10_000 / divisor).for_each(|number| make_files(&nested_folder(&tree, number), "small", 100, 100));
    let sync = || timed(writer.command(["sync", utf8(&tree)]));
    row(&format!("first sync of {} files (one run)", 10_000 / divisor * 100), format!("{:.3} s", sync()));

    let mut figures = Figures::default();
    for version in (2..).take(setup.rounds) {
        // Saves in quick succession would be gathered into one version.
        sleep(10 * SECOND);
        let (seconds, kilobytes) = time_and_traffic(&network, || {
            fs::write(&saved, format!("version {version}")).expect("the disk has room");
            // A version is published only after its chunks are on all three machines. The folder's state is polled,
            // because looking up the name would add traffic.
            poll_until("the save is published", TIMEOUT, SECOND / 10, || {
                let folder = writer.json(["sync"]);
                check(folder["state"] == "in_step" && folder["version"] == version, folder)
            });
        });
        figures.record("seconds", seconds);
        figures.record("kilobytes", kilobytes);
    }
    assert_eq!(output(network[2].command(["cat", "tree/00/00/saved"])), fs::read_to_string(&saved).expect("it exists"));
    row_with_goal("from a save to three copies", format!("{:.3} s", figures.median("seconds")), "12 s");
    row_with_goal("sent by all machines", format!("{:.0} KB", figures.median("kilobytes")), "400 KB");

    let memory = || format!("{:.0} MiB", mebibytes(writer.resident_memory()));
    let before = cpu_seconds(writer);
    sleep(60 * SECOND);
    let percent = (cpu_seconds(writer) - before) / 60.0 * 100.0;
    row_with_goal("at rest for a minute, between scans", format!("{percent:.2} % of a core"), "1 %");
    row_with_goal("memory", memory(), "250 MiB");
    for _ in 0..setup.rounds {
        let before = cpu_seconds(writer);
        figures.record("scan", sync());
        figures.record("scan CPU", cpu_seconds(writer) - before);
    }
    let scan = format!("{:.3} s, {:.2} s of CPU", figures.median("scan"), figures.median("scan CPU"));
    row("a whole scan; 200 times as long passes until the next", scan);
    row_with_goal("memory after it", memory(), "250 MiB");

    output(writer.command(["sync", "--stop", utf8(&tree)]));
    for number in ["first", "second"] {
        fs::write(&saved, number).expect("the disk has room");
        let add = || drop(output(writer.command(["add", "--name", "tree", utf8(&tree)])));
        let (seconds, kilobytes) = time_and_traffic(&network, add);
        let name = format!("the {number} add after the sync, one file changed (one run)");
        row(&name, format!("{seconds:.3} s, {kilobytes:.0} KB"));
    }
}

fn restic(setup: Setup, divisor: u64) {
    let input = ScratchDir::new("input");
    make_files(input.path(), "file", 500 / divisor, 10_000_000);
    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        // Each round uses new machines, so that disk usage does not accumulate over the rounds.
        let network = Network::found(setup.program, MACHINES);
        let work = ScratchDir::new("restic");
        let serve = ["--no-auth", "--listen", "127.0.0.1:0", "--path", utf8(work.path())];
        let mut server = Server::start(command("rest-server", serve), &work.join("log"));
        let ours = DriveClient::with_password(&network[0], "restic").repository("backup");
        let theirs = format!("rest:http://{}/backup", server.wait_for_address());
        for (side, repository) in [("ours", ours), ("theirs", theirs)] {
            let restic = |arguments: &[&str]| {
                let mut restic = local_command("restic", work.path());
                restic.env("RESTIC_PASSWORD", "benchmark").args(["-r", &repository]).args(arguments);
                restic
            };
            output(restic(&["init"]));
            figures.record(&format!("{side} in"), timed_at_rest(&network, restic(&["backup", utf8(input.path())])));
            let restore = restic(&["restore", "latest", "--target", "restored"]);
            figures.record(&format!("{side} out"), timed_at_rest(&network, restore));
            let below_root = input.path().strip_prefix("/").expect("an absolute path");
            compare_and_remove(input.path(), &work.join("restored").join(below_root));
        }
    }
    let name = format!("restic backup of {} MB / rest-server", 500 / divisor * 10);
    row_with_goal(&name, figures.ratio("ours in", "theirs in"), "2.0");
    row_with_goal("restic restore / rest-server", figures.ratio("ours out", "theirs out"), "1.3");
}

/// A WebDAV server, which rclone knows as `dav:`.
struct Remote {
    url: String,
    token: Option<String>,
}

impl Remote {
    fn of(node: &Daemon) -> Self {
        let client = DriveClient::with_password(node, "drive");
        Self { url: format!("http://{}/dav/", client.address), token: Some(client.password) }
    }

    fn rclone(&self, directory: &Path, arguments: &[&str]) -> Command {
        let mut rclone = local_command("rclone", directory);
        rclone.env("RCLONE_CONFIG_DAV_TYPE", "webdav").env("RCLONE_CONFIG_DAV_URL", &self.url);
        // By default rclone pauses 10 ms between requests.
        rclone.env("RCLONE_CONFIG_DAV_PACER_MIN_SLEEP", "0.01ms");
        rclone.envs(self.token.iter().map(|token| ("RCLONE_CONFIG_DAV_BEARER_TOKEN", token))).args(arguments);
        rclone
    }
}

fn webdav(setup: Setup, divisor: u64) {
    let kinds = [("small", 2000 / divisor, 4096, "2.0"), ("large", 1, (1 << 30) / divisor, "1.5")];
    for (kind, count, bytes, goal) in kinds {
        let mut figures = Figures::default();
        for _ in 0..setup.rounds {
            let network = Network::found(setup.program, MACHINES);
            let work = ScratchDir::new("webdav");
            make_files(&work.join("files"), "file", count, bytes);
            fs::create_dir(work.join("served")).expect("a writable directory");
            let mut serve = local_command("rclone", work.path());
            serve.args(["serve", "webdav", "--addr", "127.0.0.1:0", "served"]);
            let mut server = Server::start(serve, &work.join("log"));
            let theirs = Remote { url: format!("http://{}/", server.wait_for_address()), token: None };
            for (side, remote) in [("ours", Remote::of(&network[0])), ("theirs", theirs)] {
                let rclone = |arguments: &[&str]| remote.rclone(work.path(), arguments);
                figures.record(&format!("{side} in"), timed_at_rest(&network, rclone(&["copy", "files", "dav:files"])));
                network.settle(3 * SECOND);
                // This first read warms the page cache, so that neither server has to read from disk.
                output(rclone(&["cat", "--discard", "dav:files"]));
                figures.record(&format!("{side} out"), timed(rclone(&["copy", "dav:files", "copy"])));
                compare_and_remove(&work.join("files"), &work.join("copy"));
            }
        }
        row_with_goal(&format!("{kind} files in / rclone serve"), figures.ratio("ours in", "theirs in"), goal);
        row_with_goal(&format!("{kind} files out / rclone serve"), figures.ratio("ours out", "theirs out"), "1.5");
    }
}

/// Copies files in through one machine and out through another, and compares the bytes. There is no baseline, so this
/// part runs only once.
fn whole(setup: Setup, divisor: u64) {
    let network = Network::found(setup.program, MACHINES);
    let work = ScratchDir::new("whole");
    let files = work.join("files");
    let sizes = [1, 100, 4096, 65_536, 262_145];
    for bytes in sizes {
        make_files(&files.join(bytes.to_string()), "file", 2000 / divisor, bytes);
    }
    make_file(&files.join("film"), 5_000_000_000 / divisor);
    make_file(&files.join("empty"), 0);
    let count = sizes.len() as u64 * (2000 / divisor) + 2;
    let seconds = timed(Remote::of(&network[0]).rclone(work.path(), &["copy", "files", "dav:files"]));
    row(&format!("{count} files in (one run)"), format!("{seconds:.3} s"));
    // The empty file is published last, up to eight seconds later. Asking for the CID publishes it immediately.
    output(network[0].command(["stat", "files"]));
    let seconds = timed_at_rest(&network, Remote::of(&network[2]).rclone(work.path(), &["copy", "dav:files", "copy"]));
    row("out of another machine (one run)", format!("{seconds:.3} s"));
    compare_and_remove(&files, &work.join("copy"));
    row("compared", "identical");
}
