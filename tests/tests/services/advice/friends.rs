//! Tests backups at a friend's, and the remedies for their findings. The `owner` writes the backup `next-door`, and the
//! `keeper` keeps it for the friend `neighbours`.

use std::{path::PathBuf, process::Command};

use p2p_node::{
    backup::BackupError,
    report::{FriendLine, FriendState, rfc3339_in},
};
use p2p_protocol::admission::JoinCode;
use p2p_tests::{
    drive::missing_program,
    process::{
        CommandOutput, text,
        tree::{snapshot, write_random},
    },
};
use serde_json::Value;
use tokio::sync::Notify;

use super::*;

const MIB: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(86_400);

async fn report(home: &mut Household, line: &str) -> Value {
    serde_json::from_str(&try_run(home, NAS, line).await.expect("the command succeeds")).expect("one line of JSON")
}

async fn assert_refused(home: &mut Household, line: &str, words: &str) {
    let failure = try_run(home, NAS, line).await.expect_err(line);
    assert!(failure.message.contains(words), "{failure:?}");
}

/// Runs `friend add`, and returns the code.
pub(super) async fn offer(keeper: &mut Household, options: &str) -> String {
    text(&report(keeper, &format!("friend add neighbours {options}")).await["code"])
}

fn recovery(home: &Household) -> String {
    format!("--recovery-file {}", home.machines.recovery_file().display())
}

/// Adds the backup, waits for its first run, and returns its password.
pub(super) async fn back_up(owner: &mut Household, code: &str, options: &str) -> String {
    let added = report(owner, &format!("backup add next-door {code} {} {options}", recovery(owner))).await;
    run(owner, NAS, "backup run next-door").await;
    sleep(MOMENT).await;
    text(&added["password"])
}

async fn kept(keeper: &Household) -> FriendLine {
    keeper.on(NAS).node.friends().list().await.remove(0)
}

async fn directory(keeper: &Household) -> PathBuf {
    kept(keeper).await.dir.expect("it is no relay").into()
}

async fn add_random(home: &Household, path: &str, seed: u64, bytes: u64) {
    write_random(&home.write(NAS, &format!("docs/{path}"), ""), seed, bytes);
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
}

/// Lets days pass on both the date and the running time of all machines.
async fn pass_days(date: &SimulatedDate, days: u32) {
    let end = date::since_epoch() + DAY * days;
    tokio::time::advance(DAY * days).await;
    date.set(end);
    sleep(4 * MOMENT).await;
}

async fn backup_findings(home: &Household) -> Vec<String> {
    let summaries = findings(&home.on(NAS)).await.into_iter().map(|finding| finding.report.summary);
    summaries.filter(|summary| summary.contains("backup") || summary.contains("friend")).collect()
}

fn contains_any(directory: &Path, secrets: &[&str]) -> bool {
    files_below(directory).iter().any(|path| {
        let content = fs::read(path).unwrap_or_default();
        let all = [path.as_os_str().as_encoded_bytes(), &content].concat();
        secrets.iter().any(|secret| all.windows(secret.len()).any(|window| window == secret.as_bytes()))
    })
}

#[tokio::test(start_paused = true)]
async fn after_a_fire_a_new_code_and_the_recovery_code_restore_everything() {
    let mut owner = with_docs(2).await;
    let mut keeper = Household::found_next_door(2).await;
    owner.save(DESK, "love-letters", "my dearest").await;
    owner.wait_for_file("love-letters/text", "my dearest").await;
    let code = offer(&mut keeper, "--size 100M").await;
    let password = back_up(&mut owner, &code, "").await;

    let [own, other] = [&owner, &keeper].map(|home| home.on(NAS).node);
    assert!(!contains_any(other.data_dir(), &["love-letters", "my dearest", own.network_id(), &password]));
    assert!(!contains_any(own.data_dir(), &[other.network_id()]));
    assert!(JoinCode::parse(&code).is_err());
    assert_eq!((owner.on(NAS).status().await.known_peers, keeper.on(NAS).status().await.known_peers), (1, 0));
    drop(own);
    for machine in [NAS, DESK] {
        owner.machines.kill(machine).await;
    }

    let mut heir = Household::found_next_door(3).await;
    let code = offer(&mut keeper, "").await;
    let wrong = format!("backup restore {code} {}", recovery(&heir));
    assert_refused(&mut heir, &wrong, "does not open").await;
    run(&mut heir, NAS, &format!("backup restore {code} {}", recovery(&owner))).await;
    heir.wait_for_file("love-letters/text", "my dearest").await;
    heir.wait_for_file("docs/text", "first text").await;

    run(&mut heir, NAS, &format!("backup add next-door {code} {}", recovery(&owner))).await;
    let file = heir.machines.recovery_file();
    user(&mut heir, NAS)
        .filling("TARGET", &code)
        .filling("FILE", file.display())
        .cure(FindingKind::BackupHasOldCode)
        .await;
    heir.save(NAS, "docs", "second text").await;
    run(&mut heir, NAS, "backup run next-door").await;
    let mut grandchild = Household::found_next_door(4).await;
    run(&mut grandchild, NAS, &format!("backup restore {code} {}", recovery(&heir))).await;
    grandchild.wait_for_file("docs/text", "second text").await;
}

