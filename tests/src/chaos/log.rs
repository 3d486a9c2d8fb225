//! Timestamped events, counters and violations of a chaos run.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

/// Maximum events kept, an estimated ten hours of a busy run. Beyond that only counters are updated.
const MAX_EVENTS: usize = 400_000;

/// The record of a chaos run.
#[derive(Debug)]
pub struct ChaosLog {
    began: Instant,
    /// Whether events are also printed as they happen.
    verbose: bool,
    events: Mutex<Vec<String>>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    violations: Mutex<Vec<String>>,
    over: AtomicBool,
}

impl ChaosLog {
    /// Creates an empty log and starts its clock.
    pub fn new(verbose: bool) -> Self {
        let (events, counts, violations) = Default::default();
        Self { began: Instant::now(), verbose, events, counts, violations, over: AtomicBool::new(false) }
    }

    /// Returns the time since the run started.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records an event as one line.
    pub fn event(&self, text: impl AsRef<str>) {
        let line = format!("{:8.1} s  {}", self.elapsed().as_secs_f64(), text.as_ref().replace('\n', " | "));
        if self.verbose {
            eprintln!("{line}");
        }
        let mut events = lock(&self.events);
        if events.len() < MAX_EVENTS {
            events.push(line);
        }
    }

    /// Increments the counter `name`.
    pub fn count(&self, name: &'static str) {
        self.add(name, 1);
    }

    /// Adds `amount` to the counter `name`. Adding 0 registers the counter, so that it is printed.
    pub fn add(&self, name: &'static str, amount: u64) {
        *lock(&self.counts).entry(name).or_default() += amount;
    }

    /// Raises the counter `name` to at least `value`.
    pub fn record_max(&self, name: &'static str, value: u64) {
        let mut counts = lock(&self.counts);
        let entry = counts.entry(name).or_default();
        *entry = value.max(*entry);
    }

    /// Records a violation under the counter `name` and ends the run.
    pub fn violation(&self, name: &'static str, text: impl AsRef<str>) {
        self.count(name);
        self.event(format!("FOUND {name}: {}", text.as_ref()));
        lock(&self.violations).push(text.as_ref().to_owned());
        self.end();
    }

    /// Returns whether the run has ended, by time or by a violation.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Signals the workers to stop after their current operation.
    pub fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// Returns all recorded violations.
    pub fn violations(&self) -> Vec<String> {
        lock(&self.violations).clone()
    }

    /// Returns all counters by name.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.counts).clone()
    }

    /// Returns all recorded events.
    pub fn events(&self) -> Vec<String> {
        lock(&self.events).clone()
    }
}

/// Locks `mutex` and ignores poisoning, since every update is a single step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
