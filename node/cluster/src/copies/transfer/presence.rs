//! This node's label and leaving flag, and the announcement of changes to peers.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use p2p_protocol::{Label, PeerId, wire::transfer::PeerHandshake};
use tokio::{sync::mpsc, time::timeout};

use super::{TransferInner, TransferService, lock};

/// Capacity of the queue of received greetings. When it is full, the sender's session waits.
const HANDSHAKE_QUEUE: usize = 64;
/// Timeout of an announcement to one peer. A peer that misses it refreshes within the hour.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent announcements (a guess). Most peers have a session; the rest need a handshake on a possibly slow link.
const CONCURRENT_ANNOUNCEMENTS: usize = 16;

/// The user-controlled fields of this node's greeting, and change tracking. The store supplies the other fields.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct LocalPresence {
    pub(super) label: Label,
    pub(super) draining: bool,
    stands_in_anywhere: bool,
    has_all_keys: bool,
    /// The last greeting that was built, without its space.
    last: Option<PeerHandshake>,
    /// Number of greetings that differed from their predecessor.
    changes: u64,
}

impl LocalPresence {
    /// Returns whether this node takes a chunk at any rank.
    pub(super) fn indexes_all(&self) -> bool {
        self.stands_in_anywhere && self.has_all_keys
    }

    /// Records a greeting that is about to be sent.
    pub(super) fn record(&mut self, handshake: &PeerHandshake) {
        let status = PeerHandshake { capacity_bytes: 0, free_bytes: 0, ..handshake.clone() };
        if self.last.as_ref() != Some(&status) {
            self.changes += 1;
            self.last = Some(status);
        }
    }
}

impl TransferService {
    /// Sets this node's label.
    pub fn set_label(&self, label: Label) {
        lock(&self.shared.presence).label = label;
        self.shared.presence_changed.notify_one();
    }

    /// Sets whether this node is draining.
    pub fn set_draining(&self, draining: bool) {
        lock(&self.shared.presence).draining = draining;
        self.shared.presence_changed.notify_one();
    }

    /// Sets whether the network has a size at which this node stands in at any rank. Peers hear of it within seconds.
    pub(crate) fn set_stands_in_anywhere(&self, stands_in: bool) {
        lock(&self.shared.presence).stands_in_anywhere = stands_in;
    }

    /// Sets whether the reference table is ready for that.
    pub(crate) fn set_has_all_keys(&self, has_all: bool) {
        lock(&self.shared.presence).has_all_keys = has_all;
    }

    /// Returns whether both hold.
    pub(crate) fn indexes_all(&self) -> bool {
        lock(&self.shared.presence).indexes_all()
    }

    /// Returns whether this node is draining.
    pub fn is_draining(&self) -> bool {
        lock(&self.shared.presence).draining
    }

    /// Returns this node's label.
    pub fn own_label(&self) -> Label {
        lock(&self.shared.presence).label.clone()
    }

    /// Waits until the label or the leaving flag is set. Cancel-safe; supports one waiter.
    pub async fn presence_changed(&self) {
        self.shared.presence_changed.notified().await;
    }

    /// Subscribes to the initial and updated greetings on inbound sessions. Replaces any previous subscriber.
    pub fn subscribe_handshakes(&self) -> mpsc::Receiver<(PeerId, PeerHandshake)> {
        let (sender, receiver) = mpsc::channel(HANDSHAKE_QUEUE);
        *lock(&self.shared.handshake_tx) = Some(sender);
        receiver
    }

    /// Returns how often this node's greeting has changed, up to now. Greetings that open a session count too, so that
    /// a peer which saw a short-lived status also receives an update.
    pub fn handshake_revision(&self) -> u64 {
        self.shared.own_handshake();
        lock(&self.shared.presence).changes
    }

    /// Sends this node's current greeting to `peers`, opening outbound sessions where needed.
    pub async fn announce(&self, peers: impl IntoIterator<Item = PeerId>) {
        let own = self.shared.own_handshake();
        let announce = |peer| {
            let (shared, own) = (self.shared.clone(), own.clone());
            async move {
                if let Ok(session) = shared.session(peer).await {
                    session.announce(own).await;
                }
            }
        };
        let announcements = futures::stream::iter(peers).map(|peer| timeout(ANNOUNCE_TIMEOUT, announce(peer)));
        announcements.buffer_unordered(CONCURRENT_ANNOUNCEMENTS).for_each(|_| std::future::ready(())).await;
    }

    /// Like [`announce`](Self::announce), but returns only when the peers have read the greeting.
    pub(crate) async fn announce_and_wait(&self, peers: Vec<PeerId>) {
        self.announce(peers.iter().copied()).await;
        // A peer reads a session in order, so its answer to a later request confirms the greeting.
        let confirm = |peer| timeout(ANNOUNCE_TIMEOUT, self.refresh(peer)).map(drop);
        futures::stream::iter(peers).for_each_concurrent(CONCURRENT_ANNOUNCEMENTS, confirm).await;
    }
}

impl TransferInner {
    /// Forwards a peer's greeting to the subscriber.
    pub(super) async fn on_handshake(&self, peer: PeerId, handshake: PeerHandshake) {
        let subscriber = lock(&self.handshake_tx).clone();
        if let Some(subscriber) = subscriber {
            // The subscriber is dropped only at shutdown.
            let _ = subscriber.send((peer, handshake)).await;
        }
    }
}
