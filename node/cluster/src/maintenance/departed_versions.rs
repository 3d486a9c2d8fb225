//! Thins the *estates*: the versions of machines that have left (`docs/dev/roster.md`).
//!
//! Any storing machine signs the removal of what has been surplus for the longest trash period in the network. Every
//! other accepts it only by its own judgement and its own timer, so that no machine can erase history by signing early.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::atomic::Ordering,
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use p2p_node_store::StoreError;
use p2p_node_util::worker::{NextRound, RoundOutcome, Setback, TaskGroup, Worker, WorkerPlan, WorstSetback};
use p2p_protocol::{
    PeerId,
    catalogue::{EntrySubject, Publication, VersionKey},
    member_list::Departure,
};

use super::{
    timers::SavedTimers,
    trash::{DAY, check_interval, surplus_key},
};
use crate::{
    copies::repair::{RepairDeps, RepairService},
    names::{
        catalogue::{Catalogue, PublishError, excluded::SurplusVersion, now_milliseconds},
        trash_clock::TrashClock,
    },
};

/// Seconds for which the tombstone of a container stays: twice as long as an unwatched machine stays on the roster.
const TOMBSTONE_LIFE: u64 = 60 * 86_400;
/// Tombstones go at the turn of a week, on all machines at once. Catalogues that differ cannot be audited.
const WEEK: u64 = 7 * 86_400;
/// The storing machines that must have accepted a removal, before the time of this one's absence counts towards it.
const WITNESSES: usize = 2;

/// The surplus versions of one entry, lowest first, each with the key of its timers.
type SurplusEntry = Vec<(SurplusVersion, Bytes)>;

/// How far this node agrees to the removal of a version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RemovalConsent {
    None,
    /// Its period is over if that began while this node was away, or before it joined.
    IfWitnessed,
    /// Its period is over.
    Full,
}

struct DepartedVersionPruner {
    repair: RepairService,
    catalogue: Catalogue,
    period: Duration,
    /// When each version was found to be surplus; the earliest that it can have become so; when it fell due.
    starts: SavedTimers,
    earliest_starts: SavedTimers,
    ends: SavedTimers,
    /// Dates of two rounds in contact with the network. All that was surplus at the earlier has been found: the later
    /// may have come just before a catch-up.
    contacts: [u64; 2],
}

/// Looks after the estates until the node stops.
pub fn start(repair: RepairService, period: Duration, tasks: &TaskGroup) {
    let keeper = DepartedVersionPruner {
        catalogue: repair.deps().catalogue.clone(),
        period,
        starts: SavedTimers::new(&repair, "left/"),
        earliest_starts: SavedTimers::new(&repair, "left-earliest/"),
        ends: SavedTimers::new(&repair, "left-due/"),
        contacts: [repair.deps().catalogue_sync.contact_before_start(); 2],
        repair,
    };
    tasks.drive(WorkerPlan::periodic("estates", check_interval(period)), keeper);
}

impl Worker for DepartedVersionPruner {
    async fn round(&mut self) -> RoundOutcome {
        self.repair.deps().locate.discovered().await;
        self.catalogue.caught_up().await;
        self.update_tombstone_limit();
        let surplus = self.find_surplus().await?;
        let now = TrashClock::now(&self.repair);
        let keys = Vec::from_iter(surplus.iter().flatten().map(|(_, key)| key.clone()));
        let starts = self.starts.keep(keys.clone(), now).await?;
        let earliest = self.earliest_starts.keep(keys, TrashClock { date: self.contacts[0], ..now }).await?;

        let mut consents = BTreeMap::new();
        for (surplus, key) in surplus.iter().flatten() {
            let period = period_of(surplus, self.period);
            if starts[key].has_passed(period, now) {
                consents.insert(surplus.version.version_key(), RemovalConsent::Full);
            } else if now.date.saturating_sub(earliest[key].date) >= period.as_secs() {
                consents.insert(surplus.version.version_key(), RemovalConsent::IfWitnessed);
            }
        }
        self.accept_removals(&consents, now).await;
        self.note_contact(now).await;
        let ledger = self.catalogue.ledger();
        ledger.member_list.remove_notes(|| ledger.spent_notes()).await?;
        self.sign_removals(&surplus, &starts, now).await?;
        let until_next_week =
            Duration::from_secs(WEEK - ledger.member_list.now().saturating_sub(TOMBSTONE_LIFE) % WEEK);
        Ok(NextRound::After(check_interval(self.period).min(until_next_week)))
    }

