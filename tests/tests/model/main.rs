//! The model test, which runs random sequences of steps (*traces*) and compares the results with a model of what the
//! nodes have acknowledged. It runs complete nodes in one process, on the simulated network with a paused clock, and
//! uses only their frontends. `docs/dev/testing.md` describes it.
//!
//! ```text
//! steps.rs           the table of operations and events, and trace generation
//! scenarios.rs       fixed traces
//! frontends.rs       operations, each through one frontend
//! events.rs          faults of machines, disks and the clock
//! record.rs          the model of what was acknowledged
//! invariants.rs      the checks of the invariants
//! truth.rs           compares the "Safe" status and the alerts with the disks
//! two_way.rs         operations and checks for a two-way folder
//! ignored.rs         two-way folder: exclude patterns and excluded files
//! groups.rs          two-way folder: git repositories and databases
//! departures.rs      two-way folder: content that disappears from a disk
//! handovers.rs       two-way folder: replaced and deleted content, after pruning
//! slow_transfers.rs  two-way folder: slow links, large files and full stores
//! accidents.rs       user mistakes and disasters
//! neglect.rs         faults that are never healed
//! progress.rs        checks that work continues during those faults
//! advice.rs          checks that following the findings leads back to "Safe"
//! unseen_changes.rs  changes unknown to a share link, open file, device or backup
//! given_patterns.rs  changes that could expose an excluded file
//! erasure.rs         erasing a path from the history that a trace has made
//! side_effects.rs    operations on one entry that affect another
//! ```
//!
//! A seed determines the trace, but not the order in which threads finish. The model therefore requires an exact tree
//! only where every order gives the same tree.

mod accidents;
mod advice;
mod departures;
mod erasure;
mod events;
mod frontends;
mod given_patterns;
mod groups;
mod handovers;
mod ignored;
mod invariants;
mod neglect;
mod progress;
mod record;
mod scenarios;
mod side_effects;
mod slow_transfers;
mod steps;
mod truth;
mod two_way;
mod unseen_changes;

use std::{env, time::Duration};

use p2p_node::{cluster::date::simulated::SimulatedDate, folder::sync::flush_watches};
use p2p_tests::nodes::{client, machines, mounted};
use tokio::time::sleep;

use self::{
    invariants::{FinalRemoval, Verdict, Violation},
    record::Record,
    steps::{Pace, Step},
};
use crate::machines::{LABELS, Machines};

/// The same allocator as in the real program. It is also faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of seeds to run if `P2P_TEST_RUNS` is not set.
const DEFAULT_RUNS: u64 = 3;
/// Time in which connected machines publish their journals and learn of each other's versions.
const SETTLE: Duration = Duration::from_secs(30);

/// The simulated machines, and the model of what they have acknowledged.
struct World {
    machines: Machines,
    date: SimulatedDate,
    record: Record,
    two_way: two_way::TwoWayLedger,
    neglect: neglect::NeglectLedger,
}

impl World {
    async fn take(&mut self, step: &Step) -> Verdict {
        for _ in 1..step.times {
            self.take_once(&Step { pace: Pace::Hurried, ..*step }).await?;
        }
        self.take_once(step).await?;
        if step.pace == Pace::Settled {
            // The safety status is most likely to be stale just after an event, on a machine that the event did not
            // affect.
            if !step.row.is_operation() {
                sleep(Duration::from_secs(1)).await;
                truth::safe_has_evidence(self, (step.machine + 1) % LABELS.len()).await?;
            }
            self.wait(SETTLE).await;
            truth::safe_has_evidence(self, step.machine).await?;
            invariants::after_step(self, step).await?;
        }
        departures::check(self).await
    }

    async fn take_once(&mut self, step: &Step) -> Verdict {
        tracing::info!("step: {step}");
        if step.row.is_operation() && !self.machines.is_running(step.machine) {
            self.machines.start(step.machine).await;
            self.record.may_spread(&self.machines.groups());
        }
        (step.row.run)(self, step).await?;
        flush_watches();
        self.record.may_spread(&self.machines.groups());
        Ok(())
    }

