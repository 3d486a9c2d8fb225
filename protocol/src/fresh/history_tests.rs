//! A randomised model of the quorum rules: every message is delayed independently while nodes join, lose their disks,
//! drain, return and are partitioned. A fresh read must never miss an earlier committed write.
//!
//! `tests/tests/services/fresh_history.rs` does the same with the real services, more slowly and with far fewer
//! interleavings.

use libp2p_identity::{Keypair, PeerId};

use super::{LogOrigin, QuorumMembers, QuorumStatus, ReadQuorum, WriteQuorum, write_quorum};
use crate::{rng::SeededRng, wire::fresh_read::FreshResponse};

const NOW: u64 = 1_800_000_000;
/// Maximum nodes per run: enough for every write quorum size, plus further joins.
const MAX_NODES: usize = 7;
const STEPS: usize = 300;

/// The highest version that one node has of each node's name.
type SeenVersions = Vec<u32>;

struct QuorumModelNode {
    members: QuorumMembers,
    versions: SeenVersions,
    /// Incremented each time the node loses its disk.
    incarnation: u32,
    /// The node's partition. Only nodes in the same partition can communicate.
    partition: usize,
    /// For each node, how many of its membership notes this node has received. The notes alternate between leaving and
    /// returning, so an odd count means that the node has left.
    notes: SeenVersions,
}

/// A response in flight.
struct QuorumModelResponse {
    peer: usize,
    incarnation: u32,
    response: FreshResponse,
    versions: SeenVersions,
    notes: SeenVersions,
}

enum QuorumModelTask {
    /// An introduction whose member exchange is done and whose catalogue sync is pending.
    Introduction(QuorumModelResponse),
    Drain(WriteQuorum),
    Write {
        version: u32,
        quorum: WriteQuorum,
        answers: Vec<QuorumModelResponse>,
    },
    Read {
        publisher: Option<usize>,
        before: SeenVersions,
        quorum: Box<ReadQuorum>,
        waiting: Vec<usize>,
        answers: Vec<QuorumModelResponse>,
    },
}

struct QuorumModel {
    rng: SeededRng,
    /// Maximum nodes in this run. A bug that shows with three nodes may never show with seven.
    max_nodes: usize,
    /// Maximum concurrent writes, reads and introductions. More tasks mean longer message delays.
    max_tasks: usize,
    /// Mean number of `begin` steps between partition changes.
    repartition_period: usize,
    peers: Vec<PeerId>,
    nodes: Vec<QuorumModelNode>,
    /// Running tasks, each with its node's index and incarnation.
    tasks: Vec<(usize, u32, QuorumModelTask)>,
    committed: SeenVersions,
    log: Vec<String>,
    fresh_reads: usize,
    writes: usize,
    drains: usize,
}

fn merge(into: &mut SeenVersions, from: &SeenVersions) {
    into.iter_mut().zip(from).for_each(|(one, other)| *one = (*one).max(*other));
}

impl QuorumModel {
    fn new(seed: u64) -> Self {
        let id =
            |seed: u8| Keypair::ed25519_from_bytes([seed + 1; 32]).expect("32 bytes are a key").public().to_peer_id();
        let peers = (0..MAX_NODES as u8).map(id).collect();
        let mut rng = SeededRng::new(seed);
        let (max_nodes, max_tasks, repartition_period) =
            (2 + rng.below(MAX_NODES - 1), 2 + rng.below(7), 10 + rng.below(50));
        let mut run = Self {
            rng,
            max_nodes,
            max_tasks,
            repartition_period,
            peers,
            nodes: Vec::new(),
            tasks: Vec::new(),
            committed: vec![0; MAX_NODES],
            log: Vec::new(),
            fresh_reads: 0,
            writes: 0,
            drains: 0,
        };
        run.join();
        run
    }

    fn index_of(&self, peer: &PeerId) -> usize {
        self.peers.iter().position(|other| other == peer).expect("there are no others")
    }

    fn members(&self, number: usize, begun: LogOrigin, stores: bool) -> QuorumMembers {
        let mut members = QuorumMembers::new(self.peers[number], stores, begun, []);
        members.mark_if_complete(NOW);
        members
    }

    fn join(&mut self) {
        let number = self.nodes.len();
        let begun = if number == 0 { LogOrigin::Founding } else { LogOrigin::Joining };
        let stores = number == 0 || self.rng.below(8) > 0;
        let partition = if number == 0 { 0 } else { self.nodes[self.rng.below(number)].partition };
        let node = QuorumModelNode {
            members: self.members(number, begun, stores),
            versions: vec![0; MAX_NODES],
            incarnation: 0,
            partition,
            notes: vec![0; MAX_NODES],
        };
        self.nodes.push(node);
        self.log.push(format!("{number} joins, stores: {stores}"));
    }

