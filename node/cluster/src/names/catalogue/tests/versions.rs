//! Tests of versions, removals, change streams, persistence and confirmation.

use p2p_protocol::catalogue::{EntryKey, PublisherClass};

use super::{ledger::PublishDecision, *};

fn named(content: &str, keep: u64) -> PublicationDraft {
    PublicationDraft { name: Some("site".to_owned()), keep, ..draft(content) }
}

fn site(node: &CatalogueFixture) -> EntryKey {
    EntryKey::named(&node.peer, "site")
}

/// Returns the versions of the name published by `of` that are retained on `at`.
fn versions(at: &CatalogueFixture, of: &CatalogueFixture) -> Vec<u64> {
    at.catalogue.history(&of.peer, &site(of)).iter().map(|version| version.version).collect()
}

#[tokio::test]
async fn keep_limits_the_retained_versions() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    for (content, keep, expected) in [
        ("one", 2, vec![1]),
        ("two", 2, vec![2, 1]),
        ("three", 2, vec![3, 2]),
        ("four", 0, vec![4, 3, 2]),
        ("five", 10, vec![5, 4, 3, 2]),
        // Unchanged content that drops no version creates none.
        ("five", 10, vec![5, 4, 3, 2]),
        // Unchanged content with a lower `keep` needs a new version to raise the floor.
        ("five", 1, vec![6]),
        ("five", 1, vec![6]),
    ] {
        a.catalogue.publish(named(content, keep)).await.expect("it is stored");
        assert_eq!(versions(&a, &a), expected, "{content}");
        eventually("the peer has the same versions", || versions(&b, &a) == expected).await;
        a.catalogue.ledger.flushed().await.expect("it is on disk");
        assert_eq!(records(&a.store).len(), expected.len(), "dropped versions are deleted from disk");
    }
    // An unnamed entry keeps no earlier versions.
    a.catalogue.publish(draft("x")).await.expect("it is stored");
    let second = a.catalogue.publish(PublicationDraft { replicas: 4, ..draft("x") }).await.expect("it is stored");
    assert_eq!((second.version, a.catalogue.history(&a.peer, &second.key()).len()), (2, 1));
}

#[tokio::test]
async fn removal_and_restore_reach_every_node() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b, c) = (node(&fabric, 1).await, node(&fabric, 2).await, node(&fabric, 3).await);
    fabric.connect(a.peer, b.peer);
    a.catalogue.publish(named("one", 10)).await.expect("it is stored");
    let two = a.catalogue.publish(named("two", 10)).await.expect("it is stored");
    wait_until_equal(&a, &b, 2).await;
    let mut changes = b.catalogue.changes(None).await.expect("subscribing succeeds");
    let dropped = a.catalogue.history(&a.peer, &site(&a)).pop().expect("the first version");
    let removed = a.catalogue.remove(site(&a)).await.expect("it is stored");
    assert_eq!((removed.version, removed.floor, removed.removed, removed.root), (3, 3, true, two.root));
    let change = next(&mut changes).await;
    assert_eq!((change.event, &change.publication), (ChangeKind::Removed, &removed));
    assert_eq!((entries(&b), b.catalogue.by_root(&two.root)), (vec![], vec![]));
    assert_eq!((versions(&b, &a), versions(&a, &a)), (vec![3], vec![3]));
    assert!(matches!(a.catalogue.remove(site(&a)).await, Err(PublishError::NotFound)));
    assert!(matches!(a.catalogue.restore(dropped).await, Err(PublishError::NotFound)));
    // A node that was offline receives the removal, but never the removed versions.
    fabric.connect(b.peer, c.peer);
    eventually("it caught up", || versions(&c, &a) == [3]).await;
    assert_eq!(entries(&c), vec![]);

    let restored =
        a.catalogue.restore(a.catalogue.current(&a.peer, &site(&a)).expect("the removal")).await.expect("it is stored");
    assert_eq!((restored.version, restored.root, restored.removed), (4, two.root, false));
    let change = next(&mut changes).await;
    assert_eq!((change.event, change.publication), (ChangeKind::Added, restored.clone()));
    for node in [&a, &b, &c] {
        eventually("it is back", || node.catalogue.by_name("site") == std::slice::from_ref(&restored)).await;
    }
}