    /// Advances the time by `duration`, which must be at least [`SETTLE`], and records that connected machines have
    /// exchanged their changes.
    async fn wait(&mut self, duration: Duration) {
        flush_watches();
        self.machines.wait(duration).await;
        self.record.may_spread(&self.machines.groups());
        self.record.spread(&self.machines.quorum());
    }
}

/// Returns the simulated start date, shortly before the next midnight in UTC. It is close to the real date, because the
/// users' files have real mtimes.
fn first_date(seed: u64) -> Duration {
    let today = std::time::UNIX_EPOCH.elapsed().expect("a date").as_secs() / record::DAY.as_secs();
    Duration::from_secs((today + 1) * record::DAY.as_secs() - seed % 60 * 60)
}

/// Runs a trace on new machines. On failure, returns the number of steps taken and the violation.
fn run(seed: u64, trace: &[Step], removal: FinalRemoval) -> Result<(), (usize, Violation)> {
    if let Ok(filter) = env::var("P2P_TEST_LOG") {
        let _already_set = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
    }
    // The directory is created first so that it outlives the runtime, whose threads write to it.
    let directory = tempfile::tempdir().expect("a directory");
    let date = SimulatedDate::default();
    date.install();
    let on_thread = date.clone();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).on_thread_start(move || on_thread.install());
    runtime.build().expect("a runtime").block_on(async {
        date.set(first_date(seed));
        let mut world = World {
            machines: Machines::found(directory.path(), seed).await,
            date,
            record: Record::default(),
            two_way: Default::default(),
            neglect: Default::default(),
        };
        world.wait(SETTLE).await;
        for (index, step) in trace.iter().enumerate() {
            world.take(step).await.map_err(|violation| (index + 1, violation))?;
        }
        invariants::at_the_end(&mut world, seed, removal).await.map_err(|violation| (trace.len(), violation))
    })
}

/// Runs a trace. If it violates an invariant, shrinks it and returns a report with the shortest trace found that
/// violates the same invariant.
fn check(seed: u64, mut trace: Vec<Step>, removal: FinalRemoval) -> Result<(), String> {
    let Err((taken, mut violation)) = run(seed, &trace, removal) else { return Ok(()) };
    trace.truncate(taken);
    println!("seed {seed}: {violation}\n  P2P_TEST_TRACE='{}'", steps::to_text(&trace));
    let mut stride = if env::var_os("P2P_TEST_NO_SHRINK").is_some() { 0 } else { trace.len().div_ceil(4) };
    while stride > 0 {
        let mut end = trace.len();
        while end > 0 {
            let start = end.saturating_sub(stride);
            let mut shorter = [&trace[..start], &trace[end..]].concat();
            if let Err((taken, again)) = run(seed, &shorter, removal)
                && again.invariant == violation.invariant
            {
                shorter.truncate(taken);
                (trace, violation) = (shorter, again);
            }
            end = start.min(trace.len());
        }
        stride /= 2;
    }
    Err(format!("seed {seed}: {violation}\nThe shortest trace:\n  P2P_TEST_TRACE='{}'", steps::to_text(&trace)))
}

#[test]
#[ignore = "run by .ci/run"]
fn random_traces_obey_the_laws() {
    check_seeds(steps::draw);
}

#[test]
#[ignore = "run by .ci/run"]
fn two_way_traces_lose_no_save() {
    check_seeds(steps::draw_two_way);
}

#[test]
#[ignore = "run by .ci/run"]
fn unhealed_traces_make_progress() {
    check_seeds(steps::draw_unhealed);
}

#[test]
#[ignore = "run by .ci/run"]
fn erasing_removes_one_path_and_nothing_else() {
    check_seeds(steps::draw_erasure);
}

/// Regression seeds. A machine that had been suspended wrongly treated another machine as silent for minutes, both in
/// its status and in its list of known peers (1004, 1024). Another machine's version with the same number hid a file in
/// the trash (116020).
#[test]
#[ignore = "run by .ci/run"]
fn seeds_that_found_a_fault() {
    for seed in [1004, 1024, 116_020] {
        if let Err(report) = check(seed, steps::draw_two_way(seed), FinalRemoval::ThroughTrash) {
            panic!("\n{report}");
        }
    }
}

