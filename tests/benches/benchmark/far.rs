//! Benchmarks reading a tree of small files on a new light machine, whose NAS is behind a distant line.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use p2p_tests::{
    drive::DriveClient,
    mount::Mount,
    process::{
        Daemon, Program, ScratchDir, TIMEOUT,
        link::WanLink,
        namespace::{IpVersion, Lan, skip_reason},
        utf8,
        wait::{check, wait_until},
    },
};

use crate::{
    Setup,
    commands::{Server, command, output, require, seconds, timed},
    figures::{Figures, row, row_with_goal},
    input::make_notes,
    network::Network,
    program_at, refuse,
    sites::Line,
};

#[derive(clap::Args)]
pub struct FarOptions {
    /// Files in the tree
    #[arg(short, long, default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..))]
    files: u64,
    /// Another build, which is measured in the same way
    #[arg(long)]
    beside: Option<PathBuf>,
    #[arg(value_enum, default_values = ["get", "zip", "tar", "export", "pin", "du", "what-if", "ls"])]
    parts: Vec<FarPart>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum FarPart {
    Get,
    Zip,
    Tar,
    Export,
    Pin,
    Du,
    WhatIf,
    /// A first `ls -lR` in the mount
    Ls,
}

const LAPTOP: usize = 0;
const NAS: usize = 1;
const NAS_ADDRESS: &str = "10.94.0.2";
const GATEWAY: &str = "127.0.0.1:8080";
const ROUND_TRIP: Duration = Duration::from_millis(40);
const LINE_BYTES_PER_SECOND: u64 = 12_500_000;
const VERSIONS: usize = 30;
const EDITS_PER_VERSION: usize = 10;

pub fn run(setup: Setup, options: &FarOptions) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    require(&["socat", "rsync", "curl", "fusermount3"]);
    let lan = Lan::new(2, IpVersion::V4);
    let work = ScratchDir::new("far");
    let _line = Line::lay(&lan, &[NAS], WanLink::new(ROUND_TRIP / 2, LINE_BYTES_PER_SECOND), &work);
    let notes = make_notes(&work.join("docs"), options.files);
    let programs = [("ours", Some(setup.program)), ("beside", options.beside.as_deref().map(program_at))];
    let start = |(side, program): (_, Option<Program>)| Some((side, FarNas::start(program?, &lan, &work, &notes)));
    let sides = Vec::from_iter(programs.into_iter().filter_map(start));
    let _rsync = serve_rsync(&lan, &work);

    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        let copy = ScratchDir::new("copy");
        let source = format!("rsync://{NAS_ADDRESS}/docs");
        figures.record("rsync", timed(inside(&lan, LAPTOP, &["rsync", "-az", &source, utf8(copy.path())])));
        for part in &options.parts {
            sides.iter().for_each(|(side, nas)| figures.record(&format!("{side} {part:?}"), nas.time(*part)));
        }
    }
    println!("{} files, {VERSIONS} versions; medians of {}", options.files, setup.rounds);
    for part in &options.parts {
        let ours = format!("ours {part:?}");
        match part {
            FarPart::Zip | FarPart::Tar => {
                row_with_goal(&format!("{part:?} / rsync"), figures.ratio(&ours, "rsync"), "1.5")
            }
            FarPart::Export => row_with_goal("Export / rsync", figures.ratio(&ours, "rsync"), "2"),
            _ => row(&format!("{part:?} / rsync"), figures.ratio(&ours, "rsync")),
        }
        if options.beside.is_some() {
            row("  / the other build", figures.ratio(&ours, &format!("beside {part:?}")));
        }
    }
}

fn inside(lan: &Lan, machine: usize, arguments: &[&str]) -> Command {
    let mut inside = command("nsenter", [lan.namespace(machine)]);
    inside.args(arguments);
    inside
}

