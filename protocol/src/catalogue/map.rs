//! The in-memory map of all retained publications. Its size is bounded, and its contents do not depend on the order in
//! which publications arrive.
//!
//! Full catalogues may never converge, because nodes can evict different entries. If one node evicts an entry that its
//! neighbour keeps, the neighbour holds that entry's chunks and counts them as under-replicated.

use std::{cmp::Ordering, collections::BTreeMap};

use bytes::Bytes;

use super::{
    CatalogueLimits, EntryKey, EntrySubject, EntryVersions, Publication, PublicationId, PublisherClass,
    RetainedVersion, Role, SignedPublication, VersionKey, VersionOutcome, body,
    quotas::{PublisherKey, PublisherQuotas},
    signed,
    table::{SubjectCursor, VersionRow, VersionTable},
};
use crate::{Cid, PeerId, reconcile::IdMap};

/// A source of the signed bytes of retained publications, which the in-memory map does not hold.
pub trait SignedBytesSource {
    /// Returns the signed bytes of a retained version, or `None` if they are lost. The map tolerates the loss, and
    /// lookups then find nothing.
    fn signed_bytes(&self, key: &VersionKey) -> Option<Bytes>;
}

impl SignedBytesSource for BTreeMap<VersionKey, Bytes> {
    fn signed_bytes(&self, key: &VersionKey) -> Option<Bytes> {
        self.get(key).cloned()
    }
}

/// The retained publications: the [`EntryVersions`] of each [`EntryKey`].
///
/// The map holds only the data needed for merging and comparing. The caller [stores](SignedBytesSource) the signed
/// bytes under their [`VersionKey`], from when a publication is [accepted](MergeOutcome::Accepted) until it is
/// [dropped](MergeReport::dropped).
///
/// # Laws
///
/// [`merge`](Self::merge) is the least upper bound of a semilattice, as [`EntryVersions::merge`] is for each key: two
/// nodes given the same publications hold the same entries, regardless of order, duplicates and route. A removal is
/// retained like any publication, so that it keeps overriding the versions it removed.
///
/// # Live publications
///
/// Every retained publication other than a removal is live, whether current or earlier. The result of
/// [`merge`](Self::merge) reports each change: removals aside, an [accepted](MergeOutcome::Accepted) publication
/// becomes live and the [dropped](MergeReport::dropped) publications stop being live.
///
/// # Bounds
///
/// Each version counts towards the limits. Eviction is independent of arrival order, as long as no floor rises
/// meanwhile:
///
/// - A publisher over its quota loses the entries with its greatest keys (hashes, so the choice is
///   arbitrary), lowest versions first.
/// - Over the total limit, [strangers](PublisherClass::Stranger) are evicted first, and only then
///   [known storing peers](PublisherClass::Known). The quota of a class shrinks to the greatest value at
///   which all fit, so the largest publishers lose entries first. If there are more publishers than slots,
///   the greatest public keys are evicted. This node's [own](PublisherClass::Own) entries never are.
///
/// Quotas never grow again at runtime, so evicted entries do not oscillate. They may return after a restart if there is
/// space.
///
/// # Costs
///
/// About 105 bytes per version. `merge` takes O(log n), one BLAKE3 hash of the signed bytes, and O(versions of the
/// key). It reads the bytes only of dropped and tied publications. Eviction takes O(largest publishers).
#[derive(Clone, Debug, Default)]
pub struct CatalogueMap {
    table: VersionTable,
    quotas: PublisherQuotas,
    /// The handle of each retained publication, by id.
    ids: IdMap<u32>,
}

/// The result of a merge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeReport {
    /// The outcome for the merged publication.
    pub outcome: MergeOutcome,
    /// Previously retained publications that the merge dropped.
    pub dropped: Vec<DroppedPublication>,
}

/// A publication that is no longer retained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DroppedPublication {
    /// The publication's key.
    pub key: VersionKey,
    /// The publication, or `None` if its bytes are lost.
    pub publication: Option<Publication>,
    /// Whether it was evicted for lack of space rather than superseded.
    pub evicted: bool,
}

