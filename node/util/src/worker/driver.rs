//! The shared loop that runs all background work that consists of repeated rounds, so that a crash, a hang or repeated
//! failure is always reported (`docs/dev/monitor.md`).
//!
//! A [`Worker`] implements one round. The driver handles the pauses, the back-off and the logging, and survives a
//! panic.

use std::{future::pending, ops::RangeInclusive, panic::AssertUnwindSafe, pin::pin, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{HANG_LIMIT, Setback, SetbackKind, TaskGroup, WorkerHandle, changed};

/// How often the progress gauge is read during a long round.
const GAUGE_INTERVAL: Duration = Duration::from_secs(60);
/// The longest that changes of a [shared](ProgressGauge::Shared) gauge can keep a round from counting as hung.
const MAX_SHARED_PROGRESS: Duration = Duration::from_secs(86_400);

/// When the next round runs after a successful one. [`Worker::woken`] ends any of these pauses early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextRound {
    /// Work remains, and the next round runs after this pause.
    Pending(Duration),
    /// No work remains. The worker checks again after this pause.
    After(Duration),
    /// No work remains until the worker is woken.
    WhenWoken,
    /// The worker has ended.
    Never,
}

/// The result of a round. A round that fails is retried.
pub type RoundOutcome = Result<NextRound, Setback>;

/// Background work that runs in repeated rounds.
pub trait Worker: Send + 'static {
    /// Does the work that is due. A round is cancelled only when the node stops, even if it hangs, so that no work is
    /// left half done.
    fn round(&mut self) -> impl Future<Output = RoundOutcome> + Send;

    /// Waits for an event that makes another round worthwhile. Must be cancel-safe.
    fn woken(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }
}

/// A counter that changes while a long round makes progress.
pub enum ProgressGauge {
    /// A counter that only this worker changes.
    Own(Box<dyn Fn() -> u64 + Send + Sync>),
    /// A counter that other work changes too, such as the node's traffic. It could hide a hang, so it counts as
    /// progress for only one day.
    Shared(Box<dyn Fn() -> u64 + Send + Sync>),
}

/// How a [`Worker`] is run.
pub struct WorkerPlan {
    /// The worker's name. It must stay stable, because scripts and metrics use it.
    pub name: &'static str,
    /// Distinguishes this worker from others with the same name.
    pub subject: Option<String>,
    /// When the first round is due.
    pub first: NextRound,
    /// The bounds of the exponential back-off after a failed round. Even a wake-up does not shorten the pause below the
    /// lower bound.
    pub retry: RangeInclusive<Duration>,
    /// A change of this value ends the back-off after a failed round, but no other pause. It exists because the
    /// machines that a round needs may be online for only minutes.
    pub retry_on: Option<watch::Receiver<u64>>,
    /// How long a round may last without progress.
    pub hang_limit: Duration,
    /// Shows progress during a round. Without a gauge, only the end of a round counts as progress.
    pub gauge: Option<ProgressGauge>,
}

impl WorkerPlan {
    /// Returns the plan for a worker that starts at once, and is retried within five minutes after a failure.
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            subject: None,
            first: NextRound::After(Duration::ZERO),
            retry: Duration::from_secs(1)..=Duration::from_secs(300),
            retry_on: None,
            hang_limit: HANG_LIMIT,
            gauge: None,
        }
    }

    /// Returns the plan for a worker that runs at this `interval` anyway, and so need not be retried quickly after a
    /// failure.
    pub fn periodic(name: &'static str, interval: Duration) -> Self {
        Self { retry: interval.min(Duration::from_secs(60))..=interval, ..Self::new(name) }
    }

    fn read_gauge(&self, round_began: Instant) -> Option<u64> {
        match self.gauge.as_ref()? {
            ProgressGauge::Shared(_) if round_began.elapsed() > MAX_SHARED_PROGRESS => None,
            ProgressGauge::Own(read) | ProgressGauge::Shared(read) => Some(read()),
        }
    }
}

