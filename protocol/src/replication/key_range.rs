//! Half-open key ranges and sets of them.

use std::collections::BTreeMap;

use crate::key::Key;

/// The keys from `from` (inclusive) to `to` (exclusive).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyRange {
    /// The first key.
    pub from: Key,
    /// The first key after the range, or `None` if it extends to the end of the keyspace.
    pub to: Option<Key>,
}

impl KeyRange {
    /// The whole keyspace.
    pub const ALL: Self = Self { from: Key([0; 32]), to: None };

    /// Returns the range that contains only `key`.
    pub fn single(key: Key) -> Self {
        Self { from: key, to: after(&key) }
    }

    /// Returns the keys that share the first `bits` bits of `start`, whose other bits must be zero.
    pub fn from_prefix(start: Key, bits: u32) -> Self {
        let mut to = start;
        // The end is the prefix plus one. A carry out of the first bit means that the range is unbounded.
        for at in (0..bits as usize).rev() {
            let mask = 0x80 >> (at % 8);
            to.0[at / 8] ^= mask;
            if to.0[at / 8] & mask != 0 {
                return Self { from: start, to: Some(to) };
            }
        }
        Self { from: start, to: None }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &Key) -> bool {
        *key >= self.from && self.to.is_none_or(|to| *key < to)
    }
}

/// Returns the next key, or `None` for the highest key.
pub fn after(key: &Key) -> Option<Key> {
    let mut next = *key;
    for byte in next.0.iter_mut().rev() {
        let (sum, carried) = byte.overflowing_add(1);
        *byte = sum;
        if !carried {
            return Some(next);
        }
    }
    None
}

/// Returns the previous key, or `None` for the lowest key.
pub fn before(key: &Key) -> Option<Key> {
    let mut previous = *key;
    for byte in previous.0.iter_mut().rev() {
        let (difference, borrowed) = byte.overflowing_sub(1);
        *byte = difference;
        if !borrowed {
            return Some(previous);
        }
    }
    None
}

/// A set of keys, stored as disjoint, non-adjacent ranges.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyRangeSet {
    /// Maps the start of each range to its exclusive end.
    ranges: BTreeMap<Key, Option<Key>>,
}

impl KeyRangeSet {
    /// Returns the empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the whole keyspace.
    pub fn all() -> Self {
        Self::from_iter([KeyRange::ALL])
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the number of ranges.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Yields the ranges in order.
    pub fn iter(&self) -> impl Iterator<Item = KeyRange> + '_ {
        self.ranges.iter().map(|(from, to)| KeyRange { from: *from, to: *to })
    }

    /// Returns whether `key` is in the set.
    pub fn contains(&self, key: &Key) -> bool {
        self.ranges.range(..=*key).next_back().is_some_and(|(_, to)| to.is_none_or(|to| *key < to))
    }

    /// Returns `Some(true)` if the set contains the whole range, `Some(false)` if part of it, and `None` if none of it.
    pub fn covers(&self, range: &KeyRange) -> Option<bool> {
        let before = self.ranges.range(..=range.from).next_back().filter(|(_, to)| to.is_none_or(|to| to > range.from));
        if let Some((_, to)) = before {
            return Some(to.is_none_or(|to| range.to.is_some_and(|end| end <= to)));
        }
        let next = self.ranges.range(range.from..).next();
        next.filter(|(from, _)| range.to.is_none_or(|end| **from < end)).map(|_| false)
    }

    /// Adds a range, merging it with overlapping and adjacent ranges.
    pub fn insert(&mut self, range: KeyRange) {
        let KeyRange { mut from, mut to } = range;
        if to.is_some_and(|to| to <= from) {
            return;
        }
        // The preceding range may reach `from`; later ranges merge if they start at or before `to`.
        let before = self.ranges.range(..from).next_back().filter(|(_, end)| end.is_none_or(|end| end >= from));
        let inside = self.ranges.range(from..).take_while(|(start, _)| to.is_none_or(|to| **start <= to));
        let touching: Vec<Key> = before.into_iter().chain(inside).map(|(start, _)| *start).collect();
        for start in touching {
            let end = self.ranges.remove(&start).flatten();
            from = from.min(start);
            to = to.zip(end).map(|(a, b)| a.max(b));
        }
        self.ranges.insert(from, to);
    }

    /// Removes a range. Cost: O(log n) plus the ranges that it overlaps.
    pub fn remove(&mut self, range: KeyRange) {
        if range.to.is_some_and(|to| to <= range.from) {
            return;
        }
        let reaches = |end: &Option<Key>| end.is_none_or(|end| end > range.from);
        let before = self.ranges.range(..range.from).next_back().filter(|(_, end)| reaches(end));
        let inside = self.ranges.range(range.from..).take_while(|(start, _)| range.to.is_none_or(|to| **start < to));
        let cut: Vec<Key> = before.into_iter().chain(inside).map(|(start, _)| *start).collect();
        for start in cut {
            let end = self.ranges.remove(&start).flatten();
            if start < range.from {
                self.ranges.insert(start, Some(range.from));
            }
            if let Some(to) = range.to
                && end.is_none_or(|end| to < end)
            {
                self.ranges.insert(to, end);
            }
        }
    }

