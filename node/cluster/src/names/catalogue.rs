//! The catalogue service: stores the network's publications (signed versions of names), and spreads them by gossip.
//!
//! Every node keeps the whole catalogue. This file has the handle and the task that validates incoming gossip.
//! [`ledger`] is the state shared by gossip and catalogue sync (anti-entropy), and [`writer`] persists every change in
//! the store's log. Memory holds only the data needed for merging and comparing; the signed bytes are read from the log
//! ([`lookup`], [`list`]).
//!
//! An *entry* is one publisher's series of versions of a name, or of an unnamed root. Its *floor* is the lowest version
//! number that is retained.

pub mod adoption;
mod buried;
mod changes;
mod conflicts;
pub(crate) mod copy_rules;
mod copy_settings;
mod deferred;
mod dropped;
mod erasure_notes;
pub(crate) mod excluded;
mod forget;
pub(crate) mod ledger;
mod list;
mod load;
mod lookup;
mod membership_notes;
pub mod migrate;
mod notes;
mod publish;
mod rate_limit;
pub(crate) mod records;
mod recovery;
mod rename;
mod revisions;
mod shared;
mod snapshots;
mod trash_trees;
mod writer;

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ledger::Ledger;
use libp2p::identity::Keypair;
use p2p_node_net::{GossipMessage, GossipVerdict, Keyring, NetError, Network, protocol_name};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{
    boxed,
    runner::now,
    worker::{TaskGroup, WorkerHandle, Workers},
};
use p2p_protocol::{
    Cid, PeerId,
    catalogue::{CatalogueLimits, EntryKey, MergeOutcome, Publication, SignedPublication},
    member_list::SignedMembershipNote,
    reconcile::Fingerprint,
    wire::announce,
};
use rate_limit::GossipLimiter;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

pub use self::{
    changes::{CatalogueChange, ChangeKind, ChangeStream, LiveChange, ReplayError, VersionArrivals},
    membership_notes::refuse_forgotten,
    publish::{PublicationDraft, PublishError, now_milliseconds},
    recovery::retire_identity,
    snapshots::{local_date, local_date_time, local_offset_minutes},
};
use crate::{names::trash_clock::OverdueTrash, peers::member_list::SharedMemberList};

/// Capacity of the queue of incoming gossip. A message is under a kilobyte and takes about 50 µs to verify. Catalogue
/// sync recovers any messages that overflow the queue.
const GOSSIP_QUEUE_LEN: usize = 256;
/// Maximum wait for the first catalogue sync with the connected peers.
const CATALOGUE_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// An error from starting the catalogue.
#[derive(Debug, thiserror::Error)]
pub enum CatalogueStartError {
    /// The stored catalogue cannot be read.
    #[error("cannot read the catalogue from the store: {0}")]
    Load(#[from] StoreError),
    /// The gossip topic cannot be joined.
    #[error("cannot join the catalogue's topic {topic}: {why}")]
    Join {
        /// The topic.
        topic: String,
        /// The cause.
        why: Box<NetError>,
    },
}

/// Handle to the catalogue service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Catalogue {
    ledger: Arc<Ledger>,
    workers: TaskGroup,
    gossip_counts: Arc<GossipCounts>,
    unnamed_skips_trash: Arc<AtomicBool>,
    overdue_trash: Arc<Mutex<OverdueTrash>>,
}

/// A catalogue handle that can also publish and drop versions. Cheap to clone.
///
/// Only [`Catalogue::start`] returns this type, and the node gives it only to the file system, so that every change of
/// a name goes through the file system's commit.
#[derive(Clone, Debug, derive_more::Deref)]
pub struct CataloguePublisher(Catalogue);

/// Number of gossip messages received since startup, by verdict.
#[derive(Default, Debug)]
pub struct GossipCounts {
    /// New and valid messages.
    pub accepted: AtomicU64,
    /// Messages that were known, outdated, over a limit or of an unknown format.
    pub ignored: AtomicU64,
    /// Invalid messages.
    pub rejected: AtomicU64,
}

/// The progress of the first catalogue sync since startup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FirstCatalogueSync {
    /// No peer has connected yet.
    NoPeer,
    /// Every sync so far is still running or was interrupted.
    Begun,
    /// This node has received all publications of at least one peer.
    Finished,
}

