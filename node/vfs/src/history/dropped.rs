//! Keeps versions dropped by `forget`, `rm --now` or a lower `--keep` restorable for the grace period.
//!
//! Their chunks stay that long anyway. Each machine records the dropped publications in a local list that catalogue
//! sync and merging never touch, so the machine that ran the command cannot erase it. Versions held by an archive are
//! restored in the same way.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashSet},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_cluster::{
    copies::{archive::HeldVersion, site_records::superseded},
    names::catalogue::now_milliseconds,
};
use p2p_node_content::inspect::ReadError;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::{
    boxed,
    worker::{NextRound, RoundOutcome, Worker, WorkerPlan, WorstSetback},
};
use p2p_protocol::catalogue::{EntrySubject, Lineage, Publication, SharedName};
use serde::{Deserialize, Serialize};

use super::History;
use crate::{Result, names::notices::FsNotice, records::KeyedByName as _};

const DROPPED: RecordTable<DropRecord> = RecordTable::json(RecordKind::Dropped).decoded_by(|_, value| {
    let record: DropRecord = serde_json::from_slice(value).ok()?;
    Publication::from_unsigned_bytes(&record.publication).is_ok().then_some(record)
});
pub(crate) const FORMATS: StoredFormats = &[&DROPPED];

#[derive(Serialize, Deserialize)]
struct DropRecord {
    name: String,
    /// When the version was dropped, in seconds of this machine's running time, which also times the chunks' grace
    /// period.
    since: u64,
    dropped_milliseconds: u64,
    /// A version, snapshot or trash tree, without its signature.
    publication: Vec<u8>,
    /// Whether another machine has dropped it, in which case an archive retains it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_foreign: bool,
}

/// A dropped publication, as one machine describes it to an archive that may never have seen it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SharedDrop {
    name: String,
    seconds_left: u64,
    dropped_milliseconds: u64,
    publication: Vec<u8>,
}

/// A version that a user has dropped, and that can still be restored.
#[derive(Clone, Debug)]
pub struct DroppedVersion {
    /// The version.
    pub version: Publication,
    /// When this machine learnt of the drop, in Unix milliseconds.
    pub dropped_milliseconds: u64,
    /// When its grace period ends (on an archive, its trash period), assuming that this machine keeps running.
    pub until_milliseconds: u64,
}

/// Presents a version that has left the catalogue as a snapshot, so that it can be restored although it is not in its
/// timeline.
fn as_snapshot(shared: &SharedName, name: &str, mut old: Publication) -> Option<Publication> {
    let own_line = if old.is_ordinary() { shared.timeline_of(&old) } else { None };
    let of_publisher = || shared.timelines().iter().find(|line| line.by(old.publisher).next().is_some());
    let line = own_line.or_else(of_publisher)?;
    let version = old.shown_number();
    old.mark_as_snapshot();
    let lineage = Lineage { origins: line.current().origins(), ..old.lineage.own_part() };
    Some(Publication { name: Some(name.to_owned()), version, floor: version, lineage, ..old })
}

fn key_of(name: &str, publication: &[u8]) -> Bytes {
    DROPPED.key(name, &blake3::hash(publication).as_bytes()[..16])
}

/// Returns the number of different versions among versions, snapshots and trash trees.
fn count_versions<'a>(kept: impl Iterator<Item = &'a Publication>) -> u64 {
    let numbers = kept.filter(|kept| !kept.is_trash_tree()).map(Publication::shown_number);
    numbers.collect::<HashSet<_>>().len() as u64
}

struct DropWatcher {
    history: History,
    /// Drops that are not yet recorded on disk, by name. They must be kept here, because the catalogue reports each
    /// only once.
    unlisted: BTreeMap<String, Vec<Publication>>,
    /// Whether an archive has been told of the drops from before the start.
    has_resumed: bool,
}

