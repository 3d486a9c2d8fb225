//! Retains versions on an archive (a node that stores every chunk) after they are withdrawn from the catalogue.
//!
//! A version is *whole* once this node has all its chunks, and *withdrawn* once it has left the catalogue. The archive
//! *holds* a withdrawn version by pinning it for the trash period.
//!
//! ```text
//! live ──whole here──▶ recorded ──withdrawn──▶ held, as a pin ──trash period──▶ record removed
//!                                       └──▶ not held (`rules.rs`) ───────────▶ record removed
//! ```
//!
//! A version is recorded while it is still live, so missing the withdrawal event is harmless: the set of held versions
//! can be derived from the records and the catalogue at any time. The repair loop fetches the chunks, and the indexer
//! adds their references.

mod expiry;
pub(crate) mod record;
mod rules;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::{boxed, lock};
use p2p_protocol::{
    catalogue::{EntryKey, EntrySubject, Publication},
    replication::{PIN, history::HistoryVersions, indexer::IndexerSource},
};
use tokio::{sync::Notify, time::Instant};

use self::{
    record::{ARCHIVED, ArchiveRecord, IS_ARCHIVE, PREFIX, entry_prefix},
    rules::{HeldAs, held_as},
};
use super::references::{ReferenceTable, short_hash};
use crate::names::catalogue::{Catalogue, migrate::is_stored, now_milliseconds};

/// Number of records read per page, which takes about a millisecond.
const PAGE_RECORDS: usize = 128;

/// A version that has left the catalogue but that the archive still retains.
#[derive(Clone, Debug)]
pub struct HeldVersion {
    /// The name that the version belongs to. The publication of a snapshot or trash tree carries a different name.
    pub name: Option<String>,
    /// The version, snapshot or trash tree.
    pub publication: Publication,
    /// When the archive noticed the withdrawal, in Unix milliseconds.
    pub withdrawn_milliseconds: u64,
    /// The minimum remaining retention time, counted only while this node runs.
    pub left: Duration,
}

