//! Benchmarks a second site behind a slow line: whether it delays the house, and how well it uses the line.

use std::{fs, net::UdpSocket, path::Path, thread::sleep, time::Duration};

use p2p_tests::process::{
    Daemon, Program, ScratchDir,
    link::WanLink,
    namespace::{IpVersion, Lan, skip_reason},
    utf8,
    wait::{check, poll_until},
};

use crate::{
    Setup,
    commands::{Server, command, output, require, seconds, timed},
    figures::{Figures, MIB, row, row_with_goal},
    input::{compare_and_remove, make_file, make_files, remove},
    network::Network,
    refuse,
};

#[derive(clap::Args)]
pub struct SitesOptions {
    /// The size of the added file, in MiB
    #[arg(short, long, default_value_t = 64)]
    size: u64,
    #[arg(value_enum, default_values = ["add", "line"])]
    parts: Vec<SitesPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum SitesPart {
    /// An add, and two-way saves while its file crosses the line, with and without the far site
    Add,
    /// The time and traffic until the file is at the far site, and a get at home
    Line,
}

const HOME: [usize; 3] = [0, 1, 2];
const FAR: [usize; 3] = [3, 4, 5];
const LINE_BYTES_PER_SECOND: u64 = 1_000_000;
const ROUND_TRIP: Duration = Duration::from_millis(30);
const SAVES: usize = 3;
const SAVE_BYTES: u64 = 200_000;
const PATIENCE: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(10);

pub fn run(setup: Setup, options: &SitesOptions) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    require(&["socat"]);
    for part in &options.parts {
        match part {
            SitesPart::Add => add(setup, options.size * MIB),
            SitesPart::Line => line(setup, options.size * MIB),
        }
    }
}

/// An Ethernet link between the two sides of a LAN, whose frames pass through a [`WanLink`] as datagrams.
pub struct Line {
    pub link: WanLink,
    _ends: [Server; 2],
}

impl Line {
    /// Moves the `far_side` of the LAN behind `link`. Its traffic counts as the link's upload.
    pub fn lay(lan: &Lan, far_side: &[usize], link: WanLink, work: &ScratchDir) -> Self {
        let port = UdpSocket::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a free port").port();
        let devices = ["home", "far"].map(|side| format!("{side}{}", std::process::id()));
        let end = |device: &str, socket: String| {
            let tap = format!("TUN,tun-type=tap,iff-no-pi,tun-name={device}");
            let mut server = Server::start(command("socat", [&tap, &socket]), &work.join(device));
            server.wait_until(|_| Path::new("/sys/class/net").join(device).exists().then_some(()));
            server
        };
        let home = end(&devices[0], format!("UDP4-LISTEN:{port},bind=127.0.0.1"));
        let far = end(&devices[1], format!("UDP4:127.0.0.1:{}", link.proxy_udp(port, 0)));
        lan.partition(far_side);
        lan.adopt_line([&devices[0], &devices[1]]);
        Self { link, _ends: [home, far] }
    }
}

fn wait_until_home_can_be_lost(node: &Daemon) {
    let can_be_lost = || check(node.status()["sites"][0]["can_be_lost"] == true, "it cannot");
    poll_until("home can be lost", PATIENCE, Duration::from_millis(500), can_be_lost);
}

/// The daemons of one run. The fields are dropped in this order.
struct Sites {
    network: Network,
    line: Line,
    work: ScratchDir,
    _lan: Lan,
}

impl Sites {
    fn start(program: Program, has_far_site: bool) -> Self {
        let lan = Lan::new(HOME.len() + FAR.len(), IpVersion::V4);
        let work = ScratchDir::new("sites");
        let line = Line::lay(&lan, &FAR, WanLink::new(ROUND_TRIP / 2, LINE_BYTES_PER_SECOND), &work);
        let options = program.daemon().listen::<String>([]).environment("P2P_NODE_SITE", "home");
        let mut network = Network::found_with(lan.on(HOME[0], options), 1);
        for index in &HOME[1..] {
            network.add(|options| lan.on(*index, options));
        }
        for index in FAR.into_iter().filter(|_| has_far_site) {
            network.add(|options| lan.on(index, options).arguments(["--site", "cottage"]));
        }
        Self { network, line, work, _lan: lan }
    }

    /// Adds a new file on the quiet network, and returns the seconds that this takes.
    fn add_film(&self, bytes: u64) -> f64 {
        let [film, ballast] = ["film", "ballast"].map(|name| self.work.join(name));
        make_file(&film, bytes);
        self.network.settle(Duration::from_secs(2));
        // A virtual machine may have returned its free memory to the host, and would then wait for it in some runs.
        make_file(&ballast, 6 * bytes);
        remove(&ballast);
        timed(self.network[0].command(["add", "--name", "film", utf8(&film)]))
    }
}

fn add(setup: Setup, bytes: u64) {
    let mut figures = Figures::default();
    for (has_far_site, label) in [(false, "without"), (true, "with")].repeat(setup.rounds) {
        let sites = Sites::start(setup.program, has_far_site);
        let folders = ["desk", "laptop"].map(|machine| sites.work.join(machine));
        make_files(&folders[0], "small", 100, 1000);
        for (node, folder) in sites.network.nodes.iter().zip(&folders) {
            output(node.command(["sync", "--two-way", "--name", "docs", utf8(folder)]));
        }
        figures.record(&format!("add {label}"), sites.add_film(bytes));
        for name in (0..SAVES).map(|number| format!("save-{number}")) {
            make_file(&sites.work.join(&name), SAVE_BYTES);
            sleep(Duration::from_secs(2));
            let time = seconds(|| {
                fs::rename(sites.work.join(&name), folders[0].join(&name)).expect("a writable directory");
                poll_until("the file has arrived", PATIENCE, POLL, || {
                    check(folders[1].join(&name).exists(), "not yet")
                });
            });
            figures.record(&format!("save {label}"), time);
        }
    }
    row_with_goal("add, with / without a far site", figures.ratio("add with", "add without"), "1.2");
    row("add with it, s", figures.spread("add with"));
    row("add without it, s", figures.spread("add without"));
    row_with_goal("two-way save, with / without it", figures.ratio("save with", "save without"), "1.2");
}

fn line(setup: Setup, bytes: u64) {
    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        let sites = Sites::start(setup.program, true);
        let Sites { network, line: Line { link, .. }, work, .. } = &sites;
        let before = link.bytes_down();
        let time = sites.add_film(bytes) + seconds(|| wait_until_home_can_be_lost(&network[0]));
        figures.record("seconds", time);
        figures.record("covered", time * LINE_BYTES_PER_SECOND as f64 / bytes as f64);
        figures.record("crossed", (link.bytes_down() - before) as f64 / bytes as f64);

        let before = link.bytes_up();
        output(network[1].command(["get", "film", "-o", utf8(&work.join("copy"))]));
        figures.record("get", 100.0 * (link.bytes_up() - before) as f64 / bytes as f64);
        compare_and_remove(&work.join("film"), &work.join("copy"));
    }
    row_with_goal("bytes over the line, with headers / file", format!("{:.2}", figures.most("crossed")), "1.15");
    row_with_goal("until home can be lost / the line's minimum", format!("{:.2}", figures.most("covered")), "1.3");
    row("until home can be lost, s", figures.spread("seconds"));
    row_with_goal("share of a get that crosses the line, %", format!("{:.2}", figures.most("get")), "1");
}