/// The version in which `desk` replaces the database of `pi` is pruned first, and one of the laptop's has its number.
#[test]
#[ignore = "run by .ci/run"]
fn a_handover_is_not_hidden_by_a_concurrent_version() {
    let trace = "nas edit shared/sub/d; desk split; desk commit shared/c; laptop save shared/b; \
                 laptop ignore shared/sub/d; pi database shared/b; desk database shared/a hurried; \
                 pi database shared/sub/d killed-3; laptop edit shared/sub/d; laptop no-capacity hurried";
    if let Err(report) = check(1_210_026, steps::parse(trace), FinalRemoval::ThroughTrash) {
        panic!("\n{report}");
    }
}

/// With this seed, `pi` does not store the folder's root, and so cannot publish the deletion until it is back.
#[test]
fn a_write_waits_for_a_directory_that_is_offline() {
    let trace = steps::parse("nas add docs/a; pi drive-delete docs/a hurried; pi offline");
    if let Err(report) = check(3, trace, FinalRemoval::ThroughTrash) {
        panic!("\n{report}");
    }
}

/// The laptop's image reuses a version number that `pi` has replaced, and edits that version before it is renumbered.
#[test]
fn an_edit_of_a_renumbered_version_keeps_that_version() {
    let trace = "nas add docs/a; laptop image hurried; laptop mount-move docs/b; laptop put-back; \
                 pi add-replace docs/b; laptop sync docs/a; laptop sync-stop docs/c";
    if let Err(report) = check(951_025, steps::parse(trace), FinalRemoval::ThroughTrash) {
        panic!("\n{report}");
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn traces_that_left_an_erased_file() {
    for trace in [
        // `nas` writes to two unrelated folders of one name, so its snapshots are listed under either.
        "pi archive; nas add docs/a; nas offline; nas add docs/b killed-30; pi library-remove docs/a hurried; \
         pi library-add docs/b; nas erase docs/b hurried",
        // The laptop's one-way folder is the losing side of a conflict, and still has the file.
        "nas add docs/a; laptop offline; laptop add-into docs/a hurried; laptop sync docs/sub/d; \
         nas add-with-policy docs/a hurried; nas erase docs/a hurried",
        // A rename has renumbered the versions in which the file had another path and other content.
        "nas add docs/a; pi mount-write docs/sub/d; pi add-with-policy docs/sub/d; pi release docs; \
         pi mv docs/sub/d; laptop rename docs/a; pi erase docs/a killed-29",
    ] {
        for seed in [730_190, 840_039, 960_026] {
            if let Err(report) = check(seed, steps::parse(trace), FinalRemoval::ThroughTrash) {
                panic!("\n{report}");
            }
        }
    }
}

/// Regression seeds. Two machines' versions with one number had the erased file, and the trash renamed one of them.
#[test]
#[ignore = "run by .ci/run"]
fn seeds_that_left_an_erased_file() {
    for seed in [108_082, 108_195] {
        if let Err(report) = check(seed, steps::draw_erasure(seed), FinalRemoval::ThroughTrash) {
            panic!("\n{report}");
        }
    }
}

/// Regression seeds. The remedy for lost files depended on a directory that was lost with them, or on a laptop that it
/// did not mention.
#[test]
#[ignore = "run by .ci/run"]
fn seeds_whose_advice_led_nowhere() {
    for seed in [7019, 7088, 870_504] {
        if let Err(report) = check(seed, steps::draw_unhealed(seed), FinalRemoval::ThroughTrash) {
            panic!("\n{report}");
        }
    }
}

fn check_seeds(draw: fn(u64) -> Vec<Step>) {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let (seed, given) = (number("P2P_TEST_SEED"), env::var("P2P_TEST_TRACE").ok());
    let runs = number("P2P_TEST_RUNS").unwrap_or(if seed.is_some() || given.is_some() { 1 } else { DEFAULT_RUNS });
    let trace = |seed| given.as_deref().map_or_else(|| draw(seed), steps::parse);
    let seeds = (seed.unwrap_or(1)..).take(runs as usize);
    let failures: Vec<_> =
        seeds.filter_map(|seed| check(seed, trace(seed), FinalRemoval::ThroughTrash).err()).collect();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
