//! A stream of catalogue changes, starting now or at an earlier position.
//!
//! Every change that this node accepts gets the next position, which is saved in the publication's record. Past changes
//! are replayed from the log in order of arrival, omitting publications that have since been superseded.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_node_util::lock;
use p2p_protocol::{catalogue::Publication, evidence::Horizon};
use tokio::{
    sync::{Notify, broadcast},
    time::Instant,
};

use super::{
    Catalogue,
    ledger::{Ledger, PAGE_RECORDS},
    records::{self, PublicationRecord},
};

/// The kind of a catalogue change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The entry did not exist or had been removed.
    Added,
    /// An existing entry has a new version.
    Updated,
    /// The entry was removed.
    Removed,
}

impl ChangeKind {
    pub(super) fn between(had_content: bool, has_content: bool) -> Self {
        match (had_content, has_content) {
            (_, false) => Self::Removed,
            (true, true) => Self::Updated,
            (false, true) => Self::Added,
        }
    }
}

/// A change of the catalogue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CatalogueChange {
    /// Sequence number of the change on this node, increasing from 1.
    pub position: u64,
    /// The kind of change.
    pub event: ChangeKind,
    /// The entry's new current version.
    pub publication: Publication,
}

/// A change in the set of live publications: the retained versions other than removals, whose chunks are referenced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LiveChange {
    /// The publication became live.
    Added(Publication),
    /// The publication is no longer live.
    Dropped(Publication),
}

/// Longer than the catalogue sync that delivers both names of a renamed folder.
const RECENT: Duration = Duration::from_mins(1);

/// The versions that arrive from other machines. A late one shows that this machine's catalogue has been incomplete
/// since the version was saved. Only one time is kept for each name, so a slow subscriber loses nothing in a burst.
#[derive(Default, Debug)]
pub struct VersionArrivals {
    horizon: Mutex<Horizon>,
    /// The oldest save that has arrived lately, and when it arrived.
    oldest_recent: Mutex<Option<(u64, Instant)>>,
    arrived: Notify,
}

impl VersionArrivals {
    /// Notes a version. If it `has_twin` under another name, a rename has published it again with its old time, and it
    /// is no new save. The twin may have arrived only just before it, though, under a name that a backup does not know.
    pub(super) fn note(&self, version: &Publication, has_twin: bool) {
        let saved_at = version.time_milliseconds / 1000;
        let mut recent = lock(&self.oldest_recent);
        if recent.is_none_or(|(oldest, at)| saved_at < oldest || at.elapsed() > RECENT) {
            if has_twin {
                return;
            }
            *recent = Some((saved_at, Instant::now()));
        }
        lock(&self.horizon).note(version.name.as_deref(), saved_at);
        self.arrived.notify_one();
    }

    /// Waits until a version has arrived since the last wait. Supports one waiter.
    pub async fn wait(&self) {
        self.arrived.notified().await;
    }

    /// Returns the saves that have arrived since the last call.
    pub fn take(&self) -> Horizon {
        std::mem::take(&mut *lock(&self.horizon))
    }
}

