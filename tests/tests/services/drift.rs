//! Corrupts the reference table in each way that a crash can, and checks that it is repaired. Runs on the simulated
//! network with a paused clock.

use std::{io::Cursor, time::Duration};

use bytes::Bytes;
use p2p_node::{
    cluster::{
        copies::{
            references::{IndexerCheckpoint, InlineUpdate, ReferenceTable},
            repair::{ChunkRole, TableDrift},
            replicate::ReplicationOptions,
        },
        names::catalogue::PublicationDraft,
    },
    content::{
        ingest::ReadOptions,
        inspect::{DagCheck, ListingDiff},
    },
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, eventually, keypair},
    node::{ServiceConfig, Services},
    store::Store,
    util::progress::JobProgress,
};
use p2p_protocol::{
    Chunk, ChunkRef, Cid, Codec, Key,
    catalogue::{ContentKind, Publication},
    chunker::ChunkerKind,
    manifest::ChunkListing,
    replication::{KeyRange, KeyRangeSet, PublicationDigest, ReferenceRow, Referrer},
};

/// Timeout in simulated time.
const TIMEOUT: Duration = Duration::from_secs(120);

struct DriftFixture {
    /// The simulated network, which has no other nodes.
    _fabric: SimulatedNetwork,
    services: Services,
    /// A second handle to the node's reference table.
    references: ReferenceTable,
    root: Cid,
    /// The file's publication.
    published: Publication,
    /// The chunks that the publication references, in key order.
    chunks: Vec<(Key, ChunkRef)>,
    /// The publication's id in the reference table.
    publication_id: u64,
    seed: u64,
}

/// Starts a single node with a fully indexed file of 300 chunks.
async fn start(seed: u64) -> DriftFixture {
    start_with_chunks(seed, 300).await
}

fn config(seed: u64) -> ServiceConfig<'static> {
    ServiceConfig::new("drift", seed)
}

async fn start_with_chunks(seed: u64, chunks: u32) -> DriftFixture {
    let fabric = SimulatedNetwork::new(seed, Topology::Full, LinkProfile::LAN);
    let keypair = keypair(seed);
    let (network, store) = (fabric.join(keypair.public().to_peer_id()), Store::in_memory(64 << 20));
    let services = Services::build(network, store.clone(), keypair, config(seed)).await.expect("the services start");
    eventually("there is a table", TIMEOUT, || {
        ReferenceTable::open(store.clone()).is_ok_and(|references| references.is_built())
    })
    .await;
    let references = ReferenceTable::open(store).expect("it opens");
    // The content is a sequence of counters, so all chunks differ.
    let content: Vec<u8> = (0..chunks * 256).flat_map(u32::to_le_bytes).collect();
    let options = ReadOptions { chunker: ChunkerKind::Fixed { bytes: 1024 }, ..ReadOptions::default() };
    let (replication, progress) = (
        ReplicationOptions { wanted: 3, wait: None, local: false, leaves_slow: false },
        tokio::sync::watch::Sender::new(JobProgress::default()),
    );
    let added = services.ingest.add_stream(Box::new(Cursor::new(content)), replication, options, &progress).await;
    let added = added.expect("it is added");
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label: "a file".to_owned(),
        root: added.root,
        kind: ContentKind::File,
        size: added.size,
        replicas: 3,
        chunks: added.chunks,
        listing: added.listing,
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    let publication_id = services.publisher.publish(draft).await.expect("it is published");
    assert!(matches!(publication_id.listing, ChunkListing::PrefixTree(_)));
    let (root, published) = (publication_id.root, publication_id);
    let held = services.store.usage().chunks as usize;
    eventually("every chunk is referenced", TIMEOUT, || {
        rows(&references).iter().filter(|row| row.is_published()).count() == held
    })
    .await;
    let referenced: Vec<_> = rows(&references).iter().map(|row| (row.entry.key(), row.entry)).collect();
    let publication_id = rows(&references)[0].publications().next().expect("the chunk is referenced");
    let node = DriftFixture {
        _fabric: fabric,
        services,
        references,
        root,
        published,
        chunks: referenced,
        publication_id,
        seed,
    };
    // A new node checks its table once by itself, which would race with the damage that a test causes. The node saves
    // the digest only after that check and the indexing have ended.
    eventually("the indexer is idle", TIMEOUT, || {
        saved_digest(&node).is_some_and(|saved| saved.digest != PublicationDigest::new(saved.digest.salt()))
    })
    .await;
    node
}