/// The outcome of merging a publication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MergeOutcome {
    /// The publication is new and now retained.
    Accepted {
        /// Whether it is the entry's current version.
        current: bool,
        /// The previously current version, if any.
        previous: Option<u64>,
    },
    /// The same bytes were already retained.
    Duplicate,
    /// The publication is below the floor, or loses to another with the same version.
    Obsolete,
    /// The publication cannot be accepted now, normally for lack of space.
    Refused,
}

impl CatalogueMap {
    /// Creates an empty catalogue with the given limits, each raised to at least 1.
    pub fn with_limits(limits: CatalogueLimits) -> Self {
        Self { quotas: PublisherQuotas::new(limits), ..Self::default() }
    }

    /// Returns the size limits.
    pub fn limits(&self) -> CatalogueLimits {
        self.quotas.limits()
    }

    /// Sets a publisher's eviction class. Already evicted entries are not restored.
    pub fn set_class(&mut self, publisher: &PeerId, class: PublisherClass) {
        // Only ed25519 peers can publish.
        if let Ok(publisher) = body::public_key_bytes(publisher) {
            self.quotas.set_class(publisher, class);
        }
    }

    /// Returns a publisher's eviction class.
    pub fn class(&self, publisher: &PeerId) -> PublisherClass {
        body::public_key_bytes(publisher).map_or(PublisherClass::Stranger, |publisher| self.quotas.class(&publisher))
    }

    /// Merges a publication, unless it is obsolete or does not fit. `stored` must have the previously retained
    /// publications, but need not have the new publication.
    pub fn merge(&mut self, signed: &SignedPublication, stored: &impl SignedBytesSource) -> MergeReport {
        let (id, publication) = (signed.id(), signed.publication());
        if self.ids.contains(&id) {
            return MergeOutcome::Duplicate.into_report();
        }
        // A signed publication's publisher always embeds its key.
        let Ok(publisher) = body::public_key_bytes(&publication.publisher) else {
            return MergeOutcome::Refused.into_report();
        };
        if self.quotas.is_evicted(&publisher) {
            return MergeOutcome::Refused.into_report();
        }
        let mut versions = self.versions_of(&publisher, &publication.key());
        let previous = versions.current().map(|current| current.version);
        // The handle is a placeholder that is never read.
        let new = RetainedVersion { version: publication.version, floor: publication.floor, value: u32::MAX };
        let merged = versions.merge(new, |_| match stored.signed_bytes(&publication.version_key()) {
            // Retained bytes were decoded before, so decoding succeeds.
            Some(bytes) => signed::decode_unchecked(&bytes)
                .map_or(Ordering::Greater, |retained| rank(publication, signed.bytes()).cmp(&rank(&retained, &bytes))),
            // The bytes of the retained publication with the same version are lost, so the new publication wins the
            // tie.
            None => Ordering::Greater,
        });
        let superseded = match merged {
            VersionOutcome::Accepted(superseded) => superseded,
            VersionOutcome::Duplicate => return MergeOutcome::Duplicate.into_report(),
            VersionOutcome::Obsolete => return MergeOutcome::Obsolete.into_report(),
        };
        let number = self.quotas.add(publisher);
        self.quotas.subtract(publisher, superseded.len());
        let mut dropped: Vec<_> =
            superseded.into_iter().filter_map(|retained| self.unlink(retained.value, false, stored)).collect();
        let handle = self.table.add(VersionRow::new(publication, number));
        self.ids.put(id, handle);
        let mut is_retained = true;
        for (number, count) in self.quotas.enforce_limits(publisher) {
            for _ in 0..count {
                match self.table.eviction_candidate(number) {
                    Some(victim) if victim == handle => {
                        self.ids.take(&id);
                        self.table.remove(handle);
                        is_retained = false;
                    }
                    Some(victim) => dropped.extend(self.unlink(victim, true, stored)),
                    None => break,
                }
            }
        }
        let outcome = if is_retained {
            let current = previous.is_none_or(|previous| publication.version >= previous);
            MergeOutcome::Accepted { current, previous }
        } else {
            MergeOutcome::Refused
        };
        MergeReport { outcome, dropped }
    }

