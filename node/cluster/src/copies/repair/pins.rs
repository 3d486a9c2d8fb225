//! Stores this node's pins as log records, and reports changes to them to the indexer.
//!
//! A pin's record is written first. The indexer then treats the pin as a publication that covers the whole keyspace, so
//! its chunks are fetched and never deleted. After a crash between the two steps, the next start reads the records
//! again.
//!
//! If the daemon is killed just after a pin ends, the next start indexes at most 4,096 manifests again. With a larger
//! catalogue, the surplus copies that the pin fetched can then be deleted although they are still published.
//!
//! In a network of more than k + 12 machines, where k is the number of copies, each version of a pinned name is indexed
//! in full.

use std::collections::BTreeMap;

use bytes::Bytes;
use p2p_node_store::{PutOutcome, RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::boxed;
use p2p_protocol::{
    Chunk, ChunkRef, Cid, PeerId,
    catalogue::{EntryKey, Publication},
    replication::{PIN, indexer::IndexerSource},
};

use super::{RepairError, RepairService};
use crate::{copies::references::short_hash, names::catalogue::Catalogue};

/// Maximum number of pins. All are read at start and on every change, at under a kilobyte each. Users who need more can
/// pin a directory or ask for more copies.
pub const MAX_PINS: usize = 4096;

/// Record key prefixes, followed by the root CID, or by the publisher's peer id and the name.
const ROOT_PREFIX: &[u8] = b"pin/root/";
const NAME_PREFIX: &[u8] = b"pin/name/";
/// Key prefix of the records of pins.
pub const PIN_PREFIX: &[u8] = PINS.prefix();
const PINS: RecordTable<PinTarget> = RecordTable::new(
    RecordKind::Pin,
    |target| target.value().expect("only valid content is pinned"),
    |key, value| PinTarget::from_record(key, value),
);
pub(crate) const FORMATS: StoredFormats = &[&PINS];

/// The content or name that is pinned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PinTarget {
    /// Fixed content, kept until it is unpinned. Holds its description at the time of pinning.
    Root(Box<Publication>),
    /// The current version of a name. Holds the named publication at the time of pinning.
    Name(Box<Publication>),
}

impl PinTarget {
    /// Returns the record key. Pinning a target twice gives the same key.
    pub fn key(&self) -> Bytes {
        match self {
            Self::Root(content) => [ROOT_PREFIX, &content.root.to_bytes()].concat().into(),
            Self::Name(content) => {
                [NAME_PREFIX, &content.publisher.to_bytes(), name_of(content).as_bytes()].concat().into()
            }
        }
    }

    /// Encodes the record value. Returns `None` if the publication is invalid.
    pub fn value(&self) -> Option<Bytes> {
        self.pinned().to_unsigned_bytes().ok().map(Bytes::from)
    }

    /// Returns the publication as it was at the time of pinning.
    pub fn pinned(&self) -> &Publication {
        match self {
            Self::Root(content) | Self::Name(content) => content,
        }
    }

    /// Returns the publisher and name, if a name is pinned.
    pub fn name(&self) -> Option<(&PeerId, &str)> {
        match self {
            Self::Root(_) => None,
            Self::Name(content) => Some((&content.publisher, name_of(content))),
        }
    }

    fn from_record(key: &[u8], value: &[u8]) -> Option<Self> {
        let content = Box::new(Publication::from_unsigned_bytes(value).ok()?);
        let target = if key.starts_with(ROOT_PREFIX) {
            Self::Root(content)
        } else {
            content.name.as_ref()?;
            Self::Name(content)
        };
        // A record under the wrong key is invalid.
        (target.key() == key).then_some(target)
    }

