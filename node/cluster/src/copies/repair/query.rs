//! Lets other services query the repair loop for a chunk's role on this node, the garbage collection barrier, or an
//! overview of its state.
//!
//! Only the repair loop knows which peers are closest to a key, are full, or lack chunks. It answers queries between
//! two inputs.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use p2p_node_store::StoreError;
use p2p_node_util::{boxed, runner::now};
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    replication::{GcLimit, LocalTime, ReferenceRow, RepairInput, RepairLoop, SCAN_ROWS, repair_loop::ChunkRole},
};
use tokio::{sync::oneshot, time::timeout};

use super::{RepairError, RepairService};

/// Timeout of a query. The repair loop answers once the first discovery round (at most ten seconds) is over, so a
/// timeout means that the reference table does not exist.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Why this node stores a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyKind {
    /// The chunk is assigned to this node or pinned here.
    Replica,
    /// The chunk is referenced but assigned to other peers.
    Cache,
    /// The chunk is not referenced yet, or not any more.
    Pending,
}

impl From<ChunkRole> for CopyKind {
    fn from(role: ChunkRole) -> Self {
        match role {
            ChunkRole::Assigned => Self::Replica,
            ChunkRole::Cached => Self::Cache,
            ChunkRole::Unreferenced => Self::Pending,
        }
    }
}

/// The repair loop's state at one moment.
#[derive(Clone, Default, Debug)]
pub struct RepairOverview {
    /// Whether this node accepts chunks.
    pub storing: bool,
    /// Whether manifests or rows are still being read, so that more chunks may turn out to be missing.
    pub indexing: bool,
    /// Whether a manifest could not be read. Its chunks have no rows, and are not counted as missing.
    pub lacks_manifest: bool,
    /// Whether this node is out of free space. It then fetches nothing, and counts no chunks as missing.
    pub is_full: bool,
    /// Assigned chunks that this node lacks.
    pub missing: usize,
    /// Number of missing assigned chunks that no connected peer has.
    pub unavailable: u64,
    /// The peers that have chunks assigned, each with the time at which repair replaces its copies if it is offline
    /// until then.
    pub repair_at: BTreeMap<PeerId, Instant>,
    /// Peers that recently failed a proof.
    pub distrusted: Vec<PeerId>,
}

impl RepairOverview {
    fn of(repair_loop: &RepairLoop, now: Instant) -> Self {
        let (view, (missing, ..)) = (repair_loop.view(), repair_loop.backlog());
        let repair_at: BTreeMap<_, _> = view.expiries(now).collect();
        Self {
            storing: view.is_storing(),
            // Garbage collection is paused while a publication is not indexed.
            indexing: repair_loop.is_gc_paused() || missing == 0 && !repair_loop.is_idle(),
            lacks_manifest: false,
            is_full: repair_loop.is_full(),
            missing,
            unavailable: if missing == 0 { 0 } else { repair_loop.copies()[0] },
            distrusted: repair_at.keys().copied().filter(|peer| view.is_liar(peer)).collect(),
            repair_at,
        }
    }
}

/// A query to the repair loop, with its reply channel.
#[derive(Debug)]
pub(super) enum RepairQuery {
    /// Asks for the garbage collection barrier: the latest time since which every awaited peer has completed a
    /// catalogue sync.
    GcBarrier(oneshot::Sender<LocalTime>),
    /// Asks for the latest time since which each of the given peers has completed a catalogue sync.
    CaughtUpWith(Vec<PeerId>, oneshot::Sender<LocalTime>),
    /// Asks which expired chunks may be deleted.
    GcLimit(oneshot::Sender<GcLimit>),
    /// Asks for the current state.
    Overview(oneshot::Sender<RepairOverview>),
    /// Asks for the role of each row, in order.
    Roles(Vec<ReferenceRow>, oneshot::Sender<Vec<ChunkRole>>),
    /// Moves missing chunks to the front of the fetch queue, and asks whether any of them is being fetched. The `u8` is
    /// their wanted number of copies.
    Hurry(u8, Vec<ChunkRef>, oneshot::Sender<bool>),
}

impl RepairQuery {
    /// Returns the input that the repair loop must handle before this query is answered, if any.
    pub(super) fn input(&self) -> Option<RepairInput> {
        match self {
            Self::Hurry(copies, chunks, _) => Some(RepairInput::Hurry(*copies, chunks.clone())),
            _ => None,
        }
    }