    /// Removes a version whose signed bytes are lost, so that catalogue sync can fetch it again.
    pub fn forget(&mut self, publisher: &PeerId, key: &EntryKey, version: u64) {
        let Ok(publisher) = body::public_key_bytes(publisher) else { return };
        if let Some(held) = self.versions_of(&publisher, key).get(version).map(|retained| retained.value) {
            self.forget_handle(held, publisher);
        }
    }

    /// Like [`forget`](Self::forget), but by publication id.
    pub fn forget_id(&mut self, id: &PublicationId) {
        let Some(handle) = self.ids.get(id) else { return };
        let Some(number) = self.table.get(handle).map(|entry| entry.publisher) else { return };
        if let Some(publisher) = self.quotas.publisher(number) {
            self.forget_handle(handle, publisher);
        }
    }

    /// Returns whether any publication of `publisher` is retained, including removals.
    pub fn has_publisher(&self, publisher: &PeerId) -> bool {
        body::public_key_bytes(publisher).is_ok_and(|publisher| self.quotas.number(&publisher).is_some())
    }

    fn forget_handle(&mut self, handle: u32, publisher: PublisherKey) {
        if let Some(id) = self.ids.find(|held| held == handle) {
            self.ids.take(&id);
        }
        self.table.remove(handle);
        self.quotas.subtract(publisher, 1);
    }

    /// Returns whether the size limits caused an eviction or refusal since startup. If so, this catalogue differs
    /// permanently from those of nodes that have higher limits or protect different publishers from eviction.
    pub fn has_overflowed(&self) -> bool {
        self.quotas.has_overflowed()
    }

    /// Returns whether a publication with `version` and `floor` fits its publisher's quota without evicting another.
    pub fn fits_quota(&self, publisher: &PeerId, key: &EntryKey, version: u64, floor: u64) -> bool {
        body::public_key_bytes(publisher).is_ok_and(|publisher| {
            self.quotas.fits(&publisher, self.versions_of(&publisher, key).growth(version, floor))
        })
    }

    /// Returns whether `count` more publications fit a publisher's quota without evicting another.
    pub fn has_space(&self, publisher: &PeerId, count: usize) -> bool {
        body::public_key_bytes(publisher).is_ok_and(|publisher| self.quotas.fits(&publisher, count.cast_signed()))
    }

    /// Returns an entry's current version number.
    pub fn current(&self, publisher: &PeerId, key: &EntryKey) -> Option<u64> {
        Some(self.versions(publisher, key)?.current()?.version)
    }

    /// Returns an entry's retained version numbers, ascending, without reading their bytes.
    pub fn version_numbers(&self, publisher: &PeerId, key: &EntryKey) -> Vec<u64> {
        self.versions(publisher, key).unwrap_or_default().iter().map(|retained| retained.version).collect()
    }

    /// Returns whether a version of an entry is retained.
    pub fn contains(&self, publisher: &PeerId, key: &EntryKey, version: u64) -> bool {
        self.versions(publisher, key).is_some_and(|versions| versions.get(version).is_some())
    }

    /// Returns an entry's current version, which may be a removal.
    pub fn get(&self, publisher: &PeerId, key: &EntryKey, stored: &impl SignedBytesSource) -> Option<Publication> {
        let current = *self.versions(publisher, key)?.current()?;
        self.read(current.value, stored)
    }

    /// Returns an entry's floor, the lowest version that can be retained, or 0 for an unknown entry.
    pub fn floor(&self, publisher: &PeerId, key: &EntryKey) -> u64 {
        self.versions(publisher, key).map_or(0, |versions| versions.floor())
    }

    /// Returns the given version of an entry, if it is retained.
    pub fn version(
        &self,
        publisher: &PeerId,
        key: &EntryKey,
        version: u64,
        stored: &impl SignedBytesSource,
    ) -> Option<Publication> {
        let retained = *self.versions(publisher, key)?.get(version)?;
        self.read(retained.value, stored)
    }

