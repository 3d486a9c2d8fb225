//! Simulates a year of daily address changes. Machines that were off for days must find all others again.

use super::{tests::CONFIG, *};
use crate::addresses::{AddressKind, AddressScope, IDENTIFY_BUDGET, ROUTING_BUDGET, choose};

const MACHINES: usize = 8;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A simulated address: the index of a machine and the day on which it got the address. The first machine's address
/// never changes.
type DailyAddress = (usize, u64);

fn within_budget(
    addresses: impl IntoIterator<Item = DailyAddress>,
    budget: crate::addresses::AddressBudget,
) -> Vec<DailyAddress> {
    let kind = AddressKind { scope: AddressScope::Global, ipv6: true, quic: false, bytes: 20 };
    choose(addresses.into_iter().map(|address| (address, kind)), budget)
}

struct AddressChurnModel {
    now: Instant,
    day: u64,
    ids: Vec<PeerId>,
    /// Each machine's discovery state; `None` while it is off.
    machines: Vec<Option<Discovery<DailyAddress>>>,
    connected: BTreeSet<(usize, usize)>,
    /// The addresses that each machine has for the others, in its routing table and on disk.
    tables: Vec<BTreeMap<usize, Vec<DailyAddress>>>,
}

impl AddressChurnModel {
    fn index_of(&self, peer: &PeerId) -> usize {
        self.ids.iter().position(|id| id == peer).expect("a machine")
    }

    /// Returns today's and yesterday's address, because the OS keeps an old IPv6 address for a while.
    fn addresses_of(&self, machine: usize) -> Vec<DailyAddress> {
        if machine == 0 { vec![(0, 0)] } else { vec![(machine, self.day), (machine, self.day.saturating_sub(1))] }
    }

    fn start(&mut self, machine: usize) {
        let known =
            self.tables[machine].iter().map(|(other, addresses)| (self.ids[*other], addresses.clone())).collect();
        let rng = SeededRng::new(self.day);
        let id = self.ids[machine];
        self.machines[machine] = Some(Discovery::new(id, vec![((0, 0), None)], known, CONFIG, rng, self.now));
    }

    fn stop(&mut self, machine: usize) {
        self.machines[machine] = None;
        for other in 0..MACHINES {
            if self.connected.remove(&(machine, other)) | self.connected.remove(&(other, machine)) {
                self.send_input(other, DiscoveryInput::Lost { peer: self.ids[machine] });
            }
        }
    }

    fn send_input(&mut self, machine: usize, input: DiscoveryInput<DailyAddress>) {
        let now = self.now;
        self.machines[machine].iter_mut().for_each(|machine| machine.handle(now, input.clone()));
    }

    /// Announces the current addresses of `machine` to its connected peers.
    fn announce(&mut self, machine: usize) {
        let addresses = within_budget(self.addresses_of(machine), IDENTIFY_BUDGET);
        for other in 0..MACHINES {
            if self.connected.contains(&(machine, other)) {
                self.tables[other].insert(machine, within_budget(addresses.clone(), ROUTING_BUDGET));
                self.send_input(
                    other,
                    DiscoveryInput::Announced { peer: self.ids[machine], addresses: addresses.clone() },
                );
            }
        }
    }

    fn connect(&mut self, one: usize, other: usize) {
        for (machine, peer) in [(one, other), (other, one)] {
            let addresses = self.addresses_of(peer);
            self.connected.insert((machine, peer));
            self.tables[machine].insert(peer, within_budget(addresses.clone(), ROUTING_BUDGET));
            self.send_input(
                machine,
                DiscoveryInput::Connected { peer: self.ids[peer], addresses, source: PeerSource::Incoming },
            );
        }
    }

    /// Handles all outputs and timeouts up to `until`.
    fn run(&mut self, until: Instant) {
        loop {
            for machine in 0..MACHINES {
                while let Some(output) = self.machines[machine].as_mut().and_then(StateMachine::poll_output) {
                    self.handle_output(machine, output);
                }
            }
            let due = self.machines.iter().flatten().filter_map(|machine| Some(machine.poll_timeout()?.0)).min();
            let Some(due) = due.filter(|due| *due <= until) else { break };
            self.now = self.now.max(due);
            let now = self.now;
            self.machines.iter_mut().flatten().for_each(|machine| machine.handle_timeout(now));
        }
        self.now = until;
    }

