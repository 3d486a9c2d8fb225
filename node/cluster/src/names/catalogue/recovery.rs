//! Recovers this node's own publications after its data directory was restored from a backup or copied.
//!
//! Such a directory does not know which versions were published elsewhere, and would reuse their numbers. So until the
//! first catalogue sync after startup, new publications are *held back*: retained here but sent to no peer. If the
//! network turns out to have later versions, the held-back publications are retracted and republished after them.
//!
//! A number is still reused if the first peer is out of date too, or if two copies of the directory run at once. Peers
//! then return both publications ([`conflicts`](super::conflicts)). The one that lost its number is *displaced*, and
//! this node republishes it ([`republish`]).
//!
//! The log records which of this node's versions arrived from the network. They count as another machine's, so a
//! version that is not based on them does not replace them.
//!
//! A displaced publication is saved to disk before the catalogue changes, and stays there until it is republished.
//!
//! Recovery has the following limits. A snapshot keeps its version number even if that number was reused.
//! `NAME@VERSION` is then refused with an error that lists both CIDs, and reading an encrypted version by its CID also
//! needs its `#KEY`. A backup taken within about 2 s of `add --local` can bring that version back once, below the
//! current version.
//!
//! An add on a restored machine is mistaken for an old version and dropped if all of these conditions hold: the machine
//! first meets only outdated peers; it restarts before it meets another peer; the name was removed or has gained more
//! than `--keep` versions since the backup; and either the clock was set back or the add changed nothing.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::boxed;
use p2p_protocol::{
    PeerId,
    catalogue::{
        DirectoryCopy, DisplacedPublication, EntryKey, MergeOutcome, Publication, RepublishOrder,
        SignedBytesSource as _, SignedPublication, VersionKey, republish,
    },
};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

use super::{
    LiveChange, gossip_payload,
    ledger::{Ledger, PAGE_RECORDS},
    publish::{name_or_label, now_milliseconds},
    records,
};

/// Maximum number of held-back publications that are gossiped when they are released. Catalogue sync spreads the rest.
const MAX_GOSSIPED: usize = 64;

/// State of this node's own publications.
#[derive(Debug)]
pub(super) struct OwnPublications {
    /// Held during a publish, from reading the current version until the merge.
    pub(super) publishing: Mutex<UnconfirmedPublications>,
    /// Whether a catalogue sync with any peer has completed since startup.
    compared: watch::Sender<bool>,
    /// Position up to which all of this node's publications are known to have reached a peer.
    confirmed: AtomicU64,
    /// The last position assigned before this start.
    loaded: u64,
    /// The last position of a publication of this node.
    last: AtomicU64,
    /// Whether publishing is disabled because another machine continues with this node's identity.
    disabled: AtomicBool,
}

/// Publications that other copies of the data directory may not know of.
#[derive(Debug, Default)]
pub(super) struct UnconfirmedPublications {
    /// Entries published since startup. Named entries stay; unnamed entries are dropped at the next catalogue sync.
    recent: HashMap<EntryKey, RecentEntry>,
    /// Per entry, the latest add since startup that changed nothing: the matching version and the add's time.
    repeated: HashMap<EntryKey, (u64, u64)>,
    /// Positions of the publications that no peer is known to have.
    positions: BTreeSet<u64>,
    /// Publications to republish after the next catalogue sync.
    displaced: BTreeMap<EntryKey, Vec<DisplacedPublication>>,
}

#[derive(Debug)]
struct RecentEntry {
    /// The first version published since startup.
    first: u64,
    /// How many versions the last add keeps.
    keep: u64,
    /// Position of the latest version.
    position: u64,
    /// Whether the entry has a name. All versions of an unnamed root have the same content, so none can be displaced.
    named: bool,
}

