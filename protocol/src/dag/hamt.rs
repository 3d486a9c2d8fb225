//! Layout of UnixFS sharded directories: a hash array mapped trie (Bagwell, 2001) over murmur3-x64-64.
//!
//! Each level consumes log2(fanout) bits of a name's hash, most significant first, to select a slot. A shard's bitfield
//! marks its occupied slots. Its links are in slot order, and their names start with the slot in upper-case
//! hexadecimal.

use bytes::Bytes;

use super::DagError;

/// Fanout of the shards that this node builds.
pub(super) const STANDARD: Fanout = Fanout { bits: 8 };

/// Returns the first 64 bits of the name's murmur3-x64-128 hash.
pub(super) fn hash(name: &str) -> u64 {
    let mut bytes = name.as_bytes();
    let hash = murmur3::murmur3_x64_128(&mut bytes, 0).expect("reading from memory never fails");
    // The crate returns both halves as one number, with the first half in the low bits.
    hash as u64
}

/// Number of slots in a shard, a power of two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fanout {
    bits: u32,
}

impl Fanout {
    /// Accepts powers of two from 8 to 1024, the range that other implementations use.
    pub(super) fn new(fanout: u64) -> Result<Self, DagError> {
        if fanout.is_power_of_two() && (8..=1024).contains(&fanout) {
            Ok(Self { bits: fanout.trailing_zeros() })
        } else {
            Err(DagError::Shard("its fanout is not a power of two from 8 to 1024"))
        }
    }

    pub(super) fn slots(self) -> usize {
        1 << self.bits
    }

    /// Returns the number of levels that a hash has bits for.
    pub(super) fn levels(self) -> usize {
        (64 / self.bits) as usize
    }

    /// Returns the slot of `hash` at `level`, which is 0 for the root and less than [`levels`](Self::levels).
    pub(super) fn slot(self, hash: u64, level: usize) -> usize {
        let used = self.bits * level as u32;
        ((hash << used) >> (64 - self.bits)) as usize
    }

    /// Returns the number of hexadecimal digits in a link's name prefix.
    pub(super) fn digits(self) -> usize {
        self.bits.div_ceil(4) as usize
    }

    /// Returns the name prefix of the link at `slot`.
    pub(super) fn prefix(self, slot: usize) -> String {
        format!("{slot:0width$X}", width = self.digits())
    }

    /// Encodes the occupied slots as a big-endian bitfield without leading zero bytes. Slot 0 is the lowest bit.
    pub(super) fn bitfield(self, slots: impl Iterator<Item = usize>) -> Vec<u8> {
        let bytes = self.slots() / 8;
        let mut field = vec![0; bytes];
        for slot in slots {
            field[bytes - 1 - slot / 8] |= 1 << (slot % 8);
        }
        let zeros = field.iter().take_while(|byte| **byte == 0).count();
        field.drain(..zeros);
        field
    }

    /// Returns the occupied slots of a bitfield, in order.
    pub(super) fn occupied_slots(self, field: &Bytes) -> Result<Vec<usize>, DagError> {
        if field.len() > self.slots() / 8 {
            return Err(DagError::Shard("its bitfield is longer than its fanout"));
        }
        let bit = |slot: usize| field[field.len() - 1 - slot / 8] >> (slot % 8) & 1 == 1;
        Ok((0..field.len() * 8).filter(|slot| bit(*slot)).collect())
    }
}

/// Position of a shard in the trie: the hash prefix shared by all names under it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ShardPosition {
    pub(super) level: usize,
    /// The hash prefix, in the most significant bits.
    pub(super) path: u64,
}

impl ShardPosition {
    pub(super) const ROOT: Self = Self { level: 0, path: 0 };

    /// Returns the position of the child shard at `slot`. Fails if the hash has no bits left.
    pub(super) fn child(self, fanout: Fanout, slot: usize) -> Result<Self, DagError> {
        let level = self.level + 1;
        if level >= fanout.levels() {
            return Err(DagError::TooDeep(fanout.levels()));
        }
        let path = self.path | (slot as u64) << (64 - fanout.bits * level as u32);
        Ok(Self { level, path })
    }

    /// Returns whether `name` belongs in `slot` of the shard at this position.
    pub(super) fn holds(self, fanout: Fanout, slot: usize, name: &str) -> bool {
        let hash = hash(name);
        let used = fanout.bits * self.level as u32;
        let prefix = if used == 0 { 0 } else { hash >> (64 - used) << (64 - used) };
        prefix == self.path && fanout.slot(hash, self.level) == slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bitfields_round_trip() {
        for slots in [vec![], vec![0], vec![7, 8], vec![255], (0..256).collect()] {
            let field = STANDARD.bitfield(slots.iter().copied());
            assert_eq!(STANDARD.occupied_slots(&Bytes::from(field)), Ok(slots));
        }
        assert_eq!(STANDARD.bitfield([0, 9].into_iter()), [2, 1]);
        assert!(STANDARD.occupied_slots(&Bytes::from_static(&[0; 33])).is_err());
    }

    #[test]
    fn hash_determines_slot() {
        for fanout in [8, 16, 256, 1024].map(|fanout| Fanout::new(fanout).expect("a power of two")) {
            let hash = hash("name");
            let mut position = ShardPosition::ROOT;
            for level in 0..fanout.levels() {
                let slot = fanout.slot(hash, level);
                assert!(position.holds(fanout, slot, "name"));
                assert!(!position.holds(fanout, slot ^ 1, "name"));
                match position.child(fanout, slot) {
                    Ok(child) => {
                        let sibling = position.child(fanout, slot ^ 1).expect("its neighbour is as deep");
                        assert!(!sibling.holds(fanout, fanout.slot(hash, level + 1), "name"));
                        position = child;
                    }
                    Err(error) => assert_eq!((error, level + 1), (DagError::TooDeep(fanout.levels()), fanout.levels())),
                }
            }
        }
        assert!(Fanout::new(0).is_err() && Fanout::new(255).is_err() && Fanout::new(2048).is_err());
    }
}
