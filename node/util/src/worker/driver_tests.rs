//! Tests the worker driver's pauses, and what it counts as progress.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{ProgressGauge, RoundOutcome, Setback, Stall, Worker, WorkerPlan, Workers};
use crate::lock;

const HOUR: Duration = Duration::from_secs(3600);

/// A test worker that records the time of each round.
struct LackingQuorum(Arc<Mutex<Vec<Instant>>>);

impl Worker for LackingQuorum {
    async fn round(&mut self) -> RoundOutcome {
        lock(&self.0).push(Instant::now());
        Err(Setback::no_quorum())
    }
}

struct EndlessRound;

impl Worker for EndlessRound {
    async fn round(&mut self) -> RoundOutcome {
        std::future::pending().await
    }
}

fn stalled(workers: &Workers) -> Vec<(&'static str, Stall)> {
    workers.stalled(2 * HOUR).into_iter().map(|(worker, stall)| (worker.name, stall)).collect()
}

#[tokio::test(start_paused = true)]
async fn pause_doubles_until_a_machine_connects_and_an_absence_is_no_failure() {
    let workers = Workers::default();
    let began = Instant::now();
    let rounds = Arc::default();
    let peers = watch::Sender::new(0);
    let retry = Duration::from_secs(2)..=Duration::from_secs(8);
    let plan = WorkerPlan { retry, retry_on: Some(peers.subscribe()), ..WorkerPlan::new("trash") };
    workers.group().drive(plan, LackingQuorum(Arc::clone(&rounds)));
    sleep(Duration::from_secs(25)).await;
    peers.send_replace(1);
    sleep(HOUR).await;
    let seconds = Vec::from_iter(lock(&rounds).iter().take(8).map(|at| (*at - began).as_secs()));
    assert_eq!(seconds, [0, 2, 6, 14, 22, 25, 27, 31]);
    assert_eq!(stalled(&workers), []);
    sleep(HOUR).await;
    assert_eq!(stalled(&workers), [("trash", Stall::Blocked)]);
}

#[tokio::test(start_paused = true)]
async fn traffic_of_others_excuses_a_long_round_for_a_day() {
    let workers = Workers::default();
    let began = Instant::now();
    let moving = Box::new(move || began.elapsed().as_secs());
    for (name, gauge) in [
        ("still", ProgressGauge::Own(Box::new(|| 7))),
        ("shared", ProgressGauge::Shared(moving.clone())),
        ("own", ProgressGauge::Own(moving)),
    ] {
        workers.group().drive(WorkerPlan { gauge: Some(gauge), ..WorkerPlan::new(name) }, EndlessRound);
    }
    sleep(23 * HOUR).await;
    assert_eq!(stalled(&workers), [("still", Stall::Hung)]);
    sleep(2 * HOUR).await;
    assert_eq!(stalled(&workers), [("still", Stall::Hung), ("shared", Stall::Hung)]);
}

#[tokio::test(start_paused = true)]
async fn state_machine_that_misses_its_own_timer_hangs() {
    let workers = Workers::default();
    let machine = workers.group().register("upkeep");
    machine.reports_again(Instant::now() + HOUR);
    sleep(HOUR).await;
    assert_eq!(stalled(&workers), []);
    sleep(HOUR).await;
    assert_eq!(stalled(&workers), [("upkeep", Stall::Hung)]);
    machine.idle();
    assert_eq!(stalled(&workers), []);
}
