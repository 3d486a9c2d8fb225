//! Handles catalogue sync with an *outdated* peer, whose release cannot read the prefix-tree manifests in this node's
//! catalogue.
//!
//! The two catalogues never become equal, so every reconciliation would transfer the same difference. This node
//! therefore declines reconciliations that the peer starts. So that it misses none of the peer's publications, it
//! starts its own: once per connection, when the peer's catalogue has changed, and before garbage collection.

use std::collections::HashMap;

use libp2p::PeerId;
use p2p_protocol::{catalogue::SignedPublication, fresh::MAX_MEMBERS};

/// Returns whether a publication may be sent to the outdated `peer`. A removal or a raised floor is withheld, because
/// the peer would delete chunks that a prefix tree may still list. The peer's own publications are exempt, because it
/// needs them to number its next version.
pub(super) fn may_send(peer: &PeerId, signed_bytes: &[u8]) -> bool {
    SignedPublication::decode_trusted(signed_bytes).is_ok_and(|signed| {
        let publication = signed.publication();
        !publication.has_prefix_tree() && (publication.floor <= 1 || publication.publisher == *peer)
    })
}

/// For each outdated peer, the hash of the first message of its last declined reconciliation. The hash changes whenever
/// the peer's catalogue does.
#[derive(Default)]
pub(super) struct DeclinedComparisons(HashMap<PeerId, blake3::Hash>);

impl DeclinedComparisons {
    /// Records a declined reconciliation, and returns whether the peer's catalogue may have changed since the previous
    /// one.
    pub(super) fn record(&mut self, peer: PeerId, message: blake3::Hash) -> bool {
        // Clearing the map is harmless: each forgotten peer costs only one extra session.
        if self.0.len() > MAX_MEMBERS {
            self.0.clear();
        }
        self.0.insert(peer, message) != Some(message)
    }
}
