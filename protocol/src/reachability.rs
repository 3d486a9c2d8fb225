//! Decides whether this node is publicly reachable, and which relays it uses otherwise (libp2p circuit relay v2).
//!
//! An unsolicited inbound connection proves reachability. A dial-back probe would not, because the NAT may already be
//! open to the probing peer. A reachable node acts as a relay. A node that is not reachable holds reservations at two
//! relays. So does a node that is reached through a NAT, whose mapping may close, or only over IPv6, which many peers
//! lack. Addresses (`A`) are opaque.

use core::net::IpAddr;
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use crate::{PeerId, key::Key, state_machine::StateMachine};

/// Number of relay reservations to hold, since a relay may disappear at any time.
pub const RESERVATIONS: usize = 2;
/// Largest forward jump of the clock that a relay reservation survives. libp2p renews a reservation after three
/// quarters of the wall-clock time to its expiry, and older relays grant 24 hours.
pub const CLOCK_SLACK: Duration = Duration::from_secs(6 * 60 * 60);
/// Maximum number of candidate relays that are tracked. More would not help, because any relay is good enough.
const MAX_RELAYS: usize = 64;
/// Maximum number of this node's external addresses: two per transport and address family.
const MAX_EXTERNAL_ADDRESSES: usize = 8;
/// Delay before an accepted reservation is requested again. It has usually ended because its connection was replaced.
const RENEW_DELAY: Duration = Duration::from_millis(200);
/// Initial retry delay after a refused reservation. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum retry delay after a refused reservation.
const MAX_BACKOFF: Duration = Duration::from_secs(10 * 60);

/// Returns whether an address appears globally routable: not private (RFC 1918, RFC 4193), carrier-grade NAT (RFC
/// 6598), link-local or loopback.
pub fn is_global(ip: &IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
            let special = ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast();
            !(ip.is_private() || ip.is_loopback() || ip.is_link_local() || shared || special)
        }
        IpAddr::V6(ip) => {
            let special = ip.is_unspecified() || ip.is_multicast();
            !(ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local() || special)
        }
    }
}

/// What shows that this node can be reached at an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressEvidence {
    /// The address is public and on a local interface, with no NAT in between.
    OwnAddress,
    /// A member of a private network reported it. One such report is enough.
    Member,
    /// The host at this IP address reported it. Anyone can join an open network, so a second host must confirm it.
    Stranger(IpAddr),
}

