//! Lets other services query the repair loop for a chunk's role on this node, the garbage collection barrier, or an
//! overview of its state.
//!
//! Only the repair loop knows which peers are closest to a key, are full, or lack chunks. It answers queries between
//! two inputs.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use p2p_node_store::DiskState;
use p2p_node_util::{boxed, lock, runner::now};
use p2p_protocol::{
    ChunkRef, Key, Multihash, PeerId,
    replication::{ReferenceRow, RepairInput, RepairLoop, SCAN_ROWS, repair_loop::ChunkRole},
    site::evidence::{AssumedMembers, Completion},
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{RepairDeps, RepairError, RepairService};
use crate::copies::references::ReferenceTable;

/// Timeout of a query. The repair loop answers once the first discovery round (at most ten seconds) is over, so a
/// timeout means that the reference table does not exist.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a completion must last. A new version passes from the catalogue through the indexer to the repair loop, and
/// for a moment between two of them none knows that it has work.
const SETTLE_TIME: Duration = Duration::from_millis(200);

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

/// Reads from the repair loop, and sends the result to the caller of [`RepairService::query`].
pub(super) type RepairAnswer = Box<dyn FnOnce(&RepairLoop) + Send>;

/// A query to the repair loop.
pub(super) struct RepairQuery {
    /// The input that the repair loop must handle before the query is answered, if any.
    pub(super) input: Option<RepairInput>,
    pub(super) answer: RepairAnswer,
}

impl RepairService {
    /// Returns the role and the wanted copies (0 if unreferenced) of each chunk.
    ///
    /// # Errors
    /// Fails if the store fails or the table is being rebuilt.
    #[boxed]
    pub async fn copy_kinds(&self, hashes: Vec<Multihash>) -> Result<Vec<(ChunkRole, u8)>, RepairError> {
        let rows: Vec<Option<ReferenceRow>> =
            self.deps.with_table(move |table| hashes.iter().map(|hash| table.row(&Key::from(hash))).collect()).await?;
        let referenced: Vec<ReferenceRow> = rows.iter().flatten().filter(|row| row.is_referenced()).cloned().collect();
        let mut roles = self.roles(referenced).await?.into_iter();
        let kind = |row: Option<ReferenceRow>| match row {
            Some(row) if row.is_referenced() => (roles.next().unwrap_or(ChunkRole::Unreferenced), row.copies()),
            _ => (ChunkRole::Unreferenced, 0),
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
        let input = RepairInput::Hurry(copies, chunks.clone());
        self.query(Some(input), move |state| chunks.iter().any(|chunk| state.is_fetching(&chunk.key()))).await
    }

    /// Makes the repair loop fetch those of the chunks at `keys` that are assigned and missing in the given order,
    /// starting at `first_turn`. Lower turns come first.
    ///
    /// # Errors
    /// Fails if the store fails or the table is being rebuilt.
    #[boxed]
    pub async fn order(&self, first_turn: u64, keys: Vec<Key>) -> Result<(), RepairError> {
        let find_missing = move |table: &ReferenceTable| {
            let mut missing = Vec::new();
            for key in keys {
                if let Some(row) = table.row(&key)?.filter(ReferenceRow::is_published)
                    && !table.holds(&row.entry)?
                {
                    missing.push((row.entry, row.copies()));
                }
            }
            Ok(missing)
        };
        let missing = self.deps.with_table(find_missing).await?;
        self.query(Some(RepairInput::Order(first_turn, missing)), |_| ()).await
    }

    /// Returns whether any of the chunks at `keys` is being fetched, or is about to be.
    ///
    /// # Errors
    /// Fails if the table is being rebuilt.
    #[boxed]
    pub async fn is_fetching(&self, keys: Vec<Key>) -> Result<bool, RepairError> {
        self.query(None, move |state| keys.iter().any(|key| state.is_fetching(key))).await
    }

    /// Returns this node's claim to hold all its assigned chunks of the present catalogue, or `None` if it lacks some
    /// or cannot tell. Unlike [`is_settled`](Self::is_settled), this never succeeds on a full store.
    #[boxed]
    pub async fn completion(&self) -> Option<Completion> {
        let first = self.momentary_completion().await?;
        sleep(SETTLE_TIME).await;
        let second = self.momentary_completion().await.filter(|second| *second == first)?;
        *lock(&self.completed_at) = Some(now());
        Some(second)
    }

    /// Returns whether this node has claimed a completion at or after `time`.
    pub fn has_completed_since(&self, time: Instant) -> bool {
        *lock(&self.completed_at) >= Some(time)
    }

    /// Returns the machines on which this node relies for the chunks that are not assigned to it.
    ///
    /// # Errors
    /// Fails if the table is being rebuilt.
    #[boxed]
    pub async fn assumed_members(&self) -> Result<AssumedMembers, RepairError> {
        self.query(None, |state| state.view().assumed_members()).await
    }

    async fn momentary_completion(&self) -> Option<Completion> {
        let RepairDeps { catalogue, store, .. } = &self.deps;
        let fingerprint = catalogue.fingerprint().0;
        // A new or wiped machine would otherwise claim to hold all of an empty catalogue.
        let is_informed = catalogue.ledger().has_compared(Duration::ZERO).await && !catalogue.has_overflowed();
        let is_sound = store.last_disk_status().state != DiskState::Failing && !store.unreadable().holds_chunks();
        if !is_informed || !is_sound || catalogue.has_unsaved() {
            return None;
        }
        let completion = self.query(None, move |state| state.completion(fingerprint)).await.ok()??;
        let progress = self.index_progress.get();
        (!progress.is_reading && !progress.is_stuck).then_some(completion)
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
        let mut overview = self.query(None, |state| RepairOverview::of(state, now())).await?;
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
            let page: Vec<_> = rows.by_ref().take(SCAN_ROWS).collect();
            let read = move |state: &RepairLoop| -> Vec<ChunkRole> {
                let now = now();
                page.iter().map(|row| state.role(now, &row.entry.key(), row)).collect()
            };
            roles.extend(self.query(None, read).await?);
        }
        Ok(roles)
    }

    /// Calls `read` with the repair loop once it has handled `input`, and returns the result. Cancel-safe.
    pub(super) async fn query<T: Send + 'static>(
        &self,
        input: Option<RepairInput>,
        read: impl FnOnce(&RepairLoop) -> T + Send + 'static,
    ) -> Result<T, RepairError> {
        let (reply, replied) = oneshot::channel();
        let answer: RepairAnswer = Box::new(move |state: &RepairLoop| drop(reply.send(read(state))));
        let asked = async move {
            self.queries.send(RepairQuery { input, answer }).await.ok()?;
            replied.await.ok()
        };
        timeout(QUERY_TIMEOUT, asked).await.ok().flatten().ok_or(RepairError::NoTable)
    }
}
