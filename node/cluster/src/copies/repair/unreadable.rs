//! Tracks the live versions whose manifests this node cannot read, since when, and which of them the user has given up
//! on.
//!
//! A failed read does not prove that the data is gone, and any unreferenced chunk may belong to such a version. A node
//! in a private network therefore pauses garbage collection while one exists. Giving up on a version only ends that
//! pause: the version stays in the catalogue, and is indexed if its manifest ever arrives.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use p2p_node_store::StoreError;
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    Cid,
    replication::{
        LocalTime,
        indexer::{IndexerInput, IndexerSource},
    },
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use super::{RepairDeps, RepairError, RepairService};
use crate::copies::references::{ReferenceTable, UnreadableKey, UnreadableNote, short_hash};

/// Running time for which a version must be unreadable before the user is told, capped at the grace period. It is long
/// enough that a laptop being offline overnight is not reported.
const PATIENCE: Duration = Duration::from_hours(24);
/// Interval at which the store is checked for missing manifest nodes. At most `MAX_WATCHED` nodes are checked; the
/// others are retried when their backoff ends.
const ARRIVAL_INTERVAL: Duration = Duration::from_secs(10);
const MAX_WATCHED: usize = 256;
/// How long `give_up_unreadable` waits for garbage collection to resume. Other unreadable versions may keep it paused.
const RESUME_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maps the root of each incompletely read manifest to its first missing node.
pub(super) type ManifestGaps = BTreeMap<Cid, Cid>;

/// A publication, history or pin whose manifest could not be read completely at the last attempt.
#[derive(Debug)]
struct UnreadableSource {
    /// The name shown to the user.
    name: String,
    /// Missing manifest nodes. The manifest is read again when one of them arrives in the store.
    awaited: Vec<Cid>,
}

#[derive(Default, Debug)]
struct UnreadableState {
    /// The persisted notes, at most one per live version. A note from an earlier run has no entry in `sources` until
    /// its read has failed again.
    notes: BTreeMap<UnreadableKey, UnreadableNote>,
    sources: BTreeMap<u64, UnreadableSource>,
    next_check: Option<Instant>,
}

impl UnreadableState {
    fn notes_of(&self, source: u64) -> impl Iterator<Item = (UnreadableKey, UnreadableNote)> {
        let keys = UnreadableKey { source, manifest: 0 }..=UnreadableKey { source, manifest: u64::MAX };
        self.notes.range(keys).map(|(key, note)| (*key, *note))
    }

    fn is_given_up(&self, source: u64) -> bool {
        self.sources.contains_key(&source) && self.notes_of(source).all(|(_, note)| note.is_given_up)
    }

    /// Replaces the notes of `source` with notes for `keys`, keeping those that already exist. Returns the changes to
    /// persist.
    fn replace(
        &mut self,
        source: u64,
        keys: &[UnreadableKey],
        now: LocalTime,
    ) -> Vec<(UnreadableKey, Option<UnreadableNote>)> {
        let ended = self.notes_of(source).filter(|(key, _)| !keys.contains(key)).map(|(key, _)| (key, None));
        let new = keys.iter().filter(|key| !self.notes.contains_key(key));
        let new = new.map(|key| (*key, Some(UnreadableNote { since: now, is_given_up: false })));
        let changes: Vec<_> = ended.chain(new).collect();
        for (key, note) in &changes {
            match note {
                Some(note) => self.notes.insert(*key, *note),
                None => self.notes.remove(key),
            };
        }
        changes
    }
}

/// The set of unreadable versions, shared by the indexer's driver and the repair service. Cheap to clone. No disk I/O
/// happens under its lock.
#[derive(Clone, Default, Debug)]
pub(super) struct UnreadableVersions {
    state: Arc<Mutex<UnreadableState>>,
    given_up: Arc<Notify>,
}

impl UnreadableVersions {
    /// Resets the state to the notes saved in `table`. Called when the indexer starts.
    pub(super) fn load(&self, table: &ReferenceTable) -> Result<(), StoreError> {
        let notes = table.unreadable()?;
        *lock(&self.state) = UnreadableState { notes, ..UnreadableState::default() };
        Ok(())
    }

    /// Records the manifest nodes that were missing when reading `source` failed.
    pub(super) fn on_failed(&self, deps: &RepairDeps, source: &IndexerSource, gaps: &ManifestGaps) {
        let id = source.publication;
        // Nothing is tracked in two cases. If no manifest node is missing, the local disk has failed, and giving up
        // would not help. In an open network, the garbage collection pause ends by itself.
        let Some(root) = gaps.keys().next().filter(|_| deps.references.are_all_members()) else {
            lock(&self.state).sources.remove(&id);
            return;
        };
        let name = name_of(deps, source).unwrap_or_else(|| root.to_string());
        let awaited = gaps.values().filter(|node| !is_stored(deps, node)).copied().collect();
        let key = |root: &Cid| UnreadableKey { source: id, manifest: short_hash(&root.to_bytes()) };
        let keys: Vec<_> = gaps.keys().map(key).collect();
        let mut state = lock(&self.state);
        state.sources.insert(id, UnreadableSource { name, awaited });
        let changes = state.replace(id, &keys, deps.references.local_time());
        drop(state);
        save(&deps.references, &changes);
    }

