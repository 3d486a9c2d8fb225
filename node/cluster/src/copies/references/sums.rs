//! Caches sums of chunk keys, so that audits can compare chunk sets without reading every row.
//!
//! Keys are grouped into buckets by their first 16 bits. For each number of copies, a bucket holds the sum of the
//! published keys that are stored locally, and a second sum for those that are not, if any. A changed bucket is
//! rescanned when it is next needed. A query over a key range adds up the buckets that lie wholly inside it, and scans
//! the bucket at each end.
//!
//! Memory use is up to 65,536 buckets of 16 bytes, plus 48 bytes per sum: 4 MiB if all publications want the same
//! number of copies.

mod cache;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use p2p_node_store::StoreError;
use p2p_node_util::lock;
use p2p_protocol::{
    ChunkRef, Key,
    audit::CommonRange,
    placement::MAX_REPLICAS,
    reconcile::{self, Fingerprint, IdBound, IdRanges, IdSum, ItemId},
    replication::{KeyRange, KeyRangeSet, ReferenceRow, SCAN_ROWS, key_range},
};

use self::cache::BucketSum;
pub(super) use self::cache::SumCache;
use super::ReferenceTable;

/// Buckets whose rows are cached during one request. Each has a few hundred rows.
const MAX_CACHED_BUCKETS: usize = 64;
/// A seek costs about as much as reading this many rows, so a refresh reads through shorter runs of up-to-date rows
/// instead of skipping them.
const SEEK_COST_ROWS: u64 = 8;
/// Number of following buckets checked for staleness before a scan.
const LOOKAHEAD_BUCKETS: u16 = 4096;

/// Selects the rows of a range that belong to a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowFilter {
    /// Rows that a publication references.
    Published,
    /// Published rows whose chunk is stored locally.
    Held,
}

/// Summary of a row that a publication references.
#[derive(Clone, Copy, Debug)]
struct PublishedRow {
    key: Key,
    copies: u8,
    held: bool,
}

impl ReferenceTable {
    /// Returns the chunks of a range as a set for reconciliation. Queries on the set block.
    pub fn in_range<'a>(&'a self, common: &'a CommonRange, filter: RowFilter) -> RowSet<'a> {
        RowSet {
            table: self,
            common,
            filter,
            rows: RefCell::default(),
            upkeep: Cell::default(),
            failed: RefCell::default(),
        }
    }

    /// Returns the number of bucket scans since the start.
    pub fn scan_count(&self) -> u64 {
        self.inner.scans.load(Ordering::Relaxed)
    }

    /// Returns the sorted rows from bucket `first` towards `last`, and the last bucket read completely. Reads all of
    /// `first`, and further buckets as far as the page reaches.
    fn scan_buckets(&self, first: u16, last: u16) -> Result<(Vec<PublishedRow>, u16), StoreError> {
        self.inner.scans.fetch_add(1, Ordering::Relaxed);
        let KeyRange { mut from, to } = KeyRange { to: bucket_range(last).to, ..bucket_range(first) };
        let mut found = Vec::new();
        loop {
            let page = match to {
                Some(to) => self.inner.keys.range(from..to, SCAN_ROWS)?,
                None => self.inner.keys.range(from.., SCAN_ROWS)?,
            };
            let keys: Vec<Key> = page.iter().map(|(key, _)| *key).collect();
            let present = self.inner.store.present(&keys)?;
            for ((key, bytes), held) in page.into_iter().zip(present) {
                let Some(row) = ReferenceRow::from_bytes(&bytes).filter(ReferenceRow::is_published) else { continue };
                found.push(PublishedRow { key, copies: row.copies(), held });
            }
            let Some(ended) = keys.last().filter(|_| keys.len() == SCAN_ROWS) else { return Ok((found, last)) };
            // The bucket in which the page ended may have more rows.
            let within = bucket_of(ended);
            if within > first {
                found.truncate(found.partition_point(|row| bucket_of(&row.key) < within));
                return Ok((found, within - 1));
            }
            match key_range::after(ended) {
                Some(next) => from = next,
                None => return Ok((found, last)),
            }
        }
    }

    /// Recomputes the stale `bucket`, along with the stale buckets up to `last` that the same scan reaches.
    fn refresh_sums(&self, sums: &mut SumCache, bucket: u16, last: u16) -> Result<(), StoreError> {
        let limit = last.min(bucket.saturating_add(LOOKAHEAD_BUCKETS));
        let mut upto = bucket;
        // Number of up-to-date rows since the last stale bucket.
        let mut between = 0;
        let mut from = Some(bucket);
        while between < SEEK_COST_ROWS
            && let Some(next) = from.and_then(|from| sums.next_in_use(from, limit))
        {
            if let Some(end) = sums.stale_run_end(next) {
                (upto, between) = (end.min(limit), 0);
            } else {
                between += sums.parts(next).iter().map(|part| part.keys.count()).sum::<u64>();
            }
            from = next.max(upto).checked_add(1);
        }
        let (rows, upto) = self.scan_buckets(bucket, upto)?;
        let buckets = rows.chunk_by(|one, other| bucket_of(&one.key) == bucket_of(&other.key));
        sums.replace(bucket, upto, buckets.map(|rows| (bucket_of(&rows[0].key), sum_rows(rows))));
        Ok(())
    }
}

