//! The catalogue's in-memory state: the map of retained publications, the queue of pending writes and the subscribers.
//! Every publication is merged here, whether it is this node's own or received from a peer.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex, MutexGuard, Weak},
};

use bytes::Bytes;
use futures::future::join_all;
use libp2p::identity::Keypair;
use p2p_node_net::{Keyring, Network};
use p2p_node_store::{Store, StoreError};
use p2p_node_util::lock;
use p2p_protocol::{
    PeerId,
    catalogue::{
        CatalogueLimits, CatalogueMap, DirectoryCopy, EntryKey, EntrySubject, MAX_SIGNED_BYTES, MergeOutcome,
        MergeReport, Publication, PublicationId, PublisherClass, Role, SignedBytesSource as _, SignedPublication,
        VersionKey,
    },
    reconcile::{Fingerprint, IdBound, IdRanges as _},
};
use tokio::sync::{Notify, broadcast, oneshot, watch};

use super::{
    CatalogueChange, ChangeKind, FirstCatalogueSync, LiveChange, PublishError, VersionArrivals,
    conflicts::VersionConflicts,
    copy_rules::CopyRules,
    deferred::{DeferredRemovals, is_tombstone},
    dropped::RecentDrops,
    gossip_payload,
    load::{LoadedLog, load_map},
    lookup::{self, PublicationLookup, UnwrittenPublications},
    publish::name_or_label,
    records::{self, NetworkTag, PublicationRecord},
    recovery::OwnPublications,
    writer,
    writer::{AfterWrite, CatalogueWriteProgress, ChangeQueue, PendingPublish, QueuedChange},
};
use crate::peers::member_list::SharedMemberList;

/// Number of changes by which a subscriber may lag: about 1 MiB, or a few seconds of catalogue sync.
const CHANGE_BUFFER_LEN: usize = 1024;
/// Number of records read from the log before yielding to other tasks, which takes under a millisecond. It also keeps
/// allocations to a few tens of KiB, which matters because the allocator retains a separate area per thread for each
/// larger size.
pub(super) const PAGE_RECORDS: usize = 64;
/// Maximum number of known publishers, equal to the size of the storing peer table.
const MAX_KNOWN_PUBLISHERS: usize = 8192;

/// State shared by gossip, catalogue sync and the catalogue handle.
#[derive(derive_more::Debug)]
#[debug("Ledger({local}, {topic})")]
pub struct Ledger {
    network: Network,
    store: Store,
    keypair: Keypair,
    network_name: String,
    /// Source of the locked-out members. With `None`, no member is ever locked out.
    keyring: Option<Keyring>,
    network_tag: NetworkTag,
    topic: String,
    local: PeerId,
    /// Locked while a publication is merged and queued, so that both happen in the same order. Never held across an
    /// await.
    state: Mutex<LedgerState>,
    /// Wakes the writer when a change is queued.
    pub(super) queued: Notify,
    pub(super) progress: watch::Receiver<CatalogueWriteProgress>,
    pub(super) own: OwnPublications,
    pub(super) conflicts: VersionConflicts,
    pub(crate) copy_rules: CopyRules,
    pub(super) recent_drops: RecentDrops,
    pub(crate) member_list: Arc<SharedMemberList>,
    pub(crate) deferred: DeferredRemovals,
    pub(super) changes: broadcast::Sender<CatalogueChange>,
    pub(super) live: broadcast::Sender<LiveChange>,
    pub(super) arrivals: Mutex<Vec<Weak<VersionArrivals>>>,
    /// Notified of new publications that gossip may not have spread. Supports one waiter.
    pub(crate) new_publications: Notify,
    /// Whether the catalogue has been synced with all connected peers.
    pub(crate) caught_up: watch::Sender<bool>,
    pub(crate) first_catalogue_sync: watch::Sender<FirstCatalogueSync>,
}

/// The retained publications and their pending writes.
pub(super) struct LedgerState {
    map: CatalogueMap,
    pub(super) queue: ChangeQueue,
    pending: UnwrittenPublications,
    /// The last position (this node's sequence number for catalogue changes) that was assigned.
    position: u64,
    known: HashSet<PeerId>,
    /// A superset of the names and unnamed roots that are in the trash. Bounded by the map, and pruned whenever the
    /// trash is listed.
    pub(super) maybe_trashed: HashSet<EntrySubject>,
    /// The versions with this node's identity that another copy of the data directory wrote.
    of_other_copies: HashSet<VersionKey>,
}

