//! Benchmarks the repair after the loss of a node, and the removal of a tree, in one run each. Prints `name=value`
//! lines.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::value_parser;
use p2p_tests::process::{
    Cluster, Daemon, Program, ScratchDir,
    placement::{self, chunks_by_node},
    text, tree,
    wait::check,
    wait_until,
};

use crate::{figures::MIB, input::remove};

const K: usize = 3;
const DELAY: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(3600);
/// Limits on bytes moved per byte lost, and on repair time relative to its minimum.
const MAX_MOVED_RATIO: f64 = 1.05;
const MAX_TIME_RATIO: f64 = 1.3;
/// Minimum relative speed of adds and gets during a removal, and its time limit after the grace period.
const MIN_SPEED_RATIO: f64 = 0.8;
const FREE_TIMEOUT: Duration = Duration::from_secs(120);
/// File size of the concurrent load, and duration of its baseline measurement.
const LOAD_BYTES: u64 = 8 * MIB;
const BASELINE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, clap::Subcommand)]
pub enum HealScenario {
    /// Destroys one machine. Repair may move 1.05 bytes per lost byte. After the repair delay, it may take 1.3 times as
    /// long as the largest share needs at the repair rate
    Lost {
        #[arg(default_value_t = 10, value_parser = value_parser!(u8).range(5..=50))]
        nodes: u8,
        /// What the machines hold
        #[arg(default_value_t = 600, value_parser = value_parser!(u64).range(1..=1_000_000))]
        mebibytes: u64,
        /// The repair rate in MiB/s
        #[arg(default_value_t = 4, value_parser = value_parser!(u64).range(1..=1_000_000))]
        rate: u64,
    },
    /// Removes a tree. Its space must be free two minutes after the grace period, while adds and gets keep 0.8 of their
    /// speed
    Removed {
        #[arg(default_value_t = 5, value_parser = value_parser!(u8).range(4..=50))]
        nodes: u8,
        /// Size of the tree
        #[arg(default_value_t = 1024, value_parser = value_parser!(u64).range(1..=1_000_000))]
        mebibytes: u64,
        /// The grace period in seconds
        #[arg(default_value_t = 20, value_parser = value_parser!(u64).range(1..=1_000_000))]
        grace: u64,
    },
}

