//! Chooses what a machine takes into another network, and checks that its chunks are on this machine: the other machines
//! of the old network cannot be asked afterwards.

use std::collections::BTreeSet;

use p2p_protocol::{
    PeerId,
    catalogue::{EntryKey, Publication, format_1},
    manifest::{Entry, Listing, Manifest, RangeReader, Step},
};
use serde::{Deserialize, Serialize};

use super::reference;
use crate::{
    service::{
        catalogue::carry::{stored_entries, stored_lost},
        keep::pins,
    },
    store::{self, Store, StoreError},
};

/// Incomplete versions that are named.
const NAMED: usize = 10;

/// Whose entries a machine takes into another network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeepContent {
    /// Everything that the old network lists.
    All,
    /// What this machine added or pinned.
    Own,
}

/// What a machine takes into another network.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct CarriedContent {
    /// Names, and roots without a name.
    pub entries: u64,
    /// Their versions.
    pub versions: u64,
    /// Entries among them that other machines had published.
    pub adopted: u64,
    /// Entries of other machines that do not go along.
    pub left: u64,
    /// Versions of which this machine lacks chunks.
    pub incomplete: u64,
    /// References of the first ten of them.
    pub incomplete_examples: Vec<String>,
}

/// Says which entries go along.
pub(super) struct EntryFilter {
    local: PeerId,
    /// Earlier identities of this machine whose entries no peer may have.
    former: BTreeSet<PeerId>,
    keep: KeepContent,
    /// At most [`pins::MOST_PINS`].
    pinned: BTreeSet<EntryKey>,
}

impl EntryFilter {
    pub(super) fn new(store: &Store, network: &str, local: PeerId, keep: KeepContent) -> Result<Self, StoreError> {
        let mut former = BTreeSet::new();
        for lost in stored_lost(store, network) {
            former.insert(lost?.publication.publisher);
        }
        Ok(Self { local, former, keep, pinned: pins::all(store)?.iter().map(|pin| pin.pinned().key()).collect() })
    }

    /// Decides by an entry's current version. This node's own removals go along, so that they can still be undone.
    pub(super) fn takes(&self, current: &Publication) -> bool {
        current.publisher == self.local
            || self.former.contains(&current.publisher)
            || (!current.removed && (self.keep == KeepContent::All || self.pinned.contains(&current.key())))
    }
}

/// Counts what the node `local` would take out of `network`. Changes nothing.
///
/// # Errors
/// The store's.
pub async fn survey(
    store: &Store,
    network: &str,
    local: PeerId,
    keep: KeepContent,
) -> Result<CarriedContent, StoreError> {
    let filter = EntryFilter::new(store, network, local, keep)?;
    let mut content = CarriedContent::default();
    for versions in stored_entries(store, network) {
        let versions = versions?;
        tokio::task::coop::consume_budget().await;
        let Some(current) = versions.last().filter(|current| !current.removed) else { continue };
        if !filter.takes(current) {
            content.left += 1;
            continue;
        }
        content.entries += 1;
        content.adopted += u64::from(current.publisher != local && !filter.former.contains(&current.publisher));
        for publication in versions.iter().filter(|publication| !publication.removed) {
            content.versions += 1;
            if !is_complete(store, publication).await? {
                content.incomplete += 1;
                if content.incomplete_examples.len() < NAMED {
                    content.incomplete_examples.push(reference(publication));
                }
            }
        }
    }
    if store.record(store::format_1::UNSTARTED)?.is_some() {
        // The first start publishes these, in the new network. They come sorted by entry.
        let mut last = None;
        for record in store.each_record(store::format_1::PUBLICATIONS) {
            let Some(old) = format_1::decode(&record?.1).filter(|old| old.publisher == local) else { continue };
            content.versions += 1;
            content.entries += u64::from(last != Some(old.key()));
            last = Some(old.key());
        }
    }
    Ok(content)
}

/// Whether the store has a publication's manifest and every chunk that it lists.
async fn is_complete(store: &Store, publication: &Publication) -> Result<bool, StoreError> {
    let manifest = match &publication.listing {
        Listing::Inline(entries) => return has_all(store, entries.iter().copied()),
        Listing::Manifest(root) => Manifest { root: *root, entries: publication.chunks },
    };
    let Ok(mut reader) = RangeReader::new(&manifest, p2p_protocol::Key([0; 32]), None) else { return Ok(false) };
    loop {
        let here = match reader.next_step() {
            Step::Want(entry) => store.get(&entry.cid.hash).await?.is_some_and(|chunk| reader.supply(&chunk).is_ok()),
            Step::Listed(entries) => has_all(store, entries.into_iter().map(|(_, entry)| entry))?,
            Step::Malformed(_) => false,
            Step::Done => return Ok(true),
        };
        if !here {
            return Ok(false);
        }
    }
}

fn has_all(store: &Store, mut entries: impl Iterator<Item = Entry>) -> Result<bool, StoreError> {
    entries.try_fold(true, |all, entry| Ok(all && store.entry(&entry.cid.hash)?.is_some()))
}
