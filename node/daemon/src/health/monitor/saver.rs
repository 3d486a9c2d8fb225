//! Saves the monitor's record to disk in the background. Reviews and alert deliveries never wait for a save, because
//! the problem that they report may be the disk itself.

use std::{sync::Arc, time::Duration};

use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, Worker, WorkerPlan};
use tokio::time::timeout;

use super::{FILE, Monitor};
use crate::node::LocalNode;

/// How long a command or a shutdown waits for the record to be saved.
const MAX_WAIT: Duration = Duration::from_secs(2);

pub(super) fn start(node: &LocalNode) {
    let plan = WorkerPlan { first: NextRound::WhenWoken, ..WorkerPlan::new("saving alerts") };
    node.tasks().drive(plan, MonitorSaver(node.monitor().clone()));
}

struct MonitorSaver(Arc<Monitor>);

impl Worker for MonitorSaver {
    async fn round(&mut self) -> RoundOutcome {
        self.0.write().await?;
        Ok(NextRound::WhenWoken)
    }

    async fn woken(&mut self) {
        self.0.unsaved.notified().await;
    }
}

impl Monitor {
    pub(super) fn save_soon(&self) {
        self.unsaved.notify_one();
    }

    /// Saves the record now. If the write fails or is slow, leaves it to the background worker.
    pub(crate) async fn save(&self) {
        if !matches!(timeout(MAX_WAIT, self.write()).await, Ok(Ok(()))) {
            self.save_soon();
        }
    }

    pub(crate) async fn save_at_stop(&self) {
        self.record().kept_running = false;
        self.save().await;
    }

    async fn write(&self) -> Result<(), Setback> {
        let turn = self.saving.clone().lock_owned().await;
        let bytes = FILE.encode(&self.current_record())?;
        let path = self.path.clone();
        let unreadable = self.unreadable.clone();
        let writing = tokio::task::spawn_blocking(move || {
            // Hold the lock in this thread, which keeps running if the caller is cancelled and must not overwrite a
            // later save.
            let _turn = turn;
            match FILE.save_encoded(&path, &bytes, &unreadable) {
                // An unreadable record file is reported as a separate finding, whose remedy saves the record.
                Err(_) if unreadable.has_file(&path) => Ok(()),
                saved => saved,
            }
        });
        Ok(writing.await??)
    }
}
