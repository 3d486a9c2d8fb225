//! Tests the cached sums against a scan of every row.

use std::collections::BTreeSet;

use p2p_node_store::Store;
use p2p_protocol::{
    Chunk, Cid, Codec,
    reconcile::{Initiator, ReconcileLimits, ReconcileStep, respond},
    replication::{Referrer, peer_rank::PeerRank},
};

use super::*;

/// Returns a distinct four-byte chunk for each number.
fn chunk(number: u32) -> Chunk {
    Chunk::new(Codec::Raw, number.to_be_bytes().to_vec()).expect("a small chunk")
}

fn entry(number: u32) -> ChunkRef {
    ChunkRef { cid: Cid::of(Codec::Raw, &number.to_be_bytes()), length: 4 }
}

/// Returns the lowest key that starts with the byte `first`.
fn key_at(first: u8) -> Key {
    Key(std::array::from_fn(|at| if at == 0 { first } else { 0 }))
}

async fn table() -> ReferenceTable {
    let references = ReferenceTable::open(Store::in_memory(1 << 30)).expect("an empty store");
    assert!(references.rebuild().expect("rebuild"));
    references
}

/// Stores a chunk as an add would.
async fn put(references: &ReferenceTable, number: u32) {
    references.put(chunk(number)).await.expect("enough space");
}

fn publish(references: &ReferenceTable, numbers: impl IntoIterator<Item = u32>, copies: u8) {
    let entries: Vec<_> = numbers.into_iter().map(|number| (entry(number).key(), entry(number))).collect();
    references.add_references(Referrer { publication: u64::from(copies), copies }, &entries).expect("add references");
}

/// Returns the key range shared by two of sixteen peers. It has gaps, and boundaries that fall inside buckets.
fn range(most: u8) -> CommonRange {
    let peers: Vec<Key> = (0..16).map(|at| key_at(at * 16 + 7)).collect();
    CommonRange::new(&PeerRank::new(peers[3], &peers), &PeerRank::new(peers[5], &peers), most)
}

/// Asserts that every query gives the same result as a full scan.
fn assert_matches_full_scan(
    references: &ReferenceTable,
    common: &CommonRange,
    published: &[(u32, u8)],
    held: &BTreeSet<u32>,
) {
    for filter in [RowFilter::Published, RowFilter::Held] {
        let matches = |(number, copies): &&(u32, u8)| {
            common.contains(&entry(*number).key(), *copies) && (filter == RowFilter::Published || held.contains(number))
        };
        let model: reconcile::IdSet =
            published.iter().filter(matches).map(|(number, _)| entry(*number).key().0).collect();
        let set = references.in_range(common, filter);
        // The bounds lie between buckets, at a row of the range, and just after such a row.
        let of_range =
            |(number, copies): &&(u32, u8)| held.contains(number) && common.contains(&entry(*number).key(), *copies);
        let rows: Vec<Key> =
            published.iter().filter(of_range).take(2).map(|(number, _)| entry(*number).key()).collect();
        let after: Vec<Key> = rows.iter().filter_map(key_range::after).collect();
        let between = [0_u8, 1, 0x37, 0x80, 0xff].map(key_at);
        let keys: BTreeSet<Key> = [&between[..], &rows, &after].concat().into_iter().collect();
        let bounds: Vec<IdBound> = keys.into_iter().map(|key| IdBound::At(key.0)).chain([IdBound::End]).collect();
        for (at, from) in bounds.iter().enumerate() {
            for to in &bounds[at..] {
                let span = *from..*to;
                let count = model.count(&span);
                assert_eq!(set.count(&span), count, "{filter:?} {span:?}");
                assert_eq!(set.fingerprint(&span), model.fingerprint(&span));
                assert_eq!(set.ids(&span, 7), model.ids(&span, 7));
                for skip in [0, 1, count / 2, count.saturating_sub(1), count] {
                    assert_eq!(set.nth(&span, skip), model.nth(&span, skip), "{skip} of {count}");
                }
            }
        }
        set.check().expect("read");
    }
}