impl UnconfirmedPublications {
    /// Records a new publication of this node.
    pub(super) fn record(&mut self, publication: &Publication, keep: u64, position: u64) {
        let (first, named) = (publication.version, publication.name.is_some());
        let recent = self.recent.entry(publication.key()).or_insert(RecentEntry { first, keep, position, named });
        (recent.keep, recent.position) = (keep, position);
        self.positions.insert(position);
    }

    fn add_displaced(&mut self, displaced: impl IntoIterator<Item = DisplacedPublication>) {
        for displaced in displaced {
            let of_entry = self.displaced.entry(displaced.publication.key()).or_default();
            if !of_entry.contains(&displaced) {
                of_entry.push(displaced);
            }
        }
    }
}

impl OwnPublications {
    /// Loads the saved state. `loaded` is the last assigned position, and `last` that of this node's latest
    /// publication.
    pub(super) async fn load(
        store: &Store,
        network: records::NetworkTag,
        (loaded, last): (u64, u64),
    ) -> Result<Self, StoreError> {
        let confirmed = match records::confirmed_position(store)? {
            Some(confirmed) => confirmed,
            None => {
                // The log is new, or from an older release that never held publications back.
                let value = records::CONFIRMED_POSITION.encode(&loaded);
                store.tidy_records(vec![(Bytes::from_static(records::CONFIRMED), Some(value))]).await?;
                loaded
            }
        };
        let mut unconfirmed = UnconfirmedPublications::default();
        for (_, (of, displaced)) in records::DISPLACED_VERSIONS.list_readable(store, records::DISPLACED)? {
            unconfirmed.add_displaced((of == network).then_some(displaced));
        }
        Ok(Self {
            publishing: Mutex::new(unconfirmed),
            compared: watch::Sender::new(false),
            confirmed: AtomicU64::new(confirmed),
            loaded,
            last: AtomicU64::new(last),
            disabled: AtomicBool::new(false),
        })
    }

    /// Records that a publication of this node was assigned `position`.
    pub(super) fn record_position(&self, position: u64) {
        self.last.fetch_max(position, Ordering::Relaxed);
    }

    /// Returns whether a catalogue sync with any peer has completed since startup.
    pub(super) fn has_compared(&self) -> bool {
        *self.compared.borrow()
    }

    /// Returns whether this node's publication at `position` is from an earlier run and may be unknown to all peers.
    fn is_unconfirmed(&self, position: u64) -> bool {
        self.confirmed.load(Ordering::Relaxed) < position && position <= self.loaded
    }
}

/// The local versions that conflict with a publication of this node that was received from the network.
#[derive(Default)]
struct Divergence {
    /// Held-back versions to retract before the merge.
    retracted: Vec<u64>,
    /// Publications that the merge may displace.
    displaced: Vec<DisplacedPublication>,
}

impl Ledger {
    /// Disables publishing, because another machine continues with this node's identity.
    pub(crate) fn disable_publishing(&self) {
        self.own.disabled.store(true, Ordering::Relaxed);
    }

    /// Returns whether a duplicate identity has disabled publishing.
    pub(crate) fn is_publishing_disabled(&self) -> bool {
        self.own.disabled.load(Ordering::Relaxed)
    }

    /// Waits up to `within` for the first catalogue sync since startup, and returns whether it has completed.
    pub(crate) async fn has_compared(&self, within: Duration) -> bool {
        let mut compared = self.own.compared.subscribe();
        self.own.has_compared() || timeout(within, compared.wait_for(|compared| *compared)).await.is_ok()
    }

    /// Returns whether a displaced publication of the entry `key` is waiting to be republished under a new number.
    #[boxed]
    pub async fn is_renumbering(&self, key: &EntryKey) -> bool {
        self.own.publishing.lock().await.displaced.get(key).is_some_and(|displaced| !displaced.is_empty())
    }

    /// Returns whether any publication [is held back](Self::is_held_back).
    pub(crate) fn holds_back(&self) -> bool {
        !self.own.has_compared() && self.own.confirmed.load(Ordering::Relaxed) < self.own.last.load(Ordering::Relaxed)
    }