impl LedgerState {
    fn written_by(&self, key: &VersionKey) -> DirectoryCopy {
        if self.of_other_copies.contains(key) { DirectoryCopy::Other } else { DirectoryCopy::This }
    }

    fn set_written_by(&mut self, key: VersionKey, copy: DirectoryCopy) {
        match copy {
            DirectoryCopy::This => self.of_other_copies.remove(&key),
            DirectoryCopy::Other => self.of_other_copies.insert(key),
        };
    }
}

/// Read access to the map, holding the ledger's lock.
pub(crate) struct MapGuard<'a>(MutexGuard<'a, LedgerState>);

impl std::ops::Deref for MapGuard<'_> {
    type Target = CatalogueMap;

    fn deref(&self) -> &CatalogueMap {
        &self.0.map
    }
}

impl Ledger {
    /// Loads the ledger from the store. Skips records of other networks and deletes obsolete records.
    pub(super) async fn load(
        network: Network,
        store: Store,
        keypair: Keypair,
        (network_name, keyring): (&str, Option<Keyring>),
        topic: &str,
        limits: CatalogueLimits,
        progress: watch::Receiver<CatalogueWriteProgress>,
    ) -> Result<Self, StoreError> {
        let local = keypair.public().to_peer_id();
        let mut map = CatalogueMap::with_limits(limits);
        map.set_class(&local, PublisherClass::Own);
        let network_tag = records::network_tag(network_name);
        let LoadedLog { position, last_own, marked, with_copies, of_other_copies } =
            load_map(&store, network_tag, (&local, &mut map)).await?;
        let own = OwnPublications::load(&store, network_tag, (position, last_own)).await?;
        let conflicts = VersionConflicts::load(&store, network_tag)?;
        let copy_rules = CopyRules::load(&store, network_tag, with_copies)?;
        let member_list =
            Arc::new(SharedMemberList::load(network.clone(), store.clone(), keyring.clone(), &network_tag)?);
        Ok(Self {
            network,
            store,
            keypair,
            network_name: network_name.to_owned(),
            keyring,
            network_tag,
            topic: topic.to_owned(),
            local,
            state: Mutex::new(LedgerState {
                map,
                queue: ChangeQueue::default(),
                pending: UnwrittenPublications::default(),
                position,
                known: HashSet::new(),
                maybe_trashed: marked,
                of_other_copies,
            }),
            queued: Notify::new(),
            progress,
            own,
            conflicts,
            copy_rules,
            recent_drops: RecentDrops::default(),
            member_list,
            deferred: DeferredRemovals::default(),
            changes: broadcast::Sender::new(CHANGE_BUFFER_LEN),
            live: broadcast::Sender::new(CHANGE_BUFFER_LEN),
            arrivals: Mutex::default(),
            new_publications: Notify::new(),
            caught_up: watch::Sender::new(false),
            first_catalogue_sync: watch::Sender::new(FirstCatalogueSync::NoPeer),
        })
    }

    pub(crate) fn local(&self) -> PeerId {
        self.local
    }

    pub(crate) fn network_name(&self) -> &str {
        &self.network_name
    }

    pub fn network_tag(&self) -> NetworkTag {
        self.network_tag
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn advance_first_catalogue_sync(&self, stage: FirstCatalogueSync) {
        self.first_catalogue_sync.send_modify(|before| *before = stage.max(*before));
    }

    /// Records whether the catalogue has been synced with all connected peers.
    pub(crate) fn set_caught_up(&self, caught_up: bool) {
        self.caught_up.send_if_modified(|before| std::mem::replace(before, caught_up) != caught_up);
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LedgerState> {
        // No code panics under this lock, and even after a panic the retained publications are signed and complete.
        lock(&self.state)
    }

    /// Locks the map. Hold the guard only briefly.
    pub(crate) fn map(&self) -> MapGuard<'_> {
        MapGuard(self.state())
    }

    /// Returns the fingerprint of all retained publication ids.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.map().ids().fingerprint(&(IdBound::START..IdBound::End))
    }

