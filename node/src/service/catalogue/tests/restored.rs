//! A publisher whose data directory was restored from a backup, among peers that know different parts of its history.

use super::*;

const PUBLISHER: u8 = 1;

fn diary(content: &str) -> Draft {
    Draft { name: Some("diary".to_owned()), ..draft(content) }
}

/// Gives `node` a version that the publisher made long ago.
async fn knows(node: &Node, content: &str, version: u64, floor: u64) {
    let made = diary(content).into_publication(keypair(PUBLISHER).public().to_peer_id());
    let made = Publication { version, floor, time_milliseconds: version, ..made };
    assert!(node.catalogue.ledger.take(signed(PUBLISHER, NETWORK, made)).await.is_taken());
}

/// The contents of the diary, newest first.
fn contents(node: &Node) -> Vec<String> {
    let publisher = keypair(PUBLISHER).public().to_peer_id();
    let history = node.catalogue.history(&publisher, &EntryKey::named(&publisher, "diary"));
    history.into_iter().map(|version| version.label).collect()
}

async fn has(node: &Node, current: &str, earlier: &str) {
    eventually(&format!("{current} is current and {earlier} is kept"), || {
        let contents = contents(node);
        contents.first().is_some_and(|first| first == current) && contents.iter().any(|kept| kept == earlier)
    })
    .await;
}

async fn restart(hub: &Fabric, node: Node) -> Node {
    node.catalogue.ledger.flushed().await.expect("it is on disk");
    node.workers.stop(LONG).await;
    hub.kill(node.peer);
    start(hub, node.keypair, node.store).await
}

/// The restored publisher and a peer, which both know version 1 alone, after `added` became version 2 on both.
async fn add_beside_a_peer_that_is_behind(hub: &Fabric, added: &str) -> (Node, Node) {
    let (restored, behind) = (node(hub, PUBLISHER).await, node(hub, 2).await);
    knows(&behind, "backed up", 1, 1).await;
    hub.connect(restored.peer, behind.peer);
    assert!(restored.catalogue.ledger.has_compared(LONG).await);
    let published = restored.catalogue.publish(diary(added)).await.expect("it is kept");
    assert_eq!(published.version, 2);
    assert_eq!(restored.sync.confirm(&published, vec![behind.peer], 1).await.copies, 1);
    (restart(hub, restored).await, behind)
}

#[tokio::test]
async fn two_versions_with_one_number_both_stay_though_they_meet_without_their_publisher() {
    // The greater root wins the number: each side does once.
    for (before, after) in [("one", "two"), ("two", "one")] {
        let hub = Fabric::sparse();
        let (restored, behind) = add_beside_a_peer_that_is_behind(&hub, after).await;
        let ahead = node(&hub, 3).await;
        knows(&ahead, before, 2, 1).await;
        hub.connect(behind.peer, ahead.peer);
        become_equal(&behind, &ahead, 2).await;
        let ahead = restart(&hub, ahead).await;
        for peer in [&behind, &ahead] {
            hub.connect(restored.peer, peer.peer);
        }
        for node in [&restored, &behind, &ahead] {
            has(node, after, before).await;
            let saved = || node.store.records(records::CONFLICT, None, 1).expect("they are read");
            eventually("nothing is left to return", || saved().is_empty()).await;
        }
    }
}

#[tokio::test]
async fn an_add_after_the_restore_stays_current_when_higher_numbers_turn_up() {
    // With a floor that removes version 2, and with one that does not.
    for floor in [21, 1] {
        let hub = Fabric::sparse();
        let (restored, behind) = add_beside_a_peer_that_is_behind(&hub, "after").await;
        knows(&behind, "before", 30, floor).await;
        hub.connect(restored.peer, behind.peer);
        has(&restored, "after", "before").await;
        has(&behind, "after", "before").await;
    }
}

#[tokio::test]
async fn unchanged_content_that_is_added_beside_a_peer_that_is_behind_stays() {
    let hub = Fabric::sparse();
    let (restored, behind) = (node(&hub, PUBLISHER).await, node(&hub, 2).await);
    knows(&behind, "backed up", 1, 1).await;
    hub.connect(restored.peer, behind.peer);
    assert!(restored.catalogue.ledger.has_compared(LONG).await);
    assert_eq!(restored.catalogue.publish(diary("backed up")).await.expect("it stands").version, 1);
    knows(&restored, "meanwhile", 30, 21).await;
    has(&behind, "backed up", "meanwhile").await;
}

#[tokio::test]
async fn content_of_the_backup_comes_back_only_if_it_was_added_again() {
    for (adds, expected) in [
        (&[][..], &["meanwhile"][..]),
        (&["backed up"], &["backed up", "meanwhile"]),
        (&["backed up", "later"], &["later", "meanwhile"]),
    ] {
        let hub = Fabric::sparse();
        let (restored, ahead) = (node(&hub, PUBLISHER).await, node(&hub, 2).await);
        knows(&restored, "backed up", 1, 1).await;
        // The second comparison notes that the network has version 1.
        for _ in 0..2 {
            restored.catalogue.ledger.compared(1).await;
        }
        knows(&ahead, "meanwhile", 30, 21).await;
        let restored = restart(&hub, restored).await;
        for content in adds {
            restored.catalogue.publish(diary(content)).await.expect("it is kept");
        }
        let restored = restart(&hub, restored).await;
        let mut compared = restored.sync.compared();
        hub.connect(restored.peer, ahead.peer);
        timeout(LONG, compared.recv()).await.expect("they compare").expect("the node runs");
        assert_eq!(contents(&restored), expected);
    }
}

#[tokio::test]
async fn the_first_peer_has_what_was_held_back_when_it_counts_as_caught_up() {
    // The smaller peer id opens the session: each side does once.
    for (own, other) in [(1, 2), (2, 1)] {
        let hub = Fabric::sparse();
        let first = node(&hub, own).await;
        first.catalogue.publish(diary("added alone")).await.expect("it is kept");
        // After a restart it is not gossiped.
        let (first, second) = (restart(&hub, first).await, node(&hub, other).await);
        let mut compared = second.sync.compared();
        hub.connect(first.peer, second.peer);
        timeout(LONG, compared.recv()).await.expect("they compare").expect("the node runs");
        assert_eq!(second.catalogue.by_name("diary").len(), 1);
    }
}
