//! A year of a synced name, on a paused clock.

use std::time::Duration;

use p2p_node::{
    cluster::{copies::references::ReferenceTable, names::catch_up::record_log_origin},
    fs::tree::{EditableTree, TreeEdit, WholeFolder},
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, keypair},
    node::{ServiceConfig, Services},
    store::Store,
};
use p2p_protocol::{
    catalogue::{SoleWriter, VersionParent, WriterKind},
    replication::KeyRange,
};
use tokio::time::{advance, sleep};

const DAY: Duration = Duration::from_secs(86_400);
/// Noon of 2030-01-01 in UTC, in Unix milliseconds.
const NEW_YEAR: u64 = 1_893_499_200_000;

fn directory(path: [String; 2]) -> TreeEdit {
    TreeEdit::MakeDirectory { path: path.into(), parents: true }
}

/// Publishes the version of a day, which replaces one folder.
async fn publish(node: &Services, day: u64) {
    let (tree, _) = node.tree.resolve("docs").await.expect("the name exists");
    let edits = vec![
        TreeEdit::Remove { path: vec!["today".into()], expected: None },
        directory(["today".into(), day.to_string()]),
    ];
    let folder = WholeFolder {
        name: "docs".into(),
        root: tree.head.root,
        key: None,
        edits,
        previous: Some(tree),
        parent: VersionParent::default(),
        replicas: 1,
        writer: SoleWriter { kind: WriterKind::Sync, sequence: day + 1 },
        time_milliseconds: NEW_YEAR + day * DAY.as_millis() as u64,
    };
    node.tree.publish_folder(folder).await.expect("it is published");
}

/// Returns the numbers of versions, of snapshots, and of rows that something references.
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
    let edits = folders.map(|name| directory([name.clone(), format!("in {name}")])).collect();
    node.tree.create("docs", edits, 1, None).await.expect("it is published");

    let mut seen = Vec::new();
    for day in 0..365 {
        publish(&node, day).await;
        sleep(Duration::from_secs(5)).await;
        if day == 105 || day == 364 {
            sleep(Duration::from_secs(600)).await;
            let [versions, snapshots, rows] = counts(&node);
            seen.push([node.catalogue.count_and_fingerprint().0, versions, snapshots, rows]);
        }
        advance(DAY).await;
    }
    println!("publications, versions, snapshots and rows, in April and in December: {seen:?}");
    let [publications, versions, snapshots, rows] = [0, 1, 2, 3].map(|at| seen[1][at] - seen[0][at]);
    assert_eq!((publications, versions), (8, 0), "each month adds one publication, and no day stays");
    assert!(snapshots <= 8 && rows <= 8 * 8, "a month costs the folders that changed and the nodes of their manifest");
    for (date, day) in [("2030-02-28", "58"), ("2030-12-05", "338")] {
        let (head, _) = node.inspect.find_version(&format!("docs@{date}")).expect("there is a snapshot");
        let tree = EditableTree { name: "docs".into(), head, key: None };
        node.tree.entry(&tree, &["today".into(), day.into()]).await.expect("it has that day's folder");
    }
}