    /// Returns whether a version is a publication of this node that must not be sent to peers yet.
    pub(crate) fn is_held_back(&self, key: &VersionKey) -> bool {
        if self.own.has_compared() {
            return false;
        }
        let confirmed = self.own.confirmed.load(Ordering::Relaxed);
        let record = records::PUBLICATIONS.get(self.store(), &records::key(key)).ok().flatten();
        record
            .is_some_and(|(value, signed)| value.position > confirmed && signed.publication().publisher == self.local())
    }

    /// Merges a publication that has this node's identity but was received from the network. This happens if the log
    /// was lost, or if a copy of the data directory published it. A migration passes this directory as the `source`.
    pub(super) async fn receive_own(&self, signed: SignedPublication, source: DirectoryCopy) -> MergeOutcome {
        let mut unconfirmed = self.own.publishing.lock().await;
        let key = signed.publication().key();
        let Divergence { retracted, displaced } = self.find_divergence(&unconfirmed, signed.publication());
        if !displaced.is_empty() {
            let notes =
                displaced.iter().filter_map(|displaced| records::encode_displaced(self.network_tag(), displaced));
            let notes = notes.map(|(key, value)| (key, Some(value))).collect();
            if let Err(error) = self.store().change_records(notes).await {
                tracing::warn!(%error, "cannot save this machine's conflicting versions, so a version from the network was skipped");
                // The received publication is still remembered in memory, because a peer returns a conflicting
                // publication only once.
                unconfirmed.add_displaced(
                    displaced.into_iter().filter(|displaced| displaced.publication == *signed.publication()),
                );
                return MergeOutcome::Refused;
            }
            self.retract(&key, &retracted);
        }
        if !retracted.is_empty() {
            unconfirmed.recent.remove(&key);
        }
        let outcome = self.merge_from(signed, source);
        if outcome.is_accepted() {
            self.own.record_position(self.position());
        }
        if !displaced.is_empty() {
            unconfirmed.add_displaced(displaced);
            // The displaced publications are republished after the next catalogue sync, which this schedules.
            self.notify_new();
        }
        outcome
    }