#[tokio::test]
async fn earlier_version_is_restored_as_the_newest() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    let one = a.catalogue.publish(named("one", 10)).await.expect("it is stored");
    a.catalogue.publish(named("two", 10)).await.expect("it is stored");
    let again = a
        .catalogue
        .restore(a.catalogue.version(&a.peer, &site(&a), 1).expect("it is kept"))
        .await
        .expect("it is stored");
    assert_eq!((again.version, again.root, versions(&a, &a)), (3, one.root, vec![3, 2, 1]));
    // Restoring the current version changes nothing.
    assert_eq!(
        a.catalogue
            .restore(a.catalogue.version(&a.peer, &site(&a), 3).expect("it is kept"))
            .await
            .expect("the publication is retained")
            .version,
        3
    );
}

#[tokio::test]
async fn changes_replay_from_a_position_across_a_restart() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    for content in ["one", "two"] {
        a.catalogue.publish(named(content, 1)).await.expect("it is stored");
    }
    a.catalogue.publish(draft("x")).await.expect("it is stored");
    fill(&a, 3, ["y".to_owned()]).await;
    a.catalogue.publish(PublicationDraft { name: Some("gone".to_owned()), ..draft("z") }).await.expect("it is stored");
    a.catalogue.remove(EntryKey::named(&a.peer, "gone")).await.expect("it is stored");
    let received = async |node: &CatalogueFixture, since: u64, count: usize| {
        let mut changes = node.catalogue.changes(Some(since)).await.expect("the position exists");
        let mut received = Vec::new();
        for _ in 0..count {
            let change = next(&mut changes).await;
            received.push((change.position, change.event, change.publication.label));
        }
        received
    };
    let label = |label: &str| label.to_owned();
    let all = [
        (2, ChangeKind::Updated, label("two")),
        (3, ChangeKind::Added, label("x")),
        (4, ChangeKind::Added, label("y")),
        (6, ChangeKind::Removed, label("z")),
    ];
    assert_eq!(received(&a, 0, 4).await, all);
    assert_eq!(received(&a, 3, 2).await, all[2..]);
    assert!(matches!(a.catalogue.changes(Some(7)).await, Err(ReplayError::Ahead { asked: 7, last: 6 })));
    assert!(a.workers.stop(TIMEOUT).await);

    let a = start(&fabric, a.keypair, a.store).await;
    assert_eq!(received(&a, 0, 4).await, all);
    // A new change gets the next position and follows the replayed changes.
    let mut changes = a.catalogue.changes(Some(4)).await.expect("the position exists");
    a.catalogue.publish(draft("new")).await.expect("it is stored");
    assert_eq!(next(&mut changes).await.position, 6);
    let change = next(&mut changes).await;
    assert_eq!((change.position, change.publication.label.as_str()), (7, "new"));
}

#[tokio::test]
async fn changes_pending_during_replay_are_delivered_once() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    // These entries are not on disk yet, because the writer task has not run.
    fill(&a, 3, (0..3).map(|number| number.to_string())).await;
    assert_eq!(records(&a.store), []);
    let mut changes = a.catalogue.changes(Some(0)).await.expect("the position exists");
    a.catalogue.publish(draft("new")).await.expect("it is stored");
    for position in 1..=4 {
        assert_eq!(next(&mut changes).await.position, position);
    }
}

#[tokio::test]
async fn slow_subscriber_misses_no_retained_change() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    fill(&a, 3, ["before".to_owned()]).await;
    let mut changes = a.catalogue.changes(None).await.expect("subscribing succeeds");
    // These changes overflow the subscriber's channel.
    fill(&a, 3, (0..1500).map(|number| number.to_string())).await;
    a.catalogue.publish(draft("last")).await.expect("it is stored");
    for position in 2..=1502 {
        assert_eq!(next(&mut changes).await.position, position);
    }
    a.catalogue.publish(draft("live")).await.expect("it is stored");
    assert_eq!(next(&mut changes).await.position, 1503);
}

#[tokio::test]
async fn positions_are_never_reused() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    // Version 3 gets a position although it is not current. The floor of version 6 then drops it.
    let receive = async |version: u64, floor: u64| {
        let publication = Publication { floor, ..publication(3, "x", version) };
        a.catalogue.ledger.receive(signed(3, NETWORK, publication)).await
    };
    receive(5, 2).await;
    receive(3, 1).await;
    receive(6, 6).await;
    a.catalogue.ledger.flushed().await.expect("it is on disk");
    assert!(a.workers.stop(TIMEOUT).await);
    // Deleting the last record simulates its eviction.
    let last = records::key(&publication(3, "x", 6).version_key());
    a.store.remove_record(last).await.expect("it is removed");
    let a = start(&fabric, a.keypair, a.store).await;
    let mut changes = a.catalogue.changes(None).await.expect("subscribing succeeds");
    a.catalogue.publish(draft("new")).await.expect("it is stored");
    assert_eq!(next(&mut changes).await.position, 4);
}

