//! Tests of a catalogue read from the log: paged listing, incremental catalogue sync and records lost on disk.

use std::collections::BTreeSet;

use futures::{AsyncWriteExt as _, StreamExt as _};
use p2p_protocol::{
    evidence::Coverage,
    reconcile::{IdSet, MIN_MESSAGE_BYTES, respond},
    wire::{session::SessionFrame as _, sync::CatalogueSyncFrame},
};

use super::*;

/// A count that exceeds the sort limit, the write queue and one reconciliation response.
const MANY: usize = 20_000;

async fn list_all(node: &CatalogueFixture) -> Vec<Publication> {
    node.catalogue.list().map(|entry| entry.expect("it is read")).collect().await
}

#[tokio::test]
async fn large_catalogue_sync_resumes_after_a_disconnect() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fill(&a, 3, (0..MANY).map(|number| number.to_string())).await;
    fabric.connect(a.peer, b.peer);
    eventually("a quarter has arrived", || b.catalogue.ledger.map().len() >= MANY / 4).await;
    fabric.sever(a.peer, b.peer);
    b.catalogue.ledger.flushed().await.expect("it is on disk");
    let at_disconnect = b.catalogue.ledger.map().len();
    assert!(
        (MANY / 4..MANY).contains(&at_disconnect),
        "{at_disconnect}: entries received before the disconnect are kept"
    );
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, MANY).await;
    assert_eq!(b.catalogue.ledger.position(), MANY as u64, "each was taken once");
    b.catalogue.ledger.flushed().await.expect("it is on disk");
    assert_eq!(records(&b.store).len(), MANY);

    // Every entry is listed once and survives a restart.
    let names = |entries: &[Publication]| entries.iter().map(|entry| entry.label.clone()).collect::<BTreeSet<_>>();
    let all = list_all(&b).await;
    assert_eq!((all.len(), names(&all).len()), (MANY, MANY));
    assert!(!all.is_sorted_by_key(|entry| &entry.label), "a large catalogue is streamed, not sorted in memory");
    let mut pages = b.catalogue.live_pages();
    let mut live = 0;
    while let Some(page) = pages.next().await {
        let page = page.expect("it is read");
        assert!(page.len() <= 512);
        live += page.len();
    }
    assert_eq!(live, MANY);
    assert!(b.workers.stop(TIMEOUT).await);
    let b = start(&fabric, b.keypair, b.store).await;
    assert_eq!(b.catalogue.ledger.map().ids(), a.catalogue.ledger.map().ids());
}

#[tokio::test]
async fn oldest_arrival_outlasts_a_burst_of_later_ones() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    let (all, chosen) = (a.catalogue.arrivals(), a.catalogue.arrivals());
    for number in 1..=2000_u64 {
        let name = number.to_string();
        let version = publication(3, &name, 1);
        let version = Publication { name: Some(name), time_milliseconds: number * 1000, ..version };
        a.catalogue.ledger.receive(signed(3, NETWORK, version)).await;
    }
    a.catalogue.ledger.flushed().await.expect("it is on disk");
    assert_eq!(all.take().oldest(&Coverage::All), Some(1));
    assert_eq!(all.take().oldest(&Coverage::All), None);
    assert_eq!(chosen.take().oldest(&Coverage::Only(["7".to_owned()].into())), Some(7));
}

#[tokio::test]
async fn small_list_is_sorted_and_omits_superseded_and_removed() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    fill(&a, 3, ["b", "d", "a", "c"].map(str::to_owned)).await;
    let receive = async |publication| a.catalogue.ledger.receive(signed(3, NETWORK, publication)).await;
    receive(Publication { floor: 1, ..publication(3, "d", 2) }).await;
    receive(Publication { removed: true, ..publication(3, "b", 2) }).await;
    let shown = list_all(&a).await;
    let shown: Vec<_> = shown.iter().map(|entry| (entry.label.as_str(), entry.version)).collect();
    assert_eq!(shown, [("a", 1), ("c", 1), ("d", 2)]);
    let pages: Vec<_> = a.catalogue.live_pages().collect().await;
    let live: usize = pages.into_iter().map(|page| page.expect("it is read").len()).sum();
    assert_eq!(live, 4, "the earlier version of d is live too");
}

#[tokio::test]
async fn list_has_each_name_once_while_new_versions_stay_unwritten() {
    const NAMES: usize = 200;
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    fill(&a, 3, (0..NAMES).map(|number| number.to_string())).await;
    a.catalogue.ledger.flushed().await.expect("it is on disk");
    // Stopping the workers stops the writer.
    assert!(a.workers.stop(TIMEOUT).await);
    let change = async {
        for number in 0..NAMES {
            a.catalogue.ledger.receive(signed(3, NETWORK, publication(3, &number.to_string(), 2))).await;
            if number % 50 == 49 {
                tokio::task::yield_now().await;
            }
        }
    };
    let (meanwhile, ()) = tokio::join!(list_all(&a), change);
    assert_eq!(meanwhile.len(), NAMES);
    assert_eq!(BTreeSet::from_iter(meanwhile.iter().map(|entry| &entry.label)).len(), NAMES);
    assert_eq!(Vec::from_iter(list_all(&a).await.iter().map(|entry| entry.version)), [2; NAMES]);
}

