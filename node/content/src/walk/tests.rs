//! Tests the order, the round trips and the memory of walks.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures::TryStreamExt as _;
use tokio::time::{Instant, sleep};

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// A node of a tree whose levels have these `widths`. Each leaf holds `leaf_bytes`.
#[derive(Clone)]
struct ShapedStep {
    path: Vec<usize>,
    widths: &'static [usize],
    leaf_bytes: u64,
    read_bytes: Arc<AtomicU64>,
}

impl ShapedStep {
    fn top(widths: &'static [usize], leaf_bytes: u64) -> Self {
        Self { path: Vec::new(), widths, leaf_bytes, read_bytes: Arc::default() }
    }

    fn children(&self) -> Vec<Self> {
        let width = self.widths.get(self.path.len()).copied().unwrap_or(0);
        Vec::from_iter((0..width).map(|at| Self { path: [&self.path[..], &[at]].concat(), ..self.clone() }))
    }

    fn in_order(&self) -> Vec<Vec<usize>> {
        [self.path.clone()].into_iter().chain(self.children().iter().flat_map(Self::in_order)).collect()
    }
}

impl WalkStep for ShapedStep {
    type Item = Vec<usize>;

    fn expected_bytes(&self) -> u64 {
        if self.path.len() == self.widths.len() { self.leaf_bytes } else { 0 }
    }

    async fn read(self, granted: u64) -> WalkedStep<Self> {
        // Later siblings often arrive first.
        let early = Duration::from_millis(self.path.iter().sum::<usize>() as u64 % 3);
        sleep(ROUND_TRIP - early).await;
        let held_bytes = self.expected_bytes().min(granted);
        self.read_bytes.fetch_add(held_bytes, Relaxed);
        WalkedStep { children: self.children(), item: Some(self.path), held_bytes }
    }
}

#[tokio::test(start_paused = true)]
async fn items_come_in_pre_order_in_few_round_trips() {
    let shapes: [(&[usize], u64, u32); 5] =
        [(&[], 0, 1), (&[1; 30], 100, 31), (&[5000], 2000, 8), (&[12, 20, 20], 2000, 12), (&[10, 10], 4 << 20, 36)];
    for (widths, leaf_bytes, most_round_trips) in shapes {
        let top = ShapedStep::top(widths, leaf_bytes);
        let began = Instant::now();
        let items: Vec<_> = TreeWalker::new(TaskGroup::detached()).walk(vec![top.clone()]).try_collect().await.unwrap();
        assert_eq!(items, top.in_order());
        assert!(began.elapsed() <= most_round_trips * ROUND_TRIP, "{widths:?}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_consumers_stay_within_the_budget_and_can_finish() {
    const CONSUMERS: u64 = 40;
    let walker = TreeWalker::new(TaskGroup::detached());
    let top = ShapedStep::top(&[5, 20], 8 << 20);
    let mut walks = Vec::new();
    for _ in 0..CONSUMERS {
        let mut walk = walker.walk(vec![top.clone()]);
        for _ in 0..2 {
            walk.try_next().await.unwrap();
        }
        walks.push(walk);
    }
    sleep(100 * ROUND_TRIP).await;
    let read_bytes = top.read_bytes.load(Relaxed);
    assert!(read_bytes <= (64 << 20) + CONSUMERS * 2 * SLACK_BYTES, "{read_bytes}");
    for walk in walks {
        assert_eq!(walk.try_collect::<Vec<_>>().await.unwrap(), top.in_order()[2..]);
    }
}