#[tokio::test(start_paused = true)]
async fn only_backup_add_claims_a_code_and_only_once() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    let mut other = Household::found_next_door(3).await;
    let cancelled = offer(&mut keeper, "--size 100M").await;
    let code = offer(&mut keeper, "").await;
    assert_refused(&mut keeper, &format!("backup add self {code}"), "this machine has printed").await;
    assert_refused(&mut owner, &format!("backup add next-door {cancelled}"), "newer code").await;
    let foreign = format!("backup add next-door {code} {}", recovery(&other));
    assert_refused(&mut owner, &foreign, "not this network's").await;
    assert_eq!(kept(&keeper).await.state, FriendState::Offered);
    back_up(&mut owner, &code, "").await;
    assert_refused(&mut other, &format!("backup add mine {code} {}", recovery(&owner)), "already used").await;

    // A trial restore with a new code leaves the writer in place.
    let newer = offer(&mut keeper, "--size 200M").await;
    run(&mut other, NAS, &format!("backup restore {newer} {}", recovery(&owner))).await;
    other.wait_for_file("docs/text", "first text").await;
    owner.save(NAS, "docs", "second text").await;
    assert_eq!(report(&mut owner, "backup run next-door").await["quota"]["size"], kept(&keeper).await.size);

    run(&mut other, NAS, &format!("backup add mine {newer} {}", recovery(&owner))).await;
    assert_refused(&mut owner, "backup run next-door", "taken the backup over").await;
    assert_refused(&mut keeper, "friend rm neighbours", "--yes").await;
    let repository = directory(&keeper).await;
    run(&mut keeper, NAS, "friend rm neighbours --yes").await;
    assert!(!repository.parent().expect("the friend's directory").exists());
}

#[tokio::test(start_paused = true)]
async fn the_keeper_stores_nothing_that_is_forbidden() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "--every 30d").await;
    let repository = directory(&keeper).await;
    let before = snapshot(&repository);
    let attempts = owner.on(NAS).node.backups().service().write_forbidden_files("next-door").await.expect("it runs");
    let is_refused = |attempt: &Result<_, _>| matches!(attempt, Err(BackupError::Refused { .. }));
    assert!(attempts.len() == 4 && attempts.iter().all(is_refused), "{attempts:?}");
    assert!(snapshot(&repository) == before);
}