#[tokio::test]
async fn obsolete_records_left_by_a_crash_are_removed_at_startup() {
    let fabric = SimulatedNetwork::sparse();
    let store = Store::in_memory(1 << 20);
    for (version, floor) in [(1, 1), (2, 1), (3, 3)] {
        let signed = signed(3, NETWORK, Publication { floor, ..publication(3, "x", version) });
        let signed_bytes = Bytes::copy_from_slice(signed.bytes());
        let network = records::network_tag(NETWORK);
        let value = records::PublicationRecord {
            position: version,
            event: Some(ChangeKind::Added),
            written_by: DirectoryCopy::This,
            network,
            signed_bytes,
        };
        store
            .put_record(records::key(&signed.publication().version_key()), value.encode())
            .await
            .expect("it is stored");
    }
    let a = start(&fabric, keypair(1), store).await;
    assert_eq!((entries(&a).len(), records(&a.store).len()), (1, 1));
}

#[tokio::test]
async fn peer_confirms_only_after_writing_to_disk() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b, c) = (node(&fabric, 1).await, node(&fabric, 2).await, node(&fabric, 3).await);
    for node in [&a, &b, &c] {
        fabric.mute(node.peer);
    }
    fabric.connect(a.peer, b.peer);
    fabric.connect(a.peer, c.peer);
    let published = a.catalogue.publish(draft("x")).await.expect("it is stored");
    let away = keypair(9).public().to_peer_id();
    let confirmed = a.catalogue_sync.confirm(&published, vec![b.peer, away, a.peer, c.peer], 3).await;
    assert_eq!((confirmed.copies, confirmed.failures.len(), confirmed.failures[0].0), (3, 1, away));
    for node in [&b, &c] {
        assert_eq!(records(&node.store).len(), 1, "the write precedes the confirmation");
        assert_eq!(entries(node), std::slice::from_ref(&published));
    }
    // Peers that already have the publication confirm it too, and no more peers than needed are asked.
    let again = a.catalogue_sync.confirm(&published, vec![b.peer, c.peer, away], 2).await;
    assert_eq!((again.copies, again.failures), (2, vec![]));
    let short = a.catalogue_sync.confirm(&published, vec![away, b.peer], 2).await;
    assert_eq!((short.copies, short.failures.len()), (1, 1));
    // A peer whose disk fails retains the publication in memory but does not confirm it.
    b.store.close().await.expect("it closes");
    let second = a.catalogue.publish(draft("y")).await.expect("it is stored");
    let confirmed = a.catalogue_sync.confirm(&second, vec![b.peer], 1).await;
    assert_eq!((confirmed.copies, confirmed.failures.len(), b.catalogue.ledger.map().len()), (0, 1, 2));
}

/// Concurrent adds queue, so that they stay within the peer's session limit.
#[tokio::test(start_paused = true)]
async fn many_concurrent_and_consecutive_adds_are_all_confirmed() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    // The total exceeds the peer's burst budget.
    for round in 0..20 {
        let confirmed = (0..40).map(async |number| {
            let published = a.catalogue.publish(draft(&format!("{round}/{number}"))).await.expect("it is stored");
            a.catalogue_sync.confirm(&published, vec![b.peer], 1).await
        });
        for confirmed in futures::future::join_all(confirmed).await {
            assert_eq!((confirmed.copies, confirmed.failures), (1, vec![]), "in round {round}");
        }
    }
}

#[tokio::test]
async fn failed_write_requeues_in_order_and_fails_own_publications() {
    let fabric = SimulatedNetwork::sparse();
    let a = node(&fabric, 1).await;
    // Stopping the workers stops the writer.
    assert!(a.workers.stop(TIMEOUT).await);
    let ledger = a.catalogue.ledger.clone();
    fill(&a, 3, ["x".to_owned()]).await;
    let own = draft("own").into_publication(a.peer);
    let own = Publication { version: 1, floor: 1, ..own };
    let publishing = ledger.clone();
    let publishing =
        tokio::spawn(async move { publishing.publish((own.key(), 1), |_| Ok(PublishDecision::Publish(own))).await });
    eventually("it waits to be written", || ledger.position() == 2).await;
    fill(&a, 3, ["y".to_owned()]).await;
    let (done, progress) = watch::channel(writer::CatalogueWriteProgress::default());
    let items = ledger.state().queue.take_batch();
    assert_eq!(items.len(), 3);
    writer::on_write_failed(&ledger, items, StoreError::Closed, &done);
    let refused = publishing.await.expect("it ends");
    assert!(matches!(refused, Err(PublishError::Store(StoreError::Closed))), "{refused:?}");
    assert!(progress.has_changed().expect("it is there"));
    let again: Vec<u64> = ledger.state().queue.take_batch().iter().map(|(_, item)| item.position).collect();
    assert_eq!((again, entries(&a).len()), (vec![1, 3], 2), "an unwritten own publication is not merged");
}

