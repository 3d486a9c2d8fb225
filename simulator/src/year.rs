//! Simulates a year of an office network with 40 machines. A tenth of them are offline at any time, each is replaced
//! once, and ten short-lived containers a day each publish a build.
//!
//! Each machine has a real repair loop and a real [`MemberList`]. Status reports and membership notes spread once a day
//! among the running machines, and a build is removed after a month. `tests/tests/services/office.rs` runs a smaller
//! version with complete nodes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use libp2p_identity::Keypair;
use p2p_protocol::{
    Label, PeerId,
    admission::{Membership, RecoveryCode},
    member_list::{Departure, MemberList, MembershipNote, PeerReportSummary, SignedMembershipNote},
    replication::{RepairConfig, RepairInput},
    rng::SeededRng,
    site::Location,
};

use crate::{
    catalogue::PublicationKey,
    homes::home_settings,
    node::{Node, NodeId},
    trace::TraceEvent,
    world::World,
};

const DAY: Duration = Duration::from_hours(24);
const MACHINES: usize = 40;
const CONTAINERS_A_DAY: usize = 10;
const DAYS_PER_REPLACEMENT: u32 = 9;
/// Interval in days at which one machine goes offline and another returns. Each machine thus stays offline for longer
/// than garbage collection waits for an offline peer.
const DAYS_PER_SWITCH: u32 = 3;
const BUILD_DAYS: usize = 30;
const CONTAINER: PeerReportSummary = PeerReportSummary {
    stores: false,
    has_duties: true,
    has_backups: false,
    trash_seconds: 0,
    sleeps: false,
    location: Location::UNKNOWN,
};
const SERVER: PeerReportSummary = PeerReportSummary { stores: true, has_duties: false, ..CONTAINER };

/// Sizes of the data structures at the end of one day. Each count is the maximum over all running machines.
#[derive(Clone, Copy, Default, Debug)]
pub struct OfficeSizes {
    /// Number of machines on the member list.
    pub entries: usize,
    /// Number of membership notes on the member list.
    pub notes: usize,
    /// Number of peers that the repair loop tracks.
    pub tracked: usize,
    /// Number of rows in the reference table.
    pub rows: usize,
    /// Bytes on the disks of all machines together.
    pub bytes: u64,
}

struct OfficeMachine {
    key: Keypair,
    member_list: MemberList,
}

struct SimulatedOffice {
    world: World,
    rng: SeededRng,
    code: RecoveryCode,
    machines: BTreeMap<NodeId, OfficeMachine>,
    off: VecDeque<NodeId>,
    builds: VecDeque<(PeerId, PublicationKey)>,
}

/// Runs the year, and returns the sizes at the end of each day.
///
/// # Errors
/// Fails if a chunk is lost, or if the machines that a member list shows as absent are not exactly those that are
/// offline.
pub fn run(seed: u64) -> Result<Vec<OfficeSizes>, String> {
    // At the usual interval, audits would take nearly all of the run's time.
    let settings = RepairConfig { grace: DAY, audit_interval: DAY, ..home_settings() };
    let mut office = SimulatedOffice {
        world: World::new(seed, settings),
        rng: SeededRng::new(!seed),
        code: RecoveryCode::new([1; 16]),
        machines: BTreeMap::new(),
        off: VecDeque::new(),
        builds: VecDeque::new(),
    };
    office.world.protect_last_copy = false;
    for _ in 0..MACHINES {
        office.join();
    }
    office.pass(DAY / 24);
    office.world.apply(TraceEvent::Add(0, 200, 3, Duration::ZERO));
    office.spread();
    (0..365).map(|day| office.live(day).map_err(|fault| format!("day {day}: {fault}"))).collect()
}

impl SimulatedOffice {
    fn live(&mut self, day: u32) -> Result<OfficeSizes, String> {
        while self.off.len() < MACHINES / 10 + usize::from(day.is_multiple_of(DAYS_PER_SWITCH)) {
            self.pass(DAY / 24);
            let next = self.any_running();
            self.world.stop(next);
            self.off.push_back(next);
        }
        if self.off.len() > MACHINES / 10
            && let Some(longest) = self.off.pop_front()
        {
            self.world.start(longest);
        }
        self.pass(DAY / 24);
        let oldest = (day / DAYS_PER_REPLACEMENT) as NodeId;
        if day.is_multiple_of(DAYS_PER_REPLACEMENT) && oldest < MACHINES {
            self.replace(oldest);
        }
        for _ in 0..CONTAINERS_A_DAY {
            self.run_container();
        }
        self.world.run(DAY * (day + 1));
        self.spread();
        self.check()
    }

    fn pass(&mut self, time: Duration) {
        self.world.run(self.world.now() + time);
    }

    fn running(&self) -> Vec<NodeId> {
        self.machines.keys().copied().filter(|id| self.world.nodes[*id].is_up()).collect()
    }

    fn any_running(&mut self) -> NodeId {
        let running = self.running();
        running[self.rng.below(running.len())]
    }

    fn member_list(&mut self, id: NodeId) -> &mut MemberList {
        &mut self.machines.get_mut(&id).expect("only machines that have left are removed").member_list
    }

    fn new_key(&mut self) -> Keypair {
        Keypair::ed25519_from_bytes(self.rng.bytes()).expect("any 32 bytes are a key")
    }

