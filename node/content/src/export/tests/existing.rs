//! Tests of how `get` treats existing targets, holes and modes.

use std::fs;
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt as _, symlink};

use p2p_node_platform::PositionedIo as _;

use super::*;

/// Exports a tree, then edits `old.txt` and adds `below/new.txt` in the exported copy.
async fn edited_export() -> (ExportFixture, Cid) {
    let fixture = ExportFixture::new();
    fs::create_dir_all(fixture.path("tree/below")).expect("a directory");
    for name in ["old.txt", "same.txt", "below/deep.txt"] {
        fs::write(fixture.path("tree").join(name), name).expect("a file");
    }
    let root = fixture.add("tree", ReadOptions::default());
    fixture.get(root, "tree").await.expect("nothing is there yet");
    fs::write(fixture.out().join("tree/old.txt"), "changed since").expect("a file");
    fs::write(fixture.out().join("tree/below/new.txt"), "written since").expect("a file");
    (fixture, root)
}

fn read(fixture: &ExportFixture, name: &str) -> String {
    fs::read_to_string(fixture.out().join(name)).unwrap_or_else(|why| panic!("{name}: {why}"))
}

#[tokio::test]
async fn force_moves_aside_only_files_that_differ() {
    let (fixture, root) = edited_export().await;
    let options = || GetOptions { existing: OverwritePolicy::Replace, ..fixture.options() };
    let got = fixture.get_with(root, "tree", options()).await.expect("it is replaced");
    assert_eq!(got.aside, Some(fixture.out().join("tree.replaced")));
    assert_eq!(describe(&fixture.out().join("tree")), describe(&fixture.path("tree")));
    assert_eq!(read(&fixture, "tree.replaced/old.txt"), "changed since");
    assert_eq!(read(&fixture, "tree.replaced/below/new.txt"), "written since");
    assert!(!fixture.out().join("tree.replaced/same.txt").exists(), "that is in the version");
    let again = fixture.get_with(root, "tree", options()).await.expect("it is replaced by the same");
    assert_eq!((again.aside, fixture.names()), (None, vec!["tree".to_owned(), "tree.replaced".to_owned()]));
}

#[tokio::test]
async fn merge_keeps_unrelated_files() {
    let (fixture, root) = edited_export().await;
    fs::remove_file(fixture.out().join("tree/same.txt")).expect("it is there");
    let options = GetOptions { existing: OverwritePolicy::Merge, ..fixture.options() };
    let got = fixture.get_with(root, "tree", options).await.expect("it is written into");
    assert_eq!(read(&fixture, "tree/below/new.txt"), "written since");
    assert_eq!(
        (read(&fixture, "tree/old.txt"), read(&fixture, "tree/same.txt")),
        ("old.txt".into(), "same.txt".into())
    );
    assert_eq!(got.aside, Some(fixture.out().join("tree.replaced")));
    assert_eq!(read(&fixture, "tree.replaced/old.txt"), "changed since");
    assert_eq!(fixture.names(), ["tree", "tree.replaced"]);
}

#[tokio::test]
async fn holes_are_preserved_and_umask_is_applied() {
    let fixture = ExportFixture::new();
    let sparse = fs::File::create(fixture.path("disk.img")).expect("a file");
    sparse.set_len(64 << 20).expect("a hole");
    for mebibyte in 8..56 {
        sparse.write_all_at(b"data", (mebibyte << 20) + 5000).expect("enough space");
    }
    let root = fixture.add("disk.img", ReadOptions::default());
    let options = GetOptions { umask: Some(0o077), ..fixture.options() };
    fixture.get_with(root, "disk.img", options).await.expect("it is there");
    let found = platform::status(&fixture.out().join("disk.img")).expect("it is there");
    assert_eq!(found.size, 64 << 20);
    if HAS_MODES {
        assert_eq!(found.mode & 0o777, 0o600);
    }
    // NTFS has holes only in files that are marked as sparse.
    if cfg!(unix) {
        assert!(found.allocated <= 4 << 20, "{} bytes", found.allocated);
    }
    assert!(
        fs::read(fixture.out().join("disk.img")).expect("read") == fs::read(fixture.path("disk.img")).expect("read")
    );
}

