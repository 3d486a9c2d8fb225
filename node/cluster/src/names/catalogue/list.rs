//! Lists the retained publications page by page, because a catalogue may not fit in memory.

use std::collections::HashSet;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use p2p_node_store::StoreError;
use p2p_protocol::{
    catalogue::{Publication, SubjectCursor},
    reconcile::Fingerprint,
};

use super::{
    Catalogue,
    ledger::{Ledger, PAGE_RECORDS},
    records,
};

/// Size of the largest catalogue that is listed in sorted order: about 3 MiB, sorted without noticeable delay.
const MAX_SORTED: usize = 4096;

impl Catalogue {
    /// Returns the number of retained publications, including removals, and their fingerprint.
    pub fn count_and_fingerprint(&self) -> (usize, Fingerprint) {
        // Both calls take the lock, so the guard must be dropped in between.
        let count = self.ledger.map().len();
        (count, self.fingerprint())
    }

    /// Streams the current version of every timeline that was not removed, except snapshots. Up to 4,096 retained
    /// publications the order is by name (or label), root and publisher; beyond that by a hash. A name that changes
    /// meanwhile appears once, with any of its current versions.
    pub fn list(&self) -> BoxStream<'static, Result<Publication, StoreError>> {
        let ledger = self.ledger.clone();
        let mut pages = self.highest_pages().map_ok(move |page| current_versions(&ledger, page)).boxed();
        if self.ledger.map().len() <= MAX_SORTED {
            let sort = |mut entries: Vec<Publication>| {
                entries.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
                entries
            };
            pages = stream::once(pages.try_concat()).map_ok(sort).boxed();
        }
        pages.map_ok(|page| stream::iter(page).map(Ok::<_, StoreError>)).try_flatten().boxed()
    }

    /// Streams all live publications in pages, in no order. A publication that becomes live after
    /// [`subscribe_live`](Self::subscribe_live) was called may appear both here and in that subscription.
    pub fn live_pages(&self) -> BoxStream<'static, Result<Vec<Publication>, StoreError>> {
        let ledger = self.ledger.clone();
        self.signed_live_pages().map(move |page| page.map(|page| ledger.copy_rules.apply_all(page))).boxed()
    }

    /// Streams the highest version of each entry, which may be a removal. All entries of one name or unnamed root are
    /// in the same page.
    ///
    /// It iterates over the in-memory map, because the log lacks publications that are merged but not yet written.
    pub(crate) fn highest_pages(&self) -> BoxStream<'static, Result<Vec<Publication>, StoreError>> {
        let start = (self.ledger.clone(), Some(SubjectCursor::default()));
        let pages = stream::try_unfold(start, |(ledger, cursor)| async move {
            let Some(cursor) = cursor else { return Ok(None) };
            tokio::task::yield_now().await;
            let (page, next) = ledger.with_map(|map, stored| {
                let (keys, next) = map.highest_keys(cursor, PAGE_RECORDS);
                let read = keys.iter().filter_map(|key| stored.publication(key).transpose());
                (read.collect::<Result<Vec<_>, StoreError>>(), next)
            });
            Ok(Some((page?, (ledger, next))))
        });
        pages.boxed()
    }

    /// Like [`live_pages`](Self::live_pages), but with each version's signed replica count instead of the count that
    /// the copy rules apply. It yields the publications that are live both at the call and when their page is read.
    pub(crate) fn signed_live_pages(&self) -> BoxStream<'static, Result<Vec<Publication>, StoreError>> {
        let pages = stream::try_unfold((self.ledger.clone(), None::<Bytes>), |(ledger, after)| async move {
            if after.is_none() {
                // The flush puts all merged publications in the log. If it fails, the log is listed as it is.
                let _ = ledger.flushed().await;
            }
            tokio::task::yield_now().await;
            let (page, next) = read_page(&ledger, after.as_deref())?;
            Ok::<_, StoreError>(next.map(|next| (page, (ledger, Some(next)))))
        });
        pages.boxed()
    }
}

/// Returns the current version of each timeline. `highest` must contain the highest version of every entry of the names
/// concerned.
fn current_versions(ledger: &Ledger, mut highest: Vec<Publication>) -> Vec<Publication> {
    highest.retain(|entry| !entry.removed && entry.is_ordinary());
    let (shared, single): (Vec<_>, Vec<_>) = {
        let shares_names = ledger.shares_names();
        let map = ledger.map();
        highest.into_iter().partition(|entry| shares_names && map.is_shared(entry))
    };
    let mut current = ledger.copy_rules.apply_all(single);
    let mut seen = HashSet::new();
    for entry in shared {
        if seen.insert(entry.subject()) {
            let (name, _) = ledger.read_shared(&entry.subject());
            current.extend(name.active().map(|line| line.current().clone()));
        }
    }
    current
}

fn sort_key(entry: &Publication) -> (&str, [u8; 36], Vec<u8>) {
    (entry.name.as_deref().unwrap_or(&entry.label), entry.root.to_bytes(), entry.publisher.to_bytes())
}

/// Reads a page of the log and returns it with the cursor for the next page, which is `None` past the end.
fn read_page(ledger: &Ledger, after: Option<&[u8]>) -> Result<(Vec<Publication>, Option<Bytes>), StoreError> {
    let page = records::PUBLICATIONS.page(ledger.store(), records::PREFIX, after, PAGE_RECORDS)?;
    let next = page.last().map(|(key, _)| key.clone());
    let read = page.into_iter().filter(|(_, (value, _))| value.network == ledger.network_tag());
    let read: Vec<_> = read.map(|(_, (_, signed))| (signed.id(), signed.into_parts().0)).collect();
    let map = ledger.map();
    let live = read.into_iter().filter(|(id, entry)| !entry.removed && map.ids().contains(id));
    Ok((live.map(|(_, entry)| entry).collect(), next))
}