    /// Returns the keys that are in both sets. Linear in their sizes.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let (mut both, mut others) = (BTreeMap::new(), other.ranges.iter().peekable());
        let earlier = |a: Option<Key>, b: Option<Key>| match (a, b) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        for (from, to) in &self.ranges {
            while let Some((start, end)) = others.peek().copied() {
                let last = earlier(*to, *end);
                if last.is_none_or(|last| last > *from.max(start)) {
                    both.insert(*from.max(start), last);
                }
                // Whichever range ends first cannot overlap any later range of the other set, so it is skipped.
                if to.is_some() && (end.is_none() || *to < *end) {
                    break;
                }
                others.next();
            }
        }
        Self { ranges: both }
    }

    /// Returns the keys that are in this set but not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        for range in other.iter() {
            rest.remove(range);
        }
        rest
    }

    /// Encodes each range's start and end as a length byte and the key without trailing zeros. An unbounded end is
    /// `ff`.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut put = |key: &Key| {
            let length = key.0.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            // The length is at most 32.
            bytes.push(length as u8);
            bytes.extend_from_slice(&key.0[..length]);
        };
        let mut open = false;
        for range in self.iter() {
            put(&range.from);
            match range.to {
                Some(to) => put(&to),
                None => open = true,
            }
        }
        if open {
            bytes.push(0xff);
        }
        bytes
    }

    /// Decodes the output of `to_bytes`. Returns `None` if a range is incomplete.
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let take = |bytes: &mut &[u8]| -> Option<Option<Key>> {
            let length = *bytes.split_off_first()?;
            if length == 0xff {
                return Some(None);
            }
            let head = bytes.split_off(..usize::from(length))?;
            let mut key = Key([0; 32]);
            key.0.get_mut(..head.len())?.copy_from_slice(head);
            Some(Some(key))
        };
        let mut ranges = Self::new();
        while !bytes.is_empty() {
            ranges.insert(KeyRange { from: take(&mut bytes)??, to: take(&mut bytes)? });
        }
        Some(ranges)
    }

    /// Removes and returns the first range.
    pub fn pop_first(&mut self) -> Option<KeyRange> {
        self.ranges.pop_first().map(|(from, to)| KeyRange { from, to })
    }
}

impl FromIterator<KeyRange> for KeyRangeSet {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut all = Self::new();
        ranges.into_iter().for_each(|range| all.insert(range));
        all
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Builds a range over a keyspace of 16 points. An end of `16` is unbounded.
    fn range_of((from, to): (u8, u8)) -> KeyRange {
        let at = |point: u8| Key([&[point << 4][..], &[0; 31]].concat().try_into().expect("32 bytes"));
        KeyRange { from: at(from), to: (to < 16).then(|| at(to)) }
    }

    fn points(ranges: &KeyRangeSet) -> BTreeSet<u8> {
        (0..16).filter(|point| ranges.contains(&range_of((*point, 16)).from)).collect()
    }

    #[test]
    fn incomplete_ranges_are_rejected() {
        for bytes in [&[5][..], &[0xff, 0xff], &[1, 0x10], &[1, 0x10, 2, 0x20], &[1, 0x10, 1, 0x20, 2, 0x30]] {
            assert_eq!(KeyRangeSet::from_bytes(bytes), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn range_sets_behave_like_sets(a in vec((0..16_u8, 0..=16_u8), 0..8), b in vec((0..16_u8, 0..=16_u8), 0..8)) {
            let set = |list: &[(u8, u8)]| -> BTreeSet<u8> { list.iter().flat_map(|(from, to)| *from..*to).collect() };
            let of = |list: &[(u8, u8)]| list.iter().copied().map(range_of).collect::<KeyRangeSet>();
            let (left, right) = (of(&a), of(&b));
            prop_assert_eq!(points(&left), set(&a));
            prop_assert_eq!(KeyRangeSet::from_bytes(&left.to_bytes()), Some(left.clone()));
            prop_assert_eq!(points(&left.intersection(&right)), &set(&a) & &set(&b));
            prop_assert_eq!(points(&left.difference(&right)), &set(&a) - &set(&b));
            for &(from, to) in &b {
                let (has, range) = (points(&left), range_of((from, to)));
                let all: BTreeSet<u8> = (from..to).collect();
                prop_assume!(from < to);
                let some = !has.is_disjoint(&all);
                prop_assert_eq!(left.covers(&range), some.then(|| all.is_subset(&has)));
            }
            let mut last = None;
            for one in left.iter() {
                prop_assert!(last.is_none_or(|last: Option<Key>| last.is_some_and(|last| last < one.from)), "touching");
                last = Some(one.to);
            }
        }
    }

    #[test]
    fn prefixes_and_single_keys_convert_to_ranges() {
        let start = Key([&[0b1010_0000][..], &[0; 31]].concat().try_into().expect("32 bytes"));
        let behind = Key([&[0b1100_0000][..], &[0; 31]].concat().try_into().expect("32 bytes"));
        assert_eq!(KeyRange::from_prefix(start, 3), KeyRange { from: start, to: Some(behind) });
        assert_eq!(KeyRange::from_prefix(Key([0; 32]), 0), KeyRange::ALL);
        let last = Key([0xff; 32]);
        assert_eq!(KeyRange::single(last), KeyRange { from: last, to: None });
        assert!(
            KeyRange::single(start).contains(&start)
                && !KeyRange::single(start).contains(&after(&start).expect("not the last"))
        );
    }
}
