//! Builds the reports that the library returns. They are non-exhaustive, so other crates cannot write them as literals.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_content::{export::ExportOutcome, inspect::DirectoryItem};
use p2p_node_util::io_reason::SkippedEntry;
use p2p_node_vfs::{CatalogueChange, ChangeKind, Fs};
use p2p_protocol::{
    Cid, Codec, PeerId,
    catalogue::{ContentKind, Publication},
    seal::{ContentKey, RootKey},
};

use super::{
    Added, CatalogueLine, Changed, ConfirmedCopies, DirectoryLine, EntryKind, Got, LabelledPeer, OtherVersion,
    SkippedFile, Update, rfc3339,
};

/// Returns a version's name, or its label if it is unnamed.
pub fn display_name(publication: &Publication) -> String {
    publication.name.clone().unwrap_or_else(|| publication.label.clone())
}

impl From<ContentKind> for EntryKind {
    fn from(kind: ContentKind) -> Self {
        match kind {
            ContentKind::File => Self::File,
            ContentKind::Directory => Self::Directory,
            ContentKind::Symlink => Self::Symlink,
            ContentKind::Sealed => Self::Encrypted,
        }
    }
}

impl ConfirmedCopies {
    #[doc(hidden)]
    pub fn new(wanted: u8, min: u8) -> Self {
        Self { wanted, min }
    }
}

impl Added {
    /// Starts the report on the content at `root`, which `key` decrypts. The caller fills in the sizes and messages.
    #[doc(hidden)]
    pub fn new(root: Cid, key: Option<ContentKey>, path: String, replicas: ConfirmedCopies) -> Self {
        // Encrypted chunks are stored as raw blocks, so their key carries the codec.
        let key = key.map(|key| RootKey { codec: root.codec, key });
        Self {
            cid: if key.is_some() { Cid { codec: Codec::Raw, ..root } } else { root }.to_string(),
            key: key.map(|key| key.to_text().to_string()),
            path,
            size: 0,
            chunks: 0,
            chunks_new: 0,
            replicas,
            seconds: 0.0,
            warnings: Vec::new(),
            short: None,
            skipped: Vec::new(),
            notes: Vec::new(),
            stored_as: None,
            unmatched: Vec::new(),
            attributes: None,
        }
    }
}

impl SkippedFile {
    #[doc(hidden)]
    pub fn new(path: String, reason: String) -> Self {
        Self { path, reason }
    }

    #[doc(hidden)]
    pub fn of(skipped: SkippedEntry) -> Self {
        Self::new(skipped.path, skipped.reason)
    }
}

impl Got {
    #[doc(hidden)]
    pub fn of(written: ExportOutcome, took: Duration, labels: BTreeMap<String, String>) -> Self {
        Self {
            cid: written.root.to_string(),
            path: written.path.display().to_string(),
            size: written.size,
            seconds: took.as_secs_f64(),
            chunks: written.chunks,
            from: written.from.into_iter().map(|(peer, bytes)| (peer.to_base58(), bytes)).collect(),
            labels,
            others: Vec::new(),
            skipped: written.skipped.into_iter().map(SkippedFile::of).collect(),
            notes: written.notes,
            aside: written.aside.map(|path| path.display().to_string()),
        }
    }
}

impl Changed {
    #[doc(hidden)]
    pub fn of(version: &Publication, warnings: Vec<String>, short: Option<String>) -> Self {
        let name = display_name(version);
        Self { cid: version.root.to_string(), name, version: version.version, restored: None, warnings, short }
    }
}

impl CatalogueLine {
    #[doc(hidden)]
    pub fn of(publication: &Publication, fs: &Fs) -> Self {
        Self {
            name: display_name(publication),
            cid: publication.root.to_string(),
            kind: publication.kind.into(),
            size: publication.size,
            publisher: publication.publisher.to_string(),
            publisher_label: fs.names().label(&publication.publisher),
            version: publication.version,
            updated: rfc3339(publication.time_milliseconds),
            pinned: None,
            incomplete: false,
            others: Vec::new(),
        }
    }
}

impl DirectoryLine {
    #[doc(hidden)]
    pub fn of(item: DirectoryItem, others: Vec<OtherVersion>) -> Self {
        Self { name: item.name, cid: item.cid.to_string(), kind: item.kind.into(), size: item.size, others }
    }
}

impl OtherVersion {
    #[doc(hidden)]
    pub fn of(version: &Publication, fs: &Fs) -> Self {
        Self {
            publisher: version.publisher.to_string(),
            label: fs.names().label(&version.publisher),
            version: version.version,
            cid: version.root.to_string(),
            reference: fs.names().exact_reference(version),
        }
    }
}

impl Update {
    #[doc(hidden)]
    pub fn of(change: &CatalogueChange, fs: &Fs) -> Self {
        let publication = &change.publication;
        let event = match change.event {
            ChangeKind::Added => "added",
            ChangeKind::Updated => "updated",
            ChangeKind::Removed => "removed",
        };
        Self {
            event: event.to_owned(),
            cid: publication.root.to_string(),
            name: display_name(publication),
            size: publication.size,
            publisher: publication.publisher.to_string(),
            publisher_label: fs.names().label(&publication.publisher),
            version: publication.version,
            time: rfc3339(publication.time_milliseconds),
            position: change.position,
        }
    }
}

impl LabelledPeer {
    #[doc(hidden)]
    pub fn new(peer: &PeerId, label: Option<String>) -> Self {
        Self { peer_id: peer.to_string(), label }
    }
}