/// A type-erased [`Worker`], so that the driver is compiled only once.
trait ErasedWorker: Send {
    fn round(&mut self) -> BoxFuture<'_, RoundOutcome>;
    fn woken(&mut self) -> BoxFuture<'_, ()>;
}

impl<W: Worker> ErasedWorker for W {
    fn round(&mut self) -> BoxFuture<'_, RoundOutcome> {
        Box::pin(Worker::round(self))
    }

    fn woken(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(Worker::woken(self))
    }
}

impl TaskGroup {
    /// Runs the rounds of `worker` until it ends or the node stops.
    pub fn drive(&self, plan: WorkerPlan, worker: impl Worker) {
        self.drive_erased(plan, Box::new(worker));
    }

    fn drive_erased(&self, plan: WorkerPlan, worker: Box<dyn ErasedWorker>) {
        self.spawn(plan.name, |handle| {
            // Update the status before the task runs, so that the caller sees the pending work as soon as this returns.
            handle.update(|status| {
                status.subject.clone_from(&plan.subject);
                status.is_driven = true;
            });
            if let NextRound::Pending(_) = plan.first {
                handle.pending();
            }
            WorkerDriver { plan, worker, handle }.run()
        });
    }
}

struct WorkerDriver {
    plan: WorkerPlan,
    worker: Box<dyn ErasedWorker>,
    handle: WorkerHandle,
}

impl WorkerDriver {
    async fn run(mut self) {
        let mut next = self.plan.first;
        loop {
            match next {
                NextRound::Pending(pause) => {
                    self.handle.pending();
                    self.pause(pause).await;
                }
                NextRound::After(pause) => self.pause(pause).await,
                NextRound::WhenWoken => {
                    self.handle.idle();
                    self.worker.woken().await;
                }
                NextRound::Never => return,
            }
            next = self.repeat_until_success().await;
        }
    }

    async fn pause(&mut self, pause: Duration) {
        if pause.is_zero() {
            // Yield, so that rounds that never wait do not starve other tasks on their thread.
            return tokio::task::coop::consume_budget().await;
        }
        self.handle.waiting(Instant::now() + pause);
        let _is_time = timeout(pause, self.worker.woken()).await;
    }

    async fn repeat_until_success(&mut self) -> NextRound {
        let (shortest, longest) = self.plan.retry.clone().into_inner();
        let mut pause = shortest;
        loop {
            match self.watched_round().await {
                Ok(next) => {
                    self.handle.succeeded();
                    return next;
                }
                Err(setback) => self.handle.failed(setback),
            }
            self.handle.waiting(Instant::now() + pause);
            sleep(shortest).await;
            // An event resets the back-off, because a machine that has just connected may need a second attempt.
            let is_woken = timeout(pause - shortest, self.reason_to_retry()).await.is_ok();
            pause = if is_woken { shortest } else { (2 * pause).min(longest) };
        }
    }

    async fn reason_to_retry(&mut self) {
        let Some(signal) = &mut self.plan.retry_on else { return self.worker.woken().await };
        tokio::select! {
            () = changed(signal) => {}
            () = self.worker.woken() => {}
        }
    }

    async fn watched_round(&mut self) -> RoundOutcome {
        let Self { plan, worker, handle } = self;
        let began = Instant::now();
        let mut progress = plan.read_gauge(began);
        handle.working(0, None);
        handle.update(|status| status.deadline = Some(began + plan.hang_limit));
        let round = async {
            handle.inner.faults.apply(plan.name).await?;
            worker.round().await
        };
        let mut round = pin!(AssertUnwindSafe(round).catch_unwind());
        loop {
            if let Ok(outcome) = timeout(GAUGE_INTERVAL, round.as_mut()).await {
                // The panic hook has already logged the location of a panic.
                return outcome.unwrap_or_else(|_| Err(Setback::new(SetbackKind::Panic, super::PANIC_CAUSE)));
            }
            let before = std::mem::replace(&mut progress, plan.read_gauge(began));
            if progress != before {
                handle.update(|status| status.deadline = Some(Instant::now() + plan.hang_limit));
            }
        }
    }
}
