//! Tests of gossip and catalogue sync between nodes of the simulated network.

mod fresh;
mod hostile;
mod large;
mod restored;
mod versions;

use std::time::Duration;

use bytes::Bytes;
use libp2p::{PeerId, identity::Keypair};
use p2p_node_net::{InboundStream, Stream, simulated::SimulatedNetwork};
use p2p_node_util::{blocking::BlockingPool, worker::Workers};
use p2p_protocol::{
    ChunkRef, Cid, Codec,
    catalogue::{ContentKind, DirectoryCopy, Publication, SignedPublication},
    manifest::ChunkListing,
    wire::announce,
};
use tokio::{sync::mpsc, time::timeout};

use super::*;
use crate::{
    copies::references::ReferenceTable,
    fixture::{NETWORK, eventually, keypair},
    names::{catalogue_sync, catalogue_sync::CatalogueSyncService},
};

const TOPIC: &str = "/p2p-node/test/catalogue/3";
/// A timeout that no test reaches, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

struct CatalogueFixture {
    peer: PeerId,
    keypair: Keypair,
    store: Store,
    catalogue: CataloguePublisher,
    catalogue_sync: CatalogueSyncService,
    workers: Workers,
}

async fn node(fabric: &SimulatedNetwork, seed: u8) -> CatalogueFixture {
    start(fabric, keypair(seed), Store::in_memory(1 << 20)).await
}

async fn start(fabric: &SimulatedNetwork, keypair: Keypair, store: Store) -> CatalogueFixture {
    start_with(fabric, keypair, store, CatalogueLimits::default()).await
}

async fn start_with(
    fabric: &SimulatedNetwork,
    keypair: Keypair,
    store: Store,
    limits: CatalogueLimits,
) -> CatalogueFixture {
    start_in(fabric, keypair, store, (NETWORK, None), limits).await
}

async fn start_in(
    fabric: &SimulatedNetwork,
    keypair: Keypair,
    store: Store,
    home: (&str, Option<Keyring>),
    limits: CatalogueLimits,
) -> CatalogueFixture {
    let peer = keypair.public().to_peer_id();
    let network = fabric.join(peer);
    let workers = Workers::default();
    let started = Catalogue::start(network.clone(), store.clone(), keypair.clone(), home, limits, &workers).await;
    let catalogue = started.expect("it starts");
    let references = ReferenceTable::open_with(store.clone(), Duration::from_secs(3600)).expect("it is read");
    let blocking = BlockingPool::new(workers.group());
    let catalogue_sync = catalogue_sync::start(
        network,
        &catalogue,
        Box::new(move |peer| references.is_established(peer)),
        blocking,
        1,
        &workers.group(),
    )
    .await
    .expect("it starts");
    CatalogueFixture { peer, keypair, store, catalogue, catalogue_sync, workers }
}

fn draft(name: &str) -> PublicationDraft {
    let root = Cid::of(Codec::Raw, name.as_bytes());
    PublicationDraft {
        attributes: None,
        has_state: false,
        name: None,
        label: name.to_owned(),
        root,
        kind: ContentKind::File,
        size: name.len() as u64,
        replicas: 3,
        chunks: 1,
        listing: ChunkListing::Inline(vec![ChunkRef { cid: root, length: name.len() as u32 }]),
        keep: 10,
        wrapped_key: None,
        parent: Default::default(),
    }
}

/// Returns a publication that keeps no earlier version.
fn publication(seed: u8, name: &str, version: u64) -> Publication {
    let publication = draft(name).into_publication(keypair(seed).public().to_peer_id());
    Publication { version, floor: version, time_milliseconds: 1, ..publication }
}

/// Returns all live publications, ordered by id.
fn live(node: &CatalogueFixture) -> Vec<Publication> {
    let ids: Vec<_> = node.catalogue.ledger.map().ids().iter().copied().collect();
    let read = |id| {
        SignedPublication::decode(
            NETWORK,
            &node.catalogue.ledger.signed_bytes(&id).expect("the publication is retained"),
        )
    };
    let all = ids.into_iter().map(|id| read(id).expect("it was checked").into_parts().0);
    all.filter(|publication| !publication.removed).collect()
}

/// Returns all current versions except removals, ordered by label.
fn entries(node: &CatalogueFixture) -> Vec<Publication> {
    let current = |entry: &Publication| node.catalogue.current(&entry.publisher, &entry.key()).as_ref() == Some(entry);
    let mut entries: Vec<_> = live(node).into_iter().filter(current).collect();
    entries.sort_by(|a, b| a.label.cmp(&b.label));
    entries
}