fn rows(references: &ReferenceTable) -> Vec<ReferenceRow> {
    let (mut rows, mut next) = (Vec::new(), Some(KeyRange::ALL));
    while let Some(range) = next {
        let page = references.rows(&range).expect("the store is readable");
        rows.extend(page.rows.into_iter().map(|scanned| scanned.row));
        next = page.rest;
    }
    rows
}

fn row(node: &DriftFixture, key: &Key) -> Option<ReferenceRow> {
    node.references.row(key).expect("the store is readable")
}

/// Publishes the same root under another name, with an incorrect listing.
async fn publish_again(node: &DriftFixture, referenced: Vec<ChunkRef>) {
    let Publication { root, kind, size, .. } = node.published;
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: Some("another".to_owned()),
        label: "another".to_owned(),
        root,
        kind,
        size,
        replicas: 3,
        chunks: referenced.len() as u64,
        listing: ChunkListing::Inline(referenced),
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    node.services.publisher.publish(draft).await.expect("it is published");
}

async fn compare(node: &DriftFixture) -> TableDrift {
    node.services.repair.check_table().await.expect("the loop runs")
}

#[tokio::test(start_paused = true)]
async fn only_stale_references_are_removed() {
    let node = start(1).await;
    assert_eq!(compare(&node).await, TableDrift::default());
    // This simulates a crash while indexing a publication that was then removed during the downtime.
    let (gone, half) = (0xdead, &node.chunks[40..140]);
    node.references.add_references(Referrer { publication: gone, copies: 5 }, half).expect("it is written");
    assert!(row(&node, &half[0].0).is_some_and(|row| row.copies() == 5));
    assert_eq!(compare(&node).await, TableDrift { rowless: 0, stale: 1 });
    eventually("the references are gone", TIMEOUT, || {
        rows(&node.references).iter().all(|row| !row.has_reference(gone))
    })
    .await;
    assert!(rows(&node.references).iter().all(|row| row.has_reference(node.publication_id) && row.copies() == 3));
    assert_eq!(compare(&node).await, TableDrift::default());
}

/// Stops the services, applies `change`, and restarts them on the same network and store.
async fn restart(node: &mut DriftFixture, change: impl FnOnce(&DriftFixture)) {
    node.services.stop(Duration::from_secs(2)).await;
    change(node);
    let (network, store) = (node.services.network.clone(), node.services.store.clone());
    node.services =
        Services::build(network, store, keypair(node.seed), config(node.seed)).await.expect("the services start");
}

#[tokio::test(start_paused = true)]
async fn half_indexed_publication_removed_during_downtime_is_cleaned_up() {
    let mut node = start(7).await;
    let gone = 0xdead;
    let reference = Referrer { publication: gone, copies: 5 };
    restart(&mut node, |node| node.references.add_references(reference, &node.chunks[40..140]).expect("it is written"))
        .await;
    assert!(rows(&node.references).iter().any(|row| row.has_reference(gone)), "precondition: stale references exist");
    eventually("the references are gone", TIMEOUT, || {
        rows(&node.references).iter().all(|row| !row.has_reference(gone))
    })
    .await;
    assert!(rows(&node.references).iter().all(|row| row.has_reference(node.publication_id) && row.copies() == 3));
}

#[tokio::test(start_paused = true)]
async fn half_indexed_publication_removed_before_reindexing_is_cleaned_up() {
    let mut node = start(8).await;
    // Empty coverage marks a publication whose indexing has not finished.
    let half = |node: &DriftFixture| {
        node.references.set_covered(node.publication_id, Some(&KeyRangeSet::new())).expect("it is written")
    };
    restart(&mut node, half).await;
    let named = || rows(&node.references).iter().any(|row| row.has_reference(node.publication_id));
    assert!(named(), "precondition: the references exist");
    // Indexing has not resumed, because discovery is still running.
    node.services.publisher.remove(node.published.key()).await.expect("it is removed");
    eventually("the references are gone", TIMEOUT, || !named()).await;
}

