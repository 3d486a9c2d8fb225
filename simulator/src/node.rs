//! A simulated node: its disk, and the state machines that run while it is up.
//!
//! A simulated node scans the edited rows of its reference table again, whereas a daemon counts them at once
//! (`RepairInput::Edited`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p_identity::{Keypair, PeerId};
use p2p_protocol::{
    Key,
    replication::{
        KeyRangeSet, LocalTime, PeerFlags, ReferenceRow, RepairConfig, RepairLoop, history::HistoryVersions,
        indexer::ManifestIndexer, peer_rank::PeerRank,
    },
    rng::SeededRng,
    site::Location,
};

use crate::{
    catalogue::{Catalogue, PublicationKey, Version},
    cloned_disks::HeldBack,
    pins::PinTarget,
};

/// Index of a node. Never reused.
pub type NodeId = usize;

/// A row of the reference table, and whether its chunk is stored.
#[derive(Clone, Debug)]
pub struct DiskRow {
    /// The row.
    pub row: ReferenceRow,
    /// Whether the chunk is stored.
    pub held: bool,
}

/// Node state that survives a restart.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The reference table and the stored chunks.
    pub rows: BTreeMap<Key, DiskRow>,
    /// Indexed key ranges of each publication.
    pub covered: BTreeMap<u64, Arc<KeyRangeSet>>,
    /// The epoch and the indexed versions of each history. A history is absent while an update changes its rows.
    pub histories: BTreeMap<u64, (u32, HistoryVersions)>,
    /// The rebuilt histories that still need a sweep for stale references, each with the epoch of its rebuild.
    pub sweeps: BTreeMap<u64, u32>,
    /// The highest epoch that a rebuild of a history has used so far.
    pub last_epoch: u32,
    /// For each of the node's own publications, the last version that had enough acknowledged copies, and the number of
    /// those copies.
    pub baselines: BTreeMap<PublicationKey, (Version, usize)>,
    /// The key ranges that are assigned to the node, for each replication factor.
    pub ranges: BTreeMap<u8, Arc<KeyRangeSet>>,
    /// The publications that the node knows.
    pub catalogue: Catalogue,
    /// The last saved local time.
    pub clock: LocalTime,
    /// Incremented whenever rows or stored chunks change.
    pub changes: u64,
    /// Bytes stored.
    pub used: u64,
    /// Capacity in bytes.
    pub capacity: u64,
    /// Whether the node is draining.
    pub draining: bool,
    /// The node's pins.
    pub pins: BTreeSet<PinTarget>,
    /// The node's own publications that it holds back until its first catalogue sync.
    pub held_back: Vec<HeldBack>,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            covered: BTreeMap::new(),
            histories: BTreeMap::new(),
            sweeps: BTreeMap::new(),
            last_epoch: 0,
            baselines: BTreeMap::new(),
            ranges: BTreeMap::new(),
            catalogue: Catalogue::default(),
            clock: LocalTime(0),
            changes: 0,
            used: 0,
            capacity: u64::MAX,
            draining: false,
            pins: BTreeSet::new(),
            held_back: Vec::new(),
        }
    }
}

impl Disk {
    /// Returns whether a chunk is stored.
    pub fn holds(&self, key: &Key) -> bool {
        self.rows.get(key).is_some_and(|kept| kept.held)
    }
}

/// The inputs of an audit. Its result can be reused while they are unchanged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditCacheKey {
    /// Change counters of both disks.
    pub changes: (u64, u64),
    /// The neighbour's rank by distance, over the whole keyspace, as the auditor sees it.
    pub rank: PeerRank,
}

/// In-memory state of a node that is up.
#[derive(Debug)]
pub struct RunningNode {
    /// The repair loop.
    pub repair: RepairLoop,
    /// The manifest indexer.
    pub indexer: ManifestIndexer,
    /// The rank last reported to the indexer.
    pub rank: Option<PeerRank>,
    /// The highest replication factor of any publication, as last reported to the repair loop.
    pub max_copies: u8,
    /// Deadline of the queued timer event.
    pub timer: Option<Instant>,
    /// The id and root of each pin, as last reported to the indexer.
    pub pins: BTreeMap<PinTarget, (u64, usize)>,
    /// The indexed key ranges of each publication that were loaded from disk but not yet reported to the indexer.
    pub covered: BTreeMap<u64, Arc<KeyRangeSet>>,
    /// Whether discovery has finished, so that the node knows its rank.
    pub discovered: bool,
    /// Whether the node has completed a catalogue sync since it started.
    pub caught_up: bool,
    /// The `full` flag that was last announced to peers.
    pub full: bool,
    /// The `indexes_all` flag that was last announced to peers. It says that the node can hold a replica for any key,
    /// however distant.
    pub indexes_all: bool,
    /// For each neighbour, the last audit that found no difference: its inputs and the compared keys.
    pub audit_cache: BTreeMap<NodeId, (AuditCacheKey, Vec<Key>)>,
}

