//! Decides which chunks this node should store, in a single loop for placement, repair and garbage collection.
//!
//! The catalogue is the desired state, and is equal on every node. It gives the live roots, their requested number of
//! copies (k) and, through their manifests, their chunks. Each node reconciles its own store with that state, without
//! coordination. Every trigger (a publication, a peer change, a damaged record, a restart, a timer) runs the same scan
//! over the affected key range.
//!
//! - [`references`]: the reference table, with a row for each chunk that is referenced in this node's key ranges or
//!   stored here. The driver, which does the I/O, stores the rows, and the state machines read them page by page.
//! - [`view`]: the peers that could hold chunks. [`peer_rank`]: this node's rank among them by XOR distance, for any
//!   key.
//! - [`indexer`]: which manifests to read into the table over which key ranges (`assigned_ranges`). `settled` holds the
//!   publications that are fully indexed.
//! - [`history`]: updates the rows incrementally, from the differences between an entry's versions.
//! - [`RepairLoop`]: `range_scan` checks rows, `repair_queue` fetches missing chunks, `audit_schedule` times audits,
//!   `evictions` drops cached copies once other peers have proved possession, and `gc` decides when unreferenced chunks
//!   are deleted.
//!
//! # Assignment
//!
//! A referenced chunk is assigned to this node if fewer than k *credible* peers in view, and fewer than k + 12 peers in
//! total, are nearer to its key. A peer is credible for a chunk if it was not caught lying and either has the chunk, or
//! is not full and has not lacked the chunk for as long as the repair delay. A peer is *filling* if each audit finds
//! fewer chunks missing, or equally many while it reports fetching. A filling peer gets up to eight repair delays
//! before other peers take over its chunks. When a full peer has space again, the records of its missing chunks are
//! cleared.
//!
//! A chunk is also assigned to this node if the nearer credible peers are all at one other site, or on one other
//! computer ([`ReplicaSet`](crate::placement::ReplicaSet)). If no machine at this node's site has the chunk yet, only
//! the site's nearest holder fetches it from outside, and the others fetch it from that holder.
//!
//! In a private network of up to 64 storing machines, each machine indexes the whole keyspace, and can therefore
//! substitute for a full peer at any distance from a key. A few large disks can thus store what does not fit on many
//! small disks.
//!
//! A laptop that is offline for longer than the repair delay is *asleep*, and stays in view for three days. Meanwhile,
//! its chunks are copied to other peers only as far as needed to have two copies on running machines, and only until
//! those peers' disks are 85 % full.
//!
//! As a result, a restart moves no chunks, each chunk of a departed peer is copied to exactly one other peer, the
//! chunks of a full or failing peer are stored elsewhere, and incomplete views cause too many copies, never too few.
//! Pinned chunks are always assigned, and an archive is assigned all referenced chunks. All other stored chunks are
//! cached copies.
//!
//! # Garbage collection and eviction
//!
//! An unreferenced chunk is deleted one grace period after it lost its last reference and after its last
//! acknowledgement. Every storing peer seen within seven grace periods must also have completed a catalogue sync that
//! began after the chunk became unreferenced, so that one side of a partition cannot delete chunks that the other side
//! needs. That wait ends after seven grace periods. A copy is evicted only when space is needed and k nearer peers have
//! proved possession, and this node adds no site or computer to theirs. Those peers must have been known for the
//! probation period. All nodes agree on which peers are nearer, so the holders of the replica set never evict.
//!
//! # Rules for deletion
//!
//! `rules_tests.rs`, the tests of the submodules and the simulator's scenarios check these rules.
//!
//! - An acknowledgement restarts the grace period.
//! - Deletion waits for catalogue syncs, for at most seven grace periods.
//! - A departed peer is awaited for seven grace periods. A catalogue sync counts as of its start time.
//! - An unreadable manifest pauses deletion, including deletion by the `gc` command. The pause times out only in an
//!   open network ([`GcPause`]).
//! - A row is checked again before deletion.
//! - A pinned chunk is always assigned.
//! - A root's publications are re-indexed when its pin ends.
//! - A draining node is assigned only its pinned chunks, and is not in view.
//! - An archive evicts nothing.
//! - Eviction needs low space and k nearer honest holders that are past their probation.
//! - All k holders must prove possession. A truncated response proves nothing.
//! - The holders that prove possession span two sites or include this node's, and likewise for computers.
//! - With several sites, a node that lacks assigned chunks keeps the versions that it last completed, unless it is
//!   full.
//! - A view change invalidates proofs.
//! - A peer that failed a proof is not asked again.

pub mod history;
pub mod indexer;
pub mod key_range;
pub mod peer_rank;
pub mod references;
pub mod repair_loop;
pub mod view;

mod assigned_ranges;
mod audit_schedule;
mod copy_counts;
mod digest;
mod evictions;
mod gc;
mod holdings;
mod prefix_counts;
mod range_scan;
mod repair_queue;
mod settled;
mod site_waits;