fn serve_rsync(lan: &Lan, work: &ScratchDir) -> Server {
    let settings = work.join("rsyncd.conf");
    let module = format!("[docs]\npath = {}\n", utf8(&work.join("docs")));
    fs::write(&settings, format!("use chroot = no\nreverse lookup = no\nuid = 0\ngid = 0\n{module}")).expect("write");
    let daemon = ["rsync", "--daemon", "--no-detach", "--log-file=/dev/null", "--config", utf8(&settings)];
    let server = Server::start(inside(lan, NAS, &daemon), &work.join("rsyncd.log"));
    wait_until("rsync listens", TIMEOUT, || {
        let listing = inside(lan, LAPTOP, &["rsync", &format!("rsync://{NAS_ADDRESS}/")]).output();
        check(listing.is_ok_and(|listing| listing.status.success()), "not yet")
    });
    server
}

struct FarNas<'a> {
    program: Program,
    lan: &'a Lan,
    network: Network,
    /// The root of the last version.
    root: String,
}

impl<'a> FarNas<'a> {
    fn start(program: Program, lan: &'a Lan, work: &ScratchDir, notes: &[PathBuf]) -> Self {
        let network = Network::found_with(lan.on(NAS, program.daemon().listen::<String>([])), 1);
        let mut root = String::new();
        for version in 0..VERSIONS {
            for edit in version * EDITS_PER_VERSION..(version + 1) * EDITS_PER_VERSION {
                // A prime step spreads the edits over the folders.
                let note = &notes[edit * 7_919 % notes.len()];
                fs::write(note, fs::read_to_string(note).expect("it exists") + "edited\n").expect("write");
            }
            root = output(network[0].command(["add", "--keep", "0", "--name", "docs", utf8(&work.join("docs"))]));
        }
        Self { program, lan, network, root: root.trim().to_owned() }
    }

    fn start_laptop(&self) -> Daemon {
        let options = self.network.member_options().default_capacity();
        let options = options.arguments(["--role", "light", "--gateway", GATEWAY]);
        let laptop = self.lan.on(LAPTOP, options).start();
        laptop.wait_for_peers(1);
        wait_until("it has the history", TIMEOUT, || {
            let versions = laptop.run(["history", "docs", "--json"]).text().lines().count();
            check(versions >= VERSIONS, versions)
        });
        self.network.settle(Duration::from_secs(1));
        laptop
    }

    fn time(&self, part: FarPart) -> f64 {
        let work = ScratchDir::new("laptop");
        let laptop = self.start_laptop();
        let target = work.join("target");
        let curl = |arguments: &[&str]| output(inside(self.lan, LAPTOP, &[&["curl", "-sSf"], arguments].concat()));
        match part {
            FarPart::Get => timed(laptop.command(["get", "docs", utf8(&target)])),
            FarPart::Export => timed(laptop.command(["export", "docs", "-o", utf8(&target)])),
            FarPart::Pin => timed(laptop.command(["pin", "docs"])),
            FarPart::Du => timed(laptop.command(["du"])),
            // The command fails, because the files would be lost.
            FarPart::WhatIf => seconds(|| laptop.run(["what-if", self.network[0].peer_id()])),
            FarPart::Tar => {
                seconds(|| curl(&["-o", utf8(&target), &format!("http://{GATEWAY}/ipfs/{}?format=tar", self.root)]))
            }
            FarPart::Zip => {
                let DriveClient { address, password, .. } = DriveClient::with_password(&laptop, "api");
                let login = format!("Authorization: Bearer {password}");
                seconds(|| {
                    let route = format!("http://{address}/api/v1/zip");
                    let posted = curl(&["-H", &login, "--json", r#"{"reference":"docs"}"#, &route]);
                    let posted: serde_json::Value = serde_json::from_str(&posted).expect("JSON");
                    let url = format!("http://{address}{}", posted["url"].as_str().expect("a URL"));
                    curl(&["-H", &login, "-o", utf8(&target), &url])
                })
            }
            FarPart::Ls => {
                // A mount that was started in the laptop's namespaces would be invisible here.
                let arguments = ["--data-dir", utf8(laptop.data_dir()), "mount", utf8(&target)];
                let mount = Mount::spawn(command(self.program.0, arguments), &target);
                timed(command("ls", ["-lR", utf8(&mount.path().join("docs"))]))
            }
        }
    }
}
