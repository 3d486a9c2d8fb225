//! Moments that outlast a restart: when a period began, and when it fell due.

use std::collections::{BTreeMap, HashSet};

use crate::peers::clock_check::unix_seconds;
use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_protocol::replication::LocalTime;

use super::trash::TIMERS;
use crate::{copies::repair::RepairService, names::trash_clock::TrashClock};

impl TrashClock {
    pub(super) fn now(repair: &RepairService) -> Self {
        Self { date: unix_seconds(), running: repair.local_time().0 }
    }
}

/// One group of timers in the log.
pub(super) struct SavedTimers {
    repair: RepairService,
    prefix: Vec<u8>,
}

impl SavedTimers {
    pub(super) fn new(repair: &RepairService, group: &str) -> Self {
        let prefix = [TIMERS.prefix(), group.as_bytes(), &repair.deps().catalogue.ledger().network_tag()].concat();
        Self { repair: repair.clone(), prefix }
    }

    /// Returns the starts of the `wanted` timers, of which the new ones get `start`. All others end.
    pub(super) async fn keep(
        &self,
        wanted: Vec<Bytes>,
        start: TrashClock,
    ) -> Result<BTreeMap<Bytes, TrashClock>, StoreError> {
        let store = &self.repair.deps().store;
        let saved: BTreeMap<_, _> = TIMERS.each_readable(store, &self.prefix).collect::<Result<_, _>>()?;
        let mut changes: BTreeMap<_, _> = saved.keys().map(|key| (key.clone(), None)).collect();
        let mut starts = BTreeMap::new();
        for name in wanted {
            let key = Bytes::from([&self.prefix[..], &name].concat());
            let found = saved.get(&key).filter(|found| found.is_before(start));
            match found {
                Some(_) => changes.remove(&key),
                None => changes.insert(key, Some(TIMERS.encode(&start))),
            };
            starts.insert(name, found.copied().unwrap_or(start));
        }
        if !changes.is_empty() {
            store.change_records(changes.into_iter().collect()).await?;
        }
        Ok(starts)
    }

    /// Notes when each of the `overdue` fell due, and returns those that the barrier has passed since.
    pub(super) async fn past_barrier(&self, overdue: Vec<Bytes>) -> Result<HashSet<Bytes>, StoreError> {
        let due = self.keep(overdue, TrashClock::now(&self.repair)).await?;
        let Some(first) = due.values().map(|due| due.running).min() else { return Ok(HashSet::new()) };
        let barrier = self.repair.barrier_past(LocalTime(first)).await;
        Ok(due.into_iter().filter(|(_, due)| Some(LocalTime(due.running)) <= barrier).map(|(key, _)| key).collect())
    }
}