    /// Returns an entry's retained versions, newest first, including removals.
    pub fn history(&self, publisher: &PeerId, key: &EntryKey, stored: &impl SignedBytesSource) -> Vec<Publication> {
        let versions = self.versions(publisher, key).unwrap_or_default();
        versions.iter().rev().filter_map(|retained| self.read(retained.value, stored)).collect()
    }

    /// Returns the number of an entry's retained versions, including those that cannot be read.
    pub fn version_count(&self, publisher: &PeerId, key: &EntryKey) -> usize {
        self.versions(publisher, key).map_or(0, |versions| versions.len())
    }

    /// Returns the storage key of the retained publication `id`.
    pub fn key_of(&self, id: &PublicationId) -> Option<VersionKey> {
        self.ids.get(id).and_then(|handle| self.table.get(handle)).map(VersionRow::key)
    }

    /// Returns the signed bytes of the retained publication `id`.
    pub fn signed_bytes(&self, id: &PublicationId, stored: &impl SignedBytesSource) -> Option<Bytes> {
        stored.signed_bytes(&self.key_of(id)?).filter(|bytes| signed::publication_id(bytes) == *id)
    }

    /// Returns all retained publications of a root, including removals, in no order.
    pub fn all_with_root(&self, root: &Cid, stored: &impl SignedBytesSource) -> Vec<Publication> {
        let found = self.table.with_root(root).filter_map(|handle| self.read(handle, stored));
        found.filter(|publication| publication.root == *root).collect()
    }

    /// Returns whether another entry has a version with the root and the time of `version`, as after a rename.
    pub fn has_twin(&self, version: &Publication, stored: &impl SignedBytesSource) -> bool {
        /// Bounds the work if many names have equal content, such as empty files.
        const MAX_READ: usize = 16;
        let handles = Vec::from_iter(self.table.with_root(&version.root).take(MAX_READ));
        let is_twin = |other: Publication| {
            (other.root, other.time_milliseconds, other.role())
                == (version.root, version.time_milliseconds, Role::Version)
                && (other.publisher, &other.name) != (version.publisher, &version.name)
        };
        handles.len() > 1 && handles.into_iter().filter_map(|handle| self.read(handle, stored)).any(is_twin)
    }

    /// Returns all publishers' retained versions of a subject, including removals, in no order. A version whose bytes
    /// are lost is `None`.
    pub fn all_of(&self, subject: &EntrySubject, stored: &impl SignedBytesSource) -> Vec<Option<Publication>> {
        let read = self.table.with_subject(subject).into_iter().map(|handle| self.read(handle, stored));
        read.filter(|read| read.as_ref().is_none_or(|version| version.subject() == *subject)).collect()
    }

    /// Returns whether any version with the same subject as `current` may have a lineage. If so, `current` must be
    /// interpreted together with the other versions through `SharedName`. Reads no signed bytes.
    pub fn is_shared(&self, current: &Publication) -> bool {
        self.table.has_lineage(current)
    }

    /// Returns each publisher's current version of a name (not a label), including removals.
    pub fn current_with_name(&self, name: &str, stored: &impl SignedBytesSource) -> Vec<Publication> {
        let found = self.table.with_name(name).filter_map(|handle| self.read(handle, stored));
        let named = found.filter(|publication| publication.name.as_deref() == Some(name));
        named.filter(|entry| self.current(&entry.publisher, &entry.key()) == Some(entry.version)).collect()
    }

    /// Returns two lists of storage keys for a name: those of the current versions and those of the earlier versions,
    /// including removals. If `publisher` is `None`, the caller must check each publication's name, because another
    /// name's hash may have the same prefix.
    pub fn keys_with_name(&self, publisher: Option<&PeerId>, name: &str) -> (Vec<VersionKey>, Vec<VersionKey>) {
        let handles: Vec<u32> = match publisher {
            Some(publisher) => {
                let versions = self.versions(publisher, &EntryKey::named(publisher, name)).unwrap_or_default();
                versions.iter().map(|retained| retained.value).collect()
            }
            None => self.table.with_name(name).collect(),
        };
        let mut keys: Vec<_> =
            handles.into_iter().filter_map(|handle| self.table.get(handle)).map(VersionRow::key).collect();
        // The descending sort groups the keys by entry, current version first.
        keys.sort_unstable_by(|a, b| b.cmp(a));
        let by_entry = keys.chunk_by(|a, b| a.entry == b.entry).filter_map(<[VersionKey]>::split_first);
        let (current, earlier): (Vec<_>, Vec<_>) = by_entry.unzip();
        (current.into_iter().copied().collect(), earlier.concat())
    }

