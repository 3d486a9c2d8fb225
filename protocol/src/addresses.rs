//! Selects which addresses of a peer are advertised and stored (`SPEC.md`, "Addresses of a peer").
//!
//! Messages with addresses have a size limit, and larger messages are silently lost. A machine can have hundreds of
//! addresses: a bridge per container network, or a new IPv6 address each day.

/// Number of relayed addresses that get priority: one for each relay reservation that a node holds.
const RELAYS: usize = crate::reachability::RESERVATIONS;

/// The kind of network through which an address reaches its peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AddressScope {
    /// The same machine.
    Loopback,
    /// A private network.
    Private,
    /// A public internet address.
    Global,
    /// A DNS name, or an address of another kind.
    Name,
    /// A relay circuit.
    Relay,
}

/// The properties of an address that determine its rank.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AddressKind {
    /// The kind of network that the address belongs to.
    pub scope: AddressScope,
    /// Whether it is an IPv6 address.
    pub ipv6: bool,
    /// Whether it uses QUIC rather than TCP.
    pub quic: bool,
    /// Length of the encoded address in bytes.
    pub bytes: usize,
}

/// Limits on one peer's addresses in a message or list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AddressBudget {
    /// Maximum number of addresses.
    pub addresses: usize,
    /// Maximum total size of the addresses in bytes, including `overhead` for each.
    pub bytes: usize,
    /// Bytes that the encoding adds to each address.
    pub overhead: usize,
}

/// Size of the tag and length prefix of a protobuf field that holds up to 16,383 bytes.
const FIELD_BYTES: usize = 3;
/// Size of the peer id that Kademlia appends to each address, including its multiaddress protocol code and length.
const PEER_ID_BYTES: usize = 2 + 1 + 38;

/// Budget for a node's own addresses in the libp2p identify protocol, whose messages are limited to 4,096 bytes.
pub const IDENTIFY_BUDGET: AddressBudget = AddressBudget { addresses: 16, bytes: 1024, overhead: FIELD_BYTES };
/// Budget per peer in the routing table: a Kademlia response lists up to 40 peers in 16,384 bytes.
pub const ROUTING_BUDGET: AddressBudget =
    AddressBudget { addresses: 8, bytes: 360, overhead: FIELD_BYTES + PEER_ID_BYTES };
/// Budget per peer in the peer cache, which is saved for the next start.
pub const PEER_CACHE_BUDGET: AddressBudget = AddressBudget { addresses: 8, ..IDENTIFY_BUDGET };

