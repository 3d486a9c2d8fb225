//! Tests of a publisher whose data directory was restored from a backup, among peers that know different parts of its
//! history.

use super::*;

const PUBLISHER: u8 = 1;

fn diary(content: &str) -> PublicationDraft {
    PublicationDraft { name: Some("diary".to_owned()), ..draft(content) }
}

/// Gives `node` a version that the publisher made long ago.
async fn insert_old_version(node: &CatalogueFixture, content: &str, version: u64, floor: u64) {
    let made = diary(content).into_publication(keypair(PUBLISHER).public().to_peer_id());
    let made = Publication { version, floor, time_milliseconds: version, ..made };
    assert!(node.catalogue.ledger.receive(signed(PUBLISHER, NETWORK, made)).await.is_accepted());
}

/// Returns the labels of the diary's versions, newest first.
fn contents(node: &CatalogueFixture) -> Vec<String> {
    let publisher = keypair(PUBLISHER).public().to_peer_id();
    let history = node.catalogue.history(&publisher, &EntryKey::named(&publisher, "diary"));
    history.into_iter().map(|version| version.label).collect()
}

async fn wait_for_history(node: &CatalogueFixture, current: &str, earlier: &str) {
    eventually(&format!("{current} is current and {earlier} is kept"), || {
        let contents = contents(node);
        contents.first().is_some_and(|first| first == current) && contents.iter().any(|kept| kept == earlier)
    })
    .await;
}

async fn restart(fabric: &SimulatedNetwork, node: CatalogueFixture) -> CatalogueFixture {
    node.catalogue.ledger.flushed().await.expect("it is on disk");
    node.workers.stop(TIMEOUT).await;
    fabric.kill(node.peer);
    start(fabric, node.keypair, node.store).await
}

/// Returns the restored publisher and a peer that knew only version 1, after `added` became version 2 on both.
async fn add_with_stale_peer(fabric: &SimulatedNetwork, added: &str) -> (CatalogueFixture, CatalogueFixture) {
    let (restored, behind) = (node(fabric, PUBLISHER).await, node(fabric, 2).await);
    insert_old_version(&behind, "backed up", 1, 1).await;
    fabric.connect(restored.peer, behind.peer);
    assert!(restored.catalogue.ledger.has_compared(TIMEOUT).await);
    let published = restored.catalogue.publish(diary(added)).await.expect("it is stored");
    assert_eq!(published.version, 2);
    assert_eq!(restored.catalogue_sync.confirm(&published, vec![behind.peer], 1).await.copies, 1);
    (restart(fabric, restored).await, behind)
}

#[tokio::test]
async fn conflicting_versions_both_survive_colliding_on_other_nodes() {
    // The greater root wins the conflict, so both orders are tested.
    for (before, after) in [("one", "two"), ("two", "one")] {
        let fabric = SimulatedNetwork::sparse();
        let (restored, behind) = add_with_stale_peer(&fabric, after).await;
        let ahead = node(&fabric, 3).await;
        insert_old_version(&ahead, before, 2, 1).await;
        fabric.connect(behind.peer, ahead.peer);
        wait_until_equal(&behind, &ahead, 2).await;
        let ahead = restart(&fabric, ahead).await;
        for peer in [&behind, &ahead] {
            fabric.connect(restored.peer, peer.peer);
        }
        for node in [&restored, &behind, &ahead] {
            wait_for_history(node, after, before).await;
            let saved = || node.store.records(records::CONFLICT, None, 1).expect("they are read");
            eventually("nothing is left to return", || saved().is_empty()).await;
        }
    }
}

#[tokio::test]
async fn an_add_after_the_restore_stays_current_when_higher_numbers_turn_up() {
    // Floor 21 drops version 2, and floor 1 keeps it.
    for floor in [21, 1] {
        let fabric = SimulatedNetwork::sparse();
        let (restored, behind) = add_with_stale_peer(&fabric, "after").await;
        insert_old_version(&behind, "before", 30, floor).await;
        fabric.connect(restored.peer, behind.peer);
        wait_for_history(&restored, "after", "before").await;
        wait_for_history(&behind, "after", "before").await;
    }
}

#[tokio::test]
async fn unchanged_add_with_stale_peer_stays_current() {
    let fabric = SimulatedNetwork::sparse();
    let (restored, behind) = (node(&fabric, PUBLISHER).await, node(&fabric, 2).await);
    insert_old_version(&behind, "backed up", 1, 1).await;
    fabric.connect(restored.peer, behind.peer);
    assert!(restored.catalogue.ledger.has_compared(TIMEOUT).await);
    assert_eq!(restored.catalogue.publish(diary("backed up")).await.expect("the publication is retained").version, 1);
    insert_old_version(&restored, "meanwhile", 30, 21).await;
    wait_for_history(&behind, "backed up", "meanwhile").await;
}

#[tokio::test]
async fn content_of_the_backup_comes_back_only_if_it_was_added_again() {
    for (adds, expected) in [
        (&[][..], &["meanwhile"][..]),
        (&["backed up"], &["backed up", "meanwhile"]),
        (&["backed up", "later"], &["later", "meanwhile"]),
    ] {
        let fabric = SimulatedNetwork::sparse();
        let (restored, ahead) = (node(&fabric, PUBLISHER).await, node(&fabric, 2).await);
        insert_old_version(&restored, "backed up", 1, 1).await;
        // The second catalogue sync records that the network has version 1.
        for _ in 0..2 {
            restored.catalogue.ledger.on_compared(1).await;
        }
        insert_old_version(&ahead, "meanwhile", 30, 21).await;
        let restored = restart(&fabric, restored).await;
        for content in adds {
            restored.catalogue.publish(diary(content)).await.expect("it is stored");
        }
        let restored = restart(&fabric, restored).await;
        let mut compared = restored.catalogue_sync.subscribe();
        fabric.connect(restored.peer, ahead.peer);
        timeout(TIMEOUT, compared.recv()).await.expect("they compare").expect("the node runs");
        assert_eq!(contents(&restored), expected);
    }
}

#[tokio::test]
async fn first_peer_has_held_back_publications_once_caught_up() {
    // The smaller peer id opens the session, so both orders are tested.
    for (own, other) in [(1, 2), (2, 1)] {
        let fabric = SimulatedNetwork::sparse();
        let first = node(&fabric, own).await;
        first.catalogue.publish(diary("added alone")).await.expect("it is stored");
        // A publication from before a restart is not gossiped.
        let (first, second) = (restart(&fabric, first).await, node(&fabric, other).await);
        let mut compared = second.catalogue_sync.subscribe();
        fabric.connect(first.peer, second.peer);
        timeout(TIMEOUT, compared.recv()).await.expect("they compare").expect("the node runs");
        assert_eq!(second.catalogue.by_name("diary").len(), 1);
    }
}
