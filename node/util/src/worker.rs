//! Manages a node's background tasks: their names, their status and their ordered shutdown.
//!
//! The owner of the services owns [`Workers`]. Each service gets a [`TaskGroup`] when it is built and spawns all its
//! tasks there. [`Workers::stop`] stops the groups in reverse order, so no service stops while a higher one uses it. A
//! task is either cancelled at an await point ([`TaskGroup::spawn`], [`TaskGroup::task`]) or, if that would leave work
//! half done, may finish until the shutdown deadline ([`TaskGroup::graceful_task`]).
//!
//! Every loop is monitored, so that a crash, a hang or repeated failure is reported to the user. Work that runs in
//! repeated rounds is a [`Worker`], which the [`driver`] runs. A state machine or a server keeps its own loop, and
//! reports through its [`WorkerHandle`].

mod driver;
#[cfg(test)]
mod driver_tests;
mod faults;
mod setback;
mod status;

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument as _;

pub use self::faults::WorkerFault;
pub use self::{
    driver::{NextRound, ProgressGauge, RoundOutcome, Worker, WorkerPlan},
    setback::{Setback, SetbackKind, WorstSetback},
    status::{SetbackStreak, Stall, WorkerActivity, WorkerSnapshot},
};
use crate::lock;

/// Time that a cancelled task gets to reach an await point.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);
/// How overdue a worker's status report may be before the worker counts as hung. This is many times the longest request
/// timeout.
const HANG_LIMIT: Duration = Duration::from_secs(1800);
const PANIC_CAUSE: &str = "a bug in the program";

/// Waits until `receiver` changes, for use in [`Worker::woken`]. Never returns if the sender is dropped, because the
/// worker would otherwise spin.
pub async fn changed<T>(receiver: &mut watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        std::future::pending().await
    }
}

/// All background tasks of a node. Dropping it cancels them.
#[derive(Default, Debug)]
pub struct Workers {
    groups: Mutex<Vec<TaskGroup>>,
    faults: faults::InjectedFaults,
}

impl Workers {
    /// Creates a task group that stops before all earlier groups.
    pub fn group(&self) -> TaskGroup {
        let inner = TaskGroupInner { faults: self.faults.clone(), ..TaskGroupInner::default() };
        let group = TaskGroup { inner: Arc::new(inner) };
        lock(&self.groups).push(group.clone());
        group
    }

    /// Returns all workers, ordered by group creation and then by start.
    pub fn list(&self) -> Vec<WorkerSnapshot> {
        let groups = lock(&self.groups).clone();
        groups.iter().flat_map(|group| lock(&group.inner.statuses).values().cloned().collect::<Vec<_>>()).collect()
    }

    /// Returns the workers that have [stalled](WorkerSnapshot::stall). It allocates nothing while none has.
    pub fn stalled(&self, max_absence: Duration) -> Vec<(WorkerSnapshot, Stall)> {
        let mut stalled = Vec::new();
        for group in lock(&self.groups).iter() {
            for status in lock(&group.inner.statuses).values() {
                if let Some(stall) = status.stall(max_absence) {
                    stalled.push((status.clone(), stall));
                }
            }
        }
        stalled
    }

    /// Stops the groups, newest first, and cancels any tasks left after the shared timeout `within`. Returns whether
    /// all ended in time. Afterwards only tasks that block their thread can still be running.
    pub async fn stop(&self, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        let mut in_time = true;
        let groups = lock(&self.groups).clone();
        for group in groups.iter().rev() {
            let TaskGroupInner { tasks, stopping, abort, .. } = &*group.inner;
            stopping.cancel();
            tasks.close();
            if timeout_at(deadline, tasks.wait()).await.is_err() {
                in_time = false;
                let names: Vec<_> = lock(&group.inner.statuses).values().map(|status| status.name).collect();
                tracing::warn!(?names, tasks = tasks.len(), "background work did not stop in time and is cancelled");
            }
            abort.cancel();
            // A task that outlasts this wait is blocking its thread and cannot be stopped.
            let _ = timeout_at(deadline.max(Instant::now() + CANCEL_TIMEOUT), tasks.wait()).await;
        }
        in_time
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for group in lock(&self.groups).iter().rev() {
            group.inner.stopping.cancel();
            group.inner.abort.cancel();
        }
    }
}

