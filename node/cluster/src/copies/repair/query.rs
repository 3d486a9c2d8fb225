//! Queries to the repair loop: the role of a chunk on this node, the garbage collection barrier, an overview.
//!
//! Only the repair loop knows which peers are near, full or missing chunks. It answers between two inputs.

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

/// The repair loop answers once the first discovery round (at most ten seconds) is over. A timeout means that there is
/// no table.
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
    /// Whether this node has no room. It then fetches nothing, and counts nothing as missing.
    pub is_full: bool,
    /// Assigned chunks that this node lacks.
    pub missing: usize,
    /// Assigned chunks that no connected peer has either.
    pub unavailable: u64,
    /// The peers that have chunks assigned, each with the time at which its absence leads to repair.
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
    /// Asks for the time since which every awaited peer has caught up.
    GcBarrier(oneshot::Sender<LocalTime>),
    /// Asks for the time since which all of these peers have caught up.
    CaughtUpWith(Vec<PeerId>, oneshot::Sender<LocalTime>),
    /// Asks which expired chunks may be deleted.
    GcLimit(oneshot::Sender<GcLimit>),
    /// Asks for the current state.
    Overview(oneshot::Sender<RepairOverview>),
    /// Asks for the role of each row, in order.
    Roles(Vec<ReferenceRow>, oneshot::Sender<Vec<ChunkRole>>),
    /// Has missing chunks, which want so many copies, fetched first. Asks whether any of them is under way.
    Hurry(u8, Vec<ChunkRef>, oneshot::Sender<bool>),
}

impl RepairQuery {
    /// Returns the input that must precede the reply.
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

    /// Has the repair loop fetch missing `chunks` before all others. Returns `false` if none of them can be had now.
    ///
    /// # Errors
    /// Fails if the table is being rebuilt.
    #[boxed]
    pub async fn hurry(&self, copies: u8, chunks: Vec<ChunkRef>) -> Result<bool, RepairError> {
        self.query(|answer| RepairQuery::Hurry(copies, chunks, answer)).await
    }

    /// Returns whether every known version has been indexed, and no chunk is known to be missing. A full store does not
    /// look for missing ones.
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

    /// Returns how often the indexer was asked to read the catalogue anew.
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
