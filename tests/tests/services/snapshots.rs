//! Simulates a year of a synced folder's versions and snapshots on a paused clock.

use std::time::Duration;

use p2p_node::{
    cluster::{copies::references::ReferenceTable, names::catalogue_sync::record_log_origin},
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, keypair},
    node::{ServiceConfig, Services},
    store::Store,
    vfs::{Author, Durability, EditableTree, TreeParent, TreeRequest},
};
use p2p_protocol::{catalogue::VersionParent, replication::KeyRange};
use tokio::time::{advance, sleep};

const DAY: Duration = Duration::from_hours(24);
/// Noon of 2030-01-01 in UTC, in Unix milliseconds.
const NEW_YEAR: u64 = 1_893_499_200_000;

/// Publishes the version of a day, which replaces one folder.
async fn publish(node: &Services, day: u64) {
    let (tree, _) = node.fs.writer().resolve_tree("docs").await.expect("the name exists");
    let parent = TreeParent::Given(VersionParent::Unknown);
    let request = TreeRequest { name: Some("docs".into()), parent, ..TreeRequest::default() };
    let mut transaction =
        node.fs.writer().begin_tree(request, Author::Sync(day + 1)).await.expect("it has no other writer");
    transaction.set_root(tree.root(), None, Some(tree));
    transaction.set_time(NEW_YEAR + day * DAY.as_millis() as u64);
    transaction.remove(&["today".into()]);
    transaction.mkdir(&["today".into(), day.to_string()], true);
    transaction.commit(Durability::Copies).await.expect("it is published");
}

/// Returns the numbers of versions, of snapshots, and of referenced rows in the reference table.
fn counts(node: &Services) -> [usize; 3] {
    let shared = node.catalogue.named("docs");
    let line = shared.active().next().expect("a timeline");
    let page = ReferenceTable::open(node.store.clone())
        .and_then(|table| table.rows(&KeyRange::ALL))
        .expect("the table is readable");
    assert!(page.rest.is_none());
    [
        line.versions().len(),
        node.catalogue.snapshots(line).len(),
        page.rows.iter().filter(|of| of.row.is_referenced()).count(),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_year_of_snapshots_adds_no_entry_and_only_the_rows_of_each_month() {
    let (fabric, keypair) = (SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN), keypair(0));
    let config = ServiceConfig { replicas: 1, ..ServiceConfig::new("snapshots", 0) };
    let (peer, store) = (keypair.public().to_peer_id(), Store::in_memory(64 << 20));
    record_log_origin(&store, &peer, true).await.expect("the store is writable");
    let node = Services::build(fabric.join(peer), store, keypair, config).await.expect("the services start");
    let folders = (0..100).map(|number| number.to_string()).chain(["today".into()]);
    let mut transaction = node.fs.writer().begin_new("docs").await.expect("the name is unused");
    folders.for_each(|name| transaction.mkdir(&[name.clone(), format!("in {name}")], true));
    transaction.commit(Durability::Copies).await.expect("it is published");

    let mut seen = Vec::new();
    for day in 0..365 {
        publish(&node, day).await;
        sleep(Duration::from_secs(5)).await;
        if day == 105 || day == 364 {
            sleep(Duration::from_mins(10)).await;
            let [versions, snapshots, rows] = counts(&node);
            seen.push([node.catalogue.count_and_fingerprint().0, versions, snapshots, rows]);
        }
        advance(DAY).await;
    }
    println!("publications, versions, snapshots and rows, in April and in December: {seen:?}");
    let [publications, versions, snapshots, rows] = [0, 1, 2, 3].map(|at| seen[1][at] - seen[0][at]);
    assert_eq!((publications, versions), (8, 0), "each month adds one publication, and no day stays");
    assert!(snapshots <= 8 && rows <= 8 * 8, "a month costs the folders that changed and the nodes of their manifest");

    // Snapshots follow a rename, and obey the name's number of copies.
    let (tree, _) = node.fs.writer().resolve_tree("docs").await.expect("the name exists");
    node.fs.writer().release_synced("docs").await.expect("the claim ends");
    let tree = EditableTree { head: node.fs.names().current_of(&tree.head).expect("a head"), ..tree };
    let [renamed, _] = node.fs.history().rename(&tree, "papers").await.expect("it is renamed");
    node.fs.writer().set_copy_count(&renamed.publication, 2).await.expect("it is set");
    for (date, day) in [("2030-02-28", "58"), ("2030-12-05", "338")] {
        let (head, _) = node.inspect.find_version(&format!("papers@{date}")).expect("there is a snapshot");
        assert_eq!(head.replicas, 2);
        let tree = EditableTree { name: "papers".into(), head, key: None };
        node.fs.trees().locate_entry(&tree, &["today".into(), day.into()]).await.expect("it has that day's folder");
    }
}
