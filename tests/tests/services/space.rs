//! Tests `du` and `forget`, and the space that a growing file takes, on a paused clock.

use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

use p2p_node::{
    api::commands::{
        space::{ForgetRequest, UsageRequest},
        sync::SyncStartRequest,
    },
    folder::sync::flush_watches,
    report::ForgetReport,
};
use serde_json::json;

use crate::{
    household::{DESK, Household, NAS, until},
    machines::Machine,
};

/// The unit of file sizes in these tests, in bytes. Listings and manifests are far smaller, so they disappear in
/// rounding.
const UNIT: usize = 100_000;

/// Returns the space taken by the current version, the earlier versions and the trash, in multiples of `UNIT`.
async fn usage(home: &Household, machine: Machine) -> [u64; 3] {
    let line = home.on(machine).command::<UsageRequest>(json!({})).await.expect("it is counted").remove(0);
    [line.current, line.versions, line.trash].map(|bytes| bytes / UNIT as u64)
}

async fn forget(home: &Household, machine: Machine, before: u128) -> ForgetReport {
    let request = json!({ "reference": "docs", "before": before as u64 });
    home.on(machine).command::<ForgetRequest>(request).await.expect("it is allowed").remove(0)
}

/// Returns a time in Unix milliseconds that separates the existing versions from later versions.
fn moment() -> u128 {
    std::thread::sleep(Duration::from_millis(2));
    UNIX_EPOCH.elapsed().expect("a later time").as_millis()
}

async fn versions(home: &Household, machine: Machine) -> Vec<u64> {
    home.on(machine).history("docs").await.expect("it exists").iter().map(|line| line.version).collect()
}

#[tokio::test(start_paused = true)]
async fn du_explains_the_space_and_forget_frees_it() {
    let home = Household::found(2).await;
    home.write(NAS, "docs/stays", &"s".repeat(UNIT));
    home.write(NAS, "docs/gone", &"g".repeat(4 * UNIT));
    home.save(NAS, "docs", &"1".repeat(2 * UNIT)).await;
    let [(old, _), (gone, _)] = [home.stat(NAS, "docs/text").await, home.stat(NAS, "docs/gone").await];
    home.save(NAS, "docs", &"2".repeat(UNIT)).await;
    let before_removal = moment();
    home.rm(NAS, "docs/gone").await;
    until("both count alike", async || usage(&home, DESK).await == [2, 2, 4]).await;

    assert_eq!(forget(&home, NAS, 0).await.versions, 0);
    let report = forget(&home, NAS, before_removal).await;
    assert_eq!((report.versions, report.bytes / UNIT as u64), (1, 2));
    home.wait_until_freed(&old).await;
    assert_eq!(usage(&home, NAS).await, [2, 0, 4], "what was removed later can still be had back");
    home.on(DESK).cat("docs@2/gone").await.expect("it is kept");

    assert_eq!(forget(&home, NAS, moment()).await.bytes / UNIT as u64, 4);
    home.wait_until_freed(&gone).await;
    assert_eq!((usage(&home, DESK).await, versions(&home, DESK).await), ([2, 0, 0], vec![3]));
    home.wait_for_file("docs/stays", &"s".repeat(UNIT)).await;
    home.rm(NAS, "docs").await;
    assert_eq!(usage(&home, NAS).await, [0, 0, 2]);
}

#[tokio::test(start_paused = true)]
async fn another_machine_forgets_after_its_trash_period_and_keeps_later_versions() {
    let home = Household::found(2).await;
    let first = home.save(DESK, "docs", "1").await;
    home.save(DESK, "docs", "2").await;
    home.wait_for_file("docs/text", "2").await;
    home.put(NAS, "docs/text", "3").await;
    assert_eq!(forget(&home, NAS, moment()).await.waits_for.len(), 1);
    home.wait_for_gc_cycle().await;
    assert_eq!(home.on(NAS).cat("docs@1/text").await.expect("one command erases nothing elsewhere"), "1");
    assert_eq!(home.on(DESK).ls().await.len(), 1, "the request is not listed");

    home.wait_until_freed(&[first]).await;
    until("only the current version is left", async || versions(&home, NAS).await == [3]).await;
    home.wait_for_file("docs/text", "3").await;
    home.put(DESK, "docs/text", "4").await;
    home.put(DESK, "docs/text", "5").await;
    home.wait_for_file("docs/text", "5").await;
    home.wait_for_gc_cycle().await;
    assert_eq!(versions(&home, NAS).await, [5, 4, 3]);
    home.rm(NAS, "docs").await;
    home.wait_for_empty_trash().await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_grows_fast_is_saved_while_it_grows() {
    let home = Household::found(1).await;
    let path = home.write(NAS, "docs/recording", "start");
    let request = json!({ "path": path.parent(), "options": {}, "confirm": false, "replace": false });
    home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
    let (file, mut length) = (fs::File::options().write(true).open(path).expect("open file"), 0);
    until("a longer recording is saved", async || {
        length += 3 << 20;
        file.set_len(length).expect("lengthen the file");
        flush_watches();
        home.on(NAS).ls().await[0].size > 1 << 20
    })
    .await;
}