/// Returns every publication record in the store.
fn records(store: &Store) -> Vec<(Bytes, Bytes)> {
    store.records(records::PREFIX, None, usize::MAX).expect("they are read")
}

fn signed(seed: u8, network: &str, publication: Publication) -> SignedPublication {
    SignedPublication::sign(&keypair(seed), network, publication).expect("it is valid")
}

/// Merges an unknown publisher's entries into a node's catalogue, as catalogue sync does.
async fn fill(node: &CatalogueFixture, seed: u8, names: impl IntoIterator<Item = String>) {
    for name in names {
        let outcome = node.catalogue.ledger.receive(signed(seed, NETWORK, publication(seed, &name, 1))).await;
        assert_eq!(outcome, MergeOutcome::Accepted { current: true, previous: None });
    }
}

async fn next(changes: &mut ChangeStream) -> CatalogueChange {
    let change = timeout(TIMEOUT, changes.next()).await.expect("a change arrives");
    change.expect("the catalogue is there").expect("the log is read")
}

async fn wait_until_equal(a: &CatalogueFixture, b: &CatalogueFixture, count: usize) {
    eventually("equal catalogues", || {
        // The maps are locked one at a time, because holding both guards could deadlock.
        let ids = a.catalogue.ledger.map().ids().clone();
        ids.len() == count && *b.catalogue.ledger.map().ids() == ids
    })
    .await;
}

#[tokio::test]
async fn publication_is_gossiped_and_reported_to_watchers() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    let mut changes = b.catalogue.changes(None).await.expect("subscribing succeeds");
    let published = a.catalogue.publish(draft("x")).await.expect("it is stored");
    assert_eq!((published.version, published.publisher), (1, a.peer));
    let change = next(&mut changes).await;
    assert_eq!(change, CatalogueChange { position: 1, event: ChangeKind::Added, publication: published.clone() });
    assert_eq!(entries(&b), std::slice::from_ref(&published));
    assert_eq!(b.catalogue.by_root(&published.root), std::slice::from_ref(&published));
    // Only a changed draft creates a new version.
    assert_eq!(a.catalogue.publish(draft("x")).await.expect("the publication is retained"), published);
    let again = a.catalogue.publish(PublicationDraft { replicas: 4, ..draft("x") }).await.expect("it is stored");
    assert_eq!(again.version, 2);
    let change = next(&mut changes).await;
    assert_eq!(change, CatalogueChange { position: 2, event: ChangeKind::Updated, publication: again });
}

#[tokio::test]
async fn names_are_versions_of_one_entry_and_labels_are_not() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    let named = |content: &str| PublicationDraft { name: Some("site".to_owned()), ..draft(content) };
    let first = a.catalogue.publish(named("one")).await.expect("it is stored");
    let second = a.catalogue.publish(named("two")).await.expect("it is stored");
    let other = b.catalogue.publish(named("three")).await.expect("it is stored");
    assert_eq!((first.version, second.version, other.version), (1, 2, 1));
    for node in [&a, &b] {
        eventually("both names", || node.catalogue.by_name("site").len() == 2).await;
    }
    // A node lists its own publication first.
    assert_eq!(a.catalogue.by_name("site"), [second.clone(), other.clone()]);
    assert_eq!(b.catalogue.by_name("site"), [other, second]);
    // The earlier version is retained and can be found by its root.
    assert_eq!(a.catalogue.by_root(&first.root), [first]);
    let label = PublicationDraft { label: "site".to_owned(), ..draft("four") };
    a.catalogue.publish(label).await.expect("it is stored");
    assert_eq!(a.catalogue.by_name("site").len(), 2);
}

#[tokio::test]
async fn invalid_draft_is_rejected() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    for bad in [
        PublicationDraft { name: Some("a/b".to_owned()), ..draft("x") },
        PublicationDraft { name: Some(a.peer.to_string()), ..draft("x") },
        PublicationDraft { replicas: 0, ..draft("x") },
    ] {
        assert!(matches!(a.catalogue.publish(bad).await, Err(PublishError::Invalid { .. })));
    }
    assert_eq!((entries(&a), records(&a.store)), (vec![], vec![]));
    // Any file name can be turned into a label.
    let odd =
        a.catalogue.publish(PublicationDraft { label: "a\nb".to_owned(), ..draft("x") }).await.expect("it is stored");
    assert_eq!(odd.label, "a_b");
}