impl Catalogue {
    /// Loads the stored catalogue and joins the gossip topic.
    ///
    /// `keyring` identifies the locked-out members of a private network. Records of other networks in which this data
    /// directory was used are skipped.
    #[boxed]
    pub async fn start(
        network: Network,
        store: Store,
        keypair: Keypair,
        (network_name, keyring): (&str, Option<Keyring>),
        limits: CatalogueLimits,
        workers: &Workers,
    ) -> Result<CataloguePublisher, CatalogueStartError> {
        let name = protocol_name(network_name, "catalogue");
        let (done, progress) = watch::channel(writer::CatalogueWriteProgress::default());
        let ledger = Arc::new(
            Ledger::load(network.clone(), store, keypair, (network_name, keyring), &name, limits, progress).await?,
        );
        // The writer gets its own task group, which stops later than the others, because the other tasks wait for its
        // writes.
        let writer_ledger = ledger.clone();
        workers.group().spawn("catalogue records", |work| writer::run(writer_ledger, done, work));
        let workers = workers.group();
        let cannot_join = |why| CatalogueStartError::Join { topic: name.clone(), why: Box::new(why) };
        let messages = network.subscribe(&name, GOSSIP_QUEUE_LEN).await.map_err(cannot_join)?;
        let (gossip_ledger, gossip_counts) = (ledger.clone(), Arc::<GossipCounts>::default());
        let task_counts = gossip_counts.clone();
        workers.spawn("gossip", |work| receive_gossip(gossip_ledger, task_counts, messages, work));
        Ok(CataloguePublisher(Self {
            ledger,
            workers,
            gossip_counts,
            unnamed_skips_trash: Arc::default(),
            overdue_trash: Arc::default(),
        }))
    }

    fn publisher(&self) -> CataloguePublisher {
        CataloguePublisher(self.clone())
    }

    /// Returns the gossip counters.
    pub fn gossip_counts(&self) -> &GossipCounts {
        &self.gossip_counts
    }

    /// Returns the state shared with catalogue sync.
    pub fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    /// Waits until this node has synced its catalogue with every connected peer, for at most 10 s.
    pub async fn caught_up(&self) {
        self.caught_up_within(CATALOGUE_SYNC_TIMEOUT).await;
    }

    /// Like [`caught_up`](Self::caught_up), but waits for at most `limit`.
    pub async fn caught_up_within(&self, limit: Duration) {
        // After a timeout the caller proceeds with the catalogue as it is.
        let _ = timeout(limit, self.ledger.caught_up.subscribe().wait_for(|caught_up| *caught_up)).await;
    }

    /// Returns the progress of the first catalogue sync since startup. If a sync has begun, waits up to 10 s for it to
    /// finish.
    pub async fn first_catalogue_sync(&self) -> FirstCatalogueSync {
        let mut stage = self.ledger.first_catalogue_sync.subscribe();
        let _ = timeout(CATALOGUE_SYNC_TIMEOUT, stage.wait_for(|stage| *stage != FirstCatalogueSync::Begun)).await;
        *stage.borrow()
    }

    /// Returns whether the catalogue has been synced with every connected peer, so that [`caught_up`](Self::caught_up)
    /// would return immediately.
    pub fn is_caught_up(&self) -> bool {
        *self.ledger.caught_up.borrow()
    }

    /// Returns the live publications of a root, current or earlier: this node's first, then newest first.
    pub fn by_root(&self, root: &Cid) -> Vec<Publication> {
        self.own_first(self.all_with_root(root), |entry| !entry.removed)
    }

    /// Returns the current versions to which a name resolves: this node's first, then newest first. Labels are not
    /// matched.
    pub fn by_name(&self, name: &str) -> Vec<Publication> {
        self.own_first(self.named(name).offered().iter().map(|line| line.current().clone()).collect(), |_| true)
    }

    /// Returns all retained publications of a root, including removals, in no order.
    pub fn all_with_root(&self, root: &Cid) -> Vec<Publication> {
        self.ledger.copy_rules.apply_all(self.ledger.with_map(|map, stored| map.all_with_root(root, stored)))
    }

    /// Returns each publisher's current version of a name, including removals, in no order.
    pub fn current_with_name(&self, name: &str) -> Vec<Publication> {
        self.ledger.copy_rules.apply_all(self.ledger.with_map(|map, stored| map.current_with_name(name, stored)))
    }

    fn own_first(&self, mut entries: Vec<Publication>, keep: impl Fn(&Publication) -> bool) -> Vec<Publication> {
        let local = self.ledger.local();
        entries.retain(keep);
        entries.sort_by_key(|entry| {
            let newest = (Reverse(entry.time_milliseconds), Reverse(entry.version));
            (entry.publisher != local, newest, entry.publisher, entry.name.clone())
        });
        entries
    }

    /// Returns the network's member list. It is kept here because membership notes spread together with publications.
    pub fn member_list(&self) -> &Arc<SharedMemberList> {
        &self.ledger.member_list
    }

    /// Returns whether any publication of this publisher is retained.
    pub fn has_publisher(&self, publisher: &PeerId) -> bool {
        self.ledger.map().has_publisher(publisher)
    }

    /// Returns whether a publisher was locked out of the network.
    pub fn is_excluded(&self, publisher: &PeerId) -> bool {
        self.ledger.is_excluded(publisher)
    }

    /// Returns an entry's current version, which may be a removal.
    pub fn current(&self, publisher: &PeerId, key: &EntryKey) -> Option<Publication> {
        let signed = self.ledger.with_map(|map, stored| map.get(publisher, key, stored))?;
        Some(self.ledger.copy_rules.apply(signed))
    }

