//! The events of a simulation, and their order in the queue.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use p2p_protocol::{
    ChunkRef, Key,
    replication::{KeyRangeSet, RepairInput, indexer::IndexerSource},
};

use crate::{catalogue::Version, client::AddStep, histories::RunningUpdate, node::NodeId, trace::TraceEvent};

/// An event in the simulation queue.
#[derive(Debug)]
pub(crate) enum Event {
    Timer {
        node: NodeId,
        starts: u32,
    },
    Discovered {
        node: NodeId,
        starts: u32,
    },
    Link {
        a: NodeId,
        b: NodeId,
    },
    Input {
        node: NodeId,
        starts: u32,
        input: RepairInput,
    },
    Query {
        node: NodeId,
        starts: u32,
        peer: NodeId,
        request: u64,
        keys: Vec<Key>,
    },
    Prove {
        node: NodeId,
        starts: u32,
        peer: NodeId,
        request: u64,
        keys: Vec<Key>,
    },
    Pulled {
        node: NodeId,
        starts: u32,
        key: Key,
        entry: ChunkRef,
        source: Option<(NodeId, u32)>,
    },
    Free {
        node: NodeId,
        starts: u32,
        entries: Vec<ChunkRef>,
    },
    Audit {
        node: NodeId,
        starts: u32,
        peer: NodeId,
    },
    CatalogueSync {
        node: NodeId,
        starts: u32,
        peer: NodeId,
        begun: Instant,
    },
    Read {
        node: NodeId,
        starts: u32,
        source: IndexerSource,
        ranges: Arc<KeyRangeSet>,
        add: bool,
        covers: Arc<KeyRangeSet>,
    },
    Update {
        node: NodeId,
        starts: u32,
        job: Box<RunningUpdate>,
    },
    Sweep {
        node: NodeId,
        starts: u32,
    },
    Purge {
        node: NodeId,
        starts: u32,
        publications: Vec<u64>,
    },
    Replay {
        node: NodeId,
        starts: u32,
    },
    Gossip {
        node: NodeId,
        version: Version,
    },
    Client(AddStep),
    Trace(TraceEvent),
}

#[derive(Debug)]
pub(super) struct QueuedEvent {
    pub at: Duration,
    pub order: u64,
    pub event: Event,
}

impl PartialEq for QueuedEvent {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}

impl Eq for QueuedEvent {}

impl PartialOrd for QueuedEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for QueuedEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}
