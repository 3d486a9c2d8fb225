//! Tracks running archive uploads, with their progress and any questions that they are waiting on.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::FutureExt as _;
use p2p_node_daemon::{
    error::{Error, Result},
    report::ProgressReport,
};
use p2p_node_util::{lock, progress::JobProgress};
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};

/// Maximum number of concurrent archive uploads. Each holds a few chunks and the listings of its folders in memory.
const MAX_JOBS: usize = 8;

struct RunningUpload {
    progress: watch::Receiver<JobProgress>,
    /// The channel for the user's answer to whether the upload should replace existing content with the same name.
    question: Option<oneshot::Sender<bool>>,
}

/// The running uploads, by job id.
#[derive(Clone, Default)]
pub(crate) struct UploadJobs(Arc<Mutex<BTreeMap<String, RunningUpload>>>);

impl UploadJobs {
    pub(super) fn register(&self, id: String) -> Result<UploadJob> {
        super::check_id(&id)?;
        let mut running = lock(&self.0);
        if running.len() >= MAX_JOBS {
            return Err(Error::refused("Too many uploads are in progress"));
        }
        if running.contains_key(&id) {
            return Err(Error::usage("An upload with this job id is already running"));
        }
        let progress = watch::Sender::default();
        running.insert(id.clone(), RunningUpload { progress: progress.subscribe(), question: None });
        Ok(UploadJob { jobs: self.clone(), id, progress })
    }

    pub(crate) fn progress(&self) -> BTreeMap<String, ProgressReport> {
        lock(&self.0).iter().map(|(job, upload)| (job.clone(), ProgressReport::of(&upload.progress.borrow()))).collect()
    }

    /// Returns the jobs that wait for an answer.
    pub(crate) fn questions(&self) -> Vec<String> {
        let asks = |upload: &RunningUpload| upload.question.as_ref().is_some_and(|question| !question.is_closed());
        lock(&self.0).iter().filter(|(_, upload)| asks(upload)).map(|(job, _)| job.clone()).collect()
    }

    pub(super) fn answer(&self, id: &str, replace: bool) -> Result<()> {
        let question = lock(&self.0).get_mut(id).and_then(|upload| upload.question.take());
        let sent = question.and_then(|question| question.send(replace).ok());
        sent.ok_or_else(|| Error::not_found("This upload is no longer waiting for an answer"))
    }
}

/// The registration of a running upload, which is removed on drop.
pub(super) struct UploadJob {
    jobs: UploadJobs,
    id: String,
    pub(super) progress: watch::Sender<JobProgress>,
}

impl UploadJob {
    /// Asks the user whether to replace existing content. Resolves to `false` if `patience` elapses or the job ends
    /// first.
    pub(super) fn ask(&self, patience: Duration) -> impl Future<Output = bool> + use<> {
        let (question, answer) = oneshot::channel();
        if let Some(upload) = lock(&self.jobs.0).get_mut(&self.id) {
            upload.question = Some(question);
        }
        timeout(patience, answer).map(|answer| matches!(answer, Ok(Ok(true))))
    }
}

impl Drop for UploadJob {
    fn drop(&mut self) {
        lock(&self.jobs.0).remove(&self.id);
    }
}
