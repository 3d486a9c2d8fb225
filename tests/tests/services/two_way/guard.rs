//! Tests the deletion guard, which asks for confirmation of mass deletions. It must report which files were deleted,
//! and must not delay other changes.

use p2p_node::report::SyncState;
use serde_json::json;

use super::held_patterns::DeskFolder;
use crate::household::{DESK, Household, PI, until};

const FILES: &str = "fill() { for n in $(seq $2); do put $1/$n $1$n; done; }
    fill papers 20; fill downloads/2025 100; fill app/src 100; fill app/old 3; put app/notes 0
    cd app; git init -q -b main; git config user.name u; git config user.email u@example.org
    git add .; git commit -qm one";

#[tokio::test(start_paused = true)]
async fn a_commit_joins_no_question_about_other_files_unless_it_is_unusual_itself() {
    for is_two_way in [false, true] {
        let (folder, _) = DeskFolder::begin(is_two_way, FILES, &[]).await;
        let question = "100 files vanished from the folder or became empty (downloads/2025):";
        let line = folder.change("rm -r downloads/2025").await;
        assert!(line.summary.starts_with(question), "{line:?}");

        let line = folder.change("cd app; git rm -qr old src/1; : >notes; git commit -qam two").await;
        assert!(line.summary.starts_with(question), "{line:?}");
        let stored = folder.home.stored_docs().await;
        assert!(
            !stored.contains("app/old") && !stored.contains("app/src/1=") && !stored.contains("notes=0"),
            "{stored}"
        );

        let line = folder.change("rm app/src/2").await;
        assert!(
            line.summary.starts_with("101 files") && line.summary.contains("(downloads/2025, app/src/2)"),
            "{line:?}"
        );
        let line = folder.change("git -C app commit -qam three").await;
        assert!(line.summary.starts_with(question), "{line:?}");

        let line = folder.change("cd app; git rm -qr src; git commit -qm four").await;
        assert!(line.summary.starts_with("198 files"), "{line:?}");
        assert!(folder.home.stored_docs().await.contains("app/src/3="));
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_forget_recent_deletions() {
    for is_two_way in [false, true] {
        let setup = "for n in $(seq 20); do put a/$n a$n; put b/$n b$n; put c/$n c$n; done";
        let (mut folder, _) = DeskFolder::begin(is_two_way, setup, &[]).await;
        assert_eq!(folder.change("rm a/1*").await.state, SyncState::InStep);
        folder.restart().await;
        assert_eq!(folder.change("rm b/1*").await.state, SyncState::DeletionsWait);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_folder_asks_about_its_work_trees_too() {
    let home = Household::two_way(FILES).await;
    home.stop_docs(PI).await;
    home.sh(PI, "rm app/notes app/.git/index");
    for _ in 0..2 {
        assert_eq!(home.sync(PI).await.state, SyncState::DeletionsWait);
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_another_machine_deletes_too_leave_the_question() {
    let home = Household::two_way(FILES).await;
    assert_eq!(home.change(PI, "rm -r downloads").await.state, SyncState::DeletionsWait);
    let summary = || home.on(PI).node.folders().list().remove(0).condition;
    home.change(DESK, "rm downloads/2025/1?").await;
    until("ten have left it", async || format!("{:?}", summary()).contains("count: 90")).await;
    home.change(DESK, "rm -r downloads").await;
    home.sync_with(DESK, json!({ "confirm": true })).await.expect("it is answered");
    until("the question has ended", async || format!("{:?}", summary()) == "InStep").await;
}
