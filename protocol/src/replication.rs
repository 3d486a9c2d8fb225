//! Decides which chunks this node should hold: one loop for repair, placement and garbage collection.
//!
//! The catalogue is the desired state, equal on every node: the live roots, their wanted copies and, through their
//! manifests, their chunks. Each node brings its own store in line without coordination. Every trigger (a publication,
//! a peer change, a damaged record, a restart, a timer) runs the same scan over the affected key range.
//!
//! - [`references`]: a row for each chunk that is referenced in this node's key ranges or stored here.
//!   The driver stores the rows, and the state machines read them page by page.
//! - [`view`]: the peers that could hold chunks. [`peer_rank`]: this node's rank among them for any key.
//! - [`indexer`]: which manifests to read over which ranges (`assigned_ranges`); `settled` has the finished ones.
//! - [`history`]: how the rows follow an entry's versions by their differences.
//! - [`RepairLoop`]: `range_scan` checks rows, `repair_queue` fetches missing chunks, `audit_schedule` times audits,
//!   `evictions` drops cached copies after proof, and `gc` decides when unreferenced chunks are deleted.
//!
//! # Assignment
//!
//! A referenced chunk is assigned to this node if fewer than k *credible* peers in view are nearer, and fewer than k +
//! 12 in total. A peer is credible for a chunk if it was not caught lying and either has the chunk, or is not full and
//! has not lacked it for the repair delay. A peer is *filling* if each audit finds fewer chunks missing, or equally
//! many while it reports fetching; it gets up to eight delays before other peers step in. When a full peer has space
//! again, its missing chunks are forgotten.
//!
//! In a private network of up to 64 storing machines, each indexes all keys, and then stands in at any rank. A few
//! large disks thus take what many small ones cannot.
//!
//! A laptop that is away for longer than the repair delay is *asleep*, and stays in view for three days. Meanwhile
//! its chunks pass to other peers only as far as they need two copies on running machines, and fill a disk to 85 %.
//!
//! As a result, a restart moves nothing, each chunk of a departed peer passes to exactly one other, the chunks of a
//! full or broken peer have a holder, and partial views cause too many copies, never too few. Pinned chunks are always
//! assigned, and on an archive all referenced ones. All other stored chunks are cached.
//!
//! # Garbage collection and eviction
//!
//! An unreferenced chunk is deleted one grace period after it lost its last reference and after its last
//! acknowledgement. Every storing peer seen within seven grace periods must also have completed a catch-up that began
//! after the chunk became unreferenced, so that a partition cannot delete chunks that its other side needs. That wait
//! ends after seven grace periods. A copy is evicted only when space is needed and k nearer peers, past their
//! probation, have proved possession. All nodes agree on who is nearer, so the k nearest holders never evict.
//!
//! # Rules for deletion
//!
//! `rules_tests.rs`, the tests of the submodules and the simulator's scenarios check these rules.
//!
//! - An acknowledgement restarts the grace period.
//! - Catch-ups are awaited, for at most seven grace periods.
//! - A departed peer counts for seven grace periods. A catch-up counts from its start.
//! - An unreadable manifest pauses deletion, also by `gc`. Only in an open network does time end that ([`GcPause`]).
//! - A row is checked again before deletion.
//! - A pinned chunk is always assigned.
//! - A root's publications are re-indexed when its pin ends.
//! - A draining node is assigned only its pinned chunks, and is not in view.
//! - An archive evicts nothing.
//! - Eviction needs low space and k nearer honest holders past their probation.
//! - All k must prove possession. A short response proves nothing.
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

use crate::{ChunkRef, key::Key};

/// Ranks beyond k for which a node always has rows. Audits rely on them.
pub const EXTRA: usize = crate::placement::EXTRA_CANDIDATES;
/// Ranks beyond k + 4 for which rows are kept, so that an ordinary departure needs no manifest reads.
pub const MARGIN: usize = crate::placement::STAND_INS - EXTRA;

/// Configuration of repair, audits and garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepairConfig {
    /// How long a peer may be away before its copies are recreated elsewhere.
    pub repair_delay: Duration,
    /// The same for a laptop, as long as its chunks have two other copies. Zero treats it like any other peer.
    pub sleep_delay: Duration,
    /// Rate limit for repair fetches, at least 1.
    pub repair_bytes_per_second: u64,
    /// Initial interval between audits of a neighbour. Doubles up to [`MAX_AUDIT_INTERVAL`] while nothing changes.
    pub audit_interval: Duration,
    /// How long a chunk is kept after it loses its last reference.
    pub grace: Duration,
    /// How long a peer must be known before its proof allows an eviction, and how long a liar is distrusted. Tests
    /// shorten it.
    pub probation: Duration,
    /// How long a storing peer is a stranger and shares the strangers' upload quota. Zero in private networks.
    pub newcomer: Duration,
    /// Whether peers are admitted members. Probation then runs from the first meeting, and not from the last return.
    pub is_private: bool,
    /// Whether every referenced chunk is assigned to this node.
    pub is_archive: bool,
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
        }
    }
}

/// Maximum interval between audits of a neighbour.
pub const MAX_AUDIT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Number of grace periods for which garbage collection waits for a storing peer that is away or never catches up.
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
    /// A peer has connected that may have the chunks which could not be fetched. It need not be a storing peer.
    SourceArrived,
    /// A peer is known from an earlier run but not connected.
    Remembered(PeerId),
    /// An earlier run first met a peer so long ago.
    Met(PeerId, Duration),
    /// A storing peer is a laptop, which has been away for so long. `None` says that it is none any more.
    Sleeps(PeerId, Option<Duration>),
    /// A peer announced these flags in its greeting.
    Flags(PeerId, PeerFlags),
    /// A peer's last connection ended; it was last seen at the given time.
    Left(PeerId, Instant),
    /// A peer has left the network, and is not connected.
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
    /// A catch-up with a peer, started at the given time, has completed.
    CaughtUp(PeerId, Instant),
    /// Rows or stored chunks changed in this range, so it must be rescanned.
    Changed(KeyRange),
    /// A few rows changed, none before the given time. Unlike [`Changed`](Self::Changed), this usually needs no scan.
    Edited(Instant, Vec<RowEdit>),
    /// These missing chunks, which want so many copies, are to be fetched before all others.
    Hurry(u8, Vec<ChunkRef>),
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
    /// Run a catch-up with a peer.
    CatalogueSync(PeerId),
    /// Delete these chunks. The driver must check [`ReferenceRow::grace_ends`] again as it deletes.
    Free(Vec<ChunkRef>),
    /// Evict these copies, which enough nearer peers have proved.
    Evict(Vec<ChunkRef>),
}
