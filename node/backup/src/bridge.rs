//! Runs a backup job on a dedicated thread, and lets that thread block on the node's async tasks.
//!
//! `rustic_core` blocks, and reads its storage from threads that it starts itself. This work cannot run on the node's
//! blocking pool, whose jobs must never wait for an async task.

#[cfg(feature = "simulated")]
mod paused_clock;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::OnceLock,
    time::Duration,
};

use p2p_node_platform::network::lower_thread_priority;
use p2p_node_util::worker::TaskGroup;
use tokio::{runtime::Handle, sync::oneshot, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::error::{BackupError, Result};

/// How long a stopping node waits for a job to remove its repository lock. All services together have two seconds to
/// stop.
const STOP_PATIENCE: Duration = Duration::from_secs(1);

/// How far a job's thread is niced. Syncing then gets three times as much CPU time as a backup, and a backup still
/// makes progress on a machine that is always busy.
const NICE_STEPS: u8 = 5;
/// Stack size of a job's thread. A restore recurses, with several stack frames for each directory level.
const STACK_BYTES: usize = 32 << 20;

static ON_IDLE: OnceLock<fn()> = OnceLock::new();

/// Registers `on_idle` to be called on each of `rustic_core`'s pool threads after every job, so that the allocator can
/// release its per-thread caches. Only the first registration takes effect.
pub fn on_backup_threads_idle(on_idle: fn()) {
    ON_IDLE.get_or_init(|| on_idle);
}

/// Returns how many threads a job uses for hashing and encryption. Each holds a pack or a few blobs in memory.
pub(crate) fn worker_threads() -> usize {
    const MAX_WORKERS: usize = 4;
    std::thread::available_parallelism().map_or(1, |cores| cores.get().min(MAX_WORKERS))
}

/// A handle through which a job's thread runs futures on the async runtime. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RuntimeBridge {
    runtime: Handle,
    tasks: TaskGroup,
    cancelled: CancellationToken,
    #[cfg(feature = "simulated")]
    clock: std::sync::Arc<paused_clock::ClockHold>,
}

/// A task that runs on the async runtime, concurrently with the job's thread.
pub(crate) struct BridgedTask<T> {
    task: AbortOnDropHandle<Option<Option<T>>>,
    #[cfg(feature = "simulated")]
    waiting: paused_clock::TaskWait,
}

impl<T> BridgedTask<T> {
    /// Blocks until the task finishes or the job is cancelled.
    pub(crate) fn wait(mut self) -> Result<T> {
        #[cfg(feature = "simulated")]
        self.waiting.begin();
        futures::executor::block_on(&mut self.task).ok().flatten().flatten().ok_or(BackupError::Stopped)
    }
}

impl RuntimeBridge {
    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> BridgedTask<T> {
        let _entered = self.runtime.enter();
        #[cfg(feature = "simulated")]
        let (work, waiting) = self.clock.around(work);
        BridgedTask {
            task: AbortOnDropHandle::new(
                self.tasks.graceful_task(self.cancelled.clone().run_until_cancelled_owned(work)),
            ),
            #[cfg(feature = "simulated")]
            waiting,
        }
    }

    pub(crate) fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Result<T> {
        self.spawn(work).wait()
    }

    /// Returns a bridge that outlasts the job's cancellation, for cleaning up.
    pub(crate) fn uncancelled(&self) -> Self {
        Self { cancelled: CancellationToken::new(), ..self.clone() }
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.cancelled.is_cancelled() { Err(BackupError::Stopped) } else { Ok(()) }
    }
}

/// Runs `work` at a low priority, which the threads that it starts inherit. Dropping the future cancels the job.
pub(crate) async fn run_job<T: Send + 'static>(
    tasks: &TaskGroup,
    work: impl FnOnce(RuntimeBridge) -> Result<T> + Send + 'static,
) -> Result<T> {
    let cancelled = CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    let bridge = RuntimeBridge {
        runtime: Handle::current(),
        tasks: tasks.clone(),
        cancelled: cancelled.clone(),
        #[cfg(feature = "simulated")]
        clock: paused_clock::ClockHold::begin(),
    };
    #[cfg(feature = "simulated")]
    let clock = bridge.clock.clone();
    let (sender, mut outcome) = oneshot::channel();
    let thread = std::thread::Builder::new().name("backup".to_owned()).stack_size(STACK_BYTES).spawn(move || {
        lower_thread_priority(NICE_STEPS);
        // Enter the runtime so that the job reads tokio's clock.
        let runtime = bridge.runtime.clone();
        let _entered = runtime.enter();
        let panicked = |_| Err(BackupError::Internal("it was stopped by an internal error; see the log".to_owned()));
        let _not_awaited = sender.send(catch_unwind(AssertUnwindSafe(|| work(bridge))).unwrap_or_else(panicked));
        #[cfg(feature = "simulated")]
        clock.end();
        if let Some(on_idle) = ON_IDLE.get() {
            rayon_core::spawn_broadcast(|_| on_idle());
        }
    });
    thread.map_err(|why| BackupError::Internal(format!("cannot start a thread: {why}")))?;
    let ending = tasks.graceful_task(async move {
        match cancelled.run_until_cancelled(&mut outcome).await {
            Some(outcome) => outcome.ok(),
            None => timeout(STOP_PATIENCE, outcome).await.ok()?.ok(),
        }
    });
    ending.await.ok().flatten().flatten().unwrap_or(Err(BackupError::Stopped))
}
