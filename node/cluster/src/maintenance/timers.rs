//! Persistent timers that survive a restart. They record when a waiting period began, and when its action became due.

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

/// A group of timers that are saved in the store's log under a common key prefix.
pub(super) struct SavedTimers {
    repair: RepairService,
    prefix: Vec<u8>,
}

impl SavedTimers {
    pub(super) fn new(repair: &RepairService, group: &str) -> Self {
        let prefix = [TIMERS.prefix(), group.as_bytes(), &repair.deps().catalogue.ledger().network_tag()].concat();
        Self { repair: repair.clone(), prefix }
    }

    /// Returns the start times of the `wanted` timers. A timer that does not exist yet is created with the time
    /// `start`, and all other timers of the group are deleted.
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

    /// Records when each `overdue` item became due, and returns the items that have since passed the barrier: every
    /// storing machine has completed a catalogue sync, or has been awaited for seven grace periods.
    pub(super) async fn past_barrier(&self, overdue: Vec<Bytes>) -> Result<HashSet<Bytes>, StoreError> {
        let due = self.keep(overdue, TrashClock::now(&self.repair)).await?;
        let Some(first) = due.values().map(|due| due.running).min() else { return Ok(HashSet::new()) };
        let barrier = self.repair.barrier_past(LocalTime(first)).await;
        Ok(due.into_iter().filter(|(_, due)| Some(LocalTime(due.running)) <= barrier).map(|(key, _)| key).collect())
    }
}