    /// Updates the state from the result of an index job, before the indexer receives it. Returns a further input that
    /// must follow the result, if any.
    pub(super) fn on_result(&self, table: &ReferenceTable, result: &IndexerInput) -> Option<IndexerInput> {
        let ended = match result {
            IndexerInput::Done { publication, complete: false } => {
                return lock(&self.state).is_given_up(*publication).then_some(IndexerInput::GivenUp(*publication));
            }
            IndexerInput::Done { publication, complete: true } => std::slice::from_ref(publication),
            IndexerInput::Completed(ids) => ids,
            _ => &[],
        };
        for id in ended {
            let mut state = lock(&self.state);
            state.sources.remove(id);
            let changes = state.replace(*id, &[], table.local_time());
            drop(state);
            save(table, &changes);
        }
        None
    }

    /// Waits until the user gives up on some versions or a missing manifest node arrives in the store, and returns the
    /// resulting indexer inputs. Cancel-safe.
    pub(super) async fn next_inputs(&self, deps: &RepairDeps) -> Vec<IndexerInput> {
        tokio::select! {
            () = self.given_up.notified() => {
                let state = lock(&self.state);
                state.sources.keys().copied().filter(|id| state.is_given_up(*id)).map(IndexerInput::GivenUp).collect()
            }
            () = self.arrival(deps) => vec![IndexerInput::SourceArrived],
        }
    }

    async fn arrival(&self, deps: &RepairDeps) {
        // No timer runs while nothing is unreadable. That is safe because the driver calls this again after each index
        // result.
        while !lock(&self.state).sources.is_empty() {
            let due = *lock(&self.state).next_check.get_or_insert_with(|| Instant::now() + ARRIVAL_INTERVAL);
            sleep_until(due).await;
            lock(&self.state).next_check = None;
            let awaited: Vec<_> = lock(&self.state)
                .sources
                .values()
                .flat_map(|source| &source.awaited)
                .take(MAX_WATCHED)
                .copied()
                .collect();
            if awaited.iter().any(|node| is_stored(deps, node)) {
                return;
            }
        }
        std::future::pending().await
    }
}

fn is_stored(deps: &RepairDeps, node: &Cid) -> bool {
    matches!(deps.store.lookup(&node.hash), Ok(Some(_)))
}

/// Returns the name of `source`, or its root CID if it is unnamed content. Returns `None` for a pin.
fn name_of(deps: &RepairDeps, source: &IndexerSource) -> Option<String> {
    let current = deps.catalogue.current(&source.publisher?, &source.entry?)?;
    Some(current.shown_name().map_or_else(|| current.root.to_string(), str::to_owned))
}

fn save(table: &ReferenceTable, changes: &[(UnreadableKey, Option<UnreadableNote>)]) {
    if !changes.is_empty()
        && let Err(error) = table.set_unreadable(changes)
    {
        tracing::warn!(%error, "cannot save which versions are unreadable; a restart resets their waiting period");
    }
}

impl RepairService {
    /// Returns the names whose unreadable versions keep this node from freeing space.
    pub fn unreadable_names(&self) -> BTreeSet<String> {
        self.names_unreadable_for(Duration::ZERO)
    }

    /// Returns the names whose unreadable versions have blocked garbage collection for long enough to report them to
    /// the user.
    pub fn long_unreadable_names(&self) -> BTreeSet<String> {
        self.names_unreadable_for(PATIENCE.min(self.settings.grace))
    }

    fn names_unreadable_for(&self, time: Duration) -> BTreeSet<String> {
        let now = self.deps.references.local_time();
        let state = lock(&self.unreadable.state);
        let waiting = state.notes.iter().filter(|(_, note)| !note.is_given_up && note.since.plus(time) <= now);
        waiting.filter_map(|(key, _)| Some(state.sources.get(&key.source)?.name.clone())).collect()
    }

    /// Gives up on the currently unreadable versions of `names`, so that they no longer block garbage collection. Later
    /// versions are not affected.
    ///
    /// # Errors
    /// Fails if the table is being rebuilt.
    #[boxed]
    pub async fn give_up_unreadable(&self, names: &[String]) -> Result<(), RepairError> {
        let mut changes = Vec::new();
        {
            let UnreadableState { notes, sources, .. } = &mut *lock(&self.unreadable.state);
            for (key, note) in notes {
                if sources.get(&key.source).is_some_and(|source| names.contains(&source.name)) {
                    note.is_given_up = true;
                    changes.push((*key, Some(*note)));
                }
            }
        }
        // A failure to save is only logged. If the disk is too full for the notes, resuming garbage collection is all
        // the more urgent.
        save(&self.deps.references, &changes);
        self.unreadable.given_up.notify_one();
        let began = Instant::now();
        while self.overview().await?.indexing && began.elapsed() < RESUME_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
