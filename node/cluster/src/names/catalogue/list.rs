//! Lists the retained publications page by page from the log, because a catalogue may not fit in memory.

use std::collections::HashMap;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use p2p_node_store::StoreError;
use p2p_protocol::{
    catalogue::{EntrySubject, Publication},
    reconcile::Fingerprint,
};

use super::{
    Catalogue,
    ledger::{Ledger, PAGE_RECORDS},
    records,
};

/// Size of the largest catalogue that is listed in sorted order: about 3 MiB, sorted without noticeable delay.
const MAX_SORTED: usize = 4096;

/// A listing reads a name with more writers than this only once. Hundreds of containers may have written one.
const MANY_WRITERS: usize = 8;

/// A retained publication, and whether it is the current version.
type PagedPublication = (Publication, bool);

impl Catalogue {
    /// Returns the number of retained publications, including removals, and their fingerprint.
    pub fn count_and_fingerprint(&self) -> (usize, Fingerprint) {
        // Both calls take the lock, so the guard must be dropped in between.
        let count = self.ledger.map().len();
        (count, self.fingerprint())
    }

    /// Streams the current version of every timeline that was not removed, except snapshots. Up to 4,096 retained
    /// publications the order is by name (or label), root and publisher; beyond that by key hash. Concurrent changes
    /// may or may not appear.
    pub fn list(&self) -> BoxStream<'static, Result<Publication, StoreError>> {
        let ledger = self.ledger.clone();
        let mut crowded = HashMap::new();
        let all = pages(ledger.clone()).map(move |page| {
            page.map(|page| {
                let highest = page
                    .into_iter()
                    .filter(|(entry, current)| *current && !entry.removed && entry.lineage.snapshot_of.is_none());
                highest.flat_map(|(entry, _)| current_versions(&ledger, entry, &mut crowded)).collect::<Vec<_>>()
            })
        });
        if self.ledger.map().len() > MAX_SORTED {
            return all.flat_map(|page| stream::iter(flatten_page(page))).boxed();
        }
        let sorted = async move {
            let pages: Vec<_> = all.collect().await;
            let entries: Result<Vec<_>, _> = pages.into_iter().collect();
            let mut entries = entries.map(|pages| pages.concat());
            if let Ok(entries) = &mut entries {
                entries.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
            }
            stream::iter(flatten_page(entries))
        };
        stream::once(sorted).flatten().boxed()
    }

    /// Streams all live publications in pages, in no order. A publication that becomes live after
    /// [`subscribe_live`](Self::subscribe_live) was called may appear in both.
    pub fn live_pages(&self) -> BoxStream<'static, Result<Vec<Publication>, StoreError>> {
        let ledger = self.ledger.clone();
        self.signed_live_pages().map(move |page| page.map(|page| ledger.copy_rules.apply_all(page))).boxed()
    }

    /// Streams the highest version of each entry, which may be a removal.
    pub(crate) fn highest_pages(&self) -> BoxStream<'static, Result<Vec<Publication>, StoreError>> {
        let highest = |page: Vec<PagedPublication>| {
            page.into_iter().filter(|(_, is_highest)| *is_highest).map(|(entry, _)| entry).collect()
        };
        pages(self.ledger.clone()).map(move |page| page.map(highest)).boxed()
    }

    /// Like [`live_pages`](Self::live_pages), with the numbers of copies that were signed.
    pub(crate) fn signed_live_pages(&self) -> BoxStream<'static, Result<Vec<Publication>, StoreError>> {
        let live = |page: Vec<PagedPublication>| {
            page.into_iter().map(|(entry, _)| entry).filter(|entry| !entry.removed).collect()
        };
        pages(self.ledger.clone()).map(move |page| page.map(live)).boxed()
    }
}

/// Returns the versions of an entry that are current in their timelines, given its highest version.
fn current_versions(
    ledger: &Ledger,
    highest: Publication,
    crowded: &mut HashMap<EntrySubject, Vec<Publication>>,
) -> Vec<Publication> {
    if !ledger.shares_names() || !ledger.map().is_shared(&highest) {
        return vec![ledger.copy_rules.apply(highest)];
    }
    let subject = highest.subject();
    let mut current = crowded.get(&subject).cloned().unwrap_or_else(|| {
        let (name, _) = ledger.read_shared(&subject);
        let current = Vec::from_iter(name.active().map(|line| line.current().clone()));
        if name.timelines().iter().map(|line| line.keepers().len()).sum::<usize>() > MANY_WRITERS {
            crowded.insert(subject, current.clone());
        }
        current
    });
    current.retain(|current| current.publisher == highest.publisher);
    current
}

fn flatten_page<T>(page: Result<Vec<T>, StoreError>) -> Vec<Result<T, StoreError>> {
    match page {
        Ok(page) => page.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }
}

fn sort_key(entry: &Publication) -> (&str, [u8; 36], Vec<u8>) {
    (entry.name.as_deref().unwrap_or(&entry.label), entry.root.to_bytes(), entry.publisher.to_bytes())
}

/// Streams the publications retained both at the call and when their page is read. The last item may be an error.
fn pages(
    ledger: std::sync::Arc<Ledger>,
) -> impl futures::Stream<Item = Result<Vec<PagedPublication>, StoreError>> + Send {
    enum PageCursor {
        Start,
        After(Bytes),
        End,
    }
    stream::unfold((ledger, PageCursor::Start), |(ledger, cursor)| async move {
        let after = match cursor {
            // The flush puts all merged publications in the log. If it fails, the log is listed as it is.
            PageCursor::Start => ledger.flushed().await.map(|()| None).unwrap_or_default(),
            PageCursor::After(after) => Some(after),
            PageCursor::End => return None,
        };
        tokio::task::yield_now().await;
        match read_page(&ledger, after.as_deref()) {
            Ok((page, Some(next))) => Some((Ok(page), (ledger, PageCursor::After(next)))),
            Ok((_, None)) => None,
            Err(error) => Some((Err(error), (ledger, PageCursor::End))),
        }
    })
}

/// Reads a page of the log and returns it with the cursor for the next page, which is `None` past the end.
fn read_page(ledger: &Ledger, after: Option<&[u8]>) -> Result<(Vec<PagedPublication>, Option<Bytes>), StoreError> {
    let page = records::PUBLICATIONS.page(ledger.store(), records::PREFIX, after, PAGE_RECORDS)?;
    let next = page.last().map(|(key, _)| key.clone());
    let read = page.into_iter().filter(|(_, (value, _))| value.network == ledger.network_tag());
    let read: Vec<_> = read.map(|(_, (_, signed))| (signed.id(), signed.into_parts().0)).collect();
    let map = ledger.map();
    let retained = read.into_iter().filter(|(id, _)| map.ids().contains(id)).map(|(_, entry)| {
        let current = map.current(&entry.publisher, &entry.key()) == Some(entry.version);
        (entry, current)
    });
    Ok((retained.collect(), next))
}
