//! Empties the trash: withdraws this node's versions of what was removed a trash period ago.
//!
//! The period begins when this node finds the mark, and the mark's own time is ignored. Neither a wrong date on the
//! remover nor a long absence can therefore undo a restoration that this node has yet to hear of.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_store::StoreError;
use p2p_node_util::{boxed, worker::WorkerHandle};
use p2p_protocol::{
    catalogue::{EntrySubject, Publication},
    replication::LocalTime,
};
use tokio::time::sleep;

use super::rollout::ManifestRollout;
use crate::{
    copies::repair::{RepairDeps, RepairService},
    peers::clock_check::unix_seconds,
};

/// How long removed content can be restored, unless configured otherwise.
pub const DEFAULT_TRASH_PERIOD: Duration = Duration::from_secs(30 * 86_400);

/// Key prefix of the timers, followed by the network tag, this node's entry key and the mark's time.
const PREFIX: &[u8] = b"trash/";

/// Running time that must pass whatever the date says.
const MIN_RUNNING: Duration = Duration::from_secs(86_400);

/// The trash is checked this often per period, within the two bounds below.
const CHECKS_PER_PERIOD: u32 = 24;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

/// A moment on both of this node's clocks, in seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct TrashClock {
    date: u64,
    running: u64,
}

impl TrashClock {
    /// Returns whether a period that began at this moment is over. The date serves machines that are mostly off.
    fn has_passed(self, period: Duration, now: Self) -> bool {
        // Both clocks count whole seconds, so a difference can be almost a second too long.
        let since = |now: u64, then: u64| Duration::from_secs(now.saturating_sub(then).saturating_sub(1));
        let (running, date) = (since(now.running, self.running), since(now.date, self.date));
        running >= period || running >= MIN_RUNNING && date >= period
    }

    fn encode(self) -> Bytes {
        [self.date, self.running].map(u64::to_be_bytes).concat().into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [date, running, ..] = bytes.as_chunks().0 else { return None };
        Some(Self { date: u64::from_be_bytes(*date), running: u64::from_be_bytes(*running) })
    }
}

/// Empties the trash until the node stops.
#[boxed]
pub async fn run(repair: RepairService, rollout: ManifestRollout, period: Duration, work: WorkerHandle) {
    repair.deps().locate.discovered().await;
    repair.deps().catalogue.caught_up().await;
    let mut overdue_since = HashMap::new();
    loop {
        rollout.check_readers();
        match find_overdue(&repair, period).await {
            Ok(overdue) => withdraw(&repair, overdue, &mut overdue_since).await,
            Err(error) => tracing::debug!(%error, "cannot check the trash"),
        }
        work.idle();
        sleep((period / CHECKS_PER_PERIOD).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
    }
}

/// Starts and ends timers, and returns the marks whose period is over, with the keys of their timers.
async fn find_overdue(repair: &RepairService, period: Duration) -> Result<Vec<(Bytes, Publication)>, StoreError> {
    let RepairDeps { store, catalogue, locate, .. } = repair.deps();
    let prefix = [PREFIX, &catalogue.ledger().network_tag()].concat();
    let timers: BTreeMap<Bytes, Bytes> = store.each_record(&prefix).collect::<Result<_, _>>()?;
    let mut changes: BTreeMap<_, _> = timers.keys().map(|key| (key.clone(), None)).collect();
    let (now, local) = (TrashClock { date: unix_seconds(), running: repair.local_time().0 }, locate.local());
    let mut overdue = Vec::new();
    for line in catalogue.trashed().await {
        if !line.keepers().iter().any(|keeper| *keeper == local || catalogue.is_excluded(keeper)) {
            continue;
        }
        let mark = line.current();
        let key = [&prefix[..], &mark.subject().key(&local).prefix(), &mark.time_milliseconds.to_be_bytes()].concat();
        // The running clock goes back if the index is rebuilt.
        match timers.get(&key[..]).and_then(|timer| TrashClock::decode(timer)) {
            Some(found) if found.running <= now.running.saturating_add(MIN_RUNNING.as_secs()) => {
                changes.remove(&key[..]);
                overdue.extend(found.has_passed(period, now).then(|| (key.into(), mark.clone())));
            }
            _ => drop(changes.insert(key.into(), Some(now.encode()))),
        }
    }
    if !changes.is_empty() {
        store.change_records(changes.into_iter().collect()).await?;
    }
    Ok(overdue)
}

/// Withdraws what has been overdue since before the catch-ups that also guard garbage collection.
async fn withdraw(repair: &RepairService, overdue: Vec<(Bytes, Publication)>, since: &mut HashMap<Bytes, LocalTime>) {
    let now = repair.local_time();
    *since = overdue.iter().map(|(key, _)| (key.clone(), since.get(key).copied().unwrap_or(now))).collect();
    // The barrier forgets peers after a week, so it would not stop a machine that is back but still offline.
    let RepairDeps { catalogue, catch_up, .. } = repair.deps();
    let has_members = catch_up.members_at_start().iter().any(|member| !catalogue.is_excluded(member));
    if overdue.is_empty() || has_members && !catalogue.ledger().has_compared(Duration::ZERO).await {
        return;
    }
    let Ok(Some(barrier)) = repair.barrier().await else { return };
    let mut ended: HashMap<EntrySubject, Vec<Publication>> = HashMap::new();
    for (key, mark) in overdue {
        if since[&key] <= barrier {
            ended.entry(mark.subject()).or_default().push(mark);
        }
    }
    for (subject, marks) in ended {
        if let Err(error) = catalogue.empty_trash(subject, marks).await {
            tracing::debug!(%error, "cannot empty the trash");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_date_neither_empties_the_trash_at_once_nor_keeps_it_for_ever() {
        let days = |date: u64, running: u64| TrashClock { date: date * 86_400, running: running * 86_400 };
        let has_passed = |date, running| days(100, 10).has_passed(DEFAULT_TRASH_PERIOD, days(date, running));
        assert!(!has_passed(129, 39));
        assert!(has_passed(131, 12), "a laptop is mostly off");
        assert!(!has_passed(9000, 10), "the date jumped ahead, or the machine was away");
        assert!(has_passed(0, 41), "the date jumped back");
    }
}