impl Worker for DropWatcher {
    async fn round(&mut self) -> RoundOutcome {
        let mut worst = WorstSetback::default();
        if !self.has_resumed {
            let resumed = self.history.hold_foreign_drops().await;
            self.has_resumed = resumed.is_ok();
            worst.note(resumed);
        }
        for name in Vec::from_iter(self.unlisted.keys().cloned()) {
            let listed = self.history.note_foreign_drop(&name, &self.unlisted[&name]).await;
            if listed.is_ok() {
                self.unlisted.remove(&name);
            }
            worst.note(listed);
        }
        // The notes of erasures and their revisions wake this worker too.
        self.history.review_erasures();
        worst.into_result()?;
        Ok(NextRound::WhenWoken)
    }

    async fn woken(&mut self) {
        for (name, dropped) in self.history.deps.catalogue.next_announced_drops().await {
            self.unlisted.entry(name).or_default().extend(dropped);
        }
    }
}

impl History {
    /// Runs a user's `command` that drops versions of `name`. The dropped versions are recorded as restorable and
    /// announced to the other machines, even if the command fails halfway. The caller holds the name's lock.
    pub(crate) async fn with_way_back<T>(&self, name: &str, command: impl Future<Output = Result<T>>) -> Result<T> {
        let before = self.deps.catalogue.kept_for(name);
        let outcome = command.await;
        // A failure to record the drop is not fatal, because the command may be needed to empty a full disk.
        if let Err(error) = self.note_own_drop(name, before).await {
            tracing::warn!(%error, "cannot list the dropped versions, so they may not be restorable");
        }
        outcome
    }

    #[boxed]
    async fn note_own_drop(&self, name: &str, mut dropped: Vec<Publication>) -> Result<()> {
        let catalogue = &self.deps.catalogue;
        let staying: BTreeSet<_> = catalogue.kept_for(name).iter().map(Publication::version_key).collect();
        dropped.retain(|old| !staying.contains(&old.version_key()));
        // Ignore other machines' versions, which their publishers may have pruned meanwhile.
        dropped.retain(|old| old.publisher == self.names().local() || catalogue.is_excluded(&old.publisher));
        if dropped.is_empty() {
            return Ok(());
        }
        let listed = self.list_as_dropped(name, &dropped, false).await;
        if self.names().shares_names() {
            catalogue.announce_drop(name, &dropped).await?;
        }
        Ok(listed?)
    }

    /// On an archive, releases the held versions that match `chosen`. They remain restorable for the grace period.
    pub(crate) async fn release_held(
        &self,
        subject: &EntrySubject,
        chosen: &(dyn Fn(&Publication) -> bool + Sync),
    ) -> Result<()> {
        let Some(archive) = &self.deps.archive else { return Ok(()) };
        if let EntrySubject::Name(name) = subject {
            let held = archive.held(Some(name))?.into_iter().map(|held| held.publication);
            // Listing the versions that are still to be fetched as this machine's own drops ends their download.
            let wanted = archive.wanted().into_iter();
            let wanted = wanted.filter(|version| self.deps.catalogue.name_behind(version).as_ref() == Some(name));
            if let Err(error) =
                self.list_as_dropped(name, &Vec::from_iter(held.chain(wanted).filter(chosen)), false).await
            {
                tracing::warn!(%error, "cannot list the dropped versions, so they may not be restorable");
            }
        }
        Ok(archive.release(subject, chosen).await?)
    }

    /// Returns the versions that this archive holds, of one name or of all content.
    pub(crate) fn held(&self, name: Option<&str>) -> Result<Vec<HeldVersion>> {
        Ok(self.deps.archive.as_ref().map(|archive| archive.held(name)).transpose()?.unwrap_or_default())
    }

    /// Starts the worker that records and reports versions dropped on other machines. It runs until the node stops.
    pub(crate) fn watch_drops(&self) {
        self.deps.tasks.drive(
            WorkerPlan::new("drops"),
            DropWatcher { history: self.clone(), unlisted: BTreeMap::new(), has_resumed: false },
        );
    }

