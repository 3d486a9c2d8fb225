//! Tests of introductions and fresh reads between two nodes.

use futures::future::join_all;
use p2p_node_util::worker::TaskGroup;
use p2p_protocol::fresh::FOUNDING_DELAY;

use super::*;
use crate::{fixture::peer, names::catalogue_sync::record_log_origin};

/// Starts the only member of a new network, which has published the name `site`.
async fn founder(fabric: &SimulatedNetwork) -> CatalogueFixture {
    let store = Store::in_memory(1 << 20);
    record_log_origin(&store, &peer(1), true).await.expect("write");
    let founder = start(fabric, keypair(1), store).await;
    founder.catalogue.publish(PublicationDraft { name: Some("site".to_owned()), ..draft("x") }).await.expect("publish");
    tokio::time::sleep(FOUNDING_DELAY).await;
    eventually("the founder counts towards a quorum", || founder.catalogue_sync.is_complete()).await;
    founder
}

/// If an introduction counted before its publications were on disk, a crash could leave a member that answers quorum
/// reads without publications that it should have.
#[tokio::test(start_paused = true)]
async fn introduction_counts_only_once_its_publications_are_on_disk() {
    for writes in [true, false] {
        let fabric = SimulatedNetwork::sparse();
        let founder = founder(&fabric).await;
        let (network, store, workers) = (fabric.join(peer(2)), Store::in_memory(1 << 20), Workers::default());
        record_log_origin(&store, &peer(2), false).await.expect("write");
        let limits = CatalogueLimits::default();
        let started = Catalogue::start(network.clone(), store.clone(), keypair(2), (NETWORK, None), limits, &workers);
        let catalogue = started.await.expect("start");
        if !writes {
            // Only the catalogue's writer stops. The store still accepts member records.
            assert!(workers.stop(TIMEOUT).await);
        }
        let (references, tasks) = (ReferenceTable::open(store.clone()).expect("open"), TaskGroup::detached());
        let started = catalogue_sync::start(
            network,
            &catalogue,
            Box::new(move |peer| references.is_established(peer)),
            BlockingPool::new(tasks.clone()),
            1,
            &tasks,
        );
        let catalogue_sync = started.await.expect("start");
        fabric.connect(founder.peer, peer(2));
        tokio::time::sleep(TIMEOUT).await;
        assert_eq!((catalogue.by_name("site").len(), records(&store).len()), (1, usize::from(writes)));
        assert_eq!(catalogue_sync.is_complete(), writes);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_fresh_reads_stay_within_the_peers_session_limit() {
    let fabric = SimulatedNetwork::sparse();
    let founder = founder(&fabric).await;
    // A node without storage capacity is not a quorum member, so each read needs the founder's response.
    let reader = start(&fabric, keypair(2), Store::in_memory(0)).await;
    fabric.connect(founder.peer, reader.peer);
    wait_until_equal(&founder, &reader, 1).await;
    for outcome in join_all((0..40).map(|_| reader.catalogue_sync.fresh_read(None, "site"))).await {
        assert_eq!(outcome, Ok(()));
    }
}
