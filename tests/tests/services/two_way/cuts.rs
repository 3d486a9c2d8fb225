//! Tests that versions share chunks whichever frontend wrote them, and that files with equal content count as equal
//! even if their chunk boundaries differ.

use p2p_node::api::commands::{pin::PinRequest, space::DiskUsageRequest};
use p2p_node_mount::OpenMode;
use p2p_tests::process::tree::seeded_text;

use super::*;
use crate::{client::Login, mounted::Mounted};

const LENGTH: usize = 1_500_000;
/// An upper bound on the bytes that a small change adds: one chunk and its parent nodes.
const SMALL_CHANGE: u64 = 300_000;

fn dump(seed: u64) -> String {
    String::from_utf8(seeded_text(seed, LENGTH)).expect("it is ASCII")
}

impl Household {
    /// Returns the uncompressed bytes by which `work` makes the NAS's store grow.
    async fn growth<T>(&self, work: impl Future<Output = T>) -> u64 {
        let before = self.on(NAS).status().await.bytes;
        Box::pin(work).await;
        self.on(NAS).status().await.bytes.saturating_sub(before)
    }

    async fn upload(&self, id: &str, content: &str) -> String {
        let put = format!("PUT /api/v1/uploads/{id}?into=docs&path=dump&size={}&offset=0", content.len());
        self.on(NAS).http(Login::Dashboard, &put, content.to_owned()).await.expect("it arrives");
        let batch = json!({ "into": "docs", "ids": [id], "taken": "ask" }).to_string();
        self.on(NAS).http(Login::Dashboard, "POST /api/v1/uploads", batch).await.expect("it is compared")
    }
}

#[tokio::test(start_paused = true)]
async fn line_at_the_top_costs_one_chunk_through_every_front() {
    let mut home = Household::two_way("put a 1").await;
    home.write(DESK, "docs/dump", &dump(1));
    home.sync(DESK).await;
    let edited = |line: &str| format!("{line}\n{}", dump(1));
    let mounted = Mounted::on(&home.on(NAS)).await;
    let nas = home.on(NAS);
    let costs = [
        home.growth(home.change(DESK, "sed -i '1i folder' dump")).await,
        home.growth(nas.http(Login::Drive, "PUT /dav/docs/dump", edited("drive"))).await,
        home.growth(home.upload("upload-1", &edited("upload"))).await,
        home.growth(mounted.write("docs/dump", &edited("mount"))).await,
    ];
    assert!(costs.iter().all(|cost| (30_000..SMALL_CHANGE).contains(cost)), "{costs:?}");
    home.meet().await;
    assert!(files_in(&home.docs(PI))["dump"] == edited("mount"));
}

#[tokio::test(start_paused = true)]
async fn appending_in_the_mount_stores_only_the_end_again() {
    let home = Household::found(1).await;
    let mut log = dump(1)[..900 << 10].to_owned();
    home.save(NAS, "docs", &log).await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    let file = mounted.open("docs/text", OpenMode::Write).await.unwrap();
    let append = async {
        for _ in 0..60 {
            mounted.tree.write(file, log.len() as u64, "one more line\n".into()).await.unwrap();
            mounted.tree.save(file).await.unwrap();
            log += "one more line\n";
        }
    };
    let cost = home.growth(append).await;
    assert!(cost < 8 << 20, "{cost}");
    assert!(home.on(NAS).cat("docs/text").await.unwrap() == log);
}

