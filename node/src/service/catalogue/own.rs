//! This node's own publications, where its data directory was restored from a backup or copied to another machine.
//!
//! Such a directory does not know what was published with it elsewhere, and would use version numbers twice. So until the
//! node has compared catalogues with a peer since its start, what it publishes is *held back*: it stands here, and no peer
//! gets it. Where the network then turns out to be ahead, what was held back is taken out and published again after all that
//! stands. A number is still used twice where that peer is behind too, or two copies run at once: peers then return both
//! publications ([`conflicts`](super::conflicts)), and this node publishes the one that lost again ([`republish`]).
//!
//! What was lost is on disk before the catalogue changes, and until it is published again.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use p2p_protocol::{
    PeerId,
    catalogue::{EntryKey, Kept as _, Lost, Order, Outcome, Publication, SignedPublication, VersionKey, republish},
};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

use super::{
    Live,
    keep::{Item, Then},
    ledger::{Ledger, PAGE},
    payload,
    publish::{now_milliseconds, shown},
    records::{self, Value},
};
use crate::store::{Store, StoreError};

/// Publications that are gossiped once they are held back no longer; the others come by catch-up.
const SAID: usize = 64;

/// What the log says of this node's own publications.
#[derive(Debug)]
pub(super) struct Own {
    /// Held by whoever publishes, from the look at the version to the merge.
    pub(super) publishing: Mutex<Unsettled>,
    /// Whether catalogues were compared with any peer since the start.
    compared: watch::Sender<bool>,
    /// The network has all that this node published up to this position.
    settled: AtomicU64,
    /// The last position that was given before this start.
    loaded: u64,
    /// The last position of a publication of this node.
    last: AtomicU64,
    /// Another machine runs with this node's identity, and goes on with it: this one publishes nothing.
    yielded: AtomicBool,
}

/// Publications that other copies of the data directory may not know of.
#[derive(Debug, Default)]
pub(super) struct Unsettled {
    /// What was published since the start: of names all the time, else until the next comparison.
    recent: HashMap<EntryKey, Recent>,
    /// Adds since the start that made no version: the version that had their content, and their time. One for each entry.
    repeated: HashMap<EntryKey, (u64, u64)>,
    /// Positions of those that no peer is known to have.
    unknown: BTreeSet<u64>,
    /// What is to be published again after the next comparison.
    lost: BTreeMap<EntryKey, Vec<Lost>>,
}

#[derive(Debug)]
struct Recent {
    /// The first version that was made since the start.
    first: u64,
    /// How many versions the last add keeps.
    keep: u64,
    /// The position of the last of them.
    position: u64,
    /// Versions of a root without a name have one content, which no other replaces.
    named: bool,
}

impl Unsettled {
    /// Notes a publication that was made now.
    pub(super) fn made(&mut self, publication: &Publication, keep: u64, position: u64) {
        let (first, named) = (publication.version, publication.name.is_some());
        let recent = self.recent.entry(publication.key()).or_insert(Recent { first, keep, position, named });
        (recent.keep, recent.position) = (keep, position);
        self.unknown.insert(position);
    }

    fn add_lost(&mut self, lost: impl IntoIterator<Item = Lost>) {
        for lost in lost {
            let of_entry = self.lost.entry(lost.publication.key()).or_default();
            if !of_entry.contains(&lost) {
                of_entry.push(lost);
            }
        }
    }
}

