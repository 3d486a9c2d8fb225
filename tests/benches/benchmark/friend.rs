//! Benchmarks a backup at a friend's: how well it uses a distant line, and what an idle friendship costs.

use std::{fs, thread::sleep, time::Duration};

use p2p_tests::process::{
    Daemon, Program, ScratchDir,
    link::WanLink,
    namespace::{IpVersion, Lan, skip_reason},
    utf8,
};

use crate::{
    Setup,
    commands::{output, require, timed},
    figures::{Figures, MIB, mebibytes, row_with_goal},
    input::{make_file, make_files},
    refuse,
    sites::Line,
};

#[derive(clap::Args)]
pub struct FriendOptions {
    /// The size of the large file, in MiB. A thousand files of 10 KB are added to it
    #[arg(short, long, default_value_t = 256)]
    size: u64,
}

const LINE_BYTES_PER_SECOND: u64 = 12_500_000;
const ROUND_TRIP: Duration = Duration::from_millis(50);
const SMALL_FILES: u64 = 1000;
const SMALL_BYTES: u64 = 10_000;
/// Long enough for a new connection and a finished job to become quiet.
const QUIET: Duration = Duration::from_secs(5);

/// The machines of one run. The fields are dropped in this order.
struct Friends {
    owner: Daemon,
    keeper: Daemon,
    line: Line,
    work: ScratchDir,
    _lan: Lan,
}

impl Friends {
    fn start(program: Program, large_bytes: u64) -> Self {
        let lan = Lan::new(2, IpVersion::V4);
        let work = ScratchDir::new("friend");
        let line = Line::lay(&lan, &[1], WanLink::new(ROUND_TRIP / 2, LINE_BYTES_PER_SECOND), &work);
        let options = program.daemon().listen::<String>([]).environment("P2P_NODE_JOIN", "").capacity("1TiB");
        let [owner, keeper] = [0, 1].map(|index| lan.on(index, options.clone()).start());
        make_files(&work.join("files"), "small", SMALL_FILES, SMALL_BYTES);
        make_file(&work.join("files/film"), large_bytes);
        output(owner.command(["add", "--name", "files", utf8(&work.join("files"))]));
        Self { owner, keeper, line, work, _lan: lan }
    }

    fn offer(&self, name: &str) -> String {
        let directory = self.work.join(name);
        let offer = self.keeper.command(["friend", "add", name, "--size", "1T", "--dir", utf8(&directory)]);
        output(offer).trim().to_owned()
    }

    /// Adds a backup, and returns the seconds from then until its first run has ended.
    fn back_up(&self, name: &str, target: &str) -> f64 {
        let recovery = self.owner.data_dir().join("recovery.txt");
        output(self.owner.command(["backup", "add", name, target, "--recovery-file", utf8(&recovery)]));
        timed(self.owner.command(["backup", "run", name]))
    }

    /// Returns the bytes that cross the line in both directions during `work`.
    fn traffic<T>(&self, work: impl FnOnce() -> T) -> f64 {
        let crossed = || self.line.link.bytes_up() + self.line.link.bytes_down();
        sleep(QUIET);
        let before = crossed();
        work();
        (crossed() - before) as f64
    }
}

/// Restarts a daemon, and returns its memory at rest that is not backed by a file, in MiB.
fn resting_memory(node: &mut Daemon) -> f64 {
    node.terminate();
    node.restart();
    sleep(4 * QUIET);
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("the daemon runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux reports it");
    mebibytes(line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") * 1024)
}

pub fn run(setup: Setup, options: &FriendOptions) {
    if let Some(reason) = skip_reason() {
        refuse(reason);
    }
    require(&["socat"]);
    let bytes = (options.size * MIB + SMALL_FILES * SMALL_BYTES) as f64;
    let mut figures = Figures::default();
    for _ in 0..setup.rounds {
        let mut friends = Friends::start(setup.program, options.size * MIB);
        let alone = resting_memory(&mut friends.keeper);
        let seconds = friends.back_up("first", &friends.offer("first"));
        figures.record("first", seconds * LINE_BYTES_PER_SECOND as f64 / bytes);
        let unchanged = friends.traffic(|| output(friends.owner.command(["backup", "run", "first"])));
        figures.record("unchanged", unchanged / 1000.0);
        figures.record("memory", resting_memory(&mut friends.keeper) - alone);

        output(friends.owner.command(["backup", "rm", "first"]));
        friends.back_up("usb", utf8(&friends.work.join("seeded")));
        output(friends.owner.command(["backup", "rm", "usb"]));
        let code = friends.offer("seeded");
        figures.record("seeded", 100.0 * friends.traffic(|| friends.back_up("seeded", &code)) / bytes);
    }
    row_with_goal("first backup / the line's minimum", figures.spread("first"), "1.3");
    row_with_goal("a run with nothing changed, KB over the line", figures.spread("unchanged"), "50");
    row_with_goal("first run after seeding, % of the data", figures.spread("seeded"), "1");
    row_with_goal("memory of an idle friendship, MiB", figures.spread("memory"), "2");
}
