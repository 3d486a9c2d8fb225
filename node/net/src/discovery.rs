//! Drives peer discovery: connects the state machine in [`p2p_protocol::discovery`] to the libp2p swarm.
//!
//! The state machine learns of peers from bootstrap addresses, earlier runs, mDNS and Kademlia lookups, and decides
//! which to dial. This module passes it only dialable addresses, and performs the dials and lookups that it requests.

use std::{collections::HashMap, time::Instant};

use libp2p::{
    Multiaddr, PeerId, Swarm,
    swarm::{
        ConnectionId, DialError,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use p2p_node_util::runner::Runner;
use p2p_protocol::{
    discovery::{AttemptId, DialFailure, Discovery, DiscoveryConfig, DiscoveryInput, DiscoveryOutput, PeerSource},
    rng::SeededRng,
};

use super::{NetConfig, NetTuning, address, behaviour::Behaviour, dht::Dht, pending_dials};

/// The discovery state machine and its dials in flight.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(super) struct DiscoveryDriver {
    #[deref]
    #[deref_mut]
    runner: Runner<Discovery<Multiaddr>>,
    /// The state machine's attempt id for each dial in flight. Bounded by its `MAX_ATTEMPTS`.
    attempts: HashMap<ConnectionId, AttemptId>,
}

impl DiscoveryDriver {
    /// Creates the state machine with the bootstrap addresses and the peers remembered from earlier runs.
    pub fn new(local: PeerId, config: &NetConfig, tuning: &NetTuning, rng: SeededRng, now: Instant) -> Self {
        let bootstrap = config.bootstrap.iter().map(address::split_peer).collect();
        let clean = |(peer, addresses): &(PeerId, Vec<Multiaddr>)| (*peer, address::usable(addresses.clone(), true));
        let known = config.known.iter().map(clean).collect();
        let settings = DiscoveryConfig {
            full_mesh: tuning.full_mesh,
            mdns_wait: config.mdns.then_some(tuning.mdns_wait),
            first_round: tuning.first_round,
            redial_min: tuning.redial_min,
            redial_max: tuning.redial_max,
        };
        let machine = Discovery::new(local, bootstrap, known, settings, rng, now);
        Self { runner: Runner::new(machine), attempts: HashMap::new() }
    }

    /// Records a discovered peer and its usable addresses.
    pub fn learn(&mut self, peer: PeerId, addresses: Vec<Multiaddr>, source: PeerSource) {
        self.handle(DiscoveryInput::Discovered { peer, addresses: address::usable(addresses, true), source });
    }

    /// Replaces the list of storing peers that are redialled however long they stay offline. Only their dialable
    /// addresses are kept.
    pub fn keep_dialling(&mut self, members: Vec<(PeerId, Vec<Multiaddr>)>) {
        let usable = members.into_iter().map(|(peer, addresses)| (peer, address::usable(addresses, true)));
        self.handle(DiscoveryInput::StoringMembers(usable.collect()));
    }

    /// Handles a new connection, and reports it to the state machine if discovery dialled it.
    pub fn on_established(&mut self, id: ConnectionId, peer: PeerId) {
        if let Some(attempt) = self.attempts.remove(&id) {
            self.handle(DiscoveryInput::Established { attempt, peer });
        }
    }

    /// Handles a failed dial, whichever component started it. Addresses at which a different peer answered are always
    /// reported to the state machine, and the failure itself only if discovery started the dial.
    pub fn on_failed(&mut self, id: ConnectionId, peer: Option<PeerId>, error: &DialError) {
        for (peer, address) in
            peer.into_iter().flat_map(|peer| pending_dials::wrong_addresses(error).map(move |address| (peer, address)))
        {
            if self.machine().bootstraps(&peer).any(|bootstrap| *bootstrap == address) {
                tracing::warn!(%address, %peer, "a different machine answers at this bootstrap address");
            }
            self.handle(DiscoveryInput::WrongAddress { peer, address });
        }
        if let Some(attempt) = self.attempts.remove(&id) {
            let reason = match error {
                DialError::LocalPeerId { .. } => DialFailure::OwnAddress,
                error if pending_dials::exchanged_rotations(error) => DialFailure::Busy,
                error if pending_dials::foreign_reason(error).is_some() => DialFailure::Foreign,
                _ => DialFailure::Unreachable,
            };
            self.handle(DiscoveryInput::Failed { attempt, reason });
        }
    }

    /// Handles a peer that belongs to another network.
    pub fn on_foreign(&mut self, peer: PeerId) {
        for address in self.machine().bootstraps(&peer) {
            tracing::warn!(%address, "the machine at this bootstrap address belongs to another network");
        }
        self.handle(DiscoveryInput::Foreign { peer });
    }

    /// Performs the dials, Kademlia lookups and routing table removals that the state machine has requested.
    pub fn execute_outputs(&mut self, swarm: &mut Swarm<Behaviour>, dht: &mut Dht) {
        while let Some(output) = self.runner.poll_output() {
            match output {
                DiscoveryOutput::DialPeer { attempt, peer, addresses } => {
                    let options = DialOpts::peer_id(peer)
                        .condition(PeerCondition::DisconnectedAndNotDialing)
                        .addresses(addresses)
                        .allocate_new_port();
                    self.dial(swarm, attempt, options.build());
                }
                DiscoveryOutput::DialBootstrap { attempt, address } => {
                    self.dial(swarm, attempt, DialOpts::unknown_peer_id().address(address).allocate_new_port().build());
                }
                DiscoveryOutput::RemoveRoute { peer } => drop(swarm.behaviour_mut().kad.remove_peer(&peer)),
                // The query's result is not needed, because Kademlia itself dials the peers that it finds.
                DiscoveryOutput::FindPeer { peer } => drop(swarm.behaviour_mut().kad.get_closest_peers(peer)),
                DiscoveryOutput::Lookup { targets } => {
                    for target in targets {
                        dht.discover(&mut swarm.behaviour_mut().kad, target);
                    }
                }
            }
        }
    }

    fn dial(&mut self, swarm: &mut Swarm<Behaviour>, attempt: AttemptId, options: DialOpts) {
        let (id, peer) = (options.connection_id(), options.get_peer_id());
        let dialled = swarm.dial(options);
        tracing::debug!(?peer, %id, started = dialled.is_ok(), "dialling");
        match dialled {
            Ok(()) => drop(self.attempts.insert(id, attempt)),
            Err(error) => {
                let busy = matches!(error, DialError::DialPeerConditionFalse(_));
                let reason = if busy { DialFailure::Busy } else { DialFailure::NotStarted };
                self.handle(DiscoveryInput::Failed { attempt, reason });
            }
        }
    }
}