pub fn run(program: Program, scenario: HealScenario) -> ExitCode {
    let is_within_bounds = match scenario {
        HealScenario::Lost { nodes, mebibytes, rate } => {
            measure_repair(program, nodes.into(), mebibytes * MIB, rate * MIB)
        }
        HealScenario::Removed { nodes, mebibytes, grace } => {
            measure_removal(program, nodes.into(), mebibytes * MIB, Duration::from_secs(grace))
        }
    };
    if is_within_bounds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the transfer protocol bytes that a node has received, including overhead.
fn received(node: &Daemon) -> u64 {
    node.status()["transfers"]["received_bytes"].as_u64().unwrap_or_default()
}

fn measure_repair(program: Program, nodes: usize, bytes: u64, rate: u64) -> bool {
    let settings =
        ["--repair-delay".to_owned(), format!("{}s", DELAY.as_secs()), "--repair-rate".to_owned(), rate.to_string()];
    let mut cluster =
        Cluster::start_with(program, nodes, |_, options| options.capacity("20GiB").arguments(settings.clone()));
    let work = ScratchDir::new("heal");
    let mut sizes: BTreeMap<String, u64> = BTreeMap::new();
    let file = work.join("file");
    // Several nodes add files. The node to be lost adds none, so it has no cached copies.
    let piece = (64 * MIB).min(bytes);
    for number in 0..bytes.div_ceil(piece) {
        let adder = number as usize % (nodes - 1);
        tree::write_random(&file, 900 + number, piece);
        let root = text(&cluster[adder].add(&file)["cid"]);
        let stat = cluster[adder].json(["stat", &root]);
        for row in stat["placement"].as_array().into_iter().flatten() {
            sizes.insert(text(&row["cid"]), row["size"].as_u64().unwrap_or_default());
        }
    }
    let chunks: Vec<String> = sizes.keys().cloned().collect();
    wait_until("all chunks are placed", TIMEOUT, || {
        let wrong = placement::misplaced(&cluster.nodes, &chunks, K);
        check(wrong.is_empty(), wrong.len())
    });
    let (before, then): (Vec<_>, Vec<u64>) =
        (chunks_by_node(&cluster.nodes), cluster.nodes.iter().map(received).collect());
    let ids = cluster.peer_ids();
    let victim = nodes - 1;
    let lost_bytes: u64 = chunks.iter().filter(|cid| before[victim].contains(*cid)).map(|cid| sizes[cid]).sum();
    // Each survivor's share is the bytes it must fetch. The largest share sets the minimum repair time.
    let rest: Vec<&str> = ids[..victim].iter().map(String::as_str).collect();
    let mut shares = vec![0_u64; victim];
    for cid in chunks.iter().filter(|cid| before[victim].contains(*cid)) {
        let nearest = placement::closest(cid, rest.iter().copied(), K);
        for index in (0..victim).filter(|index| nearest.contains(&rest[*index]) && !before[*index].contains(cid)) {
            shares[index] += sizes[cid];
        }
    }
    let began = Instant::now();
    cluster.destroy(victim);
    wait_until("every chunk is on its k closest", TIMEOUT, || {
        let stores = chunks_by_node(&cluster.nodes);
        let lacking = chunks.iter().find(|cid| {
            let nearest = placement::closest(cid, rest.iter().copied(), K);
            (0..victim).any(|index| nearest.contains(&rest[index]) && !stores[index].contains(*cid))
        });
        check(lacking.is_none(), format!("{lacking:?}"))
    });
    let took = began.elapsed().as_secs_f64();
    let moved: u64 = cluster.nodes.iter().zip(&then).map(|(node, then)| received(node) - then).sum();
    let largest = shares.iter().max().copied().unwrap_or_default();
    let minimum = largest as f64 / rate as f64;
    let share_of_lost = moved as f64 / lost_bytes as f64;
    let beside = (took - DELAY.as_secs_f64()) / minimum;
    println!("nodes={nodes}\nlost_bytes={lost_bytes}\nmoved_bytes={moved}\nmoved_per_lost={share_of_lost:.4}");
    println!("repair_delay_s={}\nlargest_share_bytes={largest}\nrepair_rate_bytes={rate}", DELAY.as_secs());
    println!("repair_s={took:.1}\nrepair_s_after_delay_per_share_at_rate={beside:.3}");
    println!("all_lost_at_rate_s={:.1}", lost_bytes as f64 / rate as f64);
    share_of_lost <= MAX_MOVED_RATIO && beside <= MAX_TIME_RATIO
}

/// Adds and gets files one at a time until `done`. Returns each round's add and get time in seconds.
/// `done` receives the bytes of all copies added so far.
fn load(cluster: &Cluster, work: &ScratchDir, first: u64, mut done: impl FnMut(u64) -> bool) -> Vec<(f64, f64)> {
    let (mut rounds, mut stored) = (Vec::new(), 0);
    let (file, copy) = (work.join("load"), work.join("load-copy"));
    for number in first.. {
        if done(stored) {
            break;
        }
        tree::write_random(&file, number, LOAD_BYTES);
        let began = Instant::now();
        let root = text(&cluster[0].add(&file)["cid"]);
        let added = began.elapsed().as_secs_f64();
        let began = Instant::now();
        cluster[1].get(&root, &copy);
        let got = began.elapsed().as_secs_f64();
        remove(&copy);
        rounds.push((added, got));
        for row in cluster[0].json(["stat", &root])["placement"].as_array().into_iter().flatten() {
            let count = |role: &str| row[role].as_array().map_or(0, Vec::len) as u64;
            stored += row["size"].as_u64().unwrap_or_default() * (count("holders") + count("cached"));
        }
    }
    rounds
}

fn mean(seconds: impl Iterator<Item = f64>) -> f64 {
    let all: Vec<f64> = seconds.collect();
    all.iter().sum::<f64>() / all.len().max(1) as f64
}

fn measure_removal(program: Program, nodes: usize, bytes: u64, grace: Duration) -> bool {
    let settings = ["--gc-grace".to_owned(), format!("{}s", grace.as_secs())];
    let cluster =
        Cluster::start_with(program, nodes, |_, options| options.capacity("40GiB").arguments(settings.clone()));
    let work = ScratchDir::new("removed");
    let directory = work.join("tree");
    let piece = (16 * MIB).min(bytes);
    for index in 0..bytes.div_ceil(piece) {
        fs::create_dir_all(&directory).expect("a fresh directory takes another");
        tree::write_random(&directory.join(index.to_string()), 10_000 + index, piece);
    }
    let root = text(&cluster[2].add(&directory)["cid"]);
    fs::remove_dir_all(&directory).expect("what was written can be removed");
    let disks = || -> u64 { cluster.nodes.iter().map(|node| on_disk(&node.data_dir().join("segments"))).sum() };
    let full = disks();

    let began = Instant::now();
    let mut baseline_bytes = 0;
    let baseline = load(&cluster, &work, 20_000, |stored| {
        baseline_bytes = stored;
        began.elapsed() >= BASELINE
    });
    let with_load = disks();
    // Record headers make a chunk slightly larger on disk.
    let disk_per_byte = with_load.saturating_sub(full) as f64 / baseline_bytes as f64;
    cluster[2].run(["rm", &root]).ok();
    let began = Instant::now();
    // The goal is to free 95 % of the tree's space, allowing for the data that the load adds.
    let copies = K as u64;
    let mut took = None;
    let beside = load(&cluster, &work, 30_000, |stored| {
        let expected = with_load + (stored as f64 * disk_per_byte) as u64;
        let goal = expected.saturating_sub(bytes * copies * 19 / 20);
        let freed = disks() <= goal;
        if freed {
            took = Some(began.elapsed());
        }
        freed || began.elapsed() > grace + FREE_TIMEOUT * 3
    });
    // The means include the rounds of the grace period, which run at baseline speed.
    let adds = mean(baseline.iter().map(|round| round.0)) / mean(beside.iter().map(|round| round.0));
    let gets = mean(baseline.iter().map(|round| round.1)) / mean(beside.iter().map(|round| round.1));
    println!("nodes={nodes}\ntree_bytes={bytes}\ndisks_with_tree_bytes={full}\ndisks_afterwards_bytes={}", disks());
    println!("grace_s={}\nfreed_s={:.1}", grace.as_secs(), took.map_or(f64::INFINITY, |took| took.as_secs_f64()));
    println!("rounds_alone={}\nrounds_meanwhile={}", baseline.len(), beside.len());
    println!("add_speed_of_alone={adds:.3}\nget_speed_of_alone={gets:.3}");
    took.is_some_and(|took| took <= grace + FREE_TIMEOUT) && adds >= MIN_SPEED_RATIO && gets >= MIN_SPEED_RATIO
}

/// Returns the total size of the files in a directory.
fn on_disk(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|kind| kind.len()).sum()
}