    fn are_connected(&self, a: usize, b: usize) -> bool {
        a != b && self.nodes[a].partition == self.nodes[b].partition
    }

    /// Returns the nodes that a node can reach.
    fn reachable_from(&self, number: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| self.are_connected(number, *other)).collect()
    }

    /// Delivers a request to `peer` and returns its response.
    fn query(&mut self, from: usize, peer: usize) -> QuorumModelResponse {
        let (stores, reported) = (self.nodes[from].members.stores(), self.nodes[from].members.report(NOW, |_| true));
        let (id, node) = (self.peers[from], &mut self.nodes[peer]);
        node.members.merge(NOW, &reported);
        node.members.record_statement(NOW, id, stores, false);
        self.take_notes(peer, &self.nodes[from].notes.clone(), &reported);
        let node = &self.nodes[peer];
        let members = &node.members;
        let reported = FreshResponse {
            complete: members.is_complete() && !(stores && members.retired().contains(&id)),
            has_own_history: members.has_own_publications(),
            stores: members.stores(),
            members: members.report(NOW, |_| true),
            ..FreshResponse::default()
        };
        self.log.push(format!(
            "{peer} answers {from}, complete: {}, counts {}",
            reported.complete,
            reported.members.len()
        ));
        QuorumModelResponse {
            peer,
            incarnation: node.incarnation,
            response: reported,
            versions: node.versions.clone(),
            notes: node.notes.clone(),
        }
    }

    /// Applies the membership notes received from a peer, along with the members that the peer has `reported`.
    fn take_notes(&mut self, number: usize, notes: &SeenVersions, reported: &[super::ReportedMember]) {
        let node = &mut self.nodes[number];
        merge(&mut node.notes, notes);
        let retired = (0..MAX_NODES).filter(|other| node.notes[*other] % 2 == 1);
        node.members.retire(retired.map(|other| self.peers[other]).collect());
        node.members.merge(NOW, reported);
        node.members.mark_if_complete(NOW);
    }

    /// Begins a drain, or lets a drained node return.
    fn drain_or_return(&mut self, number: usize) {
        let is_draining =
            self.tasks.iter().any(|(of, _, task)| *of == number && matches!(task, QuorumModelTask::Drain(_)));
        let node = &mut self.nodes[number];
        if node.notes[number] % 2 == 1 {
            node.notes[number] += 1;
            node.members.rejoin(true);
            // An introduction that began before the return does not count.
            self.tasks.retain(|(of, _, task)| *of != number || !matches!(task, QuorumModelTask::Introduction(_)));
            self.log.push(format!("{number} returns"));
        } else if node.members.stores() && node.members.is_complete() && !is_draining {
            node.members.set_leaving(true);
            self.tasks.push((number, node.incarnation, QuorumModelTask::Drain(WriteQuorum::default())));
            self.log.push(format!("{number} drains"));
        }
    }

    /// Advances a drain by sending the catalogue to one more peer. The node may then leave or abandon the drain.
    fn continue_drain(&mut self, number: usize, mut quorum: WriteQuorum) {
        let peer = self.rng.below(self.nodes.len());
        if self.are_connected(number, peer) {
            let own = self.nodes[number].versions.clone();
            merge(&mut self.nodes[peer].versions, &own);
            let answer = self.query(number, peer);
            self.receive(number, &answer);
            quorum.on_ack(self.peers[peer], answer.response.complete);
        }
        let node = &mut self.nodes[number];
        if quorum.missing_to_leave(&node.members) == 0 {
            node.members.leave();
            node.notes[number] += 1;
            self.drains += 1;
            self.log.push(format!("{number} has left"));
        } else if self.rng.below(12) > 0 {
            self.tasks.push((number, node.incarnation, QuorumModelTask::Drain(quorum)));
        } else {
            node.members.set_leaving(false);
        }
    }

    /// Merges the members in a peer's response.
    fn receive(&mut self, number: usize, answer: &QuorumModelResponse) {
        let (peer, members) = (self.peers[answer.peer], &mut self.nodes[number].members);
        members.merge(NOW, &answer.response.members);
        members.record_statement(NOW, peer, answer.response.stores, answer.response.complete);
        self.take_notes(number, &answer.notes, &answer.response.members);
    }

    /// Returns whether losing this node's disk respects the assumptions: fewer than a write quorum are recovering, and
    /// another complete member has every committed write.
    fn may_lose_disk(&self, number: usize) -> bool {
        let others = || self.nodes.iter().enumerate().filter(|(other, _)| *other != number).map(|(_, node)| node);
        let lost = others().filter(|node| node.incarnation > 0 && !node.members.is_complete()).count();
        let storing = self.nodes.iter().filter(|node| node.members.stores()).count();
        let answers = |node: &&QuorumModelNode| node.members.stores() && node.members.is_complete();
        let elsewhere = |(publisher, version)| others().filter(answers).any(|node| node.versions[publisher] >= version);
        lost + 1 < write_quorum(storing) && self.committed.iter().copied().enumerate().all(elsewhere)
    }

    fn begin(&mut self) {
        let count = self.nodes.len();
        let number = self.rng.below(count);
        let incarnation = self.nodes[number].incarnation;
        if self.rng.below(self.repartition_period) == 0 {
            let groups = 1 + self.rng.below(3);
            for node in 0..count {
                self.nodes[node].partition = self.rng.below(groups);
            }
            let groups: Vec<usize> = self.nodes.iter().map(|node| node.partition).collect();
            self.log.push(format!("partitions: {groups:?}"));
            return;
        }
        match self.rng.below(40) {
            0..3 if count < self.max_nodes => self.join(),
            3..5 if self.may_lose_disk(number) => {
                let stores = self.nodes[number].members.stores();
                let members = self.members(number, LogOrigin::Lost, stores);
                let node = &mut self.nodes[number];
                (node.members, node.versions, node.incarnation) = (members, vec![0; MAX_NODES], incarnation + 1);
                self.log.push(format!("{number} loses its disk"));
            }
            5 if self.nodes.iter().all(|node| !node.members.is_founded()) => {
                let members = &mut self.nodes[number].members;
                members.end_founding_delay();
                members.mark_if_complete(NOW);
            }
            _ if self.tasks.len() >= self.max_tasks => {}
            6..12 if self.nodes[number].members.has_own_publications() => {
                let node = &mut self.nodes[number];
                node.versions[number] += 1;
                let (version, settling) = (node.versions[number], WriteQuorum::begin(&node.members));
                self.log.push(format!("{number} writes {version}"));
                self.tasks.push((
                    number,
                    incarnation,
                    QuorumModelTask::Write { version, quorum: settling, answers: Vec::new() },
                ));
            }
            22..24 => self.drain_or_return(number),
            12..22 => {
                let publisher = (self.rng.below(3) > 0).then(|| self.rng.below(count));
                let connected: Vec<PeerId> =
                    self.reachable_from(number).into_iter().map(|peer| self.peers[peer]).collect();
                let id = publisher.map(|publisher| self.peers[publisher]);
                let quorum = Box::new(ReadQuorum::new(id, &self.nodes[number].members, connected));
                let before = self.committed.clone();
                self.log.push(format!("{number} reads {publisher:?}, to see {before:?}"));
                let (waiting, answers) = (Vec::new(), Vec::new());
                self.tasks.push((
                    number,
                    incarnation,
                    QuorumModelTask::Read { publisher, before, quorum, waiting, answers },
                ));
            }
            _ => {
                let reachable = self.reachable_from(number);
                if reachable.is_empty() {
                    return;
                }
                let peer = reachable[self.rng.below(reachable.len())];
                let met = self.nodes[number].members.get(&self.peers[peer]);
                if met.is_none_or(|row| row.introduced != Some(true)) {
                    let answer = self.query(number, peer);
                    self.receive(number, &answer);
                    if answer.response.stores {
                        self.tasks.push((number, incarnation, QuorumModelTask::Introduction(answer)));
                    }
                }
            }
        }
    }

    /// Delivers or drops one message of a random task.
    fn advance(&mut self) -> Result<(), String> {
        let at = self.rng.below(self.tasks.len());
        let (number, incarnation, task) = self.tasks.swap_remove(at);
        if self.nodes[number].incarnation != incarnation {
            return Ok(());
        }
        let reachable = self.reachable_from(number);
        match task {
            QuorumModelTask::Drain(quorum) => self.continue_drain(number, quorum),
            QuorumModelTask::Introduction(answer) => {
                let peer = answer.peer;
                if self.are_connected(number, peer) && self.nodes[peer].incarnation == answer.incarnation {
                    let theirs = self.nodes[peer].versions.clone();
                    merge(&mut self.nodes[number].versions, &theirs);
                    let own = self.nodes[number].versions.clone();
                    merge(&mut self.nodes[peer].versions, &own);
                    let members = &mut self.nodes[number].members;
                    members.record_introduction(self.peers[peer], answer.response.complete);
                    members.mark_if_complete(NOW);
                    self.log.push(format!("{number} compares with {peer}, complete: {}", members.is_complete()));
                }
            }
            QuorumModelTask::Write { version, quorum: mut settling, mut answers } => {
                let late = !answers.is_empty() && self.rng.below(2) == 0;
                if late {
                    let answer = answers.swap_remove(self.rng.below(answers.len()));
                    if self.are_connected(number, answer.peer) {
                        self.receive(number, &answer);
                        settling.on_ack(self.peers[answer.peer], answer.response.complete && answer.response.stores);
                    }
                } else if !reachable.is_empty() {
                    let peer = reachable[self.rng.below(reachable.len())];
                    if self.nodes[peer].members.stores() {
                        self.nodes[peer].versions[number] = self.nodes[peer].versions[number].max(version);
                        let answer = self.query(number, peer);
                        answers.push(answer);
                    }
                }
                if settling.missing(&self.nodes[number].members) == 0 {
                    self.committed[number] = self.committed[number].max(version);
                    self.log.push(format!("{number} committed {version}"));
                    self.writes += 1;
                } else if self.rng.below(12) > 0 {
                    self.tasks.push((
                        number,
                        incarnation,
                        QuorumModelTask::Write { version, quorum: settling, answers },
                    ));
                }
            }
            QuorumModelTask::Read { publisher, before, mut quorum, mut waiting, mut answers } => {
                let asked = quorum.next_queries();
                waiting.extend(asked.iter().map(|peer| self.index_of(peer)));
                match quorum.status(&self.nodes[number].members) {
                    QuorumStatus::Pending => {}
                    QuorumStatus::NoQuorum { .. } => return Ok(()),
                    QuorumStatus::Fresh => {
                        let versions = &self.nodes[number].versions;
                        self.log.push(format!("{number} has read {publisher:?}: {versions:?}"));
                        self.fresh_reads += 1;
                        let missed = (0..MAX_NODES).filter(|of| publisher.is_none_or(|publisher| publisher == *of));
                        let missed: Vec<usize> = missed.filter(|of| versions[*of] < before[*of]).collect();
                        return match missed[..] {
                            [] => Ok(()),
                            _ => {
                                Err(format!("node {number} misses what {missed:?} wrote: {before:?}, not {versions:?}"))
                            }
                        };
                    }
                }
                if !answers.is_empty() && (waiting.is_empty() || self.rng.below(2) == 0) {
                    let answer = answers.swap_remove(self.rng.below(answers.len()));
                    let peer = self.peers[answer.peer];
                    if self.are_connected(number, answer.peer) {
                        merge(&mut self.nodes[number].versions, &answer.versions);
                        self.receive(number, &answer);
                        quorum.on_response(peer, &answer.response);
                    } else {
                        quorum.on_failure(peer);
                    }
                } else if !waiting.is_empty() {
                    let peer = waiting.swap_remove(self.rng.below(waiting.len()));
                    if self.are_connected(number, peer) {
                        let answer = self.query(number, peer);
                        answers.push(answer);
                    } else {
                        quorum.on_failure(self.peers[peer]);
                    }
                }
                self.tasks.push((
                    number,
                    incarnation,
                    QuorumModelTask::Read { publisher, before, quorum, waiting, answers },
                ));
            }
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), String> {
        for _ in 0..STEPS {
            if self.tasks.is_empty() || self.rng.below(3) == 0 {
                self.begin();
            } else {
                self.advance()?;
            }
        }
        Ok(())
    }
}

#[test]
#[ignore = "run by .ci/run"]
fn fresh_read_sees_committed_writes_under_any_delay() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("P2P_TEST_SEED").unwrap_or(1);
    let runs = number("P2P_TEST_RUNS").unwrap_or(if number("P2P_TEST_SEED").is_some() { 1 } else { 3000 });
    let (mut fresh, mut writes) = (0, 0);
    let mut drains = 0;
    for seed in first..first + runs {
        let mut run = QuorumModel::new(seed);
        if let Err(what) = run.run() {
            panic!("seed {seed}: {what}\n  {}", run.log.join("\n  "));
        }
        (fresh, writes) = (fresh + run.fresh_reads, writes + run.writes);
        drains += run.drains;
    }
    assert!(runs < 1000 || drains > 500, "too little coverage: {drains} drains");
    assert!(runs < 1000 || (fresh > 10_000 && writes > 5000), "too little coverage: {fresh} reads, {writes} writes");
}
