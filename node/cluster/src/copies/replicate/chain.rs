//! Implements chain replication for slow links: a chunk is uploaded once, and each further peer fetches it from its
//! predecessor (van Renesse and Schneider, "Chain Replication for Supporting High Throughput and Availability", OSDI
//! 2004).
//!
//! Unlike in the paper, no peer acknowledges for another. The adding node tells each peer where to fetch the chunk
//! ("take" in `SPEC.md`), and each peer confirms its own synced copy, so acknowledgements mean the same as without a
//! chain. If the chain breaks, the adding node sends the chunk itself.
//!
//! Chains help only if the uplink is the bottleneck. A peer measured faster than [`FAST_LINK_RATE`] always receives
//! chunks directly.

use std::cmp::Reverse;

use p2p_protocol::PeerId;
use tokio::sync::oneshot;

use crate::copies::transfer::{FAR_RTT, LinkStats};

/// Upload rate in bytes per second above which the two machines, not the link, are the bottleneck. A slow processor on
/// a wired LAN reaches this rate while sending three copies.
const FAST_LINK_RATE: u64 = 40_000_000;

/// Returns whether the link to a peer is the bottleneck of an add.
fn is_slow(path: &LinkStats) -> bool {
    path.throughput.map_or_else(
        || path.latency.is_some_and(|latency| latency >= FAR_RTT),
        |throughput| throughput < FAST_LINK_RATE,
    )
}

/// A peer's position in the chain of one chunk. [`ChainPosition::default`] is outside any chain.
#[derive(Debug, Default)]
pub(super) struct ChainPosition {
    pub before: ChainPredecessor,
    pub next: ChainSuccessor,
}

/// Receives the signal from the previous peer in the chain.
#[derive(Debug, Default)]
pub(super) struct ChainPredecessor(Option<oneshot::Receiver<Option<PeerId>>>);

/// Signals the next peer in the chain.
#[derive(Debug, Default)]
pub(super) struct ChainSuccessor {
    sender: Option<oneshot::Sender<Option<PeerId>>>,
    /// Whether the next peer may fetch the chunk from this peer.
    can_forward: bool,
}

/// Assigns chain positions to the peers that are asked to store a chunk at the same time.
pub(super) fn build_chain(asked: Vec<PeerId>, path: impl Fn(&PeerId) -> LinkStats) -> Vec<(PeerId, ChainPosition)> {
    let mut asked: Vec<_> = asked.into_iter().map(|peer| (peer, path(&peer), ChainPosition::default())).collect();
    // The fastest peers are first, so that slow or relayed peers delay no others.
    asked.sort_by_key(|(_, path, _)| (!is_slow(path), path.relayed, Reverse(path.throughput)));
    let slow = asked.iter().take_while(|(_, path, _)| is_slow(path)).count();
    for at in 1..slow {
        let (sender, before) = oneshot::channel();
        let can_forward = !asked[at - 1].1.relayed;
        asked[at - 1].2.next = ChainSuccessor { sender: Some(sender), can_forward };
        asked[at].2.before = ChainPredecessor(Some(before));
    }
    asked.into_iter().map(|(peer, _, position)| (peer, position)).collect()
}

impl ChainPredecessor {
    /// Waits for the predecessor. Returns a peer to fetch the chunk from, if any.
    pub async fn wait(self) -> Option<PeerId> {
        // A predecessor that was dropped without signalling does not have the chunk.
        self.0?.await.unwrap_or_default()
    }
}

impl ChainSuccessor {
    /// Returns whether a successor is still waiting.
    pub fn is_waiting(&self) -> bool {
        self.sender.is_some()
    }

    /// Lets the successor proceed. It fetches the chunk from `peer` if that peer can forward it, and otherwise from
    /// `source`. Only the first call has an effect.
    pub fn release(&mut self, peer: Option<PeerId>, source: Option<PeerId>) {
        if let Some(sender) = self.sender.take() {
            // A successor that has stopped waiting already has the chunk.
            let _ = sender.send(peer.filter(|_| self.can_forward).or(source));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::fixture::peer;

    const SLOW: LinkStats = LinkStats { latency: None, relayed: false, throughput: Some(1_000_000) };

    #[test]
    fn only_slow_links_are_chained_with_slowest_and_relayed_last() {
        let far = LinkStats { latency: Some(FAR_RTT), ..LinkStats::default() };
        let relayed = LinkStats { relayed: true, throughput: Some(2_000_000), ..far };
        let near = LinkStats { latency: Some(FAR_RTT / 2), ..LinkStats::default() };
        let fast = LinkStats { throughput: Some(FAST_LINK_RATE), ..far };
        let paths = [relayed, near, SLOW, LinkStats { throughput: Some(2_000_000), ..SLOW }, fast];
        let all = (0..5).map(peer).collect();
        let positions = build_chain(all, |asked| {
            (0..5).find(|at| peer(*at) == *asked).map(|at| paths[usize::from(at)]).expect("one")
        });
        let order: Vec<_> = positions.iter().map(|(peer, _)| *peer).collect();
        assert_eq!(order[..3], [3, 2, 0].map(peer));
        let links: Vec<_> =
            positions.iter().map(|(_, position)| (position.before.0.is_some(), position.next.is_waiting())).collect();
        assert_eq!(links, [(false, true), (true, true), (true, false), (false, false), (false, false)]);
    }

    #[test]
    fn source_is_the_nearest_predecessor_with_the_chunk() {
        let chain = || build_chain((0..3).map(peer).collect(), |_| SLOW).into_iter().map(|(_, position)| position);
        let Ok([mut first, mut second, third]) = <[ChainPosition; 3]>::try_from(chain().collect::<Vec<_>>()) else {
            panic!("three of them")
        };
        assert_eq!(first.before.wait().now_or_never(), Some(None), "the adder sends it");
        first.next.release(Some(peer(0)), None);
        let source = second.before.wait().now_or_never().expect("its turn");
        assert_eq!(source, Some(peer(0)));
        // The second peer is slow, so the third does not wait for it.
        second.next.release(None, source);
        second.next.release(Some(peer(1)), source);
        assert_eq!(third.before.wait().now_or_never(), Some(Some(peer(0))));
        let mut chain = chain();
        drop(chain.next());
        let second = chain.next().expect("three of them");
        assert_eq!(second.before.wait().now_or_never(), Some(None), "no peer has it");
    }
}
