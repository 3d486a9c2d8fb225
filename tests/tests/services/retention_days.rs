//! Tests which versions of an edited name remain after a day and after the trash period, on a paused clock.

use std::time::Duration;

use p2p_node::{
    cluster::names::catalogue_sync::record_log_origin,
    net::simulated::{LinkProfile, SimulatedNetwork, Topology, keypair},
    node::{ServiceConfig, Services},
    store::Store,
    vfs::{Author, Durability, FsError, Transaction, TreeRequest},
};
use p2p_protocol::catalogue::MAX_VERSIONS;
use tokio::time::{advance, sleep};

const HOUR: Duration = Duration::from_hours(1);

/// Starts a machine with the name `docs`, which has ten folders.
async fn start() -> Services {
    let (fabric, keypair) = (SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN), keypair(0));
    let config = ServiceConfig { replicas: 1, ..ServiceConfig::new("days", 0) };
    let (peer, store) = (keypair.public().to_peer_id(), Store::in_memory(64 << 20));
    record_log_origin(&store, &peer, true).await.expect("the store is writable");
    let node = Services::build(fabric.join(peer), store, keypair, config).await.expect("the services start");
    let mut transaction = node.fs.writer().begin_new("docs").await.expect("the name is unused");
    (0..10).for_each(|number| transaction.mkdir(&[number.to_string(), format!("in {number}")], true));
    transaction.commit(Durability::Copies).await.expect("it is published");
    node
}

async fn edit(node: &Services, change: impl FnOnce(&mut Transaction)) {
    let (tree, _) = node.fs.writer().resolve_tree("docs").await.expect("the name exists");
    let mut transaction = node.fs.writer().begin(tree).expect("it has no writer");
    change(&mut transaction);
    transaction.commit(Durability::Copies).await.expect("it is published");
}

async fn idle(hours: u32) {
    advance(hours * HOUR).await;
    sleep(HOUR).await;
}

async fn versions(node: &Services) -> Vec<u64> {
    node.fs
        .writer()
        .list_versions("docs")
        .await
        .expect("the name exists")
        .iter()
        .map(|version| version.version)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn an_idle_name_is_pruned_and_a_deleted_path_stays_for_the_trash_period() {
    let node = start().await;
    edit(&node, |transaction| transaction.remove(&["0".into()])).await;
    edit(&node, |transaction| transaction.remove(&["1".into()])).await;
    for number in 0..12 {
        edit(&node, |transaction| transaction.mkdir(&[format!("new {number}")], false)).await;
    }
    idle(22).await;
    assert_eq!(versions(&node).await.len(), 15);
    idle(3).await;
    // If the test runs across midnight, a daily snapshot is kept too.
    let kept = versions(&node).await;
    assert!(kept.len() <= 12 && kept[9] == 6 && kept.ends_with(&[1]), "version 1 has both folders: {kept:?}");
    node.fs.resolve("docs@1/1/in 1", false).await.expect("it can be read");
    idle(30 * 24).await;
    assert!(versions(&node).await.len() < kept.len());
}

#[tokio::test(start_paused = true)]
#[ignore = "CI runs it"]
async fn a_command_is_refused_rather_than_delete_a_version_that_is_kept() {
    let node = start().await;
    let root = node.fs.names().find_version("docs").expect("the name exists").0.root;
    for version in 2..=MAX_VERSIONS + 1 {
        let request = TreeRequest { name: Some("docs".into()), keep: Some(0), ..TreeRequest::default() };
        let mut transaction = node.fs.writer().begin_tree(request, Author::Command).await.expect("it has no writer");
        transaction.set_root(root, None, None);
        transaction.mkdir(&[format!("new {version}")], false);
        let committed = transaction.commit(Durability::Copies).await;
        assert_eq!(matches!(committed, Err(FsError::TooManyVersions(_))), version > MAX_VERSIONS, "{committed:?}");
    }
    assert_eq!(versions(&node).await.last(), Some(&1));
}

#[tokio::test(start_paused = true)]
async fn the_last_version_of_each_day_stays_whatever_made_it() {
    let node = start().await;
    let today = node.fs.names().find_version("docs").expect("the name exists").0.time_milliseconds;
    for (day, name) in [(1, "a"), (2, "b"), (2, "c"), (3, "d")] {
        let (tree, _) = node.fs.writer().resolve_tree("docs").await.expect("the name exists");
        let request = TreeRequest { name: Some("docs".into()), ..TreeRequest::default() };
        let mut transaction = node.fs.writer().begin_tree(request, Author::Command).await.expect("it has no writer");
        transaction.set_root(tree.root(), None, Some(tree));
        transaction.set_time(today - (10 - day) * 86_400_000);
        transaction.mkdir(&[name.into()], false);
        transaction.commit(Durability::Copies).await.expect("it is published");
    }
    for number in 0..11 {
        edit(&node, |transaction| transaction.mkdir(&[format!("new {number}")], false)).await;
    }
    idle(26).await;
    let kept = versions(&node).await;
    assert!([2, 4, 5].iter().all(|version| kept.contains(version)) && !kept.contains(&3), "{kept:?}");
}
