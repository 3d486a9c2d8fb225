//! Benchmarks a client that logs in to one machine: `nextcloudcmd` against rclone, HTTPS against HTTP, and the daemon's
//! memory during a multi-part upload.

use std::{fs, process::Command, time::Duration};

use p2p_tests::{
    drive::{DriveClient, local_command},
    process::{Daemon, ScratchDir, utf8},
};

use crate::{
    Setup,
    commands::{output, require, sync_disk, timed},
    figures::{Figures, MIB, mebibytes, row_with_goal},
    input::{make_file, make_files, nested_folder},
    network::Network,
};

/// The number of parallel transfers for rclone, which matches that of `nextcloudcmd`.
const TRANSFERS: &str = "6";

struct Guest {
    network: Network,
    drive: DriveClient,
    work: ScratchDir,
}

impl Guest {
    /// Starts a machine that syncs the folder `docs`, which contains `files` files.
    fn new(setup: Setup, files: u64) -> Self {
        let network = Network::found_with(setup.program.daemon().default_capacity().arguments(["--https"]), 1);
        let work = ScratchDir::new("devices");
        for folder in ["docs", "guest/docs"] {
            fs::create_dir_all(work.join(folder)).expect("a writable folder");
        }
        for number in 0..files / 20 {
            make_files(&nested_folder(&work.join("docs"), number), "file", 20, 1000);
        }
        output(network[0].command(["sync", "--two-way", utf8(&work.join("docs"))]));
        let password = output(network[0].command(["web", "--new-password", "guest", "--only", "docs"]));
        let drive = DriveClient { password: password.trim().to_owned(), ..DriveClient::new(&network[0]) };
        Self { network, drive, work }
    }

    fn node(&self) -> &Daemon {
        &self.network[0]
    }

    fn sync(&self, options: &[&str]) -> Command {
        let mut command = local_command("nextcloudcmd", self.work.path());
        command.args(["--non-interactive", "-u", "me", "-p", &self.drive.password]).args(options);
        command.arg(self.work.join("guest")).arg(format!("http://{}", self.drive.address));
        command
    }

    /// Counts the requests of a sync in the client's log.
    fn requests(&self) -> usize {
        let done = self.sync(&[]).output().expect("it starts");
        assert!(done.status.success(), "the sync failed");
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).matches("has X-Request-ID").count()
    }

    fn rest(&self) {
        self.network.settle_below(Duration::from_secs(4), 0.2);
        sync_disk();
    }
}

pub fn run(setup: Setup) {
    require(&["nextcloudcmd", "rclone", "curl"]);
    https(setup);
    small_files(setup);
    parts(setup);
    let guest = Guest::new(setup, 20_000);
    output(guest.sync(&["--silent"]));
    row_with_goal("requests for 20,000 unchanged files", guest.requests(), "10");
    make_files(&nested_folder(&guest.work.join("docs"), 777), "new", 1, 1000);
    output(guest.node().command(["sync", utf8(&guest.work.join("docs"))]));
    row_with_goal("  with one deep change", guest.requests(), "30");
}

fn small_files(setup: Setup) {
    let mut figures = Figures::default();
    for client in ["nextcloudcmd", "rclone"].repeat(setup.rounds) {
        let guest = Guest::new(setup, 0);
        for number in 0..20 {
            make_files(&guest.work.join(format!("guest/docs/{number}")), "file", 100, 4096);
        }
        sync_disk();
        let rclone =
            guest.drive.rclone(guest.work.path(), &["copy", "--transfers", TRANSFERS, "guest/docs", "drive:docs"]);
        figures.record(client, timed(if client == "rclone" { rclone } else { guest.sync(&["--silent"]) }));
        let stored = output(guest.node().command(["find", "file", "docs", "--limit", "3000"]));
        assert_eq!(stored.lines().count(), 2000);
    }
    row_with_goal("upload of 2,000 small files / rclone", figures.ratio("nextcloudcmd", "rclone"), "2");
}

fn https(setup: Setup) {
    let guest = Guest::new(setup, 0);
    make_file(&guest.work.join("film"), 1024 * MIB);
    output(guest.node().command(["add", "--name", "film", utf8(&guest.work.join("film"))]));
    guest.rest();
    let DriveClient { address, password } = DriveClient::new(guest.node());
    let copy = guest.work.join("copy");
    for (what, target) in [("into a file", utf8(&copy)), ("discarded", "/dev/null")] {
        let mut figures = Figures::default();
        for scheme in ["https", "http"].repeat(setup.rounds) {
            let mut curl = local_command("curl", guest.node().data_dir());
            curl.args(["-sf", "--cacert", "https-authority.crt", "-o", target]);
            curl.arg(format!("{scheme}://me:{password}@{address}/dav/film"));
            figures.record(scheme, timed(curl));
            let _may_be_absent = fs::remove_file(&copy);
        }
        row_with_goal(&format!("download of 1 GiB {what}, HTTPS / HTTP"), figures.ratio("https", "http"), "1.6");
    }
}

fn parts(setup: Setup) {
    let guest = Guest::new(setup, 0);
    // Syncing is stopped so that the measurement covers only the upload, and not writing the file into the synced
    // folder.
    output(guest.node().command(["sync", "--stop", utf8(&guest.work.join("docs"))]));
    make_file(&guest.work.join("guest/docs/film"), 4096 * MIB);
    guest.rest();
    let before = guest.node().resident_memory();
    output(guest.sync(&["--silent"]));
    assert_eq!(guest.node().json(["ls", "docs/film"])["size"], 4096 * MIB);
    let more = mebibytes(guest.node().peak_memory() - before);
    row_with_goal("further memory for 4 GiB in parts, MiB", format!("{more:.0}"), "100");
}
