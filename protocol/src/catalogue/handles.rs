//! A compact sorted list of handles, ordered by a key that only the caller knows.

/// Maximum number of handles per block. A full block takes 2 KiB, and an insertion moves half of a block on average.
const MAX_BLOCK_LEN: usize = 512;
/// Adjacent blocks are merged if their combined length is below this.
const MERGE_THRESHOLD: usize = MAX_BLOCK_LEN / 2;
/// Number of slots by which a block's capacity grows.
const GROWTH: usize = 16;

/// Sorted handles in blocks of at most 512, about 5 bytes each. A handle's sort key must not change while it is listed.
#[derive(Clone, Debug, Default)]
pub(super) struct SortedHandles {
    /// The blocks, none of them empty.
    blocks: Vec<Vec<u32>>,
}

/// A block index and an offset in that block. Valid until the next change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct HandlePosition(usize, usize);

impl SortedHandles {
    /// Returns the position after all handles that satisfy `is_before`, which must hold for a prefix of the list.
    pub(super) fn partition_point(&self, is_before: impl Fn(u32) -> bool) -> HandlePosition {
        let block = self.blocks.partition_point(|block| block.last().is_some_and(|last| is_before(*last)));
        let offset = self.blocks.get(block).map_or(0, |block| block.partition_point(|handle| is_before(*handle)));
        HandlePosition(block, offset)
    }

    /// Returns the handle at `at`.
    pub(super) fn get(&self, at: HandlePosition) -> Option<u32> {
        self.blocks.get(at.0)?.get(at.1).copied()
    }

    /// Returns the handle just before `at`.
    pub(super) fn before(&self, at: HandlePosition) -> Option<u32> {
        let HandlePosition(block, offset) = at;
        match offset.checked_sub(1) {
            Some(offset) => self.get(HandlePosition(block, offset)),
            None => self.blocks.get(block.checked_sub(1)?)?.last().copied(),
        }
    }

    /// Iterates over the handles starting at `at`.
    pub(super) fn iter_from(&self, at: HandlePosition) -> impl Iterator<Item = u32> + '_ {
        let blocks = self.blocks.get(at.0..).unwrap_or_default();
        blocks.iter().flatten().skip(at.1).copied()
    }

    pub(super) fn insert(&mut self, at: HandlePosition, handle: u32) {
        let HandlePosition(mut block, mut offset) = at;
        if block == self.blocks.len() {
            // An insertion at the end appends to the last block.
            match block.checked_sub(1) {
                Some(last) => (block, offset) = (last, self.blocks[last].len()),
                None => self.blocks.push(Vec::with_capacity(GROWTH)),
            }
        }
        if self.blocks[block].len() >= MAX_BLOCK_LEN {
            let upper = self.blocks[block].split_off(MAX_BLOCK_LEN / 2);
            self.blocks[block].shrink_to_fit();
            self.blocks.insert(block + 1, upper);
            if offset > MAX_BLOCK_LEN / 2 {
                (block, offset) = (block + 1, offset - MAX_BLOCK_LEN / 2);
            }
        }
        let handles = &mut self.blocks[block];
        if handles.len() == handles.capacity() {
            handles.reserve_exact(GROWTH);
        }
        handles.insert(offset, handle);
    }

    /// Removes the handle at `at`.
    pub(super) fn remove(&mut self, at: HandlePosition) {
        let HandlePosition(block, offset) = at;
        self.blocks[block].remove(offset);
        if self.blocks[block].is_empty() {
            self.blocks.remove(block);
        } else if block + 1 < self.blocks.len()
            && self.blocks[block].len() + self.blocks[block + 1].len() < MERGE_THRESHOLD
        {
            let upper = self.blocks.remove(block + 1);
            self.blocks[block].extend(upper);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn behaves_like_a_sorted_vec(changes in vec((any::<bool>(), 0u32..3000), 0..6000)) {
            let (mut handles, mut list) = (SortedHandles::default(), Vec::new());
            for (insert, handle) in changes {
                let at = handles.partition_point(|other| other < handle);
                match list.binary_search(&handle) {
                    Ok(offset) => {
                        prop_assert_eq!(handles.get(at), Some(handle));
                        if !insert {
                            handles.remove(at);
                            list.remove(offset);
                        }
                    }
                    Err(offset) => {
                        prop_assert_ne!(handles.get(at), Some(handle));
                        if insert {
                            handles.insert(at, handle);
                            list.insert(offset, handle);
                        }
                    }
                }
            }
            // The block size is checked directly because no behaviour reveals it. It bounds the work of an insertion,
            // which moves at most one block.
            prop_assert!(handles.blocks.iter().all(|block| (1..=MAX_BLOCK_LEN).contains(&block.len())));
            for from in [0, 1500, 2999] {
                let at = handles.partition_point(|other| other < from);
                let offset = list.partition_point(|other| *other < from);
                prop_assert_eq!(handles.iter_from(at).collect::<Vec<_>>(), &list[offset..]);
                prop_assert_eq!(handles.before(at), offset.checked_sub(1).map(|offset| list[offset]));
            }
        }
    }
}
