//! Runs the chaos test (`scripts/chaos.sh`) and prints its counters as `name=value` lines.
//!
//! Exit codes: 0 all invariants held, 1 one was violated (the seed and events are on stderr), 2 usage error.

use std::{process::ExitCode, time::Duration};

use p2p_tests::{
    chaos::{self, ChaosConfig},
    process::Program,
};

const USAGE: &str = "chaos [--minutes M] [--seed S] [-n N] [--two-way] [--sites] [--sabotage] [--aloud] [--logs DIR]";

fn main() -> ExitCode {
    let config = match parse_args(std::env::args().skip(1)) {
        Ok(config) => config,
        Err(reason) => {
            eprintln!("chaos: {reason}\nusage: {USAGE}");
            return ExitCode::from(2);
        }
    };
    let (seed, verbose) = (config.seed, config.verbose);
    let run = chaos::run(config);
    println!("seed={seed}");
    println!("seconds={}", run.log.elapsed().as_secs());
    for (name, value) in run.log.counts() {
        println!("{name}={value}");
    }
    let violations = run.log.violations();
    if violations.is_empty() {
        return ExitCode::SUCCESS;
    }
    if !verbose {
        run.log.events().iter().for_each(|event| eprintln!("{event}"));
    }
    for violation in violations {
        eprintln!("chaos: {violation}");
    }
    eprintln!("chaos: failed with --seed {seed}");
    ExitCode::FAILURE
}

fn parse_args(mut args: impl Iterator<Item = String>) -> Result<ChaosConfig, String> {
    let exe = std::env::current_exe().map_err(|error| error.to_string())?;
    let program = exe.with_file_name("p2p-node-tested");
    if !program.exists() {
        return Err(format!("{} is not built", program.display()));
    }
    // The leak is harmless: the process runs one test.
    let mut config = ChaosConfig::new(Program(Box::leak(program.to_string_lossy().into_owned().into_boxed_str())));
    while let Some(arg) = args.next() {
        let mut number = |min: f64, max: f64| {
            let value = args.next().and_then(|text| text.parse().ok());
            let value = value.filter(|value: &f64| (min..=max).contains(value));
            value.ok_or(format!("{arg} takes a number from {min} to {max}"))
        };
        match arg.as_str() {
            "--logs" => config.logs = Some(args.next().ok_or("--logs takes a directory")?.into()),
            "--minutes" => config.time = Duration::from_secs_f64(number(0.0, 100_000.0)? * 60.0),
            "--seed" => config.seed = number(0.0, f64::from(u32::MAX))? as u64,
            "-n" => config.nodes = number(5.0, 50.0)? as usize,
            "--two-way" => config.two_way = true,
            "--sites" => config.sites = true,
            "--sabotage" => config.sabotage = true,
            "--aloud" => config.verbose = true,
            _ => return Err(format!("unknown argument {arg}")),
        }
    }
    Ok(config)
}