/// Returns the distinct addresses that fit in `budget`, in input order. Earlier addresses are preferred.
///
/// The first address has top priority. Next come two relayed addresses and the first TCP address of each kind, where a
/// kind is a scope (loopback, private, global or DNS name) and an IP version. Then follow the first QUIC address of
/// each kind, the second TCP address of each kind, and so on.
pub fn choose<A: PartialEq>(addresses: impl IntoIterator<Item = (A, AddressKind)>, budget: AddressBudget) -> Vec<A> {
    let mut counts: Vec<((AddressScope, bool, bool), usize)> = Vec::new();
    let mut ranked: Vec<(usize, usize, A, usize)> = Vec::new();
    for (position, (address, kind)) in addresses.into_iter().enumerate() {
        let relayed = kind.scope == AddressScope::Relay;
        let class = if relayed { (kind.scope, false, false) } else { (kind.scope, kind.ipv6, kind.quic) };
        let at = counts.iter().position(|(known, _)| *known == class).unwrap_or_else(|| {
            counts.push((class, 0));
            counts.len() - 1
        });
        let before = counts[at].1;
        counts[at].1 += 1;
        let rank = match before {
            _ if position == 0 => 0,
            before if relayed && before < RELAYS => 1,
            before => 1 + 2 * before + usize::from(kind.quic),
        };
        ranked.push((rank, position, address, kind.bytes + budget.overhead));
    }
    ranked.sort_unstable_by_key(|(rank, position, ..)| (*rank, *position));
    let (mut kept, mut left): (Vec<(usize, A)>, usize) = (Vec::new(), budget.bytes);
    for (_, position, address, bytes) in ranked {
        if kept.len() == budget.addresses {
            break;
        }
        if bytes <= left && kept.iter().all(|(_, known)| *known != address) {
            left -= bytes;
            kept.push((position, address));
        }
    }
    kept.sort_unstable_by_key(|(position, _)| *position);
    kept.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Sizes of the largest Kademlia and identify messages that receivers accept.
    const KADEMLIA_BYTES: usize = 16 * 1024;
    const IDENTIFY_BYTES: usize = 4096;

    fn kind(scope: AddressScope, ipv6: bool, quic: bool) -> AddressKind {
        AddressKind { scope, ipv6, quic, bytes: if ipv6 { 23 } else { 11 } }
    }

    #[test]
    fn the_fullest_messages_are_within_their_limits() {
        // A response has twenty nearest peers and twenty providers, each with an id and a connection state.
        let peer = FIELD_BYTES + (2 + 38) + 2 + ROUTING_BUDGET.bytes;
        assert!(4 + 40 * peer <= KADEMLIA_BYTES, "{}", 4 + 40 * peer);
        // An identify message holds the public key, two version strings, the observed address (at worst relayed, with a
        // 253-byte DNS name), and 24 protocol ids with a 64-byte network name.
        let (key, versions) = (2 + 36, 2 * (FIELD_BYTES + 100));
        let (seen, protocols) = (FIELD_BYTES + 253 + 3 + 6 + 2 * PEER_ID_BYTES, 24 * (FIELD_BYTES + 10 + 64 + 12));
        let identify = key + versions + seen + protocols + IDENTIFY_BUDGET.bytes;
        assert!(identify <= IDENTIFY_BYTES, "{identify}");
    }

    #[test]
    fn one_of_each_kind_is_kept_before_a_second_one() {
        use AddressScope::{Global, Private, Relay};
        // The host has fifty container networks, one public address and two relay reservations.
        let bridges = (0..50).flat_map(|n| [(n, kind(Private, false, false)), (n + 50, kind(Private, false, true))]);
        let others =
            [(200, kind(Global, true, false)), (201, kind(Relay, false, false)), (202, kind(Relay, false, true))];
        let all: Vec<_> = bridges.chain(others).collect();
        let routed = choose(all.clone(), AddressBudget { addresses: 5, ..ROUTING_BUDGET });
        assert_eq!(routed, [0, 50, 200, 201, 202]);
        let advertised = choose(all, IDENTIFY_BUDGET);
        assert_eq!(advertised.len(), IDENTIFY_BUDGET.addresses);
        assert!(routed.iter().all(|address| advertised.contains(address)), "{advertised:?}");
    }

    fn any_kind() -> impl Strategy<Value = AddressKind> {
        use AddressScope::{Global, Loopback, Name, Private, Relay};
        let scope = prop::sample::select(vec![Loopback, Private, Global, Name, Relay]);
        (scope, any::<bool>(), any::<bool>(), 8..400_usize).prop_map(|(scope, ipv6, quic, bytes)| AddressKind {
            scope,
            ipv6,
            quic,
            bytes,
        })
    }

    proptest! {
        #[test]
        fn selection_fits_the_budget_and_is_maximal(
            kinds in prop::collection::vec(any_kind(), 1..200),
            listed in prop::collection::vec(any::<prop::sample::Index>(), 0..300),
            budget in prop::sample::select(vec![IDENTIFY_BUDGET, ROUTING_BUDGET, PEER_CACHE_BUDGET]),
        ) {
            let listed: Vec<_> = listed.iter().map(|index| index.index(kinds.len())).collect();
            let chosen = choose(listed.iter().map(|address| (*address, kinds[*address])), budget);
            let bytes = |address: &usize| kinds[*address].bytes + budget.overhead;
            let used: usize = chosen.iter().map(bytes).sum();
            prop_assert!(chosen.len() <= budget.addresses && used <= budget.bytes, "{} bytes", used);
            for (position, address) in chosen.iter().enumerate() {
                prop_assert!(!chosen[..position].contains(address), "an address twice");
            }
            for address in listed.iter().filter(|address| !chosen.contains(address)) {
                prop_assert!(chosen.len() == budget.addresses || used + bytes(address) > budget.bytes);
            }
            if let Some(first) = listed.first().filter(|first| bytes(first) <= budget.bytes) {
                prop_assert_eq!(chosen.first(), Some(first));
            }
        }
    }
}
