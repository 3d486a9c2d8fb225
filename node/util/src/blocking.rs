//! Runs blocking work off the async tasks, with bounded concurrency.

use std::{any::Any, sync::Arc};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinError,
};
use tokio_util::task::AbortOnDropHandle;

use super::{boxed, worker::TaskGroup};

/// Concurrent blocking jobs across all adds and gets of a node; more than any disk can use. The runtime's thread limit
/// decides how many actually run (`cli/daemon.rs`).
const MAX_CONCURRENT: usize = 16;

type ErasedJob = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;
type JobResult = Result<Box<dyn Any + Send>, BlockingError>;

/// A blocking job panicked, or the runtime is shutting down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("an internal task did not finish; see the daemon's log")]
pub struct BlockingError;

/// Limits a node's concurrent blocking jobs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct BlockingPool {
    permits: Arc<Semaphore>,
    tasks: TaskGroup,
}

impl BlockingPool {
    /// Creates a pool. Jobs that must queue for a permit do so in the group `tasks`.
    pub fn new(tasks: TaskGroup) -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_CONCURRENT)), tasks }
    }

    /// Runs `work` on a blocking thread. It must not wait for any async task.
    ///
    /// The caller may stop polling at any time, because a separate task queues for the permit. A fair semaphore grants
    /// permits even to futures that are not polled, so queueing here could deadlock the caller and all later jobs. A
    /// job that has started always runs to completion.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, BlockingError> {
        let output = self.run_erased(Box::new(move || Box::new(work()))).await?;
        Ok(*output.downcast().expect("the job returns a T"))
    }

    /// Runs a type-erased job, so that the runtime's task code is not compiled for each caller.
    #[boxed]
    async fn run_erased(&self, work: ErasedJob) -> JobResult {
        match self.permits.clone().try_acquire_owned() {
            Ok(permit) => run_with_permit(Some(permit), work).await,
            Err(_) => self.queue(work).await,
        }
    }

    async fn queue(&self, work: ErasedJob) -> JobResult {
        let permits = self.permits.clone();
        let queued = self.tasks.task(async move {
            // The semaphore is never closed. If it were, the job would run without a limit.
            let permit = permits.acquire_owned().await.ok();
            run_with_permit(permit, work).await
        });
        AbortOnDropHandle::new(queued).await.map_err(report_failure)?.ok_or(BlockingError)?
    }
}

/// Runs `work` on a blocking thread, which holds `permit` until `work` returns.
async fn run_with_permit(permit: Option<OwnedSemaphorePermit>, work: ErasedJob) -> JobResult {
    let running = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    running.await.map_err(report_failure)
}

fn report_failure(why: JoinError) -> BlockingError {
    if why.is_panic() {
        tracing::error!("a blocking step panicked: {why}");
    }
    BlockingError
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};

    use super::*;

    /// A `get` must not deadlock when it awaits one job while its other jobs are queued.
    #[tokio::test]
    async fn unpolled_jobs_do_not_block_other_jobs() {
        let blocking = BlockingPool::new(TaskGroup::detached());
        // A single poll queues far more jobs than can run at once.
        let mut started: FuturesUnordered<_> = (0..200).map(|at| blocking.run(move || at)).collect();
        let first = started.next().now_or_never();
        let inline = tokio::time::timeout(Duration::from_secs(120), blocking.run(|| "done"));
        assert_eq!(inline.await.expect("unpolled jobs do not block it"), Ok("done"));
        let mut rest: Vec<_> = started.map(|done| done.expect("it ends")).collect().await;
        rest.extend(first.flatten().map(|done| done.expect("it ends")));
        rest.sort_unstable();
        assert_eq!(rest, (0..200).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn panicked_jobs_fail_and_return_their_permits() {
        let blocking = BlockingPool::new(TaskGroup::detached());
        let jobs = (0..2 * MAX_CONCURRENT).map(|_| blocking.run::<()>(|| panic!("deliberate test panic")));
        let results = futures::future::join_all(jobs).await;
        assert_eq!(results, [Err(BlockingError); 2 * MAX_CONCURRENT]);
        assert_eq!(blocking.run(|| "done").await, Ok("done"));
    }
}
