//! Stops tokio's paused test clock from auto-advancing while a job's threads are working.
//!
//! tokio advances a paused clock whenever its tasks are idle, unless a blocking task is running. A blocking task is
//! therefore kept running for the whole job, except while the job waits for an async task, which may need time to pass.

use std::sync::{Arc, Condvar, Mutex};

use p2p_node_util::lock;
use tokio::runtime::{Handle, RuntimeFlavor};

#[derive(Default, Debug)]
struct ClockUsers {
    awaited_tasks: usize,
    has_ended: bool,
}

/// Stops the paused clock from advancing while one job is working.
#[derive(Debug)]
pub(super) struct ClockHold {
    runtime: Handle,
    users: Mutex<ClockUsers>,
    changed: Condvar,
}

impl ClockHold {
    /// Stops the current runtime's paused clock from advancing.
    pub(super) fn begin() -> Arc<Self> {
        let hold = Arc::new(Self { runtime: Handle::current(), users: Mutex::default(), changed: Condvar::new() });
        hold.clone().stop_clock();
        hold
    }

    pub(super) fn end(&self) {
        lock(&self.users).has_ended = true;
        self.changed.notify_all();
    }

    fn stop_clock(self: Arc<Self>) {
        // Only a single-threaded runtime can be paused. A daemon needs its few blocking threads for other work.
        if self.runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
            self.runtime.clone().spawn_blocking(move || {
                let is_working = |users: &mut ClockUsers| users.awaited_tasks == 0 && !users.has_ended;
                drop(self.changed.wait_while(lock(&self.users), is_working));
            });
        }
    }

    /// Wraps a task of the job, so that the job can wait for it.
    pub(super) fn around<F: Future>(self: &Arc<Self>, work: F) -> (impl Future<Output = F::Output> + use<F>, TaskWait) {
        let wait = TaskWait { hold: self.clone(), stage: Arc::default() };
        let ending = TaskEnding(wait.clone());
        let wrapped = async move {
            let _ending = ending;
            work.await
        };
        (wrapped, wait)
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
enum TaskStage {
    #[default]
    Running,
    Awaited,
    Ended,
}

/// The handle through which a job announces that it is waiting for a task.
#[derive(Clone, Debug)]
pub(super) struct TaskWait {
    hold: Arc<ClockHold>,
    stage: Arc<Mutex<TaskStage>>,
}

impl TaskWait {
    /// Lets the clock run until the task has ended.
    pub(super) fn begin(&self) {
        let mut stage = lock(&self.stage);
        if *stage == TaskStage::Running {
            *stage = TaskStage::Awaited;
            lock(&self.hold.users).awaited_tasks += 1;
            self.hold.changed.notify_all();
        }
    }
}

/// A guard that stops the clock again when its task ends. It does so on the runtime's thread, because the job's thread
/// may wake up much later.
struct TaskEnding(TaskWait);

impl Drop for TaskEnding {
    fn drop(&mut self) {
        let TaskWait { hold, stage } = &self.0;
        let mut stage = lock(stage);
        if std::mem::replace(&mut *stage, TaskStage::Ended) == TaskStage::Awaited {
            lock(&hold.users).awaited_tasks -= 1;
            hold.clone().stop_clock();
        }
    }
}
