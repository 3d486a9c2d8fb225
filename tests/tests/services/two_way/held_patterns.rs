//! Tests that an exclude pattern stays in effect until the user deliberately removes it, in both one-way and two-way
//! folders.

use std::{fs::File, io::Write as _};

use p2p_node::report::{SyncLine, SyncState};
use serde_json::{Value, json};

use crate::household::{DESK, Household, NAS, PI, until};

/// The desk's folder `docs`, synced one way or both ways.
pub(super) struct DeskFolder {
    pub(super) home: Household,
    pub(super) is_two_way: bool,
}

impl DeskFolder {
    pub(super) async fn begin(is_two_way: bool, setup: &str, exclude: &[&str]) -> (Self, SyncLine) {
        let folder = Self { home: Household::found(2).await, is_two_way };
        folder.home.sh(DESK, setup);
        let line = folder.sync(json!({ "options": { "exclude": exclude } })).await;
        (folder, line)
    }

    pub(super) async fn sync(&self, mut fields: Value) -> SyncLine {
        fields["two_way"] = self.is_two_way.into();
        self.home.sync_with(DESK, fields).await.expect("it is synced")
    }

    pub(super) async fn change(&self, script: &str) -> SyncLine {
        self.sync(json!({ "paused": true })).await;
        self.home.sh(DESK, script);
        self.sync(json!({ "paused": false })).await
    }

    pub(super) async fn confirm(&self) -> SyncLine {
        self.sync(json!({ "confirm": true })).await
    }

    pub(super) async fn restart(&mut self) {
        self.home.machines.kill(DESK).await;
        self.home.machines.start(DESK).await;
    }

    async fn has_leaked(&self) -> bool {
        self.home.stored_docs().await.contains("secret")
    }
}

