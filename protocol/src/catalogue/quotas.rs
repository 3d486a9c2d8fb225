//! Per-publisher quotas, and eviction from a full catalogue.

use std::collections::{BTreeMap, BTreeSet};

/// Default maximum number of publications in the catalogue, counting every version and removal. A full catalogue takes
/// about 30 MiB of disk and 7 MiB of memory, and any unknown peer can fill it.
pub const MAX_ENTRIES: usize = 65_536;

/// Default maximum number of publications in the catalogue of a private network.
pub const PRIVATE_ENTRIES: usize = 2_097_152;

/// Size limits of a [`CatalogueMap`](super::CatalogueMap).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatalogueLimits {
    /// Maximum number of versions in total, at least 1.
    pub entries: usize,
    /// Maximum number of versions per publisher, at least 1.
    pub entries_per_publisher: usize,
}

impl Default for CatalogueLimits {
    fn default() -> Self {
        Self::with_total(MAX_ENTRIES)
    }
}

impl CatalogueLimits {
    /// Allows `entries` in total and half of that per publisher, so that no single publisher fills the catalogue.
    pub const fn with_total(entries: usize) -> Self {
        Self { entries, entries_per_publisher: entries / 2 }
    }
}

/// A publisher's eviction priority. Creating identities costs nothing, so an attacker must not be able to force
/// evictions by using many of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum PublisherClass {
    /// An unknown publisher. Evicted first.
    #[default]
    Stranger,
    /// A known storing peer. Evicted only once no unknown publisher has an entry left.
    Known,
    /// This node. Never evicted.
    Own,
}

/// A publisher's public key.
pub(super) type PublisherKey = [u8; 32];

/// The usage and quota of every publisher.
#[derive(Clone, Debug, Default)]
pub(super) struct PublisherQuotas {
    limits: CatalogueLimits,
    /// Publishers with at least one version.
    publishers: BTreeMap<PublisherKey, PublisherUsage>,
    /// Publisher numbers available for reuse.
    free: Vec<u32>,
    /// Classes of the publishers that are not strangers. Bounded by the caller.
    classes: BTreeMap<PublisherKey, PublisherClass>,
    len: usize,
    /// Whether anything was evicted since startup.
    overflowed: bool,
    strangers: EvictionTier,
    known: EvictionTier,
}

/// One publisher's usage.
#[derive(Clone, Copy, Debug)]
struct PublisherUsage {
    /// The number that identifies the publisher in the rows of the `VersionTable`.
    number: u32,
    len: usize,
}

/// The publishers of one evictable class.
#[derive(Clone, Debug, Default)]
struct EvictionTier {
    /// Per-publisher quota after an overflow; it never grows. `None` means the configured limit.
    quota: Option<usize>,
    /// Publishers whose key is at least this value are evicted entirely. The ceiling never rises.
    ceiling: Option<PublisherKey>,
    /// Publishers with at least one version, ordered by their count.
    by_len: BTreeSet<(usize, PublisherKey)>,
}

impl PublisherQuotas {
    pub(super) fn new(limits: CatalogueLimits) -> Self {
        let limits = CatalogueLimits {
            entries: limits.entries.max(1),
            entries_per_publisher: limits.entries_per_publisher.max(1),
        };
        Self { limits, ..Self::default() }
    }

    pub(super) fn limits(&self) -> CatalogueLimits {
        self.limits
    }

    /// Returns the number of retained versions.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether anything was evicted since startup.
    pub(super) fn has_overflowed(&self) -> bool {
        self.overflowed
    }

    pub(super) fn class(&self, publisher: &PublisherKey) -> PublisherClass {
        self.classes.get(publisher).copied().unwrap_or_default()
    }

    pub(super) fn set_class(&mut self, publisher: PublisherKey, class: PublisherClass) {
        let len = self.publishers.get(&publisher).map_or(0, |usage| usage.len);
        self.update_tier(publisher, len, 0);
        match class {
            PublisherClass::Stranger => self.classes.remove(&publisher),
            class => self.classes.insert(publisher, class),
        };
        self.update_tier(publisher, 0, len);
    }

    /// Returns the number that identifies `publisher` in the version table, or `None` if it has no retained version.
    pub(super) fn number(&self, publisher: &PublisherKey) -> Option<u32> {
        self.publishers.get(publisher).map(|usage| usage.number)
    }

    /// Finds the publisher with this number by a linear scan.
    pub(super) fn publisher(&self, number: u32) -> Option<PublisherKey> {
        self.publishers.iter().find(|(_, usage)| usage.number == number).map(|(publisher, _)| *publisher)
    }