    fn handle_output(&mut self, machine: usize, output: DiscoveryOutput<DailyAddress>) {
        match output {
            DiscoveryOutput::DialPeer { attempt, peer, addresses } => {
                let other = self.index_of(&peer);
                if self.machines[other].is_some() && self.addresses_of(other).iter().any(|own| addresses.contains(own))
                {
                    self.send_input(machine, DiscoveryInput::Established { attempt, peer });
                    self.connect(machine, other);
                } else {
                    self.send_input(machine, DiscoveryInput::Failed { attempt, reason: DialFailure::Unreachable });
                }
            }
            DiscoveryOutput::Lookup { targets } => {
                let asked: Vec<_> = (0..MACHINES).filter(|other| self.connected.contains(&(machine, *other))).collect();
                let reported: Vec<_> = asked.iter().flat_map(|other| self.tables[*other].clone()).collect();
                for (other, addresses) in reported {
                    assert!(addresses.len() <= ROUTING_BUDGET.addresses);
                    self.send_input(
                        machine,
                        DiscoveryInput::Discovered { peer: self.ids[other], addresses, source: PeerSource::Kademlia },
                    );
                }
                targets.iter().for_each(|_| self.send_input(machine, DiscoveryInput::LookupDone));
            }
            DiscoveryOutput::DialBootstrap { attempt, .. } if machine == 0 => {
                self.send_input(machine, DiscoveryInput::Failed { attempt, reason: DialFailure::OwnAddress });
            }
            DiscoveryOutput::DialBootstrap { attempt, .. } => {
                self.send_input(machine, DiscoveryInput::Established { attempt, peer: self.ids[0] });
                self.connect(machine, 0);
            }
            DiscoveryOutput::RemoveRoute { .. } | DiscoveryOutput::FindPeer { .. } => {}
        }
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn all_peers_connect_after_a_year_of_address_changes() {
    let ids = (0..MACHINES).map(|_| PeerId::random()).collect();
    let (machines, tables) = ((0..MACHINES).map(|_| None).collect(), vec![BTreeMap::new(); MACHINES]);
    let mut network =
        AddressChurnModel { now: Instant::now(), day: 0, ids, machines, connected: BTreeSet::new(), tables };
    let mut rng = SeededRng::new(7);
    // The last machine joins only at the end of the year. All machines bootstrap from the first.
    for machine in 0..MACHINES - 1 {
        network.start(machine);
    }
    for day in 1..=365 {
        network.day = day;
        for machine in 1..MACHINES - 1 {
            match network.machines[machine] {
                Some(_) if rng.below(10) == 0 => network.stop(machine),
                None if rng.below(3) == 0 => network.start(machine),
                _ => network.announce(machine),
            }
        }
        network.run(network.now + DAY);
        let on: Vec<_> = (0..MACHINES).filter(|machine| network.machines[*machine].is_some()).collect();
        for (one, other) in on.iter().flat_map(|one| on.iter().map(move |other| (*one, *other))) {
            assert!(one == other || network.connected.contains(&(one, other)), "day {day}: {one} lacks {other}");
        }
    }
    (1..MACHINES - 1)
        .filter(|machine| network.machines[*machine].is_none())
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|machine| network.start(machine));
    network.start(MACHINES - 1);
    network.run(network.now + Duration::from_secs(60));
    for other in 0..MACHINES - 1 {
        assert!(network.connected.contains(&(MACHINES - 1, other)), "the newcomer lacks {other}");
        let known = network.machines[MACHINES - 1].as_ref().expect("it runs").addresses(&network.ids[other]);
        assert!(
            known.len() <= IDENTIFY_BUDGET.addresses && known.contains(&network.addresses_of(other)[0]),
            "{known:?}"
        );
    }
}
