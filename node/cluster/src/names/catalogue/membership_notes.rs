//! Spreads membership notes in the same way as publications: by gossip, direct pushes and catalogue sync.

use std::collections::BTreeSet;

use bytes::Bytes;
use p2p_node_net::Keyring;
use p2p_node_store::{Store, StoreError};
use p2p_protocol::{
    PeerId,
    member_list::SignedMembershipNote,
    reconcile::{IdSet, ItemId},
    wire::announce,
};

use super::{ledger::Ledger, records::network_tag};
use crate::peers::member_list::load_departures;

impl Ledger {
    /// See [`MemberList::spent_notes`](p2p_protocol::member_list::MemberList::spent_notes).
    pub(crate) fn spent_notes(&self) -> BTreeSet<PeerId> {
        let map = self.map();
        self.member_list
            .lock()
            .spent_notes(self.member_list.now(), |peer| *peer == self.local() || map.has_publisher(peer))
    }

    /// Returns the ids of the membership notes that a catalogue sync compares. Spent notes, which are about to be
    /// deleted, are omitted. Otherwise machines would keep sending them back to each other.
    pub(crate) fn note_ids(&self) -> IdSet {
        let spent = self.spent_notes();
        let member_list = self.member_list.lock();
        member_list
            .notes()
            .filter(|signed| !spent.contains(&signed.note().machine))
            .map(SignedMembershipNote::id)
            .collect()
    }

    pub(crate) fn note_bytes(&self, id: &ItemId) -> Option<Bytes> {
        self.member_list.lock().notes().find(|note| note.id() == *id).map(|note| note.bytes().clone())
    }

    /// Merges a received membership note, and returns whether it was new. Returns `None` if it is invalid or cannot be
    /// saved. A note that is invalid here may come from a later release.
    pub(crate) async fn receive_note(&self, bytes: &[u8]) -> Option<bool> {
        self.member_list.merge(SignedMembershipNote::decode(self.network_name(), bytes)?).await.ok()
    }

    /// Saves a membership note that this node has signed, and gossips it.
    pub(crate) async fn publish_membership_note(&self, note: SignedMembershipNote) -> Result<(), StoreError> {
        let payload = announce::encode_bytes(note.bytes());
        if self.member_list.merge(note).await? {
            self.gossip(payload.into()).await;
            self.notify_new();
        }
        Ok(())
    }
}

/// Makes `keyring` refuse the machines that the saved notes declare forgotten. Call it before the network starts.
///
/// # Errors
/// Fails if the store fails.
pub fn refuse_forgotten(store: &Store, keyring: &Keyring, local: &PeerId) -> Result<(), StoreError> {
    load_departures(store, &network_tag(keyring.current().id()), keyring, local)
}