    fn find_divergence(&self, unconfirmed: &UnconfirmedPublications, theirs: &Publication) -> Divergence {
        let (local, key) = (self.local(), theirs.key());
        let recent = unconfirmed.recent.get(&key);
        let made_now = |version: &u64| recent.is_some_and(|recent| recent.first <= *version);
        let position = |version: u64| {
            let record =
                records::HEADERS.get(self.store(), &records::key(&VersionKey { entry: key.prefix(), version }));
            record.ok().flatten().map(|value| value.position)
        };
        let made_here =
            |version: &u64| made_now(version) || position(*version).is_some_and(|at| self.own.is_unconfirmed(at));
        let versions = self.map().version_numbers(&local, &key);
        let same = self.with_map(|map, stored| map.version(&local, &key, theirs.version, stored));
        let same = same.filter(|ours| !ours.has_same_content(theirs) && !ours.is_other_revision_of(theirs));
        let replaced = |version: &u64| *version < theirs.floor || (same.is_some() && *version == theirs.version);
        let mut first = versions.iter().copied().find(|version| replaced(version) && made_here(version));
        let held_back = !self.own.has_compared();
        if held_back && let Some(RecentEntry { first: least, .. }) = recent {
            // The local version was published before any catalogue sync, and the network already has that number or a
            // higher one.
            first = first.or((theirs.version >= *least).then_some(*least));
        }
        let is_displaced = |version: &u64| {
            first.is_some_and(|first| first <= *version) && (held_back || replaced(version)) && made_here(version)
        };
        let displaced_versions: Vec<u64> = versions.iter().copied().filter(is_displaced).collect();
        let mut divergence = Divergence::default();
        for version in &displaced_versions {
            let ours = self.with_map(|map, stored| map.version(&local, &key, *version, stored));
            let order = match recent {
                Some(recent) if held_back && made_now(version) => RepublishOrder::Newest(recent.keep),
                _ => RepublishOrder::ByTime,
            };
            divergence.displaced.extend(ours.map(|ours| self.displaced(ours, order)));
        }
        // Within one history, higher versions have later timestamps. A lower version with a later timestamp than
        // `theirs` was therefore added after a restore, while only an out-of-date peer was connected. Timestamps in the
        // future indicate a wrong clock, and are ignored.
        let later = theirs.time_milliseconds + 1..=now_milliseconds();
        let overtaken =
            versions.iter().rev().filter(|version| **version < theirs.version && !displaced_versions.contains(version));
        let repeated_at =
            |version: u64| unconfirmed.repeated.get(&key).filter(|(of, _)| *of == version).map(|(_, at)| *at);
        let was_loaded = |version: u64| position(version).is_some_and(|at| at <= self.own.loaded);
        let overtaken = overtaken
            .filter(|version| made_now(version) || was_loaded(**version) || repeated_at(**version).is_some())
            .filter_map(|version| self.with_map(|map, stored| map.version(&local, &key, *version, stored)))
            .map(|ours| Publication {
                time_milliseconds: repeated_at(ours.version).unwrap_or(ours.time_milliseconds),
                ..ours
            })
            .take_while(|ours| later.contains(&ours.time_milliseconds));
        divergence.displaced.extend(overtaken.map(|ours| self.displaced(ours, RepublishOrder::ByTime)));
        if held_back {
            divergence.retracted = displaced_versions;
        }
        if let Some(ours) = same.filter(|ours| !divergence.retracted.contains(&ours.version)) {
            // The merge decides which of the two is retained, so both are recorded.
            divergence.displaced.retain(|displaced| displaced.publication != ours);
            let retained = self.with_map(|map, stored| map.history(&local, &key, stored));
            let waiting = unconfirmed.displaced.get(&key).into_iter().flatten().map(|displaced| &displaced.publication);
            let is_copy = |known: &Publication| {
                known.time_milliseconds == theirs.time_milliseconds && known.has_same_content(theirs)
            };
            if retained.iter().chain(waiting).any(is_copy) {
                // A peer has returned a known loser, which may be this directory's own. That must not change the order.
                divergence.displaced.push(self.displaced(ours, RepublishOrder::Unordered));
                return divergence;
            }
            let written_by = if self.tells_copies_apart(theirs) { DirectoryCopy::Other } else { DirectoryCopy::This };
            let theirs =
                DisplacedPublication { publication: theirs.clone(), order: RepublishOrder::ByTime, written_by };
            divergence.displaced.extend([self.displaced(ours, RepublishOrder::ByTime), theirs]);
        }
        divergence
    }

    fn displaced(&self, retained: Publication, order: RepublishOrder) -> DisplacedPublication {
        DisplacedPublication { written_by: self.written_by(&retained), publication: retained, order }
    }

    /// Records an add that created no version because `current` has the same content. If the network has later versions
    /// or a removal, the content is republished.
    pub(super) async fn record_repeated_add(
        &self,
        unconfirmed: &mut UnconfirmedPublications,
        current: &Publication,
        keep: u64,
    ) {
        unconfirmed.repeated.insert(current.key(), (current.version, now_milliseconds()));
        if self.own.has_compared() || unconfirmed.recent.contains_key(&current.key()) {
            return;
        }
        let repeated = DisplacedPublication {
            publication: current.clone(),
            order: RepublishOrder::Newest(keep),
            written_by: DirectoryCopy::This,
        };
        if let Some((key, value)) = records::encode_displaced(self.network_tag(), &repeated)
            && let Err(error) = self.store().put_record(key, value).await
        {
            tracing::debug!(%error, "cannot save a repeated add; keeping it in memory only");
        }
        unconfirmed.add_displaced([repeated]);
    }