#[cfg(test)]
mod rules_tests;

use std::time::{Duration, Instant};

pub use copy_counts::CopyCounts;
pub use digest::PublicationDigest;
pub use gc::{GcLimit, GcPause};
pub use key_range::{KeyRange, KeyRangeSet};
use libp2p_identity::PeerId;
pub use prefix_counts::CopyHistogram;
pub use references::{LocalTime, PIN, ReferenceRow, Referrer, SpanReference, UploaderId};
pub use repair_loop::RepairLoop;
pub use view::{PeerFlags, PeerView};

use crate::{ChunkRef, key::Key, site::Location};

/// A node always has reference table rows for the keys to which it is among the k + `EXTRA` nearest peers, where k is
/// the number of copies. Audits rely on these rows.
pub const EXTRA: usize = crate::placement::EXTRA_CANDIDATES;
/// Number of further ranks, beyond the k + 4 nearest peers, for which a node keeps reference table rows. With this
/// margin, a peer's departure normally requires no manifests to be read.
pub const MARGIN: usize = crate::placement::STAND_INS - EXTRA;

/// Configuration of repair, audits and garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepairConfig {
    /// How long a peer may be offline before its copies are recreated elsewhere.
    pub repair_delay: Duration,
    /// How long a laptop may be offline before its copies are recreated, provided that its chunks have two other
    /// copies. Zero treats laptops like any other peer.
    pub sleep_delay: Duration,
    /// Rate limit for repair fetches, at least 1.
    pub repair_bytes_per_second: u64,
    /// Initial interval between audits of a neighbour. Doubles up to [`MAX_AUDIT_INTERVAL`] while nothing changes.
    pub audit_interval: Duration,
    /// How long a chunk is kept after it loses its last reference.
    pub grace: Duration,
    /// How long a peer must have been known before its proof of possession allows an eviction, and how long a peer that
    /// was caught lying is distrusted. Tests shorten it.
    pub probation: Duration,
    /// How long a new storing peer is treated as unknown, and so shares one upload quota with all other unknown peers.
    /// Zero in private networks.
    pub newcomer: Duration,
    /// Whether this is a private network, in which all peers are admitted members. If so, a peer's probation runs from
    /// the first contact rather than from its latest return to the view.
    pub is_private: bool,
    /// Whether every referenced chunk is assigned to this node.
    pub is_archive: bool,
    /// This node's site and computer.
    pub location: Location,
}

impl Default for RepairConfig {
    fn default() -> Self {
        Self {
            repair_delay: Duration::from_secs(15 * 60),
            sleep_delay: Duration::from_secs(3 * 24 * 3600),
            repair_bytes_per_second: 64 << 20,
            audit_interval: Duration::from_secs(10 * 60),
            grace: Duration::from_secs(24 * 3600),
            probation: Duration::from_secs(24 * 3600),
            newcomer: Duration::from_secs(24 * 3600),
            is_private: false,
            is_archive: false,
            location: Location::UNKNOWN,
        }
    }
}

/// Maximum interval between audits of a neighbour.
pub const MAX_AUDIT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Number of grace periods for which garbage collection waits for a storing peer that is offline or never completes a
/// catalogue sync.
pub const GC_WAIT_GRACES: u32 = 7;
/// Maximum rows per scan.
pub const SCAN_ROWS: usize = 1024;
/// Maximum chunks per holdings or proof request.
pub const REQUEST_KEYS: usize = 1024;

/// A row returned by a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScannedRow {
    /// The key of the row's chunk.
    pub key: Key,
    /// The row.
    pub row: ReferenceRow,
    /// Whether the chunk is in this node's store.
    pub held: bool,
}

/// A change of one row's references.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowEdit {
    /// The key of the row's chunk.
    pub key: Key,
    /// The row before the change, if there was one.
    pub before: Option<ReferenceRow>,
    /// The row after the change.
    pub after: ReferenceRow,
    /// Whether the chunk is referenced and not in this node's store.
    pub is_lacking: bool,
}

/// Result of fetching a missing chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PullOutcome {
    /// The chunk is now in the store.
    Stored,
    /// No peer that was asked supplied the chunk.
    Failed,
    /// The local store has no space for the chunk.
    NoSpace,
}

/// Result of auditing a neighbour.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuditOutcome {
    /// The peer holds all its assigned chunks.
    Equal,
    /// The peer lacks some assigned chunks.
    Lacks {
        /// The missing chunks.
        keys: Vec<Key>,
        /// Whether the peer reports that it is fetching missing chunks.
        filling: bool,
    },
    /// The peer claimed these chunks but could not prove possession.
    Lied(Vec<Key>),
    /// The peer has a different catalogue or view, so the audit is inconclusive.
    Incomparable,
    /// The peer did not answer.
    Failed,
}

