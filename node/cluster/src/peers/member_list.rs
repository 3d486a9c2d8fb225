//! Shares this node's [`MemberList`] between services, and persists its membership notes.
//!
//! The list's entries are kept only in memory, so that a failing disk cannot drop machines from the network. At startup
//! they are rebuilt from the peer cache and the saved status reports, which in turn keep only machines that are on the
//! member list.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_net::{Keyring, Network};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    PeerId,
    member_list::{Departure, MemberList, MembershipNote, SignedMembershipNote},
};
use tokio::{sync::watch, time::Instant};

use super::clock_check::unix_seconds;

/// The latest membership note about each machine, keyed by network tag and peer id. An unreadable note is received
/// again in the next catalogue sync.
const NOTES: RecordTable<SignedMembershipNote> = RecordTable::new(
    RecordKind::MembershipNote,
    |note| note.bytes().clone(),
    |_, value| SignedMembershipNote::decode_trusted(value),
);
/// The Unix second at which the user last ran `network join` for the network that this machine was already in.
const REJOINED: RecordTable<u64> = RecordTable::number(RecordKind::Rejoined);
pub(crate) const FORMATS: StoredFormats = &[&NOTES, &REJOINED];

/// The pause before a peer that was disconnected because of a membership note may dial again.
const REDIAL_DELAY: Duration = Duration::from_secs(1);

/// Records that the user has asked the machine `local` to join its own network again, which cancels a `network forget`
/// up to now.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn record_rejoining(store: &Store, local: &PeerId) -> Result<(), StoreError> {
    let notes = NOTES.list_readable(store, NOTES.prefix())?;
    // A note that is known here is cancelled even if this machine's clock is behind.
    let own = notes.iter().map(|(_, signed)| signed.note()).filter(|note| note.machine == *local);
    REJOINED.put(store, REJOINED.prefix(), &own.map(|note| note.time).fold(unix_seconds(), u64::max)).await
}

/// Gives `keyring` the saved notes of the network with this `tag`.
pub(crate) fn load_departures(store: &Store, tag: &[u8], keyring: &Keyring, local: &PeerId) -> Result<(), StoreError> {
    let notes = NOTES.list_readable(store, &[NOTES.prefix(), tag].concat())?;
    set_departures(keyring, notes.iter().map(|(_, signed)| signed), local);
    Ok(())
}

fn set_departures<'a>(keyring: &Keyring, notes: impl Iterator<Item = &'a SignedMembershipNote>, local: &PeerId) {
    let mut forgotten = HashMap::new();
    let mut own = None;
    for signed in notes {
        let MembershipNote { machine, departure, .. } = signed.note();
        if *departure == Departure::Forgotten {
            forgotten.insert(*machine, signed.bytes().clone());
        }
        if machine == local {
            own = Some(signed.bytes().clone());
        }
    }
    keyring.departures().set(forgotten, own);
}

/// Returns whether the machine `local`, which owns this store, last ran as an ephemeral machine.
///
/// # Errors
/// Fails if the store fails.
pub fn was_ephemeral(store: &Store, local: &PeerId) -> Result<bool, StoreError> {
    let notes = NOTES.list_readable(store, NOTES.prefix())?;
    Ok(notes.iter().any(|(_, signed)| signed.note().machine == *local && signed.note().departure.is_ephemeral()))
}

/// The member list that all services share.
#[derive(Debug)]
pub struct SharedMemberList {
    member_list: Mutex<MemberList>,
    network: Network,
    store: Store,
    keyring: Option<Keyring>,
    /// The version of the network key whose lock-outs have been applied to the member list.
    key_version: Mutex<usize>,
    prefix: Vec<u8>,
    started_at: Instant,
    start_date: u64,
    /// Held while notes are saved or deleted, so that records are written in the same order as the notes are merged.
    writing: tokio::sync::Mutex<()>,
    changes: watch::Sender<()>,
}

impl SharedMemberList {
    pub(crate) fn load(
        network: Network,
        store: Store,
        keyring: Option<Keyring>,
        tag: &[u8],
    ) -> Result<Self, StoreError> {
        let prefix = [NOTES.prefix(), tag].concat();
        let mut member_list = MemberList::new(keyring.as_ref().is_some_and(|keys| keys.current().is_private()));
        for (_, note) in NOTES.list_readable(&store, &prefix)? {
            member_list.merge_note(note);
        }
        Ok(Self {
            member_list: Mutex::new(member_list),
            network,
            store,
            keyring,
            key_version: Mutex::new(0),
            prefix,
            started_at: Instant::now(),
            start_date: unix_seconds(),
            writing: tokio::sync::Mutex::default(),
            changes: watch::Sender::default(),
        })
    }

    /// Returns the current time in Unix seconds. Unlike the monotonic clock it includes time spent suspended, and it
    /// keeps advancing if the wall clock is set back.
    pub fn now(&self) -> u64 {
        unix_seconds().max(self.start_date + self.started_at.elapsed().as_secs())
    }

