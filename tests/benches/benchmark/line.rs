//! Benchmarks a two-way folder on a laptop with a slow connection. The desktop and the NAS have fast connections.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

use p2p_tests::process::{
    Program, ScratchDir,
    namespace::{IpVersion, Lan, skip_reason},
    utf8,
    wait::{check, poll_until},
};

use crate::{
    Setup,
    commands::{output, seconds},
    figures::{Figures, MIB, mebibytes, row_with_goal},
    input::make_file,
    network::Network,
    program_at, refuse,
};

#[derive(clap::Args)]
pub struct LineOptions {
    /// Another build to measure in the same way, relative to the project
    #[arg(long)]
    beside: Option<PathBuf>,
    #[arg(value_enum, default_values = ["edit", "resume", "upload", "download", "repair"])]
    parts: Vec<LinePart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum LinePart {
    /// What a light laptop receives for an edit of 3 bytes in 24 MiB
    Edit,
    /// What it receives of 40 MiB, if it is stopped at three quarters
    Resume,
    /// Small saves in both directions while it sends a film at 8 Mbit/s
    Upload,
    /// The same while it fetches one
    Download,
    /// The same while a laptop that stores copies catches up on one
    Repair,
}

const DESK: usize = 0;
const LAPTOP: usize = 2;
const RATE: &str = "8mbit";
/// The size of the large file. Its transfer outlasts the concurrent saves, even if each save takes half a minute.
const FILM_BYTES: u64 = 240 * MIB;
const PATIENCE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(20);

/// Three machines, of which the desktop and the laptop sync the folder.
struct House {
    network: Network,
    lan: Lan,
    work: ScratchDir,
}

impl House {
    fn new(program: Program, laptop_role: &str) -> Self {
        let lan = Lan::new(3, IpVersion::V4);
        let mut network = Network::found_with(lan.on(0, program.daemon().listen::<String>([])), 1);
        network.add(|options| lan.on(1, options));
        // The others do not count a light machine among their peers, so only the laptop is waited for.
        let laptop = lan.on(LAPTOP, network.member_options()).arguments(["--role", laptop_role]).start();
        laptop.wait_for_peers(2);
        network.nodes.push(laptop);
        let house = Self { network, lan, work: ScratchDir::new("line") };
        fs::create_dir(house.file(DESK, "")).expect("a writable directory");
        make_file(&house.file(DESK, "note"), 1000);
        house.sync(DESK);
        house.sync(LAPTOP);
        house
    }

    fn file(&self, machine: usize, name: &str) -> PathBuf {
        self.work.join(machine.to_string()).join(name)
    }

    fn sync(&self, machine: usize) {
        output(self.network[machine].command(["sync", "--two-way", "--name", "docs", utf8(&self.file(machine, ""))]));
    }

    fn add_film(&self, machine: usize, bytes: u64) {
        make_file(&self.work.join("film"), bytes);
        fs::rename(self.work.join("film"), self.file(machine, "film")).expect("a writable directory");
    }

    fn wait_for(&self, name: &str) {
        let is_equal = |one: &Path, other: &Path| other.exists() && fs::read(one).ok() == fs::read(other).ok();
        let has_arrived = || check(is_equal(&self.file(DESK, name), &self.file(LAPTOP, name)), "not yet");
        poll_until("the file is on both disks", PATIENCE, POLL, has_arrived);
    }

    /// Returns the bytes that the laptop has sent and received, including headers.
    fn carried(&self) -> u64 {
        self.lan.received_bytes(LAPTOP) + self.lan.sent_bytes(LAPTOP, "eth0")
    }

    fn wait_for_bytes(&self, bytes: u64) {
        poll_until("the transfer has come so far", PATIENCE, POLL, || check(self.carried() >= bytes, "it has not"));
    }

    fn slow_down(&self) {
        self.lan.limit(LAPTOP, RATE);
        self.lan.limit_upload(LAPTOP, RATE);
    }

    /// Makes saves alternately on each machine, and returns the median and range of their durations in seconds.
    fn time_saves(&self, rounds: usize) -> String {
        self.wait_for_bytes(self.carried() + 6 * MIB);
        let mut figures = Figures::default();
        for machine in [DESK, LAPTOP].repeat(rounds) {
            let save = || {
                make_file(&self.file(machine, "note"), 1000);
                self.wait_for("note");
            };
            figures.record("save", seconds(save));
            sleep(Duration::from_secs(4));
        }
        figures.spread("save")
    }
}

pub fn run(setup: Setup, options: &LineOptions) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    let programs: Vec<_> = [setup.program].into_iter().chain(options.beside.as_deref().map(program_at)).collect();
    for part in &options.parts {
        let (name, measure, goal): (_, fn(Program, usize) -> String, _) = match part {
            LinePart::Edit => ("an edit of 3 bytes in 24 MiB: MiB received", edit, "2.5"),
            LinePart::Resume => ("a download that is stopped at 3/4: bytes / size", resume, "1.15"),
            LinePart::Upload => ("a small save beside an upload, s", upload, "10"),
            LinePart::Download => ("a small save beside a download, s", download, "10"),
            LinePart::Repair => ("a small save beside a repair, s", repair, "10"),
        };
        let figures: Vec<_> = programs.iter().map(|program| measure(*program, setup.rounds)).collect();
        row_with_goal(name, figures.join(" beside "), goal);
    }
}

fn edit(program: Program, rounds: usize) -> String {
    let house = House::new(program, "light");
    house.add_film(DESK, 24 * MIB);
    house.wait_for("film");
    let mut figures = Figures::default();
    for round in 0..rounds {
        let before = house.lan.received_bytes(LAPTOP);
        let film = fs::File::options().write(true).open(house.file(DESK, "film"));
        film.and_then(|film| film.write_all_at(format!("{round:03}").as_bytes(), 5_000_000)).expect("a writable file");
        house.wait_for("film");
        figures.record("edit", mebibytes(house.lan.received_bytes(LAPTOP) - before));
    }
    figures.spread("edit")
}

fn resume(program: Program, _: usize) -> String {
    const BYTES: u64 = 40 * MIB;
    let mut house = House::new(program, "light");
    house.slow_down();
    let received = |house: &House| house.network[LAPTOP].status()["transfers"]["received_bytes"].as_u64().unwrap_or(0);
    house.add_film(DESK, BYTES);
    let has_most = || check(received(&house) >= BYTES * 3 / 4, "not yet");
    poll_until("three quarters have arrived", PATIENCE, 10 * POLL, has_most);
    let first = received(&house);
    house.network.nodes[LAPTOP].terminate();
    house.network.nodes[LAPTOP].restart();
    house.wait_for("film");
    format!("{:.2}", (first + received(&house)) as f64 / BYTES as f64)
}

fn upload(program: Program, rounds: usize) -> String {
    let house = House::new(program, "light");
    house.slow_down();
    house.add_film(LAPTOP, FILM_BYTES);
    house.time_saves(rounds)
}

fn download(program: Program, rounds: usize) -> String {
    let house = House::new(program, "light");
    house.slow_down();
    house.add_film(DESK, FILM_BYTES);
    house.time_saves(rounds)
}

fn repair(program: Program, rounds: usize) -> String {
    let mut house = House::new(program, "full");
    house.network.nodes[LAPTOP].terminate();
    house.add_film(DESK, FILM_BYTES);
    house.sync(DESK);
    house.slow_down();
    house.network.nodes[LAPTOP].restart();
    house.time_saves(rounds)
}
