//! Selects the content to migrate to another network and checks that its chunks are local, because the old network's
//! machines are unreachable afterwards.

use std::collections::{BTreeSet, HashSet};

use p2p_node_cluster::{
    copies::repair::pins,
    names::catalogue::migrate::{StoredNetwork, belongs_to, stored_displaced, stored_entries},
};
use p2p_node_store as store;
use p2p_node_store::{Store, StoreError};
use p2p_node_util::boxed;
use p2p_protocol::{
    ChunkRef, PeerId,
    catalogue::{EntrySubject, Publication, TimelineOrigin},
    manifest::{ChunkListing, ManifestDiff, ManifestReader, ManifestRef, ManifestStep},
    replication::KeyRangeSet,
};
use serde::{Deserialize, Serialize};

use super::reference;

/// Maximum number of incomplete versions reported by name.
const MAX_EXAMPLES: usize = 10;

/// The entries that a machine migrates to another network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeepContent {
    /// Every entry in the old network's catalogue.
    All,
    /// Entries that this machine added or pinned.
    Own,
}

/// Summary of the content migrated to another network.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct MigratedContent {
    /// Number of names and unnamed roots, including those in the trash.
    pub entries: u64,
    /// Number of versions of these entries.
    pub versions: u64,
    /// Number of migrated entries that other machines had published.
    pub adopted: u64,
    /// Number of other machines' entries that are left behind.
    pub left: u64,
    /// The names of the first ten entries that are left behind. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_examples: Vec<String>,
    /// Number of versions with chunks missing on this machine.
    pub incomplete: u64,
    /// References to the first ten incomplete versions.
    pub incomplete_examples: Vec<String>,
    /// The synced folders whose versions are not migrated, because this machine does not store them. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_folders: Vec<String>,
    /// The storing machines that were offline, and may have newer versions. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<String>,
}

/// Selects the entries to migrate.
pub(super) struct EntryFilter {
    local: PeerId,
    /// Earlier identities of this machine, whose entries may exist on no peer.
    former: BTreeSet<PeerId>,
    keep: KeepContent,
    /// The timelines that are pinned on this machine. There are at most [`pins::MAX_PINS`] pins.
    pinned: HashSet<(EntrySubject, TimelineOrigin)>,
    left_folders: Vec<String>,
}

impl EntryFilter {
    pub(super) fn new(
        store: &Store,
        network: StoredNetwork,
        local: PeerId,
        keep: KeepContent,
        left_folders: Vec<String>,
    ) -> Result<Self, StoreError> {
        let mut former = BTreeSet::new();
        for displaced in stored_displaced(store, network) {
            former.insert(displaced?.publication.publisher);
        }
        Ok(Self {
            local,
            former,
            keep,
            left_folders,
            pinned: pins::load_pins(store)?.iter().flat_map(|pin| timelines_of(pin.pinned())).collect(),
        })
    }

    fn is_left_folder(&self, current: &Publication) -> bool {
        current.name.as_ref().is_some_and(|entry| self.is_left_name(entry))
    }

    pub(super) fn is_left_name(&self, entry: &str) -> bool {
        self.left_folders.iter().any(|name| belongs_to(entry, name))
    }

    /// Returns whether to migrate the entry with this current version. Removals are migrated too, because they also
    /// supersede the versions of other machines.
    pub(super) fn includes(&self, current: &Publication) -> bool {
        if self.is_left_folder(current) {
            return false;
        }
        current.publisher == self.local
            || self.former.contains(&current.publisher)
            || self.keep == KeepContent::All
            || timelines_of(current).any(|timeline| self.pinned.contains(&timeline))
    }
}

fn timelines_of(version: &Publication) -> impl Iterator<Item = (EntrySubject, TimelineOrigin)> {
    version.origins().into_iter().map(|origin| (version.subject(), origin))
}

