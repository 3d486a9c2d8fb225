//! A memory-efficient sorted map for millions of entries.

use std::collections::BTreeMap;

/// Maximum size of a block in bytes. Blocks are small because an insertion moves half a block on average, and because
/// allocators put allocations over 8 KiB in pages that stay half empty (measured: a sixth of the memory for a million
/// entries).
const BLOCK_BYTES: usize = 7680;
/// Number of entries by which a block's capacity grows.
const GROWTH: usize = 8;

/// A sorted map stored in blocks of at most 7.5 KiB, with about 5 % overhead per entry.
///
/// `get`, `insert` and `remove` cost O(log n) plus moving half a block.
#[derive(Clone, Debug)]
pub struct BlockMap<K, V> {
    /// Sorted blocks. A block's key is at most its first entry's key and above all keys of the previous block. A new
    /// minimum is inserted into the first block.
    blocks: BTreeMap<K, Vec<(K, V)>>,
    len: usize,
}

impl<K: Copy + Ord, V> BlockMap<K, V> {
    /// Maximum number of entries per block.
    const BLOCK: usize = BLOCK_BYTES / size_of::<(K, V)>();

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        let (_, block) = self.blocks.range(..=*key).next_back()?;
        let at = block.binary_search_by(|(other, _)| other.cmp(key)).ok()?;
        Some(&block[at].1)
    }

    /// Returns a mutable reference to the value of `key`.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (_, block) = self.blocks.range_mut(..=*key).next_back()?;
        let at = block.binary_search_by(|(other, _)| other.cmp(key)).ok()?;
        Some(&mut block[at].1)
    }

    /// Sets the value of `key` and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let first = match self.blocks.range(..=key).next_back() {
            Some((first, _)) => *first,
            None => {
                // The key is a new minimum, so it becomes the key of the first block.
                let block = self.blocks.pop_first().map(|(_, block)| block).unwrap_or_default();
                self.blocks.insert(key, block);
                key
            }
        };
        let block = self.blocks.get_mut(&first)?;
        let at = match block.binary_search_by(|(other, _)| other.cmp(&key)) {
            Ok(at) => return Some(std::mem::replace(&mut block[at].1, value)),
            Err(at) => at,
        };
        if block.len() == block.capacity() {
            block.reserve_exact(GROWTH);
        }
        block.insert(at, (key, value));
        self.len += 1;
        if block.len() > Self::BLOCK {
            let upper = block.split_off(Self::BLOCK / 2);
            block.shrink_to_fit();
            self.blocks.insert(upper[0].0, upper);
        }
        None
    }

    /// Removes `key` and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (first, block) = self.blocks.range_mut(..=*key).next_back()?;
        let at = block.binary_search_by(|(other, _)| other.cmp(key)).ok()?;
        let (_, value) = block.remove(at);
        if block.is_empty() {
            let first = *first;
            self.blocks.remove(&first);
        } else if block.len() < block.capacity() / 4 {
            block.shrink_to_fit();
        }
        self.len -= 1;
        Some(value)
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.blocks.values().flatten().map(|(key, value)| (key, value))
    }

    /// Iterates in key order, starting at `key`.
    pub fn iter_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        let first = self.blocks.range(..=key).next_back().map_or(key, |(first, _)| *first);
        let entries = self.blocks.range(first..).flat_map(|(_, block)| block);
        entries.skip_while(move |(other, _)| *other < key).map(|(key, value)| (key, value))
    }
}

impl<K, V> Default for BlockMap<K, V> {
    fn default() -> Self {
        Self { blocks: BTreeMap::new(), len: 0 }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn behaves_like_btree_map(changes in vec((0u8..3, 0u32..4000), 0..8000), from in 0u32..4000) {
            // Large values keep the number of entries per block small.
            let (mut map, mut tree) = (BlockMap::<u32, [u32; 64]>::default(), BTreeMap::new());
            for (number, (what, key)) in changes.into_iter().enumerate() {
                let value = [number as u32; 64];
                match what {
                    0 => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                    1 => prop_assert_eq!(map.insert(key, value), tree.insert(key, value)),
                    _ => {
                        prop_assert_eq!(map.get(&key), tree.get(&key));
                        prop_assert_eq!(map.get_mut(&key), tree.get_mut(&key));
                    }
                }
            }
            prop_assert_eq!((map.len(), map.is_empty()), (tree.len(), tree.is_empty()));
            prop_assert!(map.iter().eq(tree.iter()));
            prop_assert!(map.iter_from(from).eq(tree.range(from..)));
            // An insertion moves at most one block. The public API does not expose this bound, so the test checks the
            // block sizes.
            prop_assert!(map.blocks.values().all(|block| (1..=BlockMap::<u32, [u32; 64]>::BLOCK).contains(&block.len())));
        }
    }
}