/// The tasks of one service, which stop together. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TaskGroup {
    inner: Arc<TaskGroupInner>,
}

#[derive(Default, Debug)]
struct TaskGroupInner {
    tasks: TaskTracker,
    /// Cancelled when shutdown starts.
    stopping: CancellationToken,
    /// Cancelled when graceful tasks have run out of time.
    abort: CancellationToken,
    statuses: Mutex<BTreeMap<u64, WorkerSnapshot>>,
    next: AtomicU64,
    faults: faults::InjectedFaults,
}

impl TaskGroup {
    /// Spawns a named worker that may be cancelled at any await point.
    pub fn spawn<F>(&self, name: &'static str, work: impl FnOnce(WorkerHandle) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start(&self.inner.stopping, work(self.register(name)));
    }

    /// Spawns a named loop that only reacts to events, and so has no status to report except a panic.
    pub fn serve(&self, name: &'static str, work: impl Future + Send + 'static) -> JoinHandle<Option<()>> {
        let handle = self.register(name);
        self.start(&self.inner.stopping, async move {
            let _registered = handle;
            work.await;
        })
    }

    /// Spawns an unnamed task in the current tracing span. It may be cancelled at any await point, and its handle then
    /// yields `None`.
    pub fn task<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<Option<T>> {
        self.start(&self.inner.stopping, work.in_current_span())
    }

    /// Spawns a short task that may finish during shutdown, even if its handle is dropped. The handle yields `None` if
    /// the group stopped first.
    pub fn graceful_task<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        self.start(&self.inner.abort, work.in_current_span())
    }

    /// Spawns a task that is dropped once `end` is cancelled.
    fn start<T: Send + 'static>(
        &self,
        end: &CancellationToken,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        // The future is boxed, because the cancellation wrapper would triple its size and there is a task per chunk.
        // With its type erased, the runtime's task code is compiled once per output type, not once per caller.
        let work: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(work);
        self.inner.tasks.spawn(end.clone().run_until_cancelled_owned(work))
    }

    /// Creates a group that is never stopped, for tests of a single service.
    pub fn detached() -> Self {
        Self { inner: Arc::default() }
    }

    fn register(&self, name: &'static str) -> WorkerHandle {
        let id = self.inner.next.fetch_add(1, Ordering::Relaxed);
        lock(&self.inner.statuses).insert(id, WorkerSnapshot::new(name));
        WorkerHandle { inner: self.inner.clone(), id }
    }
}

/// Reports a worker's status. Dropping it unregisters the worker, or marks it as crashed during a panic.
pub struct WorkerHandle {
    inner: Arc<TaskGroupInner>,
    id: u64,
}

impl WorkerHandle {
    /// Marks the worker as idle.
    pub fn idle(&self) {
        self.set(WorkerActivity::Idle, None);
    }

    /// Marks the worker as busy and reports its progress.
    pub fn working(&self, done: u64, total: Option<u64>) {
        self.set(WorkerActivity::Working { done, total }, None);
    }

    /// Marks the worker as sleeping until `until` or an earlier event.
    pub fn waiting(&self, until: Instant) {
        self.set(WorkerActivity::Waiting { until }, until.checked_add(HANG_LIMIT));
    }

    /// Declares that the worker's next status report is due `at` this time. If it is more than `HANG_LIMIT` late, the
    /// worker counts as hung.
    pub fn reports_again(&self, at: Instant) {
        self.update(|status| status.deadline = at.max(Instant::now()).checked_add(HANG_LIMIT));
    }

    /// Records a success, which clears the worker's failures.
    pub fn succeeded(&self) {
        self.update(WorkerSnapshot::note_success);
    }

    /// Records a failure. Of consecutive failures of the same kind, only the first is logged.
    pub fn failed(&self, setback: Setback) {
        let first = self.update(|status| status.note_setback(setback.clone()).then(|| status.clone()));
        let Some(WorkerSnapshot { name, subject, .. }) = first.flatten() else { return };
        let cause = setback.cause.replace(char::is_control, "?");
        if setback.kind >= SetbackKind::Fault {
            tracing::warn!(subject, "the task \"{name}\" has failed: {cause}");
        } else {
            tracing::debug!(subject, "the task \"{name}\" waits: {cause}");
        }
    }