    /// Calls `f` with the locked map and a source of signed bytes, which may read from disk.
    pub(crate) fn with_map<T>(&self, f: impl FnOnce(&CatalogueMap, &PublicationLookup<'_>) -> T) -> T {
        let state = self.state();
        f(&state.map, &self.lookup(&state.pending))
    }

    fn lookup<'a>(&'a self, pending: &'a UnwrittenPublications) -> PublicationLookup<'a> {
        PublicationLookup { pending, store: &self.store, network: self.network_tag }
    }

    /// Returns the signed bytes of a publication, if it is still retained.
    pub(crate) fn bytes_of(&self, publication: &Publication) -> Option<Bytes> {
        let (publisher, key, version) = (&publication.publisher, publication.key(), publication.version);
        self.with_map(|map, stored| {
            let retained = map.contains(publisher, &key, version);
            retained.then(|| stored.signed_bytes(&publication.version_key())).flatten()
        })
    }

    /// Returns the signed bytes for `id`, normally reading without the lock. A publication that is missing on disk is
    /// removed from the map, so that catalogue sync fetches it again.
    pub(crate) fn signed_bytes(&self, id: &PublicationId) -> Option<Bytes> {
        let key = {
            let state = self.state();
            let key = state.map.key_of(id)?;
            if let Some(bytes) = state.pending.get(&key) {
                return Some(bytes);
            }
            key
        };
        let read = || lookup::read(&self.store, self.network_tag, &key);
        let matches_id = |bytes: &Bytes| blake3::hash(bytes) == *id;
        match read() {
            Ok(Some(bytes)) if matches_id(&bytes) => return Some(bytes),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot read a catalogue entry from disk");
                return None;
            }
        }
        // The publication may meanwhile have been superseded, replaced by a pending write, or written.
        let mut state = self.state();
        if state.map.key_of(id)? != key || state.pending.get(&key).is_some() {
            return None;
        }
        match read() {
            Ok(Some(bytes)) if matches_id(&bytes) => Some(bytes),
            Ok(_) => {
                tracing::warn!("a catalogue entry is missing on disk; it will be fetched from another machine");
                state.map.forget_id(id);
                None
            }
            Err(_) => None,
        }
    }

    /// Drops the pending bytes of changes that are now on disk.
    pub(super) fn on_written(&self, items: &[(u64, QueuedChange)]) {
        let mut state = self.state();
        for (number, item) in items {
            if let Some((key, _)) = &item.write {
                state.pending.on_written(key, *number);
            }
        }
    }

    /// Returns the last assigned position.
    pub(crate) fn position(&self) -> u64 {
        self.state().position
    }

    /// Marks storing peers as known, so that publications of unknown publishers cannot evict theirs from a full
    /// catalogue.
    pub(super) fn add_known_publishers(&self, peers: impl IntoIterator<Item = PeerId>) {
        let mut state = self.state();
        for peer in peers {
            if peer != self.local && state.known.len() < MAX_KNOWN_PUBLISHERS && state.known.insert(peer) {
                state.map.set_class(&peer, PublisherClass::Known);
            }
        }
    }

    /// Returns whether exactly these signed bytes are already retained.
    pub(crate) fn contains(&self, signed_bytes: &[u8]) -> bool {
        signed_bytes.len() <= MAX_SIGNED_BYTES && self.map().ids().contains(blake3::hash(signed_bytes).as_bytes())
    }

    /// Signals that a new publication was made here or arrived by catalogue sync.
    pub(crate) fn notify_new(&self) {
        self.new_publications.notify_one();
    }

    /// Merges a publication from gossip or catalogue sync, first waiting if the write queue is full. It reaches the
    /// disk a few milliseconds later: see [`flushed`](Self::flushed). Cancel-safe.
    pub(crate) async fn receive(&self, signed: SignedPublication) -> MergeOutcome {
        self.receive_from(signed, DirectoryCopy::Other).await
    }