#[cfg(unix)]
#[tokio::test]
async fn a_pipe_or_a_device_is_never_replaced() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("file"), b"new").expect("a file");
    let root = fixture.add("file", ReadOptions::default());
    let made = std::process::Command::new("mkfifo").arg(fixture.out().join("pipe")).status();
    assert!(made.expect("mkfifo runs").success());
    symlink("pipe", fixture.out().join("link")).expect("a link");
    for name in ["pipe", "link"] {
        let output = Some(fixture.out().join(name));
        let options = GetOptions { existing: OverwritePolicy::Replace, output, ..fixture.options() };
        let error = fixture.get_with(root, "file", options).await.expect_err("it is no file");
        assert!(error.to_string().contains("a device or a pipe"), "{error}");
    }
    assert_eq!(fixture.names(), ["link", "pipe"]);
}

#[cfg(unix)]
#[tokio::test]
async fn merging_follows_a_linked_folder_and_does_not_touch_equal_files() {
    let (fixture, root) = edited_export().await;
    fs::rename(fixture.out().join("tree"), fixture.path("disk")).expect("it is ours");
    symlink(fixture.path("disk"), fixture.out().join("tree")).expect("a link");
    fs::set_permissions(fixture.path("disk/same.txt"), fs::Permissions::from_mode(0o600)).expect("it is ours");
    let options = GetOptions { existing: OverwritePolicy::Merge, umask: Some(0o022), ..fixture.options() };
    fixture.get_with(root, "tree", options).await.expect("it is written into");
    assert!(fixture.out().join("tree").is_symlink());
    assert_eq!([read(&fixture, "tree/old.txt"), read(&fixture, "tree/below/new.txt")], ["old.txt", "written since"]);
    assert_eq!(fs::metadata(fixture.path("disk/same.txt")).expect("it stays").mode() & 0o777, 0o600);
}

#[cfg(unix)]
#[tokio::test]
async fn the_partial_of_a_private_file_is_private() {
    let fixture = ExportFixture::new();
    fs::write(fixture.path("key"), noise(12 << 20, 2)).expect("a file");
    fs::set_permissions(fixture.path("key"), fs::Permissions::from_mode(0o600)).expect("it is ours");
    let root = fixture.add("key", ReadOptions { preserve: true, ..ReadOptions::default() });
    let found = resolve_root(root, &[], "key", fixture.memory.clone()).await.expect("it is there");
    let target =
        ExportTarget::open(&TargetSpec::of(&found), &GetOptions { umask: Some(0), ..fixture.options() }).expect("free");
    assert_eq!(fs::metadata(target.partial_path()).expect("it was made").mode() & 0o777, 0o600);
}

#[tokio::test]
async fn a_replaced_database_takes_its_log_along() {
    for (existing, target, aside) in [
        (OverwritePolicy::Merge, "tree", "tree.replaced/db-wal"),
        (OverwritePolicy::Replace, "tree", "tree.replaced/db-wal"),
        (OverwritePolicy::Merge, "tree/db", "tree/db.replaced-wal"),
    ] {
        let fixture = ExportFixture::new();
        let folder = fixture.out().join("tree");
        for (place, database) in [(&fixture.path("tree"), "old"), (&folder, "new")] {
            fs::create_dir_all(place).and_then(|()| fs::write(place.join("db"), database)).expect("a file");
        }
        fs::write(folder.join("db-wal"), b"\x37\x7f\x06\x82").expect("a file");
        fs::write(folder.join("db-journal"), "a diary").expect("a file");
        fs::write(folder.join(".p2pignore"), "db-*").expect("a file");
        let root = fixture.add(target, ReadOptions::default());
        let output = (target != "tree").then(|| fixture.out().join(target));
        let options = GetOptions { existing, output, synced: vec![(folder.clone(), Vec::new())], ..fixture.options() };
        fixture.get_with(root, "tree", options).await.expect("it is replaced");
        assert!(fixture.out().join(aside).exists() && !folder.join("db-wal").exists(), "{existing:?} {target}");
        let kept = ["tree/db", "tree/db-journal", "tree/.p2pignore"].map(|name| read(&fixture, name));
        assert_eq!(kept, ["old", "a diary", "db-*"]);
    }
}
