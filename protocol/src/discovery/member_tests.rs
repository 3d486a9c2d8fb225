//! Tests that a storing member is redialled for as long as it is on the list of storing members.

use super::{
    tests::{CONFIG, drain},
    *,
};
use crate::Key;

const TEN_MINUTES: Duration = Duration::from_secs(600);

/// A node whose dials all fail. Apart from storing members, it stays connected to only the one nearest peer.
struct CutOffNode {
    machine: Discovery<u16>,
    now: Instant,
    /// Two peers, ordered by distance from this node, nearest first.
    peers: [PeerId; 2],
}

impl CutOffNode {
    fn new() -> Self {
        let local = PeerId::random();
        let now = Instant::now();
        let mut peers = [PeerId::random(), PeerId::random()];
        peers.sort_by_key(|peer| Key::from(peer).distance(&Key::from(&local)));
        let config = DiscoveryConfig { full_mesh: 1, ..CONFIG };
        Self { machine: Discovery::new(local, Vec::new(), Vec::new(), config, SeededRng::new(1), now), now, peers }
    }

    fn send(&mut self, input: DiscoveryInput<u16>) {
        self.machine.handle(self.now, input);
    }

    fn set_member(&mut self, peer: PeerId) {
        self.send(DiscoveryInput::StoringMembers(vec![(peer, vec![1])]));
    }

    fn meet_briefly(&mut self, peer: PeerId) {
        self.send(DiscoveryInput::Connected { peer, addresses: vec![1], source: PeerSource::Incoming });
        self.send(DiscoveryInput::Lost { peer });
    }

    fn dialled_within(&mut self, time: Duration) -> BTreeSet<PeerId> {
        let end = self.now + time;
        let mut dialled = BTreeSet::new();
        loop {
            for output in drain(&mut self.machine) {
                if let DiscoveryOutput::DialPeer { attempt, peer, .. } = output {
                    dialled.insert(peer);
                    self.send(DiscoveryInput::Failed { attempt, reason: DialFailure::Unreachable });
                }
            }
            if self.now == end {
                return dialled;
            }
            let next = self.machine.poll_timeout().map_or(end, |(at, _)| at.min(end));
            assert!(next > self.now, "a timeout in the past would keep the processor busy");
            self.now = next;
            self.machine.handle_timeout(next);
        }
    }
}

#[test]
fn member_is_dialled_every_ten_minutes_until_it_is_none() {
    for has_met in [true, false] {
        let mut node = CutOffNode::new();
        let member = node.peers[0];
        if has_met {
            node.meet_briefly(member);
        }
        node.set_member(member);
        for _ in 0..7 * 24 * 6 {
            assert_eq!(node.dialled_within(TEN_MINUTES), [member].into());
        }
        node.send(DiscoveryInput::StoringMembers(Vec::new()));
        assert!(node.dialled_within(TEN_MINUTES).is_empty());
    }
}

#[test]
fn member_and_other_peer_do_not_take_each_others_place() {
    for rank in [0, 1] {
        let mut node = CutOffNode::new();
        node.set_member(node.peers[rank]);
        if rank == 0 {
            node.dialled_within(7 * TEN_MINUTES);
        }
        node.meet_briefly(node.peers[1 - rank]);
        node.dialled_within(TEN_MINUTES);
        assert_eq!(node.dialled_within(TEN_MINUTES), node.peers.into());
    }
}

#[test]
fn next_list_brings_a_member_back_after_a_ban_or_a_stranger_at_its_address() {
    let mut node = CutOffNode::new();
    let peer = node.peers[0];
    node.set_member(peer);
    node.dialled_within(TEN_MINUTES);
    for accident in
        [DiscoveryInput::WrongAddress { peer, address: 1 }, DiscoveryInput::Banned { peer, duration: TEN_MINUTES }]
    {
        node.send(accident);
        assert!(node.dialled_within(TEN_MINUTES).is_empty());
        node.set_member(peer);
        assert_eq!(node.dialled_within(TEN_MINUTES), [peer].into());
    }
}
