//! Estimates file sizes and manifest costs for sets of files that are too large to simulate in full.

use p2p_protocol::{Key, manifest::ENTRY_BYTES, replication::KeyRangeSet, rng::SeededRng};

/// Bytes per link in a manifest's dag-pb node, and the maximum links per node.
const LINK_BYTES: u64 = 48;
const LINKS: u64 = 1024;
/// Standard deviation of the natural logarithm of file sizes, which are log-normal in real file systems (Douceur and
/// Bolosky, "A large-scale study of file-system contents", 1999).
const SPREAD: f64 = 2.0;

/// Returns the bytes and chunks fetched to read a manifest of `entries` over some key ranges. Keys are hashes, so the
/// leaves divide the keyspace evenly.
pub fn manifest_cost(entries: u64, leaf_entries: u64, ranges: &KeyRangeSet) -> (u64, u64) {
    if entries <= p2p_protocol::manifest::MAX_INLINE_ENTRIES as u64 || ranges.is_empty() {
        return (0, 0);
    }
    let leaves = entries.div_ceil(leaf_entries);
    let touched = touched(leaves, ranges);
    let leaf_bytes = entries.min(leaf_entries) * ENTRY_BYTES as u64;
    let inner = match leaves {
        1 => (0, 0),
        2..=LINKS => (LINK_BYTES * leaves, 1),
        _ => {
            let nodes = leaves.div_ceil(LINKS);
            (LINK_BYTES * (nodes + self::touched(nodes, ranges) * LINKS), 1 + self::touched(nodes, ranges))
        }
    };
    (touched * leaf_bytes + inner.0, touched + inner.1)
}

/// Returns how many of `parts` equal slices of the keyspace the ranges overlap.
fn touched(parts: u64, ranges: &KeyRangeSet) -> u64 {
    let (mut count, mut counted_to) = (0, 0);
    for range in ranges.iter() {
        let from = (position(&range.from) * parts as f64) as u64;
        // Even the narrowest range overlaps one slice.
        let end = range.to.map_or(parts, |to| (position(&to) * parts as f64).ceil() as u64).max(from + 1);
        let first = from.max(counted_to);
        count += end.saturating_sub(first);
        counted_to = counted_to.max(end);
    }
    count
}

/// Returns a key's position as a fraction of the keyspace, from 0 to below 1.
fn position(key: &Key) -> f64 {
    let first = key.0.first_chunk::<8>().copied().map_or(0, u64::from_be_bytes);
    first as f64 / 2_f64.powi(64)
}

/// Draws log-normal file sizes in chunks, each at least 1, with the given `mean`.
pub fn sizes(rng: &mut SeededRng, count: usize, mean: f64) -> Vec<u64> {
    let drawn: Vec<f64> = (0..count).map(|_| (SPREAD * normal(rng)).exp()).collect();
    // The sample mean differs from the population mean, so the sizes are rescaled.
    let scale = mean * count as f64 / drawn.iter().sum::<f64>();
    drawn.into_iter().map(|size| (size * scale).round().max(1.0) as u64).collect()
}

/// Draws from the standard normal distribution (Box and Muller, 1958).
fn normal(rng: &mut SeededRng) -> f64 {
    let radius = (-2.0 * (1.0 - rng.fraction()).ln()).sqrt();
    radius * (std::f64::consts::TAU * rng.fraction()).cos()
}

#[cfg(test)]
mod tests {
    use p2p_protocol::replication::KeyRange;

    use super::*;

    fn key(first: u8) -> Key {
        let mut key = [0; 32];
        key[0] = first;
        Key(key)
    }

    #[test]
    fn manifest_cost_counts_the_overlapped_leaves() {
        let quarter: KeyRangeSet = [KeyRange { from: key(64), to: Some(key(128)) }].into_iter().collect();
        assert_eq!(manifest_cost(8, 128, &KeyRangeSet::all()), (0, 0), "the entries are inline");
        assert_eq!(manifest_cost(100, 128, &quarter), (4000, 1), "one leaf, no node above it");
        assert_eq!(manifest_cost(1024, 128, &quarter), (2 * 5120 + 8 * 48, 3));
        assert_eq!(manifest_cost(1024, 128, &KeyRangeSet::all()), (8 * 5120 + 8 * 48, 9));
        assert_eq!(manifest_cost(1024, 128, &KeyRangeSet::new()), (0, 0));
        let narrow: KeyRangeSet = [KeyRange::single(key(65)), KeyRange::single(key(66))].into_iter().collect();
        assert_eq!(manifest_cost(1024, 128, &narrow), (5120 + 8 * 48, 2), "two keys of one leaf");
        let large = 128 * 1024 * 4;
        assert_eq!(manifest_cost(large, 128, &narrow), (2 * 5120 + 48 * (4 + 1024), 4), "a node of four below the top");
    }

    #[test]
    fn sizes_have_their_mean_and_are_spread() {
        let sizes = sizes(&mut SeededRng::new(1), 2000, 1000.0);
        let mean = sizes.iter().sum::<u64>() as f64 / 2000.0;
        let mut sorted = sizes.clone();
        sorted.sort_unstable();
        assert!((990.0..1010.0).contains(&mean), "{mean}");
        assert!((80..250).contains(&sorted[1000]), "the median is e^-2 of the mean: {}", sorted[1000]);
    }
}
