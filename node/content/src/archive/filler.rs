//! Runs the archive's download loop, which queues incomplete versions from the catalogue and fetches them.

use std::time::Duration;

use futures::{
    StreamExt as _,
    stream::{BoxStream, FuturesUnordered},
};
use p2p_node_cluster::names::catalogue::LiveChange;
use p2p_node_store::StoreError;
use p2p_node_util::worker::WorkerHandle;
use p2p_protocol::catalogue::Publication;
use tokio::{
    sync::{broadcast::error::RecvError, mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use super::{ArchiveDeps, backlog::ArchiveBacklog, version::fill};

/// Listing the catalogue pauses while this many versions are queued, each taking a few hundred bytes. Newly published
/// versions may grow the queue to twice this length.
const MAX_WAITING: usize = 4096;
/// Bounds of the pause before the catalogue is read again for versions that were left incomplete.
const MIN_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_mins(10);

/// A page of the catalogue, and whether to queue its current versions (`true`) or its past versions (`false`).
type ListedPage = (Result<Vec<Publication>, StoreError>, bool);

struct ArchiveFiller {
    deps: ArchiveDeps,
    backlog: ArchiveBacklog,
    listing: Option<BoxStream<'static, ListedPage>>,
    /// When to list the catalogue again. Set if an incomplete version may be in neither `backlog` nor `listing`.
    retry_at: Option<Instant>,
    retry_delay: Duration,
}

/// Runs until the node stops.
pub(super) async fn run(
    deps: ArchiveDeps,
    mut questions: mpsc::Receiver<oneshot::Sender<bool>>,
    is_filling: watch::Sender<bool>,
    work: WorkerHandle,
) {
    let mut changes = deps.repair.deps().catalogue.subscribe_live();
    let mut peers = deps.repair.deps().locate.changes();
    let records = deps.records.clone();
    let mut filler = ArchiveFiller {
        deps,
        backlog: ArchiveBacklog::default(),
        listing: None,
        retry_at: None,
        retry_delay: MIN_RETRY,
    };
    filler.list();
    let mut running = FuturesUnordered::new();
    let mut done = 0;
    loop {
        while let Some(version) = filler.backlog.begin() {
            let deps = filler.deps.clone();
            running.push(async move { (version.key(), fill(&deps, &version).await) });
        }
        let is_idle = filler.backlog.is_done() && filler.listing.is_none();
        let is_whole = is_idle && filler.retry_at.is_none();
        is_filling.send_if_modified(|was| std::mem::replace(was, !is_whole) == is_whole);
        match filler.retry_at {
            _ if !is_idle => work.working(done, Some(done + (filler.backlog.len() + running.len()) as u64)),
            Some(at) => work.waiting(at),
            None => work.idle(),
        }
        if is_whole {
            done = 0;
            filler.retry_delay = MIN_RETRY;
        }
        let retry_at = filler.retry_at.filter(|_| is_idle);
        tokio::select! {
            // Catalogue changes are polled first, so that the answer to a question accounts for every announced
            // version.
            biased;
            change = changes.recv() => match change {
                Ok(LiveChange::Added(version)) => filler.on_added(version),
                Ok(LiveChange::Dropped(_)) => {}
                Err(RecvError::Lagged(_)) => filler.on_overflow(),
                Err(RecvError::Closed) => return,
            },
            () = records.next_wanted() => filler.add_dropped(),
            Some(answer) = questions.recv() => drop(answer.send(is_whole)),
            Some((entry, is_finished)) = running.next() => {
                filler.backlog.end(&entry);
                done += 1;
                if !is_finished {
                    filler.retry_later();
                }
            }
            () = filler.read_page() => {}
            Ok(()) = peers.changed(), if retry_at.is_some() => filler.retry_soon(),
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => filler.list(),
        }
    }
}

impl ArchiveFiller {
    /// Starts listing the catalogue in two passes: first for the current versions, then for the past versions.
    fn list(&mut self) {
        let pages = |is_current| self.deps.repair.deps().catalogue.live_pages().map(move |page| (page, is_current));
        self.listing = Some(pages(true).chain(pages(false)).boxed());
        self.retry_at = None;
        self.add_dropped();
    }

    /// Queues the versions that a user has dropped before they were complete here.
    fn add_dropped(&mut self) {
        for version in self.deps.records.wanted() {
            self.backlog.add_past(version);
        }
    }

    fn retry_later(&mut self) {
        if self.retry_at.is_none() {
            self.retry_at = Some(Instant::now() + self.retry_delay);
            self.retry_delay = MAX_RETRY.min(2 * self.retry_delay);
        }
    }

    fn retry_soon(&mut self) {
        let soon = Instant::now() + MIN_RETRY;
        self.retry_at = Some(self.retry_at.map_or(soon, |at| at.min(soon)));
    }

    /// Drops the queued past versions and lists the catalogue again, so that a current version that was missed does not
    /// have to wait for them.
    fn on_overflow(&mut self) {
        self.backlog.drop_past();
        self.list();
    }

    fn is_current(&self, version: &Publication) -> bool {
        let is_highest = |highest: Publication| highest.version == version.version;
        version.is_ordinary()
            && self.deps.repair.deps().catalogue.current(&version.publisher, &version.key()).is_some_and(is_highest)
    }

    fn on_added(&mut self, version: Publication) {
        if self.backlog.len() >= 2 * MAX_WAITING {
            self.on_overflow();
        } else if version.is_content() {
            let is_current = self.is_current(&version);
            self.add(version, is_current);
        }
    }

    fn add(&mut self, version: Publication, is_current: bool) {
        if is_current { self.backlog.add_current(version) } else { self.backlog.add_past(version) }
    }

    /// Adds the next page of the listing to the backlog. Waits while no listing is running or the backlog is full.
    /// Cancel-safe.
    async fn read_page(&mut self) {
        let Some(listing) = self.listing.as_mut().filter(|_| self.backlog.len() < MAX_WAITING) else {
            return std::future::pending().await;
        };
        match listing.next().await {
            None => self.listing = None,
            Some((Err(error), _)) => {
                tracing::debug!(%error, "cannot list the versions for the archive");
                self.retry_later();
            }
            Some((Ok(page), wants_current)) => {
                for version in page.into_iter().filter(Publication::is_content) {
                    // A version that is not current now is picked up by the second pass, whatever its state was
                    // earlier.
                    if !self.deps.records.is_whole(&version).unwrap_or(false)
                        && self.is_current(&version) == wants_current
                    {
                        self.add(version, wants_current);
                    }
                }
            }
        }
    }
}