    /// Returns up to `limit` of the dropped publications that this machine can restore.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub fn shared_drops(&self, limit: usize) -> Result<Vec<SharedDrop>, StoreError> {
        let share = |(_, record): (_, DropRecord)| {
            let seconds_left = self.grace_left(&record)?;
            let DropRecord { name, dropped_milliseconds, publication, .. } = record;
            Some(SharedDrop { name, seconds_left, dropped_milliseconds, publication })
        };
        Ok(DROPPED.readable_of(&self.deps.store, None)?.into_iter().filter_map(share).take(limit).collect())
    }

    /// Lists another machine's `drops` on this archive, and fetches them.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn take_drops(&self, drops: Vec<SharedDrop>) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        for SharedDrop { name, seconds_left, dropped_milliseconds, publication } in drops {
            let key = key_of(&name, &publication);
            // A listed publication may have been released here on purpose.
            if Publication::from_unsigned_bytes(&publication).is_ok()
                && DROPPED.get_readable(&self.deps.store, &key)?.is_none()
            {
                let passed = self.deps.grace_period.as_secs().saturating_sub(seconds_left);
                let since = self.names().now().saturating_sub(passed);
                let record = DropRecord { name, since, dropped_milliseconds, publication, is_foreign: true };
                changes.push((key, Some(DROPPED.encode(&record))));
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.deps.store.change_records(changes).await?;
        self.hold_foreign_drops().await
    }

    /// Makes an archive fetch and retain the listed versions that other machines have dropped.
    async fn hold_foreign_drops(&self) -> Result<(), StoreError> {
        let Some(archive) = &self.deps.archive else { return Ok(()) };
        for (_, record) in DROPPED.readable_of(&self.deps.store, None)? {
            if record.is_foreign
                && let Some(left) = self.grace_left(&record)
                && let Ok(version) = Publication::from_unsigned_bytes(&record.publication)
            {
                archive.hold(&[version], Duration::from_secs(left)).await?;
            }
        }
        Ok(())
    }

    async fn note_foreign_drop(&self, name: &str, dropped: &[Publication]) -> Result<(), StoreError> {
        if let Some(archive) = &self.deps.archive {
            archive.hold(dropped, self.deps.grace_period).await?;
        }
        self.list_as_dropped(name, dropped, true).await?;
        // An erasure has its own notice. The report that a machine has revised everything may arrive with the
        // revisions.
        let is_erasure = self.has_erasure(name);
        let unexplained = dropped.iter().filter(|old| !(is_erasure && self.is_revised(old)));
        for publisher in unexplained.map(|old| old.publisher).collect::<BTreeSet<_>>() {
            let machine = self.names().machine_name(&publisher);
            self.names().give_notice(FsNotice::Dropped { name: name.to_owned(), machine }).await?;
        }
        Ok(())
    }

    /// Returns whether the catalogue has a revision in place of `old`.
    fn is_revised(&self, old: &Publication) -> bool {
        let retained = self.deps.catalogue.version(&old.publisher, &old.key(), old.version);
        retained.is_some_and(|retained| retained.is_other_revision_of(old))
    }

    /// Returns the publications of `name` that are recorded as dropped because revisions have replaced them.
    pub(crate) fn revised_originals(&self, name: &str) -> Result<Vec<Publication>> {
        let records = DROPPED.readable_of(&self.deps.store, Some(name))?.into_iter();
        let records = records.filter(|(_, record)| self.grace_left(record).is_some());
        let listed = records.filter_map(|(_, record)| Publication::from_unsigned_bytes(&record.publication).ok());
        Ok(listed.filter(|old| self.is_revised(old)).collect())
    }

    /// Ends the way back to the dropped publication `old`.
    pub(crate) async fn unlist_dropped(&self, name: &str, old: &Publication) -> Result<(), StoreError> {
        let Ok(publication) = old.to_unsigned_bytes() else { return Ok(()) };
        self.deps.store.change_records(vec![(key_of(name, &publication), None)]).await
    }

    async fn list_as_dropped(&self, name: &str, dropped: &[Publication], is_foreign: bool) -> Result<(), StoreError> {
        let since = self.names().now();
        let dropped_milliseconds = now_milliseconds();
        let mut changes = Vec::new();
        // Encoding cannot fail for a publication that was signed.
        for publication in dropped.iter().filter_map(|old| old.to_unsigned_bytes().ok()) {
            let key = key_of(name, &publication);
            let record = DropRecord { name: name.to_owned(), since, dropped_milliseconds, publication, is_foreign };
            changes.push((key, Some(DROPPED.encode(&record))));
        }
        self.deps.store.change_records(changes).await
    }

    /// Returns the seconds that are left of a record's grace period.
    fn grace_left(&self, record: &DropRecord) -> Option<u64> {
        self.deps.grace_period.as_secs().checked_sub(self.names().now().saturating_sub(record.since))
    }

    /// Removes the records whose grace period is over.
    pub(crate) async fn expire_dropped(&self) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        for (key, record) in DROPPED.readable_of(&self.deps.store, None)? {
            if self.grace_left(&record).is_none() {
                changes.push((key, None));
            } else if record.since > self.names().now() {
                // The running-time clock goes back if the store's index is rebuilt.
                changes.push((key, Some(DROPPED.encode(&DropRecord { since: self.names().now(), ..record }))));
            }
        }
        if changes.is_empty() { Ok(()) } else { self.deps.store.change_records(changes).await }
    }

    /// Returns the publications recorded as dropped, of one name or of all, grouped by name.
    fn load_dropped(&self, name: Option<&str>) -> Result<BTreeMap<String, Vec<DroppedVersion>>> {
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        // Versions held by the archive come first, because they are kept longer than the same version's drop record.
        for HeldVersion { name, publication, withdrawn_milliseconds, left } in self.held(name)? {
            let Some(name) = name else { continue };
            found.entry(name).or_default().push(DroppedVersion {
                version: publication,
                dropped_milliseconds: withdrawn_milliseconds,
                until_milliseconds: now_milliseconds().saturating_add(left.as_secs().saturating_mul(1000)),
            });
        }
        for (_, record) in DROPPED.readable_of(&self.deps.store, name)? {
            if let Some(left) = self.grace_left(&record)
                && let Ok(version) = Publication::from_unsigned_bytes(&record.publication)
            {
                found.entry(record.name).or_default().push(DroppedVersion {
                    version,
                    dropped_milliseconds: record.dropped_milliseconds,
                    until_milliseconds: now_milliseconds().saturating_add(left.saturating_mul(1000)),
                });
            }
        }
        Ok(found)
    }

    /// Returns the trash trees recorded as dropped for the name of `version`.
    pub(super) fn dropped_trash_trees(&self, version: &Publication) -> Result<Vec<DroppedVersion>> {
        let name = version.name.as_deref().unwrap_or_default();
        Ok(self.load_dropped(Some(name))?.into_values().flatten().filter(|of| of.version.is_trash_tree()).collect())
    }

    /// Returns the dropped versions of one name or of all, sorted by name and then newest first. A snapshot is returned
    /// with the name and number of its version.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub fn dropped_versions(&self, name: Option<&str>) -> Result<Vec<DroppedVersion>> {
        let mut found = Vec::new();
        for listed in self.all_dropped(name)?.chunk_by(|a, b| a.version.name == b.version.name) {
            // Omit versions that are still retained: a snapshot can outlive its version, and vice versa.
            let kept = self.deps.catalogue.kept_for(listed[0].version.name.as_deref().unwrap_or_default());
            let mut seen: HashSet<_> = kept.iter().map(|kept| (kept.shown_number(), kept.root)).collect();
            found.extend(listed.iter().filter(|of| seen.insert((of.version.version, of.version.root))).cloned());
        }
        Ok(found)
    }

    /// Like [`dropped_versions`](Self::dropped_versions), but includes duplicates and versions that are still retained
    /// in another form.
    fn all_dropped(&self, name: Option<&str>) -> Result<Vec<DroppedVersion>> {
        let mut found = Vec::new();
        for (name, mut listed) in self.load_dropped(name)? {
            listed.sort_by_key(|of| (Reverse(of.version.shown_number()), of.version.is_snapshot()));
            listed.retain(|of| !of.version.is_trash_tree());
            let shared = self.names().writable(&name);
            for dropped in listed {
                let Some(version) = as_snapshot(&shared, &name, dropped.version) else { continue };
                found.push(DroppedVersion { version, ..dropped });
            }
        }
        Ok(found)
    }

    /// Returns the newest dropped version of the timeline of `head` that can be read and has `path`.
    pub(super) async fn last_dropped_with(&self, head: &Publication, path: &[String]) -> Result<Option<Publication>> {
        for DroppedVersion { version, .. } in self.dropped_versions(Some(head.name.as_deref().unwrap_or_default()))? {
            if version.origins().is_disjoint(&head.origins()) || !self.names().may_see(&version) {
                continue;
            }
            match self.names().link_in(&version, path).await {
                Ok(Some(_)) => return Ok(Some(version)),
                // Fail if an offline machine may have this version, or older content would be mistaken for the latest.
                Err(why) if !self.trees().is_lost(&why) => return Err(why),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns the dropped version in `NAME@VERSION/path`, and the path, which may be empty.
    pub(crate) fn find_dropped(&self, reference: &str) -> Result<Option<(Publication, Vec<String>)>> {
        let Some(asked) = self.deps.inspect.numbered_path(reference) else { return Ok(None) };
        let mut found: Vec<_> = self.all_dropped(Some(&asked.name))?.into_iter().map(|of| of.version).collect();
        // A far machine that is behind also keeps the last versions that it completed, and `status` may name one.
        let shared = self.names().writable(&asked.name);
        let kept = superseded(&self.deps.store)?.into_iter().filter(|old| old.name.as_ref() == Some(&asked.name));
        found.extend(kept.filter_map(|old| as_snapshot(&shared, &asked.name, old)));
        found.retain(|old| old.version == asked.version && asked.machine.is_none_or(|peer| old.publisher == peer));
        found.retain(|old| self.names().may_see(old));
        found.dedup_by_key(|old| old.root);
        if found.len() > 1 {
            let choices = found.iter().map(|old| self.names().exact_reference(old)).collect();
            return Err(ReadError::Ambiguous { name: asked.name, choices }.into());
        }
        Ok(found.pop().map(|version| (version, asked.path)))
    }

    /// Returns how many versions this machine would drop immediately if the name of `current` were removed, bypassing
    /// the trash.
    pub fn count_dropped_by_removal(&self, current: &Publication) -> u64 {
        let Some(name) = &current.name else { return u64::from(current.publisher == self.names().local()) };
        let catalogue = &self.deps.catalogue;
        let goes = |old: &&Publication| old.publisher == self.names().local() || catalogue.is_excluded(&old.publisher);
        let held = self.held(Some(name)).unwrap_or_default();
        count_versions(catalogue.kept_for(name).iter().filter(goes).chain(held.iter().map(|held| &held.publication)))
    }

    /// Returns how many versions an add under `name` would drop by changing their count to `keep`.
    pub fn count_dropped_by_keep(&self, name: &str, keep: u64) -> u64 {
        let name = self.names().published_form(name);
        let shared = self.names().writable(&name);
        let Some(line) = shared.timeline_by(&self.names().local()) else { return 0 };
        if keep == 0 || self.names().policy_of(line).keep == Some(keep) {
            return 0;
        }
        let staying = line.versions().iter().filter(|old| old.is_content()).zip(1..keep);
        let lowest = staying.last().map_or(u64::MAX, |(old, _)| old.version);
        let goes = |old: &&Publication| old.publisher == self.names().local() && old.shown_number() < lowest;
        count_versions(self.deps.catalogue.kept_for(&name).iter().filter(goes))
    }
}