/// Returns the key range of a bucket.
fn bucket_range(bucket: u16) -> KeyRange {
    let mut start = Key([0; 32]);
    start.0[..2].copy_from_slice(&bucket.to_be_bytes());
    KeyRange::from_prefix(start, 16)
}

fn bucket_of(key: &Key) -> u16 {
    u16::from_be_bytes([key.0[0], key.0[1]])
}

/// A set view of the rows in the key range that two peers share. Each query sees the current table.
#[derive(Debug)]
pub struct RowSet<'a> {
    table: &'a ReferenceTable,
    common: &'a CommonRange,
    filter: RowFilter,
    rows: RefCell<BTreeMap<u16, Rc<Vec<PublishedRow>>>>,
    upkeep: Cell<Duration>,
    /// The first read error. All results after it are invalid.
    failed: RefCell<Option<StoreError>>,
}

impl RowSet<'_> {
    /// Checks that all queries on the set succeeded.
    ///
    /// # Errors
    /// Returns the first index error since the set was created.
    pub fn check(self) -> Result<(), StoreError> {
        self.failed.into_inner().map_or(Ok(()), Err)
    }

    /// Returns the time spent waiting for the sum cache and refreshing it. That work is caused by changes to the table
    /// and is done only once, so it does not reflect the cost of a query.
    pub(crate) fn upkeep(&self) -> Duration {
        self.upkeep.get()
    }

    fn as_upkeep<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = work();
        self.upkeep.set(self.upkeep.get() + began.elapsed());
        done
    }

    /// Returns the chunk at position `skip` in key order.
    pub fn pick(&self, skip: usize) -> Option<ChunkRef> {
        let id = self.nth(&(IdBound::START..IdBound::End), skip)?;
        self.table.row(&Key(id)).ok().flatten().map(|row| row.entry)
    }

    /// Returns whether `key` is published and in the common range.
    pub fn contains(&self, key: &Key) -> bool {
        let row = self.table.row(key).ok().flatten();
        row.is_some_and(|row| row.is_published() && self.common.contains(key, row.copies()))
    }

    fn matches(&self, asked: &KeyRange, found: &PublishedRow) -> bool {
        let here = self.filter == RowFilter::Published || found.held;
        here && asked.contains(&found.key) && self.common.contains(&found.key, found.copies)
    }

    fn rows(&self, bucket: u16) -> Result<Rc<Vec<PublishedRow>>, StoreError> {
        let mut rows = self.rows.borrow_mut();
        if let Some(known) = rows.get(&bucket) {
            return Ok(Rc::clone(known));
        }
        if rows.len() >= MAX_CACHED_BUCKETS {
            rows.clear();
        }
        let found = Rc::new(self.table.scan_buckets(bucket, bucket)?.0);
        rows.insert(bucket, Rc::clone(&found));
        Ok(found)
    }

    /// Returns the sum of a bucket's matching keys.
    fn sum(&self, sums: &SumCache, bucket: u16, asked: &KeyRange) -> Result<IdSum, StoreError> {
        let parts = sums.parts(bucket);
        if parts.is_empty() {
            return Ok(IdSum::default());
        }
        let span = bucket_range(bucket);
        let ends_inside = asked.to.is_none_or(|end| span.to.is_some_and(|to| to <= end));
        let inside = asked.from <= span.from && ends_inside;
        let covers = |part: &BucketSum| self.common.for_copies(part.copies).and_then(|spans| spans.covers(&span));
        if inside && parts.iter().all(|part| covers(part) != Some(false)) {
            return Ok(self.join(parts.iter().filter(|part| covers(part) == Some(true))));
        }
        let (rows, mut sum) = (self.rows(bucket)?, IdSum::default());
        rows.iter().filter(|found| self.matches(asked, found)).for_each(|found| sum.add(&found.key.0));
        Ok(sum)
    }

    fn join<'p>(&self, parts: impl Iterator<Item = &'p BucketSum>) -> IdSum {
        let mut sum = IdSum::default();
        for part in parts.filter(|part| part.held || self.filter == RowFilter::Published) {
            sum.join(&part.keys);
        }
        sum
    }

    /// Returns the buckets that contain a boundary of `asked` or of a common range, ignoring buckets before the start
    /// of `asked`.
    fn edge_buckets(&self, asked: &KeyRange) -> BTreeSet<u16> {
        let common = (1..=MAX_REPLICAS).filter_map(|copies| self.common.for_copies(copies)).flat_map(KeyRangeSet::iter);
        let bounds = common.chain([*asked]).flat_map(|range| [Some(range.from), range.to]).flatten();
        bounds.map(|key| bucket_of(&key)).filter(|bucket| *bucket >= bucket_of(&asked.from)).collect()
    }

    /// Returns a bit mask in which bit `n` is set if the common range for `n` copies contains the start of `bucket`.
    fn included_copies(&self, bucket: u16) -> u32 {
        let start = bucket_range(bucket).from;
        (1..=MAX_REPLICAS).filter(|copies| self.common.contains(&start, *copies)).map(|copies| 1 << copies).sum()
    }

    /// Visits the non-empty buckets of a range until `visit` returns `false`.
    fn walk(
        &self,
        asked: &reconcile::IdRange,
        mut visit: impl FnMut(u16, &KeyRange, &IdSum) -> Result<bool, StoreError>,
    ) {
        let IdBound::At(from) = asked.start else { return };
        let (to, last) = match asked.end {
            IdBound::End => (None, u16::MAX),
            IdBound::At(to) => match key_range::before(&Key(to)) {
                Some(last) if last.0 >= from => (Some(Key(to)), bucket_of(&last)),
                _ => return,
            },
        };
        let asked = KeyRange { from: Key(from), to };
        let mut through = || {
            let mut sums = self.as_upkeep(|| lock(&self.table.inner.sums));
            for prefix in self.table.inner.keys.take_changed()? {
                sums.mark_stale(prefix);
            }
            // All buckets between two range boundaries lie in the same ranges, so the range check is done only once for
            // all of them.
            let mut edges = self.edge_buckets(&asked).into_iter().peekable();
            let (mut included, mut from) = (None, Some(bucket_of(&asked.from)));
            while let Some(bucket) = from.and_then(|from| sums.next_in_use(from, last)) {
                from = bucket.checked_add(1);
                while edges.next_if(|edge| *edge < bucket).is_some() {
                    included = None;
                }
                if sums.stale_run_end(bucket).is_some() {
                    self.as_upkeep(|| self.table.refresh_sums(&mut sums, bucket, last))?;
                }
                let sum = if edges.next_if_eq(&bucket).is_some() {
                    included = None;
                    self.sum(&sums, bucket, &asked)?
                } else {
                    let included = *included.get_or_insert_with(|| self.included_copies(bucket));
                    let is_included = |part: &&BucketSum| included.unbounded_shr(part.copies.into()) & 1 == 1;
                    self.join(sums.parts(bucket).iter().filter(is_included))
                };
                if sum.count() > 0 && !visit(bucket, &asked, &sum)? {
                    break;
                }
            }
            Ok(())
        };
        if let Err(error) = through() {
            self.failed.borrow_mut().get_or_insert(error);
        }
    }
}