    /// Cancels the republishing of `current`, which is about to be superseded and would otherwise overtake its
    /// successor.
    pub(super) async fn forget_repeated_add(
        &self,
        unconfirmed: &mut UnconfirmedPublications,
        current: &Publication,
    ) -> Result<(), StoreError> {
        let Some(of_entry) = unconfirmed.displaced.get_mut(&current.key()) else { return Ok(()) };
        let notes = of_entry.iter().filter(|displaced| displaced.publication == *current);
        self.delete_displaced_records(notes).await?;
        of_entry.retain(|displaced| displaced.publication != *current);
        Ok(())
    }

    fn delete_displaced_records<'a>(
        &self,
        notes: impl Iterator<Item = &'a DisplacedPublication>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let removals = notes
            .filter_map(|displaced| records::encode_displaced(self.network_tag(), displaced))
            .map(|(key, _)| (key, None));
        Box::pin(self.store().change_records(removals.collect()))
    }

    /// Removes versions of this node as if they had never been published.
    fn retract(&self, key: &EntryKey, versions: &[u64]) {
        let mut state = self.state();
        let deleted: Vec<_> =
            versions.iter().map(|version| VersionKey { entry: key.prefix(), version: *version }).collect();
        let publications = versions.iter().filter_map(|version| self.forget(&mut state, key, *version));
        let live: Vec<_> = publications.filter(|publication| !publication.removed).map(LiveChange::Dropped).collect();
        self.queue_deletions(&mut state, deleted, live);
    }

    /// Republishes displaced publications and stops holding back new ones. Called once this node has received all of
    /// its own publications that a peer has. Returns `true` on the first call.
    pub(crate) async fn release_held_back(&self) -> bool {
        let mut unconfirmed = self.own.publishing.lock().await;
        let first = !self.own.compared.send_replace(true);
        self.republish_displaced(&mut unconfirmed).await;
        if first && !unconfirmed.recent.is_empty() {
            self.gossip_recent(&unconfirmed).await;
        }
        first
    }

    /// Handles a completed catalogue sync that began when this node's last position was `start_position`.
    pub(crate) async fn on_compared(&self, start_position: u64) {
        if self.release_held_back().await {
            // The peer did not receive the held-back publications, so only the next catalogue sync confirms them.
            return;
        }
        let mut unconfirmed = self.own.publishing.lock().await;
        unconfirmed.recent.retain(|_, recent| recent.named || recent.position > start_position);
        unconfirmed.positions = unconfirmed.positions.split_off(&(start_position + 1));
        self.advance_confirmed(&unconfirmed).await;
    }

    /// Records that a peer has a publication of this node on disk.
    pub(crate) async fn on_confirmed(&self, publication: &Publication) {
        let mut unconfirmed = self.own.publishing.lock().await;
        let recent = unconfirmed.recent.get(&publication.key());
        if let Some(position) = recent.filter(|_| self.own.has_compared()).map(|recent| recent.position)
            && unconfirmed.positions.remove(&position)
        {
            self.advance_confirmed(&unconfirmed).await;
        }
    }

    /// Advances and saves the confirmed position, once every publication of this node has reached a peer.
    async fn advance_confirmed(&self, unconfirmed: &UnconfirmedPublications) {
        let last = self.own.last.load(Ordering::Relaxed);
        if unconfirmed.positions.is_empty() && self.own.confirmed.load(Ordering::Relaxed) < last {
            let position = self.position();
            self.own.confirmed.store(position, Ordering::Relaxed);
            let value = records::CONFIRMED_POSITION.encode(&position);
            if let Err(error) = self.store().put_record(Bytes::from_static(records::CONFIRMED), value).await {
                tracing::debug!(%error, "cannot save the confirmed catalogue position");
            }
        }
    }

    async fn gossip_recent(&self, unconfirmed: &UnconfirmedPublications) {
        for key in unconfirmed.recent.keys().take(MAX_GOSSIPED) {
            let current = self.with_map(|map, stored| {
                let current = map.current(&self.local(), key)?;
                stored.signed_bytes(&VersionKey { entry: key.prefix(), version: current })
            });
            if let Some(signed) = current.and_then(|bytes| SignedPublication::decode_trusted(&bytes).ok()) {
                self.gossip(gossip_payload(&signed)).await;
            }
        }
        self.notify_new();
    }

    async fn republish_displaced(&self, unconfirmed: &mut UnconfirmedPublications) {
        if unconfirmed.displaced.is_empty() {
            return;
        }
        let local = self.local();
        let mut entries: BTreeMap<EntryKey, Vec<DisplacedPublication>> = BTreeMap::new();
        for DisplacedPublication { publication, order, written_by } in unconfirmed.displaced.values().flatten().cloned()
        {
            // A publication of this node's former identity is republished only if the catalogue sync displaced it.
            let elsewhere = publication.publisher != local
                && self
                    .with_map(|map, stored| map.history(&publication.publisher, &publication.key(), stored))
                    .iter()
                    .any(|retained| retained.has_same_content(&publication));
            if !elsewhere {
                let order = if order == RepublishOrder::ByTime && self.is_publishing_disabled() {
                    RepublishOrder::Unordered
                } else {
                    order
                };
                let mut publication = publication;
                if publication.publisher != local && self.shares_names() {
                    publication.lineage.origins = publication.origins();
                }
                publication.publisher = local;
                let of_entry = entries.entry(publication.key()).or_default();
                of_entry.push(DisplacedPublication { publication, order, written_by });
            }
        }
        for (key, displaced) in entries {
            let (retained, floor) =
                self.with_map(|map, stored| (map.history(&local, &key, stored), map.floor(&local, &key)));
            let current_by = retained.first().map_or(DirectoryCopy::This, |current| self.written_by(current));
            for publication in republish(&retained, floor, current_by, displaced.clone()) {
                let (shown, version) = (name_or_label(&publication), publication.version);
                let original = displaced.iter().find(|old| old.publication.has_same_content(&publication));
                match self.sign_and_commit(publication, original.map_or(current_by, |old| old.written_by)).await {
                    Ok(publication) => unconfirmed.record(&publication, 0, self.position()),
                    Err(error) => {
                        tracing::warn!(%error, "cannot republish {shown:?}; retrying later");
                        return;
                    }
                }
                tracing::info!(
                    "{shown:?} is now version {version}: another copy of this data directory used its previous number"
                );
            }
        }
        if let Err(error) = self.delete_displaced_records(unconfirmed.displaced.values().flatten()).await {
            // Leftover records are harmless, because retained content is not republished.
            tracing::debug!(%error, "cannot delete the records of republished versions");
        }
        unconfirmed.displaced.clear();
    }
}

/// Records the publications of the former identity `publisher` that peers may lack. They are sent unchanged, and the
/// next identity republishes any that its first catalogue sync displaces. No node may be running on `store`.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn retire_identity(store: &Store, publisher: &PeerId) -> Result<(), StoreError> {
    let confirmed = records::confirmed_position(store)?.unwrap_or(u64::MAX);
    let mut after: Option<Bytes> = None;
    loop {
        let page = records::PUBLICATIONS.page(store, records::PREFIX, after.as_deref(), PAGE_RECORDS)?;
        let Some((end, _)) = page.last() else { return Ok(()) };
        after = Some(end.clone());
        let mut notes = Vec::new();
        for (_, (value, signed)) in page {
            let publication = signed.into_parts().0;
            if value.position > confirmed && publication.publisher == *publisher {
                let displaced = DisplacedPublication {
                    publication,
                    order: RepublishOrder::ByTime,
                    written_by: DirectoryCopy::This,
                };
                notes.extend(
                    records::encode_displaced(value.network, &displaced).map(|(key, value)| (key, Some(value))),
                );
            }
        }
        if !notes.is_empty() {
            store.change_records(notes).await?;
        }
    }
}