impl HeldVersion {
    /// Returns the publication with the name and version number that users see, or `None` for a trash tree.
    pub fn into_version(self) -> Option<Publication> {
        let version = self.publication.shown_number();
        (!self.publication.is_trash_tree()).then_some(Publication {
            name: self.name,
            version,
            floor: version,
            ..self.publication
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RecordFate {
    Live,
    Held(HeldAs),
    /// The version has left the catalogue, and the archive does not retain it.
    Surplus,
}

/// Records of the versions whose chunks this archive has stored completely. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ArchiveRecords(Arc<ArchiveRecordsInner>);

#[derive(Debug)]
struct ArchiveRecordsInner {
    store: Store,
    catalogue: Catalogue,
    references: ReferenceTable,
    trash_period: Duration,
    /// Lock that serialises read-modify-write updates of the records.
    changing: tokio::sync::Mutex<()>,
    /// The catalogue entries that may have withdrawn versions.
    withdrawn: Mutex<BTreeSet<EntryKey>>,
    /// The catalogue entries whose retained versions have changed since the indexer last called `next_pruned`.
    pruned: Mutex<BTreeSet<EntryKey>>,
    has_pruned: Notify,
    /// The dropped versions that are not whole here, each with the time until which other machines keep its chunks.
    wanted: Mutex<BTreeMap<(EntryKey, u64), (Publication, Instant)>>,
    has_wanted: Notify,
}

/// Returns whether the store is an archive. An explicit `setting` is persisted; `None` uses the persisted value.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn resolve_setting(store: &Store, setting: Option<bool>) -> Result<bool, StoreError> {
    let remembered = IS_ARCHIVE.get_readable(store, IS_ARCHIVE.prefix())?.is_some();
    match setting {
        Some(true) if !remembered => {
            IS_ARCHIVE.put(store, IS_ARCHIVE.prefix(), &()).await?;
        }
        Some(false) if remembered => {
            store.remove_records(PREFIX).await?;
            store.remove_record(IS_ARCHIVE.prefix().into()).await?;
        }
        _ => {}
    }
    Ok(setting.unwrap_or(remembered))
}

/// Returns the recorded versions that have left the catalogue, read from the store of a stopped node. Blocks.
///
/// # Errors
/// Fails if the store fails.
pub fn withdrawn_versions(store: &Store) -> Result<Vec<Publication>, StoreError> {
    let mut versions = Vec::new();
    for record in ARCHIVED.each_readable(store, PREFIX) {
        let (_, ArchiveRecord { publication, is_released, .. }) = record?;
        if !is_released && !is_stored(store, &publication)? {
            versions.push(publication);
        }
    }
    Ok(versions)
}

impl ArchiveRecords {
    /// Opens the archive's records. Versions that leave the catalogue are retained for `trash_period`.
    pub fn new(store: Store, catalogue: Catalogue, references: ReferenceTable, trash_period: Duration) -> Self {
        Self(Arc::new(ArchiveRecordsInner {
            store,
            catalogue,
            references,
            trash_period,
            changing: tokio::sync::Mutex::default(),
            withdrawn: Mutex::default(),
            pruned: Mutex::default(),
            has_pruned: Notify::new(),
            wanted: Mutex::default(),
            has_wanted: Notify::new(),
        }))
    }

    /// Returns whether `version` is recorded as completely stored on this node. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if the store fails. The same applies to the other methods of this type.
    pub fn is_whole(&self, version: &Publication) -> Result<bool, StoreError> {
        Ok(self.record_of(version)?.is_some())
    }

    /// Returns a completely stored version of the same catalogue entry, which is likely to share most chunks with
    /// `version`.
    pub fn whole_neighbour(&self, version: &Publication) -> Result<Option<Publication>, StoreError> {
        let neighbour = match self.below(version)? {
            Some(below) => Some(below),
            None => self.highest(&version.key(), 1)?.pop(),
        };
        Ok(neighbour.map(|record| record.publication))
    }

    /// Records that this machine has all chunks of a version. Durable on return.
    #[boxed]
    pub async fn note_whole(&self, version: &Publication) -> Result<(), StoreError> {
        let _changing = self.0.changing.lock().await;
        let mut record = ArchiveRecord::new(version, self.0.catalogue.name_behind(version), self.now());
        // A machine restored from a backup can reuse a version number. The existing record is kept, because that
        // machine republishes one of the two versions under a new number.
        if ARCHIVED.get_readable(&self.0.store, &record.key())?.is_some() {
            return Ok(());
        }
        let mut below = self.below(version)?;
        rules::place(&mut record, below.as_mut(), self.highest(&version.key(), 1)?.first());
        if lock(&self.0.wanted).remove(&(version.key(), version.version)).is_some() {
            rules::move_up(&mut record);
        }
        let changes = below.iter().chain([&record]).map(|record| (record.key(), Some(record.encode())));
        self.0.store.change_records(changes.collect()).await?;
        if !self.is_live(version) {
            self.on_pruned(version.key());
        }
        Ok(())
    }

    /// Retains every version in `dropped`, which a user's command removed. Unlike automatic pruning, such a command
    /// leaves no snapshot or trash copy to restore from. Versions that are not whole here are fetched, for as long as
    /// they are `restorable`.
    #[boxed]
    pub async fn hold(&self, dropped: &[Publication], restorable: Duration) -> Result<(), StoreError> {
        let _changing = self.0.changing.lock().await;
        let mut changes = Vec::new();
        for version in dropped {
            let Some(mut record) = self.record_of(version)? else {
                let until = Instant::now() + restorable;
                lock(&self.0.wanted).insert((version.key(), version.version), (version.clone(), until));
                self.0.has_wanted.notify_one();
                continue;
            };
            if rules::move_up(&mut record) {
                changes.push((record.key(), Some(record.encode())));
            }
        }
        self.0.store.change_records(changes).await?;
        dropped.iter().for_each(|version| self.on_pruned(version.key()));
        Ok(())
    }

    /// Returns the dropped versions that are not whole here, but can still be restored.
    pub fn wanted(&self) -> Vec<Publication> {
        let mut wanted = lock(&self.0.wanted);
        wanted.retain(|_, (_, until)| Instant::now() < *until);
        wanted.values().map(|(version, _)| version.clone()).collect()
    }

    /// Waits until [`wanted`](Self::wanted) has grown. Cancel-safe; supports one waiter.
    pub async fn next_wanted(&self) {
        self.0.has_wanted.notified().await;
    }

    /// Returns whether `version` is in the catalogue or is [`wanted`](Self::wanted).
    pub fn is_restorable(&self, version: &Publication) -> bool {
        let until = lock(&self.0.wanted).get(&(version.key(), version.version)).map(|(_, until)| *until);
        until.is_some_and(|until| Instant::now() < until) || self.is_live(version)
    }

    /// Returns the withdrawn versions that the archive retains for `name`, or for all content if it is `None`. Blocks
    /// on the disk.
    pub fn held(&self, name: Option<&str>) -> Result<Vec<HeldVersion>, StoreError> {
        let entries = match name {
            Some(name) => self.0.catalogue.entries_of(&EntrySubject::Name(name.to_owned())),
            None => lock(&self.0.withdrawn).iter().copied().collect(),
        };
        let mut held = Vec::new();
        for entry in entries {
            for (record, _) in self.held_in(&entry)? {
                held.push(HeldVersion {
                    withdrawn_milliseconds: record.withdrawal.map_or_else(now_milliseconds, |at| at.milliseconds),
                    left: self.time_left(&record),
                    name: record.name,
                    publication: record.publication,
                });
            }
        }
        Ok(held)
    }

    /// Stops retaining the versions of `subject` that `chosen` selects. Withdrawn versions are released now, and live
    /// versions when they are withdrawn. Only a command on this machine may call this.
    #[boxed]
    pub async fn release(
        &self,
        subject: &EntrySubject,
        chosen: &(dyn Fn(&Publication) -> bool + Sync),
    ) -> Result<(), StoreError> {
        let _changing = self.0.changing.lock().await;
        for entry in self.0.catalogue.entries_of(subject) {
            lock(&self.0.wanted).retain(|(of, _), (version, _)| *of != entry || !chosen(version));
            let mut records = self.highest(&entry, usize::MAX)?;
            records.retain(|record| !record.is_released && chosen(&record.publication));
            let release = |record| ArchiveRecord { is_released: true, ..record };
            let changes = records.into_iter().map(release).map(|record| (record.key(), Some(record.encode())));
            self.0.store.change_records(changes.collect()).await?;
            self.on_pruned(entry);
        }
        Ok(())
    }

    /// Replaces a held version with its `revision`, for the rest of its retention time.
    #[boxed]
    pub async fn revise(&self, revision: Publication) -> Result<(), StoreError> {
        let _changing = self.0.changing.lock().await;
        let Some(old) = self.record_of(&revision)? else { return Ok(()) };
        let record = ArchiveRecord { publication: revision, ..old };
        self.0.store.put_record(record.key(), record.encode()).await?;
        self.on_pruned(record.publication.key());
        Ok(())
    }

    /// Records that `version` has left the catalogue, and returns whether the archive retains it.
    pub(super) fn on_dropped(&self, version: &Publication) -> Result<bool, StoreError> {
        let Some(record) = self.record_of(version)? else { return Ok(false) };
        lock(&self.0.withdrawn).insert(version.key());
        let above = self.highest(&version.key(), rules::LATEST)?.iter().position(|other| *other == record);
        Ok(held_as(&record, above.unwrap_or(usize::MAX)).is_some())
    }

    /// Reads the page of records after `cursor`, advances `cursor`, and returns the catalogue entries in that page that
    /// have a withdrawn version. Returns `None` at the end. Blocks on the disk.
    pub(super) fn next_withdrawn(&self, cursor: &mut Option<Bytes>) -> Result<Option<BTreeSet<EntryKey>>, StoreError> {
        let page = ARCHIVED.page(&self.0.store, PREFIX, cursor.as_deref(), PAGE_RECORDS)?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        *cursor = Some(last.clone());
        let records = page.into_iter().map(|(_, record)| record);
        let withdrawn = records.filter(|record| !self.is_live(&record.publication));
        let entries: BTreeSet<_> = withdrawn.map(|record| record.publication.key()).collect();
        lock(&self.0.withdrawn).extend(&entries);
        Ok(Some(entries))
    }

    /// Waits until the retained versions of some entries change without a change to the catalogue, and returns those
    /// entries. Cancel-safe; supports one waiter.
    pub(super) async fn next_pruned(&self) -> BTreeSet<EntryKey> {
        self.0.has_pruned.notified().await;
        std::mem::take(&mut lock(&self.0.pruned))
    }

    /// Returns the pins that protect the retained versions of `entry`, keyed by pin id. Blocks on the disk.
    pub(super) fn sources(&self, entry: &EntryKey) -> Result<BTreeMap<u64, IndexerSource>, StoreError> {
        let mut sources = BTreeMap::new();
        // A later version replaces an earlier one with the same id.
        for (record, how) in self.held_in(entry)?.into_iter().rev() {
            let Publication { listing, chunks, publisher, version, root, lineage, .. } = record.publication;
            let has_tree = listing.prefix_tree(chunks).is_some();
            let (role, entry_of_history) = match how {
                // An inline listing is indexed only once for each id, and a revision has the number of its original.
                _ if !has_tree && lineage.revision.is_some() => {
                    ([&version.to_be_bytes()[..], &root.hash.digest].concat(), None)
                }
                _ if !has_tree => (version.to_be_bytes().to_vec(), None),
                HeldAs::History => (b"history".to_vec(), Some(*entry)),
                HeldAs::Latest => (b"latest".to_vec(), None),
            };
            let id = short_hash(&[&entry_prefix(entry)[..], &role].concat());
            let publisher = Some(publisher);
            let source =
                IndexerSource { publication: id, listing, chunks, copies: PIN, publisher, entry: entry_of_history };
            sources.insert(id, source);
        }
        Ok(sources)
    }

    /// Returns the manifests of the retained versions of `entry` that are pinned as `HeldAs::History`. Blocks on the
    /// disk.
    pub(super) fn history(&self, entry: &EntryKey) -> Result<HistoryVersions, StoreError> {
        let held = self.held_in(entry)?.into_iter().filter(|(_, how)| *how == HeldAs::History);
        let manifest = |of: Publication| Some((of.version, of.listing.prefix_tree(of.chunks)?));
        Ok(held.filter_map(|(record, _)| manifest(record.publication)).collect())
    }

    /// Returns the retained versions of `entry`, highest version number first.
    fn held_in(&self, entry: &EntryKey) -> Result<Vec<(ArchiveRecord, HeldAs)>, StoreError> {
        let held = |(record, fate)| if let RecordFate::Held(how) = fate { Some((record, how)) } else { None };
        Ok(self.fates(entry)?.into_iter().filter_map(held).collect())
    }

    /// Returns each record of `entry` with its state, highest version number first.
    fn fates(&self, entry: &EntryKey) -> Result<Vec<(ArchiveRecord, RecordFate)>, StoreError> {
        let mut fates = Vec::new();
        let mut has_latest = false;
        for (above, record) in self.highest(entry, usize::MAX)?.into_iter().enumerate() {
            let fate = match held_as(&record, above) {
                _ if self.is_live(&record.publication) => RecordFate::Live,
                Some(HeldAs::Latest) if has_latest => RecordFate::Surplus,
                Some(how) => RecordFate::Held(how),
                None => RecordFate::Surplus,
            };
            has_latest |= fate == RecordFate::Held(HeldAs::Latest);
            fates.push((record, fate));
        }
        Ok(fates)
    }

    /// Returns up to `limit` records of `entry`, highest version number first.
    fn highest(&self, entry: &EntryKey, limit: usize) -> Result<Vec<ArchiveRecord>, StoreError> {
        let prefix = entry_prefix(entry);
        let mut records = Vec::new();
        let mut after = None::<Bytes>;
        loop {
            let count = PAGE_RECORDS.min(limit - records.len());
            let page = ARCHIVED.page(&self.0.store, &prefix, after.as_deref(), count)?;
            let is_last = page.len() < count;
            after = page.last().map(|(key, _)| key.clone());
            records.extend(page.into_iter().map(|(_, record)| record));
            if is_last || records.len() == limit {
                return Ok(records);
            }
        }
    }

    /// Returns the record of the same entry with the next lower version number.
    fn below(&self, version: &Publication) -> Result<Option<ArchiveRecord>, StoreError> {
        let page = ARCHIVED.page(&self.0.store, &entry_prefix(&version.key()), Some(&record::key(version)), 1)?;
        Ok(page.into_iter().next().map(|(_, record)| record))
    }

    fn record_of(&self, version: &Publication) -> Result<Option<ArchiveRecord>, StoreError> {
        let record = ARCHIVED.get_readable(&self.0.store, &record::key(version))?;
        // A record keeps the original of a revised version until this machine has agreed to the erasure.
        Ok(record.filter(|ArchiveRecord { publication, .. }| {
            publication.root == version.root || publication.is_other_revision_of(version)
        }))
    }

    /// Returns whether `version` is in the catalogue. An unreadable version counts as withdrawn, so the archive retains
    /// it.
    fn is_live(&self, version: &Publication) -> bool {
        self.0.catalogue.is_live(version)
    }

    fn on_pruned(&self, entry: EntryKey) {
        lock(&self.0.withdrawn).insert(entry);
        lock(&self.0.pruned).insert(entry);
        self.0.has_pruned.notify_one();
    }

    /// Returns this node's total running time in seconds, which changes to the wall clock do not affect.
    fn now(&self) -> u64 {
        self.0.references.local_time().0
    }

    fn time_left(&self, record: &ArchiveRecord) -> Duration {
        let passed = record.withdrawal.map_or(0, |at| self.now().saturating_sub(at.since));
        self.0.trash_period.saturating_sub(Duration::from_secs(passed))
    }
}
