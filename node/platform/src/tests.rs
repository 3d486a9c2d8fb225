//! Tests the file system behaviour that the other crates rely on, on every operating system.

use std::{
    fs,
    io::{ErrorKind, Write as _, read_to_string},
};

use super::*;

/// A directory with the files `a` and `b`, each of which holds its name.
struct TwoFiles {
    dir: Dir,
    work: tempfile::TempDir,
}

impl TwoFiles {
    fn new() -> Self {
        let work = tempfile::tempdir().unwrap();
        ["a", "b"].into_iter().for_each(|name| fs::write(work.path().join(name), name).unwrap());
        Self { dir: Dir::open(work.path()).unwrap(), work }
    }

    fn read(&self, name: &str) -> String {
        read_to_string(self.dir.open_file(name).unwrap()).unwrap()
    }
}

#[test]
fn only_a_rename_replaces_a_file() {
    let files = TwoFiles::new();
    let dir = &files.dir;
    dir.create_directory("d", 0o755).unwrap();
    assert_eq!(dir.rename_new("a", "b").unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(dir.create_file("b", 0o644).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(dir.hard_link("a", dir, "b").unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert!(dir.rename("d", dir, "b").is_err() && dir.remove_directory("b").is_err() && dir.remove_file("d").is_err());
    assert!(is_other_kind(&dir.open_directory("b").unwrap_err()));
    assert_eq!(files.read("b"), "b");
    dir.rename("a", dir, "b").unwrap();
    assert_eq!(files.read("b"), "a");
    dir.move_new("b", &dir.open_directory("d").unwrap(), "b").unwrap();
    assert!(dir.remove_directory("d").is_err());
    dir.sync().unwrap();
}

#[test]
fn a_batch_is_synced_in_a_hidden_directory() {
    let files = TwoFiles::new();
    files.dir.hide().unwrap();
    sync_file_in_batch(&files.dir.open_writable("a").unwrap()).unwrap();
    files.dir.sync_tree().unwrap();
    assert!(!files.dir.has_placeholder("a".as_ref()));
    assert_eq!(files.read("a"), "a");
}

#[test]
fn a_read_only_file_is_removed() {
    let files = TwoFiles::new();
    let path = files.work.path().join("a");
    let mut permissions = path.metadata().unwrap().permissions();
    permissions.set_readonly(true);
    fs::set_permissions(path, permissions).unwrap();
    files.dir.remove_file("a").unwrap();
    assert_eq!(files.dir.names().unwrap(), ["b"]);
}

#[test]
fn access_at_an_offset_keeps_the_position() {
    let files = TwoFiles::new();
    let file = files.dir.open_writable("a").unwrap();
    file.write_all_at(b"bc", 1).unwrap();
    file.read_exact_at(&mut [0; 2], 0).unwrap();
    assert_eq!(file.read_exact_at(&mut [0; 2], 2).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(read_to_string(file).unwrap(), "abc");
}

#[test]
fn a_long_listing_at_a_long_path_is_whole() {
    let files = TwoFiles::new();
    let mut dir = files.dir.open_directory(".").unwrap();
    for name in ["x", "y", "z"].map(|letter| letter.repeat(120)) {
        dir.create_directory(&name, 0o755).unwrap();
        dir = dir.open_directory(&name).unwrap();
    }
    let names = Vec::from_iter((0..100).map(|number| std::ffi::OsString::from(format!("写{number:0200}"))));
    names.iter().for_each(|name| drop(dir.create_file(name, 0o644).unwrap()));
    assert_eq!(dir.entries(3).unwrap().len(), 3);
    let mut listed = dir.names().unwrap();
    listed.sort();
    assert_eq!(listed, names);
}

#[test]
fn a_time_outlasts_its_writer() {
    let files = TwoFiles::new();
    let time = (1_000_000_007, 123_456_700);
    let mut file = files.dir.create_file("c", 0o644).unwrap();
    file.write_all(b"c").unwrap();
    file.set_time(time).unwrap();
    drop(file);
    files.dir.set_time(time).unwrap();
    assert_eq!(["c", "."].map(|name| files.dir.status_of(name).unwrap().modified), [time; 2]);
}

/// The birth time must match the standard library's, because records written by earlier releases contain that value.
#[cfg(all(unix, not(target_env = "musl")))]
#[test]
fn the_birth_time_is_that_of_the_standard_library() {
    let files = TwoFiles::new();
    let created = files.work.path().metadata().unwrap().created();
    let expected = created.ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    assert_eq!(birth_time(files.work.path()), expected);
    assert_eq!(files.dir.birth_time(), expected.filter(|time| !time.is_zero()));
}

#[test]
fn a_claim_keeps_out_other_claims_and_no_reader() {
    fn check<H: FileHandle>(open: impl Fn() -> H, read: impl Fn()) {
        let [first, second] = [open(), open()];
        assert!(first.claim() && !second.claim());
        read();
        first.release_claim();
        assert!(second.claim());
    }
    let files = TwoFiles::new();
    let read = || assert_eq!(files.read("a"), "a");
    check(|| files.dir.open_writable("a").unwrap(), read);
    check(|| files.dir.open_directory(".").unwrap(), read);
}

#[test]
fn device_names_are_known_with_any_extension() {
    assert!(["CON", "nul.tar.gz", "Com1", "lpt²", "aux .txt", "CONIN$"].into_iter().all(is_device_name));
    assert!(!["con_", "com", "com10", "a.con", "console"].into_iter().any(is_device_name));
}

#[cfg(windows)]
mod windows {
    use std::{os::windows::fs::OpenOptionsExt as _, process::Command};

    use windows_sys::Win32::Storage::FileSystem::FILE_SHARE_READ;

    use super::*;

    #[test]
    fn a_reserved_name_is_neither_made_nor_taken_for_another() {
        let files = TwoFiles::new();
        for name in ["CON", "nul.txt", "a:b", "a.", "a ", r"..\c", r".\a", "..", "", "C:c", "a*"] {
            assert_eq!(files.dir.create_file(name, 0o644).unwrap_err().kind(), ErrorKind::InvalidFilename, "{name}");
            assert!(files.dir.rename("b", &files.dir, name).is_err() && files.dir.remove_file(name).is_err(), "{name}");
        }
        assert_eq!(files.dir.rename_new("b", "A").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!([files.read("a"), files.read("b")], ["a", "b"]);
    }

    #[test]
    fn an_open_file_stays_in_place_or_shows_its_writer_after_the_move() {
        let files = TwoFiles::new();
        let dir = &files.dir;
        let path = files.work.path().join("a");
        let holder = fs::File::options().append(true).share_mode(FILE_SHARE_READ).open(&path).unwrap();
        assert!(is_held_open(&dir.open_file("a").unwrap()));
        assert_eq!(dir.rename_new("a", "old").unwrap_err().to_string(), "another program has it open");
        drop(holder);

        let mut writer = fs::File::options().append(true).open(&path).unwrap();
        assert!(!is_held_open(&dir.open_file("a").unwrap()));
        dir.rename_new("a", "old").unwrap();
        assert_eq!(has_writer(&dir.open_file("old").unwrap()), Some(true));
        writer.write_all(b" late").unwrap();
        drop(writer);
        assert_eq!(has_writer(&dir.open_file("old").unwrap()), Some(false));
        assert_eq!(files.read("old"), "a late");
    }

    #[test]
    fn a_databases_locks_are_seen() {
        let files = TwoFiles::new();
        let [one, other] = ["a"; 2].map(|name| files.dir.open_writable(name).unwrap());
        assert!(lock_for_reading(&one, &(10..20)));
        assert!(is_locked(&other, &(15..16)) && !is_write_locked(&other, &(15..16)));
        unlock_range(&one, &(10..20));
        assert!(!is_locked(&other, &(15..16)));
    }

    #[test]
    fn a_junction_is_not_entered() {
        let files = TwoFiles::new();
        let (dir, name) = if watch_defect().is_some() {
            // Wine cannot create junctions, but presents the host's mount points as junctions.
            (Dir::open(r"Z:\".as_ref()).unwrap(), "proc")
        } else {
            files.dir.create_directory("d", 0o755).unwrap();
            Command::new("cmd").args(["/c", "mklink", "/J", "j", "d"]).current_dir(&files.work).output().unwrap();
            assert!(files.dir.entries(usize::MAX).unwrap().contains(&("j".into(), Some(FileKind::Junction))));
            (files.dir.open_directory(".").unwrap(), "j")
        };
        assert_eq!(dir.status_of(name).unwrap().kind, FileKind::Junction);
        assert!(is_other_kind(&dir.open_directory(name).unwrap_err()));
        assert!(dir.follow(name).is_ok());
    }
}
