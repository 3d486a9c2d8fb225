//! Temporary bans of misbehaving peers.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use libp2p::{
    PeerId,
    allow_block_list::{self, BlockedPeers},
};

/// Length of the ban for a protocol violation or corrupt data. A faulty disk or program is unlikely to be fixed sooner.
pub const BAN_DURATION: Duration = Duration::from_secs(3600);
/// Error text for dials of a banned peer.
pub(super) const BANNED_REASON: &str = "it is temporarily banned for violating the protocol";
/// Maximum number of bans (a guess). A larger table would not help, because bans cannot stop a flood of new identities.
const MAX_BANS: usize = 4096;
/// Upper limit on a ban's length, so that adding it to an `Instant` cannot overflow.
const MAX_BAN_DURATION: Duration = Duration::from_secs(30 * 24 * 60 * 60);

type BlockList = allow_block_list::Behaviour<BlockedPeers>;

/// Banned peers and the expiry of each ban.
#[derive(Debug, Default)]
pub(super) struct Bans {
    until: HashMap<PeerId, Instant>,
}

impl Bans {
    /// Closes the peer's connections and refuses new ones for `duration`. Never shortens an existing ban.
    pub fn ban(&mut self, behaviour: &mut BlockList, peer: PeerId, duration: Duration, now: Instant) {
        let until = now + duration.min(MAX_BAN_DURATION);
        let known = self.until.contains_key(&peer);
        if !known
            && self.until.len() >= MAX_BANS
            && let Some(soonest) = self.until.iter().min_by_key(|(_, until)| **until).map(|(peer, _)| *peer)
        {
            self.until.remove(&soonest);
            behaviour.unblock_peer(soonest);
        }
        let entry = self.until.entry(peer).or_insert(until);
        *entry = (*entry).max(until);
        behaviour.block_peer(peer);
    }

    /// Returns whether the peer is banned.
    pub fn contains(&self, peer: &PeerId) -> bool {
        self.until.contains_key(peer)
    }

    /// Lifts expired bans.
    pub fn tick(&mut self, behaviour: &mut BlockList, now: Instant) {
        self.until.retain(|peer, until| {
            let active = *until > now;
            if !active {
                behaviour.unblock_peer(*peer);
            }
            active
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ban_expires_and_is_never_shortened() {
        let (mut bans, mut behaviour, peer) = (Bans::default(), BlockList::default(), PeerId::random());
        let now = Instant::now();
        bans.ban(&mut behaviour, peer, Duration::from_secs(60), now);
        bans.ban(&mut behaviour, peer, Duration::from_secs(1), now);
        bans.tick(&mut behaviour, now + Duration::from_secs(30));
        assert!(bans.contains(&peer) && behaviour.blocked_peers().contains(&peer));
        bans.tick(&mut behaviour, now + Duration::from_secs(61));
        assert!(!bans.contains(&peer) && !behaviour.blocked_peers().contains(&peer));
    }

    #[test]
    fn bans_are_bounded() {
        let (mut bans, mut behaviour) = (Bans::default(), BlockList::default());
        let peers: Vec<_> = (0..MAX_BANS + 10).map(|_| PeerId::random()).collect();
        for peer in &peers {
            bans.ban(&mut behaviour, *peer, Duration::MAX, Instant::now());
        }
        assert_eq!(peers.iter().filter(|peer| bans.contains(peer)).count(), MAX_BANS);
        assert_eq!(behaviour.blocked_peers().len(), MAX_BANS);
    }
}
