//! Tests that every option of a synced folder is preserved however the folder is stopped or moved.

use std::{fs, path::PathBuf};

use p2p_node::{
    api::commands::{copies::CopiesRequest, edit::MvRequest},
    report::{SyncLine, SyncState},
};
use serde_json::{Value, json};

use super::{held_patterns::DeskFolder, summary};
use crate::household::{DESK, Household, NAS};

/// What happens to a folder before it is synced again without any option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FolderEvent {
    Stop,
    Restart,
    Rename,
    /// The folder is renamed without being stopped, and a program then creates a new directory at the old path.
    RenameAndReplace,
    /// Like `RenameAndReplace`, but the new directory is also synced with different options.
    RenameAndReplaceOptions,
    MoveToAnotherDisk,
    MoveBack,
    RenameStoredName,
    RemoveStoredName,
    NewDirectory,
}

const EVENTS: [FolderEvent; 10] = [
    FolderEvent::Stop,
    FolderEvent::Restart,
    FolderEvent::Rename,
    FolderEvent::RenameAndReplace,
    FolderEvent::RenameAndReplaceOptions,
    FolderEvent::MoveToAnotherDisk,
    FolderEvent::MoveBack,
    FolderEvent::RenameStoredName,
    FolderEvent::RemoveStoredName,
    FolderEvent::NewDirectory,
];

/// A folder with every option set, and with an exclude pattern that is still in effect although its source is gone.
struct FolderWithOptions {
    desk: DeskFolder,
    path: PathBuf,
}

impl FolderWithOptions {
    async fn begin(is_two_way: bool) -> (Self, SyncLine) {
        let desk = DeskFolder { home: Household::found(2).await, is_two_way };
        desk.home.sh(DESK, "put a/k 0; put a/key secret; put a/diary secret; put a/.p2pignore diary; put b/k 1");
        let mut options = json!({ "exclude": ["key"], "encrypt": true, "replicas": 1 });
        if is_two_way {
            options["only"] = json!([["a"]]);
        } else {
            options["no_preserve"] = true.into();
        }
        let first = desk.sync(json!({ "options": options })).await;
        assert_eq!(desk.change("rm a/.p2pignore").await.state, SyncState::Apart);
        (Self { path: desk.home.docs(DESK), desk }, first)
    }

    async fn sync(&self, mut fields: Value) -> SyncLine {
        fields["path"] = json!(self.path);
        fields["yes"] = true.into();
        self.desk.sync(fields).await
    }

    async fn stop(&self) {
        self.desk.home.on(DESK).node.folders().stop(&self.path).await.expect("it stops");
    }

    /// Moves the folder by copying its files, as between disks. The copy has a new inode, and lacks a two-way folder's
    /// `.p2p-sync`.
    fn copy_to(&mut self, place: &str) {
        let target = self.desk.home.machines.home(DESK, place);
        let script = format!("mkdir -p {0}; cp -a {1}/[ab] {0}", target.display(), self.path.display());
        assert!(std::process::Command::new("sh").args(["-ec", &script]).status().expect("a shell").success());
        fs::remove_dir_all(std::mem::replace(&mut self.path, target)).expect("a writable directory");
    }

    fn rename_to(&mut self, place: &str) -> PathBuf {
        let target = self.desk.home.machines.home(DESK, place);
        fs::rename(&self.path, &target).expect("a writable directory");
        // Remove `.p2p-sync`, because a two-way folder would otherwise read its options from there.
        let _one_way = fs::remove_dir_all(target.join(".p2p-sync"));
        std::mem::replace(&mut self.path, target)
    }

    async fn undergo(&mut self, event: FolderEvent) {
        if !matches!(event, FolderEvent::RenameAndReplace | FolderEvent::RenameAndReplaceOptions) {
            self.stop().await;
        }
        match event {
            FolderEvent::Stop => {}
            FolderEvent::Restart => self.desk.restart().await,
            FolderEvent::Rename => drop(self.rename_to("renamed")),
            FolderEvent::RenameAndReplace | FolderEvent::RenameAndReplaceOptions => {
                fs::create_dir(self.rename_to("renamed")).expect("a writable directory");
                let exclude: &[&str] = if event == FolderEvent::RenameAndReplace { &[] } else { &["other"] };
                let fields = json!({ "two_way": self.desk.is_two_way, "options": { "exclude": exclude } });
                let _may_lack_its_record = self.desk.home.sync_with(DESK, fields).await;
                self.desk.restart().await;
            }
            FolderEvent::MoveToAnotherDisk => self.copy_to("disk/docs"),
            FolderEvent::MoveBack => {
                self.copy_to("disk/docs");
                self.sync(json!({})).await;
                self.stop().await;
                self.copy_to("docs");
            }
            FolderEvent::RenameStoredName => {
                let request = json!({ "sources": ["docs"], "destination": "papers" });
                self.desk.home.on(NAS).command::<MvRequest>(request).await.expect("it is renamed");
                self.desk.home.wait_for_file("papers/a/k", "0\n").await;
                self.desk.home.wait_for_empty_trash().await;
                self.copy_to("disk/papers");
            }
            FolderEvent::RemoveStoredName => self.desk.home.rm_now(DESK, "docs").await,
            FolderEvent::NewDirectory => {
                self.copy_to("elsewhere");
                self.copy_to("docs");
            }
        }
    }
}

