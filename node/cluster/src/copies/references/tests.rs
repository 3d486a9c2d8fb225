//! Tests that acknowledged chunks survive their grace period and that unneeded chunks are deleted.

use std::{future::poll_fn, pin::pin};

use futures::{
    StreamExt as _,
    future::{join_all, ready},
    stream::FuturesUnordered,
};
use p2p_protocol::{
    Chunk, Codec, PeerId,
    replication::{PIN, Referrer, UploaderId},
};

use super::*;

const GRACE: Duration = Duration::from_secs(3600);

fn chunk(number: u64) -> (Chunk, ChunkRef) {
    let chunk = Chunk::new(Codec::Raw, number.to_be_bytes().to_vec()).expect("a small chunk");
    let entry = ChunkRef { cid: *chunk.cid(), length: 8 };
    (chunk, entry)
}

/// Creates an in-memory table with `count` chunks stored at the same time.
async fn table_with(count: u64) -> (ReferenceTable, Vec<ChunkRef>) {
    table_on(Store::in_memory(1 << 30), count).await
}

/// Creates a table over `store` with `count` chunks.
async fn table_on(store: Store, count: u64) -> (ReferenceTable, Vec<ChunkRef>) {
    let table = ReferenceTable::open(store).expect("open");
    assert!(table.rebuild().expect("create"));
    let mut entries = Vec::new();
    for number in 0..count {
        let (chunk, entry) = chunk(number);
        assert_eq!(table.put(chunk).await.expect("enough space"), PutOutcome::New);
        entries.push(entry);
    }
    (table, entries)
}

fn hashes(entries: &[ChunkRef]) -> Vec<Multihash> {
    entries.iter().map(|entry| entry.cid.hash).collect()
}

#[tokio::test(start_paused = true)]
async fn unpublished_chunks_are_freed_only_after_the_grace_period() {
    let (table, entries) = table_with(200).await;
    assert!(table.take_new_chunks() && !table.take_new_chunks(), "reported once");
    tokio::time::advance(GRACE - Duration::from_secs(2)).await;
    assert_eq!(table.free(&entries, GRACE).await.expect("write"), 0);
    tokio::time::advance(Duration::from_secs(4)).await;
    assert_eq!(table.free(&entries, GRACE).await.expect("write"), 200);
    assert!(entries.iter().all(|entry| !table.holds(entry).expect("read")));
}

/// The grace period and the references are checked again just before deletion. Renewing a deleted chunk fails.
#[tokio::test(start_paused = true)]
async fn renewed_rewritten_or_referenced_chunks_are_not_freed() {
    let (table, entries) = table_with(400).await;
    tokio::time::advance(GRACE * 2).await;
    assert_eq!(table.renew(&hashes(&entries[..100])).await.expect("write"), vec![true; 100]);
    for number in 100..200 {
        assert_eq!(table.put(chunk(number).0).await.expect("already stored"), PutOutcome::Existing);
    }
    let keyed: Vec<_> = entries[200..300].iter().map(|entry| (entry.key(), *entry)).collect();
    table.add_references(Referrer { publication: 1, copies: 3 }, &keyed).expect("write");
    assert_eq!(table.free(&entries, GRACE).await.expect("write"), 100);
    let held = |entry: &ChunkRef| table.holds(entry).expect("read");
    assert!(entries[..300].iter().all(held) && !entries[300..].iter().any(held));
    // Deleted chunks are not reported as renewed and get no row.
    let renewed = table.renew(&hashes(&entries[250..350])).await.expect("write");
    assert_eq!(renewed, [[true; 50], [false; 50]].concat());
    assert!(entries[300..].iter().all(|entry| table.row(&entry.key()).expect("read").is_none()));
}

