//! Distinguishes versions that a user has dropped from versions that were pruned automatically (`SPEC.md`, "Dropped
//! versions").
//!
//! Both look the same in the catalogue, because both only raise an entry's floor. After a user's command, the publisher
//! therefore *announces* the version numbers that were dropped. The announcement and the new floors can arrive in any
//! order, so every node remembers for a while which versions other publishers dropped.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    ops::Range,
    sync::Mutex,
    time::Duration,
};

use p2p_node_util::{boxed, lock};
use p2p_protocol::catalogue::{
    CatalogueMap, EntryKey, EntrySubject, HiddenKind, HiddenName, MAX_VERSIONS, Note, NoteKind, Publication, RoleMark,
    SnapshotSeries,
};
use tokio::{sync::Notify, time::Instant};

use super::{Catalogue, CataloguePublisher, LiveChange, PublishError, ledger::PublishDecision, notes::as_note};

/// The number of ranges in an announcement: one for the name's own entry, and then one for each series.
const RANGES: usize = 1 + SnapshotSeries::ALL.len();
/// How long a dropped version is remembered while its announcement is awaited. If gossip loses the announcement, the
/// next catalogue sync delivers it.
const PATIENCE: Duration = Duration::from_mins(15);
/// Maximum number of dropped versions that await an announcement: about 1 MiB, enough for the longest history and as
/// many snapshots.
const MAX_WAITING: usize = 2 * MAX_VERSIONS;

/// Identifies the announcement entry, and the range within it, that would list a publication as dropped.
struct AnnouncedAt {
    name: String,
    /// Less than [`RANGES`].
    range: usize,
}

impl AnnouncedAt {
    fn of(publication: &Publication) -> Option<Self> {
        let name = publication.name.as_ref()?;
        if publication.is_ordinary() {
            return Some(Self { name: HiddenKind::Dropped.name(name), range: 0 });
        }
        let entry = publication.hidden_name()?;
        let series = SnapshotSeries::ALL.into_iter().position(|series| entry.kind == HiddenKind::Series(series))?;
        Some(Self { name: HiddenName { kind: HiddenKind::Dropped, ..entry }.to_string(), range: 1 + series })
    }
}

/// Reads the dropped numbers of one entry from an announcement's label.
fn announced_numbers(announcement: &Publication, range: usize) -> Option<Range<u64>> {
    let (start, end) = announcement.label.split(' ').nth(range)?.split_once('-')?;
    Some(start.parse().ok()?..end.parse().ok()?)
}

struct WaitingDrop {
    publication: Publication,
    at: AnnouncedAt,
    since: Instant,
}

/// The versions that other publishers have dropped recently.
#[derive(Default)]
pub(super) struct RecentDrops {
    waiting: Mutex<VecDeque<WaitingDrop>>,
    /// The publications that revisions have replaced, each with its revision. They need no announcement.
    revised: Mutex<Vec<[Publication; 2]>>,
    may_be_announced: Notify,
}

impl RecentDrops {
    /// Records the versions that were dropped by merging `merged`, another publisher's publication, into `map`.
    /// `changes` are the effects of that merge.
    pub(super) fn observe(&self, map: &CatalogueMap, merged: &Publication, changes: &[LiveChange]) {
        let mut waiting = lock(&self.waiting);
        for change in changes {
            if let LiveChange::Dropped(old) = change
                && old.version == merged.version
                && !merged.removed
                && old.is_other_revision_of(merged)
                && lock(&self.revised).len() < MAX_WAITING
            {
                lock(&self.revised).push([old.clone(), merged.clone()]);
                self.may_be_announced.notify_one();
            }
            if let LiveChange::Dropped(old) = change
                && old.is_content()
                && old.version < merged.floor
                && let Some(at) = AnnouncedAt::of(old)
            {
                if map.current(&old.publisher, &EntryKey::named(&old.publisher, &at.name)).is_some() {
                    self.may_be_announced.notify_one();
                }
                waiting.push_back(WaitingDrop { publication: old.clone(), at, since: Instant::now() });
            }
        }
        while waiting.len() > MAX_WAITING || waiting.front().is_some_and(|first| first.since.elapsed() > PATIENCE) {
            waiting.pop_front();
        }
        if merged.removed && !merged.is_ordinary() {
            self.may_be_announced.notify_one();
        }
    }
}

impl Catalogue {
    /// Returns the publications that keep content of a name, as they were signed: versions, snapshots and trash trees.
    pub fn kept_for(&self, name: &str) -> Vec<Publication> {
        let mut kept: Vec<_> = self.writable(name).versions().cloned().collect();
        for series in SnapshotSeries::ALL {
            let series = self.writable(&series.name(name));
            kept.extend(series.versions().filter(|of| !of.is_ordinary()).cloned());
        }
        kept.retain(Publication::is_content);
        kept
    }

    /// Returns each machine's latest drop announcement for a name, and each machine's requests to forget versions of
    /// the name.
    pub fn notes_of_drops(&self, name: &str) -> Vec<Publication> {
        let mut notes = self.current_with_name(&HiddenKind::Dropped.name(name));
        for origin in self.writable(name).timelines().iter().flat_map(|line| line.current().origins()) {
            notes.extend(self.current_with_name(&NoteKind::Forget.entry_name(name, &origin)));
        }
        notes
    }

