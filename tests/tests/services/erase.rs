//! Tests `erase` on a paused clock: what it removes, what it keeps, and what it waits for.

use std::time::Duration;

use p2p_node::api::commands::erase::{ErasePreviewRequest, EraseRequest};
use p2p_node::report::ErasureWait::{self, Confirmation, Pin, Revived};
use p2p_tests::nodes::erasure::{History, without};
use tokio::time::{advance, sleep, timeout};

use crate::{
    advice::{run, try_run},
    household::{DESK, GRACE, Household, NAS, PI, until},
    machines::{LAPTOP, Machine, label},
    rescue::lose,
};

const SECRET: &str = "passport number 7731";

/// A trash period that no test waits for unless it means to.
const LONG: Duration = Duration::from_hours(30 * 24);

/// Time for connected machines to exchange notes and to act on them.
const MOMENT: Duration = Duration::from_secs(10);

async fn household(count: usize) -> Household {
    Household::found_with(count, |settings| settings.trash_period = LONG).await
}

/// Stores a folder `docs` that has the secret in its versions 2 and 3, from two machines.
async fn save_secret(home: &Household) {
    home.save(NAS, "docs", "first").await;
    home.put(NAS, "docs/passport", SECRET).await;
    home.put(DESK, "docs/text", "second").await;
    home.wait_for_file("docs/text", "second").await;
}

async fn with_secret(count: usize) -> Household {
    let home = household(count).await;
    save_secret(&home).await;
    home
}

impl Household {
    async fn versions(&self, machine: Machine, name: &str) -> History {
        self.on(machine).all_versions(name).await.expect("every version is readable")
    }

    async fn confirm_on(&self, machines: &[Machine], name: &str) {
        sleep(MOMENT).await;
        for machine in machines {
            self.on(*machine).confirm_erasure(name).await.expect("it is confirmed");
        }
    }

    async fn wait_for_wait(&self, machine: Machine, reason: ErasureWait) {
        let expected = (label(machine), reason);
        until(&format!("{expected:?}"), async || self.on(NAS).erasure_waits().await.contains(&expected)).await;
    }

    /// Waits until all erasures are finished, and checks that no running machine then stores one of the `texts`.
    async fn wait_until_erased(&self, texts: &[&str]) {
        let running = Vec::from_iter(self.machines.all().filter(|machine| self.machines.is_running(*machine)));
        until("it is finished", async || self.on(running[0]).erasure_waits().await.is_empty()).await;
        for machine in running {
            for text in texts {
                assert!(!self.on(machine).stores_text(text).await, "{} stores {text:?}", label(machine));
            }
        }
    }

    /// Checks that no machine has saved a link with `text` in its path, or a notice about an ended link.
    async fn assert_no_link_names(&self, text: &str) {
        for machine in self.machines.all() {
            let file = self.on(machine).node.data_dir().join("shares.json");
            assert!(!std::fs::read_to_string(file).unwrap_or_default().contains(text), "{}", label(machine));
            assert!(self.on(machine).status().await.notices.iter().all(|notice| notice.kind != "link_ended"));
        }
    }