fn sum_rows(rows: &[PublishedRow]) -> Vec<BucketSum> {
    // Most buckets have one part, and a first push would reserve four.
    let mut parts: Vec<BucketSum> = Vec::with_capacity(1);
    for found in rows {
        let is_alike = |part: &BucketSum| part.copies == found.copies && part.held == found.held;
        let at = parts.iter().position(is_alike).unwrap_or_else(|| {
            parts.push(BucketSum { copies: found.copies, held: found.held, keys: IdSum::default() });
            parts.len() - 1
        });
        parts[at].keys.add(&found.key.0);
    }
    parts
}

impl IdRanges for RowSet<'_> {
    fn count(&self, span: &reconcile::IdRange) -> usize {
        let mut count = 0;
        self.walk(span, |_, _, sum| {
            count += sum.count();
            Ok(true)
        });
        // A node's chunk count fits in `usize`.
        count as usize
    }

    fn fingerprint(&self, span: &reconcile::IdRange) -> Fingerprint {
        let mut all = IdSum::default();
        self.walk(span, |_, _, sum| {
            all.join(sum);
            Ok(true)
        });
        all.fingerprint()
    }

    fn ids(&self, span: &reconcile::IdRange, limit: usize) -> Vec<ItemId> {
        let mut ids = Vec::new();
        self.walk(span, |bucket, asked, _| {
            let rows = self.rows(bucket)?;
            let remaining = limit - ids.len();
            ids.extend(rows.iter().filter(|found| self.matches(asked, found)).take(remaining).map(|found| found.key.0));
            Ok(ids.len() < limit)
        });
        ids
    }

    fn nth(&self, span: &reconcile::IdRange, skip: usize) -> Option<ItemId> {
        let (mut left, mut id) = (skip, None);
        self.walk(span, |bucket, asked, sum| {
            // A node's chunk count fits in `usize`.
            let here = sum.count() as usize;
            if left >= here {
                left -= here;
                return Ok(true);
            }
            let rows = self.rows(bucket)?;
            id = rows.iter().filter(|found| self.matches(asked, found)).nth(left).map(|found| found.key.0);
            Ok(false)
        });
        id
    }
}

#[cfg(test)]
mod tests;