/// Publishes one chunk with an inline listing. Returns the chunk and the publication's id in the reference table.
async fn publish_small(node: &DriftFixture, number: u64) -> (ChunkRef, u64) {
    let chunk = Chunk::new(Codec::Raw, format!("small {number}").into_bytes()).expect("it is short");
    let entry = chunk.to_ref();
    node.references.put(chunk).await.expect("it is kept");
    let draft = PublicationDraft {
        attributes: None,
        has_state: false,
        name: Some(format!("small {number}")),
        label: format!("small {number}"),
        root: entry.cid,
        kind: ContentKind::File,
        size: u64::from(entry.length),
        replicas: 3,
        chunks: 1,
        listing: ChunkListing::Inline(vec![entry]),
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    };
    node.services.publisher.publish(draft).await.expect("it is published");
    let named = || row(node, &entry.key()).and_then(|row| row.publications().next());
    eventually("the chunk is referenced", TIMEOUT, || named().is_some()).await;
    (entry, named().expect("the chunk is referenced"))
}

/// Loads the saved publication digest as at start-up, unless references may have been added since it was saved.
fn saved_digest(node: &DriftFixture) -> Option<IndexerCheckpoint> {
    let reopened = ReferenceTable::open(node.services.store.clone()).expect("it opens");
    reopened.checkpoint().expect("the store is readable").filter(|saved| !saved.dirty)
}

/// Starts a node with a file and 40 small publications, all covered by the saved digest.
async fn start_with_small_publications(seed: u64) -> (DriftFixture, Vec<(ChunkRef, u64)>) {
    let node = start(seed).await;
    let mut small = Vec::new();
    for number in 0..40 {
        small.push(publish_small(&node, number).await);
    }
    eventually("the digest is saved", TIMEOUT, || {
        let mut digest = PublicationDigest::new(saved_digest(&node).map_or(0, |saved| saved.digest.salt()));
        small.iter().for_each(|(_, publication)| digest.toggle(*publication));
        digest.toggle(node.publication_id);
        saved_digest(&node).is_some_and(|saved| saved.digest == digest)
    })
    .await;
    (node, small)
}

#[tokio::test(start_paused = true)]
async fn restart_indexes_only_publications_missing_from_the_digest() {
    let (mut node, small) = start_with_small_publications(9).await;
    let (unread, other) = (small[0], small[1]);
    let far = |publication: u64| unread.1 >> 58 != publication >> 58;
    let other = if far(other.1) { other } else { *small.iter().find(|(_, id)| far(*id)).expect("ids are spread") };
    let unreferenced =
        |entry: &ChunkRef| rows(&node.references).iter().any(|row| row.entry == *entry && !row.is_published());
    // This simulates a crash before `unread` was indexed. The reference of `other` is removed too, as a marker: it
    // would reappear only if `other` were indexed again.
    let mut digest = saved_digest(&node).expect("the digest is saved").digest;
    digest.toggle(unread.1);
    for (entry, publication) in [unread, other] {
        node.references.remove_references(publication, [entry.key()]).expect("it is written");
        assert!(unreferenced(&entry));
    }
    restart(&mut node, |node| node.references.save_checkpoint(&digest).expect("it is written")).await;
    let is_referenced = |entry: &ChunkRef| row(&node, &entry.key()).is_some_and(|row| row.is_published());
    eventually("the chunk is referenced", TIMEOUT, || is_referenced(&unread.0)).await;
    eventually("the digest is saved again", TIMEOUT, || {
        saved_digest(&node).is_some_and(|saved| saved.digest != digest)
    })
    .await;
    assert!(!is_referenced(&other.0), "an indexed publication was indexed again");
    assert_eq!(small.iter().filter(|(entry, _)| !is_referenced(entry)).count(), 1);
    // Without a valid digest, every publication is indexed again.
    restart(&mut node, |node| node.references.set_ranges(9, &KeyRangeSet::all()).expect("it is written")).await;
    let is_referenced = |entry: &ChunkRef| row(&node, &entry.key()).is_some_and(|row| row.is_published());
    eventually("the chunk is referenced", TIMEOUT, || is_referenced(&other.0)).await;
}

