//! Tests that one file never blocks the syncing of others, whether it is large, half written or too big for the store.
//! Covers both one-way and two-way folders.

use std::{
    fs::{File, OpenOptions},
    io::Write as _,
    time::Duration,
};

use p2p_node::{
    api::commands::ls::LsInsideRequest,
    report::{SyncLine, SyncState, WaitingReason},
    settings::MachineRole,
};
use p2p_tests::process::tree::write_random;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

const MIB: u64 = 1 << 20;

/// The desk's folder, which is either one-way or two-way.
struct EitherFolder {
    home: Household,
    two_way: bool,
}

impl EitherFolder {
    async fn begin(home: Household, two_way: bool, setup: &str) -> Self {
        home.sh(DESK, setup);
        let folder = Self { home, two_way };
        folder.command(json!({})).await;
        folder
    }

    async fn command(&self, mut fields: serde_json::Value) -> SyncLine {
        fields["two_way"] = self.two_way.into();
        self.home.sync_with(DESK, fields).await.expect("it is synced")
    }

    async fn pause(&self) {
        self.command(json!({ "paused": true })).await;
    }

    async fn resume(&self) -> SyncLine {
        self.command(json!({ "paused": false })).await
    }

    fn write_film(&self, name: &str, mebibytes: u64) {
        let outside = self.home.machines.home(DESK, "film");
        write_random(&outside, mebibytes, mebibytes * MIB);
        std::fs::rename(outside, self.home.docs(DESK).join(name)).expect("a writable directory");
    }

    async fn line(&self) -> SyncLine {
        self.home.on(DESK).status().await.folders.remove(0)
    }

    async fn waits(&self, path: &str, reason: WaitingReason) -> bool {
        self.line().await.waiting.iter().any(|file| file.path == path && file.reason == reason)
    }

    async fn stored(&self, path: &str) -> Option<String> {
        self.home.on(NAS).cat(&format!("docs/{path}")).await.ok().map(|text| text.trim_end().to_owned())
    }

    /// Returns the stored size of a file at the top level of the folder.
    async fn stored_size(&self, name: &str) -> Option<u64> {
        let lines = self.home.on(NAS).command::<LsInsideRequest>(json!({ "reference": "docs" })).await.ok()?;
        Some(lines.into_iter().find(|line| line.name == name)?.size)
    }