#[tokio::test]
async fn exceeding_the_quota_fails_and_evicts_nothing() {
    const QUOTA: usize = 40;
    let fits = |node: &CatalogueFixture, name: Option<&str>, keep| match node.catalogue.check_quota(name, keep) {
        Ok(()) => true,
        Err(PublishError::QuotaExceeded(QUOTA)) => false,
        Err(error) => panic!("{error}"),
    };
    let fabric = SimulatedNetwork::sparse();
    let a = start_with(&fabric, keypair(1), Store::in_memory(1 << 20), CatalogueLimits::with_total(2 * QUOTA)).await;
    // The node's own entries arrive from the network and fill all but one slot of its quota.
    for number in 0..QUOTA - 1 {
        let publication = publication(1, &number.to_string(), 1);
        assert!(a.catalogue.ledger.receive(signed(1, NETWORK, publication)).await.is_accepted());
    }
    assert!(fits(&a, None, 10) && fits(&a, Some("site"), 10));
    a.catalogue.publish(named("one", 10)).await.expect("the last one");
    assert!(!fits(&a, None, 10) && !fits(&a, Some("site"), 10));
    let count = live(&a).len();
    assert!(matches!(a.catalogue.publish(draft("x")).await, Err(PublishError::QuotaExceeded(QUOTA))));
    assert!(matches!(a.catalogue.publish(named("two", 10)).await, Err(PublishError::QuotaExceeded(QUOTA))));
    assert_eq!((count, live(&a).len()), (QUOTA, QUOTA));
    // Replacements and removals need no extra slot, so they still succeed.
    assert!(fits(&a, Some("site"), 1));
    a.catalogue.publish(named("two", 1)).await.expect("it takes the place of the first");
    a.catalogue.remove(site(&a)).await.expect("a removal needs no extra slot");
    assert_eq!(live(&a).len(), QUOTA - 1);
}

#[tokio::test]
async fn known_storing_peers_get_the_known_class() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    let class = |peer: &PeerId| a.catalogue.ledger.map().class(peer);
    assert_eq!((class(&a.peer), class(&b.peer)), (PublisherClass::Own, PublisherClass::Stranger));
    a.catalogue.add_known_publishers([b.peer, a.peer]);
    assert_eq!((class(&a.peer), class(&b.peer)), (PublisherClass::Own, PublisherClass::Known));
}

#[tokio::test]
async fn live_changes_track_the_live_set() {
    let fabric = SimulatedNetwork::sparse();
    let (a, b) = (node(&fabric, 1).await, node(&fabric, 2).await);
    fabric.connect(a.peer, b.peer);
    let mut received = [a.catalogue.subscribe_live(), b.catalogue.subscribe_live()];
    let mut live: [Vec<Publication>; 2] = Default::default();
    for content in ["one", "two", "three"] {
        a.catalogue.publish(named(content, 2)).await.expect("it is stored");
    }
    a.catalogue.publish(draft("plain")).await.expect("it is stored");
    a.catalogue.remove(site(&a)).await.expect("it is stored");
    a.catalogue.restore(a.catalogue.current(&a.peer, &site(&a)).expect("the removal")).await.expect("it is stored");
    // The eight changes are: three versions added, the first dropped, an unnamed entry, two removed, one restored.
    for (node, (received, live)) in [&a, &b].into_iter().zip(received.iter_mut().zip(&mut live)) {
        for _ in 0..8 {
            match timeout(TIMEOUT, received.recv()).await.expect("a change arrives").expect("the receiver does not lag")
            {
                LiveChange::Added(publication) => live.push(publication),
                LiveChange::Dropped(publication) => {
                    let at = live.iter().position(|other| *other == publication);
                    live.remove(at.expect("only live publications are dropped"));
                }
            }
        }
        let mut retained = super::live(node);
        retained.sort_by_key(|publication| (publication.name.clone(), publication.version));
        live.sort_by_key(|publication| (publication.name.clone(), publication.version));
        assert_eq!((&retained, retained.len()), (&*live, 2));
        assert!(received.try_recv().is_err(), "there are no further changes");
    }
}