#[tokio::test(start_paused = true)]
async fn equal_files_in_other_cuts_are_neither_sent_nor_in_conflict() {
    for chunker in [json!({ "size": 1 << 20 }), json!({ "size": 100_000 })] {
        let mut home = Household::found(3).await;
        for machine in [NAS, DESK, PI] {
            home.write(machine, "docs/dump", &dump(1));
            home.write(machine, "docs/driven", &dump(2));
        }
        home.add(NAS, "docs", json!({ "name": "docs", "chunker": chunker })).await;
        assert!(home.growth(home.sync(DESK)).await < 10_000);
        home.on(NAS).http(Login::Drive, "PUT /dav/docs/driven", dump(2)).await.expect("it is saved");
        sleep(MERGE_TIME).await;
        assert!(home.growth(home.sync(PI)).await < 10_000);
        assert!(home.upload("upload-1", &dump(1)).await.contains("unchanged"));
        assert!(home.upload("upload-2", &dump(3)).await.contains("taken"));
        home.meet().await;
        assert_eq!(home.sh(PI, "echo *"), "driven dump");
    }
}

#[tokio::test(start_paused = true)]
async fn one_way_folder_cuts_a_file_anew_only_when_it_changes_and_an_add_keeps_its_cid() {
    let home = Household::found(1).await;
    home.write(NAS, "docs/dump", &dump(1));
    home.add(NAS, "docs", json!({ "name": "docs", "preserve": true })).await;
    let change = async |script| {
        home.sh(NAS, script);
        home.sync_with(NAS, json!({ "two_way": false })).await.expect("it is synced");
    };
    assert!(home.growth(change("touch -d 2020-01-01 dump")).await < 10_000);
    change("printf X | dd of=dump bs=1 seek=1400000 conv=notrunc").await;
    assert!(home.on(NAS).cat("docs/dump").await.unwrap() == files_in(&home.docs(NAS))["dump"]);
    assert!(home.growth(change("sed -i '1i top' dump; touch -d 2020-01-02 dump; sleep 0.1")).await < SMALL_CHANGE);
    home.sh(NAS, "cp -a . ../copy");
    let add = async |folder| home.add(NAS, folder, json!({ "preserve": true })).await;
    assert_eq!(add("docs").await, add("copy").await);
}

#[tokio::test(start_paused = true)]
async fn encryption_leaves_no_cuts_by_content() {
    let mut home = Household::two_way("seq 200000 >dump; put small 1").await;
    assert!(home.stat(NAS, "docs/dump").await.0.len() > 8);
    assert_eq!(home.stat(NAS, "docs/small").await.0.len(), 1);
    home.sync_with(DESK, json!({ "options": { "encrypt": true } })).await.expect("it is encrypted");
    for script in ["true", "sed -i '1i top' dump"] {
        home.change(DESK, script).await;
        home.meet().await;
        assert_eq!(home.stat(NAS, "docs/dump").await.0.len(), 4, "two leaves, their node, and the root");
    }
}

#[tokio::test(start_paused = true)]
async fn shares_of_the_disk_add_up_to_the_status() {
    let home = Household::two_way("seq 200000 >dump").await;
    home.change(DESK, "sed -i '1i top' dump").await;
    home.save(NAS, "pinned", &dump(1)).await;
    home.on(NAS).command::<PinRequest>(json!({ "reference": "pinned" })).await.expect("it is pinned");
    home.save(NAS, "removed", &dump(2)).await;
    sleep(Duration::from_secs(5)).await;
    home.rm_now(NAS, "removed").await;
    home.upload("upload-1", &dump(3)).await;
    sleep(Duration::from_secs(5)).await;
    let usage = home.on(NAS).command::<DiskUsageRequest>(json!({})).await.expect("it is counted").remove(0);
    let status = home.on(NAS).status().await;
    let shares = [usage.copies, usage.pins, usage.unpublished, usage.to_free];
    assert!(shares.iter().all(|share| (20_000..LENGTH as u64 / 3).contains(share)), "{usage:?}");
    assert_eq!([shares.iter().sum(), usage.disk_bytes], [status.disk_bytes; 2]);
    assert_eq!(usage.saved_by_compression, status.bytes - status.disk_bytes);
    assert!(usage.saved_by_sharing.is_some_and(|bytes| (1_000_000..1_300_000).contains(&bytes)), "{usage:?}");
}
