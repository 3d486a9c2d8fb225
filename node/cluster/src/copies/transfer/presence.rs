//! Maintains the state that this node reports in its handshake, such as its label and draining flag, and announces
//! changes to peers.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use p2p_protocol::{Label, PeerId, site::Location, wire::transfer::PeerHandshake};
use tokio::{sync::mpsc, time::timeout};

use super::{TransferInner, TransferService, lock};

/// Capacity of the queue of received handshakes. When it is full, the sender's session waits.
const HANDSHAKE_QUEUE: usize = 64;
/// Timeout of an announcement to one peer. A peer that misses the announcement requests a new handshake within an hour.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum concurrent announcements (a guess). Most peers already have a session; the others need a new one, possibly
/// over a slow link.
const CONCURRENT_ANNOUNCEMENTS: usize = 16;

/// The fields of this node's handshake that do not come from the store, and a counter of changes to the handshake.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct LocalPresence {
    pub(super) label: Label,
    pub(super) location: Location,
    pub(super) draining: bool,
    stands_in_anywhere: bool,
    has_all_keys: bool,
    /// The last handshake that was built, with its capacity and free space set to zero.
    last: Option<PeerHandshake>,
    /// Number of handshakes that differed from their predecessor.
    changes: u64,
}

impl LocalPresence {
    /// Returns whether this node accepts any chunk, however many peers are closer to its key.
    pub(super) fn indexes_all(&self) -> bool {
        self.stands_in_anywhere && self.has_all_keys
    }

    /// Records a handshake that is about to be sent, and counts it as a change if anything but its space figures
    /// differs.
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

    /// Sets this node's site and computer. Call this before the services above are started.
    pub fn set_location(&self, location: Location) {
        lock(&self.shared.presence).location = location;
    }

    /// Returns where the sender of `handshake` is. In an open network anyone could claim a site, so none counts.
    pub(crate) fn location_in(&self, handshake: &PeerHandshake) -> Location {
        if self.shared.references.are_all_members() { handshake.location } else { Location::UNKNOWN }
    }

    /// Returns the location that `peer` gave on its present connection. A peer that has just restarted with another
    /// label may still be listed under the old one elsewhere.
    pub(crate) async fn session_location(&self, peer: PeerId) -> Location {
        self.handshake(peer).await.map(|handshake| self.location_in(&handshake)).unwrap_or_default()
    }

    /// Sets whether this node is draining.
    pub fn set_draining(&self, draining: bool) {
        lock(&self.shared.presence).draining = draining;
        self.shared.presence_changed.notify_one();
    }

    /// Sets whether the network's size allows this node to substitute for full peers on any key, however many peers are
    /// closer. Peers learn of a change within seconds.
    pub(crate) fn set_stands_in_anywhere(&self, stands_in: bool) {
        lock(&self.shared.presence).stands_in_anywhere = stands_in;
    }

    /// Sets whether the reference table covers the whole keyspace, which this node needs in order to substitute for
    /// peers on any key.
    pub(crate) fn set_has_all_keys(&self, has_all: bool) {
        lock(&self.shared.presence).has_all_keys = has_all;
    }

    /// Returns whether this node accepts chunks for any key: both `set_stands_in_anywhere` and `set_has_all_keys` were
    /// last called with `true`.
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

    /// Waits until this node's label or draining flag is set. Cancel-safe; supports one waiter.
    pub async fn presence_changed(&self) {
        self.shared.presence_changed.notified().await;
    }

    /// Subscribes to the initial and updated handshakes that peers send on inbound sessions. Replaces any previous
    /// subscriber.
    pub fn subscribe_handshakes(&self) -> mpsc::Receiver<(PeerId, PeerHandshake)> {
        let (sender, receiver) = mpsc::channel(HANDSHAKE_QUEUE);
        *lock(&self.shared.handshake_tx) = Some(sender);
        receiver
    }

    /// Returns how often this node's handshake has changed, up to now. Changes seen only in the handshake that opened a
    /// session count too, so that a peer which saw a short-lived status also receives an update.
    pub fn handshake_revision(&self) -> u64 {
        self.shared.own_handshake();
        lock(&self.shared.presence).changes
    }

    /// Sends this node's current handshake to `peers`, opening outbound sessions where needed.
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

    /// Like [`announce`](Self::announce), but returns only when each peer has read the handshake or timed out.
    pub(crate) async fn announce_and_wait(&self, peers: Vec<PeerId>) {
        self.announce(peers.iter().copied()).await;
        // A peer reads a session in order, so its reply to a later request confirms that it has read the handshake.
        let confirm = |peer| timeout(ANNOUNCE_TIMEOUT, self.refresh(peer)).map(drop);
        futures::stream::iter(peers).for_each_concurrent(CONCURRENT_ANNOUNCEMENTS, confirm).await;
    }
}

impl TransferInner {
    /// Forwards a peer's handshake to the subscriber.
    pub(super) async fn on_handshake(&self, peer: PeerId, handshake: PeerHandshake) {
        let subscriber = lock(&self.handshake_tx).clone();
        if let Some(subscriber) = subscriber {
            // The subscriber is dropped only at shutdown.
            let _ = subscriber.send((peer, handshake)).await;
        }
    }
}