    /// Resolves the pin to the content that it currently keeps.
    pub fn resolve(&self, catalogue: &Catalogue) -> PinContent {
        match self {
            Self::Root(content) => PinContent::Current(content.clone()),
            Self::Name(content) if catalogue.shares_names() => {
                match catalogue.named(name_of(content)).follow(content) {
                    Some(current) => PinContent::Current(Box::new(Publication { removed: false, ..current.clone() })),
                    None => PinContent::Unknown,
                }
            }
            Self::Name(content) => {
                let publisher = &content.publisher;
                match catalogue.current(publisher, &EntryKey::named(publisher, name_of(content))) {
                    Some(current) if current.removed => PinContent::Removed,
                    Some(current) => PinContent::Current(Box::new(current)),
                    None => PinContent::Unknown,
                }
            }
        }
    }

    fn follows(&self, publication: &Publication) -> bool {
        matches!(self, Self::Name(content)
            if content.name == publication.name)
    }
}

/// Returns the name of content that is pinned by name.
fn name_of(content: &Publication) -> &str {
    content.name.as_deref().unwrap_or_default()
}

/// The content that a pin currently resolves to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PinContent {
    /// The publication to keep.
    Current(Box<Publication>),
    /// The name was removed in an open network, which ends the pin.
    Removed,
    /// The name cannot be resolved, because the catalogue has overflowed or has not yet received the name again. The
    /// pin keeps its last content, or its original content after a restart.
    Unknown,
}

impl RepairService {
    /// Pins `target`, unless it is already pinned. Durable on return.
    ///
    /// # Errors
    /// Fails if the store fails, there are too many pins, or the content is invalid.
    #[boxed]
    pub async fn pin(&self, target: &PinTarget) -> Result<(), RepairError> {
        let store = &self.deps.store;
        let key = target.key();
        if PINS.get_readable(store, &key)?.is_none() {
            if load_pins(store)?.len() >= MAX_PINS {
                return Err(RepairError::TooManyPins);
            }
            store.put_record(key, target.value().ok_or(RepairError::Unpinnable)?).await?;
        }
        // The indexer is notified even if the record already existed, because the earlier call may have been cancelled
        // before this point.
        self.pins.send_modify(|changes| *changes += 1);
        Ok(())
    }

    /// Removes a pin. Durable on return. Its chunks stay for the grace period, or as cached copies.
    ///
    /// # Errors
    /// Fails if the record cannot be removed; the pin then remains.
    #[boxed]
    pub async fn unpin(&self, target: &PinTarget) -> Result<(), RepairError> {
        self.deps.store.remove_record(target.key()).await?;
        self.pins.send_modify(|changes| *changes += 1);
        Ok(())
    }

    /// Returns a number that rises with each pin and unpin.
    pub fn pin_changes(&self) -> u64 {
        *self.pins.borrow()
    }

    /// Returns all pins.
    pub fn pinned(&self) -> Result<Vec<PinTarget>, StoreError> {
        load_pins(&self.deps.store)
    }

    /// Returns whether `target` is pinned.
    ///
    /// # Errors
    /// Fails if the records cannot be read.
    pub fn is_pinned(&self, target: &PinTarget) -> Result<bool, StoreError> {
        Ok(PINS.get_readable(&self.deps.store, &target.key())?.is_some())
    }

    /// Resolves a pin to the content that it currently keeps.
    pub fn resolve_pin(&self, target: &PinTarget) -> PinContent {
        target.resolve(&self.deps.catalogue)
    }

    /// Finds the `entries` that are missing or not yet referenced by a pin. No chunk is evicted or deleted during the
    /// check.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    #[boxed]
    pub async fn pin_backlog(&self, entries: &[ChunkRef]) -> Result<PinBacklog, StoreError> {
        let (missing, unpinned) = self.deps.references.pin_backlog(entries).await?;
        Ok(PinBacklog { missing, unpinned })
    }

    /// Stores a fetched chunk. It is protected for one grace period, and after that by its references.
    ///
    /// # Errors
    /// Fails if the store fails or is full.
    pub async fn put(&self, chunk: Chunk) -> Result<PutOutcome, StoreError> {
        self.deps.references.put(chunk).await
    }
}