/// An event for the repair loop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairInput {
    /// A storing peer connected or sent something. Occasional reports are enough.
    Seen(PeerId),
    /// A peer has connected that may have the chunks whose fetches failed. It need not be a storing peer.
    SourceArrived,
    /// A peer is known from an earlier run but not connected.
    Remembered(PeerId),
    /// This node first met the peer the given duration ago, in an earlier run.
    Met(PeerId, Duration),
    /// A storing peer is a laptop and has been offline for the given duration. `None` means that the peer is no longer
    /// treated as a laptop.
    Sleeps(PeerId, Option<Duration>),
    /// A peer announced these flags in its handshake.
    Flags(PeerId, PeerFlags),
    /// A peer's last connection ended; it was last seen at the given time.
    Left(PeerId, Instant),
    /// A peer has permanently left the network and is not connected.
    Retired(PeerId),
    /// The store's usage. Also sent before [`PullOutcome::NoSpace`], to record the usage at which the disk refused.
    Space {
        /// Bytes in use.
        used: u64,
        /// Bytes that the store may use, limited by the space that other programs leave on the disk.
        capacity: u64,
    },
    /// The highest number of copies that any live publication wants.
    MaxCopies(u8),
    /// Result of [`RepairOutput::Scan`]: the first rows of the range, in key order.
    Rows {
        /// Id of the scan.
        scan: u64,
        /// At most `SCAN_ROWS` rows.
        rows: Vec<ScannedRow>,
        /// Whether the range has no more rows.
        ended: bool,
    },
    /// Result of [`RepairOutput::Query`].
    Holdings {
        /// Id of the request.
        request: u64,
        /// Whether the peer has each chunk, in request order. `None` if it did not answer.
        has: Option<Vec<bool>>,
    },
    /// Result of [`RepairOutput::Pull`].
    Pulled(Key, PullOutcome),
    /// Result of [`RepairOutput::Prove`].
    Proved {
        /// Id of the request.
        request: u64,
        /// Whether the peer proved each chunk, in request order. `None` if it did not answer.
        proved: Option<Vec<bool>>,
    },
    /// Result of [`RepairOutput::Audit`].
    Audited(PeerId, AuditOutcome),
    /// A catalogue sync with a peer, started at the given time, has completed.
    CaughtUp(PeerId, Instant),
    /// Rows or stored chunks changed in this range, so it must be rescanned.
    Changed(KeyRange),
    /// A few rows were edited, all at or after the given time. Unlike [`Changed`](Self::Changed), this usually needs no
    /// scan.
    Edited(Instant, Vec<RowEdit>),
    /// Fetch these missing chunks before all others. The number is their requested number of copies.
    Hurry(u8, Vec<ChunkRef>),
    /// Fetch those of these missing chunks that are assigned to this node in the given order, each with its requested
    /// number of copies. The first chunk gets the given turn, and lower turns come first.
    Order(u64, Vec<(ChunkRef, u8)>),
    /// Whether a storing member, connected or not, is at another site.
    OtherSite(bool),
    /// Stored chunks lost their references, or unreferenced chunks arrived.
    Unreferenced,
    /// Pauses garbage collection because of unindexed publications. `None` resumes it.
    PauseGc(Option<GcPause>),
    /// This node starts or stops draining. A draining node takes no assignments.
    Draining(bool),
}

/// An action that the repair loop requests from its driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairOutput {
    /// Read up to [`SCAN_ROWS`] rows of a key range.
    Scan {
        /// Id to return with the result.
        scan: u64,
        /// The key range to read.
        range: KeyRange,
    },
    /// Ask a peer which of these chunks it has.
    Query {
        /// Id to return with the result.
        request: u64,
        /// The peer to ask.
        peer: PeerId,
        /// At most [`REQUEST_KEYS`] chunks.
        entries: Vec<ChunkRef>,
    },
    /// Fetch and store a chunk, trying known holders before other peers.
    Pull {
        /// The chunk to fetch.
        entry: ChunkRef,
        /// Peers that reported having the chunk.
        from: Vec<PeerId>,
    },
    /// Ask a peer to prove, with a fresh nonce, that it holds these locally stored chunks.
    Prove {
        /// Id to return with the result.
        request: u64,
        /// The peer to ask.
        peer: PeerId,
        /// At most [`REQUEST_KEYS`] chunks.
        entries: Vec<ChunkRef>,
    },
    /// Audit a neighbour.
    Audit(PeerId),
    /// Run a catalogue sync with a peer.
    CatalogueSync(PeerId),
    /// Delete these chunks. The driver must check [`ReferenceRow::grace_ends`] again as it deletes.
    Free(Vec<ChunkRef>),
    /// Evict the local copies of these chunks. Enough nearer peers have proved that they hold them.
    Evict(Vec<ChunkRef>),
}
