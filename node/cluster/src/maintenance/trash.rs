//! Empties the trash: withdraws this node's versions of names that were removed a trash period ago. It also drops the
//! versions of locked-out machines that have been surplus for a trash period.
//!
//! The period begins when this node first sees the trash marker, and the marker's own timestamp is ignored. Otherwise a
//! wrong clock on the removing machine, or a long time offline, could make this node delete content before it learns
//! that the content was restored.
//!
//! While a version's publisher is offline and has not left the network, the version keeps using space. `status` reports
//! this for a removed name, but not for individual deleted files.

use std::{collections::HashMap, time::Duration};

use crate::names::trash_clock::{OverdueTrash, TrashClock, check_interval};
use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, TaskGroup, Worker, WorkerPlan, WorstSetback};
use p2p_protocol::{
    PeerId,
    catalogue::{EntrySubject, Publication, Timeline},
    reconcile::Fingerprint,
};

use super::timers::SavedTimers;
use crate::{
    copies::repair::RepairService,
    names::catalogue::{Catalogue, excluded::SurplusVersion},
};

/// How long removed content can be restored, unless configured otherwise.
pub const DEFAULT_TRASH_PERIOD: Duration = Duration::from_secs(30 * 86_400);

/// The start of each timer, keyed by network tag, this node's entry key and the trash marker's timestamp. A surplus
/// version uses its own entry key and version number instead. A timer whose record is unreadable starts again.
pub(super) const TIMERS: RecordTable<TrashClock> =
    RecordTable::new(RecordKind::TrashTimer, |clock| clock.encode(), |_, value| TrashClock::decode(value));
pub(crate) const FORMATS: StoredFormats = &[&TIMERS];

/// Minimum time for which every edit is kept.
pub(super) const DAY: Duration = Duration::from_secs(25 * 3600);

/// Caches the surplus versions of locked-out machines, grouped by entry, because finding them scans the whole
/// catalogue.
#[derive(Default)]
struct ExcludedSurplus {
    /// The catalogue fingerprint and the number of locked-out machines for which `entries` was computed.
    found_in: Option<(Fingerprint, usize)>,
    entries: Vec<Vec<SurplusVersion>>,
}

impl ExcludedSurplus {
    async fn update(&mut self, catalogue: &Catalogue) -> Result<(), StoreError> {
        let excluded = catalogue.ledger().excluded_count();
        let state = Some((catalogue.fingerprint(), excluded));
        if excluded > 0 && self.found_in != state {
            self.entries = catalogue.surplus_of_excluded().await?;
            self.found_in = state;
        }
        Ok(())
    }
}

struct TrashEmptier {
    repair: RepairService,
    period: Duration,
    surplus: ExcludedSurplus,
    starts: SavedTimers,
    ends: SavedTimers,
    /// Timers for trashed content that other machines have published. They are used only to report overdue trash, and
    /// never delete anything.
    watched: SavedTimers,
}

/// Empties the trash until the node stops.
pub fn start(repair: RepairService, period: Duration, tasks: &TaskGroup) {
    let plan = WorkerPlan::periodic("trash", check_interval(period));
    let starts = SavedTimers::new(&repair, "");
    let ends = SavedTimers::new(&repair, "due/");
    let watched = SavedTimers::new(&repair, "watched/");
    let surplus = ExcludedSurplus::default();
    tasks.drive(plan, TrashEmptier { repair, period, surplus, starts, ends, watched });
}

impl Worker for TrashEmptier {
    async fn round(&mut self) -> RoundOutcome {
        self.repair.deps().locate.discovered().await;
        self.repair.deps().catalogue.caught_up().await;
        self.check().await?;
        Ok(NextRound::After(check_interval(self.period)))
    }
}

impl TrashEmptier {
    async fn check(&mut self) -> Result<(), Setback> {
        let catalogue = self.repair.deps().catalogue.clone();
        let local = catalogue.ledger().local();
        let mut trashed = catalogue.trashed().await;
        // An error is ignored here, so that the node still empties its own trash if it cannot save the timers for other
        // machines' trash.
        if let Ok(overdue) = self.find_overdue(&trashed).await {
            catalogue.set_overdue_trash(overdue);
        }
        trashed.retain(|line| line.keepers().iter().any(|keeper| *keeper == local || catalogue.is_excluded(keeper)));
        self.surplus.update(&catalogue).await?;

        let mut timers: Vec<_> = trashed.iter().map(|line| (self.mark_key(line.current()), self.period)).collect();
        for surplus in self.surplus.entries.iter().flatten() {
            let period = if surplus.stays_a_day { self.period.max(DAY) } else { self.period };
            timers.push((surplus_key(surplus), period));
        }
        let now = TrashClock::now(&self.repair);
        let starts = self.starts.keep(timers.iter().map(|(key, _)| key.clone()).collect(), now).await?;
        timers.retain(|(key, period)| starts[key].has_passed(*period, now));
        let ended = self.ends.past_barrier(timers.iter().map(|(key, _)| key.clone()).collect()).await?;
        if ended.is_empty() {
            return if timers.is_empty() { Ok(()) } else { Err(Setback::no_quorum()) };
        }
        let mut worst = WorstSetback::default();

        // The surplus is computed again, because the catalogue syncs that `past_barrier` waited for may have brought a
        // policy that retains more.
        self.surplus.update(&catalogue).await?;
        for entry in &self.surplus.entries {
            let last = entry.iter().take_while(|surplus| ended.contains(&surplus_key(surplus))).last();
            if let Some(last) = last {
                worst.note(catalogue.drop_on_behalf(last.version.clone()).await);
            }
        }
        let mut marks: HashMap<EntrySubject, Vec<Publication>> = HashMap::new();
        for line in &trashed {
            if ended.contains(&self.mark_key(line.current())) {
                marks.entry(line.current().subject()).or_default().push(line.current().clone());
            }
        }
        for (subject, marks) in marks {
            worst.note(catalogue.empty_trash(subject, marks).await);
        }
        worst.into_result()
    }

    async fn find_overdue(&self, trashed: &[Timeline]) -> Result<OverdueTrash, StoreError> {
        let catalogue = &self.repair.deps().catalogue;
        let is_other = |keeper: &PeerId| *keeper != catalogue.ledger().local() && !catalogue.is_excluded(keeper);
        let lines = Vec::from_iter(trashed.iter().filter(|line| line.keepers().iter().any(is_other)));
        let now = TrashClock::now(&self.repair);
        let starts = self.watched.keep(lines.iter().map(|line| self.mark_key(line.current())).collect(), now).await?;
        let mut overdue = OverdueTrash::new();
        for line in lines {
            let mark = line.current();
            if starts[&self.mark_key(mark)].has_passed(self.period, now) {
                for keeper in line.keepers().into_iter().filter(is_other) {
                    overdue.entry(keeper).or_default().insert(mark.name.as_ref().unwrap_or(&mark.label).clone());
                }
            }
        }
        Ok(overdue)
    }

    fn mark_key(&self, mark: &Publication) -> Bytes {
        let entry = mark.subject().key(&self.repair.deps().locate.local());
        [&entry.prefix()[..], &mark.time_milliseconds.to_be_bytes()].concat().into()
    }
}

pub(super) fn surplus_key(SurplusVersion { version, .. }: &SurplusVersion) -> Bytes {
    [&version.key().prefix()[..], &version.version.to_be_bytes()].concat().into()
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