/// Chunks that a pin does not protect yet.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PinBacklog {
    /// Chunks that are not stored locally.
    pub missing: Vec<ChunkRef>,
    /// Number of stored chunks that no pin references.
    pub unpinned: usize,
}

/// Returns the pins whose records are readable, or fails if the store fails. Skipping the others is safe, because no
/// chunk is deleted while a pin record is unreadable.
pub fn load_pins(store: &Store) -> Result<Vec<PinTarget>, StoreError> {
    Ok(PINS.page(store, PIN_PREFIX, None, MAX_PINS)?.into_iter().map(|(_, target)| target).collect())
}

/// A pin change to report to the indexer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PinChange {
    /// Content is now pinned.
    Live(IndexerSource),
    /// Id and root of content that is no longer pinned. Publications of the root may still reference its chunks.
    Gone(u64, Cid),
    /// Id of a pin for versions that the archive no longer retains.
    Expired(u64),
    /// The previous root of a pin that has moved to a newer version and kept its id.
    Superseded(Cid),
    /// The name was removed, so the pin's record must be deleted.
    NameRemoved(PinTarget),
}

/// The pins as last reported to the indexer.
#[derive(Debug, Default)]
pub(super) struct PinTracker {
    pins: BTreeMap<Bytes, TrackedPin>,
}

#[derive(Debug)]
struct TrackedPin {
    target: PinTarget,
    reported: Option<ReportedPin>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReportedPin {
    id: u64,
    root: Cid,
}

impl PinTracker {
    /// Reloads the records, resolves them in the catalogue and returns the changes.
    pub(super) fn reload(&mut self, store: &Store, catalogue: &Catalogue) -> Result<Vec<PinChange>, StoreError> {
        let mut targets: BTreeMap<Bytes, PinTarget> =
            load_pins(store)?.into_iter().map(|target| (target.key(), target)).collect();
        let mut changes = Vec::new();
        self.pins.retain(|key, pin| {
            let stays = targets.contains_key(key);
            if !stays {
                changes.extend(pin.reported.map(|reported| PinChange::Gone(reported.id, reported.root)));
            }
            stays
        });
        targets.retain(|key, _| !self.pins.contains_key(key));
        self.pins.extend(targets.into_iter().map(|(key, target)| (key, TrackedPin { target, reported: None })));
        self.pins.retain(|_, pin| pin.refresh(catalogue, &mut changes));
        Ok(changes)
    }