impl Own {
    /// Reads what an earlier run left. `loaded`: the last position; `last`: the last of a publication of this node.
    pub(super) async fn load(
        store: &Store,
        network: records::NetworkTag,
        (loaded, last): (u64, u64),
    ) -> Result<Self, StoreError> {
        let settled = match store.record(records::SETTLED)?.and_then(|value| value[..].try_into().ok()) {
            Some(settled) => u64::from_be_bytes(settled),
            None => {
                // A log of an earlier version, which told others of everything at once, or a new one.
                store.tidy_records(vec![(Bytes::from_static(records::SETTLED), Some(settled_value(loaded)))]).await?;
                loaded
            }
        };
        let (mut unsettled, mut after) = (Unsettled::default(), None::<Bytes>);
        loop {
            let page = store.records(records::LOST, after.as_deref(), PAGE)?;
            let Some((end, _)) = page.last() else { break };
            after = Some(end.clone());
            unsettled.add_lost(page.iter().filter_map(|(_, value)| records::read_lost(network, value)));
        }
        Ok(Self {
            publishing: Mutex::new(unsettled),
            compared: watch::Sender::new(false),
            settled: AtomicU64::new(settled),
            loaded,
            last: AtomicU64::new(last),
            yielded: AtomicBool::new(false),
        })
    }

    /// A publication of this node was given `position`.
    pub(super) fn gave(&self, position: u64) {
        self.last.fetch_max(position, Ordering::Relaxed);
    }

    /// Whether catalogues were compared with any peer since the start.
    pub(super) fn has_compared(&self) -> bool {
        *self.compared.borrow()
    }

    /// Whether a change of an earlier run, of a publication of this node, may be unknown to all peers.
    fn is_unsettled(&self, position: u64) -> bool {
        self.settled.load(Ordering::Relaxed) < position && position <= self.loaded
    }
}

/// What a publication of this node that comes from the network does not go with.
#[derive(Default)]
struct Parted {
    /// Held back here: these versions are taken out before it is merged.
    taken_out: Vec<u64>,
    /// What may not stand after the merge.
    lost: Vec<Lost>,
}

impl Ledger {
    /// Another machine goes on with this node's identity: from now on nothing is published here.
    pub(in crate::service) fn yields(&self) {
        self.own.yielded.store(true, Ordering::Relaxed);
    }

    /// Whether another machine goes on with this node's identity.
    pub(in crate::service) fn has_yielded(&self) -> bool {
        self.own.yielded.load(Ordering::Relaxed)
    }

    /// Waits until catalogues were compared with a peer since the start, no longer than `within`; whether they were.
    pub(in crate::service) async fn has_compared(&self, within: Duration) -> bool {
        let mut compared = self.own.compared.subscribe();
        self.own.has_compared() || timeout(within, compared.wait_for(|compared| *compared)).await.is_ok()
    }

    /// Whether any publication [is held back](Self::is_held_back).
    pub(in crate::service) fn holds_back(&self) -> bool {
        !self.own.has_compared() && self.own.settled.load(Ordering::Relaxed) < self.own.last.load(Ordering::Relaxed)
    }

    /// Whether a version is a publication of this node that no peer is to get yet.
    pub(in crate::service) fn is_held_back(&self, key: &VersionKey) -> bool {
        if self.own.has_compared() {
            return false;
        }
        let settled = self.own.settled.load(Ordering::Relaxed);
        let value = self.store().record(&records::key(key)).ok().flatten().and_then(|value| Value::decode(&value));
        value.filter(|value| value.position > settled).is_some_and(|value| {
            SignedPublication::read_back(&value.signed_bytes)
                .is_ok_and(|signed| signed.publication().publisher == self.local())
        })
    }

    /// This node's own publication comes back from the network: its log was lost, or another copy of its data directory
    /// made it.
    pub(super) async fn take_own(&self, signed: SignedPublication) -> Outcome {
        let mut unsettled = self.own.publishing.lock().await;
        let key = signed.publication().key();
        let Parted { taken_out, lost } = self.parted(&unsettled, signed.publication());
        if !lost.is_empty() {
            let notes = lost.iter().filter_map(|lost| records::lost(self.network_tag(), lost));
            let notes = notes.map(|(key, value)| (key, Some(value))).collect();
            if let Err(error) = self.store().change_records(notes).await {
                tracing::warn!(%error, "a publication that replaces others of this node was left out");
                // A peer returns a publication only once.
                unsettled.add_lost(lost.into_iter().filter(|lost| lost.publication == *signed.publication()));
                return Outcome::Beyond;
            }
            self.take_out(&key, &taken_out);
        }
        if !taken_out.is_empty() {
            unsettled.recent.remove(&key);
        }
        let outcome = self.merge(signed).0;
        if outcome.is_taken() {
            self.own.gave(self.position());
        }
        if !lost.is_empty() {
            unsettled.add_lost(lost);
            // They are published again after the next comparison.
            self.set_fresh();
        }
        outcome
    }

