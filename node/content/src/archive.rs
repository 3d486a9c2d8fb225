//! Downloads the versions that an archive machine keeps one after another, current versions first, and reports
//! progress.
//!
//! The repair loop would fetch all their chunks anyway, but in key order, so that hardly any file would be complete
//! with 70 % of the bytes downloaded. This service only tells the repair loop which chunks to fetch first, and records
//! each version once it is complete.

pub(crate) mod backlog;
mod filler;
mod shortfall;
mod version;

use std::time::Duration;

use p2p_node_cluster::copies::{archive::ArchiveRecords, repair::RepairService};
use p2p_node_util::{boxed, worker::TaskGroup};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::shortfall::{Shortfall, ShortfallCounter};

/// The services and settings that an `ArchiveService` depends on.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct ArchiveDeps {
    pub records: ArchiveRecords,
    /// Also provides the store, the catalogue and the other services of the cluster.
    pub repair: RepairService,
    /// How long the chunks of a withdrawn version are kept before they are garbage-collected.
    pub grace_period: Duration,
}

/// Handle to the background task that downloads versions to an archive machine. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ArchiveService {
    repair: RepairService,
    /// Asks the filler task whether every version that the catalogue has announced is stored completely.
    questions: mpsc::Sender<oneshot::Sender<bool>>,
    is_filling: watch::Receiver<bool>,
    counter: ShortfallCounter,
}

impl ArchiveService {
    /// Starts the background tasks that download missing versions and expire the archived ones.
    pub fn start(deps: ArchiveDeps, tasks: &TaskGroup) -> Self {
        let (questions, asked) = mpsc::channel(1);
        let (filling, is_filling) = watch::channel(true);
        let counter = ShortfallCounter::start(deps.repair.clone(), is_filling.clone(), tasks);
        let service = Self { repair: deps.repair.clone(), questions, is_filling, counter };
        deps.records.start_expiry(tasks);
        tasks.spawn("archive", |work| filler::run(deps, asked, filling, work));
        service
    }

    /// Returns whether any version is still to be downloaded completely. The answer can lag behind the catalogue.
    pub fn is_filling(&self) -> bool {
        *self.is_filling.borrow()
    }

    /// Returns how much data is missing, or `None` if the archive holds every version that was in its catalogue at the
    /// time of the call.
    #[boxed]
    pub async fn shortfall(&self) -> Option<Shortfall> {
        // Checking the repair loop first ensures that a new version has been announced before the filler is asked.
        if self.repair.is_settled().await && self.is_backlog_empty().await == Some(true) {
            return None;
        }
        Some(self.counter.latest())
    }

    async fn is_backlog_empty(&self) -> Option<bool> {
        let (question, answer) = oneshot::channel();
        self.questions.send(question).await.ok()?;
        answer.await.ok()
    }
}