#[tokio::test(start_paused = true)]
async fn a_vanished_pattern_file_holds_until_the_user_confirms() {
    for is_two_way in [false, true] {
        let (mut folder, _) = DeskFolder::begin(is_two_way, "put k 0; put app/.p2pignore '*.pem'", &[]).await;
        let line = folder.change("put app/key.pem secret; mv app/.p2pignore ../stash").await;
        assert!(line.summary.contains("was deleted and no longer excludes app/key.pem:"), "{line:?}");
        assert_eq!(folder.change("mv ../stash app/.p2pignore").await.state, SyncState::InStep);

        folder.home.machines.kill(DESK).await;
        folder.home.sh(DESK, "rm app/.p2pignore; mv app moved");
        folder.restart().await;
        assert!(folder.sync(json!({})).await.confirm.is_some());
        folder.restart().await;
        assert!(folder.change("put moved/new.pem secret; put k 1").await.summary.contains("and 1 more"));
        assert_eq!(folder.home.stored_docs().await, "k=1");
        assert_eq!(folder.confirm().await.state, SyncState::InStep);
        assert_eq!(folder.home.stored_docs().await, "k=1 moved/key.pem=secret moved/new.pem=secret");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_patterns_that_hide_nothing_end_without_a_question() {
    for is_two_way in [false, true] {
        let setup = "put a/.p2pignore key; put a/k 0; put private/k 0";
        let (folder, _) = DeskFolder::begin(is_two_way, setup, &["private/tax"]).await;
        assert_eq!(folder.change("rm a/.p2pignore; mv private mine").await.state, SyncState::InStep);
        assert_eq!(folder.change("put a/key 1; put mine/tax 1").await.state, SyncState::InStep);
        assert_eq!(folder.home.stored_docs().await, "a/k=0 a/key=1 mine/k=0 mine/tax=1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_checkout_ends_no_pattern_and_an_edit_does() {
    let git = "git -c user.name=a -c user.email=a@example.org";
    let setup = format!(
        "git init -q -b old; put .p2pignore other; git add .p2pignore; {git} commit -qm one; {git} checkout -qb new; \
         put .p2pignore key; {git} commit -qam two; git checkout -qb nested; put d/.p2pignore '!key'; git add d; \
         {git} commit -qm three; git checkout -q new; put key secret; put d/key secret"
    );
    for is_two_way in [false, true] {
        let (folder, _) = DeskFolder::begin(is_two_way, &setup, &[".git"]).await;
        let line = folder.change(&format!("{git} checkout -q old")).await;
        assert!(line.summary.starts_with("a restore, git or an editor") && !folder.has_leaked().await, "{line:?}");
        assert_eq!(folder.change(&format!("{git} checkout -q new")).await.state, SyncState::InStep);
        for way in [
            "git checkout -q old -- .".to_owned(),
            format!("git checkout -q old; {git} commit -q --allow-empty -m more"),
            "git restore --source old .".to_owned(),
            "git diff new old | git apply".to_owned(),
            "git checkout -q nested".to_owned(),
        ] {
            let line = folder.change(&way).await;
            assert!(line.confirm.is_some() && !folder.has_leaked().await, "{way}: {line:?}");
            assert_eq!(folder.change("git checkout -qf new").await.state, SyncState::InStep, "{way}");
        }
        let line = folder.change(&format!("put .p2pignore none; {git} commit -qam three")).await;
        assert!(line.state == SyncState::InStep && folder.has_leaked().await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_private_file_that_git_does_not_ignore_gets_a_warning() {
    for is_two_way in [false, true] {
        let setup = "git init -q app; put app/.gitignore out/; put app/out/key 1; put app/etc/key 1; put key 1";
        let (folder, line) = DeskFolder::begin(is_two_way, setup, &["key"]).await;
        assert!(line.warnings.concat().contains("app/etc/key is excluded, but git would stash"), "{line:?}");
        let line = folder.change("put app/.git/info/exclude etc/key").await;
        assert!(!line.warnings.concat().contains("stash"), "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn held_patterns_outlast_the_folders_record() {
    let setup = "put k 0; put firm/private secret; put app/.p2pignore key; put app/key secret";
    let (folder, _) = DeskFolder::begin(true, setup, &["/firm/private"]).await;
    folder.home.rm(NAS, "docs/app/.p2pignore").await;
    folder.change("mv firm job").await;
    folder.home.sh(DESK, "rm -r .p2p-sync");
    folder.home.sync_with(DESK, json!({})).await.expect_err("its record is missing");
    let line = folder.sync(json!({ "confirm": true, "yes": true })).await;
    assert!(line.summary.contains("app/key and 1 more") && !folder.has_leaked().await, "{line:?}");
}

#[tokio::test(start_paused = true)]
async fn old_and_new_patterns_hold_in_their_order_while_a_terminal_asks() {
    for is_two_way in [false, true] {
        let setup = "put a.key secret; put pub.key 0; put pub-old.key secret";
        let (folder, _) = DeskFolder::begin(is_two_way, setup, &["*.key", "!pub*", "pub-old*"]).await;
        let options = json!({ "exclude": ["!pub*", "diary"] });
        let asking = json!({ "options": options, "earlier_patterns": "ask", "two_way": is_two_way });
        folder.home.sync_with(DESK, asking).await.expect_err("it asks");
        folder.change("put diary secret").await;
        assert_eq!(folder.home.stored_docs().await, "pub.key=0");
        folder.sync(json!({ "options": options, "earlier_patterns": "keep" })).await;
        assert_eq!(folder.home.stored_docs().await, "pub.key=0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_takes_nothing_in_before_its_question_is_answered() {
    for (is_two_way, becomes_two_way) in [(false, false), (false, true), (true, true)] {
        let (mut folder, _) = DeskFolder::begin(is_two_way, "put k 0; put a.key secret", &["*.key"]).await;
        let options = json!({ "exclude": ["!a.key", "diary"] });
        let asking = json!({ "options": options, "earlier_patterns": "ask", "two_way": becomes_two_way });
        folder.home.sync_with(DESK, asking).await.expect_err("it asks");
        folder.change("put diary secret").await;
        folder.restart().await;
        folder.sync(json!({})).await;
        assert_eq!(folder.home.stored_docs().await, "k=0");
    }
}

#[tokio::test(start_paused = true)]
async fn patterns_outlast_a_first_sync_that_fails() {
    for is_two_way in [false, true] {
        let folder = DeskFolder { home: Household::found(2).await, is_two_way };
        folder.home.sh(DESK, "cd ..; rmdir docs; put docs 'no folder'");
        let first = json!({ "options": { "exclude": ["*.key", "!pub.key"] }, "two_way": is_two_way });
        folder.home.sync_with(DESK, first).await.expect_err("it is a file");
        std::fs::remove_file(folder.home.docs(DESK)).unwrap();
        folder.home.sh(DESK, "put a.key secret; put pub.key 0; put diary secret");
        let second = json!({ "options": { "exclude": ["diary"] }, "replace": true });
        folder.home.sync_with(DESK, second).await.expect_err("no two-way folder replaces the others");
        folder.sync(json!({})).await;
        assert_eq!(folder.home.stored_docs().await, "pub.key=0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_release_0_3_has_stopped_asks_at_another_path() {
    for is_two_way in [false, true] {
        let (mut folder, _) = DeskFolder::begin(false, "put k 0", &[]).await;
        folder.home.stop_docs(DESK).await;
        let key = [b"stopped/", &blake3::hash(b"/old/docs").as_bytes()[..16]].concat();
        folder.home.machines.store(DESK).put_record(key.into(), r#"["*.key"]"#.into()).await.unwrap();
        folder.home.sh(DESK, "put a.key secret");
        folder.is_two_way = is_two_way;
        let line = folder.sync(json!({ "yes": true })).await;
        assert!(line.summary.contains("no longer excludes a.key") && !folder.has_leaked().await, "{line:?}");
        let line = folder.sync(json!({ "options": { "exclude": ["*.key"] } })).await;
        assert!(line.state == SyncState::InStep && !folder.has_leaked().await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_folder_keeps_its_given_patterns() {
    for is_two_way in [false, true] {
        let setup = "put k 0; put key secret; put tax secret";
        let (mut folder, _) = DeskFolder::begin(is_two_way, setup, &["key", "docs/tax"]).await;
        folder.home.stop_docs(DESK).await;
        folder.home.sh(DESK, "rm -rf .p2p-sync; mv ../docs ../moved");
        folder.restart().await;
        folder.sync(json!({ "path": folder.home.machines.home(DESK, "moved"), "name": "docs", "yes": true })).await;
        assert_eq!(folder.home.stored_docs().await, "k=0");

        let moved = folder.home.machines.home(DESK, "moved");
        folder.sync(json!({ "path": moved, "options": { "exclude": ["key", "tax", "diary"] } })).await;
        folder.home.on(DESK).node.folders().stop(&moved).await.unwrap();
        folder.home.sh(DESK, "mv ../moved/* .; put diary secret");
        folder.sync(json!({ "yes": true })).await;
        assert_eq!(folder.home.stored_docs().await, "k=0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pattern_holds_when_a_folder_on_its_path_is_renamed() {
    for is_two_way in [false, true] {
        let setup =
            "printf 'private/tax\\n/work/*/*.key\\n!/work/*/public.key' >.p2pignore; mkdir -p private work/a own";
        let (mut folder, _) = DeskFolder::begin(is_two_way, setup, &["own/diary"]).await;
        let new_files =
            "put private/tax/2026 secret; put work/a/b.key secret; put work/a/public.key 1; put own/diary secret";
        let line =
            folder.change(&format!("{new_files}; mv private mine; mkdir private; mv work job; mv own job/")).await;
        assert!(line.summary.contains("renamed, so its pattern no longer excludes job/a/b.key and 2"), "{line:?}");
        folder.restart().await;
        let line = folder.change("mv job again; put again/.p2pignore b.key").await;
        assert!(line.summary.contains("again/own/diary and 1 more"), "{line:?}");
        let stored = folder.home.stored_docs().await;
        assert!(stored.contains("again/a/public.key=1") && !stored.contains("secret"), "{stored}");
        folder.sync(json!({ "options": { "exclude": ["diary"] } })).await;
        assert_eq!(folder.confirm().await.state, SyncState::InStep);
        assert!(folder.home.stored_docs().await.ends_with("b.key again/a/public.key=1 mine/tax/2026=secret"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_half_written_pattern_file_and_a_lone_log_expose_nothing() {
    for is_two_way in [false, true] {
        let setup = "printf '*.db\\nwork\\n' >.p2pignore; put work secret; put a.db-wal secret; put work-journal 1";
        let (folder, _) = DeskFolder::begin(is_two_way, setup, &[]).await;
        let mut file = File::create(folder.home.docs(DESK).join(".p2pignore")).expect("a writable file");
        assert!(folder.sync(json!({})).await.confirm.is_some());
        file.write_all(b"work\n*.db\n").expect("a writable file");
        drop(file);
        assert_eq!(folder.sync(json!({})).await.state, SyncState::InStep);
        let stored = folder.home.stored_docs().await;
        assert!(stored.contains("work-journal=1") && !stored.contains("secret"), "{stored}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_one_way_folder_remembers_its_patterns() {
    let (folder, _) = DeskFolder::begin(false, "put k 0; put .p2pignore key; put key secret", &[]).await;
    folder.change("rm .p2pignore").await;
    folder.home.stop_docs(DESK).await;
    folder.home.sh(DESK, "mv ../docs ../moved");
    let moved = json!({ "path": folder.home.machines.home(DESK, "moved"), "name": "docs" });
    assert!(folder.sync(moved).await.confirm.is_some() && !folder.has_leaked().await);
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_becomes_two_way_remembers_its_patterns() {
    let (mut folder, _) = DeskFolder::begin(false, "put k 0; put .p2pignore key; put key secret", &[]).await;
    folder.change("rm .p2pignore").await;
    folder.is_two_way = true;
    assert!(folder.sync(json!({})).await.confirm.is_some() && !folder.has_leaked().await);
}

#[tokio::test(start_paused = true)]
async fn the_files_of_editors_follow_their_file() {
    let setup = "put .p2pignore 'pass.txt'; put sub/k 0; put sub/.k.swp 1; put sub/~WRL0001.tmp 1; \
                 for f in salaries.docx .pass.txt.swp pass.txt~ '#pass.txt#' .#pass.txt '~$laries.docx' '~WRL0002.tmp'; \
                 do put $f secret; done";
    for is_two_way in [false, true] {
        let (folder, line) = DeskFolder::begin(is_two_way, setup, &["salaries.docx"]).await;
        assert_eq!(line.state, SyncState::InStep);
        assert_eq!(folder.home.stored_docs().await, ".p2pignore=pass.txt sub/.k.swp=1 sub/k=0 sub/~WRL0001.tmp=1");
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_slip_was_meant_to_exclude_waits_until_it_is_repaired() {
    for is_two_way in [false, true] {
        let setup = "put d/tax secret; printf '# mine\\n  tax\\n' >d/.p2pignore; put e/.p2pignore '#include more'; \
                     put e/more key; put e/key secret";
        let (folder, line) = DeskFolder::begin(is_two_way, setup, &[]).await;
        assert!(line.warnings[0].contains("d/.p2pignore, line 2, `  tax`: ") && line.warnings[0].ends_with("`tax`"));
        assert!(line.warnings[1].contains("e/.p2pignore, line 1"), "{line:?}");
        assert!(line.summary.starts_with("a mistyped pattern seems meant to exclude d/tax and 1 more:"), "{line:?}");
        let line = folder.change("put d/.p2pignore tax; rm -r e").await;
        assert!(line.warnings.iter().all(|warning| !warning.contains(".p2pignore")), "{line:?}");
        assert!(line.state == SyncState::InStep && !folder.has_leaked().await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_takes_only_the_slip_in_question_literally() {
    for is_two_way in [false, true] {
        let (mut folder, line) = DeskFolder::begin(is_two_way, "put k 0", &["'tax'", "'key'"]).await;
        assert_eq!(line.state, SyncState::InStep);
        assert!(folder.change("put tax/a 1").await.summary.contains("meant to exclude tax:"));
        assert_eq!(folder.confirm().await.state, SyncState::InStep);
        folder.restart().await;
        assert!(folder.change("put tax/b 2; put key secret").await.summary.contains("meant to exclude key:"));
        assert_eq!(folder.home.stored_docs().await, "k=0 tax/a=1 tax/b=2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mistyped_pattern_file_that_vanishes_still_holds() {
    for is_two_way in [false, true] {
        let (folder, _) = DeskFolder::begin(is_two_way, "put .p2pignore ' key'; put key secret; put k 0", &[]).await;
        let line = folder.change("rm .p2pignore").await;
        assert!(line.summary.contains("was deleted and no longer") && !folder.has_leaked().await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_were_confirmed_despite_a_slip_reach_the_other_machines() {
    let home = Household::two_way("put k 0").await;
    home.sh(DESK, "put .p2pignore ' tax'; put tax 1");
    home.sync_with(DESK, json!({})).await.expect("it is synced");
    home.sync_with(DESK, json!({ "confirm": true })).await.expect("it is synced");
    let arrived = home.docs(PI).join("tax");
    until("the file arrives", async || arrived.exists()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_folder_obeys_its_stignore_until_the_user_confirms() {
    for is_two_way in [false, true] {
        let setup =
            "printf '!keep\\n#include .more' >.stignore; put .more '(?i)private'; put .p2pignore '.*e'; put k 0";
        let (mut folder, line) = DeskFolder::begin(is_two_way, setup, &[".p2pignore"]).await;
        assert!(line.state == SyncState::InStep && line.notes.concat().contains("uses its .stignore"), "{line:?}");
        folder.restart().await;
        let line = folder.change("put Private/diary secret; put Private/keep 1").await;
        assert!(line.summary.starts_with("only .stignore excludes Private/diary:"), "{line:?}");
        folder.change("put .stignore other").await;
        assert_eq!(folder.home.stored_docs().await, "Private/keep=1 k=0");
        let line = folder.confirm().await;
        assert!(line.state == SyncState::InStep && !line.notes.concat().contains(".stignore"), "{line:?}");
        folder.restart().await;
        folder.change("put other 2").await;
        assert_eq!(folder.home.stored_docs().await, "Private/diary=secret Private/keep=1 k=0 other=2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stignore_that_comes_later_or_from_another_machine_is_an_ordinary_file() {
    let mut home = Household::two_way("put k 0").await;
    home.change(DESK, "put .stignore a; put a 1").await;
    home.sync(PI).await;
    home.change(PI, "put a 2").await;
    assert_eq!(home.meet().await, ".stignore=a a=2 k=0");
}

#[tokio::test(start_paused = true)]
async fn the_answer_about_a_vanished_file_leaves_stignore_alone() {
    for is_two_way in [false, true] {
        let setup = "put .stignore diary; put diary secret; put .p2pignore key; put key 1";
        let (folder, _) = DeskFolder::begin(is_two_way, setup, &[]).await;
        assert!(folder.change("rm .p2pignore").await.summary.contains("excludes key:"));
        assert!(folder.confirm().await.summary.contains("excludes diary:"));
        assert_eq!(folder.home.stored_docs().await, ".stignore=diary key=1");
    }
}

#[tokio::test(start_paused = true)]
async fn old_versions_of_syncthing_stay_out_and_a_repaired_stignore_hides_no_more_than_it_says() {
    for is_two_way in [false, true] {
        let setup = "put .stignore '#include .more'; put .stversions/key~1 secret; put key secret; put k 0";
        let (folder, _) = DeskFolder::begin(is_two_way, setup, &[".stignore", ".more"]).await;
        folder.change("put .more key").await;
        assert_eq!(folder.home.stored_docs().await, "k=0");
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_was_paused_without_a_memory_learns_its_patterns() {
    for is_two_way in [false, true] {
        let setup = "put .p2pignore private/tax; put private/tax secret; put private/k 0";
        let (mut folder, _) = DeskFolder::begin(is_two_way, setup, &[]).await;
        folder.sync(json!({ "paused": true })).await;
        folder.home.sh(DESK, "rm -rf .p2p-sync/settings; rm -r ../../data/left-out");
        folder.restart().await;
        assert!(folder.change("mv private mine").await.confirm.is_some() && !folder.has_leaked().await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_to_a_replaced_file_stays_here_once_that_is_excluded() {
    let home = Household::two_way("put k 0; put chat 1").await;
    let mut file = File::options().append(true).open(home.docs(PI).join("chat")).unwrap();
    home.change(DESK, "put chat 22").await;
    home.sync(PI).await;
    home.sync_with(PI, json!({ "options": { "exclude": ["chat"] } })).await.unwrap();
    file.write_all(b"secret").unwrap();
    drop(file);
    for _ in 0..2 {
        home.sync(PI).await;
    }
    assert_eq!(home.stored_docs().await, "chat=22 k=0");
    assert_eq!(home.sh(PI, "cat chat.~*~"), "1\nsecret");
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_directory_keeps_its_saved_files_when_its_parent_is_renamed() {
    let (folder, _) = DeskFolder::begin(false, "put k 0; put old/k 0; put old/bad/photo 1", &[]).await;
    folder.home.sh(DESK, "truncate -s 2M old/bad/.p2pignore");
    assert_eq!(folder.sync(json!({})).await.skipped.len(), 1);
    folder.home.sh(DESK, "mv old new");
    until("it is renamed", async || !folder.home.stored_docs().await.contains("old/")).await;
    assert_eq!(folder.home.stored_docs().await, "k=0 new/bad/photo=1 new/k=0");
}