    /// Returns the given version of an entry, if it is retained.
    pub fn version(&self, publisher: &PeerId, key: &EntryKey, version: u64) -> Option<Publication> {
        let signed = self.ledger.with_map(|map, stored| map.version(publisher, key, version, stored))?;
        Some(self.ledger.copy_rules.apply(signed))
    }

    /// Returns whether `version` is retained and has not been removed. A version that cannot be read from disk counts
    /// as withdrawn.
    pub fn is_live(&self, version: &Publication) -> bool {
        let live = self.version(&version.publisher, &version.key(), version.version);
        live.is_some_and(|live| !live.removed && live.root == version.root)
    }

    /// Returns an entry's retained versions, newest first, including removals.
    pub fn history(&self, publisher: &PeerId, key: &EntryKey) -> Vec<Publication> {
        self.ledger.copy_rules.apply_all(self.ledger.with_map(|map, stored| map.history(publisher, key, stored)))
    }

    /// Returns an entry's versions as they were signed, newest first, or `None` if one cannot be read.
    pub(crate) fn whole_history(&self, publisher: &PeerId, key: &EntryKey) -> Option<Vec<Publication>> {
        self.ledger.with_map(|map, stored| {
            Some(map.history(publisher, key, stored)).filter(|read| read.len() == map.version_count(publisher, key))
        })
    }

    /// Returns the fingerprint of all retained publication ids. Equal catalogues have equal fingerprints.
    pub fn fingerprint(&self) -> Fingerprint {
        self.ledger.fingerprint()
    }

    /// Returns whether the catalogue has versions that are not on disk yet, and of which the chunk indexer has
    /// therefore not been notified. On a full disk this can last for days.
    pub(crate) fn has_unsaved(&self) -> bool {
        writer::has_unsaved(&self.ledger)
    }

    /// Disables publishing, because another machine continues with this node's identity.
    pub fn disable_publishing(&self) {
        self.ledger.disable_publishing();
    }

    /// Returns whether the size limits caused a rejection or an eviction since startup.
    pub fn has_overflowed(&self) -> bool {
        self.ledger.map().has_overflowed()
    }

    /// Marks storing peers as known, so that publications of unknown publishers cannot evict theirs from a full
    /// catalogue.
    pub fn add_known_publishers(&self, peers: impl IntoIterator<Item = PeerId>) {
        self.ledger.add_known_publishers(peers);
    }
}

/// Validates and merges incoming gossip until the network stops.
///
/// A publication in a known format is equally valid on every node and at any time, and honest peers forward only valid
/// publications, so the sender of an invalid publication is banned. Unknown formats are ignored.
async fn receive_gossip(
    ledger: Arc<Ledger>,
    gossip_counts: Arc<GossipCounts>,
    mut messages: mpsc::Receiver<GossipMessage>,
    _worker: WorkerHandle,
) {
    let mut limiter = GossipLimiter::new();
    while let Some(message) = messages.recv().await {
        let verdict = validate_gossip(&ledger, &mut limiter, &message).await;
        let count = match verdict {
            GossipVerdict::Accept => &gossip_counts.accepted,
            GossipVerdict::Ignore => &gossip_counts.ignored,
            GossipVerdict::Reject => &gossip_counts.rejected,
        };
        count.fetch_add(1, Ordering::Relaxed);
        // The swarm driver may have stopped waiting for the verdict.
        let _ = message.verdict.send(verdict);
    }
}

async fn validate_gossip(ledger: &Ledger, limiter: &mut GossipLimiter, message: &GossipMessage) -> GossipVerdict {
    match announce::signed_bytes(&message.data) {
        Ok(bytes) if ledger.contains(bytes) => return GossipVerdict::Ignore,
        _ if !limiter.forwarders.try_take(message.from, now()) => return GossipVerdict::Ignore,
        Ok(bytes) if SignedMembershipNote::is_note(bytes) => {
            let is_new = ledger.receive_note(bytes).await == Some(true);
            return if is_new { GossipVerdict::Accept } else { GossipVerdict::Ignore };
        }
        _ => {}
    }
    match announce::decode(ledger.network_name(), &message.data) {
        Ok(signed) if !limiter.publishers.try_take(signed.publication().publisher, now()) => GossipVerdict::Ignore,
        Ok(signed) => match ledger.receive(signed).await {
            MergeOutcome::Accepted { .. } => GossipVerdict::Accept,
            MergeOutcome::Duplicate | MergeOutcome::Obsolete | MergeOutcome::Refused => GossipVerdict::Ignore,
        },
        // Only a newer release can validate this message, so it is not forwarded.
        Err(error) if error.is_unknown() => GossipVerdict::Ignore,
        Err(error) => {
            tracing::debug!(from = %message.from, %error, "refused a gossiped publication");
            GossipVerdict::Reject
        }
    }
}

/// Encodes a publication as a gossip message.
fn gossip_payload(signed: &SignedPublication) -> bytes::Bytes {
    announce::encode(signed).into()
}
