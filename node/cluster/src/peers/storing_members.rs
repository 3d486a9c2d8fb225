//! Law 23: the storing members of a private network, which discovery dials however long they are away.
//!
//! A machine is one from its greeting until it says that it stores nothing, or is locked out. The list is in memory, so
//! that a failing disk parts no machines.

use std::collections::BTreeMap;

use libp2p::{Multiaddr, PeerId};
use p2p_node_net::{Keyring, Network};

use super::{clock_check::unix_seconds, peer_cache::CachedPeer};
use crate::copies::locate::LocateService;

/// As many as there are status cards, and half of the connections that a node keeps. The longest silent gives way.
const MAX_MEMBERS: usize = 256;

struct StoringMember {
    addresses: Vec<Multiaddr>,
    seen_unix_seconds: u64,
}

pub(super) struct StoringMembers {
    keyring: Keyring,
    members: BTreeMap<PeerId, StoringMember>,
    /// The list that discovery has, or `None` if it is to be sent again.
    sent: Option<Vec<(PeerId, Vec<Multiaddr>)>>,
}

impl StoringMembers {
    pub(super) fn new(keyring: Keyring, saved: Vec<CachedPeer>) -> Self {
        let member = |known: CachedPeer| {
            let seen_unix_seconds = unix_seconds().saturating_sub(known.last_storing_ago?.as_secs());
            Some((known.peer, StoringMember { addresses: known.addresses, seen_unix_seconds }))
        };
        Self { keyring, members: saved.into_iter().filter_map(member).collect(), sent: None }
    }

    /// Has the next update send the list even if it is the same. Discovery forgets a banned peer, and a wrong address.
    pub(super) fn repeat(&mut self) {
        self.sent = None;
    }

    /// Takes in the latest greetings and addresses, and tells discovery.
    pub(super) async fn update(&mut self, network: &Network, locate: &LocateService) {
        let membership = self.keyring.current();
        // Identities cost nothing in an open network, so strangers could fill the list.
        if !membership.is_private() {
            return;
        }
        let table = network.peers().borrow().clone();
        for (peer, ago) in locate.last_seen() {
            if let Some(row) = table.peers.get(&peer).filter(|row| !row.addresses.is_empty()) {
                let seen_unix_seconds = unix_seconds().saturating_sub(ago.as_secs());
                self.members.insert(peer, StoringMember { addresses: row.addresses.clone(), seen_unix_seconds });
            }
        }
        let not_storing = locate.not_storing();
        self.members.retain(|peer, _| !not_storing.contains(peer) && !membership.is_excluded(peer));
        while self.members.len() > MAX_MEMBERS
            && let Some((&peer, _)) = self.members.iter().min_by_key(|(_, member)| member.seen_unix_seconds)
        {
            self.members.remove(&peer);
        }
        let list: Vec<_> = self.members.iter().map(|(peer, member)| (*peer, member.addresses.clone())).collect();
        if self.sent.as_ref() != Some(&list) {
            network.keep_dialling(list.clone()).await;
            self.sent = Some(list);
        }
    }
}
