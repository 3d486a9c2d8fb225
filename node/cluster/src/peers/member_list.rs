//! Shares this node's [`MemberList`] between services, and persists its membership notes.
//!
//! The list's entries are kept only in memory, so that a failing disk cannot drop machines from the network. At startup
//! they are rebuilt from the peer cache and the saved status reports, which in turn keep only machines that are on the
//! member list.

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

/// The latest membership note about each machine, keyed by network tag and peer id. An unreadable note is received
/// again in the next catalogue sync.
const NOTES: RecordTable<SignedMembershipNote> = RecordTable::new(
    RecordKind::MembershipNote,
    |note| note.bytes().clone(),
    |_, value| SignedMembershipNote::decode_trusted(value),
);
pub(crate) const FORMATS: StoredFormats = &[&NOTES];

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
        self.lock().merge_note(note);
        self.notify();
        Ok(true)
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