/// Counts the content that the node `local` would migrate out of `network`. Changes nothing.
///
/// # Errors
/// Fails if the store fails.
#[boxed]
pub async fn survey(
    store: &Store,
    network: &str,
    local: PeerId,
    keep: KeepContent,
    left_folders: Vec<String>,
) -> Result<MigratedContent, StoreError> {
    let network = StoredNetwork::find(store, network)?;
    let filter = EntryFilter::new(store, network, local, keep, left_folders.clone())?;
    let mut content = MigratedContent { left_folders, ..MigratedContent::default() };
    for versions in stored_entries(store, network) {
        let versions = versions?;
        tokio::task::coop::consume_budget().await;
        let Some(current) = versions.last().filter(|current| !current.removed) else { continue };
        let is_visible = current.is_ordinary();
        if !filter.includes(current) {
            if is_visible && !filter.is_left_folder(current) {
                content.left += 1;
                let name = current.name.as_ref().unwrap_or(&current.label);
                if content.left_examples.len() < MAX_EXAMPLES && !content.left_examples.contains(name) {
                    content.left_examples.push(name.clone());
                }
            }
            continue;
        }
        content.entries += u64::from(is_visible);
        content.adopted +=
            u64::from(is_visible && current.publisher != local && !filter.former.contains(&current.publisher));
        for publication in versions.iter().filter(|publication| publication.is_content()) {
            content.versions += 1;
            if !is_complete(store, publication).await? {
                content.incomplete += 1;
                if content.incomplete_examples.len() < MAX_EXAMPLES {
                    content.incomplete_examples.push(reference(publication));
                }
            }
        }
    }
    if store.record(store::convert::format_1::UNSTARTED)?.is_some() {
        // The first start publishes these records in the new network. They are sorted by entry.
        let mut last = None;
        for record in super::format_1::OLD_PUBLICATIONS.each_readable(store, store::convert::format_1::PUBLICATIONS) {
            let (_, (old, _)) = record?;
            if old.publisher != local {
                continue;
            }
            content.versions += 1;
            content.entries += u64::from(last != Some(old.key()));
            last = Some(old.key());
        }
    }
    Ok(content)
}

/// Returns whether the store has a publication's manifest and every chunk in it.
async fn is_complete(store: &Store, publication: &Publication) -> Result<bool, StoreError> {
    let manifest = match &publication.listing {
        ChunkListing::Inline(entries) => return has_all(store, entries.iter().copied()),
        ChunkListing::PrefixTree(root) => {
            return has_prefix_tree(store, ManifestRef { root: *root, entries: publication.chunks }).await;
        }
        ChunkListing::Manifest(root) => ManifestRef { root: *root, entries: publication.chunks },
    };
    let Ok(mut reader) = ManifestReader::new(&manifest, p2p_protocol::Key([0; 32]), None) else { return Ok(false) };
    loop {
        let present = match reader.next_step() {
            ManifestStep::Need(entry) => {
                store.get(&entry.cid.hash).await?.is_some_and(|chunk| reader.supply(&chunk).is_ok())
            }
            ManifestStep::Entries(entries) => has_all(store, entries.into_iter().map(|(_, entry)| entry))?,
            ManifestStep::Malformed(_) => false,
            ManifestStep::Done => return Ok(true),
        };
        if !present {
            return Ok(false);
        }
    }
}

async fn has_prefix_tree(store: &Store, manifest: ManifestRef) -> Result<bool, StoreError> {
    let mut reader = ManifestDiff::new(None, Some(manifest), KeyRangeSet::all());
    while let Some(wanted) = reader.wanted() {
        let nodes = futures::future::try_join_all(wanted.iter().map(|node| store.get(&node.cid.hash))).await?;
        if !has_all(store, reader.advance(nodes).into_iter().map(|change| change.chunk))? {
            return Ok(false);
        }
    }
    Ok(!reader.has_gaps() && !reader.is_malformed())
}

fn has_all(store: &Store, mut entries: impl Iterator<Item = ChunkRef>) -> Result<bool, StoreError> {
    entries.try_fold(true, |all, entry| Ok(all && store.lookup(&entry.cid.hash)?.is_some()))
}