    async fn woken(&mut self) {
        self.catalogue.ledger().deferred.news.notified().await;
    }
}

fn period_of(surplus: &SurplusVersion, trash_period: Duration) -> Duration {
    if surplus.stays_a_day { trash_period.max(DAY) } else { trash_period }
}

impl DepartedVersionPruner {
    async fn note_contact(&mut self, now: TrashClock) {
        let RepairDeps { locate, catalogue_sync, .. } = self.repair.deps();
        let is_alone = catalogue_sync.is_complete() && catalogue_sync.members().is_empty();
        let is_in_contact = locate.reachable() > 0 && self.catalogue.ledger().has_compared(Duration::ZERO).await;
        if (is_alone || is_in_contact) && now.date.abs_diff(self.contacts[1]) >= check_interval(self.period).as_secs() {
            self.contacts = [self.contacts[1], now.date];
        }
    }

    /// Lets the tombstones go that every watched machine has had. One that lacked them would bring their versions back.
    fn update_tombstone_limit(&self) {
        let shared = self.catalogue.member_list();
        let member_list = shared.current();
        let seen =
            member_list.entries().filter(|(peer, _)| member_list.is_watched(peer)).map(|(_, entry)| entry.last_seen);
        let limit =
            seen.map(|seen| seen.saturating_sub(WEEK)).fold(shared.now().saturating_sub(TOMBSTONE_LIFE), u64::min);
        self.catalogue.ledger().deferred.spent_before.store(limit - limit % WEEK, Ordering::Relaxed);
    }

    /// Reads the catalogue, if a machine with a note has published, and purges the spent tombstones on the way.
    /// Machines that are back count too: removals from before their return must still be accepted.
    async fn find_surplus(&self) -> Result<Vec<SurplusEntry>, StoreError> {
        let ledger = self.catalogue.ledger();
        let mut noted = BTreeSet::from_iter(ledger.member_list.lock().notes().map(|signed| signed.note().machine));
        noted.retain(|peer| ledger.map().has_publisher(peer) && !ledger.is_excluded(peer));
        let mut writers = HashMap::<EntrySubject, Vec<PeerId>>::new();
        let mut pages = self.catalogue.highest_pages();
        while !noted.is_empty()
            && let Some(page) = pages.try_next().await?
        {
            for highest in page.into_iter().filter(|highest| noted.contains(&highest.publisher)) {
                if ledger.is_spent(&highest) {
                    ledger.purge(&highest);
                } else if highest.lineage.snapshot_of.is_none() {
                    writers.entry(highest.subject()).or_default().push(highest.publisher);
                }
            }
        }
        let mut found: Vec<SurplusEntry> = Vec::new();
        for (subject, writers) in writers {
            for (entry, marked) in self.catalogue.surplus_of_departed(&subject, &writers) {
                let with_key = |surplus| {
                    let key = [&surplus_key(&surplus)[..], &marked.to_be_bytes()].concat().into();
                    (surplus, key)
                };
                found.push(entry.into_iter().map(with_key).collect());
            }
            tokio::task::coop::consume_budget().await;
        }
        // A lower version may be continued by a higher one alone, which can then go only after it.
        found.sort_by_key(|entry| entry.last().map(|(surplus, _)| surplus.version.version));
        Ok(found)
    }

