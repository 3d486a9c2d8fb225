//! Prunes the old versions of machines that have left the network (`docs/dev/membership.md`).
//!
//! A version is *surplus* if its publisher would have dropped it, had it stayed. Any storing machine may sign the
//! removal of a version that has been surplus for the longest trash period in the network. Every other machine accepts
//! the removal only once it has itself found the version surplus and its own timer has expired, so that no machine can
//! erase history by signing early.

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
    trash::{DAY, surplus_key},
};
use crate::{
    copies::repair::{RepairDeps, RepairService},
    names::{
        catalogue::{Catalogue, PublishError, excluded::SurplusVersion, now_milliseconds},
        trash_clock::{TrashClock, check_interval},
    },
};

/// Seconds for which the tombstones of an ephemeral machine, such as a container, are kept. This is twice as long as
/// such a machine stays on the member list after it falls silent.
const TOMBSTONE_LIFE: u64 = 60 * 86_400;
/// One week in seconds. Tombstones expire at week boundaries so that all machines delete them at the same time, because
/// catalogues that differ cannot be audited.
const WEEK: u64 = 7 * 86_400;
/// Number of storing machines that must have accepted a removal before this node counts its own offline time towards
/// the removal's waiting period.
const WITNESSES: usize = 2;

/// The surplus versions of one catalogue entry, lowest first, each with the key under which its timers are saved.
type SurplusEntry = Vec<(SurplusVersion, Bytes)>;

/// Whether this node agrees to the removal of a version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RemovalConsent {
    None,
    /// The waiting period is over only if it began while this node was offline or before it joined. The removal is
    /// accepted if enough other machines have accepted it.
    IfWitnessed,
    /// The waiting period is over by this node's own timer.
    Full,
}

struct DepartedVersionPruner {
    repair: RepairService,
    catalogue: Catalogue,
    period: Duration,
    /// Three timers per version: when this node found it to be surplus (`starts`), the earliest time at which it can
    /// have become surplus (`earliest_starts`), and when its removal became due (`ends`).
    starts: SavedTimers,
    earliest_starts: SavedTimers,
    ends: SavedTimers,
    /// Unix times of the last two recorded rounds in which this node was in contact with the network, earlier first.
    /// Every version that was surplus at the earlier time has been found. The later time gives no such guarantee,
    /// because that round may have run just before a catalogue sync.
    contacts: [u64; 2],
}

/// Starts the worker that prunes departed machines' versions. It runs until the node stops.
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

    /// Updates the time before which tombstones may be deleted. A tombstone must first have reached every machine that
    /// the member list watches, because a machine that missed it would bring the removed versions back.
    fn update_tombstone_limit(&self) {
        let shared = self.catalogue.member_list();
        let member_list = shared.current();
        let seen =
            member_list.entries().filter(|(peer, _)| member_list.is_watched(peer)).map(|(_, entry)| entry.last_seen);
        let limit =
            seen.map(|seen| seen.saturating_sub(WEEK)).fold(shared.now().saturating_sub(TOMBSTONE_LIFE), u64::min);
        self.catalogue.ledger().deferred.spent_before.store(limit - limit % WEEK, Ordering::Relaxed);
    }

    /// Finds the surplus versions of publishers that have a membership note, and deletes expired tombstones along the
    /// way. The catalogue is scanned only if such a publisher exists.
    ///
    /// Machines that have returned are included, because removals signed before their return must still be accepted.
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
                } else if highest.is_ordinary() {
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
        // Lower versions are removed first. A higher version may be the only one that supersedes a lower version, and
        // can then be removed only after it.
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
                // If the removal drops no live version, there is no timer to consult, so it needs witnesses.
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
                // For an ephemeral publisher, fewer witnesses suffice in a small network. Otherwise two servers would
                // disagree about its versions for as long as one of them had been offline.
                needed = members.len().clamp(1, WITNESSES);
                // After a long absence, the versions that superseded the last one known here may have been removed too.
                // That version then looks like a head and never becomes surplus, so the witnesses decide.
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
        let Some(longest) = member_list.current().longest_trash_seconds() else { return Ok(()) };
        let longest = self.period.max(Duration::from_secs(longest));
        // The margin allows for other machines having found the version one check later, and for timers being rounded
        // to seconds.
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
        // The surplus is computed again, because the catalogue syncs that `past_barrier` waited for may have brought a
        // restored version, or a policy that retains more.
        for entry in self.find_surplus().await? {
            let Some((last, _)) = entry.into_iter().take_while(|(_, key)| ended.contains(key)).last() else { continue };
            if member_list.is_gone(&last.version.publisher) && self.catalogue.can_spare(&last.version) {
                let dated = Publication { time_milliseconds: now_milliseconds(), ..last.version };
                match self.catalogue.drop_on_behalf(dated).await {
                    // Another machine has already signed this removal.
                    Err(PublishError::NotFound) => {}
                    outcome => worst.note(outcome),
                }
            }
        }
        worst.into_result()
    }
}
