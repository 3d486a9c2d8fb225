//! Benchmarks how `add` and `get` scale, by running each input at 1/8, 1/4, 1/2 and all of its full size. Every run
//! uses two new daemons.

use std::path::Path;

use p2p_tests::process::{ScratchDir, utf8};

use crate::{
    Setup,
    commands::{output, seconds, sync_disk, timed},
    figures::{Figures, MIB, mebibytes},
    input::{compare_and_remove, make_file, make_tree, remove},
    network::Network,
};

#[derive(clap::Args)]
pub struct GrowthOptions {
    /// Size of the largest file in GiB; 0 skips the series. The run needs three times as much disk space
    #[arg(short, long, default_value_t = 10)]
    gibibytes: u32,
    /// Largest number of small files; 0 skips the series
    #[arg(short, long, default_value_t = 100_000)]
    files: u32,
    /// Largest number of chunks of 1 KiB; 0 skips the series
    #[arg(short, long, default_value_t = 1_000_000)]
    chunks: u32,
}

/// A kind of input that is measured at several sizes.
struct Series {
    unit: &'static str,
    largest: u64,
    make: fn(&Path, u64),
    add_options: &'static [&'static str],
}

pub fn run(setup: Setup, options: &GrowthOptions) {
    println!("medians of {} (min–max); x is the time relative to the row above, so 2 is linear", setup.rounds);
    println!("{:<24} {:<24} {:<6} {:<24} {:<6} peaks of adder and reader, MiB", "", "add, s", "x", "get, s", "x");
    let all = [
        Series {
            unit: "MiB in a file",
            largest: u64::from(options.gibibytes) * 1024,
            make: |path, count| make_file(path, count * MIB),
            add_options: &[],
        },
        Series { unit: "files", largest: options.files.into(), make: make_tree, add_options: &[] },
        Series {
            unit: "chunks",
            largest: options.chunks.into(),
            make: |path, count| make_file(path, count * 1024),
            add_options: &["--chunker", "size-1KiB"],
        },
    ];
    all.iter().filter(|series| series.largest > 0).for_each(|series| run_series(setup, series));
}

fn run_series(setup: Setup, series: &Series) {
    let mut rows = [8, 4, 2, 1].map(|divisor| (series.largest.div_ceil(divisor), Figures::default()));
    for _ in 0..setup.rounds {
        rows.iter_mut().for_each(|(count, figures)| measure(setup, series, *count, figures));
    }
    let mut above: Option<&Figures> = None;
    for (count, figures) in &rows {
        let [add, get] = ["add", "get"].map(|name| {
            let growth = above.map(|above| format!("{:.2}", figures.median(name) / above.median(name)));
            format!("{:<24} {:<6}", figures.spread(name), growth.unwrap_or_default())
        });
        let label = format!("{count} {}", series.unit);
        println!("{label:<24} {add} {get} {:.0}, {:.0}", figures.median("adder"), figures.median("reader"));
        above = Some(figures);
    }
}

fn measure(setup: Setup, series: &Series, count: u64, figures: &mut Figures) {
    let work = ScratchDir::new("growth");
    let [input, copy] = ["input", "copy"].map(|name| work.join(name));
    (series.make)(&input, count);
    let network = Network::found(setup.program, 1);
    let mut add = network[0].command(["add", "--replicas", "1", utf8(&input)]);
    add.args(series.add_options);
    sync_disk();
    let mut root = String::new();
    figures.record("add", seconds(|| root = output(add)));
    let reader = network.start_reader();
    sync_disk();
    figures.record("get", timed(reader.command(["get", &root, "-o", utf8(&copy)])));
    figures.record("adder", network.peak_mebibytes());
    figures.record("reader", mebibytes(reader.peak_memory()));
    compare_and_remove(&input, &copy);
    remove(&input);
}