#[tokio::test]
async fn gossip_is_accepted_ignored_or_rejected() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    let validate = |data: Vec<u8>| {
        let judged = fabric.inject_gossip(b.peer, a.peer, TOPIC, data.into());
        async move { timeout(TIMEOUT, judged).await.expect("a verdict arrives").expect("not dropped") }
    };
    let message = |version| announce::encode(&signed(3, NETWORK, publication(3, "x", version)));
    assert_eq!(validate(message(2)).await, GossipVerdict::Accept);
    assert_eq!(validate(message(2)).await, GossipVerdict::Ignore);
    assert_eq!(validate(message(1)).await, GossipVerdict::Ignore);
    assert_eq!(validate(message(3)).await, GossipVerdict::Accept);
    for at in 0..message(4).len() {
        let mut tampered = message(4);
        tampered[at] ^= 8;
        // The first three bytes are formats and flags, whose unknown values only a newer release can validate.
        let verdict = if at < 3 { GossipVerdict::Ignore } else { GossipVerdict::Reject };
        assert_eq!(validate(tampered).await, verdict, "byte {at}");
    }
    assert_eq!(validate(announce::encode(&signed(3, "other", publication(3, "x", 9)))).await, GossipVerdict::Reject);
    assert_eq!(validate(vec![]).await, GossipVerdict::Reject);
    assert_eq!(validate(vec![7; 60_000]).await, GossipVerdict::Ignore);
    assert_eq!(validate(vec![1; 60_000]).await, GossipVerdict::Ignore);
    assert_eq!(validate([&[1, 2, 0, 0, 3][..], &[0; 60_000]].concat()).await, GossipVerdict::Reject);
    assert_eq!(entries(&a), [publication(3, "x", 3)]);
}

#[tokio::test]
async fn disjoint_catalogues_become_equal() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fill(&a, 3, (0..200).map(|n| format!("a {n}"))).await;
    fill(&b, 4, (0..300).map(|n| format!("b {n}"))).await;
    for (node, seed) in [(&a, 5), (&b, 5)] {
        fill(node, seed, (0..50).map(|n| format!("both {n}"))).await;
    }
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, 550).await;
    assert_eq!(entries(&a), entries(&b));
}

#[tokio::test]
async fn empty_node_catches_up_whichever_side_opens() {
    for (full, empty) in [(1, 2), (2, 1)] {
        let fabric = SimulatedNetwork::sparse();
        let (a, b) = (node(&fabric, full).await, node(&fabric, empty).await);
        fill(&a, 3, (0..5_000).map(|n| format!("a {n}"))).await;
        let mut changes = b.catalogue.changes(None).await.expect("subscribing succeeds");
        fabric.connect(a.peer, b.peer);
        wait_until_equal(&a, &b, 5_000).await;
        // A late reader receives every change, although they overflowed the channel.
        for position in 1..=5_000 {
            assert_eq!(next(&mut changes).await.position, position);
        }
    }
}

#[tokio::test]
async fn newer_versions_and_removals_win_in_catalogue_sync() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    let put = async |node: &CatalogueFixture, publication| {
        node.catalogue.ledger.receive(signed(3, NETWORK, publication)).await
    };
    put(&a, publication(3, "x", 1)).await;
    put(&b, publication(3, "x", 2)).await;
    put(&a, Publication { removed: true, ..publication(3, "y", 2) }).await;
    put(&b, publication(3, "y", 1)).await;
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, 2).await;
    assert_eq!(entries(&a), [publication(3, "x", 2)]);
}

#[tokio::test]
async fn catalogue_sync_recovers_lost_gossip() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    a.catalogue.publish(draft("heard")).await.expect("it is stored");
    wait_until_equal(&a, &b, 1).await;
    fabric.mute(a.peer);
    a.catalogue.publish(draft("lost")).await.expect("it is stored");
    wait_until_equal(&a, &b, 2).await;
}

#[tokio::test]
async fn publication_spreads_along_a_chain_without_gossip() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b, c) = (node(&fabric, 1).await, node(&fabric, 2).await, node(&fabric, 3).await);
    fabric.connect(b.peer, c.peer);
    fabric.connect(a.peer, b.peer);
    for node in [&a, &b, &c] {
        fabric.mute(node.peer);
    }
    a.catalogue.publish(draft("x")).await.expect("it is stored");
    wait_until_equal(&a, &c, 1).await;
}

