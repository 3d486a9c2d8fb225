//! Catch-up with an *outdated* peer: one that cannot read the prefix trees in this node's catalogue.
//!
//! The two catalogues never become equal, so every comparison would transfer the same difference. This node therefore
//! declines the peer's comparisons. It opens its own once per connection, when the peer's catalogue has changed, and
//! before garbage collection, so that it misses none of the peer's publications.

use std::collections::HashMap;

use libp2p::PeerId;
use p2p_protocol::{catalogue::SignedPublication, fresh::MAX_MEMBERS};

/// Returns whether a publication may be sent to the outdated `peer`. A removal or a raised floor would make it delete
/// chunks that a prefix tree may still list. It needs its own publications to number the next.
pub(super) fn may_send(peer: &PeerId, signed_bytes: &[u8]) -> bool {
    SignedPublication::decode_trusted(signed_bytes).is_ok_and(|signed| {
        let publication = signed.publication();
        !publication.has_prefix_tree() && (publication.floor <= 1 || publication.publisher == *peer)
    })
}

/// The hash of the message with which each outdated peer last began a comparison. It changes with the peer's catalogue.
#[derive(Default)]
pub(super) struct DeclinedComparisons(HashMap<PeerId, blake3::Hash>);

impl DeclinedComparisons {
    /// Records a declined comparison, and returns whether the peer's catalogue may have changed since the last.
    pub(super) fn record(&mut self, peer: PeerId, message: blake3::Hash) -> bool {
        // A forgotten peer costs one more session.
        if self.0.len() > MAX_MEMBERS {
            self.0.clear();
        }
        self.0.insert(peer, message) != Some(message)
    }
}
