//! The benchmark program, which times the release build of `p2p-node` on Linux and compares it with baselines and other
//! programs. See `cargo benchmark --help`.

mod again;
mod archive;
mod backup;
mod claims;
mod commands;
mod compare;
mod dashboard;
mod devices;
mod engine;
mod erase;
mod far;
mod figures;
mod fleet;
mod folders;
mod friend;
mod growth;
mod heal;
mod idle;
mod input;
mod large;
mod line;
mod mount;
mod network;
mod rclone_mount;
mod readers;
mod real;
mod sites;
mod small;
mod syncthing;
mod transfer;
mod two_way;
mod versions;
mod writers;

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use clap::{Parser, Subcommand};
use p2p_tests::process::Program;

/// Measures p2p-node with real daemons on the loopback. Figures vary between runs and machines, so compare only the
/// ratios within one table. All files go to TMPDIR, and are removed at the end.
#[derive(Parser)]
#[command(name = "cargo benchmark", bin_name = "cargo benchmark")]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// Runs of each measurement, which alternate with those of its baseline. The median is reported
    #[arg(short, long, global = true, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=100))]
    rounds: u16,
    /// The program to measure, relative to the project [default: a release build]
    #[arg(long, global = true, env = "P2P_NODE")]
    program: Option<PathBuf>,
    /// Cargo appends this flag.
    #[arg(long, global = true, hide = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Add and get, relative to the disk and a bare TLS stream
    Transfer(transfer::TransferOptions),
    /// Adding a tree again on five machines, beside rsync and restic
    Again(again::AgainOptions),
    /// Synced folders, restic and WebDAV on three machines, beside rest-server and rclone
    Writers(writers::WritersOptions),
    /// A first sync, one file's history, and the difference of two versions
    Folders(folders::FoldersOptions),
    /// A two-way folder on three machines, beside Syncthing
    TwoWay(two_way::TwoWayOptions),
    /// What two-way folders cost: system calls, and a save's wait beside other work
    Engine(engine::EngineOptions),
    /// Memory, a restart and the first sync of large two-way folders, beside rsync and another build
    Large(large::LargeOptions),
    /// An unchanged `sync` and a save beside another build, and `sync --verify` beside b3sum
    Claims(claims::ClaimsOptions),
    /// Edits, interrupted downloads and small saves on a laptop's slow link; needs root and iproute2
    Line(line::LineOptions),
    /// Space, traffic and time for a real tree and for versions, beside restic, rsync, Syncthing and another build
    Real(real::RealOptions),
    /// An archive behind a slow link, and what a large tree costs it; needs root and iproute2
    Archive(archive::ArchiveOptions),
    /// Three machines at home and three behind a slow line; needs root, iproute2 and socat
    Sites(sites::SitesOptions),
    /// A backup at a friend's behind a distant line; needs root, iproute2 and socat
    Friend(friend::FriendOptions),
    /// The mount of a light machine, beside `rclone mount`; needs FUSE
    Mount(mount::MountOptions),
    /// Downloads and walks of a tree on a distant light machine, beside rsync; needs root, iproute2 and socat
    Far(far::FarOptions),
    /// Nine light machines that read one file, and a light machine beside a storing one; needs root and iproute2
    Readers(readers::ReadersOptions),
    /// Small reads and writes in the mount and over WebDAV, beside sshfs and rclone; needs FUSE and socat
    Small,
    /// Erasing one file from 100 versions of 50,000 files, beside `history`; one run
    Erase,
    /// The first screen of a folder of photos, and of a large folder; one run, in Chromium
    Dashboard(dashboard::DashboardOptions),
    /// A guest's sync with nextcloudcmd, HTTPS, and an upload in parts
    Devices,
    /// The same transfers with rsync, sendme and Kubo, as far as they are installed
    Compare(compare::CompareOptions),
    /// How add and get scale with file size, file count and chunk count
    Growth(growth::GrowthOptions),
    /// The cost of an idle network and of a restart; needs root and iproute2
    Idle(idle::IdleOptions),
    /// A hundred daemons, each in a network namespace; one run, which needs root, iproute2 and libfaketime
    Fleet(fleet::FleetOptions),
    /// Repair and removal; exits with 1 if they miss their bounds
    #[command(subcommand)]
    Heal(heal::HealScenario),
}

/// The settings that all benchmarks share.
#[derive(Clone, Copy)]
struct Setup {
    program: Program,
    rounds: usize,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let path = arguments.program.unwrap_or_else(build_release);
    let setup = Setup { program: program_at(&path), rounds: arguments.rounds.into() };
    match arguments.benchmark {
        Benchmark::Transfer(options) => transfer::run(setup, &options),
        Benchmark::Again(options) => again::run(setup, &options),
        Benchmark::Writers(options) => writers::run(setup, &options),
        Benchmark::Folders(options) => folders::run(setup, &options),
        Benchmark::Engine(options) => engine::run(setup, &options),
        Benchmark::Large(options) => large::run(setup, &options),
        Benchmark::Claims(options) => claims::run(setup, &options),
        Benchmark::Line(options) => line::run(setup, &options),
        Benchmark::TwoWay(options) => two_way::run(setup, &options),
        Benchmark::Real(options) => real::run(setup, &options),
        Benchmark::Archive(options) => archive::run(setup, &options),
        Benchmark::Sites(options) => sites::run(setup, &options),
        Benchmark::Friend(options) => friend::run(setup, &options),
        Benchmark::Mount(options) => mount::run(setup, &options),
        Benchmark::Far(options) => far::run(setup, &options),
        Benchmark::Readers(options) => readers::run(setup, &options),
        Benchmark::Erase => erase::run(setup),
        Benchmark::Small => small::run(setup),
        Benchmark::Dashboard(options) => dashboard::run(setup, &options),
        Benchmark::Devices => devices::run(setup),
        Benchmark::Compare(options) => compare::run(setup, &options),
        Benchmark::Growth(options) => growth::run(setup, &options),
        Benchmark::Idle(options) => idle::run(setup, &options),
        Benchmark::Fleet(options) => fleet::run(setup.program, &options),
        Benchmark::Heal(scenario) => return heal::run(setup.program, scenario),
    }
    ExitCode::SUCCESS
}

fn project() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is in a workspace")
}

/// Exits with a message when the benchmark cannot run, for a reason that is not the fault of the measured program.
fn refuse(reason: impl std::fmt::Display) -> ! {
    eprintln!("benchmark: {reason}");
    std::process::exit(2)
}

fn program_at(path: &Path) -> Program {
    let found = project().join(path).canonicalize();
    let found = found.unwrap_or_else(|error| refuse(format!("cannot use {}: {error}", path.display())));
    // The path is needed until the process ends.
    Program(found.to_string_lossy().into_owned().leak())
}

/// Builds only the `p2p-node` package, because building the workspace would unify features and enable test-only code.
fn build_release() -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(project()).args(["build", "--release", "--locked", "-p", "p2p-node"]);
    // Some build scripts rerun if they inherit the variables that describe this package.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|own| name.to_string_lossy().starts_with(own)) {
            cargo.env_remove(name);
        }
    }
    if !cargo.status().is_ok_and(|status| status.success()) {
        refuse("the release build failed");
    }
    env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from).join("release/p2p-node")
}