#[tokio::test]
async fn catalogue_survives_restart_and_lost_log_is_refilled() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    let own = a.catalogue.publish(PublicationDraft { replicas: 2, ..draft("own") }).await.expect("it is stored");
    let own = Publication { version: 2, floor: 2, replicas: 3, ..own };
    let second = a.catalogue.publish(draft("own")).await.expect("it is stored");
    assert_eq!(Publication { time_milliseconds: own.time_milliseconds, ..second }, own);
    fill(&a, 3, (0..20).map(|n| format!("a {n}"))).await;
    let before = entries(&a);
    a.catalogue.ledger.flushed().await.expect("it is on disk");
    assert!(a.workers.stop(TIMEOUT).await);

    // Other publishers' entries are also loaded from the log, without any peer.
    let a = start(&fabric, a.keypair, a.store).await;
    assert_eq!(entries(&a), before);
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, 21).await;
    assert!(a.workers.stop(TIMEOUT).await);

    let lost = records(&a.store).into_iter().map(|(key, _)| (key, None)).collect();
    a.store.change_records(lost).await.expect("they are removed");
    let a = start(&fabric, a.keypair, a.store).await;
    assert_eq!(entries(&a).len(), 0);
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, 21).await;
    assert_eq!(entries(&a), before);
}

#[tokio::test]
async fn entries_of_another_network_are_left_out_when_loading() {
    let fabric = SimulatedNetwork::sparse();
    let store = Store::in_memory(1 << 20);
    let write_record = async |key: Bytes, network: &str, bytes: &[u8]| {
        let signed_bytes = Bytes::copy_from_slice(bytes);
        let network = records::network_tag(network);
        let value = records::PublicationRecord {
            position: 1,
            event: Some(ChangeKind::Added),
            written_by: DirectoryCopy::This,
            network,
            signed_bytes,
        };
        store.put_record(key, value.encode()).await.expect("it is stored");
    };
    let foreign = signed(3, "other", publication(3, "x", 1));
    write_record(records::key(&foreign.publication().version_key()), "other", foreign.bytes()).await;
    write_record(Bytes::from_static(b"publication/noise"), NETWORK, b"\x02\x00noise").await;
    // A record written by a newer release is preserved.
    write_record(Bytes::from_static(b"publication/later"), NETWORK, b"\x03later").await;
    // A record under the wrong key is deleted.
    let good = signed(3, NETWORK, publication(3, "y", 1));
    write_record(Bytes::from_static(b"publication/astray"), NETWORK, good.bytes()).await;
    let before = records(&store).len();
    let a = start(&fabric, keypair(1), store.clone()).await;
    assert_eq!((entries(&a), before, records(&a.store).len()), (vec![], 4, 3));
}

#[tokio::test]
async fn lost_log_does_not_reuse_version_numbers() {
    let fabric = SimulatedNetwork::sparse();
    let b = node(&fabric, 2).await;
    // The network has version 7 of a name that a node with an empty disk publishes again before it connects.
    let old = Publication { name: Some("site".to_owned()), ..publication(1, "old", 7) };
    b.catalogue.ledger.receive(signed(1, NETWORK, old)).await;
    let a = node(&fabric, 1).await;
    let new = PublicationDraft { name: Some("site".to_owned()), ..draft("new") };
    assert_eq!(a.catalogue.publish(new).await.expect("it is stored").version, 1);
    fabric.connect(a.peer, b.peer);
    let root = draft("new").root;
    for node in [&a, &b] {
        eventually("the new content is version 8", || {
            node.catalogue.by_name("site").first().is_some_and(|entry| entry.version == 8 && entry.root == root)
        })
        .await;
    }
    // The republished version is in the log.
    a.catalogue.ledger.flushed().await.expect("it is on disk");
    let current = a.catalogue.by_name("site").remove(0);
    let record = a.store.record(&records::key(&current.version_key())).expect("it is read").expect("it is in the log");
    let value = records::PublicationRecord::decode(&record).expect("it is a publication");
    assert_eq!(SignedPublication::decode(NETWORK, &value.signed_bytes).expect("it is valid").publication(), &current);
}

#[tokio::test]
async fn workers_stop_while_connected() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    assert!(a.workers.stop(TIMEOUT).await, "it stops");
    assert_eq!(entries(&a), []);
}
