//! Law 20: the one loop behind all background work that goes in rounds (`docs/dev/workers.md`).
//!
//! A [`Worker`] says what a round is. The driver owns the pauses, the back-off and the log, and survives a panic.

use std::{
    future::{pending, poll_fn},
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{HANG_LIMIT, Setback, SetbackKind, TaskGroup, WorkerHandle, changed};

/// How often the gauge of a long round is read.
const GAUGE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a round may last on the evidence of a [shared](ProgressGauge::Shared) gauge.
const MAX_SHARED_PROGRESS: Duration = Duration::from_secs(86_400);

/// What follows a round without a setback. [`Worker::woken`] ends each of the pauses early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextRound {
    /// Work is left, and is due after this pause.
    Pending(Duration),
    /// Nothing is left. The worker looks again after this pause.
    After(Duration),
    /// Nothing is left until the worker is woken.
    WhenWoken,
    /// The worker has ended.
    Never,
}

/// How a round ends. After a setback it is repeated.
pub type RoundOutcome = Result<NextRound, Setback>;

/// Background work that goes in rounds.
pub trait Worker: Send + 'static {
    /// Does what is due. Only the node's stop cancels it, even if it hangs, so that no work is left half done.
    fn round(&mut self) -> impl Future<Output = RoundOutcome> + Send;

    /// Waits for an event after which a round is worth a try. Must be cancel-safe.
    fn woken(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }
}

/// A number that changes while a long round gets on.
pub enum ProgressGauge {
    /// Only this worker moves it.
    Own(Box<dyn Fn() -> u64 + Send + Sync>),
    /// Other work moves it too, as it does the node's traffic. It could hide a hang, and so counts for a day.
    Shared(Box<dyn Fn() -> u64 + Send + Sync>),
}

/// How a [`Worker`] is run.
pub struct WorkerPlan {
    /// Fixed, because scripts and metrics use it.
    pub name: &'static str,
    /// What tells it from others of that name.
    pub subject: Option<String>,
    /// When the first round is due.
    pub first: NextRound,
    /// Bounds of the doubling pause after a setback. Not even an event shortens the lower.
    pub retry: RangeInclusive<Duration>,
    /// A change of this ends that pause, and no other. The machines that a round needs may be on for minutes only.
    pub retry_on: Option<watch::Receiver<u64>>,
    /// How long a round may last without progress.
    pub hang_limit: Duration,
    /// Without one, only the end of a round is progress.
    pub gauge: Option<ProgressGauge>,
}

impl WorkerPlan {
    /// Returns the plan of a worker that begins at once, and is tried again within five minutes.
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

    /// Returns the plan of a worker that looks at this `interval` anyway, and is in no hurry after a setback.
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

type BoxedStep<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A [`Worker`] without its type, so that the driver is compiled once.
trait ErasedWorker: Send {
    fn round(&mut self) -> BoxedStep<'_, RoundOutcome>;
    fn woken(&mut self) -> BoxedStep<'_, ()>;
}

impl<W: Worker> ErasedWorker for W {
    fn round(&mut self) -> BoxedStep<'_, RoundOutcome> {
        Box::pin(Worker::round(self))
    }

    fn woken(&mut self) -> BoxedStep<'_, ()> {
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
            // Before the task runs, so that the caller's next look at the status finds the work.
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
            // Rounds that never wait must not keep other tasks from their thread.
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
            // A machine that has just connected may need a second try, so an event begins the back-off anew.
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
        let mut round = pin!(catch_panic(async {
            handle.inner.faults.apply(plan.name).await?;
            worker.round().await
        }));
        loop {
            if let Ok(outcome) = timeout(GAUGE_INTERVAL, round.as_mut()).await {
                return outcome;
            }
            let before = std::mem::replace(&mut progress, plan.read_gauge(began));
            if progress != before {
                handle.update(|status| status.deadline = Some(Instant::now() + plan.hang_limit));
            }
        }
    }
}

/// The panic hook has logged the place by the time that this returns.
async fn catch_panic(round: impl Future<Output = RoundOutcome>) -> RoundOutcome {
    let mut round = pin!(round);
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| round.as_mut().poll(context))) {
        Ok(polled) => polled,
        Err(_) => Poll::Ready(Err(Setback::new(SetbackKind::Panic, super::PANIC_CAUSE))),
    })
    .await
}
