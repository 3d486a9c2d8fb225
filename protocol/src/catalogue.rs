//! The catalogue: a replicated map of signed publications, which describe the versions of every stored file and folder.
//!
//! A [`Publication`] is a publisher's statement that one version of an *entry* has a given DAG root. An entry is
//! identified by its publisher and its name, or its root if it has no name. [`SignedPublication`] is the wire and disk
//! form of a publication, and proves that the signature was verified for this network. [`EntryVersions`] decides which
//! versions of an entry are retained. [`CatalogueMap`] holds all entries and converges on every node regardless of
//! arrival order. [`SharedName`] combines the entries that different publishers have under the same name. A [`Role`]
//! tells versions from snapshots, trash trees and notes. The formats are in `SPEC.md`, "Publications".

mod ancestry;
mod body;
mod error;
pub mod format_1;
mod handles;
mod hidden_name;
mod lineage;
mod map;
mod name;
mod quotas;
mod republish;
mod revision;
mod role;
mod shared_name;
mod signed;
mod table;
mod terms;
mod versions;

#[cfg(test)]
mod limits_tests;
#[cfg(test)]
mod map_tests;
#[cfg(test)]
mod role_tests;

pub use ancestry::Ancestry;
pub(crate) use body::public_key_bytes;
pub use body::{FORMAT_VERSION, MAX_CHUNKS, MAX_EXTENSION_BYTES, MAX_SIZE_BYTES, MAX_TIME_MILLISECONDS};
pub use error::InvalidPublication;
pub use hidden_name::{HiddenKind, HiddenName, NoteKind, SnapshotSeries, name_tag};
pub use lineage::{BaseVersion, Lineage, ShortPublisher, SoleWriter, TimelineOrigin, WriterKind};
pub use map::{CatalogueMap, DroppedPublication, MergeOutcome, MergeReport, SignedBytesSource};
pub use name::{MAX_NAME_BYTES, MIN_ADDRESS_BYTES, NameError, check_label, check_name, label_from};
pub use quotas::{CatalogueLimits, MAX_ENTRIES, PRIVATE_ENTRIES, PublisherClass};
pub use republish::{DirectoryCopy, DisplacedPublication, RepublishOrder, floor_of, republish};
pub use revision::Revision;
pub use role::{Note, Role, RoleMark};
pub use shared_name::{NextVersion, SharedName, Timeline, VersionParent};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use signed::decode_ignoring_signature;
pub use signed::{MAX_ENTRY_BYTES, MAX_NETWORK_BYTES, MAX_SIGNED_BYTES, PublicationId, SignedPublication};
pub use table::SubjectCursor;
pub use terms::{DEFAULT_KEEP, NamePolicy, VersionTerms};
pub use versions::{EntryVersions, MAX_VERSIONS, RetainedVersion, VersionOutcome};

use crate::{Cid, HashCode, Multihash, PeerId, manifest::ChunkListing, seal::WrappedKey};

/// The fewest copies that a publication may ask for.
pub const MIN_REPLICAS: u8 = 1;
/// The most copies that a publication may ask for.
pub const MAX_REPLICAS: u8 = 16;

/// The kind of content that a root represents.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum ContentKind {
    /// A file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Encrypted content, whose kind is hidden.
    Sealed,
}

impl ContentKind {
    /// Returns the kind's byte in the wire format.
    pub const fn code(self) -> u8 {
        match self {
            Self::File => 0,
            Self::Directory => 1,
            Self::Symlink => 2,
            Self::Sealed => 3,
        }
    }

    /// Decodes a kind from its byte in the wire format.
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::File),
            1 => Some(Self::Directory),
            2 => Some(Self::Symlink),
            3 => Some(Self::Sealed),
            _ => None,
        }
    }
}

/// One version of an entry, without its signature.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Publication {
    /// The peer that published this version.
    pub publisher: PeerId,
    /// The entry's name. An unnamed entry is keyed by its root.
    pub name: Option<String>,
    /// The file name, for display only. A single valid path component of at most 255 bytes.
    pub label: String,
    /// Root of the DAG.
    pub root: Cid,
    /// Kind of the root.
    pub kind: ContentKind,
    /// Content size in bytes.
    pub size: u64,
    /// Number of requested copies, 1 to 16. Other values of this byte are reserved for other kinds of redundancy.
    pub replicas: u8,
    /// Number of distinct chunks in the root's DAG, 1 to [`MAX_CHUNKS`].
    pub chunks: u64,
    /// The chunk list: inline for a few chunks, otherwise a manifest.
    pub listing: ChunkListing,
    /// The version number, starting at 1. A new version is numbered one above the highest version seen for the same
    /// entry or, in a private network, for the same name from any publisher.
    pub version: u64,
    /// The lowest version to keep, from 1 to `version`. Equals `version` for a removal.
    pub floor: u64,
    /// Milliseconds since the Unix epoch. For display; the merge never orders by it.
    pub time_milliseconds: u64,
    /// Whether this is a removal. A removal describes the removed content so it can be restored, but references no
    /// chunks.
    pub removed: bool,
    /// The content key wrapped for the network's members, if the content is encrypted and shared with them.
    pub wrapped_key: Option<WrappedKey>,
    /// How this version relates to other publishers' versions of the same name.
    pub lineage: Lineage,
}