/// Lookups see a merged publication before it is on disk.
#[tokio::test]
async fn unwritten_publications_are_found_and_superseded_in_memory() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    // Stopping the workers stops the writer.
    assert!(a.workers.stop(TIMEOUT).await);
    let mut live_changes = a.catalogue.subscribe_live();
    let (first, second) = (publication(3, "x", 1), publication(3, "x", 2));
    for publication in [&first, &second] {
        a.catalogue.ledger.receive(signed(3, NETWORK, publication.clone())).await;
        assert_eq!(a.catalogue.current(&publication.publisher, &publication.key()).as_ref(), Some(publication));
        assert_eq!(a.catalogue.by_root(&publication.root), std::slice::from_ref(publication));
    }
    assert_eq!(records(&a.store), []);
    let live: Vec<_> =
        a.catalogue.ledger.state().queue.take_batch().into_iter().flat_map(|(_, item)| item.live).collect();
    assert_eq!(live, [LiveChange::Added(first.clone()), LiveChange::Added(second), LiveChange::Dropped(first)]);
    assert!(live_changes.try_recv().is_err(), "subscribers are notified only after the write");
}

#[tokio::test]
async fn record_lost_on_disk_is_forgotten_and_fetched_again() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fill(&a, 3, ["x", "y"].map(str::to_owned)).await;
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, 2).await;
    fabric.sever(a.peer, b.peer);
    for node in [&a, &b] {
        node.catalogue.ledger.flushed().await.expect("it is on disk");
    }
    let lost = signed(3, NETWORK, publication(3, "x", 1));
    a.store.remove_record(records::key(&lost.publication().version_key())).await.expect("it is removed");
    assert_eq!(a.catalogue.ledger.signed_bytes(&lost.id()), None, "a written publication is not kept in memory");
    assert_eq!(a.catalogue.ledger.map().len(), 1, "the lost publication is forgotten, so that catch-up requests it");
    fabric.connect(a.peer, b.peer);
    wait_until_equal(&a, &b, 2).await;
    assert_eq!(a.catalogue.ledger.signed_bytes(&lost.id()).as_deref(), Some(lost.bytes()));
}

/// A difference of a million ids is never held in memory, and progress survives a broken session.
#[tokio::test]
async fn each_difference_is_pulled_before_reconciling_further() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    let peer = keypair(9).public().to_peer_id();
    let network = fabric.join(peer);
    let mut inbound = network.accept_streams(TOPIC, 4).await.expect("streams are accepted");
    fabric.connect(a.peer, peer);
    let (mut stream, (_, request, asked)) = hostile::accept_reconciliation(&mut inbound).await;
    // A minimum-size response lists only part of this set.
    let set: IdSet = (0u32..500).map(|number| *blake3::hash(&number.to_be_bytes()).as_bytes()).collect();
    let shown = respond(&set, &asked, MIN_MESSAGE_BYTES).expect("an honest message");
    stream.write_all(&CatalogueSyncFrame::Difference(shown.into()).encode(request)).await.expect("it is sent");
    let (kind, request, wanted) = hostile::read_frame(&mut stream).await;
    assert_eq!(kind, 0x20, "the node pulls the listed ids first");
    let count = wanted.len() / 32;
    assert!((10..100).contains(&count), "{count}");
    // The peer delivers none of the ids. Only then does reconciliation continue.
    let none = CatalogueSyncFrame::Entries { answered: count as u16, entries: vec![] };
    stream.write_all(&none.encode(request)).await.expect("it is sent");
    assert_eq!(hostile::read_frame(&mut stream).await.0, 0x10);
}

#[tokio::test]
async fn version_that_a_rename_repeats_arrives_only_beside_its_original() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    let receive = async |name: &str, number: u64| {
        let version = publication(3, &number.to_string(), number);
        let version =
            Publication { name: Some(name.to_owned()), floor: 1, time_milliseconds: number * 1000, ..version };
        a.catalogue.ledger.receive(signed(3, NETWORK, version)).await;
    };
    receive("docs", 1).await;
    let arrivals = a.catalogue.arrivals();
    receive("papers", 1).await;
    assert_eq!(arrivals.take().oldest(&Coverage::All), None);
    receive("papers", 2).await;
    receive("docs", 2).await;
    assert_eq!(arrivals.take().oldest(&Coverage::Only(["docs".to_owned()].into())), Some(2));
}