/// The local clock survives the process being killed.
#[tokio::test(start_paused = true)]
async fn clock_is_saved_with_the_rows_and_resumes_after_reopening() {
    let table = ReferenceTable::open(Store::in_memory(1 << 30)).expect("open");
    assert!(table.rebuild().expect("create"));
    let saved_clock = |table: &ReferenceTable| {
        let note = table.inner.keys.note(CLOCK).expect("read").expect("a clock note");
        LocalTime(u64::from_be_bytes(note.as_ref().try_into().expect("eight bytes")))
    };
    for number in 0..200 {
        table.put(chunk(number).0).await.expect("enough space");
        let row = table.row(&chunk(number).1.key()).expect("read").expect("a row");
        assert_eq!(
            (row.grace_ends(Duration::ZERO), saved_clock(&table)),
            (Some(table.local_time()), table.local_time())
        );
        tokio::time::advance(Duration::from_millis(300)).await;
    }
    // A rebuilt table saves the clock too.
    assert!(table.rebuild().expect("create"));
    tokio::time::advance(Duration::from_secs(1)).await;
    table.put(chunk(200).0).await.expect("enough space");
    assert_eq!(saved_clock(&table), table.local_time());
    let later = ReferenceTable::open(table.inner.store.clone()).expect("open");
    assert_eq!(later.local_time(), table.local_time());
}

/// Killing the process right after the reply must not lose the renewal time.
#[tokio::test(start_paused = true)]
async fn renewal_is_durable_before_it_is_acknowledged() {
    let (here, left) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let table = ReferenceTable::open_with(Store::open(here.path(), Some(1 << 30)).expect("open"), GRACE).expect("open");
    assert!(table.rebuild().expect("create"));
    let entries: Vec<ChunkRef> = (0..3).map(|number| chunk(number).1).collect();
    for number in 0..3 {
        table.put_from(&peer(), chunk(number).0).await.expect("enough space");
    }
    let ends = |table: &ReferenceTable, at: usize| {
        let row = table.row(&entries[at].key()).expect("read").expect("a row");
        row.grace_ends(Duration::ZERO)
    };
    for (at, hour) in [(0, 1), (1, 2)] {
        tokio::time::advance(GRACE).await;
        let renewed = match at {
            0 => table.renew(&hashes(&entries[..1])).await,
            _ => table.renew_for(&peer(), &hashes(&entries[1..2])).await,
        };
        assert_eq!(renewed.expect("write"), [true]);
        let copy = left.path().join(hour.to_string());
        copy_tree(here.path(), &copy);
        let later = ReferenceTable::open(Store::open(&copy, Some(1 << 30)).expect("open")).expect("open");
        assert_eq!((later.local_time(), ends(&later, at)), (table.local_time(), Some(table.local_time())));
        assert!(ends(&later, 2) < Some(LocalTime(60)), "the third chunk was not renewed");
    }
}

fn copy_tree(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir(to).expect("create");
    for found in std::fs::read_dir(from).expect("read directory") {
        let (path, target) = found.map(|found| (found.path(), to.join(found.file_name()))).expect("read directory");
        if path.is_dir() {
            copy_tree(&path, &target);
        } else {
            std::fs::copy(&path, &target).expect("copy");
        }
    }
}

/// The operations that acknowledge a chunk.
#[derive(Clone, Copy, Debug)]
enum AckMethod {
    Put,
    PutFrom,
    Renew,
    RenewFor,
}

/// Runs the operation and returns which `entries` it acknowledged.
async fn acknowledge(table: &ReferenceTable, how: AckMethod, entries: &[ChunkRef]) -> Vec<bool> {
    let hashes = hashes(entries);
    match how {
        AckMethod::Renew => table.renew(&hashes).await.expect("write"),
        AckMethod::RenewFor => table.renew_for(&peer(), &hashes).await.expect("write"),
        AckMethod::Put | AckMethod::PutFrom => {
            join_all((0..entries.len() as u64).map(|number| put(table, how, number))).await
        }
    }
}

