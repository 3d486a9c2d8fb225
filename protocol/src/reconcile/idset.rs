//! A sorted map of ids, stored in blocks. Each block caches the sum of its ids, so that range fingerprints are fast to
//! compute.

use super::{Fingerprint, IdBound, IdRange, IdRanges, IdSum, ItemId};

/// Maximum ids per block: under 8 KiB, because allocators put larger blocks in pages that stay half empty.
const BLOCK_IDS: usize = 248;
/// Adjacent blocks with fewer ids in total are merged, so that removals leave no tiny blocks.
const MERGE_THRESHOLD: usize = BLOCK_IDS / 2;
/// Number of slots by which a block's capacity grows. It is small enough to waste little space, and large enough that
/// few insertions reallocate.
const GROWTH: usize = 16;

/// A sorted set of ids without values.
pub type IdSet = IdMap<()>;

/// A sorted map from ids to values, stored in blocks of at most 248 ids that each cache the sum of their ids.
///
/// With n ids, `put`, `take` and `get` take O(log n + 248 + n/248). A range's count or fingerprint takes O(n/248 +
/// 248) additions: about 2 µs at n = 65,536, and 30 µs at ten million. Memory use per id is about 36 bytes plus 1.1
/// times the size of a value.
#[derive(Clone, Debug)]
pub struct IdMap<V> {
    blocks: Vec<IdBlock<V>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct IdBlock<V> {
    /// Ascending; never empty.
    ids: Vec<ItemId>,
    /// The value of each id, in the same order.
    values: Vec<V>,
    sum: IdSum,
}

/// Block index and offset in the block. The end is (number of blocks, 0).
type IdPosition = (usize, usize);

impl IdSet {
    /// Adds an id. Returns `false` if it was already present.
    pub fn insert(&mut self, id: ItemId) -> bool {
        self.put(id, ())
    }
}

impl<V: Copy> IdMap<V> {
    /// Adds an id with its value. Returns `false` and changes nothing if it was already present.
    pub fn put(&mut self, id: ItemId, value: V) -> bool {
        if self.blocks.is_empty() {
            self.blocks.push(IdBlock::new(Vec::new(), Vec::new()));
        }
        // An id above all others belongs in the last block.
        let mut at = self.block_of(&id).min(self.blocks.len() - 1);
        let Err(mut offset) = self.blocks[at].ids.binary_search(&id) else { return false };
        if self.blocks[at].ids.len() >= BLOCK_IDS {
            let block = &mut self.blocks[at];
            let upper = IdBlock::new(block.ids.split_off(BLOCK_IDS / 2), block.values.split_off(BLOCK_IDS / 2));
            let lower = (std::mem::take(&mut block.ids), std::mem::take(&mut block.values));
            // Copying drops the spare capacity.
            *block = IdBlock::new(lower.0[..].to_vec(), lower.1[..].to_vec());
            self.blocks.insert(at + 1, upper);
            if offset > BLOCK_IDS / 2 {
                (at, offset) = (at + 1, offset - BLOCK_IDS / 2);
            }
        }
        let block = &mut self.blocks[at];
        if block.ids.len() == block.ids.capacity() {
            block.ids.reserve_exact(GROWTH);
            block.values.reserve_exact(GROWTH);
        }
        block.ids.insert(offset, id);
        block.values.insert(offset, value);
        block.sum.add(&id);
        self.len += 1;
        true
    }

    /// Removes an id and returns its value, if present.
    pub fn take(&mut self, id: &ItemId) -> Option<V> {
        let at = self.block_of(id);
        let block = self.blocks.get_mut(at)?;
        let offset = block.ids.binary_search(id).ok()?;
        block.ids.remove(offset);
        let value = block.values.remove(offset);
        block.sum.subtract(id);
        self.len -= 1;
        if block.ids.is_empty() {
            self.blocks.remove(at);
        } else if at + 1 < self.blocks.len()
            && self.blocks[at].ids.len() + self.blocks[at + 1].ids.len() < MERGE_THRESHOLD
        {
            let upper = self.blocks.remove(at + 1);
            self.blocks[at].ids.extend(upper.ids);
            self.blocks[at].values.extend(upper.values);
            self.blocks[at].sum.join(&upper.sum);
        }
        Some(value)
    }

