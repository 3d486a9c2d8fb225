//! Writes the monitor's record. Reviews and deliveries never wait for that, since the disk may be what they report.

use std::{sync::Arc, time::Duration};

use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, Worker, WorkerPlan};
use tokio::time::timeout;

use super::{FILE, Monitor};
use crate::node::LocalNode;

/// How long a command or a stop waits for the disk.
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

    /// Writes the record now, or leaves that to the worker if the disk fails or is slow.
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
            // The thread goes on if its caller is cancelled, and must not overwrite a later save.
            let _turn = turn;
            match FILE.save_encoded(&path, &bytes, &unreadable) {
                // That is a finding of its own, whose remedy saves the record.
                Err(_) if unreadable.has_file(&path) => Ok(()),
                saved => saved,
            }
        });
        Ok(writing.await??)
    }
}
