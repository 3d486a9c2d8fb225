//! Benchmarks light machines that download one large file.

use std::{thread, time::Duration};

use p2p_tests::process::{
    Daemon, ScratchDir, TIMEOUT,
    namespace::{IpVersion, Lan, skip_reason},
    utf8,
    wait::{check, wait_until},
};

use crate::{
    Setup,
    commands::{output, seconds, sync_disk, timed},
    figures::{Figures, MIB, row_with_goal},
    input::{compare_and_remove, make_file},
    network::Network,
    refuse,
};

#[derive(clap::Args)]
pub struct ReadersOptions {
    #[arg(value_enum, default_values = ["many", "light"])]
    parts: Vec<ReadersPart>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum ReadersPart {
    /// Nine readers of 64 MiB and their holder, each on a line of 100 Mbit/s, beside one reader
    Many,
    /// A get of 512 MiB on a light machine, beside a storing machine that lacks the file
    Light,
}

const READERS: usize = 9;
const SHARED_BYTES: u64 = 64 * MIB;
const LARGE_BYTES: u64 = 512 * MIB;
const RATE: &str = "100mbit";
const QUIET: Duration = Duration::from_secs(1);

pub fn run(setup: Setup, options: &ReadersOptions) {
    for part in &options.parts {
        match part {
            ReadersPart::Many => many(setup),
            ReadersPart::Light => light(setup),
        }
    }
}

fn wait_for_name(reader: &Daemon, name: &str) {
    wait_until("the name has arrived", TIMEOUT, || check(reader.run(["ls"]).text().contains(name), "not yet"));
}

fn many(setup: Setup) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    let lan = Lan::new(READERS + 1, IpVersion::V4);
    let work = ScratchDir::new("readers");
    let network = Network::found_with(lan.on(0, setup.program.daemon().listen::<String>([])), 1);
    let start = |reader| lan.on(reader, network.member_options()).arguments(["--role", "light"]).start();
    let machines = Vec::from_iter((1..=READERS).map(start));
    for machine in &machines {
        let peers = || machine.run(["peers"]).text().lines().count();
        wait_until("all machines are connected", TIMEOUT, || check(peers() == READERS, peers()));
    }
    for machine in 0..=READERS {
        lan.limit(machine, RATE);
        lan.limit_upload(machine, RATE);
    }
    let mut figures = Figures::default();
    for (round, readers) in [1, READERS].repeat(setup.rounds).into_iter().enumerate() {
        let name = format!("film{round}");
        let film = work.join(&name);
        make_file(&film, SHARED_BYTES);
        output(network[0].command(["add", "--name", &name, utf8(&film)]));
        machines[..readers].iter().for_each(|machine| wait_for_name(machine, &name));
        network.settle(QUIET);
        let copies = Vec::from_iter((1..=readers).map(|reader| work.join(format!("copy{reader}"))));
        let gets = machines.iter().zip(&copies).map(|(node, copy)| node.command(["get", &name, utf8(copy)]));
        let sent_before = lan.sent_bytes(0, "eth0");
        let time = seconds(|| thread::scope(|scope| gets.for_each(|get| drop(scope.spawn(|| output(get))))));
        figures.record(&format!("time {readers}"), time);
        let sent = lan.sent_bytes(0, "eth0") - sent_before;
        figures.record(&format!("sent {readers}"), sent as f64 / SHARED_BYTES as f64);
        copies.iter().for_each(|copy| compare_and_remove(&film, copy));
    }
    row_with_goal("times that the holder sends the file", figures.spread(&format!("sent {READERS}")), "2.5");
    row_with_goal("nine downloads / one, s", figures.ratio(&format!("time {READERS}"), "time 1"), "3");
}

fn light(setup: Setup) {
    let work = ScratchDir::new("light");
    let [film, copy] = ["film", "copy"].map(|name| work.join(name));
    make_file(&film, LARGE_BYTES);
    let network = Network::found(setup.program, 1);
    output(network[0].command(["add", "--replicas", "1", "--name", "film", utf8(&film)]));
    let mut figures = Figures::default();
    for role in ["storing", "light"].repeat(setup.rounds) {
        let reader = match role {
            "light" => network.start_light(),
            _ => network.member_options().capacity("16MiB").start(),
        };
        wait_for_name(&reader, "film");
        sync_disk();
        network.settle(QUIET);
        figures.record(role, timed(reader.command(["get", "film", utf8(&copy)])));
        compare_and_remove(&film, &copy);
    }
    row_with_goal("get on a light machine / on a storing one, s", figures.ratio("light", "storing"), "1.15");
}