    fn pending(&self) {
        self.update(|status| status.pending_since = Some(Instant::now()));
    }

    fn set(&self, state: WorkerActivity, deadline: Option<Instant>) {
        self.update(|status| {
            status.set_state(state);
            status.deadline = deadline;
        });
    }

    fn update<T>(&self, change: impl FnOnce(&mut WorkerSnapshot) -> T) -> Option<T> {
        lock(&self.inner.statuses).get_mut(&self.id).map(change)
    }
}

impl Drop for WorkerHandle {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.update(|status| status.note_setback(Setback::new(SetbackKind::Panic, PANIC_CAUSE)));
        } else {
            lock(&self.inner.statuses).remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;

    use super::*;

    /// Sends its name when dropped.
    struct DropSignal(&'static str, mpsc::UnboundedSender<&'static str>);

    impl Drop for DropSignal {
        fn drop(&mut self) {
            let _ = self.1.send(self.0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_stop_in_reverse_order() {
        let workers = Workers::default();
        let (below, above) = (workers.group(), workers.group());
        let (ends, mut ended) = mpsc::unbounded_channel();
        let signal = DropSignal("below", ends.clone());
        below.spawn("below", |work| async move {
            let _both = (work, signal);
            pending().await
        });
        let signal = DropSignal("above", ends.clone());
        drop(above.graceful_task(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(signal);
        }));
        above.spawn("idle", |work| async move {
            let _worker = work;
            pending().await
        });
        let signal = DropSignal("task", ends.clone());
        above.task(async move {
            let _until_dropped = signal;
            pending::<()>().await
        });
        assert_eq!(workers.list().iter().map(|status| status.name).collect::<Vec<_>>(), ["below", "idle"]);
        assert!(workers.stop(Duration::from_secs(4)).await);
        assert_eq!(
            [ended.recv().await, ended.recv().await, ended.recv().await],
            [Some("task"), Some("above"), Some("below")]
        );
        assert!(workers.list().is_empty());
        // A task spawned after the stop never runs.
        let late = below.task(async { unreachable!("the group has stopped") });
        assert_eq!(late.await.ok(), Some(None::<()>));
        assert_eq!(below.graceful_task(async {}).await.ok(), Some(None));
    }

    #[tokio::test(start_paused = true)]
    async fn graceful_task_is_cancelled_at_the_deadline() {
        let workers = Workers::default();
        let group = workers.group();
        drop(group.graceful_task(pending::<()>()));
        let began = Instant::now();
        assert!(!workers.stop(Duration::from_secs(4)).await);
        assert!(began.elapsed() < Duration::from_secs(5) && workers.list().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn graceful_task_finishes_without_its_handle() {
        let workers = Workers::default();
        let group = workers.group();
        let (done, mut was_done) = mpsc::unbounded_channel();
        drop(group.graceful_task(async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let _ = done.send(());
        }));
        assert!(workers.stop(Duration::from_secs(4)).await);
        assert!(was_done.try_recv().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn worker_reports_state_and_rate() {
        let workers = Workers::default();
        let work = workers.group().register("counting");
        work.working(0, Some(100));
        tokio::time::advance(Duration::from_secs(2)).await;
        work.working(50, Some(100));
        let [status] = &workers.list()[..] else { panic!("one worker") };
        assert_eq!((status.state, status.rate()), (WorkerActivity::Working { done: 50, total: Some(100) }, Some(25.0)));
        work.idle();
        assert_eq!((workers.list()[0].state, workers.list()[0].rate()), (WorkerActivity::Idle, None));
    }

    #[tokio::test]
    async fn panicked_worker_is_reported_and_does_not_block_stop() {
        let workers = Workers::default();
        workers.group().spawn("broken", |work| async move {
            let _worker = work;
            panic!("deliberate test panic");
        });
        while !matches!(workers.stalled(Duration::MAX)[..], [(_, Stall::Crashed)]) {
            tokio::task::yield_now().await;
        }
        assert!(workers.stop(Duration::from_secs(4)).await);
    }
}
