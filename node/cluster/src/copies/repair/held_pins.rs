//! Reports to the indexer the pins that protect the withdrawn versions retained by an archive.

use std::collections::{BTreeMap, BTreeSet};

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_store::StoreError;
use p2p_protocol::{
    catalogue::{EntryKey, Publication},
    replication::indexer::IndexerSource,
};

use super::pins::PinChange;
use crate::copies::archive::ArchiveRecords;

/// The pins of an archive's retained versions, as last reported to the indexer. Reports nothing on a machine that is
/// not an archive.
#[derive(Debug)]
pub(super) struct HeldPins {
    archive: Option<ArchiveRecords>,
    reported: BTreeMap<EntryKey, BTreeSet<u64>>,
}

/// One page of a replay, in which the indexer re-reads all live publications and retained versions.
pub(super) enum ReplayPage {
    Live(Vec<Publication>),
    /// Catalogue entries that have versions retained by the archive.
    Held(BTreeSet<EntryKey>),
}

impl HeldPins {
    pub(super) fn new(archive: Option<ArchiveRecords>) -> Self {
        Self { archive, reported: BTreeMap::new() }
    }

    /// Streams all catalogue entries for which the archive may retain versions.
    pub(super) fn pages(&self) -> BoxStream<'static, Result<ReplayPage, StoreError>> {
        let Some(archive) = self.archive.clone() else { return stream::empty().boxed() };
        let next = |(archive, mut cursor): (ArchiveRecords, _)| async move {
            tokio::task::yield_now().await;
            let entries = archive.next_withdrawn(&mut cursor)?;
            Ok(entries.map(|entries| (ReplayPage::Held(entries), (archive, cursor))))
        };
        stream::try_unfold((archive, None), next).boxed()
    }

    /// Waits until the retained versions of some entries change without a change to the catalogue, and returns those
    /// entries. Cancel-safe.
    pub(super) async fn next_pruned(&self) -> BTreeSet<EntryKey> {
        match &self.archive {
            Some(archive) => archive.next_pruned().await,
            None => std::future::pending().await,
        }
    }

    /// Returns the pin changes caused by `version` leaving the catalogue.
    pub(super) fn on_dropped(&mut self, version: &Publication) -> Result<Vec<PinChange>, StoreError> {
        match &self.archive {
            Some(archive) if archive.on_dropped(version)? => self.refresh([version.key()].into()),
            _ => Ok(Vec::new()),
        }
    }

    /// Re-reads the retained versions of `entries` and returns the pin changes. New pins come before expired pins, so
    /// that shared chunks stay referenced.
    pub(super) fn refresh(&mut self, entries: BTreeSet<EntryKey>) -> Result<Vec<PinChange>, StoreError> {
        let Some(archive) = &self.archive else { return Ok(Vec::new()) };
        let read = entries.into_iter().map(|entry| Ok((entry, archive.sources(&entry)?)));
        let read: Vec<(EntryKey, BTreeMap<u64, IndexerSource>)> = read.collect::<Result<_, StoreError>>()?;
        let mut changes = Vec::new();
        for (entry, sources) in read {
            let before = self.reported.remove(&entry).unwrap_or_default();
            let now: BTreeSet<_> = sources.keys().copied().collect();
            changes.extend(sources.into_values().map(PinChange::Live));
            changes.extend(before.difference(&now).copied().map(PinChange::Expired));
            if !now.is_empty() {
                self.reported.insert(entry, now);
            }
        }
        Ok(changes)
    }
}