    async fn until_stored(&self, path: &str, text: &str) {
        until(&format!("{path} is {text}"), async || self.stored(path).await.as_deref() == Some(text)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn small_saves_go_before_a_film_and_pass_it_also_at_the_first_sync() {
    for two_way in [true, false] {
        let home = Household::with_slow_lines().await;
        home.sh(DESK, "put note 0; put d/log 0");
        let folder = EitherFolder { home, two_way };
        folder.write_film("film", 60);
        tokio::join!(folder.command(json!({})), async {
            folder.until_stored("note", "0").await;
            until("the film is named", async || folder.waits("film", WaitingReason::Sending).await).await;
            // A one-way folder waits ten seconds between versions.
            sleep(Duration::from_secs(15)).await;
            folder.home.sh(DESK, "put note 1; put e/new 1; touch -d 2020-01-01 note e/new");
            folder.until_stored("note", "1").await;
            folder.until_stored("e/new", "1").await;
            assert_eq!(folder.stored_size("film").await, None, "the film came first");
        });
        assert_eq!(folder.stored_size("film").await, Some(60 * MIB));
        let history = folder.home.on(NAS).history("docs").await.expect("it exists");
        let mut notes = Vec::new();
        for version in history.iter().rev() {
            notes.push(folder.home.on(NAS).cat(&format!("docs@{}/note", version.version)).await.expect("it is there"));
        }
        assert!(notes.is_sorted(), "the note went back in time: {notes:?}");
        assert!(folder.line().await.waiting.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn more_small_files_than_one_small_round_takes_pass_a_film() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::with_slow_lines().await, two_way, "put a 0").await;
        folder.pause().await;
        folder.write_film("film", 90);
        tokio::join!(folder.resume(), async {
            until("the film is named", async || folder.waits("film", WaitingReason::Sending).await).await;
            sleep(Duration::from_secs(15)).await;
            let make = "mkdir ../many; for n in $(seq 100 399); do echo $n >../many/$n; done";
            folder.home.sh(DESK, &format!("{make}; touch -d 2020-01-01 ../many/*; mv ../many/* ."));
            folder.until_stored("100", "100").await;
            folder.until_stored("399", "399").await;
            assert_eq!(folder.stored_size("film").await, None, "the film came first");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_move_together_with_a_film_are_never_missing_and_raise_no_question() {
    for two_way in [true, false] {
        let setup = "for n in $(seq 30); do put $n.jpg $n; done";
        let folder = EitherFolder::begin(Household::found(3).await, two_way, setup).await;
        folder.write_film("film", 5);
        folder.command(json!({})).await;
        let first = folder.home.version().await;
        folder.pause().await;
        folder.home.sh(DESK, "for file in *; do mv $file moved-$file; done");
        assert_eq!(folder.resume().await.state, SyncState::InStep);
        assert_eq!(folder.stored_size("film").await, None);
        for version in first..=folder.home.version().await {
            let has = async |name| {
                folder.home.on(NAS).node.fs().resolve(&format!("docs@{version}/{name}"), false).await.is_ok()
            };
            assert!(has("film").await || has("moved-film").await, "version {version} lacks the film");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_half_written_file_waits_until_it_is_closed_or_asked_for_or_overdue() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::found(3).await, two_way, "put f 1234567890").await;
        let begin_anew = async |text: &str| {
            let mut file = File::create(folder.home.docs(DESK).join("f")).expect("a writable file");
            file.write_all(text.as_bytes()).expect("a writable file");
            until("it is named", async || folder.waits("f", WaitingReason::Unfinished).await).await;
            file
        };

        let file = begin_anew("1234").await;
        folder.home.sh(DESK, "put other 1; touch -d 2020-01-01 other");
        folder.until_stored("other", "1").await;
        assert_eq!(folder.stored("f").await.as_deref(), Some("1234567890"));
        drop(file);
        folder.until_stored("f", "1234").await;

        let _open = begin_anew("123").await;
        folder.command(json!({})).await;
        folder.until_stored("f", "123").await;

        let _open = begin_anew("12").await;
        folder.until_stored("f", "12").await;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_copy_in_progress_waits_once_for_each_opening_and_a_log_does_not() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::found(3).await, two_way, "put replaced 1").await;
        let begin = |name: &str, options: &mut OpenOptions| {
            let mut file = options.create(true).open(folder.home.docs(DESK).join(name)).expect("a writable file");
            file.write_all(b"half").expect("a writable file");
            file
        };
        let mut new = begin("new", File::options().write(true));
        let mut replaced = begin("replaced", File::options().write(true));
        let _log = begin("log", File::options().append(true));
        let _edited = begin("edited", File::options().read(true).write(true));
        folder.until_stored("log", "half").await;
        folder.until_stored("edited", "half").await;
        assert!(folder.waits("new", WaitingReason::Unfinished).await);
        assert_eq!(folder.line().await.state, SyncState::Saving);
        assert_eq!((folder.stored("new").await, folder.stored("replaced").await), (None, Some("1".to_owned())));

        replaced.write_all(b" and half").expect("a writable file");
        drop(replaced);
        folder.until_stored("replaced", "half and half").await;
        folder.until_stored("new", "half").await;
        let began = Instant::now();
        new.write_all(b" more").expect("a writable file");
        folder.until_stored("new", "half more").await;
        assert!(began.elapsed() < Duration::from_secs(300), "it has waited again, in simulated time");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
async fn a_new_file_waits_for_a_writer_whose_descriptor_cannot_be_seen() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::found(3).await, two_way, "put k 1").await;
        // The descriptor keeps the name under which the file was opened, so the daemon does not find it.
        let outside = folder.home.machines.home(DESK, "outside");
        let mut film = File::create(&outside).expect("a writable file");
        film.write_all(b"half").expect("a writable file");
        folder.home.sh(DESK, "ln ../outside film; rm ../outside; put k 2");
        folder.until_stored("k", "2").await;
        until("it waits", async || folder.waits("film", WaitingReason::Unfinished).await).await;
        assert_eq!(folder.stored("film").await, None);
        film.write_all(b" and half").expect("a writable file");
        drop(film);
        folder.until_stored("film", "half and half").await;
    }
}

async fn set_capacity(home: &mut Household, machine: Machine, bytes: u64) {
    home.restart_with(machine, |settings| settings.capacity_bytes = Some(bytes)).await;
}

/// Starts a household in which only the NAS stores copies, with a capacity of 16 MiB.
async fn cramped() -> Household {
    let mut home = Household::found(3).await;
    for machine in [DESK, PI] {
        home.machines.settings(machine).role = MachineRole::Light;
        set_capacity(&mut home, machine, 0).await;
    }
    set_capacity(&mut home, NAS, 16 * MIB).await;
    home
}

#[tokio::test(start_paused = true)]
async fn a_file_that_does_not_fit_is_named_and_tried_again_when_the_space_changes() {
    for two_way in [true, false] {
        let mut folder = EitherFolder::begin(cramped().await, two_way, "put a 0; put gone 0; put film old").await;
        folder.pause().await;
        folder.write_film("film", 24);
        folder.write_film("clip", 5);
        folder.home.sh(DESK, "put a 1; rm gone");
        let line = folder.resume().await;
        assert!(line.lacks_room && line.skipped.len() == 1 && line.skipped[0].path.ends_with("film"), "{line:?}");
        assert!(folder.waits("film", WaitingReason::NoRoom).await && !folder.home.on(DESK).is_safe().await);
        folder.until_stored("a", "1").await;
        until("the deletion is saved", async || folder.stored("gone").await.is_none()).await;
        assert_eq!(folder.stored_size("clip").await, Some(5 * MIB));
        assert_eq!(folder.stored("film").await.as_deref(), Some("old"));

        // The file is retried once, when the chunks of the failed write have been freed, and not again after that.
        sleep(Duration::from_secs(1200)).await;
        let sent = async || folder.home.on(DESK).status().await.transfers.sent_bytes;
        let before = sent().await;
        folder.home.sh(DESK, "put a 2; touch -d 2020-01-01 a");
        folder.until_stored("a", "2").await;
        sleep(Duration::from_secs(900)).await;
        assert!(sent().await - before < MIB, "the film was sent in vain");

        set_capacity(&mut folder.home, NAS, 64 * MIB).await;
        until("the film is saved", async || folder.stored_size("film").await == Some(24 * MIB)).await;
        until("nothing is left out", async || !folder.line().await.lacks_room).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_does_not_fit_is_tried_again_when_it_changes() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(cramped().await, two_way, "put a 0").await;
        folder.write_film("film", 24);
        until("it is named", async || folder.waits("film", WaitingReason::NoRoom).await).await;
        folder.home.sh(DESK, "truncate -s 5M film; touch -d 2020-01-01 film");
        until("it is saved", async || folder.stored_size("film").await == Some(5 * MIB)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_half_written_file_that_is_renamed_takes_its_saved_version_along() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::found(3).await, two_way, "put a 0; put d/f 1234567890").await;
        let mut file = File::create(folder.home.docs(DESK).join("d/f")).expect("a writable file");
        file.write_all(b"1234").expect("a writable file");
        until("it is named", async || folder.waits("d/f", WaitingReason::Unfinished).await).await;
        for (command, old, new) in [("mv d/f d/g", "d/f", "d/g"), ("mv d e", "d/g", "e/g"), ("mv e/g h", "e/g", "h")] {
            folder.home.sh(DESK, command);
            until(command, async || folder.stored(old).await.is_none()).await;
            assert_eq!(folder.stored(new).await.as_deref(), Some("1234567890"), "{command}");
            until("it is named anew", async || folder.waits(new, WaitingReason::Unfinished).await).await;
        }
        drop(file);
        folder.until_stored("h", "1234").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_does_not_fit_and_is_renamed_takes_its_saved_version_along() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(cramped().await, two_way, "put a 0; put film old").await;
        folder.write_film("film", 24);
        assert!(folder.command(json!({})).await.lacks_room);
        folder.home.sh(DESK, "mv film holiday");
        assert!(folder.command(json!({})).await.lacks_room);
        until("the rename is saved", async || folder.stored("film").await.is_none()).await;
        assert_eq!(folder.stored("holiday").await.as_deref(), Some("old"));
        assert!(folder.waits("holiday", WaitingReason::NoRoom).await);

        // A new file may reuse the deleted file's inode, but must not inherit its stored content.
        folder.home.sh(DESK, "rm holiday");
        folder.write_film("other", 25);
        folder.command(json!({})).await;
        until("the deletion is saved", async || folder.stored("holiday").await.is_none()).await;
        assert_eq!(folder.stored("other").await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_repository_that_does_not_fit_stays_as_it_was_and_stops_no_other_file() {
    for two_way in [true, false] {
        let setup = "put a 0; for r in big small; do put $r/.git/HEAD 0; put $r/.git/refs/x 0; put $r/.git/objects/ab/c 0; done";
        let folder = EitherFolder::begin(cramped().await, two_way, setup).await;
        folder.pause().await;
        folder.write_film("big/.git/objects/ab/film", 24);
        folder.home.sh(DESK, "put a 1; put big/.git/refs/x 1; put small/.git/refs/x 11");
        let line = folder.resume().await;
        assert!(line.lacks_room && line.skipped.len() == 1 && line.skipped[0].path.ends_with("big/.git"), "{line:?}");
        folder.until_stored("a", "1").await;
        folder.until_stored("small/.git/refs/x", "11").await;
        assert_eq!(folder.stored("big/.git/refs/x").await.as_deref(), Some("0"));

        folder.home.sh(DESK, "mv big moved");
        folder.command(json!({})).await;
        folder.until_stored("moved/.git/refs/x", "0").await;

        folder.home.sh(DESK, "rm moved/.git/objects/ab/film");
        assert!(!folder.command(json!({})).await.lacks_room);
        folder.until_stored("moved/.git/refs/x", "1").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_half_written_file_waits_also_if_it_is_renamed_at_once_or_over_another() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::found(3).await, two_way, "put short 0; put f 1234567890").await;
        let mut file = File::create(folder.home.docs(DESK).join("f")).expect("a writable file");
        file.write_all(b"1234").expect("a writable file");
        for (old, new, saved) in [("f", "g", "1234567890"), ("g", "short", "0")] {
            folder.home.sh(DESK, &format!("mv {old} {new}"));
            until("the rename is saved", async || folder.stored(old).await.is_none()).await;
            assert_eq!(folder.stored(new).await.as_deref(), Some(saved));
        }
        drop(file);
        folder.until_stored("short", "1234").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_outgrows_the_store_keeps_its_saved_version_in_a_renamed_directory() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(cramped().await, two_way, "put a 0; put d/e/film old").await;
        // No sync round runs between the write and the rename, because the test does not yield.
        folder.write_film("d/e/film", 24);
        folder.home.sh(DESK, "mv d moved");
        until("the rename is saved", async || folder.stored("d/e/film").await.is_none()).await;
        assert_eq!(folder.stored("moved/e/film").await.as_deref(), Some("old"));
    }
}

#[tokio::test(start_paused = true)]
async fn each_sync_says_so_while_a_file_is_only_in_the_outbox() {
    for two_way in [true, false] {
        let mut home = cramped().await;
        home.restart_with(DESK, |settings| {
            settings.role = p2p_node::settings::MachineRole::Light;
            settings.capacity_bytes = Some(256 * MIB);
        })
        .await;
        let mut folder = EitherFolder::begin(home, two_way, "put a 0").await;
        folder.write_film("film", 24);
        for _ in 0..2 {
            let line = folder.command(json!({})).await;
            assert!(line.short.is_some() || line.lacks_room, "{line:?}");
        }
        set_capacity(&mut folder.home, NAS, 64 * MIB).await;
        until("it is handed over", async || folder.command(json!({})).await.short.is_none()).await;
        assert_eq!(folder.stored_size("film").await, Some(24 * MIB));
    }
}

#[test]
fn sync_says_so_if_no_other_machine_was_on_since_the_last_save() {
    crate::advice::with_date(async |_| {
        for two_way in [true, false] {
            let mut folder = EitherFolder::begin(Household::found(2).await, two_way, "put a 0").await;
            folder.home.machines.kill(NAS).await;
            sleep(Duration::from_secs(120)).await;
            assert_eq!(folder.command(json!({})).await.short, None);
            folder.home.sh(DESK, "put thesis 1");
            for _ in 0..2 {
                assert!(folder.command(json!({})).await.short.is_some());
            }
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_folder_is_watched_again_after_its_parent_was_replaced() {
    for two_way in [true, false] {
        let folder = EitherFolder::begin(Household::found(2).await, two_way, "put a 0").await;
        sleep(Duration::from_secs(60)).await;
        // Replacing the parent directory only reads the watched folder, so the watcher gets no event.
        folder
            .home
            .sh(DESK, "cd ../..; mv home old; cp -a old home; put home/docs/a 11; touch -d 2020-01-01 home/docs/a");
        sleep(Duration::from_secs(60)).await;
        assert_eq!(folder.stored("a").await.as_deref(), Some("11"));
    }
}
