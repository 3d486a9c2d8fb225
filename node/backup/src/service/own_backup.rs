//! Runs the jobs of one backup, one after another.

use std::sync::{Arc, Mutex};

use p2p_node_util::progress::JobProgress;
use tokio::sync::watch::Sender;
use tokio_util::sync::CancellationToken;

use crate::{
    bridge::run_job,
    error::{BackupError, Result},
    friendship::contact::FriendContact,
    operations::job::{BackupJob, ConfiguredBackup},
    repository::faults::FileFaults,
};

#[derive(derive_more::Deref)]
pub(super) struct OwnBackup {
    #[deref]
    configured: Arc<ConfiguredBackup>,
    /// Serialises jobs. A job's thread holds it until the thread ends, even after a cancellation.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
    /// The error that ended the last run, if it failed.
    pub(super) failure: Mutex<Option<BackupError>>,
    /// Cancelled when the backup is removed or reconfigured.
    pub(super) ended: CancellationToken,
    /// The contact with the friend, if the target is one.
    pub(super) contact: Option<FriendContact>,
}

impl OwnBackup {
    pub(super) fn new(configured: ConfiguredBackup) -> Arc<Self> {
        let ConfiguredBackup { deps, name, settings, .. } = &configured;
        let contact = settings.keeper.as_ref().map(|keeper| {
            FriendContact::load(deps.directory().join(name), Some(keeper.code.keeper), deps.store.unreadable())
        });
        Arc::new(Self {
            configured: Arc::new(configured),
            turn: Arc::default(),
            failure: Mutex::default(),
            ended: CancellationToken::new(),
            contact,
        })
    }

    /// Runs `work` as a job once all earlier jobs have ended. Dropping the future cancels the job.
    pub(super) async fn job<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&BackupJob) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let run = async {
            let turn = self.turn.clone().lock_owned().await;
            self.progress.send_replace(JobProgress::default());
            let backup = self.configured.clone();
            let began = now();
            let unsaved = (self.deps.unsaved)();
            let work = move |bridge| {
                let _turn = turn;
                let job = BackupJob { backup, bridge, faults: FileFaults::default(), began, unsaved };
                work(&job).inspect_err(|why| job.note_if_gone(why))
            };
            run_job(&self.deps.tasks, work).await
        };
        self.ended.run_until_cancelled(run).await.unwrap_or(Err(BackupError::Stopped))
    }

    /// Waits for `work`, and meanwhile forwards the progress of whichever job is running.
    pub(super) async fn showing<T>(&self, progress: &Sender<JobProgress>, work: impl Future<Output = T>) -> T {
        let mut changes = self.progress.subscribe();
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                Ok(()) = changes.changed() => drop(progress.send_replace(changes.borrow_and_update().clone())),
            }
        }
    }

    /// Cancels the backup's schedule and jobs, and waits until no thread is working on it.
    pub(super) async fn end(&self) {
        self.ended.cancel();
        drop(self.turn.lock().await);
    }
}

/// Returns the current time in Unix seconds.
pub(super) fn now() -> u64 {
    p2p_node_cluster::date::since_epoch().as_secs()
}