    /// Lists the entries page by page. Returns the storage key of the highest version of each entry in the page that
    /// starts at `from`, and the cursor of the next page.
    ///
    /// All entries of a subject are in the same page, so each subject is listed once even if publications are merged
    /// between calls.
    pub fn highest_keys(&self, from: SubjectCursor, rows: usize) -> (Vec<VersionKey>, Option<SubjectCursor>) {
        let (mut keys, next) = self.table.subjects_from(from, rows);
        keys.sort_unstable_by(|a, b| b.cmp(a));
        keys.dedup_by_key(|key| key.entry);
        (keys, next)
    }

    /// Returns the ids of all retained publications, including removals. Catalogue sync reconciles this set between
    /// peers.
    pub fn ids(&self) -> &IdMap<u32> {
        &self.ids
    }

    /// Returns the number of retained publications, including removals.
    pub fn len(&self) -> usize {
        self.quotas.len()
    }

    /// Returns whether no publication is retained.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn versions(&self, publisher: &PeerId, key: &EntryKey) -> Option<EntryVersions<u32>> {
        Some(self.versions_of(&body::public_key_bytes(publisher).ok()?, key))
    }

    fn versions_of(&self, publisher: &PublisherKey, key: &EntryKey) -> EntryVersions<u32> {
        self.quotas.number(publisher).map(|number| self.table.versions(number, key)).unwrap_or_default()
    }

    fn read(&self, handle: u32, stored: &impl SignedBytesSource) -> Option<Publication> {
        let bytes = stored.signed_bytes(&self.table.get(handle)?.key())?;
        signed::decode_unchecked(&bytes).ok()
    }

    /// Removes a dropped publication and frees its handle. The quota must already be updated.
    fn unlink(&mut self, handle: u32, evicted: bool, stored: &impl SignedBytesSource) -> Option<DroppedPublication> {
        let key = self.table.remove(handle)?.key();
        let bytes = stored.signed_bytes(&key);
        let id =
            bytes.as_ref().map(|bytes| signed::publication_id(bytes)).filter(|id| self.ids.get(id) == Some(handle));
        // Lost bytes cannot be hashed, so the id is found by a scan.
        if let Some(id) = id.or_else(|| self.ids.find(|held| held == handle)) {
            self.ids.take(&id);
        }
        let publication = bytes.and_then(|bytes| signed::decode_unchecked(&bytes).ok());
        Some(DroppedPublication { key, publication, evicted })
    }
}

impl PartialEq for CatalogueMap {
    /// Compares only the retained publications, not limits or history.
    fn eq(&self, other: &Self) -> bool {
        self.ids == other.ids
    }
}

impl Eq for CatalogueMap {}

impl MergeOutcome {
    fn into_report(self) -> MergeReport {
        MergeReport { outcome: self, dropped: Vec::new() }
    }

    /// Returns whether the publication is newly retained.
    pub fn is_accepted(&self) -> bool {
        matches!(self, Self::Accepted { .. })
    }
}

/// Returns the tie-breaker between publications with the same key, version and floor.
fn rank<'a>(publication: &Publication, signed_bytes: &'a [u8]) -> (u64, [u8; crate::cid::CID_BYTES], &'a [u8]) {
    // A removal on the publisher's behalf takes the number of the version that it drops, and must beat its revisions.
    let revisions = if signed::is_on_behalf(signed_bytes) { u64::MAX } else { publication.revisions() };
    (revisions, publication.root.to_bytes(), signed_bytes)
}