impl Publication {
    /// Returns whether the manifest is a prefix tree.
    pub fn has_prefix_tree(&self) -> bool {
        matches!(self.listing, ChunkListing::PrefixTree(_))
    }

    /// Returns this publication's subject: its name, or its root if it has no name. Different publishers can have
    /// entries with the same subject.
    pub fn subject(&self) -> EntrySubject {
        self.name.clone().map_or(EntrySubject::Root(self.root), EntrySubject::Name)
    }

    /// Returns the key of this publication's entry.
    pub fn key(&self) -> EntryKey {
        match &self.name {
            Some(name) => EntryKey::named(&self.publisher, name),
            None => EntryKey::unnamed(&self.publisher, &self.root),
        }
    }

    /// Returns whether two publications of one entry are equal apart from their version number, floor, time, wrapped
    /// key and the versions that they replace.
    pub fn has_same_content(&self, other: &Self) -> bool {
        let content = |of: &Self| (of.root, of.kind, of.size, of.replicas, of.chunks, of.removed, of.is_content());
        content(self) == content(other)
            && self.listing == other.listing
            && self.lineage.attributes == other.lineage.attributes
            && self.label == other.label
            && self.writer_kind() == other.writer_kind()
    }

    /// Encodes the body without a signature, for a node's own records.
    ///
    /// # Errors
    /// Fails if the publication is invalid.
    pub fn to_unsigned_bytes(&self) -> Result<Vec<u8>, InvalidPublication> {
        body::check(self)?;
        body::encode(self, &[], 0)
    }

    /// Decodes the output of [`to_unsigned_bytes`](Self::to_unsigned_bytes). The result is not authenticated.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid body.
    pub fn from_unsigned_bytes(bytes: &[u8]) -> Result<Self, InvalidPublication> {
        body::check_known(bytes)?;
        let (publication, _) = body::decode(bytes)?;
        body::check(&publication)?;
        Ok(publication)
    }

    /// Returns the key under which the signed bytes are stored.
    pub fn version_key(&self) -> VersionKey {
        VersionKey { entry: self.key().prefix(), version: self.version }
    }
}

/// What an entry describes, regardless of its publisher: a name, or the root of unnamed content.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum EntrySubject {
    /// A name.
    Name(String),
    /// The root of unnamed content.
    Root(Cid),
}

impl EntrySubject {
    /// Returns the key of the entry that `publisher` has for this subject.
    pub fn key(&self, publisher: &PeerId) -> EntryKey {
        match self {
            Self::Name(name) => EntryKey::named(publisher, name),
            Self::Root(root) => EntryKey::unnamed(publisher, root),
        }
    }
}

/// The key of an entry: the hash of its publisher and its name, or its root if it has no name.
///
/// BLAKE3 in key-derivation mode over the peer id, a tag byte (1 for a name, 0 for a root), and the name or CID.
/// Hashing gives every key the same size in memory and on disk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct EntryKey(pub [u8; 32]);

/// The key of one version of an entry.
///
/// A 16-byte prefix identifies the entry, to save memory. A publisher that finds a collision (2^64 hashes) can only
/// merge two of its own entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct VersionKey {
    /// The first 16 bytes of the entry's key; see [`EntryKey::prefix`].
    pub entry: [u8; 16],
    /// The version number.
    pub version: u64,
}

impl EntryKey {
    const CONTEXT: &'static str = "p2p-node 2026 catalogue entry key";

    /// Returns the first 16 bytes.
    pub fn prefix(&self) -> [u8; 16] {
        self.0.as_chunks().0[0]
    }

    /// Returns the key in the form of a chunk address, so that it has a replica set. Every node stores the entry, but
    /// the peers in that replica set are responsible for acknowledging it.
    pub fn address(&self) -> Multihash {
        Multihash { code: HashCode::Blake3, digest: self.0 }
    }

    /// Returns the key of a named entry.
    pub fn named(publisher: &PeerId, name: &str) -> Self {
        Self::derive(publisher, 1, name.as_bytes())
    }

    /// Returns the key of an unnamed entry.
    pub fn unnamed(publisher: &PeerId, root: &Cid) -> Self {
        Self::derive(publisher, 0, &root.to_bytes())
    }

    fn derive(publisher: &PeerId, tag: u8, slot: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(Self::CONTEXT);
        hasher.update(&publisher.to_bytes()).update(&[tag]).update(slot);
        Self(*hasher.finalize().as_bytes())
    }
}