    /// Like [`receive`](Self::receive). If the publication has this node's identity, it comes from `source`.
    pub(super) async fn receive_from(&self, signed: SignedPublication, source: DirectoryCopy) -> MergeOutcome {
        writer::wait_for_capacity(self).await;
        if self.is_spent(signed.publication()) {
            return MergeOutcome::Refused;
        }
        if signed.is_on_behalf() && !self.is_excluded(&signed.publication().publisher) {
            return self.receive_for_departed(signed);
        }
        if signed.publication().publisher == self.local {
            return self.receive_own(signed, source).await;
        }
        if !signed.is_on_behalf() {
            self.save_conflict(signed.publication()).await;
        }
        self.merge(signed)
    }

    /// Returns whether a publisher was locked out of the network, in which case any member may remove its entries.
    pub(crate) fn is_excluded(&self, publisher: &PeerId) -> bool {
        self.keyring.as_ref().is_some_and(|keyring| keyring.current().is_excluded(publisher))
    }

    pub(crate) fn excluded_count(&self) -> usize {
        self.keyring.as_ref().map_or(0, |keyring| keyring.current().excluded_peers().len())
    }

    /// Returns whether the network is private, so that every machine may change every name.
    pub(crate) fn shares_names(&self) -> bool {
        self.keyring.as_ref().is_some_and(|keyring| keyring.current().secret().is_some())
    }

    /// Signs and publishes a removal on behalf of its publisher, which is locked out or has left the network. Not
    /// cancel-safe.
    pub(super) async fn publish_on_behalf(&self, removal: Publication) -> Result<Publication, PublishError> {
        let signed = SignedPublication::sign_on_behalf(&self.keypair, &self.network_name, removal.clone())
            .map_err(|why| PublishError::invalid(&removal, why.to_string()))?;
        let outcome = if self.is_excluded(&removal.publisher) {
            self.receive(signed.clone()).await
        } else {
            self.accept_removal(signed.clone())
        };
        if !outcome.is_accepted() {
            return Err(PublishError::NotFound);
        }
        self.flushed().await?;
        self.gossip(gossip_payload(&signed)).await;
        self.notify_new();
        Ok(removal)
    }

    /// Publishes the version that `next` derives from the entry's current version. `keep` is the number of versions to
    /// retain (0: all). Not cancel-safe.
    pub(super) async fn publish(
        &self,
        (key, keep): (EntryKey, u64),
        next: impl FnOnce(Option<Publication>) -> Result<PublishDecision, PublishError>,
    ) -> Result<Publication, PublishError> {
        let mut unconfirmed = self.own.publishing.lock().await;
        if self.is_publishing_disabled() {
            return Err(PublishError::DuplicateIdentity);
        }
        let current = self.with_map(|map, stored| map.get(&self.local, &key, stored));
        let publication = match next(current.clone())? {
            PublishDecision::Unchanged(publication) => {
                self.record_repeated_add(&mut unconfirmed, &self.as_signed(publication.clone()), keep).await;
                return Ok(publication);
            }
            PublishDecision::Publish(publication) => self.as_signed(publication),
        };
        if !self.map().fits_quota(&self.local, &key, publication.version, publication.floor) {
            return Err(PublishError::QuotaExceeded(self.map().limits().entries_per_publisher));
        }
        if let Some(current) = &current {
            self.forget_repeated_add(&mut unconfirmed, current).await?;
        }
        let published = self.sign_and_commit(publication, DirectoryCopy::This).await?;
        unconfirmed.record(&published, keep, self.position());
        Ok(self.copy_rules.apply(published))
    }

    /// If `version` is already retained, restores the replica count that it was signed with, which a copy rule may have
    /// overridden. If it were signed again with a different count, peers would see two contents under one version
    /// number and assume a copied data directory.
    fn as_signed(&self, version: Publication) -> Publication {
        let signed =
            self.with_map(|map, stored| map.version(&version.publisher, &version.key(), version.version, stored));
        Publication { replicas: signed.map_or(version.replicas, |signed| signed.replicas), ..version }
    }

