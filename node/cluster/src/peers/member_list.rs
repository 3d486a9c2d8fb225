//! This node's [`MemberList`], with its notes on disk.
//!
//! The entries are in memory, so that a failing disk parts no machines. After a start they come from the peer cache and
//! the status cards, which in turn keep only the machines that the roster has.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use bytes::Bytes;
use p2p_node_net::{Keyring, Network};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::lock;
use p2p_protocol::{
    PeerId,
    member_list::{Departure, MemberList, SignedMembershipNote},
};
use tokio::{sync::watch, time::Instant};

use super::clock_check::unix_seconds;

/// By the network tag and the machine. An unreadable one comes back with the next catch-up.
const NOTES: RecordTable<SignedMembershipNote> = RecordTable::new(
    RecordKind::MembershipNote,
    |note| note.bytes().clone(),
    |_, value| SignedMembershipNote::decode_trusted(value),
);
pub(crate) const FORMATS: StoredFormats = &[&NOTES];

/// Returns whether this store's own machine, `local`, has last run as an ephemeral one.
///
/// # Errors
/// Fails if the store does.
pub fn was_ephemeral(store: &Store, local: &PeerId) -> Result<bool, StoreError> {
    let notes = NOTES.list_readable(store, NOTES.prefix())?;
    Ok(notes.iter().any(|(_, signed)| signed.note().machine == *local && signed.note().departure.is_ephemeral()))
}

/// The roster, for all services.
#[derive(Debug)]
pub struct SharedMemberList {
    member_list: Mutex<MemberList>,
    network: Network,
    store: Store,
    keyring: Option<Keyring>,
    /// The key version whose exclusions the roster has.
    key_version: Mutex<usize>,
    prefix: Vec<u8>,
    started_at: Instant,
    start_date: u64,
    /// Keeps the records in the order of the merges.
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

    /// Returns the date, which counts a sleep, in Unix seconds. It runs on if the clock is set back.
    pub fn now(&self) -> u64 {
        unix_seconds().max(self.start_date + self.started_at.elapsed().as_secs())
    }

    /// Locks the roster. Take no other lock while the guard lives.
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

    /// Like [`lock`](Self::lock), after a look at the connections.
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

    /// Returns what the latest note about a machine says.
    pub fn departure(&self, peer: &PeerId) -> Option<Departure> {
        self.lock().departure(peer)
    }

    /// Subscribes to new notes and cards.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Tells the subscribers of a change.
    pub fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Saves and applies a note. Returns whether it was news.
    pub(crate) async fn merge(&self, note: SignedMembershipNote) -> Result<bool, StoreError> {
        let _in_order = self.writing.lock().await;
        if !self.lock().is_news(&note) {
            return Ok(false);
        }
        NOTES.put(&self.store, &self.key(&note.note().machine), &note).await?;
        self.lock().merge_note(note);
        self.notify();
        Ok(true)
    }

    /// Deletes the notes that are `spent`.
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