/// An event for the reachability state machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReachabilityInput<A> {
    /// A peer is connected directly.
    Connected {
        /// The peer.
        peer: PeerId,
        /// Whether the peer offers to relay.
        is_relay: bool,
    },
    /// A peer's last direct connection closed.
    Disconnected {
        /// The peer.
        peer: PeerId,
    },
    /// An unsolicited connection arrived from a public address, or a member connected through a VPN. Members outside
    /// that VPN can reach that member only through a relay.
    Reached {
        /// This node's address as observed by the peer.
        address: A,
        /// The local address that accepted the connection.
        local_ip: IpAddr,
        /// Why the address is believed.
        evidence: AddressEvidence,
    },
    /// The router's port mappings were updated.
    PortsMapped {
        /// The mapped external addresses. They replace all earlier mappings.
        addresses: Vec<A>,
        /// The local address that they map to.
        local_ip: IpAddr,
    },
    /// A local address was removed.
    AddressExpired {
        /// The address.
        local_ip: IpAddr,
    },
    /// This machine's clock was set forward, by more than [`CLOCK_SLACK`].
    ClockJumped,
    /// A relay accepted a reservation.
    Reserved {
        /// The relay.
        relay: PeerId,
    },
    /// A relay refused or ended a reservation.
    Refused {
        /// The relay.
        relay: PeerId,
    },
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReachabilityOutput<A> {
    /// Cancel a pending or accepted reservation. No reply is expected. This is requested only after a clock jump.
    /// Otherwise a reservation ends with its connection, because libp2p panics if a reservation is dropped while it is
    /// being requested.
    CancelReservation {
        /// The relay.
        relay: PeerId,
    },
    /// Request a reservation from a directly connected peer, and reply with [`ReachabilityInput::Reserved`] or
    /// [`ReachabilityInput::Refused`].
    Reserve {
        /// The relay.
        relay: PeerId,
    },
    /// Enable or disable the relay server.
    SetRelaying(bool),
    /// Advertise an external address.
    Advertise(A),
    /// Stop advertising an external address.
    Withdraw(A),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReservationState {
    None,
    Requested,
    Accepted,
}

#[derive(Clone, Copy, Debug)]
struct RelayCandidate {
    reservation: ReservationState,
    failures: u32,
    retry_at: Instant,
}

/// An observed or router-mapped external address of this node.
#[derive(Clone, Debug)]
struct ExternalAddress<A> {
    address: A,
    local_ip: IpAddr,
    without_nat: bool,
    /// The first evidence of the address; `None` for a router mapping.
    reported_by: Option<AddressEvidence>,
    confirmed: bool,
}

impl<A> ExternalAddress<A> {
    /// Returns whether the address is advertised. A router mapping is advertised unconfirmed, because peers must try it
    /// to confirm it.
    fn is_advertised(&self) -> bool {
        self.confirmed || self.reported_by.is_none()
    }
}

/// The reachability state machine: candidate relays and this node's external addresses.
#[derive(Clone, Debug)]
pub struct Reachability<A> {
    local: Key,
    relays: BTreeMap<PeerId, RelayCandidate>,
    external: Vec<ExternalAddress<A>>,
    outputs: VecDeque<ReachabilityOutput<A>>,
}

impl<A: Clone + Eq> Reachability<A> {
    /// Creates the state machine with no peers.
    pub fn new(local: &PeerId) -> Self {
        Self { local: Key::from(local), relays: BTreeMap::new(), external: Vec::new(), outputs: VecDeque::new() }
    }

    fn on_connected(&mut self, peer: PeerId, relays: bool, now: Instant) {
        if !relays {
            // The peer does not offer to relay, so it is no longer a candidate, unless this node already has a
            // reservation there.
            if self.relays.get(&peer).is_some_and(|relay| relay.reservation == ReservationState::None) {
                self.relays.remove(&peer);
            }
        } else if self.relays.len() < MAX_RELAYS {
            self.relays.entry(peer).or_insert(RelayCandidate {
                reservation: ReservationState::None,
                failures: 0,
                retry_at: now,
            });
        }
    }

    fn on_reached(&mut self, address: A, local_ip: IpAddr, evidence: AddressEvidence) {
        let was_relaying = self.is_relaying();
        let advertised = match self.external.iter_mut().find(|known| known.address == address) {
            Some(known) if known.confirmed || known.reported_by == Some(evidence) => return,
            Some(known) => {
                let advertised = known.is_advertised();
                known.confirmed = true;
                advertised
            }
            None => {
                let confirmed = !matches!(evidence, AddressEvidence::Stranger(_));
                let inserted = self.insert_external(ExternalAddress {
                    address: address.clone(),
                    local_ip,
                    without_nat: evidence == AddressEvidence::OwnAddress,
                    reported_by: Some(evidence),
                    confirmed,
                });
                if !inserted || !confirmed {
                    return;
                }
                false
            }
        };
        self.outputs.extend((!advertised).then_some(ReachabilityOutput::Advertise(address)));
        self.outputs.extend((!was_relaying).then_some(ReachabilityOutput::SetRelaying(true)));
    }

    /// Adds an external address. Returns `false` if the table is full.
    fn insert_external(&mut self, reached: ExternalAddress<A>) -> bool {
        if self.external.len() == MAX_EXTERNAL_ADDRESSES {
            if let Some(unconfirmed) = self.external.iter().position(|known| !known.is_advertised()) {
                self.external.remove(unconfirmed);
            } else if reached.confirmed
                && let Some(oldest) =
                    self.external.iter().position(|known| known.reported_by == Some(AddressEvidence::Member))
            {
                // Nothing announces the end of a router's public address, and many change every night.
                self.outputs.push_back(ReachabilityOutput::Withdraw(self.external.remove(oldest).address));
            } else {
                return false;
            }
        }
        self.external.push(reached);
        true
    }

    fn on_ports_mapped(&mut self, addresses: Vec<A>, local_ip: IpAddr) {
        self.withdraw(|known| known.reported_by.is_none() && !addresses.contains(&known.address));
        for address in addresses {
            let advertised = match self.external.iter_mut().find(|known| known.address == address) {
                Some(known) => {
                    let advertised = known.is_advertised();
                    known.reported_by = None;
                    !advertised
                }
                None => self.insert_external(ExternalAddress {
                    address: address.clone(),
                    local_ip,
                    without_nat: false,
                    reported_by: None,
                    confirmed: false,
                }),
            };
            self.outputs.extend(advertised.then_some(ReachabilityOutput::Advertise(address)));
        }
    }

    fn withdraw(&mut self, over: impl Fn(&ExternalAddress<A>) -> bool) {
        let was_relaying = self.is_relaying();
        let removed: Vec<_> = self.external.extract_if(.., |known| over(known)).collect();
        self.outputs.extend(
            removed
                .into_iter()
                .filter(ExternalAddress::is_advertised)
                .map(|known| ReachabilityOutput::Withdraw(known.address)),
        );
        if was_relaying && !self.is_relaying() {
            self.outputs.push_back(ReachabilityOutput::SetRelaying(false));
        }
    }

    /// Returns whether an external address is confirmed, which makes this node a relay.
    fn is_relaying(&self) -> bool {
        self.external.iter().any(|known| known.confirmed)
    }

    /// Returns the number of reservations needed.
    fn wanted_reservations(&self) -> usize {
        if self.external.iter().any(|known| known.without_nat && known.local_ip.is_ipv4()) { 0 } else { RESERVATIONS }
    }

    fn on_refused(&mut self, peer: &PeerId, now: Instant) {
        if let Some(relay) = self.relays.get_mut(peer) {
            if std::mem::replace(&mut relay.reservation, ReservationState::None) == ReservationState::Accepted {
                relay.retry_at = now + RENEW_DELAY;
                return;
            }
            relay.failures = relay.failures.saturating_add(1);
            let doubled = MIN_BACKOFF.saturating_mul(2_u32.saturating_pow((relay.failures - 1).min(16)));
            relay.retry_at = now + doubled.min(MAX_BACKOFF);
        }
    }

    fn reservation_count(&self) -> usize {
        self.relays.values().filter(|relay| relay.reservation != ReservationState::None).count()
    }

    /// Requests missing reservations from the relays nearest to this node's key, which spreads the load.
    fn request_reservations(&mut self, now: Instant) {
        for _ in self.reservation_count()..self.wanted_reservations() {
            let due = self
                .relays
                .iter_mut()
                .filter(|(_, relay)| relay.reservation == ReservationState::None && relay.retry_at <= now);
            let Some((peer, relay)) = due.min_by_key(|(peer, _)| Key::from(*peer).distance(&self.local)) else {
                return;
            };
            relay.reservation = ReservationState::Requested;
            self.outputs.push_back(ReachabilityOutput::Reserve { relay: *peer });
        }
    }
}

impl<A: Clone + Eq> StateMachine for Reachability<A> {
    type Input = ReachabilityInput<A>;
    type Output = ReachabilityOutput<A>;

    fn handle(&mut self, now: Instant, input: ReachabilityInput<A>) {
        match input {
            ReachabilityInput::Connected { peer, is_relay } => self.on_connected(peer, is_relay, now),
            ReachabilityInput::Disconnected { peer } => drop(self.relays.remove(&peer)),
            ReachabilityInput::Reached { address, local_ip, evidence } => self.on_reached(address, local_ip, evidence),
            ReachabilityInput::PortsMapped { addresses, local_ip: to } => self.on_ports_mapped(addresses, to),
            ReachabilityInput::AddressExpired { local_ip } => self.withdraw(|known| known.local_ip == local_ip),
            ReachabilityInput::ClockJumped => {
                for (peer, relay) in
                    self.relays.iter_mut().filter(|(_, relay)| relay.reservation != ReservationState::None)
                {
                    (relay.reservation, relay.retry_at) = (ReservationState::None, now);
                    self.outputs.push_back(ReachabilityOutput::CancelReservation { relay: *peer });
                }
            }
            ReachabilityInput::Reserved { relay } => {
                if let Some(relay) = self.relays.get_mut(&relay) {
                    (relay.reservation, relay.failures) = (ReservationState::Accepted, 0);
                }
            }
            ReachabilityInput::Refused { relay } => self.on_refused(&relay, now),
        }
        self.request_reservations(now);
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.request_reservations(now);
    }

    fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let missing = self.reservation_count() < self.wanted_reservations();
        let retries = self.relays.values().filter(|relay| missing && relay.reservation == ReservationState::None);
        retries.map(|relay| (relay.retry_at, "a relay to ask again")).min()
    }

    fn poll_output(&mut self) -> Option<ReachabilityOutput<A>> {
        self.outputs.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> PeerId {
        PeerId::random()
    }

    fn outputs(reach: &mut Reachability<u8>) -> Vec<ReachabilityOutput<u8>> {
        std::iter::from_fn(|| reach.poll_output()).collect()
    }

    fn parse_ip(ip: &str) -> IpAddr {
        ip.parse().expect("an address")
    }

    #[test]
    fn reserves_at_two_relays_and_replaces_a_lost_relay() {
        let (mut reach, now) = (Reachability::new(&peer()), Instant::now());
        reach.handle(now, ReachabilityInput::Connected { peer: peer(), is_relay: false });
        assert_eq!((outputs(&mut reach), reach.poll_timeout()), (vec![], None));
        let relays: Vec<_> = (0..4).map(|_| peer()).collect();
        relays
            .iter()
            .for_each(|relay| reach.handle(now, ReachabilityInput::Connected { peer: *relay, is_relay: true }));
        let asked = outputs(&mut reach);
        assert_eq!(
            asked,
            relays[..2].iter().map(|relay| ReachabilityOutput::Reserve { relay: *relay }).collect::<Vec<_>>()
        );
        relays[..2].iter().for_each(|relay| reach.handle(now, ReachabilityInput::Reserved { relay: *relay }));
        // The peer stops offering to relay, but its reservation lasts until it disconnects.
        reach.handle(now, ReachabilityInput::Connected { peer: relays[0], is_relay: false });
        assert_eq!(outputs(&mut reach), vec![]);
        reach.handle(now, ReachabilityInput::Disconnected { peer: relays[0] });
        let nearest = relays[2..].iter().min_by_key(|relay| Key::from(*relay).distance(&reach.local)).copied();
        assert_eq!(outputs(&mut reach), vec![ReachabilityOutput::Reserve { relay: nearest.expect("one of two") }]);
    }

    #[test]
    fn node_that_one_member_reached_relays_while_it_has_its_address_and_still_reserves() {
        let (mut reach, now, relay) = (Reachability::new(&peer()), Instant::now(), peer());
        let local_ip = parse_ip("100.101.1.1");
        for _ in 0..2 {
            reach.handle(now, ReachabilityInput::Reached { address: 1, local_ip, evidence: AddressEvidence::Member });
        }
        assert_eq!(outputs(&mut reach), [ReachabilityOutput::Advertise(1), ReachabilityOutput::SetRelaying(true)]);
        reach.handle(now, ReachabilityInput::Connected { peer: relay, is_relay: true });
        assert_eq!(outputs(&mut reach), [ReachabilityOutput::Reserve { relay }]);
        reach.handle(now, ReachabilityInput::AddressExpired { local_ip });
        assert_eq!(outputs(&mut reach), [ReachabilityOutput::Withdraw(1), ReachabilityOutput::SetRelaying(false)]);
    }

    #[test]
    fn refused_reservation_is_retried_with_backoff() {
        let (mut reach, now, relay) = (Reachability::<u8>::new(&peer()), Instant::now(), peer());
        reach.handle(now, ReachabilityInput::Connected { peer: relay, is_relay: true });
        assert_eq!(outputs(&mut reach).len(), 1);
        let mut at = now;
        for wait in [5, 10, 20] {
            reach.handle(at, ReachabilityInput::Refused { relay });
            assert_eq!(outputs(&mut reach), vec![]);
            let (due, _) = reach.poll_timeout().expect("it is asked again");
            assert_eq!(due - at, Duration::from_secs(wait));
            reach.handle_timeout(due);
            assert_eq!(outputs(&mut reach), vec![ReachabilityOutput::Reserve { relay }]);
            at = due;
        }
        reach.handle(at, ReachabilityInput::Reserved { relay });
        reach.handle(at, ReachabilityInput::Refused { relay });
        assert_eq!(reach.poll_timeout().map(|(due, _)| due - at), Some(RENEW_DELAY));
        at += RENEW_DELAY;
        reach.handle_timeout(at);
        reach.handle(at, ReachabilityInput::Refused { relay });
        assert_eq!(reach.poll_timeout().map(|(due, _)| due - at), Some(MIN_BACKOFF), "success resets the backoff");
    }

    #[test]
    fn clock_jump_renews_reservations() {
        let (mut reach, now) = (Reachability::<u8>::new(&peer()), Instant::now());
        reach.handle(now, ReachabilityInput::ClockJumped);
        let relays = [peer(), peer()];
        relays
            .iter()
            .for_each(|relay| reach.handle(now, ReachabilityInput::Connected { peer: *relay, is_relay: true }));
        relays.iter().for_each(|relay| reach.handle(now, ReachabilityInput::Reserved { relay: *relay }));
        assert_eq!(outputs(&mut reach).len(), 2);
        reach.handle(now, ReachabilityInput::ClockJumped);
        let renewed = outputs(&mut reach);
        for relay in relays {
            let position = |output| renewed.iter().position(|known| *known == output).expect("it is done");
            assert!(
                position(ReachabilityOutput::CancelReservation { relay })
                    < position(ReachabilityOutput::Reserve { relay }),
                "{renewed:?}"
            );
        }
        assert_eq!(renewed.len(), 4);
    }

    #[test]
    fn reachable_node_relays_until_its_address_expires() {
        let (mut reach, now) = (Reachability::new(&peer()), Instant::now());
        let own = parse_ip("198.51.100.1");
        for address in [1, 1, 2] {
            reach.handle(
                now,
                ReachabilityInput::Reached { address, local_ip: own, evidence: AddressEvidence::OwnAddress },
            );
        }
        assert_eq!(
            outputs(&mut reach),
            vec![
                ReachabilityOutput::Advertise(1),
                ReachabilityOutput::SetRelaying(true),
                ReachabilityOutput::Advertise(2)
            ]
        );
        reach.handle(now, ReachabilityInput::Connected { peer: peer(), is_relay: true });
        reach.handle(now, ReachabilityInput::AddressExpired { local_ip: parse_ip("172.17.0.1") });
        assert_eq!(outputs(&mut reach), vec![], "no reservation is needed");
        reach.handle(now, ReachabilityInput::AddressExpired { local_ip: own });
        let over = outputs(&mut reach);
        assert_eq!(
            over[..3],
            [ReachabilityOutput::Withdraw(1), ReachabilityOutput::Withdraw(2), ReachabilityOutput::SetRelaying(false)]
        );
        assert!(matches!(over[3..], [ReachabilityOutput::Reserve { .. }]), "a reservation is needed: {over:?}");
    }

    #[test]
    fn new_public_address_replaces_the_oldest() {
        let (mut reach, now, local_ip) = (Reachability::new(&peer()), Instant::now(), parse_ip("192.168.1.2"));
        for address in 0..=MAX_EXTERNAL_ADDRESSES as u8 {
            outputs(&mut reach);
            reach.handle(now, ReachabilityInput::Reached { address, local_ip, evidence: AddressEvidence::Member });
        }
        assert_eq!(outputs(&mut reach), [ReachabilityOutput::Withdraw(0), ReachabilityOutput::Advertise(8)]);
    }

    #[test]
    fn nat_address_in_an_open_network_needs_reports_from_two_hosts() {
        let (mut reach, now) = (Reachability::new(&peer()), Instant::now());
        let (inner, one, other) = (parse_ip("192.168.1.2"), parse_ip("198.51.100.1"), parse_ip("203.0.113.9"));
        let mut report = |address, remote_ip| {
            reach.handle(
                now,
                ReachabilityInput::Reached { address, local_ip: inner, evidence: AddressEvidence::Stranger(remote_ip) },
            );
            outputs(&mut reach)
        };
        assert_eq!(report(1, one), vec![]);
        assert_eq!(report(1, one), vec![]);
        // A flood of reports evicts only unconfirmed addresses.
        (2..100).for_each(|address| assert_eq!(report(address, one), vec![]));
        assert_eq!(report(1, one), vec![]);
        assert_eq!(report(1, other), vec![ReachabilityOutput::Advertise(1), ReachabilityOutput::SetRelaying(true)]);
        (2..100).for_each(|address| assert_eq!(report(address, one), vec![]));
        assert_eq!(report(1, one), vec![], "it is known");
        reach.handle(now, ReachabilityInput::Connected { peer: peer(), is_relay: true });
        assert_eq!(outputs(&mut reach).len(), 1, "a NAT mapping may close");
    }

    #[test]
    fn mapped_address_is_advertised_at_once_and_enables_relaying_when_reached() {
        let (mut reach, now) = (Reachability::new(&peer()), Instant::now());
        let (to, remote_ip) = (parse_ip("192.168.1.2"), parse_ip("203.0.113.9"));
        let mut handle = |input| {
            reach.handle(now, input);
            outputs(&mut reach)
        };
        assert_eq!(
            handle(ReachabilityInput::PortsMapped { addresses: vec![1, 2], local_ip: to }),
            vec![ReachabilityOutput::Advertise(1), ReachabilityOutput::Advertise(2)]
        );
        assert_eq!(handle(ReachabilityInput::PortsMapped { addresses: vec![1, 2], local_ip: to }), vec![]);
        // A flood of reports does not evict mapped addresses.
        (10..100).for_each(|address| {
            assert_eq!(
                handle(ReachabilityInput::Reached {
                    address,
                    local_ip: to,
                    evidence: AddressEvidence::Stranger(remote_ip)
                }),
                vec![]
            );
        });
        assert_eq!(
            handle(ReachabilityInput::Reached {
                address: 1,
                local_ip: to,
                evidence: AddressEvidence::Stranger(remote_ip)
            }),
            vec![ReachabilityOutput::SetRelaying(true)]
        );
        let closed = vec![ReachabilityOutput::Withdraw(1), ReachabilityOutput::SetRelaying(false)];
        assert_eq!(handle(ReachabilityInput::PortsMapped { addresses: vec![2], local_ip: to }), closed);
        assert_eq!(handle(ReachabilityInput::AddressExpired { local_ip: to }), vec![ReachabilityOutput::Withdraw(2)]);
        assert_eq!(
            handle(ReachabilityInput::PortsMapped { addresses: vec![2], local_ip: to }),
            vec![ReachabilityOutput::Advertise(2)],
            "it is back"
        );
    }

    #[test]
    fn global_addresses_are_recognised() {
        for ip in ["198.51.100.1", "8.8.8.8", "100.63.0.1", "100.128.0.1", "2001:db8::1", "::ffff:8.8.8.8"] {
            assert!(is_global(&parse_ip(ip)), "{ip}");
        }
        let others = ["10.0.0.1", "192.168.1.1", "172.16.0.1", "100.64.0.1", "127.0.0.1", "169.254.0.1", "fd00::1"];
        for ip in others.into_iter().chain(["fe80::1", "::1", "0.0.0.0", "::", "255.255.255.255", "::ffff:10.0.0.1"]) {
            assert!(!is_global(&parse_ip(ip)), "{ip}");
        }
    }
}