    /// Publishes `current`, and then its `past` in one write. `past` holds lower versions and snapshots, in ascending
    /// order within each entry. Every version number must be higher than those that its entry already has. Not
    /// cancel-safe.
    pub(super) async fn publish_with_past(
        &self,
        current: Publication,
        past: Vec<Publication>,
    ) -> Result<Publication, PublishError> {
        let mut unconfirmed = self.own.publishing.lock().await;
        if self.is_publishing_disabled() {
            return Err(PublishError::DuplicateIdentity);
        }
        let is_taken = |new: &Publication| self.map().current(&self.local, &new.key()) >= Some(new.version);
        if is_taken(&current) || past.iter().any(is_taken) {
            return Err(PublishError::Outdated(name_or_label(&current)));
        }
        if !self.map().has_space(&self.local, past.len() + 1) {
            return Err(PublishError::QuotaExceeded(self.map().limits().entries_per_publisher));
        }
        let current = self.sign_and_commit(current, DirectoryCopy::This).await?;
        let position = self.position();
        let writes: Vec<_> =
            past.into_iter().map(|version| self.sign_and_commit(version, DirectoryCopy::This)).collect();
        let written = join_all(writes).await;
        for version in written.iter().flatten() {
            unconfirmed.record(version, 0, self.position());
        }
        // `current` is recorded under its own position, so that a peer's confirmation of it does not also confirm the
        // `past` versions.
        unconfirmed.record(&current, 0, position);
        written.into_iter().find_map(Result::err).map_or(Ok(current), Err)
    }

    /// Signs a publication, writes it to disk, merges it and gossips it. Gossip is skipped until the first catalogue
    /// sync. `source` is the copy that its content comes from. The caller must hold the `publishing` lock.
    pub(super) async fn sign_and_commit(
        &self,
        publication: Publication,
        source: DirectoryCopy,
    ) -> Result<Publication, PublishError> {
        let signed = self.sign(&publication)?;
        let (reply, stored) = oneshot::channel();
        {
            let mut state = self.state();
            let previous = state.map.get(&self.local, &publication.key(), &self.lookup(&state.pending));
            let (position, event) = (state.position + 1, self.event_of(&state, &publication, previous.as_ref()));
            state.position = position;
            self.own.record_position(position);
            let written_by = self.writer_of_new(&state, &publication, source);
            state.set_written_by(publication.version_key(), written_by);
            let value = PublicationRecord {
                position,
                event,
                written_by,
                network: self.network_tag,
                signed_bytes: Bytes::copy_from_slice(signed.bytes()),
            };
            let change = event.map(|event| CatalogueChange { position, event, publication: publication.clone() });
            state.queue.push(QueuedChange {
                write: Some((publication.version_key(), value)),
                deleted: Vec::new(),
                position,
                // The changes to the live set are known only after the merge.
                live: Vec::new(),
                after_write: AfterWrite::Merge(Box::new(PendingPublish { signed: signed.clone(), change, reply })),
            });
        }
        self.queued.notify_one();
        stored.await.map_err(|_| StoreError::Closed)??;
        if self.own.has_compared() {
            self.gossip(gossip_payload(&signed)).await;
        }
        self.notify_new();
        Ok(publication)
    }

    pub(super) fn sign(&self, publication: &Publication) -> Result<SignedPublication, PublishError> {
        SignedPublication::sign(&self.keypair, &self.network_name, publication.clone())
            .map_err(|why| PublishError::invalid(publication, why.to_string()))
    }

    /// Gossips a publication.
    pub(super) async fn gossip(&self, payload: Bytes) {
        if let Err(error) = self.network.publish(&self.topic, payload).await {
            // Catalogue sync delivers the publication instead.
            tracing::debug!(%error, "could not gossip a publication");
        }
    }

    /// Removes one of this node's versions from the map and returns it.
    pub(super) fn forget(&self, state: &mut LedgerState, key: &EntryKey, version: u64) -> Option<Publication> {
        let publication = state.map.version(&self.local, key, version, &self.lookup(&state.pending));
        state.map.forget(&self.local, key, version);
        publication
    }

    /// Deletes a [spent](Self::is_spent) tombstone, which no machine needs any more.
    pub(crate) fn purge(&self, tombstone: &Publication) {
        let mut state = self.state();
        state.map.forget(&tombstone.publisher, &tombstone.key(), tombstone.version);
        self.queue_deletions(&mut state, vec![tombstone.version_key()], Vec::new());
    }