/// The kind of machine that a node simulates.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NodeTraits {
    /// Whether the node was started with `--archive`, and so stores every chunk.
    pub is_archive: bool,
    /// Whether the node's status report says that it is a laptop that sleeps.
    pub is_laptop: bool,
}

/// A simulated node.
#[derive(Debug)]
pub struct Node {
    /// The node's peer id.
    pub peer: PeerId,
    /// The node's position in the keyspace.
    pub key: Key,
    /// The kind of machine that the node simulates.
    pub traits: NodeTraits,
    /// Where the node is. It changes only while the node is down.
    pub location: Location,
    /// State that survives a restart.
    pub disk: Disk,
    /// The last backup of the disk.
    pub backup: Option<Box<Disk>>,
    /// In-memory state, or `None` while the node is down.
    pub running: Option<RunningNode>,
    /// Number of starts, used to discard events addressed to an earlier run.
    pub starts: u32,
    /// Whether the node has left permanently.
    pub departed: bool,
    /// Whether the node claims chunks that it does not store.
    pub liar: bool,
    /// If an interruption is scheduled, the number of reference table rows that the node still writes for histories
    /// before it stops.
    pub writes_left: Option<usize>,
    /// The node's side of a partition.
    pub side: u8,
    /// The nodes that this node knows.
    pub known_peers: BTreeSet<NodeId>,
    /// The known nodes that are connected.
    pub connected: BTreeSet<NodeId>,
    /// When the node stopped, while it is down.
    pub down_since: Option<Duration>,
    /// When the node joined the network.
    pub joined: Duration,
    /// When the node last returned from a restart shorter than the repair delay.
    pub restarted: Option<Duration>,
    /// When the node's cache of lookup results was started, and the number of keyspace regions in it.
    pub region_cache: (Duration, u64),
}

impl Node {
    /// Creates a stopped node with a new identity.
    pub fn new(rng: &mut SeededRng) -> Self {
        // Any 32 bytes are an ed25519 secret key.
        let keypair = Keypair::ed25519_from_bytes(rng.bytes()).expect("32 bytes");
        let peer = keypair.public().to_peer_id();
        Self {
            peer,
            key: Key::from(&peer),
            traits: NodeTraits::default(),
            location: Location::UNKNOWN,
            disk: Disk::default(),
            backup: None,
            running: None,
            starts: 0,
            departed: false,
            liar: false,
            writes_left: None,
            side: 0,
            known_peers: BTreeSet::new(),
            connected: BTreeSet::new(),
            down_since: None,
            joined: Duration::ZERO,
            restarted: None,
            region_cache: (Duration::ZERO, 0),
        }
    }

    /// Returns whether the node is running.
    pub fn is_up(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the status flags that the node sends in its handshake.
    pub fn flags(&self) -> PeerFlags {
        let running = self.running.as_ref();
        PeerFlags {
            storing: true,
            full: running.is_some_and(|running| running.repair.is_full()),
            failing: false,
            draining: self.disk.draining,
            location: self.location,
            indexes_all: running
                .is_some_and(|running| running.repair.stands_in_anywhere() && running.indexer.has_all_keys()),
        }
    }

    /// Starts the state machines at `now`.
    pub fn start(&mut self, now: Instant, settings: RepairConfig, rng: SeededRng) {
        self.starts += 1;
        let settings = RepairConfig { is_archive: self.traits.is_archive, location: self.location, ..settings };
        let repair = RepairLoop::new(self.peer, true, settings, now, self.disk.clock, rng);
        let indexer = ManifestIndexer::new(settings.grace, self.disk.ranges.clone()).with_private(settings.is_private);
        self.running = Some(RunningNode {
            repair,
            indexer,
            rank: None,
            max_copies: 1,
            timer: None,
            pins: BTreeMap::new(),
            covered: self.disk.covered.clone(),
            discovered: false,
            caught_up: false,
            full: false,
            indexes_all: false,
            audit_cache: BTreeMap::new(),
        });
    }
}
