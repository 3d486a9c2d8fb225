//! Tracks the status of a worker, and decides when it counts as stalled.

use std::time::Duration;

use tokio::time::Instant;

use super::{Setback, SetbackKind};

/// A worker counts as failing once this many consecutive rounds have failed, over a period of at least
/// `FAILURE_PATIENCE`.
const MIN_FAILURES: u32 = 3;
const FAILURE_PATIENCE: Duration = Duration::from_secs(600);

/// Current activity of a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkerActivity {
    /// The worker has nothing to do.
    Idle,
    /// The worker is busy.
    Working {
        /// Completed work, in the worker's own unit.
        done: u64,
        /// Total work, if known.
        total: Option<u64>,
    },
    /// The worker sleeps until a deadline or an event.
    Waiting {
        /// The deadline.
        until: Instant,
    },
}

/// Why a worker is stalled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stall {
    /// The worker has panicked, and has not completed a round since.
    Crashed,
    /// The worker's next status report is long overdue.
    Hung,
    /// The worker's rounds keep failing.
    Failing,
    /// The worker has waited for other machines for longer than they are usually asleep.
    Blocked,
}

/// Consecutive rounds that failed with the same kind of setback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetbackStreak {
    /// The most recent setback.
    pub last: Setback,
    since: Instant,
    rounds: u32,
}

/// Snapshot of a worker's status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkerSnapshot {
    /// The worker's name.
    pub name: &'static str,
    /// Distinguishes this worker from others with the same name, for example by its folder.
    pub subject: Option<String>,
    /// The current activity.
    pub state: WorkerActivity,
    /// Time at which `state` last changed to another variant.
    pub since: Instant,
    /// When the last successful round ended.
    pub last_success: Option<Instant>,
    /// Since when the worker has had unfinished work.
    pub pending_since: Option<Instant>,
    /// The current run of failed rounds, if there has been no success since.
    pub setbacks: Option<SetbackStreak>,
    /// Whether the shared driver runs the worker's rounds. Any other worker has its own loop, and only reports its
    /// status.
    pub is_driven: bool,
    /// The worker counts as hung unless it reports again before this time.
    pub(super) deadline: Option<Instant>,
}

impl WorkerSnapshot {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            subject: None,
            state: WorkerActivity::Idle,
            since: Instant::now(),
            last_success: None,
            pending_since: None,
            setbacks: None,
            is_driven: false,
            deadline: None,
        }
    }

    /// Returns the units completed per second, if the worker is busy and has made progress.
    pub fn rate(&self) -> Option<f64> {
        let WorkerActivity::Working { done, .. } = self.state else { return None };
        let seconds = self.since.elapsed().as_secs_f64();
        (done > 0 && seconds > 0.0).then(|| done as f64 / seconds)
    }

    /// Returns whether the worker's last round failed with this `kind` of setback.
    pub fn has_setback(&self, kind: SetbackKind) -> bool {
        self.setbacks.as_ref().is_some_and(|streak| streak.last.kind == kind)
    }

    /// Returns why the worker is stalled, if the user must be told. A worker may wait for offline machines for
    /// `max_absence`.
    ///
    /// The caller evaluates this, and not the worker's own task, whose thread may be stuck in a disk read.
    pub fn stall(&self, max_absence: Duration) -> Option<Stall> {
        if self.has_setback(SetbackKind::Panic) {
            return Some(Stall::Crashed);
        }
        if self.deadline.is_some_and(|deadline| deadline < Instant::now()) {
            return Some(Stall::Hung);
        }
        let streak = self.setbacks.as_ref()?;
        let is_lasting = streak.rounds >= MIN_FAILURES && streak.since.elapsed() >= FAILURE_PATIENCE;
        // Also check the total wait: alternating faults and absences reset each other's streak while the work stays
        // undone.
        let is_overdue = self.pending_since?.elapsed() >= max_absence;
        match streak.last.kind {
            SetbackKind::Fault if is_lasting || is_overdue => Some(Stall::Failing),
            SetbackKind::Absence if is_overdue => Some(Stall::Blocked),
            _ => None,
        }
    }

    pub(super) fn set_state(&mut self, state: WorkerActivity) {
        if std::mem::discriminant(&self.state) != std::mem::discriminant(&state) {
            self.since = Instant::now();
        }
        self.state = state;
    }

    pub(super) fn note_success(&mut self) {
        self.last_success = Some(Instant::now());
        self.pending_since = None;
        self.setbacks = None;
    }

    /// Records a setback, and returns whether it starts a new streak.
    pub(super) fn note_setback(&mut self, setback: Setback) -> bool {
        self.pending_since.get_or_insert_with(Instant::now);
        match &mut self.setbacks {
            Some(streak) if streak.last.kind == setback.kind => {
                streak.last = setback;
                streak.rounds = streak.rounds.saturating_add(1);
                false
            }
            _ => {
                self.setbacks = Some(SetbackStreak { last: setback, since: Instant::now(), rounds: 1 });
                true
            }
        }
    }
}