    /// Queues a change that writes no record, unless it is empty.
    pub(super) fn queue_deletions(&self, state: &mut LedgerState, deleted: Vec<VersionKey>, live: Vec<LiveChange>) {
        if !deleted.is_empty() || !live.is_empty() {
            let position = state.position;
            state.queue.push(QueuedChange { write: None, deleted, position, live, after_write: AfterWrite::Nothing });
            self.queued.notify_one();
        }
    }

    /// Merges a publication of this node that is already in the log.
    pub(super) fn merge_written(&self, signed: SignedPublication) -> MergeOutcome {
        let mut state = self.state();
        let MergeEffects { outcome, mut deleted, live } = self.merge_into(&mut state, &signed);
        if matches!(outcome, MergeOutcome::Obsolete | MergeOutcome::Refused) {
            deleted.push(signed.publication().version_key());
        }
        self.queue_deletions(&mut state, deleted, live);
        outcome
    }

    /// Returns the copy of the data directory that wrote a retained version.
    pub(super) fn written_by(&self, version: &Publication) -> DirectoryCopy {
        self.state().written_by(&version.version_key())
    }

    /// Returns the writer to record for `new`, which comes from `source`. Call it before the merge. A version keeps its
    /// writer when it is signed again, as for a higher floor or an erasure.
    fn writer_of_new(&self, state: &LedgerState, new: &Publication, source: DirectoryCopy) -> DirectoryCopy {
        if new.publisher != self.local || !self.tells_copies_apart(new) {
            return DirectoryCopy::This;
        }
        let old = state.map.version(&self.local, &new.key(), new.version, &self.lookup(&state.pending));
        let is_same = old.is_some_and(|old| old.has_same_content(new) || old.is_other_revision_of(new));
        if is_same { state.written_by(&new.version_key()) } else { source }
    }

    /// Returns whether the writer of `version` matters. Only a name in a private network can have several heads.
    pub(super) fn tells_copies_apart(&self, version: &Publication) -> bool {
        version.name.is_some() && version.is_ordinary() && self.shares_names()
    }

    /// Merges a publication that this data directory or another machine wrote, and queues the change.
    pub(super) fn merge(&self, signed: SignedPublication) -> MergeOutcome {
        self.merge_from(signed, DirectoryCopy::This)
    }

    /// Merges a publication and queues the change. If it has this node's identity, it comes from `source`.
    pub(super) fn merge_from(&self, signed: SignedPublication, source: DirectoryCopy) -> MergeOutcome {
        let mut state = self.state();
        let written_by = self.writer_of_new(&state, signed.publication(), source);
        let (publisher, key) = (&signed.publication().publisher, signed.publication().key());
        let previous = state.map.get(publisher, &key, &self.lookup(&state.pending));
        let event = self.event_of(&state, signed.publication(), previous.as_ref());
        let MergeEffects { outcome, deleted, live } = self.merge_into(&mut state, &signed);
        let signed_bytes = Bytes::copy_from_slice(signed.bytes());
        let publication = signed.into_parts().0;
        let key = publication.version_key();
        let (mut write, mut after_write) = (None, AfterWrite::Nothing);
        if let MergeOutcome::Accepted { current, .. } = &outcome {
            state.position += 1;
            let position = state.position;
            let event = event.filter(|_| *current);
            state.set_written_by(key, written_by);
            write = Some((
                key,
                PublicationRecord {
                    position,
                    event,
                    written_by,
                    network: self.network_tag,
                    signed_bytes: signed_bytes.clone(),
                },
            ));
            if let Some(event) = event {
                after_write = AfterWrite::Notify(Box::new(CatalogueChange { position, event, publication }));
            }
        }
        if write.is_some() || !deleted.is_empty() {
            let (position, wrote) = (state.position, write.is_some());
            let number = state.queue.push(QueuedChange { write, deleted, position, live, after_write });
            if wrote {
                state.pending.put(key, number, signed_bytes);
            }
            self.queued.notify_one();
        }
        outcome
    }