#[test]
fn a_rewind_undoes_the_deletion_of_everything_after_31_days() {
    with_date(async |date| {
        let mut owner = with_docs(1).await;
        let mut keeper = Household::found_next_door(2).await;
        add_random(&owner, "film", 1, MIB).await;
        let password = back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "--every 90d").await;
        let before = rfc3339_in(Duration::ZERO);
        sleep(MOMENT).await;
        add_random(&owner, "film", 2, MIB).await;
        run(&mut owner, NAS, "backup run next-door").await;
        owner.on(NAS).node.backups().service().delete_everything("next-door").await.expect("it may delete");
        let repository = directory(&keeper).await;
        assert_eq!(files_below(&repository.join("keys")).len(), 0);
        keeper.restart_with(NAS, |_| ()).await;
        pass_days(date, 31).await;
        assert!(keeper.on(NAS).status().await.alerts.iter().any(|alert| alert.kind == "friend"));

        let unclaimed = offer(&mut keeper, "").await;
        // A date after the deletions brings back only the key and the configuration, and frees nothing.
        let late = report(&mut keeper, &format!("friend rewind neighbours {}", rfc3339_in(Duration::ZERO))).await;
        assert_eq!(late["restored_files"], 2);
        assert_refused(&mut keeper, &format!("friend rewind neighbours {}", rfc3339_in(DAY)), "in the future").await;
        sleep(MOMENT).await;
        assert_refused(&mut keeper, "friend rewind neighbours now", "has not changed").await;
        pass_days(date, 1).await;
        user(&mut keeper, NAS).filling("DATE", before).cure(FindingKind::FriendDeleted).await;
        assert_eq!(files_below(&repository.join("snapshots")).len(), 1, "the later snapshot is set aside");
        if missing_program(&["restic"]).is_none() || !p2p_tests::may_skip() {
            let mut restic = Command::new("restic");
            restic.env("RESTIC_PASSWORD", password).args(["--no-cache", "check", "--read-data", "-r"]).arg(&repository);
            CommandOutput::run(restic).ok();
        }
        assert_refused(&mut owner, "backup run next-door", "rewound").await;
        assert_refused(&mut owner, &format!("backup add next-door {unclaimed}"), "newer code").await;
        back_up(&mut owner, &offer(&mut keeper, "").await, "").await;
        let verified = report(&mut owner, "backup verify next-door").await;
        assert!(verified["warnings"].to_string().contains("Unless a friend's rewind"), "{verified}");
    });
}

#[test]
fn dismissed_deletions_are_freed_after_30_days_of_running() {
    with_date(async |date| {
        let mut owner = with_docs(1).await;
        let mut keeper = Household::found_next_door(2).await;
        add_random(&owner, "film", 1, MIB).await;
        back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "--every 900d").await;
        let before = rfc3339_in(Duration::ZERO);
        sleep(MOMENT).await;
        owner.on(NAS).node.backups().service().delete_everything("next-door").await.expect("it may delete");
        keeper.join(NAS).await;
        keeper.save(NAS, "own", "text").await;
        keeper.machines.kill(DESK).await;
        until("desk is missed", async || keeper.on(NAS).status().await.alerts.iter().any(|it| it.kind == "away")).await;
        run(&mut keeper, NAS, "status --dismiss").await;
        assert!(kept(&keeper).await.mass_deletion.is_some(), "that was meant for the other alert");
        user(&mut keeper, NAS).choosing("If they meant to").cure(FindingKind::FriendDeleted).await;
        date.set(date::since_epoch() + 100 * DAY);
        pass_days(date, 29).await;
        assert!(kept(&keeper).await.deleted_bytes > MIB, "a jump of the date frees nothing");
        pass_days(date, 2).await;
        assert_eq!(kept(&keeper).await.deleted_bytes, 0);
        assert_eq!(files_below(&directory(&keeper).await).len(), 2, "the key and the configuration stay");
        assert_refused(&mut keeper, &format!("friend rewind neighbours {before}"), "already been freed").await;
    });
}