    fn parted(&self, unsettled: &Unsettled, theirs: &Publication) -> Parted {
        let (local, key) = (self.local(), theirs.key());
        let recent = unsettled.recent.get(&key);
        let made_now = |version: &u64| recent.is_some_and(|recent| recent.first <= *version);
        let position = |version: u64| {
            let record = self.store().record(&records::key(&VersionKey { place: key.place(), version }));
            record.ok().flatten().and_then(|value| Value::decode(&value)).map(|value| value.position)
        };
        let made_here =
            |version: &u64| made_now(version) || position(*version).is_some_and(|at| self.own.is_unsettled(at));
        let versions = self.map().versions_under(&local, &key);
        let same = self.look(|map, kept| map.version(&local, &key, theirs.version, kept));
        let same = same.filter(|ours| !ours.has_content_of(theirs));
        let replaced = |version: &u64| *version < theirs.floor || (same.is_some() && *version == theirs.version);
        let mut first = versions.iter().copied().find(|version| replaced(version) && made_here(version));
        let held_back = !self.own.has_compared();
        if held_back && let Some(Recent { first: least, .. }) = recent {
            // It was made without a look at the network, which is ahead.
            first = first.or((theirs.version >= *least).then_some(*least));
        }
        let goes = |version: &u64| {
            first.is_some_and(|first| first <= *version) && (held_back || replaced(version)) && made_here(version)
        };
        let going: Vec<u64> = versions.iter().copied().filter(goes).collect();
        let mut parted = Parted::default();
        for version in &going {
            let ours = self.look(|map, kept| map.version(&local, &key, *version, kept));
            let order = match recent {
                Some(recent) if held_back && made_now(version) => Order::Newest(recent.keep),
                _ => Order::ByTime,
            };
            parted.lost.extend(ours.map(|publication| Lost { publication, order }));
        }
        // In one history a higher number has a later time. A version that is later than `theirs` in spite of a lower number
        // was added after a restore, beside a peer that was behind. A time in the future is that of a wrong clock.
        let later = theirs.time_milliseconds + 1..=now_milliseconds();
        let overtaken = versions.iter().rev().filter(|version| **version < theirs.version && !going.contains(version));
        let repeated_at =
            |version: u64| unsettled.repeated.get(&key).filter(|(of, _)| *of == version).map(|(_, at)| *at);
        let was_loaded = |version: u64| position(version).is_some_and(|at| at <= self.own.loaded);
        let overtaken = overtaken
            .filter(|version| made_now(version) || was_loaded(**version) || repeated_at(**version).is_some())
            .filter_map(|version| self.look(|map, kept| map.version(&local, &key, *version, kept)))
            .map(|ours| Publication {
                time_milliseconds: repeated_at(ours.version).unwrap_or(ours.time_milliseconds),
                ..ours
            })
            .take_while(|ours| later.contains(&ours.time_milliseconds));
        parted.lost.extend(overtaken.map(|publication| Lost { publication, order: Order::ByTime }));
        if held_back {
            parted.taken_out = going;
        }
        if let Some(ours) = same.filter(|ours| !parted.taken_out.contains(&ours.version)) {
            // Which of the two stands is the catalogue's to say.
            parted.lost.retain(|lost| lost.publication != ours);
            parted.lost.extend([ours, theirs.clone()].map(|publication| Lost { publication, order: Order::ByTime }));
        }
        parted
    }