    /// Returns the event, if any, that watchers see when `new` is merged. Call it before the merge. `previous` is the
    /// current version of its entry.
    fn event_of(&self, state: &LedgerState, new: &Publication, previous: Option<&Publication>) -> Option<ChangeKind> {
        if previous.into_iter().filter(|old| !old.removed).chain([new]).any(|of| !of.is_ordinary()) {
            return None;
        }
        if previous.is_some_and(|previous| previous.version > new.version) {
            return None;
        }
        if previous.is_some_and(|previous| previous.version == new.version && previous.is_other_revision_of(new)) {
            return None;
        }
        // This removal only prunes a locked-out machine's old versions, and reuses the number of the highest one that
        // it drops. Watchers see no event.
        if new.removed && previous.is_some_and(|last| last.version == new.version) && self.is_excluded(&new.publisher) {
            return None;
        }
        if is_tombstone(new) && self.member_list.departure(&new.publisher).is_some() {
            return None;
        }
        if !self.shares_names() {
            return Some(ChangeKind::between(previous.is_some_and(|previous| !previous.removed), !new.removed));
        }
        if previous.is_some_and(|previous| previous.version == new.version && previous.has_same_content(new)) {
            return None;
        }
        let (stored, subject) = (self.lookup(&state.pending), new.subject());
        let all = if new.lineage.continues.is_empty() && !new.removed {
            Vec::new()
        } else {
            state.map.all_of(&subject, &stored)
        };
        let related = all.iter().flatten().chain(previous).filter(|old| !old.origins().is_disjoint(&new.origins()));
        let last = related.max_by_key(|old| old.version);
        // Emptying the trash is not reported, because watchers already saw the removal when the name was trashed.
        let is_repeated = new.removed && last.is_some_and(|last| last.lineage.trash);
        (!is_repeated).then(|| ChangeKind::between(last.is_some_and(Publication::is_content), new.is_content()))
    }

    fn merge_into(&self, state: &mut LedgerState, signed: &SignedPublication) -> MergeEffects {
        let LedgerState { map, pending, maybe_trashed, of_other_copies, .. } = state;
        let overflowed = map.has_overflowed();
        let MergeReport { outcome, dropped } = map.merge(signed, &self.lookup(pending));
        if !overflowed && map.has_overflowed() {
            tracing::warn!(
                entries = map.len(),
                "the catalogue is full: some files are neither listed nor stored on this machine"
            );
        }
        let publication = signed.publication();
        if outcome.is_accepted() && self.shares_names() && map.is_shared(publication) {
            maybe_trashed.insert(publication.subject());
        }
        if outcome.is_accepted() {
            self.copy_rules.on_merged(publication);
        }
        let is_version = publication.role() == Role::Version && publication.lineage.revision.is_none();
        if outcome.is_accepted() && publication.publisher != self.local && is_version {
            let has_twin = map.has_twin(publication, &self.lookup(pending));
            for subscriber in lock(&self.arrivals).iter().filter_map(Weak::upgrade) {
                subscriber.note(publication, has_twin);
            }
        }
        // A record of the same version is overwritten, so it needs no deletion.
        let deleted: Vec<_> =
            dropped.iter().map(|other| other.key).filter(|key| *key != publication.version_key()).collect();
        for key in &deleted {
            of_other_copies.remove(key);
        }
        let ceased = dropped.into_iter().filter_map(|other| other.publication).filter(|other| !other.removed);
        let added = (outcome.is_accepted() && !publication.removed).then(|| LiveChange::Added(publication.clone()));
        // The addition is sent first, so that shared chunks stay referenced throughout.
        let live: Vec<_> = added.into_iter().chain(ceased.map(LiveChange::Dropped)).collect();
        if publication.publisher != self.local && self.shares_names() {
            self.recent_drops.observe(map, publication, &live);
        }
        MergeEffects { outcome, deleted, live }
    }
}

/// The outcome of a merge and its side effects.
struct MergeEffects {
    outcome: MergeOutcome,
    /// Dropped versions, whose records must be deleted.
    deleted: Vec<VersionKey>,
    live: Vec<LiveChange>,
}

/// The decision whether to publish a new version.
pub(super) enum PublishDecision {
    /// This publication is already current.
    Unchanged(Publication),
    /// This publication becomes the next version.
    Publish(Publication),
}