#[test]
fn two_households_swap_space_for_90_days_without_a_command() {
    with_date(async |date| {
        let mut homes = [Household::found_next_door(1).await, Household::found_next_door(2).await];
        for (own, other) in [(0, 1), (1, 0)] {
            add_random(&homes[own], "film", own as u64, 24 * MIB).await;
            let code = offer(&mut homes[other], "--size 40MiB").await;
            back_up(&mut homes[own], &code, "").await;
        }
        let mut used = Vec::new();
        for day in 0..90 {
            for home in &homes {
                home.put(NAS, "docs/diary", &incompressible_text(&day.to_string(), 80_000)).await;
            }
            pass_days(date, 1).await;
            for home in &homes {
                assert_eq!(backup_findings(home).await, [""; 0], "day {day}");
            }
            used.push(kept(&homes[0]).await.used);
        }
        // Snapshots are kept for 31 days and their files for 30 more, so only the last weeks show that space returns.
        assert!(used[89] - used[69].min(used[89]) < (used[25] - used[5]) / 2, "{used:?}");
        for home in &mut homes {
            assert!(report(home, "backup verify next-door").await["snapshots"].as_u64() > Some(30));
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_full_quota_warns_and_then_refuses_until_it_is_raised() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    add_random(&owner, "film", 1, 7 * MIB).await;
    back_up(&mut owner, &offer(&mut keeper, "--size 8MiB").await, "--every 30d").await;
    add_random(&owner, "sequel", 2, 2 * MIB).await;
    assert_refused(&mut owner, "backup run next-door", "used up").await;
    assert!(kept(&keeper).await.used <= 8 * MIB);
    assert_eq!(report(&mut owner, "backup").await["quota"]["used"], kept(&keeper).await.used);
    run(&mut owner, NAS, "backup verify next-door").await;

    let asked = Notify::new();
    let ask = |act: &Act| matches!(act, Act::RaiseFriendsQuota(..)).then(|| asked.notify_one()).is_some();
    let mut follower = user(&mut owner, NAS).by_hand(ask);
    let raising = asked.notified().then(|()| offer(&mut keeper, "--size 20MiB"));
    tokio::join!(follower.cure(FindingKind::BackupNearlyFull), raising);
    drop(follower);
    assert_eq!(backup_findings(&owner).await, [""; 0]);

    offer(&mut keeper, "--size 2MiB").await;
    owner.rm_now(NAS, "docs").await;
    run(&mut owner, NAS, "backup prune next-door").await;
    assert!(kept(&keeper).await.deleted_bytes > 9 * MIB, "a backup above its quota can shrink");
}

#[tokio::test(start_paused = true)]
async fn the_directory_can_be_moved_or_replaced() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    let [private, old, new] = ["private", "old", "new"].map(|name| keeper.machines.home(NAS, name));
    copy_quick_repository("red", &private);
    let mistake = report(&mut keeper, "friend add neighbours --size 100M --dir ~/private").await;
    assert!(mistake["warnings"].to_string().contains("already holds"), "{mistake}");
    run(&mut keeper, NAS, "friend rm neighbours --yes").await;
    assert!(private.join("config").exists());

    back_up(&mut owner, &offer(&mut keeper, "--size 100M --dir ~/old").await, "--every 30d").await;
    let written = kept(&keeper).await.written;
    let copy = |path: &PathBuf| {
        let copy = new.join(path.strip_prefix(&old).expect("it is inside"));
        fs::create_dir_all(copy.parent().expect("a folder")).and_then(|()| fs::copy(path, copy)).expect("a new file");
    };
    let (packs, rest): (Vec<_>, _) = files_below(&old).into_iter().partition(|path| path.starts_with(old.join("data")));
    rest.iter().for_each(copy);
    assert_refused(&mut keeper, "friend add neighbours --dir ~/new", "is only in").await;
    packs.iter().for_each(copy);
    offer(&mut keeper, "--dir ~/new").await;
    assert_eq!(kept(&keeper).await.written, written);
    run(&mut owner, NAS, "backup verify next-door").await;

    fs::remove_dir_all(&new).expect("it is there");
    assert_refused(&mut keeper, "friend add neighbours --dir ~/new", "not plugged in").await;
    fs::create_dir(&new).expect("a new disk");
    let code = offer(&mut keeper, "--dir ~/new").await;
    assert_refused(&mut owner, "backup run next-door", "backup rm next-door").await;
    run(&mut owner, NAS, "backup rm next-door").await;
    back_up(&mut owner, &code, "").await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_is_gone_stays_failed_while_the_friend_is_offline() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    let [old, new] = ["old", "new"].map(|name| keeper.machines.home(NAS, name));
    fs::create_dir_all(&old).expect("a disk");
    back_up(&mut owner, &offer(&mut keeper, "--size 100M --dir ~/old").await, "--every 30d").await;
    fs::remove_dir_all(old).expect("it is there");
    fs::create_dir(new).expect("a new disk");
    offer(&mut keeper, "--dir ~/new").await;
    assert_refused(&mut owner, "backup run next-door", "no restic repository").await;

    keeper.machines.kill(NAS).await;
    assert_refused(&mut owner, "backup run next-door", "cannot be used now").await;
    assert_eq!(report(&mut owner, "backup").await["state"], "failed");
    owner.restart_with(NAS, |_| ()).await;
    assert_eq!(report(&mut owner, "backup").await["state"], "failed");
}

#[test]
fn the_writer_learns_that_the_keeper_has_removed_the_friend() {
    with_date(async |date| {
        // For how many days the writer is offline from before the removal, and whether it is told.
        for (offline_days, is_told) in [(None, true), (Some(1), true), (Some(31), false)] {
            let mut owner = with_docs(1).await;
            let mut keeper = Household::found_next_door(2).await;
            back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "--every 90d").await;
            let friends = keeper.on(NAS).node.data_dir().join("friends");
            if offline_days.is_some() {
                owner.machines.kill(NAS).await;
            }
            run(&mut keeper, NAS, "friend rm neighbours --yes").await;
            if let Some(days) = offline_days {
                keeper.restart_with(NAS, |_| ()).await;
                assert!(keeper.on(NAS).node.friends().list().await.is_empty());
                assert!(!files_below(&friends).is_empty());
                pass_days(date, days).await;
                owner.machines.start(NAS).await;
            }
            until("the keeper has forgotten the friend", async || files_below(&friends).is_empty()).await;
            owner.restart_with(NAS, |_| ()).await;
            let backup = report(&mut owner, "backup").await;
            assert_eq!(backup["state"] == "failed", is_told, "{backup}");
            assert_eq!(backup["problem"].to_string().contains("ended the friendship"), is_told, "{backup}");
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_writer_whose_port_is_reused_is_told_and_can_start_again() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    let options = "--size 100M --port 21000";
    back_up(&mut owner, &offer(&mut keeper, options).await, "--every 90d").await;
    owner.machines.kill(NAS).await;
    run(&mut keeper, NAS, "friend rm neighbours --yes").await;
    let code = offer(&mut keeper, options).await;
    keeper.restart_with(NAS, |_| ()).await;
    owner.machines.start(NAS).await;
    let is_advice = |finding: &Finding| finding.report.notes.iter().any(|note| note.contains("backup rm next-door"));
    until("the writer is told", async || findings(&owner.on(NAS)).await.iter().any(is_advice)).await;
    run(&mut owner, NAS, "backup rm next-door").await;
    back_up(&mut owner, &code, "").await;
    assert_eq!(kept(&keeper).await.port, 21000);
}

#[tokio::test(start_paused = true)]
async fn an_absent_repository_is_gone_unless_its_disk_can_be_unplugged() {
    for (options, words, state) in [("", "no restic repository", "failed"), ("--dir ~/disk", "not plugged in", "ok")] {
        let mut owner = with_docs(1).await;
        let mut keeper = Household::found_next_door(2).await;
        fs::create_dir_all(keeper.machines.home(NAS, "disk")).expect("a disk");
        back_up(&mut owner, &offer(&mut keeper, &format!("--size 100M {options}")).await, "--every 30d").await;
        fs::remove_dir_all(directory(&keeper).await).expect("it is there");
        assert!(kept(&keeper).await.problem.is_some_and(|problem| problem.contains(words)));
        assert_refused(&mut owner, "backup run next-door", words).await;
        assert_eq!(report(&mut owner, "backup").await["state"], state);
        if state == "failed" {
            run(&mut owner, NAS, "backup rm next-door").await;
            back_up(&mut owner, &offer(&mut keeper, "").await, "").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_keeper_is_not_drained_while_it_has_a_backup() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    keeper.join(NAS).await;
    back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "").await;
    assert_refused(&mut keeper, "drain", "backup of neighbours").await;
    run(&mut keeper, NAS, "friend rm neighbours --yes").await;
    run(&mut keeper, NAS, "drain").await;
}

#[test]
fn a_backup_is_not_complete_as_of_a_time_after_a_save_that_it_lacks() {
    with_date(async |date| {
        let mut owner = with_docs(2).await;
        let mut keeper = Household::found_next_door(2).await;
        back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "--every 30d").await;
        owner.machines.move_to(DESK, 1);
        sleep(MOMENT).await;
        owner.write(DESK, "thesis", "written on a train");
        let _alone = try_run(&mut owner, DESK, "add ~/thesis --name thesis").await;
        let saved = rfc3339_in(Duration::ZERO);
        pass_days(date, 1).await;
        run(&mut owner, NAS, "backup run next-door").await;
        owner.machines.move_to(DESK, 0);
        owner.wait_for_file("thesis", "written on a train").await;
        assert!(text(&report(&mut owner, "backup").await["complete_as_of"]) <= saved);
        run(&mut owner, NAS, "backup run next-door").await;
        assert!(text(&report(&mut owner, "backup").await["complete_as_of"]) > saved);
    });
}

#[test]
fn both_sides_report_a_day_apart() {
    with_date(async |date| {
        let mut owner = with_docs(1).await;
        let mut keeper = Household::found_next_door(2).await;
        back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "").await;
        let asked = Notify::new();
        let ask = |act: &Act| matches!(act, Act::WakeFriend(..)).then(|| asked.notify_one()).is_some();

        keeper.machines.kill(NAS).await;
        sleep(4 * MOMENT).await;
        assert_eq!(backup_findings(&owner).await, [""; 0]);
        pass_days(date, 1).await;
        let waking = asked.notified().then(|()| keeper.machines.start(NAS));
        let mut follower = user(&mut owner, NAS).by_hand(ask);
        let (finding, ()) = tokio::join!(follower.cure(FindingKind::KeeperApart), waking);
        assert!(finding.report.advice[1].contains("--connect HOST:PORT"), "{finding:?}");
        drop(follower);

        owner.machines.kill(NAS).await;
        sleep(4 * MOMENT).await;
        pass_days(date, 1).await;
        keeper.restart_with(NAS, |_| ()).await;
        let waking = asked.notified().then(|()| owner.machines.start(NAS));
        let mut follower = user(&mut keeper, NAS).by_hand(ask);
        tokio::join!(follower.cure(FindingKind::FriendApart), waking);
    });
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_was_seeded_from_a_disk_is_not_sent_again() {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    add_random(&owner, "film", 1, 4 * MIB).await;
    let seed = format!("backup add usb ~/usb {}", recovery(&owner));
    run(&mut owner, NAS, &seed).await;
    run(&mut owner, NAS, "backup run usb").await;
    run(&mut owner, NAS, "backup rm usb").await;
    keeper.write(NAS, "notes", "the keeper's own");
    fs::rename(owner.machines.home(NAS, "usb"), keeper.machines.home(NAS, "seed")).expect("it is there");
    assert_refused(&mut keeper, "friend add neighbours --size 100M --dir ~/", "").await;
    let code = offer(&mut keeper, "--size 100M --dir ~/seed").await;
    let seeded = kept(&keeper).await.used;
    back_up(&mut owner, &code, "").await;
    assert!(kept(&keeper).await.used - seeded < seeded / 100);
    assert_eq!(report(&mut owner, "backup verify next-door").await["compared_files"], 2);
}

#[test]
fn an_erasure_waits_until_the_friend_has_deleted_the_file() {
    super::with_date(erase_at_a_friend);
}

#[test]
fn an_erasure_is_repeated_after_the_friend_has_rewound_it() {
    with_date(async |date| {
        let mut owner = with_docs(1).await;
        let mut keeper = Household::found_next_door(2).await;
        add_random(&owner, "film", 1, MIB).await;
        back_up(&mut owner, &offer(&mut keeper, "--size 100M").await, "").await;
        let before = rfc3339_in(Duration::ZERO);
        sleep(MOMENT).await;
        erase_film(&owner).await;
        run(&mut keeper, NAS, &format!("friend rewind neighbours {before}")).await;
        back_up(&mut owner, &offer(&mut keeper, "").await, "").await;
        wait_until_the_film_is_freed(date, &mut owner, &mut keeper).await;
    });
}

async fn erase_film(owner: &Household) {
    owner.on(NAS).erase("docs/film").await.expect("it begins");
    until("only the friend is awaited", async || {
        owner.on(NAS).erasure_waits().await == [("nas".to_owned(), p2p_node::report::ErasureWait::Friend)]
    })
    .await;
}

async fn kept_bytes(keeper: &Household) -> u64 {
    files_below(&directory(keeper).await).iter().map(|file| file.metadata().map_or(0, |of| of.len())).sum()
}

async fn erase_at_a_friend(date: &SimulatedDate) {
    let mut owner = with_docs(1).await;
    let mut keeper = Household::found_next_door(2).await;
    add_random(&owner, "film", 1, MIB).await;
    let code = offer(&mut keeper, "--size 100M").await;
    back_up(&mut owner, &code, "").await;
    erase_film(&owner).await;
    wait_until_the_film_is_freed(date, &mut owner, &mut keeper).await;
}

async fn wait_until_the_film_is_freed(date: &SimulatedDate, owner: &mut Household, keeper: &mut Household) {
    assert!(kept_bytes(keeper).await > MIB);
    pass_days(date, 32).await;
    assert_eq!(owner.on(NAS).erasure_waits().await.len(), 1, "the friend's alert delays it");
    run(keeper, NAS, "status --dismiss").await;
    for _ in 0..2 {
        pass_days(date, 1).await;
    }
    until("it is finished", async || owner.on(NAS).erasure_waits().await.is_empty()).await;
    assert!(kept_bytes(keeper).await < MIB);
    run(owner, NAS, "backup verify next-door").await;
}