    /// Notes an add that made no version, because `current` has its content. The network may have later versions, or a
    /// removal: the content is then published again.
    pub(super) async fn note_repeated(&self, unsettled: &mut Unsettled, current: &Publication, keep: u64) {
        unsettled.repeated.insert(current.key(), (current.version, now_milliseconds()));
        if self.own.has_compared() || unsettled.recent.contains_key(&current.key()) {
            return;
        }
        let repeated = Lost { publication: current.clone(), order: Order::Newest(keep) };
        if let Some((key, value)) = records::lost(self.network_tag(), &repeated)
            && let Err(error) = self.store().put_record(key, value).await
        {
            tracing::debug!(%error, "a repeated add is noted in memory only");
        }
        unsettled.add_lost([repeated]);
    }

    /// Drops the notes on `current`, which is about to be superseded: they would put it above its successor.
    pub(super) async fn forget_repeated(
        &self,
        unsettled: &mut Unsettled,
        current: &Publication,
    ) -> Result<(), StoreError> {
        let Some(of_entry) = unsettled.lost.get_mut(&current.key()) else { return Ok(()) };
        let notes = of_entry.iter().filter(|lost| lost.publication == *current);
        self.remove_notes(notes).await?;
        of_entry.retain(|lost| lost.publication != *current);
        Ok(())
    }

    fn remove_notes<'a>(&self, notes: impl Iterator<Item = &'a Lost>) -> BoxFuture<'_, Result<(), StoreError>> {
        let removals = notes.filter_map(|lost| records::lost(self.network_tag(), lost)).map(|(key, _)| (key, None));
        Box::pin(self.store().change_records(removals.collect()))
    }

    /// Has versions of this node not stand any more, as if they had never been published.
    fn take_out(&self, key: &EntryKey, versions: &[u64]) {
        let mut state = self.state();
        let gone: Vec<_> =
            versions.iter().map(|version| VersionKey { place: key.place(), version: *version }).collect();
        let publications = versions.iter().filter_map(|version| self.forget(&mut state, key, *version));
        let live: Vec<_> = publications.filter(|publication| !publication.removed).map(Live::Ceased).collect();
        if !gone.is_empty() {
            let position = state.last_position();
            state.queue.push(Item { write: None, gone, position, live, then: Then::Nothing });
            drop(state);
            self.wake_writer();
        }
    }

    /// This node has all that a peer knows of its publications: publishes again what was lost, and holds nothing back any
    /// more. True the first time.
    pub(in crate::service) async fn release(&self) -> bool {
        let mut unsettled = self.own.publishing.lock().await;
        let first = !self.own.compared.send_replace(true);
        self.publish_lost(&mut unsettled).await;
        if first && !unsettled.recent.is_empty() {
            self.say_recent(&unsettled).await;
        }
        first
    }

    /// Catalogues were compared with a peer, from when this node's last position was `begun`.
    pub(in crate::service) async fn compared(&self, begun: u64) {
        if self.release().await {
            // The peer did not get what was held back: the next comparison settles it.
            return;
        }
        let mut unsettled = self.own.publishing.lock().await;
        unsettled.recent.retain(|_, recent| recent.named || recent.position > begun);
        unsettled.unknown = unsettled.unknown.split_off(&(begun + 1));
        self.settle(&unsettled).await;
    }

    /// A peer has a publication of this node on disk.
    pub(in crate::service) async fn confirmed(&self, publication: &Publication) {
        let mut unsettled = self.own.publishing.lock().await;
        let recent = unsettled.recent.get(&publication.key());
        if let Some(position) = recent.filter(|_| self.own.has_compared()).map(|recent| recent.position)
            && unsettled.unknown.remove(&position)
        {
            self.settle(&unsettled).await;
        }
    }

    /// Notes up to where the network has what this node published.
    async fn settle(&self, unsettled: &Unsettled) {
        let last = self.own.last.load(Ordering::Relaxed);
        if unsettled.unknown.is_empty() && self.own.settled.load(Ordering::Relaxed) < last {
            let position = self.position();
            self.own.settled.store(position, Ordering::Relaxed);
            let value = settled_value(position);
            if let Err(error) = self.store().put_record(Bytes::from_static(records::SETTLED), value).await {
                tracing::debug!(%error, "could not note that the network has this node's publications");
            }
        }
    }

    async fn say_recent(&self, unsettled: &Unsettled) {
        for key in unsettled.recent.keys().take(SAID) {
            let current = self.look(|map, kept| {
                let current = map.current(&self.local(), key)?;
                kept.signed_bytes(&VersionKey { place: key.place(), version: current })
            });
            if let Some(signed) = current.and_then(|bytes| SignedPublication::read_back(&bytes).ok()) {
                self.say(payload(&signed)).await;
            }
        }
        self.set_fresh();
    }

    async fn publish_lost(&self, unsettled: &mut Unsettled) {
        if unsettled.lost.is_empty() {
            return;
        }
        let local = self.local();
        let mut entries: BTreeMap<EntryKey, Vec<Lost>> = BTreeMap::new();
        for Lost { publication, order } in unsettled.lost.values().flatten().cloned() {
            // Made by the identity that this node had before: the new one publishes only what the comparison displaced.
            let elsewhere = publication.publisher != local
                && self
                    .look(|map, kept| map.history(&publication.publisher, &publication.key(), kept))
                    .iter()
                    .any(|standing| standing.has_content_of(&publication));
            if !elsewhere {
                let order = if order == Order::ByTime && self.has_yielded() { Order::Apart } else { order };
                let publication = Publication { publisher: local, ..publication };
                entries.entry(publication.key()).or_default().push(Lost { publication, order });
            }
        }
        for (key, lost) in entries {
            let (standing, floor) = self.look(|map, kept| (map.history(&local, &key, kept), map.floor(&local, &key)));
            for publication in republish(&standing, floor, lost) {
                let (shown, version) = (shown(&publication), publication.version);
                match self.issue(publication).await {
                    Ok(publication) => unsettled.made(&publication, 0, self.position()),
                    Err(error) => {
                        tracing::warn!(%error, "{shown:?} could not be published again; it is tried later");
                        return;
                    }
                }
                tracing::info!(
                    "{shown:?} is version {version} now: the number that it had was used by another copy of this data directory"
                );
            }
        }
        if let Err(error) = self.remove_notes(unsettled.lost.values().flatten()).await {
            // What stands by then is not published again.
            tracing::debug!(%error, "notes of what was published again are still there");
        }
        unsettled.lost.clear();
    }
}

