//! What a `get` does with what it finds, and what it makes of a file's holes and modes.

use std::{
    fs,
    os::unix::fs::{FileExt as _, MetadataExt as _, symlink},
};

use super::*;

/// A tree with `old.txt` and `same.txt`, and where it was got to before, with work that was done since.
async fn worked_in() -> (Place, Cid) {
    let place = Place::new();
    fs::create_dir_all(place.path("tree/below")).expect("a directory");
    for name in ["old.txt", "same.txt", "below/deep.txt"] {
        fs::write(place.path("tree").join(name), name).expect("a file");
    }
    let root = place.add("tree", ReadOptions::default());
    place.get(root, "tree").await.expect("nothing is there yet");
    fs::write(place.out().join("tree/old.txt"), "changed since").expect("a file");
    fs::write(place.out().join("tree/below/new.txt"), "written since").expect("a file");
    (place, root)
}

fn read(place: &Place, name: &str) -> String {
    fs::read_to_string(place.out().join(name)).unwrap_or_else(|why| panic!("{name}: {why}"))
}

#[tokio::test]
async fn what_force_replaces_is_moved_aside_as_far_as_it_is_not_in_the_version() {
    let (place, root) = worked_in().await;
    let options = || GetOptions { existing: Existing::Replace, ..place.options() };
    let got = place.get_with(root, "tree", options()).await.expect("it is replaced");
    assert_eq!(got.aside, Some(place.out().join("tree.replaced")));
    assert_eq!(describe(&place.out().join("tree")), describe(&place.path("tree")));
    assert_eq!(read(&place, "tree.replaced/old.txt"), "changed since");
    assert_eq!(read(&place, "tree.replaced/below/new.txt"), "written since");
    assert!(!place.out().join("tree.replaced/same.txt").exists(), "that is in the version");
    let again = place.get_with(root, "tree", options()).await.expect("it is replaced by the same");
    assert_eq!((again.aside, place.names()), (None, vec!["tree".to_owned(), "tree.replaced".to_owned()]));
}

#[tokio::test]
async fn merging_leaves_the_rest_alone() {
    let (place, root) = worked_in().await;
    fs::remove_file(place.out().join("tree/same.txt")).expect("it is there");
    let options = GetOptions { existing: Existing::Merge, ..place.options() };
    let got = place.get_with(root, "tree", options).await.expect("it is written into");
    assert_eq!(read(&place, "tree/below/new.txt"), "written since");
    assert_eq!((read(&place, "tree/old.txt"), read(&place, "tree/same.txt")), ("old.txt".into(), "same.txt".into()));
    assert_eq!(got.aside, Some(place.out().join("tree.replaced")));
    assert_eq!(read(&place, "tree.replaced/old.txt"), "changed since");
    assert_eq!(place.names(), ["tree", "tree.replaced"]);
}

#[tokio::test]
async fn holes_stay_holes_and_the_umask_counts() {
    let place = Place::new();
    let sparse = fs::File::create(place.path("disk.img")).expect("a file");
    sparse.set_len(64 << 20).expect("a hole");
    for mebibyte in 8..56 {
        sparse.write_all_at(b"data", (mebibyte << 20) + 5000).expect("there is room");
    }
    let root = place.add("disk.img", ReadOptions::default());
    let options = GetOptions { umask: Some(0o077), ..place.options() };
    place.get_with(root, "disk.img", options).await.expect("it is there");
    let found = fs::metadata(place.out().join("disk.img")).expect("it is there");
    assert_eq!((found.len(), found.mode() & 0o777), (64 << 20, 0o600));
    assert!(found.blocks() * 512 <= 4 << 20, "{} blocks", found.blocks());
    assert!(fs::read(place.out().join("disk.img")).expect("read") == fs::read(place.path("disk.img")).expect("read"));
}

#[tokio::test]
async fn a_pipe_or_a_device_is_never_replaced() {
    let place = Place::new();
    fs::write(place.path("file"), b"new").expect("a file");
    let root = place.add("file", ReadOptions::default());
    let made = std::process::Command::new("mkfifo").arg(place.out().join("pipe")).status();
    assert!(made.expect("mkfifo runs").success());
    symlink("pipe", place.out().join("link")).expect("a link");
    for name in ["pipe", "link"] {
        let output = Some(place.out().join(name));
        let options = GetOptions { existing: Existing::Replace, output, ..place.options() };
        let error = place.get_with(root, "file", options).await.expect_err("it is no file");
        assert!(error.message.contains("a device or a pipe"), "{error}");
    }
    assert_eq!(place.names(), ["link", "pipe"]);
}

#[tokio::test]
async fn merging_follows_a_linked_folder_and_does_not_touch_equal_files() {
    let (place, root) = worked_in().await;
    fs::rename(place.out().join("tree"), place.path("disk")).expect("it is ours");
    symlink(place.path("disk"), place.out().join("tree")).expect("a link");
    fs::set_permissions(place.path("disk/same.txt"), fs::Permissions::from_mode(0o600)).expect("it is ours");
    let options = GetOptions { existing: Existing::Merge, umask: Some(0o022), ..place.options() };
    place.get_with(root, "tree", options).await.expect("it is written into");
    assert!(place.out().join("tree").is_symlink());
    assert_eq!([read(&place, "tree/old.txt"), read(&place, "tree/below/new.txt")], ["old.txt", "written since"]);
    assert_eq!(fs::metadata(place.path("disk/same.txt")).expect("it stays").mode() & 0o777, 0o600);
}

#[tokio::test]
async fn the_partial_of_a_private_file_is_private() {
    let place = Place::new();
    fs::write(place.path("key"), noise(12 << 20, 2)).expect("a file");
    fs::set_permissions(place.path("key"), fs::Permissions::from_mode(0o600)).expect("it is ours");
    let root = place.add("key", ReadOptions { preserve: true, ..ReadOptions::default() });
    let found = resolved(root, &[], "key", place.memory.clone()).await.expect("it is there");
    let target = Target::open(&Wanted::of(&found), &GetOptions { umask: Some(0), ..place.options() }).expect("free");
    assert_eq!(fs::metadata(target.partial_path()).expect("it was made").mode() & 0o777, 0o600);
}