/// An acknowledgement protects a chunk for a grace period, even if the chunk had expired and is being freed.
#[tokio::test(start_paused = true)]
async fn concurrently_acknowledged_chunks_are_not_freed() {
    for how in [AckMethod::Put, AckMethod::PutFrom, AckMethod::Renew, AckMethod::RenewFor] {
        for freed_first in [true, false] {
            // The store is on disk, because in-memory operations finish without overlapping.
            let directory = tempfile::tempdir().expect("a directory");
            let store = Store::open(directory.path(), Some(1 << 30)).expect("open");
            let (table, entries) = table_on(store, 40).await;
            tokio::time::advance(GRACE * 2).await;
            let (freed, acked) = if freed_first {
                tokio::join!(biased; table.free(&entries, GRACE), acknowledge(&table, how, &entries))
            } else {
                let (acked, freed) =
                    tokio::join!(biased; acknowledge(&table, how, &entries), table.free(&entries, GRACE));
                (freed, acked)
            };
            assert!(freed.is_ok());
            let kept = |(entry, acked): (&ChunkRef, bool)| !acked || table.holds(entry).expect("read");
            assert!(entries.iter().zip(acked).all(kept), "{how:?}, freed first: {freed_first}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pending_acknowledgement_blocks_deletion() {
    for how in [AckMethod::Put, AckMethod::PutFrom, AckMethod::Renew, AckMethod::RenewFor] {
        let mut waits = 0;
        // The attempt is repeated, because on a busy machine the write may finish before the future has to wait.
        for _ in 0..20 {
            let directory = tempfile::tempdir().expect("a directory");
            let store = Store::open(directory.path(), Some(1 << 30)).expect("open");
            let (table, entries) = table_on(store, 1).await;
            let mut acking = pin!(acknowledge(&table, how, &entries));
            let can_be_freed = || table.inner.gc_lock.try_write().is_ok();
            let acked = poll_fn(|context| {
                let acked = acking.as_mut().poll(context);
                if acked.is_pending() {
                    waits += 1;
                    assert!(!can_be_freed(), "{how:?}");
                }
                acked
            });
            assert_eq!(acked.await, [true]);
            assert!(can_be_freed(), "{how:?}");
            if waits > 0 {
                break;
            }
        }
        assert!(waits > 0, "{how:?}: it never waited for the disk");
    }
}

#[tokio::test(start_paused = true)]
async fn concurrently_rewritten_chunks_are_not_freed() {
    for how in [AckMethod::Put, AckMethod::PutFrom] {
        let directory = tempfile::tempdir().expect("a directory");
        let store = Store::open(directory.path(), Some(1 << 30)).expect("open");
        let (table, entries) = table_on(store, 300).await;
        tokio::time::advance(GRACE * 2).await;
        let one = |number| put(&table, how, number);
        let mut puts: FuturesUnordered<_> = (0..300).map(one).collect();
        // Some puts are done, some wait for the disk, and some have not been polled.
        assert_eq!(puts.next().await, Some(true));
        let (freed, put) = tokio::join!(biased; table.free(&entries, GRACE), puts.filter(|put| ready(*put)).count());
        assert_eq!((freed.is_ok(), put), (true, 299));
        let held = |entry: &ChunkRef| table.holds(entry).expect("read");
        assert!(entries.iter().all(held), "{how:?}");
    }
}

/// Stores a chunk and returns whether it was acknowledged.
async fn put(table: &ReferenceTable, how: AckMethod, number: u64) -> bool {
    match how {
        AckMethod::Put => table.put(chunk(number).0).await.is_ok(),
        _ => table.put_from(&peer(), chunk(number).0).await.is_ok(),
    }
}

/// Pins a chunk.
fn pin(table: &ReferenceTable, entry: &ChunkRef) {
    table.add_references(Referrer { publication: 7, copies: PIN }, &[(entry.key(), *entry)]).expect("write");
}

#[tokio::test(start_paused = true)]
async fn pinned_chunks_survive_free_evict_and_narrow() {
    let (table, entries) = table_with(4).await;
    let keyed: Vec<_> = entries.iter().map(|entry| (entry.key(), *entry)).collect();
    // The chunks are: stored and pinned; stored, pinned and published; pinned but missing; unreferenced and missing.
    pin(&table, &entries[0]);
    table.add_references(Referrer { publication: 1, copies: 3 }, &keyed[1..2]).expect("write");
    pin(&table, &entries[1]);
    pin(&table, &entries[2]);
    table.inner.store.remove(hashes(&entries[2..])).await.expect("write");
    tokio::time::advance(GRACE * 3).await;
    assert_eq!(table.free(&entries, GRACE).await.expect("write"), 1, "the last");
    assert_eq!(table.evict(&entries, |_, _| true).await.expect("write"), 0);
    table.narrow(&KeyRangeSet::new()).expect("write");
    let (rows, _) = table.scan(&KeyRange::ALL).expect("read");
    let mut found: Vec<_> = rows.iter().map(|one| (one.row.entry, one.held, one.row.is_pinned())).collect();
    found.sort_by_key(|(entry, ..)| entries.iter().position(|other| other == entry));
    assert_eq!(found, [(entries[0], true, true), (entries[1], true, true), (entries[2], false, true)]);
    assert_eq!(table.pin_backlog(&entries[..3]).await.expect("read"), (vec![entries[2]], 0));
    // Unpinned chunks can be evicted and freed. The grace period starts when the pin ends.
    table.remove_references(7, entries.iter().map(ChunkRef::key)).expect("write");
    assert_eq!(table.pin_backlog(&entries[..2]).await.expect("read"), (vec![], 2));
    assert_eq!(table.free(&entries, GRACE).await.expect("write"), 0);
    assert_eq!(table.evict(&entries, |_, _| false).await.expect("read"), 0, "the predicate refuses");
    let is_cached = |key: &Key, copies| *key == entries[1].key() && copies == 3;
    assert_eq!(table.evict(&entries, is_cached).await.expect("write"), 1);
    tokio::time::advance(GRACE + Duration::from_secs(2)).await;
    assert_eq!(table.free(&entries[..1], GRACE).await.expect("write"), 1);
    assert!(entries.iter().all(|entry| !table.holds(entry).expect("read")));
}

fn peer() -> PeerId {
    PeerId::random()
}

/// Returns a chunk of about a hundredth of a MiB.
fn large(number: u64) -> (Chunk, ChunkRef) {
    let chunk = crate::copies::noise_chunk(number as u32, 10_480);
    let entry = chunk.to_ref();
    (chunk, entry)
}

/// Uploads chunks from `peer` until it is refused. Returns the stored chunks.
async fn fill(table: &ReferenceTable, peer: &PeerId, numbers: std::ops::Range<u64>) -> Vec<ChunkRef> {
    let mut stored = Vec::new();
    for number in numbers {
        let (chunk, entry) = large(number);
        match table.put_from(peer, chunk).await {
            Ok(put) => assert_eq!(put, PutOutcome::New),
            Err(error) => {
                assert!(matches!(error, StoreError::NoSpace { .. }), "{error}");
                break;
            }
        }
        stored.push(entry);
    }
    stored
}

#[tokio::test(start_paused = true)]
async fn unpublished_uploads_are_limited_by_the_quota() {
    let store = Store::in_memory(1 << 20);
    let table = ReferenceTable::open(store.clone()).expect("open");
    assert!(table.rebuild().expect("create"));
    let (a, b, c, d) = (peer(), peer(), peer(), peer());
    let first = fill(&table, &a, 0..100).await;
    assert!((45..=50).contains(&first.len()), "half of it: {}", first.len());
    let space = table.space_for(&a, &large(999).1.cid.hash).await.expect("read");
    assert!(space < 11_000, "{space} bytes of the quota remain");
    // More identities give no more quota.
    assert!(fill(&table, &b, 100..200).await.len() + fill(&table, &c, 200..300).await.len() < 3);
    let renewed = table.renew_for(&c, &hashes(&first[..20])).await.expect("write");
    assert!(renewed.iter().filter(|renewed| **renewed).count() < 3, "renewals obey the quota");

    // An established peer has its own quota.
    table.restore_established([d]);
    let known = fill(&table, &d, 300..400).await;
    assert!((44..=53).contains(&known.len()), "all that is free: {}", known.len());
    assert_eq!(
        table.put_from(&a, large(30).0).await.expect("already stored"),
        PutOutcome::Existing,
        "a repeated upload is free"
    );

    // A reopened table recounts the usage.
    let again = ReferenceTable::open(store).expect("open");
    again.restore_established([d]);
    again.free(&known, Duration::ZERO).await.expect("write");
    assert!(!again.holds(&known[0]).expect("read"));
    assert!(
        fill(&again, &a, 400..500).await.len() + fill(&again, &c, 500..600).await.len() < 3,
        "the quota is still full"
    );
    // Referenced chunks are no longer charged.
    let keyed: Vec<_> = first.iter().map(|entry| (entry.key(), *entry)).collect();
    again.add_references(Referrer { publication: 1, copies: 3 }, &keyed).expect("write");
    let more = fill(&again, &b, 600..700).await.len();
    assert!((20..=27).contains(&more), "half of what is free by then: {more}");
}

#[tokio::test(start_paused = true)]
async fn charges_of_an_earlier_run_are_counted_only_for_a_large_upload() {
    let store = Store::in_memory(192 << 20);
    let uploader = peer();
    let (earlier, _) = table_on(store.clone(), 0).await;
    let chunk_bytes = p2p_node_store::space_needed(fill(&earlier, &uploader, 0..50).await[0].length);
    let table = ReferenceTable::open(store.clone()).expect("open");
    for (numbers, charged_chunks) in [(50..51, 1), (51..200, 200)] {
        fill(&table, &uploader, numbers).await;
        let charged = charged_chunks * chunk_bytes;
        let quota = (store.usage().free_bytes + charged) / 4 * 2;
        assert_eq!(table.space_for(&uploader, &chunk(0).1.cid.hash).await.expect("read"), quota - charged);
    }
}

/// A peer's exhausted quota is recounted at most once a minute.
/// A damaged chunk that is uploaded again is charged twice.
#[tokio::test(start_paused = true)]
async fn exhausted_quota_is_recounted_at_intervals() {
    let store = Store::in_memory(1 << 20);
    let table = ReferenceTable::open(store.clone()).expect("open");
    assert!(table.rebuild().expect("create"));
    let a = peer();
    let first = fill(&table, &a, 0..20).await;
    store.remove(hashes(&first)).await.expect("write");
    assert_eq!((first.len(), fill(&table, &a, 0..20).await.len()), (20, 20));
    let reached = 20 + fill(&table, &a, 100..200).await.len();
    assert!(reached < 42, "{reached} of some 97 are here, and 20 counted twice");
    assert_eq!(fill(&table, &a, 200..300).await.len(), 0);
    tokio::time::advance(Duration::from_secs(60)).await;
    let all = reached + fill(&table, &a, 300..400).await.len();
    assert!((45..=50).contains(&all), "half of it: {all}");
}

#[tokio::test(start_paused = true)]
async fn peer_gets_its_own_quota_once_established() {
    let table = ReferenceTable::open(Store::in_memory(1 << 20)).expect("open");
    assert!(table.rebuild().expect("create"));
    let a = peer();
    table.set_established([(UploaderId::from(&a), now() + GRACE)]);
    let before = fill(&table, &a, 0..100).await.len();
    assert!(before <= 50, "{before}");
    tokio::time::advance(GRACE).await;
    let after = before + fill(&table, &a, 100..200).await.len();
    assert!((70..=76).contains(&after), "three quarters: {after}");
}

#[tokio::test(start_paused = true)]
async fn peer_renews_unpublished_chunks_indefinitely_and_removed_chunks_for_one_grace_period() {
    let store = Store::in_memory(1 << 30);
    let table = ReferenceTable::open_with(store, GRACE).expect("open");
    assert!(table.rebuild().expect("create"));
    let (a, b) = (peer(), peer());
    let entries = fill(&table, &a, 0..3).await;
    let uploader = |entry: &ChunkRef| table.row(&entry.key()).expect("read").expect("a row").uploader();
    assert_eq!(uploader(&entries[0]), Some(UploaderId::from(&a)));
    for _ in 0..5 {
        tokio::time::advance(GRACE / 2).await;
        assert_eq!(table.renew_for(&b, &hashes(&entries)).await.expect("write"), [true; 3]);
        assert_eq!(table.free(&entries, GRACE).await.expect("write"), 0, "an add may take any time");
    }
    assert_eq!(uploader(&entries[0]), Some(UploaderId::from(&b)), "the renewing peer is charged");

    let keyed = [(entries[0].key(), entries[0])];
    table.add_references(Referrer { publication: 1, copies: 3 }, &keyed).expect("write");
    tokio::time::advance(GRACE * 3).await;
    assert_eq!(table.renew_for(&b, &hashes(&entries[..1])).await.expect("write"), [true]);
    table.remove_references(1, [entries[0].key()]).expect("write");
    tokio::time::advance(GRACE - Duration::from_secs(1)).await;
    assert_eq!(table.renew_for(&b, &hashes(&entries[..1])).await.expect("write"), [true], "to restore it");
    tokio::time::advance(GRACE / 2).await;
    assert_eq!(table.renew_for(&b, &hashes(&entries[..1])).await.expect("write"), [false]);
    assert_eq!(table.free(&entries[..1], GRACE).await.expect("write"), 0, "the last renewal still holds");
    tokio::time::advance(GRACE / 2).await;
    assert_eq!(table.free(&entries[..1], GRACE).await.expect("write"), 1);
}
