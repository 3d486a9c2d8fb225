//! Benchmarks networks of many machines. Each daemon has its own network namespace on a shared bridge, and traffic is
//! counted at its interface, including all headers.

use std::{
    fs,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use p2p_tests::process::{
    Daemon, DaemonOptions, Program, ScratchDir,
    namespace::{IpVersion, Lan, skip_reason},
    placement::{chunks, misplaced},
    text, tree, utf8,
    wait::check,
    wait_until,
};

use crate::{
    figures::{MIB, row, row_with_goal},
    refuse,
};

const PATIENCE: Duration = Duration::from_secs(600);
const READERS: usize = 30;
/// The time to wait for trailing traffic. Gossip keeps announcing a new message to further peers for six seconds.
const AFTERMATH: Duration = Duration::from_secs(7);

#[derive(clap::Args)]
pub struct FleetOptions {
    /// Number of daemons
    #[arg(short, default_value_t = 100, value_parser = clap::value_parser!(u16).range(11..=250))]
    nodes: u16,
    /// Seconds to wait after the last join, and then to measure the traffic at rest
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    seconds: u64,
    /// Run only this part
    #[arg(long)]
    only: Option<FleetPart>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum FleetPart {
    Traffic,
    Disks,
    Reunion,
}

struct Fleet {
    // This field comes first so that the daemons are dropped before their namespaces.
    nodes: Vec<Daemon>,
    lan: Lan,
    work: ScratchDir,
}

impl Fleet {
    fn new(size: usize) -> Self {
        Self { nodes: Vec::new(), lan: Lan::new(size, IpVersion::V4), work: ScratchDir::new("fleet") }
    }

    /// Starts a daemon on the default addresses. It is given only the join code to find the other machines.
    fn join(&mut self, options: DaemonOptions) {
        let number = self.nodes.len();
        let code = self.nodes.first().map(|founder| text(&founder.json(["network", "code"])["code"]));
        let options = options.listen::<String>([]).environment("P2P_NODE_JOIN", &code.unwrap_or_default());
        let node = self.lan.on(number, options).arguments(["--label".to_owned(), format!("m{number:03}")]).start();
        wait_until("it has met the others", PATIENCE, || {
            check(node.known_peers() as usize >= number, node.known_peers())
        });
        self.nodes.push(node);
    }

    /// Returns the bytes that all machines send during `work`.
    fn sent_during(&self, work: impl FnOnce()) -> f64 {
        let sent = |node: &Daemon| {
            let devices = fs::read_to_string(format!("/proc/{}/net/dev", node.pid())).expect("the daemon runs");
            // In `/proc/net/dev`, eight receive counters precede the transmitted bytes.
            let count = devices.split_once("eth0:").and_then(|(_, counts)| counts.split_whitespace().nth(8));
            count.and_then(|count| count.parse::<f64>().ok()).expect("a count")
        };
        let before: f64 = self.nodes.iter().map(sent).sum();
        work();
        self.nodes.iter().map(sent).sum::<f64>() - before
    }

    fn file(&self, seed: u64, bytes: u64) -> String {
        let path = self.work.join("input");
        fs::write(&path, tree::seeded_bytes(seed, bytes as usize)).expect("a writable directory");
        utf8(&path).to_owned()
    }

    fn last(&self) -> &Daemon {
        &self.nodes[self.nodes.len() - 1]
    }

    fn named_add(&self, goal: &str) {
        let count = self.nodes.len();
        let bytes = self.sent_during(|| {
            for number in 0..4 {
                self.last()
                    .run(["add", "--name", &format!("note-{count}"), &self.file(4 * count as u64 + number, 100)])
                    .ok();
            }
            sleep(AFTERMATH);
        });
        let title = format!("a named add of 100 bytes among {count}, KB for each machine");
        row_with_goal(&title, format!("{:.1}", bytes / 4e3 / count as f64), goal);
    }

    fn crowd(&self) {
        let cid = text(&self.nodes[0].json(["add", &self.file(1, 16 * MIB)])["cid"]);
        let readers = &self.nodes[self.nodes.len().saturating_sub(READERS).max(1)..];
        let bytes = self.sent_during(|| {
            thread::scope(|scope| {
                for reader in readers {
                    let mut get = reader.command(["get", "-q", &cid, "-o", utf8(&self.work.join(reader.peer_id()))]);
                    scope.spawn(move || assert!(get.output().expect("it starts").status.success()));
                }
            });
            // Responses that a reader no longer waits for may still be in transit.
            sleep(AFTERMATH);
        });
        let ratio = bytes / (readers.len() as u64 * 16 * MIB) as f64;
        row_with_goal(
            &format!("bytes sent / bytes read, {} readers at once", readers.len()),
            format!("{ratio:.2}"),
            "1.2",
        );
    }

    fn soundness(&self) {
        let file = self.file(2, 100 << 10);
        self.last().run(["add", "--name", "placed", "--chunker", "size-1024", &file]).ok();
        let misplaced = misplaced(&self.nodes, &chunks(self.last(), "placed"), 3).len();
        let content = fs::read(&file).expect("it was just written");
        let readers = self.nodes.iter().filter(|node| node.run(["cat", "placed"]).stdout == content).count();
        let mut away = 0;
        for node in &self.nodes {
            let status = node.json(["status", "--check"]);
            away += status["machines"].as_array().into_iter().flatten().filter(|of| of["state"] == "away").count();
        }
        row("daemons that join, hear of a name and read it", format!("{readers} of {}", self.nodes.len()));
        row_with_goal("chunks not on their 3 closest; machines wrongly away", format!("{misplaced}; {away}"), "0; 0");
        row("lines of `status`", self.last().run(["status"]).text().lines().count());
    }
}

pub fn run(program: Program, options: &FleetOptions) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    let runs = |part| options.only.is_none_or(|only| only == part);
    if runs(FleetPart::Traffic) {
        traffic(program, options);
    }
    if runs(FleetPart::Disks) {
        disks(program);
    }
    if runs(FleetPart::Reunion) {
        reunion(program);
    }
}

fn traffic(program: Program, options: &FleetOptions) {
    let count = usize::from(options.nodes);
    // All namespaces share the kernel's neighbour (ARP) table, whose default limit is enough for only 32 machines.
    let limit = fs::read_to_string("/proc/sys/net/ipv4/neigh/default/gc_thresh3").unwrap_or_default();
    if limit.trim().parse::<usize>().is_ok_and(|limit| limit < count * count) {
        refuse(format!("raise net.ipv4.neigh.default.gc_thresh2 and gc_thresh3 to {} with sysctl", 2 * count * count));
    }
    let mut fleet = Fleet::new(count);
    while fleet.nodes.len() < count {
        fleet.join(program.daemon().mdns());
        if fleet.nodes.len() == 10 {
            sleep(3 * AFTERMATH);
            fleet.named_add("9");
        }
    }
    let rest = Duration::from_secs(options.seconds);
    sleep(rest);
    let daily = fleet.sent_during(|| sleep(rest)) / rest.as_secs_f64() * 86_400.0 / count as f64;
    row_with_goal("at rest, MB a day for each machine", format!("{:.0}", daily / 1e6), "60");
    fleet.named_add("16");
    fleet.crowd();
    fleet.soundness();
}

/// Measures how well disks of unequal size are used, by adding files from a light machine until an add cannot store all
/// copies.
fn disks(program: Program) {
    let sizes = [[128; 4].as_slice(), &[4; 36]].concat();
    let mut fleet = Fleet::new(sizes.len() + 1);
    for size in &sizes {
        fleet.join(program.daemon().mdns().capacity(&format!("{size}MiB")));
    }
    fleet.join(program.daemon().mdns().capacity("0"));
    let mut added = Vec::new();
    loop {
        let file = fleet.file(added.len() as u64, 2 * MIB);
        let add = fleet.last().command(["add", "-q", "--chunker", "size-131072", &file]).output().expect("it starts");
        if !add.status.success() {
            break;
        }
        added.push(String::from_utf8_lossy(&add.stdout).trim().to_owned());
    }
    let percent = 100 * 3 * 2 * added.len() / sizes.iter().sum::<usize>();
    row(
        "room used, 4 large disks and 36 of a 32nd their size",
        format!("{:<30} goal: at least 80 %", format!("{percent} %")),
    );
    let requests = || fleet.last().status()["transfers"]["requested_chunks"].as_f64().unwrap_or(f64::NAN);
    let before = requests();
    for cid in &added {
        fleet.last().run(["cat", cid]).ok();
    }
    // A file has 16 leaves and a root.
    let each = (requests() - before) / (17 * added.len()) as f64;
    row_with_goal("requests for a chunk when the small disks are full", format!("{each:.2}"), "4");
}

/// Measures how soon two machines without mDNS reconnect after their link has been down for a simulated week.
fn reunion(program: Program) {
    let directories = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let library = directories.map(|of| of.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
    let library = library.unwrap_or_else(|| refuse("libfaketime is not installed"));
    let mut fleet = Fleet::new(2);
    let clock = fleet.work.join("clock");
    let set_clock = |hours: u32| {
        fs::write(clock.with_extension("next"), format!("+{hours}h")).expect("a writable directory");
        fs::rename(clock.with_extension("next"), &clock).expect("a writable directory");
    };
    set_clock(0);
    for _ in 0..2 {
        let options = program.daemon().environment("LD_PRELOAD", utf8(&library));
        fleet.join(options.environment("FAKETIME_TIMESTAMP_FILE", utf8(&clock)).environment("FAKETIME_NO_CACHE", "1"));
    }
    // Without this restart, the second machine would keep dialling the address in the join code.
    fleet.nodes[1].terminate();
    fleet.nodes[1].restart();
    let peers = |count| {
        wait_until("the link counts", PATIENCE, || {
            check(fleet.nodes.iter().all(|node| node.known_peers() == count), "not yet")
        })
    };
    peers(1);
    fleet.lan.partition(&[1]);
    for hours in (6..=7 * 24).step_by(6) {
        set_clock(hours);
        sleep(Duration::from_secs(1));
    }
    peers(0);
    // Wait for the last dial to fail before the link is restored.
    sleep(Duration::from_secs(11));
    fleet.lan.rejoin(&[1]);
    let began = Instant::now();
    peers(1);
    row_with_goal("two machines meet after a week without a link, s", began.elapsed().as_secs(), "600");
}