    fn join(&mut self) {
        let key = self.new_key();
        let peer = key.public().to_peer_id();
        let id = self.world.add_node(Node { peer, key: (&peer).into(), ..Node::new(&mut self.rng) }, None);
        self.machines.insert(id, OfficeMachine { key, member_list: MemberList::new(true) });
    }

    /// Creates a signed departure note for the machine with `key`, and gives it to one running machine.
    fn tell(&mut self, key: &Keypair, departure: Departure) {
        let network = Membership::private(&self.code.first_secret()).id().to_owned();
        let time = self.world.now().as_secs();
        let note = MembershipNote {
            machine: key.public().to_peer_id(),
            time,
            joined: time,
            departure,
            label: Label::default(),
        };
        let signed = note.sign(key, &network).or_else(|| note.sign_with_code(&self.code, &network));
        let hearer = self.any_running();
        self.member_list(hearer).merge_note(signed.expect("one of the two may sign"));
    }

    /// Replaces machine `id` with a new machine. Every second machine is drained first. The others fail without
    /// warning, and are then declared gone with the recovery code.
    fn replace(&mut self, id: NodeId) {
        self.join();
        let is_drained = id.is_multiple_of(2) && self.world.nodes[id].is_up();
        self.world.set_draining(id, is_drained);
        self.pass(DAY / 24);
        self.world.depart(id);
        self.off.retain(|other| *other != id);
        if let Some(machine) = self.machines.remove(&id) {
            self.tell(&machine.key, if is_drained { Departure::Drained } else { Departure::Forgotten });
        }
    }

    /// Runs a short-lived container that publishes one build. One container in three is killed before it can announce
    /// its end.
    fn run_container(&mut self) {
        let key = self.new_key();
        let peer = key.public().to_peer_id();
        let now = self.world.now().as_secs();
        for id in self.running() {
            self.member_list(id).on_report(now, peer, now, CONTAINER);
        }
        let departure = if self.rng.below(3) == 0 { Departure::WhenSilent } else { Departure::Ended };
        self.tell(&key, departure);
        let through = self.any_running();
        self.builds.push_back((peer, self.world.publications.len() as PublicationKey));
        self.world.apply(TraceEvent::Add(through, 1, 3, Duration::ZERO));
        if self.builds.len() > BUILD_DAYS * CONTAINERS_A_DAY
            && let Some(&(builder, build)) = self.builds.front()
            && self.member_list(through).is_gone(now, &builder)
        {
            self.builds.pop_front();
            self.world.publications[build as usize].publisher = through;
            self.world.withdraw(build);
        }
        self.pass(Duration::from_mins(1));
    }

    /// Makes the running machines exchange all their status reports and membership notes, including outdated ones.
    fn spread(&mut self) {
        let now = self.world.now().as_secs();
        let running = self.running();
        let connected = BTreeSet::from_iter(running.iter().map(|id| self.world.nodes[*id].peer));
        let builders = BTreeSet::from_iter(self.builds.iter().map(|(builder, _)| *builder));
        let mut notes = BTreeMap::<_, SignedMembershipNote>::new();
        let mut seen = BTreeMap::from_iter(connected.iter().map(|peer| (*peer, now)));
        for member_list in running.iter().map(|id| &self.machines[id].member_list) {
            notes.extend(member_list.notes().map(|note| (note.id(), note.clone())));
            for (peer, entry) in member_list.entries() {
                let latest = seen.entry(*peer).or_default();
                *latest = entry.last_seen.max(*latest);
            }
        }
        for (id, OfficeMachine { member_list, .. }) in self.machines.iter_mut().filter(|(id, _)| running.contains(id)) {
            for note in notes.values() {
                member_list.merge_note(note.clone());
            }
            member_list.on_connections(now, &connected);
            for (peer, time) in &seen {
                member_list.on_report(
                    now,
                    *peer,
                    *time,
                    if self.world.by_peer.contains_key(peer) { SERVER } else { CONTAINER },
                );
            }
            member_list.expire(now);
            for spent in member_list.spent_notes(now, |peer| builders.contains(peer)) {
                member_list.remove_note(&spent);
            }
            for peer in member_list.retired() {
                self.world.send(*id, RepairInput::Retired(peer));
            }
        }
    }

    fn check(&mut self) -> Result<OfficeSizes, String> {
        if let Some(violation) = self.world.model.violation.take() {
            return Err(violation);
        }
        let model = &self.world.model;
        if self.world.stats.lost > 0 || model.live().any(|(key, _)| model.copies(key) < 3) {
            return Err("a chunk is lost, or lacks a copy".to_owned());
        }
        let off = BTreeSet::from_iter(self.off.iter().map(|id| self.world.nodes[*id].peer));
        let mut sizes =
            OfficeSizes { bytes: self.world.nodes.iter().map(|node| node.disk.used).sum(), ..OfficeSizes::default() };
        for id in self.running() {
            let member_list = &self.machines[&id].member_list;
            let missed =
                member_list.entries().filter(|(peer, entry)| member_list.is_watched(peer) && !entry.is_connected);
            if !missed.map(|(peer, _)| peer).eq(&off) {
                return Err(format!("machine {id} misses others than those that are off"));
            }
            sizes.entries = sizes.entries.max(member_list.entries().count());
            sizes.notes = sizes.notes.max(member_list.notes().count());
            sizes.tracked = sizes.tracked.max(self.world.view(id).map_or(0, |view| view.tracked()));
            sizes.rows = sizes.rows.max(self.world.nodes[id].disk.rows.len());
        }
        Ok(sizes)
    }
}
