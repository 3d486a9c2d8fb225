//! Chaos test: real daemons are randomly killed, wiped, partitioned, filled and corrupted while clients add, read and
//! remove content. At the end all invariants must hold.
//!
//! [`run`] starts the [`cluster`] and the [`workload`], injects [`faults`], and runs the [`checks`]. The [`model`]
//! limits the damage to k − 1 copies between repairs. Events and violations are recorded in the [`log`]. The seed fixes
//! all random choices but not process scheduling, so a run repeats only while the daemons respond alike.
//!
//! After the faults, a run can wait for minutes, and `--aloud` shows why. A surplus copy counts as a replica until its
//! holder's next audit, a minute later, and garbage collection waits seven grace periods (140 s) for a machine that has
//! lost its identity.

pub mod checks;
pub mod cluster;
pub mod editors;
pub mod faults;
pub mod invariants;
pub mod log;
pub mod model;
pub mod workload;

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use rand::{SeedableRng, rngs::StdRng};

use self::{cluster::ChaosCluster, log::ChaosLog, model::ChaosModel};
use crate::process::{Program, ScratchDir};

/// Copies of each chunk: the default of a node.
pub const COPIES: usize = 3;
/// Grace period of unreferenced chunks.
pub const GRACE: Duration = Duration::from_secs(20);

/// Parameters of a chaos run.
#[derive(Clone, Debug)]
pub struct ChaosConfig {
    /// The daemon binary.
    pub program: Program,
    /// Number of daemons. At least five: k, one to partition and one to wipe.
    pub nodes: usize,
    /// How long faults are injected.
    pub time: Duration,
    /// Seed of all random choices.
    pub seed: u64,
    /// Whether to destroy all copies of a chunk at the end, to prove that the checks detect it.
    pub sabotage: bool,
    /// Whether [`editors`] also change files in a two-way folder during the run.
    pub two_way: bool,
    /// Whether every third daemon is at a second site.
    pub sites: bool,
    /// Whether to print events as they happen.
    pub verbose: bool,
    /// Directory for the daemons' logs, one file each, at the level set by `P2P_TEST_LOG`.
    pub logs: Option<PathBuf>,
    /// Arguments of each daemon.
    pub settings: Vec<String>,
}

impl ChaosConfig {
    /// Returns the defaults, with a short repair delay and grace period.
    pub fn new(program: Program) -> Self {
        let grace = format!("{}s", GRACE.as_secs());
        let settings =
            ["--repair-delay", "5s", "--gc-grace", &grace, "--trash-period", "0"].map(str::to_owned).to_vec();
        let time = Duration::from_secs(60);
        Self {
            program,
            nodes: 6,
            time,
            seed: 1,
            sabotage: false,
            two_way: false,
            sites: false,
            verbose: false,
            logs: None,
            settings,
        }
    }

    /// Returns whether the daemon `index` is at the second site.
    fn is_far(&self, index: usize) -> bool {
        self.sites && index % 3 == 2
    }
}

/// State shared by all threads of a run.
#[derive(Debug)]
pub struct ChaosRun {
    /// The run's parameters.
    pub config: ChaosConfig,
    /// The daemons.
    pub cluster: ChaosCluster,
    /// Events, counters and violations.
    pub log: ChaosLog,
    /// Expected state of the network.
    model: Mutex<ChaosModel>,
    /// Directory for source files and downloads.
    pub scratch: ScratchDir,
}

impl ChaosRun {
    /// Locks the model. The guard must be held only briefly.
    pub fn model(&self) -> MutexGuard<'_, ChaosModel> {
        self.model.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a random generator derived from the seed and `actor`.
    pub fn rng(&self, actor: u64) -> StdRng {
        StdRng::seed_from_u64(self.config.seed.wrapping_mul(1000).wrapping_add(actor))
    }
}

/// Runs the chaos test. The results are in the returned run's log.
pub fn run(config: ChaosConfig) -> ChaosRun {
    let log = ChaosLog::new(config.verbose);
    log.event(format!("seed {}, {} machines, {} s", config.seed, config.nodes, config.time.as_secs()));
    for name in ["kills", "restarts", "wipes", "cuts", "fills", "flips", "adds", "removals", "reads"] {
        log.add(name, 0);
    }
    for name in ["lost", "left", "misplaced", "unequal", "damaged", "broken"] {
        log.add(name, 0);
    }
    let cluster = ChaosCluster::start(&config, |what| log.event(what));
    log.add("cables", cluster.has_lan().into());
    log.add("small_disk", cluster.has_small_disk().into());
    let model = Mutex::new(ChaosModel::new(COPIES));
    let chaos = ChaosRun { config, cluster, log, model, scratch: ScratchDir::new("chaos-work") };
    thread::scope(|scope| {
        for (name, actor, job) in workload::actors() {
            let chaos = &chaos;
            let guarded = move || run_guarded(chaos, name, || job(chaos, chaos.rng(actor)));
            scope.spawn(guarded);
        }
        if chaos.config.two_way {
            scope.spawn(|| run_guarded(&chaos, "editors", || editors::run(&chaos).check(&chaos)));
        }
        run_guarded(&chaos, "faults", || faults::run(&chaos));
        chaos.log.end();
    });
    if chaos.log.violations().is_empty() {
        run_guarded(&chaos, "checks", || checks::run(&chaos));
    }
    if let Some(Err(error)) = chaos.config.logs.as_deref().map(|directory| chaos.cluster.save_logs(directory)) {
        chaos.log.event(format!("cannot save the daemon logs: {error}"));
    }
    chaos
}

/// Runs `job` and records a panic, such as a harness timeout or a bad daemon response, as a violation.
fn run_guarded(chaos: &ChaosRun, name: &str, job: impl FnOnce()) {
    if let Err(cause) = catch_unwind(AssertUnwindSafe(job)) {
        chaos.log.violation("broken", format!("{name}: {}", panic_message(cause.as_ref())));
    }
}

fn panic_message(cause: &(dyn Any + Send)) -> String {
    let text = cause.downcast_ref::<String>().cloned();
    text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}