#[tokio::test(start_paused = true)]
async fn restart_removes_stale_inline_references() {
    let (mut node, small) = start_with_small_publications(10).await;
    let gone = 0xdead << 40;
    let (entry, _) = small[3];
    // A publication with an inline listing has no coverage record.
    let inline = || {
        [InlineUpdate {
            reference: Referrer { publication: gone, copies: 5 },
            entries: vec![(entry.key(), entry)],
            add: true,
        }]
    };
    let has_reference = |node: &DriftFixture| row(node, &entry.key()).is_some_and(|row| row.has_reference(gone));
    // Case 1: the publication was added and removed after the digest was saved.
    restart(&mut node, |node| {
        let reopened = ReferenceTable::open(node.services.store.clone()).expect("it opens");
        reopened.apply_inline(inline()).expect("it is written");
        assert!(has_reference(node) && saved_digest(node).is_none());
    })
    .await;
    eventually("the reference is gone", TIMEOUT, || !has_reference(&node)).await;
    eventually("the digest is saved", TIMEOUT, || saved_digest(&node).is_some()).await;
    // Case 2: the publication is in the digest, but was removed before the crash.
    restart(&mut node, |node| {
        let mut digest = saved_digest(node).expect("the digest is saved").digest;
        digest.toggle(gone);
        let reopened = ReferenceTable::open(node.services.store.clone()).expect("it opens");
        reopened.apply_inline(inline()).expect("it is written");
        reopened.save_checkpoint(&digest).expect("it is written");
        assert!(has_reference(node) && saved_digest(node).is_some());
    })
    .await;
    eventually("the reference is gone", TIMEOUT, || !has_reference(&node)).await;
    assert!(small.iter().all(|(entry, _)| row(&node, &entry.key()).is_some_and(|row| row.is_published())));
}

#[tokio::test(start_paused = true)]
async fn a_chunk_without_a_row_gets_one() {
    let node = start(2).await;
    let chunk = Chunk::new(Codec::Raw, Bytes::from_static(b"put while the table was made")).expect("it is short");
    let (hash, key) = (chunk.cid().hash, Key::from(&chunk.cid().hash));
    node.services.store.put(chunk).await.expect("it is kept");
    assert_eq!(row(&node, &key), None);
    assert_eq!(compare(&node).await, TableDrift { rowless: 1, stale: 0 });
    assert!(row(&node, &key).is_some_and(|row| !row.is_published()), "the grace period starts now");
    assert_eq!(
        node.services.repair.copy_kinds(vec![hash]).await.expect("the store is readable"),
        [(ChunkRole::Unreferenced, 0)]
    );
    assert_eq!(compare(&node).await, TableDrift::default());
}

#[tokio::test(start_paused = true)]
async fn missing_references_are_restored() {
    let node = start(3).await;
    // A chunk that is neither stored nor referenced loses its whole row.
    let leaf = node.chunks.iter().find(|(_, entry)| entry.length == 1024).expect("it has leaves");
    node.services.store.remove(vec![leaf.1.cid.hash]).await.expect("it is removed");
    let unreferenced: Vec<Key> = node.chunks.iter().step_by(9).map(|(key, _)| *key).chain([leaf.0]).collect();
    node.references.remove_references(node.publication_id, unreferenced.clone()).expect("it is written");
    node.references.rows(&KeyRange::ALL).expect("the store is readable");
    assert_eq!(row(&node, &leaf.0), None);
    compare(&node).await;
    let referenced =
        || unreferenced.iter().all(|key| row(&node, key).is_some_and(|row| row.has_reference(node.publication_id)));
    eventually("all chunks are referenced again", TIMEOUT, referenced).await;
    assert_eq!(rows(&node.references).len(), node.chunks.len());
}

