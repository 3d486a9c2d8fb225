//! Tests that a one-way or two-way folder that has stopped saving is reported, and never counts as "Safe".

use std::time::Duration;

use p2p_node::{daemon::health::FindingKind, report::SyncState, vfs::two_way::TwoWayWishes};
use p2p_tests::nodes::follower::Follower;
use serde_json::json;
use tokio::time::sleep;
use tracing::{Event, Subscriber};
use tracing_subscriber::{
    Layer,
    layer::{Context, SubscriberExt as _},
};

use crate::household::{DESK, Household, until};

impl Household {
    async fn with_safe_folder(two_way: bool) -> Self {
        let home = Self::found(3).await;
        home.sh(DESK, "put a 0");
        home.sync_with(DESK, json!({ "two_way": two_way })).await.expect("it is synced");
        home.until_safe_with("a=0").await;
        home
    }

    async fn until_safe_with(&self, files: &str) {
        until("it is safe", async || self.on(DESK).is_safe().await && self.stored_docs().await == files).await;
    }

    async fn until_docs_fail(&self, cause: &str) {
        until(cause, async || self.on(DESK).status().await.folders[0].summary.contains(cause)).await;
        assert!(!self.on(DESK).is_safe().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_round_that_hangs_is_reported_until_it_goes_on() {
    for two_way in [true, false] {
        let mut home = Household::with_safe_folder(two_way).await;
        let name = home.on(DESK).node.fs().writer().two_way("docs");
        let names_lock = name.begin(&TwoWayWishes { founds: true, ..TwoWayWishes::default() }).await.expect("a commit");
        home.sh(DESK, "put a 1; touch -d 2020-01-01 a");
        sleep(Duration::from_mins(10)).await;
        assert_ne!(home.on(DESK).status().await.folders[0].state, SyncState::Failed);
        home.until_docs_fail("no progress").await;
        if two_way {
            Follower::new(&mut home.machines, DESK).cure(FindingKind::FolderStalled).await;
        }
        drop(names_lock);
        home.until_safe_with("a=1").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_dates_its_oldest_unsaved_change() {
    for two_way in [true, false] {
        let mut home = Household::with_safe_folder(two_way).await;
        home.machines.set_full(DESK, true);
        let mut dates = Vec::new();
        // Timestamps come from the real clock and have a resolution of one second, so the script sleeps in real time.
        for script in ["put a 1", "sleep 1; put b 1"] {
            home.sh(DESK, script);
            home.sync_with(DESK, json!({ "two_way": two_way })).await.expect_err("the disk is full");
            dates.push(home.on(DESK).status().await.folders.remove(0).unsaved_since.expect("a date"));
        }
        assert!(dates[1] <= dates[0]);
        home.machines.set_full(DESK, false);
        let line = home.sync_with(DESK, json!({ "two_way": two_way })).await.expect("it is synced");
        assert_eq!(line.unsaved_since, None);
    }
}

/// Makes a folder's worker panic where it logs the end of a round.
struct PanicInFolderWorker;

impl<S: Subscriber> Layer<S> for PanicInFolderWorker {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        assert!(event.metadata().target() != "p2p_node_folder::sync::worker", "the test asks for a panic");
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_panics_is_reported_and_replaced() {
    // With a single dispatcher, `tracing` lets the first thread that reaches a log line switch it off for all others.
    let _second_dispatcher = tracing::Dispatch::new(tracing_subscriber::registry());
    for two_way in [true, false] {
        let home = Household::with_safe_folder(two_way).await;
        // The subscriber applies only to this thread, which runs all tasks of this test and none of any other test.
        let fault = tracing::subscriber::set_default(tracing_subscriber::registry().with(PanicInFolderWorker));
        home.sync_with(DESK, json!({ "two_way": two_way })).await.expect_err("the worker panics");
        home.until_docs_fail("internal error").await;
        drop(fault);
        home.sh(DESK, "put a 1; touch -d 2020-01-01 a");
        home.until_safe_with("a=1").await;
    }
}