    /// Checks that `name` has the versions `expected` on `machine`, apart from later ones.
    async fn assert_kept(&self, machine: Machine, name: &str, expected: &History) {
        let mut found = self.versions(machine, name).await;
        found.retain(|version, _| expected.keys().last() >= Some(version));
        assert_eq!(found, *expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_renamed_file_is_erased_from_a_renamed_folder_once_the_laptop_and_the_pin_allow() {
    let mut home = household(4).await;
    home.restart_with(PI, |settings| settings.archive = Some(true)).await;
    home.write(NAS, "papers/text", "first");
    home.write(NAS, "papers/inbox/scan", SECRET);
    run(&mut home, NAS, "add ~/papers --name papers --encrypt").await;
    let (chunks, _) = home.stat(NAS, "papers/inbox/scan").await;
    run(&mut home, DESK, "mv papers/inbox/scan papers/passport").await;
    home.put(DESK, "papers/inbox/scan", "another scan").await;
    run(&mut home, NAS, "mv papers docs").await;
    home.put(DESK, "docs/text", "second").await;
    home.wait_for_file("docs/text", "second").await;
    run(&mut home, DESK, "pin docs@2").await;
    run(&mut home, LAPTOP, "pin docs").await;
    home.machines.move_to(LAPTOP, 1);
    sleep(MOMENT).await;
    home.write(LAPTOP, "diary", "on the train");
    try_run(&mut home, LAPTOP, "add ~/diary --into docs").await.expect_err("no other machine has it");
    let before = home.versions(NAS, "docs").await;

    let report = home.on(NAS).erase("docs/passport").await.expect("it begins");
    assert_eq!(report.paths, ["docs/passport", "papers/passport", "docs/inbox/scan", "papers/inbox/scan"]);
    assert_eq!((report.versions, report.current), (4, true));
    home.confirm_on(&[DESK, PI], "docs").await;
    home.wait_for_wait(DESK, Pin).await;
    sleep(10 * GRACE).await;
    let mut waits = home.on(NAS).erasure_waits().await;
    // The others free nothing until they have synced their catalogue with the laptop.
    waits.retain(|wait| wait.1 != ErasureWait::Freeing);
    assert_eq!(waits.len(), 2, "{waits:?}");
    home.wait_for_wait(LAPTOP, Confirmation).await;

    home.machines.move_to(LAPTOP, 0);
    home.wait_for_file("docs/diary", "on the train").await;
    home.confirm_on(&[LAPTOP], "docs").await;
    let pins = home.on(DESK).confirm_erasure("docs").await.expect("it is repeated").pins;
    assert_eq!(home.on(NAS).erasure_waits().await.iter().filter(|wait| wait.1 == Pin).count(), 1);
    run(&mut home, DESK, &format!("unpin {}", pins[0])).await;
    home.wait_until_erased(&[]).await;
    for machine in home.machines.all() {
        assert!(!home.stored(machine).await.contains(&chunks[0]), "{}", label(machine));
    }
    let expected = without(before, |number, path| path == "passport" || number == 1 && path == "inbox/scan");
    home.assert_kept(PI, "docs", &expected).await;
    assert_eq!(home.on(PI).cat("docs/inbox/scan").await.unwrap(), "another scan");
    run(&mut home, PI, "verify").await;
}

#[tokio::test(start_paused = true)]
async fn a_two_way_file_is_erased_with_its_conflict_copy_and_a_later_file_stays() {
    let mut home = household(3).await;
    home.sh(DESK, &format!("put ids/passport '{SECRET}'; put text 1"));
    for machine in [DESK, PI] {
        run(&mut home, machine, "sync ~/docs --two-way").await;
    }
    home.machines.move_to(PI, 1);
    sleep(MOMENT).await;
    for machine in [DESK, PI] {
        home.sh(machine, &format!("put ids/passport '{SECRET} {machine}'; put text-{machine} 2"));
        let _may_be_alone = try_run(&mut home, machine, "sync ~/docs").await;
    }
    home.machines.move_to(PI, 0);
    until("there is a conflict copy", async || home.sh(PI, "ls ids").contains("conflict")).await;
    sleep(10 * MOMENT).await;
    let before = home.versions(NAS, "docs").await;

    assert_eq!(home.on(DESK).erase("docs/ids/passport").await.expect("it begins").paths.len(), 2);
    until("the deletion arrives", async || home.sh(PI, "ls ids").is_empty()).await;
    home.sh(PI, "put ids/passport renewed");
    run(&mut home, PI, "sync ~/docs").await;
    for machine in [PI, NAS] {
        let report = home.on(machine).erase("docs/ids/passport").await.expect("it is confirmed");
        assert!(report.begun_by.is_some() && !report.current, "{report:?}");
    }
    home.wait_until_erased(&[SECRET, "conflict, "]).await;
    home.assert_kept(NAS, "docs", &without(before, |_, path| path.starts_with("ids/passport"))).await;
    assert_eq!(home.on(DESK).status().await.notices, []);
    assert_eq!(home.sh(DESK, "cat ids/* text*"), "renewed\n1\n2\n2");
    home.sh(DESK, "put text 3");
    until("it still syncs", async || home.sh(PI, "cat text") == "3").await;
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_change_that_revives_the_file_keeps_the_erasure_open() {
    for (change, erased, revived) in [
        ("echo more >>papers/passport", &["docs/papers/passport"][..], "docs/papers/passport"),
        ("mv papers/passport id", &["docs/papers/passport"], "docs/id"),
        ("mv papers/passport id", &["docs/papers/other", "docs/papers/passport"], "docs/id"),
        ("mv papers/passport id", &["docs/papers"], "docs/id"),
    ] {
        let mut home = household(3).await;
        home.sh(DESK, &format!("put papers/passport '{SECRET}'; put papers/other 2; put text 1"));
        for machine in [DESK, PI] {
            run(&mut home, machine, "sync ~/docs --two-way").await;
        }
        home.machines.move_to(PI, 1);
        sleep(MOMENT).await;
        home.sh(PI, change);
        let _alone = try_run(&mut home, PI, "sync ~/docs").await;
        for path in erased {
            home.on(DESK).erase(path).await.expect("it begins");
        }
        home.machines.move_to(PI, 0);
        until("it is revived", async || home.on(NAS).cat(revived).await.is_ok()).await;
        home.confirm_on(&[NAS, PI], "docs").await;
        sleep(20 * GRACE).await;
        home.wait_for_wait(PI, Revived).await;

        home.on(PI).erase(revived).await.expect("it begins again");
        home.confirm_on(&[NAS, DESK], "docs").await;
        home.wait_until_erased(&[SECRET]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_file_that_was_moved_out_of_an_erased_subfolder_keeps_the_erasure_open() {
    for first in ["docs/a", "docs/b"] {
        let mut home = household(2).await;
        home.sh(NAS, "put papers/a first; put papers/b second; put papers/c third; put text 1");
        for machine in [NAS, DESK] {
            run(&mut home, machine, "sync ~/docs --two-way").await;
        }
        home.machines.move_to(DESK, 1);
        sleep(MOMENT).await;
        home.sh(DESK, "mv papers/a a; mv papers/b b");
        let _alone = try_run(&mut home, DESK, "sync ~/docs").await;
        home.on(NAS).erase("docs/papers").await.expect("it begins");
        home.machines.move_to(DESK, 0);
        until("they are revived", async || home.on(NAS).cat(first).await.is_ok()).await;
        home.confirm_on(&[DESK], "docs").await;
        home.wait_for_wait(DESK, Revived).await;

        home.on(DESK).erase(first).await.expect("it begins again");
        home.confirm_on(&[NAS], "docs").await;
        sleep(20 * GRACE).await;
        home.wait_for_wait(DESK, Revived).await;
    }
}

#[tokio::test(start_paused = true)]
async fn files_with_the_same_content_are_named_and_stay() {
    let mut home = with_secret(2).await;
    home.save(DESK, "travel", SECRET).await;
    home.put(NAS, "docs/copy", SECRET).await;
    home.on(NAS).share("travel").await.expect("a link");
    let erased_link = home.on(NAS).share("docs/passport").await.expect("a link");
    let old_link = home.on(NAS).share("docs@2/text").await.expect("a link");
    let before = home.versions(NAS, "docs").await;
    run(&mut home, NAS, "erase docs/passport --dry-run").await;
    assert_eq!(home.versions(NAS, "docs").await, before);

    let report = home.on(NAS).erase("docs/passport").await.expect("it begins");
    assert_eq!(report.same_content, ["docs/copy", "travel/text"]);
    assert_eq!((report.bytes, report.other_links.len(), report.revoked_links.len()), (0, 1, 1));
    home.confirm_on(&[DESK], "docs").await;
    home.wait_until_erased(&[]).await;
    home.wait_for_gc_cycle().await;
    home.wait_for_file("travel/text", SECRET).await;
    home.assert_kept(DESK, "docs", &without(before, |_, path| path == "passport")).await;
    assert!(home.on(NAS).download(&erased_link).await.is_err());
    assert_eq!(home.on(NAS).download(&old_link).await.unwrap(), "first");
}

#[tokio::test(start_paused = true)]
async fn a_link_that_was_made_offline_is_revoked_however_its_machine_agrees() {
    for (trash_period, confirming) in [(LONG, &[DESK, PI][..]), (30 * GRACE, &[][..])] {
        let mut home = Household::found_with(3, |settings| settings.trash_period = trash_period).await;
        save_secret(&home).await;
        run(&mut home, PI, "pin docs").await;
        home.machines.move_to(PI, 1);
        sleep(MOMENT).await;
        home.on(PI).share("docs/passport").await.expect("a link");
        home.on(NAS).erase("docs/passport").await.expect("it begins");
        home.machines.move_to(PI, 0);
        let is_asked = async || home.on(PI).status().await.notices.iter().any(|notice| notice.kind == "erasing");
        until("the request arrives", is_asked).await;
        home.confirm_on(confirming, "docs").await;
        home.wait_until_erased(&[SECRET]).await;
        home.assert_no_link_names("passport").await;
    }
}

#[tokio::test(start_paused = true)]
async fn links_to_a_former_path_are_revoked_and_those_to_other_files_stay() {
    let mut home = with_secret(2).await;
    home.on(NAS).share("docs/passport").await.expect("a link");
    run(&mut home, NAS, "mv docs/passport docs/id").await;
    home.on(NAS).share("docs/id").await.expect("a link");
    run(&mut home, NAS, "mv docs/id docs/scan").await;
    home.put(NAS, "docs/id", "another file").await;
    let other = home.on(NAS).share("docs/id").await.expect("a link");
    until("a link ends", async || !home.on(NAS).status().await.notices.is_empty()).await;

    assert_eq!(home.on(NAS).erase("docs/scan").await.expect("it begins").revoked_links.len(), 2);
    home.put(NAS, "docs/scan", "a later file").await;
    let later = home.on(NAS).share("docs/scan").await.expect("a link");
    home.confirm_on(&[DESK], "docs").await;
    home.wait_until_erased(&[SECRET]).await;
    home.assert_no_link_names("passport").await;
    assert_eq!(home.on(DESK).download(&other).await.unwrap(), "another file");
    assert_eq!(home.on(DESK).download(&later).await.unwrap(), "a later file");
}

#[tokio::test(start_paused = true)]
async fn copies_that_only_other_histories_or_other_names_have_are_named_and_stay() {
    let long = "p".repeat(240);
    let shortened = format!("docs/{} (conflict, desk, 2026-05-03 14.07).txt", &long[..216]);
    let erased = format!("docs/{long}.txt");
    let backup = format!("{erased}~");
    let mut home = with_secret(2).await;
    for name in ["camera", "removed"] {
        home.save(DESK, name, "a scan").await;
    }
    home.put(DESK, &format!("camera/{long}.txt~"), "the backup of another file").await;
    run(&mut home, DESK, &format!("mv camera/text {erased}")).await;
    run(&mut home, DESK, "rm removed").await;
    for (path, content) in [("docs/copy", "a scan"), (&backup, "a draft"), (&shortened, "an edit")] {
        home.put(DESK, path, content).await;
    }
    home.put(DESK, "docs/p (conflict, desk, 2026-05-03 14.07).txt", "another file").await;
    run(&mut home, DESK, "rm docs/copy").await;

    let report = home.on(DESK).erase(&erased).await.expect("it begins");
    assert_eq!(report.related, ["camera/text", "docs/copy", &shortened, &backup, "removed/text"]);
    assert_eq!((report.same_content.len(), report.bytes), (0, 0));
    home.wait_for_file(&backup, "a draft").await;
    for path in &report.related {
        home.on(DESK).erase(path).await.expect("a related path can be erased");
    }
    for name in ["docs", "camera", "removed"] {
        home.confirm_on(&[NAS], name).await;
    }
    home.wait_until_erased(&["a scan", "a draft", "an edit"]).await;
}

#[tokio::test(start_paused = true)]
async fn the_edited_files_of_an_erased_subfolder_are_not_named_as_copies() {
    let mut home = household(1).await;
    for content in ["first draft", "second draft"] {
        home.sh(NAS, "put text 1; put private/letter 2");
        home.write(NAS, "docs/private/diary", content);
        run(&mut home, NAS, "add ~/docs --name docs").await;
    }
    let report = home.on(NAS).erase("docs/private").await.expect("it begins");
    assert_eq!(report.related, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_search_for_copies_of_an_unreadable_file_is_incomplete() {
    let home = household(1).await;
    home.save(NAS, "docs", "first").await;
    home.put(NAS, "docs/passport", SECRET).await;
    let searched_all = async || {
        let request = serde_json::json!({ "reference": "docs/passport" });
        home.on(NAS).command::<ErasePreviewRequest>(request).await.expect("a preview").remove(0).searched_all
    };
    assert!(searched_all().await);
    lose(&home, home.stat(NAS, "docs/passport").await.0).await;
    assert!(!searched_all().await);
}

#[tokio::test(start_paused = true)]
async fn an_unrelated_folder_of_the_same_name_keeps_its_own_file_at_that_path() {
    let mut home = household(3).await;
    home.machines.move_to(PI, 1);
    sleep(MOMENT).await;
    home.write(PI, "docs/text", "unrelated");
    home.write(PI, "docs/passport", "another passport");
    let _alone = try_run(&mut home, PI, "add ~/docs --name docs --keep 1").await;
    home.save(NAS, "docs", "first").await;
    home.put(NAS, "docs/passport", SECRET).await;
    home.machines.move_to(PI, 0);
    home.settled().await;
    run(&mut home, PI, "rm pi/docs/passport").await;
    advance(LONG / 10).await;
    home.settled().await;

    let report = home.on(NAS).erase("nas/docs/passport").await.expect("it begins");
    assert_eq!(report.related, ["pi/docs/passport"]);
    home.confirm_on(&[DESK, PI], "nas/docs").await;
    home.wait_until_erased(&[SECRET]).await;
    run(&mut home, PI, "restore pi/docs/passport").await;
    home.wait_for_file("pi/docs/passport", "another passport").await;
}

#[tokio::test(start_paused = true)]
async fn a_loss_notice_is_dismissed_only_if_it_concerns_the_erased_file() {
    const AFTER_THE_DELETION: u64 = u64::MAX;
    for (at, expected) in [(0, &["docs/text"][..]), (AFTER_THE_DELETION, &["docs/passport", "docs/text"])] {
        let home = with_secret(2).await;
        for path in ["docs/passport", "docs/text"] {
            let notice = p2p_node::vfs::FsNotice::Lost { name: "docs".to_owned(), path: path.to_owned(), at };
            home.on(DESK).node.fs().names().give_notice(notice).await.expect("the store works");
        }
        home.on(NAS).erase("docs/passport").await.expect("it begins");
        home.confirm_on(&[DESK], "docs").await;
        home.wait_until_erased(&[SECRET]).await;
        let mut notices = Vec::from_iter(home.on(DESK).node.fs().notices().iter().map(ToString::to_string));
        notices.sort();
        let expected = expected.iter().map(|path| format!("The content of {path} was lost after it was written"));
        assert_eq!(notices, Vec::from_iter(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_under_another_key_is_named() {
    let mut home = household(1).await;
    let folders = [("plain", ""), ("sealed", "--encrypt"), ("vault", "--encrypt")];
    for (name, option) in folders {
        home.write(NAS, &format!("{name}/passport"), SECRET);
        home.write(NAS, &format!("{name}/same size"), &SECRET.to_uppercase());
        run(&mut home, NAS, &format!("add ~/{name} --name {name} {option}")).await;
    }
    let all = folders.map(|(name, _)| format!("{name}/passport"));
    for path in &all {
        let request = serde_json::json!({ "reference": path });
        let mut named = home.on(NAS).command::<ErasePreviewRequest>(request).await.unwrap().remove(0).related;
        named.push(path.clone());
        named.sort();
        assert_eq!(named, all);
    }
}

#[tokio::test(start_paused = true)]
async fn a_former_path_that_had_other_content_before_pruned_versions_is_named() {
    let mut home = household(1).await;
    home.save(NAS, "docs", "first").await;
    home.put(NAS, "docs/passport", SECRET).await;
    home.put(NAS, "docs/passport", "a newer scan").await;
    for number in 0..12 {
        home.put(NAS, &format!("docs/{number}"), "a letter").await;
    }
    run(&mut home, NAS, "mv docs/passport docs/id").await;
    advance(Duration::from_hours(25)).await;
    until("versions are pruned", async || home.on(NAS).cat("docs@5/text").await.is_err()).await;

    let report = home.on(NAS).erase("docs/id").await.expect("it begins");
    assert_eq!(report.related, ["docs/passport"]);
    home.on(NAS).erase("docs/passport").await.expect("the draft can be erased too");
    home.wait_until_erased(&[SECRET, "a newer scan"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_synced_folder_that_keeps_the_file_is_named() {
    for option in ["--exclude passport", "--pause"] {
        let mut home = household(2).await;
        home.sh(NAS, &format!("put ids/passport '{SECRET}'; put text 1"));
        for machine in [NAS, DESK] {
            run(&mut home, machine, "sync ~/docs --two-way").await;
        }
        until("it arrives", async || home.sh(DESK, "ls ids") == "passport").await;
        run(&mut home, DESK, &format!("sync ~/docs {option}")).await;
        home.on(NAS).erase("docs/ids/passport").await.expect("it begins");
        home.confirm_on(&[DESK], "docs").await;
        let is_named = async || {
            let notices = home.on(NAS).status().await.notices;
            notices.iter().any(|notice| notice.message.contains("in the synced folder on desk"))
        };
        until(option, is_named).await;
        assert_eq!(home.sh(DESK, "cat ids/passport"), SECRET);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_file_is_erased_from_the_trash_and_the_archive() {
    let removals = ["rm docs/passport", "rm docs", "add ~/docs --name docs --replace --keep 1"];
    // The chunks of a small folder are listed inline, and those of a larger one in a manifest.
    for (removal, other_files) in removals.into_iter().flat_map(|removal| [(removal, 0), (removal, 20)]) {
        let mut home = household(3).await;
        (0..other_files).for_each(|file| drop(home.write(NAS, &format!("docs/{file}"), &format!("file {file}"))));
        save_secret(&home).await;
        home.restart_with(PI, |settings| settings.archive = Some(true)).await;
        home.put(NAS, "docs/draft", "a draft").await;
        run(&mut home, NAS, "rm docs/draft").await;
        sleep(2 * GRACE).await;
        run(&mut home, NAS, removal).await;
        sleep(4 * GRACE).await;

        assert!(!home.on(DESK).erase("docs/passport").await.expect(removal).current);
        home.confirm_on(&[NAS, PI], "docs").await;
        home.wait_until_erased(&[SECRET, "passport"]).await;
        if removal == "rm docs" {
            run(&mut home, PI, "restore docs").await;
        }
        run(&mut home, PI, "restore docs@4/draft").await;
        home.wait_for_file("docs/draft", "a draft").await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_other_machines_can_restore_what_an_intruder_erases_for_their_trash_period() {
    let period = 30 * GRACE;
    let mut home = Household::found_with(3, |settings| settings.trash_period = period).await;
    home.write(DESK, "docs/taxes/2025", "tax return");
    home.write(DESK, "docs/letters/1", "a letter");
    home.save(DESK, "docs", "first").await;
    home.wait_for_file("docs/text", "first").await;
    home.machines.kill(PI).await;
    for path in ["docs/taxes", "docs/letters"] {
        home.on(DESK).erase(path).await.expect("it begins");
    }
    sleep(10 * GRACE).await;
    home.machines.start(PI).await;
    home.machines.kill(NAS).await;
    sleep(10 * GRACE).await;

    let notices = home.on(PI).status().await.notices;
    assert_eq!(Vec::from_iter(notices.iter().map(|notice| &*notice.kind)), ["erasing", "erasing"]);
    let _lacks_the_copy_of_the_nas = try_run(&mut home, PI, "restore docs/taxes").await;
    home.machines.start(NAS).await;
    home.wait_until_erased(&["a letter"]).await;
    home.wait_for_file("docs/taxes/2025", "tax return").await;
    until("the notices are gone", async || home.on(PI).status().await.notices.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn locking_out_the_machine_that_asked_cancels_an_erasure() {
    let mut home = with_secret(3).await;
    home.on(DESK).erase("docs/passport").await.expect("it begins");
    sleep(MOMENT).await;
    home.machines.kill(DESK).await;
    let recovery = home.machines.recovery_file();
    run(&mut home, NAS, &format!("network rotate --without desk --recovery-file {}", recovery.display())).await;
    assert_eq!(home.on(NAS).erasure_waits().await, []);
    assert!(home.on(NAS).status().await.notices.iter().all(|notice| notice.kind != "erasing"));
    run(&mut home, NAS, "restore docs/passport").await;
}

#[tokio::test(start_paused = true)]
async fn the_versions_of_a_departed_machine_are_copied_without_the_file() {
    for departure in ["forget desk", "rotate --without desk"] {
        let mut home = with_secret(3).await;
        home.put(DESK, "docs/draft", "a draft").await;
        home.rm(DESK, "docs/draft").await;
        sleep(MOMENT).await;
        home.machines.kill(DESK).await;
        let recovery = home.machines.recovery_file();
        sleep(MOMENT).await;
        run(&mut home, NAS, &format!("network {departure} --recovery-file {}", recovery.display())).await;
        let before = home.versions(NAS, "docs").await;

        assert_eq!(home.on(PI).erase("docs/passport").await.expect("it begins").departed.len(), 1, "{departure}");
        home.confirm_on(&[NAS], "docs").await;
        home.wait_until_erased(&[SECRET, "passport"]).await;
        home.assert_kept(NAS, "docs", &without(before, |_, path| path == "passport")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_is_restored_from_an_image_does_not_bring_the_file_back() {
    let mut home = with_secret(3).await;
    let image = home.machines.image(DESK);
    home.on(NAS).erase("docs/passport").await.expect("it begins");
    home.confirm_on(&[DESK, PI], "docs").await;
    home.wait_until_erased(&[SECRET]).await;
    let erased = home.versions(NAS, "docs").await;
    home.machines.replace_disk(DESK, image).await;
    home.machines.start(DESK).await;
    sleep(10 * GRACE).await;
    assert_eq!(home.versions(DESK, "docs").await, erased);
    assert!(!home.on(DESK).stores_text(SECRET).await);
}

#[tokio::test(start_paused = true)]
async fn a_kill_at_any_moment_loses_no_version_and_the_job_resumes() {
    let mut home = household(2).await;
    for milliseconds in (0..).step_by(2) {
        let name = format!("docs-{milliseconds}");
        let secret = format!("{SECRET} in {name}.");
        home.write(NAS, &format!("{name}/passport"), &secret);
        for text in ["first", "second", "third"] {
            home.save(NAS, &name, text).await;
        }
        let expected = without(home.versions(NAS, &name).await, |_, path| path == "passport");
        let path = format!("{name}/passport");
        let has_ended = timeout(Duration::from_millis(milliseconds), home.on(NAS).erase(&path)).await.is_ok();
        home.machines.kill(NAS).await;
        home.machines.start(NAS).await;
        home.settled().await;
        if home.on(NAS).erasure_waits().await.is_empty() {
            home.on(NAS).erase(&path).await.expect("it begins");
        }
        home.confirm_on(&[DESK], &name).await;
        home.wait_until_erased(&[&secret]).await;
        home.assert_kept(DESK, &name, &expected).await;
        if has_ended {
            assert!(milliseconds > 4, "the command took only {milliseconds} ms");
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_erased_is_refused_and_changes_nothing() {
    let mut home = with_secret(2).await;
    home.write(DESK, "outbox/passport", SECRET);
    run(&mut home, DESK, "sync ~/outbox").await;
    sleep(MOMENT).await;
    for (machine, line, words) in [
        (NAS, "erase docs", "rm --now docs"),
        (NAS, "erase docs/pasport", "pasport"),
        (NAS, "erase --confirm docs", "machine has asked"),
        (NAS, "erase outbox/passport", "desk"),
        (DESK, "erase outbox/passport", "outbox"),
    ] {
        let failure = try_run(&mut home, machine, line).await.expect_err(line);
        assert!(failure.message.contains(words), "{failure:?}");
        assert_eq!(home.on(NAS).erasure_waits().await, []);
    }

    std::fs::remove_file(home.machines.home(DESK, "outbox/passport")).unwrap();
    home.write(DESK, "outbox/letter", "a letter");
    run(&mut home, DESK, "sync ~/outbox --confirm").await;
    home.on(NAS).erase("outbox/passport").await.expect("the folder no longer supplies it");
    home.on(NAS).erase("docs/passport").await.expect("it begins");
    assert!(try_run(&mut home, NAS, "mv docs papers").await.expect_err("it would copy").message.contains("erased"));
    home.confirm_on(&[DESK], "outbox").await;
    home.confirm_on(&[DESK], "docs").await;
    home.wait_until_erased(&[SECRET]).await;
    run(&mut home, NAS, "mv docs papers").await;
}

#[tokio::test(start_paused = true)]
async fn a_current_file_at_a_former_path_is_named_and_stays() {
    let mut home = with_secret(2).await;
    run(&mut home, NAS, "mv docs/passport docs/id").await;
    home.put(NAS, "docs/passport", SECRET).await;
    assert_eq!(home.on(NAS).erase("docs/id").await.expect("it begins").same_content, ["docs/passport"]);
    home.wait_for_file("docs/passport", SECRET).await;
}

/// Each step makes one version. Only the files with the content `secret` belong to the erased entry.
#[tokio::test(start_paused = true)]
async fn a_file_that_was_moved_away_from_the_erased_path_keeps_its_history() {
    const DRAFTS: &str = "put w/a draft | put w/a final";
    for (steps, erased) in [
        (format!("{DRAFTS} | mv w/a w/b | put w/a secret"), "w/a"),
        (format!("{DRAFTS} | mv w/a w/b; put w/a secret"), "w/a"),
        (format!("{DRAFTS} | mv w/a b | put b edited | mv b c | put w/a secret | rm w/a"), "w/a"),
        (format!("put w/a secret | rm w/a | {DRAFTS} | mv w/a b"), "w/a"),
        (format!("put x older | mv x w/a | {DRAFTS} | mv w/a b | put x secret | mv x w/a"), "w/a"),
        (format!("{DRAFTS} | mv w old | put w/a secret"), "w/a"),
        (format!("{DRAFTS} | mv w old | put w/c secret"), "w"),
        (format!("put w/c secret; put w/d/e secret | {DRAFTS} | mv w/a b"), "w"),
        // These files do not live on, or are the erased file itself.
        ("put w/a secret | mv w/a b | rm b | put w/a secret2".to_owned(), "w/a"),
        ("put w/a secret | mv w/a b | put b secret2 | mv b w/a".to_owned(), "w/a"),
        ("put w/a secret | put w/a saved | mv w/a w/a.bak; put w/a secret2".to_owned(), "w/a"),
    ] {
        let mut home = household(1).await;
        home.sh(NAS, "put text 1; put w/other secret0");
        for step in steps.split('|') {
            home.sh(NAS, step);
            run(&mut home, NAS, "add ~/docs --name docs").await;
        }
        let mut expected = home.versions(NAS, "docs").await;
        for tree in expected.values_mut() {
            tree.retain(|path, content| match content.trim() {
                "secret0" => erased != "w" || path != "w/other" || steps.contains("mv w old"),
                "saved" => path != erased,
                _ => !content.starts_with("secret") || steps.contains("rm b") && path == "b",
            });
        }

        home.on(NAS).erase(&format!("docs/{erased}")).await.expect(&steps);
        home.wait_until_erased(&[]).await;
        let mut found = home.versions(NAS, "docs").await;
        found.retain(|version, _| expected.contains_key(version));
        assert_eq!(found, expected, "{steps}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_former_path_of_a_current_file_is_refused() {
    let mut home = with_secret(2).await;
    run(&mut home, NAS, "mv docs/passport docs/id").await;
    let failure = try_run(&mut home, NAS, "erase docs/passport").await.expect_err("it would erase the history of id");
    assert!(failure.message.contains("was moved to docs/id"), "{failure:?}");
    assert_eq!(home.on(NAS).cat("docs@2/passport").await.unwrap(), SECRET);
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_an_offline_machine_has_renamed_is_covered() {
    let mut home = with_secret(3).await;
    home.machines.move_to(PI, 1);
    sleep(MOMENT).await;
    home.on(NAS).erase("docs/passport").await.expect("it begins");
    sleep(MOMENT).await;
    let _alone = try_run(&mut home, PI, "mv docs papers").await;
    assert_eq!(home.on(PI).cat("papers/passport").await.unwrap(), SECRET);
    home.machines.move_to(PI, 0);
    home.confirm_on(&[DESK, PI], "docs").await;
    home.wait_until_erased(&[SECRET]).await;
    home.wait_for_file("papers/text", "second").await;
}

#[tokio::test(start_paused = true)]
async fn a_pin_of_a_pruned_version_is_awaited() {
    let mut home = with_secret(2).await;
    run(&mut home, DESK, "pin docs@2").await;
    home.write(NAS, "docs/passport", "a newer scan");
    run(&mut home, NAS, "add ~/docs --name docs --replace").await;
    for machine in [NAS, DESK] {
        run(&mut home, machine, "forget docs --before now --yes").await;
    }
    sleep(4 * GRACE).await;
    home.on(NAS).erase("docs/passport").await.expect("it begins");
    home.confirm_on(&[DESK], "docs").await;
    home.wait_for_wait(DESK, Pin).await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_out_ends_an_erasure_that_only_some_have_agreed_to() {
    let mut home = with_secret(3).await;
    home.on(DESK).erase("docs/passport").await.expect("it begins");
    home.confirm_on(&[PI], "docs").await;
    home.machines.kill(DESK).await;
    let recovery = home.machines.recovery_file();
    run(&mut home, NAS, &format!("network rotate --without desk --recovery-file {}", recovery.display())).await;
    let is_told = async || home.on(PI).status().await.notices.iter().any(|notice| notice.kind == "not_erased");
    until("the exception is named", is_told).await;
    assert_eq!(home.on(PI).erasure_waits().await, []);
}

#[tokio::test(start_paused = true)]
async fn only_the_requests_that_were_shown_are_confirmed_and_nothing_is_revised_alone() {
    let mut home = with_secret(3).await;
    home.machines.move_to(NAS, 1);
    sleep(MOMENT).await;
    home.on(NAS).erase("docs/passport").await.expect("it begins");
    assert_eq!(home.on(NAS).cat("docs@2/passport").await.unwrap(), SECRET, "no other machine has a revision");
    home.machines.move_to(NAS, 0);
    sleep(10 * MOMENT).await;
    home.on(DESK).erase("docs/text").await.expect("it begins");
    sleep(MOMENT).await;
    let request = serde_json::json!({ "reference": "docs", "confirm": true });
    let requests = home.on(PI).command::<ErasePreviewRequest>(request).await.unwrap().remove(0).requests;
    assert_eq!(requests[0].paths, ["docs/passport"]);
    let request = serde_json::json!({ "reference": "docs", "confirm": true, "only": [requests[0].id] });
    home.on(PI).command::<EraseRequest>(request).await.expect("it is confirmed");
    let notices = home.on(PI).status().await.notices;
    assert_eq!(notices.iter().filter(|notice| notice.kind == "erasing").count(), 1);
}