const ENCRYPTED: &str = "encrypted, but readable by every machine of this network";

fn options_in_effect(line: &SyncLine) -> &str {
    line.notes.iter().find_map(|note| note.strip_prefix("options in effect: ")).expect("a new folder lists them")
}

async fn options_outlast_each_event(is_two_way: bool, expected_options: &str, expected_files: &str) {
    // A two-way name cannot be renamed.
    for event in EVENTS.into_iter().filter(|event| !is_two_way || *event != FolderEvent::RenameStoredName) {
        let (mut folder, first) = FolderWithOptions::begin(is_two_way).await;
        assert_eq!(options_in_effect(&first), expected_options);
        folder.undergo(event).await;
        let line = folder.sync(json!({})).await;
        assert_eq!(options_in_effect(&line), expected_options, "{event:?}");
        assert!(line.summary.contains("no longer excludes a/diary"), "{event:?}: {line:?}");

        let client = folder.desk.home.on(DESK);
        assert_eq!(summary(&client.tree(&line.name).await.expect("it is whole")), expected_files, "{event:?}");
        let head = client.node.fs().writer().view(&line.name).await.expect("it exists").tree().head.clone();
        assert_eq!((head.wrapped_key.is_some(), head.replicas), (true, 1), "{event:?}");
        assert!(is_two_way || !head.terms().policy.preserve, "{event:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_one_way_folder_keeps_its_options() {
    let options = format!("one-way; 1 copy; {ENCRYPTED}; without times and modes; excludes key");
    options_outlast_each_event(false, &options, "a/k=0 b/k=1").await;
}

#[tokio::test(start_paused = true)]
async fn a_two_way_folder_keeps_its_options() {
    options_outlast_each_event(true, &format!("two-way; 1 copy; {ENCRYPTED}; excludes key; only a"), "a/k=0").await;
}

#[tokio::test(start_paused = true)]
async fn exclusions_and_encryption_follow_the_files_of_a_vanished_folder() {
    for is_two_way in [false, true] {
        let (mut folder, _) = FolderWithOptions::begin(is_two_way).await;
        folder.stop().await;
        folder.copy_to("disk/docs-2026");
        let moved = std::mem::replace(&mut folder.path, folder.desk.home.machines.home(DESK, "other"));
        folder.desk.home.write(DESK, "other/a/key", "unrelated");
        assert!(options_in_effect(&folder.sync(json!({})).await).ends_with("not encrypted"));

        folder.path = moved;
        let line = folder.sync(json!({})).await;
        assert!(options_in_effect(&line).ends_with(&format!("{ENCRYPTED}; excludes key")), "{line:?}");
        let stored = folder.desk.home.on(DESK).tree(&line.name).await.expect("it is whole");
        assert_eq!(summary(&stored), "a/k=0 b/k=1");
    }
}

#[tokio::test(start_paused = true)]
async fn ended_patterns_do_not_return_with_a_later_move() {
    let (mut folder, _) = FolderWithOptions::begin(false).await;
    folder.undergo(FolderEvent::Rename).await;
    folder.sync(json!({ "options": { "exclude": ["", "b"] } })).await;
    folder.stop().await;
    folder.rename_to("again");
    assert!(options_in_effect(&folder.sync(json!({})).await).ends_with("excludes b"));
}

#[tokio::test(start_paused = true)]
async fn the_last_number_of_copies_counts_whichever_command_gave_it() {
    for is_two_way in [false, true] {
        let (folder, _) = DeskFolder::begin(is_two_way, "put k 0", &[]).await;
        let copies = async |number: Option<u8>| {
            let request = json!({ "reference": "docs", "copies": number });
            folder.home.on(DESK).command::<CopiesRequest>(request).await.expect("it exists")[0].copies
        };
        folder.sync(json!({ "paused": true, "options": { "replicas": 4 } })).await;
        folder.sync(json!({ "paused": false })).await;
        assert_eq!(copies(None).await, 4, "two-way: {is_two_way}");
        folder.sync(json!({ "paused": true, "options": { "replicas": 5 } })).await;
        folder.home.stop_docs(DESK).await;
        folder.sync(json!({})).await;
        assert_eq!(copies(None).await, 5, "two-way: {is_two_way}");
        for (by_copies, by_sync) in [(2, 4), (5, 1)] {
            copies(Some(by_copies)).await;
            folder.change(&format!("put k {by_copies}")).await;
            folder.home.stop_docs(DESK).await;
            folder.sync(json!({})).await;
            assert_eq!(copies(None).await, by_copies, "two-way: {is_two_way}");
            folder.sync(json!({ "options": { "replicas": by_sync } })).await;
            assert_eq!(copies(None).await, by_sync, "two-way: {is_two_way}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_first_sync_keeps_its_encryption() {
    let folder = DeskFolder { home: Household::found(2).await, is_two_way: false };
    folder.home.sh(DESK, "put k 0");
    let refused = json!({ "two_way": false, "undo": true, "options": { "encrypt": true } });
    folder.home.sync_with(DESK, refused).await.expect_err("there is nothing to undo");
    assert!(options_in_effect(&folder.sync(json!({})).await).ends_with(ENCRYPTED));
}