    /// Returns the keys of all machines' entries that have held content of a name or unnamed root, including snapshot
    /// series.
    pub(crate) fn entries_of(&self, subject: &EntrySubject) -> Vec<EntryKey> {
        let publications = match subject {
            EntrySubject::Root(root) => self.all_with_root(root).into_iter().filter(|of| of.name.is_none()).collect(),
            EntrySubject::Name(name) => {
                let hidden = SnapshotSeries::ALL.iter().flat_map(|series| self.current_with_name(&series.name(name)));
                [self.current_with_name(name), hidden.collect()].concat()
            }
        };
        Vec::from_iter(publications.iter().map(Publication::key).collect::<BTreeSet<_>>())
    }

    /// Returns the name that a version, snapshot or trash tree belongs to, if it can be determined.
    pub fn name_behind(&self, publication: &Publication) -> Option<String> {
        if publication.is_ordinary() {
            return publication.name.clone();
        }
        matches!(publication.hidden_name()?.kind, HiddenKind::Series(_)).then(|| self.name_with_hidden(publication))?
    }

    /// Waits until an announcement may have arrived, and returns the publications that users of other machines have
    /// dropped or revised, by name. The result may be empty. Cancel-safe; supports one waiter.
    #[boxed]
    pub async fn next_announced_drops(&self) -> HashMap<String, Vec<Publication>> {
        let recent = &self.ledger.recent_drops;
        recent.may_be_announced.notified().await;
        // The `waiting` lock is released before the map is read. A merge takes the two locks in the opposite order, so
        // holding both could deadlock.
        let mut announcements: HashMap<_, _> =
            lock(&recent.waiting).iter().map(|old| ((old.publication.publisher, old.at.name.clone()), None)).collect();
        for ((publisher, name), found) in &mut announcements {
            if let Some(announcement) = self.current(publisher, &EntryKey::named(publisher, name))
                && let Some(subject) = self.subject_of(&announcement)
            {
                *found = Some((announcement, subject));
            }
        }
        let mut dropped: HashMap<_, Vec<_>> = HashMap::new();
        let revised = std::mem::take(&mut *lock(&recent.revised));
        for [old, revision] in revised {
            if let Some(name) = self.name_behind(&revision) {
                dropped.entry(name).or_default().push(old);
            }
        }
        lock(&recent.waiting).retain(|WaitingDrop { publication, at, .. }| {
            if let Some(Some((announcement, name))) = announcements.get(&(publication.publisher, at.name.clone()))
                && announced_numbers(announcement, at.range).is_some_and(|all| all.contains(&publication.version))
            {
                dropped.entry(name.clone()).or_default().push(publication.clone());
                return false;
            }
            true
        });
        dropped
    }

    /// Returns the name that an announcement is about.
    fn subject_of(&self, announcement: &Publication) -> Option<String> {
        announcement.removed.then(|| self.name_with_hidden(announcement))?
    }

    /// Returns the name to which `hidden`, a publication in a hidden entry, belongs. A long name is truncated in the
    /// entry's name, and is found through the publication's root instead.
    fn name_with_hidden(&self, hidden: &Publication) -> Option<String> {
        let entry = hidden.hidden_name()?;
        if entry.belongs_to(entry.stem) {
            return Some(entry.stem.to_owned());
        }
        self.all_with_root(&hidden.root).into_iter().filter_map(|of| of.name).find(|name| entry.belongs_to(name))
    }
}

impl CataloguePublisher {
    /// Announces to the other machines that this node dropped these publications of a name at a user's request.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    #[boxed]
    pub async fn announce_drop(&self, name: &str, dropped: &[Publication]) -> Result<(), PublishError> {
        let mut numbers: [Vec<u64>; RANGES] = Default::default();
        for own in dropped.iter().filter(|of| of.publisher == self.ledger.local()) {
            if let Some(at) = AnnouncedAt::of(own) {
                numbers[at.range].push(own.version);
            }
        }
        // The announcement repeats the newest version's root, by which receivers find a name that is too long to fit in
        // the announcement's entry name.
        let Some(newest) = self.writable(name).versions().next().cloned() else { return Ok(()) };
        let name = HiddenKind::Dropped.name(name);
        let announcing = self.publish_derived(EntrySubject::Name(name.clone()), move |earlier, local| {
            let last = earlier.versions().filter(|of| of.publisher == local).max_by_key(|own| own.version);
            // If the entry has content, a user has chosen this name for their own data, and it must not be overwritten.
            if last.is_some_and(|last| !last.removed) {
                return None;
            }
            let mut ranges = Vec::new();
            for (range, mut numbers) in numbers.into_iter().enumerate() {
                // Each range includes the previous announcement's range, because a machine that was offline sees only
                // the latest announcement.
                if let Some(before) = last.and_then(|last| announced_numbers(last, range))
                    && !before.is_empty()
                {
                    numbers.extend([before.start, before.end - 1]);
                }
                let start = numbers.iter().min().unwrap_or(&0);
                let end = numbers.iter().max().map_or(0, |highest| highest.saturating_add(1));
                ranges.push(format!("{start}-{end}"));
            }
            let version = last.map_or(0, |last| last.version).checked_add(1)?;
            Some(PublishDecision::Publish(Publication {
                publisher: local,
                name: Some(name),
                label: ranges.join(" "),
                lineage: RoleMark::note(Note::Dropped { newest: newest.version }).into(),
                ..as_note(newest, version)
            }))
        });
        announcing.await.map(drop)
    }
}