    /// Sends the reply, ignoring a closed channel.
    pub(super) fn answer(self, repair_loop: &RepairLoop) {
        let now = now();
        match self {
            Self::GcBarrier(answer) => drop(answer.send(repair_loop.barrier(now))),
            Self::CaughtUpWith(peers, answer) => {
                let earliest = peers.iter().map(|peer| repair_loop.caught_up_at(peer).unwrap_or_default()).min();
                let _asker_has_gone = answer.send(earliest.unwrap_or(LocalTime(u64::MAX)));
            }
            Self::GcLimit(answer) => drop(answer.send(repair_loop.gc_limit(now))),
            Self::Overview(answer) => drop(answer.send(RepairOverview::of(repair_loop, now))),
            Self::Hurry(_, chunks, answer) => {
                let _asker_has_gone = answer.send(chunks.iter().any(|chunk| repair_loop.is_fetching(&chunk.key())));
            }
            Self::Roles(rows, answer) => {
                let role = |row: &ReferenceRow| repair_loop.role(now, &row.entry.key(), row);
                drop(answer.send(rows.iter().map(role).collect()));
            }
        }
    }
}

impl RepairService {
    /// Returns the kind and the wanted copies (0 if unreferenced) of each chunk.
    ///
    /// # Errors
    /// Fails if the store fails or the table is being rebuilt.
    #[boxed]
    pub async fn copy_kinds(&self, hashes: Vec<Multihash>) -> Result<Vec<(CopyKind, u8)>, RepairError> {
        let references = self.deps.references.clone();
        let step = move || hashes.iter().map(|hash| references.row(&Key::from(hash))).collect::<Result<Vec<_>, _>>();
        let rows = self.deps.blocking.run(step).await.map_err(StoreError::from)??;
        let referenced: Vec<ReferenceRow> = rows.iter().flatten().filter(|row| row.is_referenced()).cloned().collect();
        let mut roles = self.roles(referenced).await?.into_iter();
        let kind = |row: Option<ReferenceRow>| match row {
            Some(row) if row.is_referenced() => (roles.next().map_or(CopyKind::Pending, CopyKind::from), row.copies()),
            _ => (CopyKind::Pending, 0),
        };
        Ok(rows.into_iter().map(kind).collect())
    }

    /// Makes the repair loop fetch the missing `chunks` before all others. Returns `false` if none of them can be
    /// fetched now.
    ///
    /// # Errors
    /// Fails if the table is being rebuilt.
    #[boxed]
    pub async fn hurry(&self, copies: u8, chunks: Vec<ChunkRef>) -> Result<bool, RepairError> {
        self.query(|answer| RepairQuery::Hurry(copies, chunks, answer)).await
    }

    /// Returns whether every known version has been indexed and no chunk is known to be missing. Missing chunks are
    /// ignored if the store is full, because repair does not look for them then.
    #[boxed]
    pub async fn is_settled(&self) -> bool {
        let is_saved = !self.deps.catalogue.has_unsaved();
        let is_idle = |of: RepairOverview| !of.indexing && !of.lacks_manifest && (of.missing == 0 || of.is_full);
        is_saved && self.overview().await.is_ok_and(is_idle)
    }

    /// Returns the repair loop's current state, once the first discovery round is over.
    pub(crate) async fn overview(&self) -> Result<RepairOverview, RepairError> {
        let mut overview = self.query(RepairQuery::Overview).await?;
        let progress = self.index_progress.get();
        overview.indexing |= progress.is_reading;
        overview.lacks_manifest = progress.is_stuck;
        Ok(overview)
    }

    /// Returns how many times the indexer was asked to re-read the whole catalogue.
    pub(crate) fn replays(&self) -> u64 {
        self.index_progress.get().replays
    }

    /// Returns the role of each row, in order.
    pub(super) async fn roles(&self, rows: Vec<ReferenceRow>) -> Result<Vec<ChunkRole>, RepairError> {
        let (mut roles, mut rows) = (Vec::with_capacity(rows.len()), rows.into_iter().peekable());
        while rows.peek().is_some() {
            // Paging avoids blocking the repair loop for long.
            let page = rows.by_ref().take(SCAN_ROWS).collect();
            roles.extend(self.query(|answer| RepairQuery::Roles(page, answer)).await?);
        }
        Ok(roles)
    }

    /// Sends a query to the repair loop and waits for the reply. Cancel-safe.
    pub(super) async fn query<T>(
        &self,
        query: impl FnOnce(oneshot::Sender<T>) -> RepairQuery,
    ) -> Result<T, RepairError> {
        let (reply_tx, answer) = oneshot::channel();
        let asked = async {
            self.queries.send(query(reply_tx)).await.ok()?;
            answer.await.ok()
        };
        timeout(QUERY_TIMEOUT, asked).await.ok().flatten().ok_or(RepairError::NoTable)
    }
}