    async fn accept_removals(&self, consents: &BTreeMap<VersionKey, RemovalConsent>, now: TrashClock) {
        let ledger = self.catalogue.ledger();
        let members = self.repair.deps().catalogue_sync.members();
        let has_missed_a_period =
            self.contacts[0] > 0 && now.date.saturating_sub(self.contacts[0]) >= self.period.as_secs();
        for removal in ledger.deferred.list() {
            let Some(dropped) = ledger.dropped_by(removal.signed.publication()) else { continue };
            let live = dropped.iter().filter(|old| !old.removed);
            let least = live.map(|old| consents.get(&old.version_key()).copied().unwrap_or(RemovalConsent::None)).min();
            let mut consent = match dropped.first() {
                None => RemovalConsent::Full,
                // Without content there is no timer.
                Some(last) if least != Some(RemovalConsent::None) && self.catalogue.can_spare(last) => {
                    least.unwrap_or(RemovalConsent::IfWitnessed)
                }
                Some(_) => RemovalConsent::None,
            };
            let mut needed = WITNESSES;
            if ledger
                .member_list
                .departure(&removal.signed.publication().publisher)
                .is_some_and(Departure::is_ephemeral)
            {
                // Two servers would otherwise disagree about the builds for as long as one had been off.
                needed = members.len().clamp(1, WITNESSES);
                // The builds that replaced the last one known here may have gone too, so that it looks like a head.
                if has_missed_a_period {
                    consent = consent.max(RemovalConsent::IfWitnessed);
                }
            }
            let is_witnessed = members.iter().filter(|peer| removal.holders.contains(peer)).count() >= needed;
            if consent == RemovalConsent::Full || consent == RemovalConsent::IfWitnessed && is_witnessed {
                ledger.accept_removal(removal.signed);
                ledger.notify_new();
            }
            tokio::task::yield_now().await;
        }
    }

    async fn sign_removals(
        &self,
        surplus: &[SurplusEntry],
        starts: &BTreeMap<Bytes, TrashClock>,
        now: TrashClock,
    ) -> Result<(), Setback> {
        let member_list = self.catalogue.member_list();
        // `status` names the machines that are too old.
        let Ok(longest) = member_list.current().longest_trash_seconds() else { return Ok(()) };
        let longest = self.period.max(Duration::from_secs(longest));
        // The others may have found a version one check later, and their seconds are rounded.
        let margin = 2 * check_interval(longest);
        let is_overdue = |(surplus, key): &&(SurplusVersion, Bytes)| {
            let publisher = &surplus.version.publisher;
            starts[key].has_passed(period_of(surplus, longest).saturating_add(margin), now)
                && *publisher != self.catalogue.ledger().local()
                && member_list.is_gone(publisher)
        };
        let mut overdue = Vec::new();
        if self.repair.deps().store.takes_copies() {
            overdue.extend(surplus.iter().flatten().filter(is_overdue).map(|(_, key)| key.clone()));
        }
        let is_waiting = !overdue.is_empty();
        let ended = self.ends.past_barrier(overdue).await?;
        if ended.is_empty() {
            return if is_waiting { Err(Setback::no_quorum()) } else { Ok(()) };
        }
        let mut worst = WorstSetback::default();
        // The catch-ups of the barrier may have brought a restoration, or a policy that retains more.
        for entry in self.find_surplus().await? {
            let Some((last, _)) = entry.into_iter().take_while(|(_, key)| ended.contains(key)).last() else { continue };
            if member_list.is_gone(&last.version.publisher) && self.catalogue.can_spare(&last.version) {
                let dated = Publication { time_milliseconds: now_milliseconds(), ..last.version };
                match self.catalogue.drop_on_behalf(dated).await {
                    // Another machine was first.
                    Err(PublishError::NotFound) => {}
                    outcome => worst.note(outcome),
                }
            }
        }
        worst.into_result()
    }
}
