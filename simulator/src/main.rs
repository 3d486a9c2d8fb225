//! `simulate`: runs a large network through days of churn and prints the cost.

use clap::Parser;
use p2p_simulator::{
    churn::{ChurnPlan, run},
    homes, offices,
    stats::RunStats,
    trace::Trace,
    world::quick_settings,
};

/// Runs the repair loop of a large network through days of churn, on simulated time, and prints what it cost.
#[derive(Parser)]
struct Options {
    /// Initial number of nodes; above 2,000, audit costs are estimated in closed form
    #[arg(long, default_value_t = 1000)]
    nodes: usize,
    /// Number of days measured
    #[arg(long, default_value_t = 7)]
    days: u32,
    /// Random seed; the same seed gives the same output
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Copies of each chunk
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    replicas: u8,
    /// Total number of distinct 1 MiB chunks [default: 100,000 per node]
    #[arg(long)]
    chunks: Option<u64>,
    /// Mean chunks per file; sizes are log-normal
    #[arg(long, default_value_t = 1000)]
    files_of: u64,
    /// Permanent departures plus joins per day [default: 4% of the nodes]
    #[arg(long)]
    departures_a_day: Option<f64>,
    /// Fraction of --departures-a-day that are joins
    #[arg(long, default_value_t = 0.5)]
    joins: f64,
    /// Restarts per day, each within the repair delay [default: each node once a week]
    #[arg(long)]
    restarts_a_day: Option<f64>,
    /// Fraction of nodes that sleep each night
    #[arg(long, default_value_t = 0.1)]
    sleepers: f64,
    /// Disks lost per day by nodes that keep their identity [default: 0.2% of the nodes]
    #[arg(long)]
    wipes_a_day: Option<f64>,
    /// Disks per day that become full for half a day [default: 0.2% of the nodes]
    #[arg(long)]
    full_a_day: Option<f64>,
    /// Files added per day; half as many are removed [default: 10% of the nodes, at most 100]
    #[arg(long)]
    adds_a_day: Option<f64>,
    /// Runs this many small random networks instead, from --seed on, and prints a line for each
    #[arg(long, value_name = "SEEDS")]
    survey: Option<u64>,
    /// Makes the networks of --survey homes: unequal disks, laptops and archives
    #[arg(long, requires = "survey")]
    homes: bool,
    /// Makes them offices: a few large disks among many small ones, and machines that leave
    #[arg(long, requires = "survey", conflicts_with = "homes")]
    offices: bool,
}

/// Runs the random small-network trace of each seed, as the test suite does, but prints each result and continues after
/// a violation.
fn survey(seeds: impl Iterator<Item = u64>) {
    for seed in seeds {
        let trace = Trace::small(seed, &quick_settings());
        let result = trace.run(quick_settings(), false).violation.unwrap_or_else(|| "ok".to_owned());
        println!("seed={seed} nodes={} events={} {result}", trace.nodes, trace.events.len());
    }
}

fn survey_private(seeds: impl Iterator<Item = u64>, run: fn(u64) -> Result<RunStats, String>) {
    for seed in seeds {
        match run(seed) {
            Ok(stats) => println!("seed={seed} fetched={} evicted={} ok", stats.pulls, stats.evicted),
            Err(violation) => println!("seed={seed} {violation}"),
        }
    }
}

fn main() {
    let options = Options::parse();
    if let Some(count) = options.survey {
        let seeds = options.seed..options.seed.saturating_add(count);
        return if options.homes {
            survey_private(seeds, homes::run)
        } else if options.offices {
            survey_private(seeds, offices::run)
        } else {
            survey(seeds)
        };
    }
    let usual = ChurnPlan::new(options.nodes.max(1));
    let plan = ChurnPlan {
        days: options.days.max(1),
        seed: options.seed,
        replicas: options.replicas,
        chunks: options.chunks.unwrap_or(usual.chunks),
        chunks_per_file: options.files_of.max(1),
        departures_a_day: options.departures_a_day.unwrap_or(usual.departures_a_day),
        joins: options.joins.clamp(0.0, 1.0),
        restarts_a_day: options.restarts_a_day.unwrap_or(usual.restarts_a_day),
        sleepers: options.sleepers.clamp(0.0, 1.0),
        wipes_a_day: options.wipes_a_day.unwrap_or(usual.wipes_a_day),
        full_a_day: options.full_a_day.unwrap_or(usual.full_a_day),
        adds_a_day: options.adds_a_day.unwrap_or(usual.adds_a_day),
        ..usual
    };
    print!("{}", run(&plan));
}
