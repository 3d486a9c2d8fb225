//! Tests that an excluded file is not uploaded when `git stash` copies it into the repository, in both one-way and
//! two-way folders.

use p2p_node::{api::commands::ls::LsInsideRequest, report::SyncState};
use serde_json::json;

use super::held_patterns::DeskFolder;
use crate::household::{DESK, NAS};

const GIT: &str = "git -C app -c user.name=a -c user.email=a@example.org";
const QUESTION: &str = "git stash may have copied the excluded app/etc/key:";

async fn repository(is_two_way: bool, format: &str, setup: &str, exclude: &[&str]) -> DeskFolder {
    let script = format!(
        "git init -q --object-format={format} app; put app/etc/code 1; {GIT} add .; {GIT} commit -qm one
         put app/etc/key secret; {setup}"
    );
    DeskFolder::begin(is_two_way, &script, exclude).await.0
}

async fn has_object(folder: &DeskFolder, content: &str) -> bool {
    let id = folder.home.sh(DESK, &format!("echo {content} | {GIT} hash-object --stdin"));
    let reference = format!("docs/app/.git/objects/{}/{}", &id[..2], &id[2..]);
    folder.home.on(NAS).command::<LsInsideRequest>(json!({ "reference": reference, "fresh": true })).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_repository_waits_until_git_has_erased_the_stash() {
    for is_two_way in [false, true] {
        for (format, setup, exclude) in [("sha1", "put app/etc/.p2pignore key", &[][..]), ("sha256", "", &["key"])] {
            let mut folder = repository(is_two_way, format, setup, exclude).await;
            for command in ["stash -u", "gc", "stash pop", "gc"] {
                folder.home.machines.kill(DESK).await;
                folder.home.sh(DESK, &format!("{GIT} {command} -q; put note '{command}'"));
                folder.restart().await;
                let line = folder.sync(json!({})).await;
                assert!(line.summary.contains(QUESTION) && line.skipped.len() == 1, "{command}: {line:?}");
                assert!(!has_object(&folder, "secret").await && has_object(&folder, "1").await, "{command}");
                folder.home.wait_for_file("docs/note", &format!("{command}\n")).await;
            }
            let line =
                folder.change(&format!("{GIT} gc -q --prune=now; put app/etc/code 2; {GIT} commit -qam two")).await;
            assert_eq!(line.state, SyncState::InStep, "{line:?}");
            assert!(!has_object(&folder, "secret").await && has_object(&folder, "2").await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_is_for_one_content_and_all_machines() {
    for is_two_way in [false, true] {
        let mut folder = repository(is_two_way, "sha1", "put .p2pignore key", &[]).await;
        let stash_and_pop = format!("{GIT} stash -uq; {GIT} stash pop -q");
        assert!(folder.change(&stash_and_pop).await.summary.contains(QUESTION));
        assert_eq!(folder.confirm().await.state, SyncState::InStep);
        folder.restart().await;
        assert_eq!(folder.sync(json!({})).await.state, SyncState::InStep);
        assert!(has_object(&folder, "secret").await);
        if is_two_way {
            folder.home.sync(NAS).await;
            assert_eq!(folder.home.change(NAS, "test -d app/.git").await.state, SyncState::InStep);
        }
        assert_eq!(folder.change(&format!("put app/draft 1; {stash_and_pop}")).await.state, SyncState::InStep);
        let line = folder.change(&format!("put app/etc/key other; {stash_and_pop}")).await;
        assert!(line.summary.contains(QUESTION) && !has_object(&folder, "other").await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stash_is_found_wherever_git_has_put_it() {
    for is_two_way in [false, true] {
        for (script, named) in [
            ("$git stash -u; $git gc", "app/etc/key:"),
            ("$git stash -u; $git stash pop; $git gc --cruft", "app/etc/key:"),
            ("put app/key 2; $git stash -um mine", "app/etc/key and 1 more:"),
            ("$git add .; $git commit -m sample; $git gc; put app/etc/key real; $git stash", "app/etc/key:"),
            ("$git worktree add ../next; put next/own 2; $git -C ../next stash -u", "next/own:"),
            ("cp -R app/.git app/.bare; $git --git-dir .bare stash -u -- etc", "app/etc/key:"),
        ] {
            let folder = repository(is_two_way, "sha1", "", &["key", "/next/own"]).await;
            let line = folder.change(&format!("git='{GIT}'; {script}")).await;
            assert!(line.summary.contains(&format!("copied the excluded {named}")), "{script}: {line:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stash_of_other_files_is_sent_once_it_is_finished() {
    for is_two_way in [false, true] {
        let folder = repository(is_two_way, "sha1", "", &["key"]).await;
        let object = format!("app/.git/objects/$({GIT} stash create | sed 's|..|&/|')");
        let line =
            folder.change(&format!("put app/etc/code draft; last={object}; put ../name $last; mv $last ../last")).await;
        assert!(line.summary.contains(QUESTION) && !has_object(&folder, "draft").await, "{line:?}");
        let line = folder.change("mv ../last $(cat ../name)").await;
        assert!(line.state == SyncState::InStep && has_object(&folder, "draft").await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_repository_is_named_behind_another_question() {
    for is_two_way in [false, true] {
        let folder = repository(is_two_way, "sha1", "put a/.p2pignore diary; put a/diary 1", &["key"]).await;
        let line = folder.change(&format!("rm a/.p2pignore; {GIT} stash -uq")).await;
        assert!(line.summary.contains("a/diary") && line.skipped[0].path.ends_with("app/.git"), "{line:?}");
        assert!(folder.sync(json!({ "paused": true })).await.skipped.is_empty());
        assert!(folder.change("rm -rf app/.git").await.skipped.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_repository_that_cannot_be_checked_keeps_its_saved_version() {
    for is_two_way in [false, true] {
        let folder = repository(is_two_way, "sha1", "", &["key"]).await;
        let line = folder.change(&format!("put app/etc/code 2; {GIT} stash -q; mkdir app/etc/.p2pignore")).await;
        assert!(line.skipped.iter().any(|file| file.reason.contains("cannot be checked for stashes")), "{line:?}");
        assert!(has_object(&folder, "1").await && !has_object(&folder, "2").await);
        let line = folder.change("rmdir app/etc/.p2pignore").await;
        assert!(line.skipped.is_empty() && has_object(&folder, "2").await, "{line:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_a_crash_has_emptied_replaces_no_sound_repository() {
    for (is_two_way, exclude) in [(false, &[][..]), (true, &[]), (false, &["key"]), (true, &["key"])] {
        let folder = repository(is_two_way, "sha1", "", exclude).await;
        let find = format!("last=app/.git/objects/$({GIT} rev-parse HEAD | sed 's|..|&/|'); put ../name $last");
        let crash = format!("put app/etc/code 2; {GIT} commit -qam two; {find}; mv $last ../last; : >$last");
        for script in [&*crash, "put note 1"] {
            let line = folder.change(script).await;
            assert!(line.skipped.len() == 1 && line.skipped[0].reason.contains("damaged"), "{line:?}");
            assert!(has_object(&folder, "1").await && !has_object(&folder, "2").await);
        }
        let line = folder.change("mv ../last $(cat ../name)").await;
        assert!(line.skipped.is_empty() && has_object(&folder, "2").await, "{line:?}");
        let line = folder.change(&format!(": >app/.git/$({GIT} symbolic-ref HEAD)")).await;
        assert!(line.skipped[0].reason.starts_with("refs/heads/"), "{line:?}");
    }
}