async fn check(node: &DriftFixture) -> DagCheck {
    let progress = tokio::sync::watch::Sender::new(JobProgress::default());
    node.services.inspect.check(&node.root.to_string(), &progress).await.expect("its root is here")
}

/// A faulty or malicious publisher can sign a listing that does not match the DAG.
#[tokio::test(start_paused = true)]
async fn check_detects_listing_that_differs_from_dag() {
    let node = start(4).await;
    let healthy = check(&node).await;
    assert_eq!((healthy.chunks, healthy.listing), (node.published.chunks, Some(ListingDiff::default())));
    assert_eq!((healthy.missing, healthy.damaged, healthy.wanted), (0, 0, 3));
    // The manifest's own chunks have one copy too.
    assert_eq!(healthy.under_replicated, node.chunks.len() as u64);
    let foreign = Chunk::new(Codec::Raw, Bytes::from_static(b"not of this file")).expect("it is short");
    let foreign = foreign.to_ref();
    let (_, root) = node.chunks.iter().find(|(_, entry)| entry.cid == node.root).expect("the chunk is referenced");
    let mut entries = vec![*root, foreign];
    entries.sort_unstable_by_key(ChunkRef::key);
    publish_again(&node, entries).await;
    let found = check(&node).await;
    let differs = ListingDiff { unlisted: healthy.chunks - 1, surplus: 1, unreadable: false };
    assert_eq!((found.chunks, found.listing), (healthy.chunks, Some(differs)));
    assert_eq!(found.missing, 1, "a listed chunk without a holder counts as missing");
}

#[tokio::test(start_paused = true)]
async fn check_uses_manifest_for_chunks_under_a_missing_node() {
    let node = start_with_chunks(5, 1100).await;
    let healthy = check(&node).await;
    assert_eq!((healthy.chunks, healthy.missing), (1100 + 3, 0), "leaves, two nodes of the file, its root");
    assert_eq!(healthy.listing, Some(ListingDiff::default()), "the listing spans several batches");
    let nodes = node.chunks.iter().map(|(_, entry)| *entry).filter(|entry| entry.cid.codec == Codec::DagPb);
    // The largest node belongs to the file and has 1024 links.
    let inner = nodes.max_by_key(|entry| entry.length).expect("it has nodes");
    node.services.store.remove(vec![inner.cid.hash]).await.expect("it is removed");
    let found = check(&node).await;
    assert_eq!((found.missing, found.chunks), (1, healthy.chunks - 1024), "only reachable chunks are counted");
    assert_eq!(found.listing, Some(ListingDiff { unlisted: 0, surplus: 0, unreadable: false }));
    assert_eq!(found.holders.values().sum::<u64>(), node.chunks.len() as u64 - 1, "the others were asked for");
    // A manifest without its root is unreadable.
    let ChunkListing::PrefixTree(manifest) = node.published.listing else { panic!("it has over eight chunks") };
    node.services.store.remove(vec![manifest.hash]).await.expect("it is removed");
    let found = check(&node).await;
    assert_eq!(found.missing, 1);
    assert!(found.listing.is_some_and(|listing| listing.unreadable), "{found:?}");
}

/// Listing entries beyond the DAG's current batch of keys are compared with a later batch.
#[tokio::test(start_paused = true)]
async fn a_short_listing_of_a_large_file_is_compared_key_by_key() {
    let node = start_with_chunks(6, 1100).await;
    let (_, root) = node.chunks.iter().find(|(_, entry)| entry.cid == node.root).expect("the chunk is referenced");
    let (_, last) = node.chunks.iter().rfind(|(_, entry)| entry.length == 1024).expect("it has leaves");
    let mut entries = vec![*root, *last];
    entries.sort_unstable_by_key(ChunkRef::key);
    let chunks = node.published.chunks;
    publish_again(&node, entries).await;
    let found = check(&node).await;
    let differs = ListingDiff { unlisted: chunks - 2, surplus: 0, unreadable: false };
    assert_eq!((found.chunks, found.listing, found.missing), (chunks, Some(differs), 0));
}