    /// Updates the pins that follow the name of `publication`, which has just become live or been dropped. If a full
    /// catalogue evicts a pinned name, the pin stays at the name's last version, and returns to the originally pinned
    /// version after a restart.
    pub(super) fn on_publication(&mut self, publication: &Publication, catalogue: &Catalogue) -> Vec<PinChange> {
        let mut changes = Vec::new();
        self.pins.retain(|_, pin| !pin.target.follows(publication) || pin.refresh(catalogue, &mut changes));
        changes
    }
}

impl TrackedPin {
    /// Resolves the pin again and appends any changes. Returns `false` if the pin has ended.
    fn refresh(&mut self, catalogue: &Catalogue, changes: &mut Vec<PinChange>) -> bool {
        let content = match self.target.resolve(catalogue) {
            PinContent::Current(content) => content,
            PinContent::Unknown if self.reported.is_some() => return true,
            PinContent::Unknown => Box::new(self.target.pinned().clone()),
            PinContent::Removed => {
                changes.extend(self.reported.map(|reported| PinChange::Gone(reported.id, reported.root)));
                changes.push(PinChange::NameRemoved(self.target.clone()));
                return false;
            }
        };
        let reported = ReportedPin { id: id(&self.target, &content), root: content.root };
        if self.reported == Some(reported) {
            return true;
        }
        // The new version is reported first, so that shared chunks stay referenced throughout.
        let Publication { listing, chunks, publisher, .. } = *content;
        let publisher = Some(publisher);
        changes.push(PinChange::Live(IndexerSource {
            publication: reported.id,
            listing,
            chunks,
            copies: PIN,
            publisher,
            entry: None,
        }));
        changes.extend(self.reported.map(|before| {
            if before.id == reported.id {
                PinChange::Superseded(before.root)
            } else {
                PinChange::Gone(before.id, before.root)
            }
        }));
        self.reported = Some(reported);
        true
    }
}

/// Returns a pin's id in the reference table. The id changes with the pinned content, unless the content has a
/// prefix-tree manifest.
fn id(target: &PinTarget, content: &Publication) -> u64 {
    if content.listing.prefix_tree(content.chunks).is_some() {
        return short_hash(&target.key());
    }
    let bytes = [&target.key()[..], &content.version.to_be_bytes(), &content.root.to_bytes()].concat();
    // These bytes start with "pin/", so they cannot equal the bytes hashed for a publication's id, which start with a
    // hash.
    short_hash(&bytes)
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{ChunkRef, Codec, catalogue::ContentKind, manifest::ChunkListing};

    use super::*;
    use crate::fixture::peer;

    fn content(name: Option<&str>) -> Publication {
        let root = Cid::of(Codec::Raw, b"a file");
        Publication {
            publisher: peer(1),
            name: name.map(str::to_owned),
            label: "file.txt".to_owned(),
            root,
            kind: ContentKind::File,
            size: 6,
            replicas: 3,
            chunks: 1,
            listing: ChunkListing::Inline(vec![ChunkRef { cid: root, length: 6 }]),
            version: 2,
            floor: 1,
            time_milliseconds: 1000,
            removed: false,
            wrapped_key: None,
            lineage: Default::default(),
        }
    }

    #[test]
    fn records_match_the_specification_and_round_trip() {
        let root = PinTarget::Root(Box::new(content(Some("notes"))));
        let name = PinTarget::Name(Box::new(content(Some("notes"))));
        for target in [&root, &name] {
            let (key, value) = (target.key(), target.value().expect("it is valid"));
            assert_eq!(PinTarget::from_record(&key, &value).as_ref(), Some(target));
            assert_eq!(PinTarget::from_record(&key, &value[..value.len() - 1]), None);
        }
        assert_eq!(&root.key()[..], [b"pin/root/", &content(None).root.to_bytes()[..]].concat());
        assert_eq!(root.value().expect("it is valid")[0], p2p_protocol::catalogue::FORMAT_VERSION);
        assert_eq!(&name.key()[..], [b"pin/name/", &peer(1).to_bytes()[..], b"notes"].concat());
        assert_eq!(name.value(), root.value());
        assert_eq!(peer(1).to_bytes().len(), 38, "publisher ids have a fixed length");
        // A record under the key of another root or name is invalid.
        assert_eq!(
            PinTarget::from_record(
                &[ROOT_PREFIX, &Cid::of(Codec::Raw, b"b").to_bytes()].concat(),
                &root.value().expect("valid")
            ),
            None
        );
        let other = PinTarget::Name(Box::new(content(Some("other"))));
        assert_eq!(PinTarget::from_record(&name.key(), &other.value().expect("valid")), None);
        assert_eq!(
            PinTarget::from_record(&name.key(), &PinTarget::Root(Box::new(content(None))).value().expect("valid")),
            None
        );
    }

    #[test]
    fn name_pin_root_pin_and_each_version_have_distinct_ids() {
        let root = PinTarget::Root(Box::new(content(Some("notes"))));
        let name = PinTarget::Name(Box::new(content(Some("notes"))));
        let later = Publication { version: 3, ..content(Some("notes")) };
        let ids = [id(&root, &content(Some("notes"))), id(&name, &content(Some("notes"))), id(&name, &later)];
        assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:?}");
        assert!(name.follows(&later) && !root.follows(&later));
        assert!(name.follows(&Publication { publisher: peer(2), ..later.clone() }));
        assert!(!name.follows(&Publication { name: Some("other".to_owned()), ..later }));
    }
}