    /// Locks the member list. Do not take any other lock while holding the guard.
    pub fn lock(&self) -> MutexGuard<'_, MemberList> {
        let membership = self.keyring.as_ref().map(Keyring::current);
        let mut member_list = lock(&self.member_list);
        if let Some(membership) = membership {
            let mut known = lock(&self.key_version);
            if *known < membership.key_version() {
                *known = membership.key_version();
                member_list.set_excluded(membership.excluded_peers());
            }
        }
        member_list
    }

    /// Like [`lock`](Self::lock), but first updates the list with the peers that are currently connected.
    pub fn current(&self) -> MutexGuard<'_, MemberList> {
        let table = self.network.peers().borrow().clone();
        let connected = table.peers.iter().filter(|(_, row)| row.connected).map(|(peer, _)| *peer).collect();
        let mut member_list = self.lock();
        member_list.on_connections(self.now(), &connected);
        member_list
    }

    /// See [`MemberList::is_gone`].
    pub fn is_gone(&self, peer: &PeerId) -> bool {
        self.departure(peer).is_some() && self.current().is_gone(self.now(), peer)
    }

    /// See [`MemberList::is_given_up`].
    pub fn is_given_up(&self, peer: &PeerId) -> bool {
        self.lock().is_given_up(peer)
    }

    /// Returns a machine's departure state according to its latest membership note.
    pub fn departure(&self, peer: &PeerId) -> Option<Departure> {
        self.lock().departure(peer)
    }

    /// Subscribes to changes caused by new membership notes and status reports.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Tells the subscribers of a change.
    pub fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Saves and applies a membership note. Returns whether it was new.
    pub(crate) async fn merge(&self, note: SignedMembershipNote) -> Result<bool, StoreError> {
        let _in_order = self.writing.lock().await;
        if !self.lock().is_news(&note) {
            return Ok(false);
        }
        NOTES.put(&self.store, &self.key(&note.note().machine), &note).await?;
        let local = self.network.local();
        let MembershipNote { machine, departure, .. } = *note.note();
        let affects_admission = machine == local || departure == Departure::Forgotten || self.is_forgotten(&machine);
        self.lock().merge_note(note);
        if affects_admission && let Some(keyring) = &self.keyring {
            let notes = Vec::from_iter(self.lock().notes().cloned());
            set_departures(keyring, notes.iter(), &local);
        }
        self.notify();
        Ok(true)
    }

    /// Returns whether `peer`, which may be this node, was forgotten and has not joined again.
    pub fn is_forgotten(&self, peer: &PeerId) -> bool {
        self.departure(peer) == Some(Departure::Forgotten)
    }

    /// Returns the forgotten machines that are trying to connect.
    pub fn waiting(&self) -> Vec<PeerId> {
        self.keyring.as_ref().map(|keyring| keyring.departures().waiting()).unwrap_or_default()
    }

    /// Returns whether the user has run `network join` here since the latest note about this node.
    pub(crate) fn has_rejoined(&self) -> Result<bool, StoreError> {
        let asked = REJOINED.get_readable(&self.store, REJOINED.prefix())?;
        Ok(asked >= self.lock().note(&self.network.local()).map(|note| note.time))
    }

    /// Dials the members that have refused this node while it was forgotten.
    pub(crate) async fn redial(&self) {
        self.network.rejoin().await;
    }

    /// Waits for an unverified note from a machine that was refused, or that has refused this one. Cancel-safe.
    pub(crate) async fn note_from_admission(&self) -> Bytes {
        match &self.keyring {
            Some(keyring) => keyring.departures().receive().await,
            None => std::future::pending().await,
        }
    }

    /// Ends the connections that were admitted before it became known that one of their ends is forgotten.
    pub(crate) async fn disconnect_forgotten(&self) {
        let table = self.network.peers().borrow().clone();
        for (peer, _) in table.peers.iter().filter(|(_, row)| row.connected) {
            if self.is_forgotten(peer) || self.is_forgotten(&self.network.local()) {
                self.network.ban(*peer, REDIAL_DELAY, "one of the two machines was forgotten").await;
            }
        }
    }

    /// Deletes the notes about the machines that `spent` returns, which are no longer needed.
    pub(crate) async fn remove_notes(&self, spent: impl FnOnce() -> BTreeSet<PeerId>) -> Result<(), StoreError> {
        let _in_order = self.writing.lock().await;
        let spent = spent();
        if spent.is_empty() {
            return Ok(());
        }
        self.store.change_records(spent.iter().map(|peer| (self.key(peer), None)).collect()).await?;
        for peer in &spent {
            self.lock().remove_note(peer);
        }
        self.notify();
        Ok(())
    }

    fn key(&self, peer: &PeerId) -> Bytes {
        [&self.prefix[..], &peer.to_bytes()].concat().into()
    }
}