/// Audits compare these sums. They must also be right where a range ends inside a bucket.
#[tokio::test]
async fn sums_match_a_full_scan_after_every_kind_of_change() {
    let references = table().await;
    let mut published: Vec<(u32, u8)> = (0..600).map(|number| (number, if number % 5 == 0 { 2 } else { 3 })).collect();
    publish(&references, published.iter().filter(|(_, copies)| *copies == 3).map(|(number, _)| *number), 3);
    publish(&references, published.iter().filter(|(_, copies)| *copies == 2).map(|(number, _)| *number), 2);
    let mut held: BTreeSet<u32> = (100..500).collect();
    for &number in &held {
        put(&references, number).await;
    }
    assert_matches_full_scan(&references, &range(3), &published, &held);
    assert_matches_full_scan(&references, &range(2), &published, &held);
    // References are added and removed, a chunk is stored, and chunks are deleted without the table's knowledge.
    publish(&references, 600..650, 3);
    published.extend((600..650).map(|number| (number, 3)));
    references.remove_references(3, (1..40).map(|number| entry(number).key())).expect("remove references");
    published.retain(|(number, copies)| !(1..40).contains(number) || *copies == 2);
    put(&references, 620).await;
    held.insert(620);
    let gone: Vec<_> = (200..260).map(|number| entry(number).cid.hash).collect();
    references.inner.store.remove(gone).await.expect("remove");
    held.retain(|number| !(200..260).contains(number));
    assert_matches_full_scan(&references, &range(3), &published, &held);
    // This range ends inside a non-empty bucket: the audited peer is nearest on its side of the 21st bit, and seven
    // other peers are nearer to the row. All remaining peers are far from both.
    let row = entry(610).key();
    let flipped = |mut key: Key, bit: usize| {
        key.0[bit / 8] ^= 0x80 >> (bit % 8);
        key
    };
    let far = (0..20).flat_map(|bit| (40..48).map(move |other| flipped(flipped(row, bit), other)));
    let peers: Vec<Key> = [20].into_iter().chain(30..37).map(|bit| flipped(row, bit)).chain(far).collect();
    let split = CommonRange::new(&PeerRank::new(peers[7], &peers), &PeerRank::new(peers[0], &peers), 3);
    assert!(!split.contains(&row, 3) && split.contains(&peers[0], 3));
    assert_matches_full_scan(&references, &split, &published, &held);
    // A rebuilt table has no references.
    assert!(references.rebuild().expect("rebuild"));
    assert_matches_full_scan(&references, &range(3), &[], &held);
}

#[tokio::test]
async fn unchanged_buckets_are_not_rescanned() {
    let references = table().await;
    publish(&references, 0..500, 3);
    let all = CommonRange::new(&PeerRank::new(key_at(1), &[]), &PeerRank::new(key_at(2), &[]), 3);
    let whole = IdBound::START..IdBound::End;
    assert_eq!(references.in_range(&all, RowFilter::Published).count(&whole), 500);
    let before = references.scan_count();
    assert!(before <= 17, "{before} scans: a few rows are read at once, not bucket by bucket");
    for _ in 0..3 {
        assert_eq!(references.in_range(&all, RowFilter::Held).count(&whole), 0);
    }
    assert_eq!(references.scan_count(), before);
    put(&references, 7).await;
    assert_eq!(references.in_range(&all, RowFilter::Held).count(&whole), 1);
    assert_eq!(references.scan_count(), before + 1, "only the changed bucket is scanned");
}

#[tokio::test]
async fn range_with_gaps_scans_only_its_boundary_buckets() {
    let references = table().await;
    publish(&references, 0..5000, 3);
    let (part, whole) = (range(3), IdBound::START..IdBound::End);
    let first = references.in_range(&part, RowFilter::Published).count(&whole);
    assert!((500..4500).contains(&first), "{first} of 5,000 are in it");
    let before = references.scan_count();
    assert_eq!(references.in_range(&part, RowFilter::Published).count(&whole), first);
    references.in_range(&part, RowFilter::Held).fingerprint(&whole);
    let scanned = references.scan_count() - before;
    // Sixteen peers create at most one boundary per pair, and a boundary bucket rarely has a row.
    assert!(scanned <= 20, "{scanned} scans of some 5,000 buckets that have rows");
}

#[tokio::test]
async fn reconciliation_finds_the_difference_of_two_tables() {
    let (here, there) = (table().await, table().await);
    let all = CommonRange::new(&PeerRank::new(key_at(1), &[]), &PeerRank::new(key_at(2), &[]), 3);
    for references in [&here, &there] {
        publish(references, 0..800, 3);
    }
    for number in (0..800).filter(|number| number % 100 != 7) {
        put(&there, number).await;
    }
    let mut initiator = Initiator::new(ReconcileLimits { message_bytes: 8192, ..ReconcileLimits::default() });
    let mine = here.in_range(&all, RowFilter::Published);
    let mut message = initiator.initiate(&mine);
    loop {
        let response = respond(&there.in_range(&all, RowFilter::Held), &message, 8192).expect("a good message");
        match initiator.handle(&mine, &response).expect("a good response") {
            ReconcileStep::Send(next) => message = next,
            ReconcileStep::Done => break,
        }
    }
    let mut lacking: Vec<ItemId> = (0..8).map(|at| entry(at * 100 + 7).key().0).collect();
    lacking.sort_unstable();
    let mut found = initiator.have().to_vec();
    found.sort_unstable();
    assert_eq!((found, initiator.need()), (lacking, &[][..]));
}

#[tokio::test]
async fn row_cache_is_bounded() {
    let references = table().await;
    publish(&references, 0..500, 3);
    let all = CommonRange::new(&PeerRank::new(key_at(1), &[]), &PeerRank::new(key_at(2), &[]), 3);
    let set = references.in_range(&all, RowFilter::Published);
    assert_eq!(set.ids(&(IdBound::START..IdBound::End), 1000).len(), 500);
    let remembered = set.rows.borrow().len();
    assert!((1..=MAX_CACHED_BUCKETS).contains(&remembered), "{remembered}");
}