    /// Returns whether the publisher is evicted entirely.
    pub(super) fn is_evicted(&self, publisher: &PublisherKey) -> bool {
        self.tier(publisher).and_then(|tier| tier.ceiling).is_some_and(|ceiling| *publisher >= ceiling)
    }

    /// Returns whether `growth` more versions fit the publisher's quota.
    pub(super) fn fits(&self, publisher: &PublisherKey, growth: isize) -> bool {
        let len = self.publishers.get(publisher).map_or(0, |usage| usage.len);
        len.saturating_add_signed(growth) <= self.quota(publisher) && !self.is_evicted(publisher)
    }

    /// Counts one more version for a publisher, and returns the number that identifies the publisher in the version
    /// table.
    pub(super) fn add(&mut self, publisher: PublisherKey) -> u32 {
        let initial =
            PublisherUsage { number: self.free.last().copied().unwrap_or(self.publishers.len() as u32), len: 0 };
        let usage = self.publishers.entry(publisher).or_insert(initial);
        if usage.len == 0 && self.free.last() == Some(&usage.number) {
            self.free.pop();
        }
        usage.len += 1;
        let PublisherUsage { number, len } = *usage;
        self.len += 1;
        self.update_tier(publisher, len - 1, len);
        number
    }

    /// Subtracts `removed` versions from a publisher's count.
    pub(super) fn subtract(&mut self, publisher: PublisherKey, removed: usize) {
        let Some(usage) = self.publishers.get_mut(&publisher) else { return };
        let before = usage.len;
        usage.len = before.saturating_sub(removed);
        let PublisherUsage { number, len } = *usage;
        self.len -= before - len;
        if len == 0 {
            self.publishers.remove(&publisher);
            self.free.push(number);
        }
        self.update_tier(publisher, before, len);
    }

    /// Enforces the limits after a version was added for `publisher`. Returns pairs of a publisher's number and how
    /// many of its versions the caller must evict. The usage counts already reflect these evictions.
    pub(super) fn enforce_limits(&mut self, publisher: PublisherKey) -> Vec<(u32, usize)> {
        let mut removed = Vec::new();
        self.shrink(publisher, self.quota(&publisher), &mut removed);
        while self.len > self.limits.entries {
            let Some(tier) = [&mut self.strangers, &mut self.known].into_iter().find(|tier| !tier.by_len.is_empty())
            else {
                break;
            };
            match tier.by_len.last() {
                Some(&(largest, _)) if largest > 1 => {
                    // The catalogue is over by one version, so lowering the quota by one suffices.
                    tier.quota = Some(largest - 1);
                    let over: Vec<_> =
                        tier.by_len.range((largest, [0; 32])..).map(|(_, publisher)| *publisher).collect();
                    for publisher in over {
                        self.shrink(publisher, largest - 1, &mut removed);
                    }
                }
                Some(&(_, last)) => {
                    tier.ceiling = Some(last);
                    self.shrink(last, 0, &mut removed);
                }
                None => break,
            }
        }
        self.overflowed |= !removed.is_empty();
        removed
    }

    fn quota(&self, publisher: &PublisherKey) -> usize {
        self.tier(publisher).and_then(|tier| tier.quota).unwrap_or(self.limits.entries_per_publisher)
    }

    /// Returns the tier of a publisher, or `None` if it is never evicted.
    fn tier(&self, publisher: &PublisherKey) -> Option<&EvictionTier> {
        match self.class(publisher) {
            PublisherClass::Stranger => Some(&self.strangers),
            PublisherClass::Known => Some(&self.known),
            PublisherClass::Own => None,
        }
    }

    /// Reduces a publisher to at most `quota` versions.
    fn shrink(&mut self, publisher: PublisherKey, quota: usize, removed: &mut Vec<(u32, usize)>) {
        let Some(&PublisherUsage { number, len }) = self.publishers.get(&publisher) else { return };
        if len > quota {
            self.subtract(publisher, len - quota);
            removed.push((number, len - quota));
        }
    }

    /// Updates a publisher's count in its tier.
    fn update_tier(&mut self, publisher: PublisherKey, before: usize, after: usize) {
        let tier = match self.class(&publisher) {
            PublisherClass::Stranger => &mut self.strangers,
            PublisherClass::Known => &mut self.known,
            PublisherClass::Own => return,
        };
        if before != after {
            tier.by_len.remove(&(before, publisher));
            if after > 0 {
                tier.by_len.insert((after, publisher));
            }
        }
    }
}