    /// Returns the value of an id.
    pub fn get(&self, id: &ItemId) -> Option<V> {
        let block = self.blocks.get(self.block_of(id))?;
        let offset = block.ids.binary_search(id).ok()?;
        block.values.get(offset).copied()
    }

    /// Returns the id of the first value that matches `predicate`, by linear search.
    pub fn find(&self, predicate: impl Fn(V) -> bool) -> Option<ItemId> {
        self.blocks.iter().find_map(|block| {
            let offset = block.values.iter().position(|value| predicate(*value))?;
            block.ids.get(offset).copied()
        })
    }
}

impl<V> IdMap<V> {
    /// Returns whether `id` is present.
    pub fn contains(&self, id: &ItemId) -> bool {
        self.blocks.get(self.block_of(id)).is_some_and(|block| block.ids.binary_search(id).is_ok())
    }

    /// Returns the number of ids.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Yields all ids in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &ItemId> {
        self.blocks.iter().flat_map(|block| &block.ids)
    }

    /// Returns the index of the first block whose last id is not below `id`.
    fn block_of(&self, id: &ItemId) -> usize {
        self.blocks.partition_point(|block| block.ids.last().is_some_and(|last| last < id))
    }

    fn position(&self, bound: &IdBound) -> IdPosition {
        let IdBound::At(id) = bound else { return (self.blocks.len(), 0) };
        let at = self.block_of(id);
        (at, self.blocks.get(at).map_or(0, |block| block.ids.partition_point(|other| other < id)))
    }

    /// Yields each block's ids within a range, with the block's sum if the whole block is included.
    fn slices(&self, range: &IdRange) -> impl Iterator<Item = (&[ItemId], Option<&IdSum>)> {
        let (first, from) = self.position(&range.start);
        let (last, to) = self.position(&range.end);
        let upto = if to > 0 { last + 1 } else { last };
        self.blocks.get(first..upto.max(first)).unwrap_or_default().iter().enumerate().map(move |(index, block)| {
            let start = if index == 0 { from } else { 0 };
            let end = if first + index == last { to } else { block.ids.len() };
            let whole = start == 0 && end == block.ids.len();
            (block.ids.get(start..end).unwrap_or_default(), whole.then_some(&block.sum))
        })
    }
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self { blocks: Vec::new(), len: 0 }
    }
}

impl<V> IdRanges for IdMap<V> {
    fn count(&self, range: &IdRange) -> usize {
        self.slices(range).map(|(ids, _)| ids.len()).sum()
    }

    fn fingerprint(&self, range: &IdRange) -> Fingerprint {
        let mut sum = IdSum::default();
        for (ids, whole) in self.slices(range) {
            match whole {
                Some(block) => sum.join(block),
                None => ids.iter().for_each(|id| sum.add(id)),
            }
        }
        sum.fingerprint()
    }

    fn ids(&self, range: &IdRange, limit: usize) -> Vec<ItemId> {
        self.slices(range).flat_map(|(ids, _)| ids).take(limit).copied().collect()
    }

    fn nth(&self, range: &IdRange, mut skip: usize) -> Option<ItemId> {
        for (ids, _) in self.slices(range) {
            match ids.get(skip) {
                Some(id) => return Some(*id),
                None => skip -= ids.len(),
            }
        }
        None
    }
}

impl<V> PartialEq for IdMap<V> {
    /// Compares only the ids, ignoring values and block layout.
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<V> Eq for IdMap<V> {}

impl FromIterator<ItemId> for IdSet {
    fn from_iter<T: IntoIterator<Item = ItemId>>(ids: T) -> Self {
        let mut ids: Vec<ItemId> = ids.into_iter().collect();
        ids.sort_unstable();
        ids.dedup();
        // Blocks start three quarters full, so that the first insertions split nothing.
        let blocks =
            ids.chunks(BLOCK_IDS / 4 * 3).map(|part| IdBlock::new(part.to_vec(), vec![(); part.len()])).collect();
        Self { blocks, len: ids.len() }
    }
}

impl<V> IdBlock<V> {
    fn new(ids: Vec<ItemId>, values: Vec<V>) -> Self {
        let mut sum = IdSum::default();
        ids.iter().for_each(|id| sum.add(id));
        Self { ids, values, sum }
    }
}
