//! Makes an archive's versions whole one after the other, current ones first, and says how far it is.
//!
//! The repair loop would fetch all their chunks anyway, but in the order of their keys: with 70 % of the bytes, hardly
//! a file is whole. This service only tells it what to fetch first, and records each version that has become whole.

mod backlog;
mod filler;
mod shortfall;
mod version;

use std::{sync::Arc, time::Duration};

use p2p_node_cluster::{
    copies::{archive::ArchiveRecords, fetch::FetchService, locate::LocateService, repair::RepairService},
    names::catalogue::Catalogue,
};
use p2p_node_store::Store;
use p2p_node_util::{blocking::BlockingPool, boxed, worker::TaskGroup};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::shortfall::ArchiveShortfall;

/// What an archive is filled with.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct ArchiveDeps {
    pub store: Store,
    pub records: ArchiveRecords,
    pub catalogue: Catalogue,
    pub locate: LocateService,
    pub fetch: FetchService,
    pub repair: RepairService,
    pub blocking: BlockingPool,
    /// How long the chunks of a withdrawn version stay.
    pub grace_period: Duration,
}

/// Handle to the filling of an archive. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ArchiveService {
    repair: RepairService,
    /// Asks whether every version that the catalogue has announced is whole.
    questions: mpsc::Sender<oneshot::Sender<bool>>,
    is_filling: watch::Receiver<bool>,
    counted: Arc<watch::Sender<Option<ArchiveShortfall>>>,
}

impl ArchiveService {
    /// Starts to fill the archive, and to end the periods of what it holds.
    pub fn start(deps: ArchiveDeps, tasks: &TaskGroup) -> Self {
        let (questions, asked) = mpsc::channel(1);
        let (filling, is_filling) = watch::channel(true);
        let service = Self { repair: deps.repair.clone(), questions, is_filling, counted: Arc::default() };
        deps.records.start_expiry(tasks);
        tasks.spawn("archive", |work| filler::run(deps, asked, filling, work));
        drop(tasks.serve("archive estimates", service.clone().count_shortfall()));
        service
    }

    /// Returns whether versions are waiting to become whole. It can lag behind the catalogue.
    pub fn is_filling(&self) -> bool {
        *self.is_filling.borrow()
    }

    /// Returns what is missing, or `None` if the archive has all that its catalogue showed at the call.
    #[boxed]
    pub async fn shortfall(&self) -> Option<ArchiveShortfall> {
        // In this order, a version is announced before the filler is asked.
        if self.repair.is_settled().await && self.is_backlog_empty().await == Some(true) {
            return None;
        }
        let counted = *self.counted.borrow();
        Some(counted.unwrap_or_else(|| self.queued_shortfall()))
    }

    async fn is_backlog_empty(&self) -> Option<bool> {
        let (question, answer) = oneshot::channel();
        self.questions.send(question).await.ok()?;
        answer.await.ok()
    }
}
