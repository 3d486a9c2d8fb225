//! Records the versions that leave the catalogue while this machine is behind, so that `NAME@VERSION` still finds them.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_cluster::{
    copies::{
        repair::RepairService,
        site_records::{forget_superseded, keep_superseded, superseded},
    },
    names::catalogue::LiveChange,
};
use p2p_node_store::StoreError;
use p2p_protocol::catalogue::{EntryKey, Publication};
use tokio::{
    sync::broadcast::error::RecvError,
    time::{Instant, sleep_until},
};

/// How long the machine must be behind before anything is written. An ordinary save arrives sooner.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of versions that are tracked in memory, of each kind.
const MAX_VERSIONS: usize = 16_384;

/// The changes to the catalogue since this machine last held all its chunks.
#[derive(Default)]
struct Backlog {
    /// The versions that have arrived since, and when. They may never have been complete here.
    arrived: BTreeMap<(EntryKey, u64), Instant>,
    unsaved: Vec<Publication>,
    has_records: bool,
}

impl Backlog {
    fn on_change(&mut self, change: LiveChange, repair: &RepairService) {
        match change {
            LiveChange::Added(version) if self.arrived.len() < MAX_VERSIONS => {
                self.arrived.insert((version.key(), version.version), Instant::now());
            }
            LiveChange::Dropped(version) => {
                let arrival = self.arrived.remove(&(version.key(), version.version));
                // `status` may have vouched for the version between two checks of this task.
                let was_complete = arrival.is_none_or(|time| repair.has_completed_since(time.into_std()));
                let is_named = version.name.is_some() && version.is_ordinary();
                if was_complete && is_named && version.is_content() && self.unsaved.len() < MAX_VERSIONS {
                    self.unsaved.push(version);
                }
            }
            LiveChange::Added(_) => {}
        }
    }

    /// Saves or forgets the superseded versions, and returns whether this machine is still behind.
    async fn check(&mut self, repair: &RepairService) -> Result<bool, StoreError> {
        let store = &repair.deps().store;
        if repair.completion().await.is_some() {
            if self.has_records {
                forget_superseded(store).await?;
            }
            *self = Self::default();
            return Ok(false);
        }
        while let Some(version) = self.unsaved.pop() {
            self.has_records = true;
            keep_superseded(store, &version).await?;
        }
        Ok(true)
    }
}

/// Runs until the node stops.
pub(super) async fn run(repair: RepairService) {
    let deps = repair.deps();
    let mut changes = deps.catalogue.subscribe_live();
    let has_records = superseded(&deps.store).is_ok_and(|versions| !versions.is_empty());
    let mut backlog = Backlog { has_records, ..Backlog::default() };
    let mut check_at = has_records.then(Instant::now);
    loop {
        tokio::select! {
            change = changes.recv() => match change {
                Ok(change) if deps.locate.has_other_site() => {
                    backlog.on_change(change, &repair);
                    check_at.get_or_insert(Instant::now() + CHECK_INTERVAL);
                }
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            () = sleep_until(check_at.unwrap_or_else(Instant::now)), if check_at.is_some() => {
                let is_behind = backlog.check(&repair).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "cannot record the superseded versions");
                    true
                });
                check_at = is_behind.then(|| Instant::now() + CHECK_INTERVAL);
            }
        }
    }
}
