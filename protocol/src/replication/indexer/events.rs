//! Inputs and outputs of the manifest indexer.

use std::sync::Arc;

use super::PublicationDigest;
use crate::{
    PeerId,
    catalogue::EntryKey,
    manifest::ChunkListing,
    replication::{GcPause, KeyRangeSet, peer_rank::PeerRank},
};

/// A publication, [history](crate::replication::history) or pin to index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexerSource {
    /// The eight-byte id by which the reference table refers to this source.
    pub publication: u64,
    /// The source's chunk list: either inline entries or the root of a manifest.
    pub listing: ChunkListing,
    /// Number of distinct chunks in the source's DAG.
    pub chunks: u64,
    /// The requested number of copies, or [`PIN`](crate::replication::PIN) for a pin.
    pub copies: u8,
    /// The publisher, if known, which can be asked for the manifest.
    pub publisher: Option<PeerId>,
    /// The catalogue entry that the source belongs to. If a history has no entry, `listing` is its only version.
    pub entry: Option<EntryKey>,
}

impl IndexerSource {
    /// Returns whether this is a history: the versions of one entry, which share a single id, so that the content can
    /// change.
    pub fn is_history(&self) -> bool {
        matches!(self.listing, ChunkListing::PrefixTree(_))
    }

    /// Creates a placeholder for a publication whose listing is no longer known.
    pub(super) fn unknown(publication: u64, copies: u8) -> Self {
        Self { publication, listing: ChunkListing::Inline(Vec::new()), chunks: 0, copies, publisher: None, entry: None }
    }
}

/// An event for the manifest indexer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IndexerInput {
    /// A publication became live or is replayed. For a history, its versions may have changed.
    Live {
        /// The publication or pin.
        source: IndexerSource,
        /// Ranges indexed in an earlier run.
        covered: Arc<KeyRangeSet>,
        /// Whether `covered` is only assumed until [`Checkpoint`](Self::Checkpoint) confirms it.
        unverified: bool,
    },
    /// A publication is not live any more.
    Gone {
        /// Id of the publication.
        publication: u64,
        /// The publication and its chunk listing, if still known.
        source: Option<IndexerSource>,
    },
    /// Manifests that could not be read may have become available, for example because a peer has connected.
    SourceArrived,
    /// The user has accepted the loss of the manifest parts that the last read of this publication could not fetch.
    /// Reads are still retried, but the publication no longer pauses garbage collection unless another read fails.
    GivenUp(u64),
    /// A replay of all live publications starts.
    ReplayStart,
    /// The replay is complete. Publications not reported since [`ReplayStart`](Self::ReplayStart) are no longer live.
    ReplayEnd,
    /// Requests the ids of all live publications.
    ListLive,
    /// These publication ids were found in the reference table. The references of any that are not live must be purged.
    Stale(Vec<u64>),
    /// Requests that the rows of these publications be checked against their listings.
    Verify(Vec<u64>),
    /// The digest saved by an earlier run. Unverified publications in differing buckets are re-indexed. Sent once,
    /// after [`ReplayEnd`](Self::ReplayEnd).
    Checkpoint(Box<PublicationDigest>),
    /// This node's rank among the peers in view changed.
    RankChanged(PeerRank),
    /// [`IndexerOutput::Purge`] or [`IndexerOutput::Read`] succeeded for these publications.
    Completed(Vec<u64>),
    /// [`IndexerOutput::Read`] failed for these publications.
    Failed(Vec<u64>),
    /// [`IndexerOutput::Read`] ended for one publication.
    Done {
        /// Id of the publication.
        publication: u64,
        /// Whether the whole listing was read and its rows written.
        complete: bool,
    },
}

/// An action that the manifest indexer requests from its driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IndexerOutput {
    /// Add or remove the references to the chunks in a listing, and to the chunks of the manifest itself. This applies
    /// to all chunks within `ranges`, and to locally stored chunks outside them. Then save the coverage.
    Read {
        /// The publication or pin.
        source: IndexerSource,
        /// The key ranges to read. When a history's references are added, these are only the ranges that require a full
        /// rebuild, and are usually empty.
        ranges: Arc<KeyRangeSet>,
        /// Whether references are added or removed.
        add: bool,
        /// The key ranges over which the source will have been indexed after this read.
        covers: Arc<KeyRangeSet>,
    },
    /// Remove these publications' references by a full scan, because their manifests are unavailable.
    Purge(Vec<u64>),
    /// Report every live publication again, between [`IndexerInput::ReplayStart`] and [`IndexerInput::ReplayEnd`],
    /// because some listings are needed.
    Replay,
    /// The sorted ids of all live publications and pins.
    Live(Vec<u64>),
    /// Rows may have stale references and should be checked against the live ids.
    Drifted,
    /// The assigned ranges shrank. Rows outside them are needed only for stored chunks.
    Narrowed {
        /// The requested number of copies to which the ranges apply.
        copies: u8,
        /// The remaining ranges.
        ranges: Arc<KeyRangeSet>,
    },
    /// Pause garbage collection because of unindexed publications. `None` resumes it.
    PauseGc(Option<GcPause>),
}