/// An error from replaying changes since a position.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The position is beyond this node's last position.
    #[error("there is no position {asked}: this machine's last is {last}")]
    Ahead {
        /// The requested position.
        asked: u64,
        /// This node's last position.
        last: u64,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A stream of the requested past changes, followed by new changes as they happen.
#[derive(Debug)]
pub struct ChangeStream {
    /// Positions and record keys of the past changes still to deliver, ascending.
    past: VecDeque<(u64, Bytes)>,
    ledger: Arc<Ledger>,
    /// Highest position delivered or queued in `past`. Live changes up to it are skipped.
    cursor: u64,
    live: broadcast::Receiver<CatalogueChange>,
    /// Whether the receiver lagged, so that the changes after `cursor` must be read from the log.
    lagged: bool,
}

impl Catalogue {
    /// Subscribes to changes from now, or after position `since`. No version that becomes current after this returns is
    /// missed.
    pub async fn changes(&self, since: Option<u64>) -> Result<ChangeStream, ReplayError> {
        let last = self.ledger.position();
        // The subscription precedes the replay, so that concurrent changes are not missed.
        let live = self.ledger.changes.subscribe();
        let cursor = since.unwrap_or(last);
        let mut changes =
            ChangeStream { past: VecDeque::new(), ledger: self.ledger.clone(), cursor, live, lagged: false };
        if cursor > last {
            return Err(ReplayError::Ahead { asked: cursor, last });
        }
        if since.is_some() {
            changes.replay().await?;
        }
        Ok(changes)
    }

    /// Subscribes to changes in the set of live publications, each delivered in order once it is on disk. A lagging
    /// receiver loses the oldest changes, gets an error, and must then rescan [`live_pages`](Self::live_pages).
    pub fn subscribe_live(&self) -> broadcast::Receiver<LiveChange> {
        self.ledger.live.subscribe()
    }

    /// Subscribes to the versions that arrive from other machines.
    pub fn arrivals(&self) -> Arc<VersionArrivals> {
        let arrivals = Arc::new(VersionArrivals::default());
        let mut subscribers = lock(&self.ledger.arrivals);
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(&arrivals));
        arrivals
    }
}

impl ChangeStream {
    /// Queues the changes after `cursor` from the log.
    async fn replay(&mut self) -> Result<(), StoreError> {
        let last = self.ledger.position();
        // The flush puts every position up to `last` in the log. Later changes arrive through the channel.
        self.ledger.flushed().await?;
        self.past = read_positions(&self.ledger, self.cursor, last).await?.into();
        self.cursor = last;
        self.lagged = false;
        Ok(())
    }

    /// Waits for the next change, or returns `None` once the catalogue is dropped. A slow consumer is served from the
    /// log, which omits superseded changes. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the store fails.
    pub async fn next(&mut self) -> Option<Result<CatalogueChange, StoreError>> {
        loop {
            while let Some((position, record)) = self.past.pop_front() {
                // A change superseded since it was queued is skipped, because its successor will be delivered.
                if let Some(change) = read(&self.ledger, position, &record) {
                    return Some(Ok(change));
                }
            }
            if self.lagged {
                if let Err(why) = self.replay().await {
                    return Some(Err(why));
                }
                continue;
            }
            match self.live.recv().await {
                Ok(change) if change.position <= self.cursor => {}
                Ok(change) => {
                    self.cursor = change.position;
                    return Some(Ok(change));
                }
                Err(broadcast::error::RecvError::Lagged(_)) => self.lagged = true,
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}

/// Returns the positions in `(since, last]` with their record keys: about 100 bytes each, 6 MiB for a full catalogue.
async fn read_positions(ledger: &Ledger, since: u64, last: u64) -> Result<Vec<(u64, Bytes)>, StoreError> {
    let mut past = Vec::new();
    let mut after: Option<Bytes> = None;
    loop {
        let page = records::HEADERS.page(ledger.store(), records::PREFIX, after.as_deref(), PAGE_RECORDS)?;
        let Some((end, _)) = page.last() else { break };
        after = Some(end.clone());
        tokio::task::yield_now().await;
        for (key, value) in page {
            if let PublicationRecord { position, event: Some(_), network, .. } = value
                && network == ledger.network_tag()
                && since < position
                && position <= last
            {
                // The key is copied, because a slice would keep the whole page alive.
                past.push((position, Bytes::copy_from_slice(&key)));
            }
        }
    }
    past.sort_unstable();
    Ok(past)
}

fn read(ledger: &Ledger, position: u64, record: &[u8]) -> Option<CatalogueChange> {
    let (value, signed) = records::PUBLICATIONS.get(ledger.store(), record).ok()??;
    let event = value.event.filter(|_| value.position == position)?;
    Some(CatalogueChange { position, event, publication: signed.into_parts().0 })
}