/// Notes the publications of the former identity `publisher` that peers may lack. They go to the network as they are; the
/// next identity publishes those again that do not survive its first comparison. No node may run on `store`.
///
/// # Errors
/// The store's.
pub async fn leave_identity(store: &Store, publisher: &PeerId) -> Result<(), StoreError> {
    let settled = store.record(records::SETTLED)?.and_then(|value| value[..].try_into().ok());
    let settled = settled.map_or(u64::MAX, u64::from_be_bytes);
    let mut after: Option<Bytes> = None;
    loop {
        let page = store.records(records::PREFIX, after.as_deref(), PAGE)?;
        let Some((end, _)) = page.last() else { return Ok(()) };
        after = Some(end.clone());
        let mut notes = Vec::new();
        for (_, value) in page {
            let Some(value) = Value::decode(&value).filter(|value| value.position > settled) else { continue };
            let Ok(signed) = SignedPublication::read_back(&value.signed_bytes) else { continue };
            let publication = signed.into_parts().0;
            if publication.publisher == *publisher {
                let lost = Lost { publication, order: Order::ByTime };
                notes.extend(records::lost(value.network, &lost).map(|(key, value)| (key, Some(value))));
            }
        }
        if !notes.is_empty() {
            store.change_records(notes).await?;
        }
    }
}

fn settled_value(position: u64) -> Bytes {
    Bytes::copy_from_slice(&position.to_be_bytes())
}
