//! Tests `get` and `export` onto small or non-ext4 disks: real exFAT and NTFS, and a tmpfs.
//!
//! Tests that lack root or the file system's tools are reported as ignored, with the reason.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{FileExt as _, FileTypeExt as _, symlink},
    path::Path,
    process::Command,
};

use libtest_mimic::{Completion, Trial};
use p2p_tests::process::{Daemon, ScratchDir, mounts::SmallDisk, text, tree, utf8};

use crate::{NODE, trial_with};

type Mount = fn(&Path) -> Result<SmallDisk, String>;

pub fn trials() -> Vec<Trial> {
    let tmpfs: Mount = |_| SmallDisk::new(8);
    vec![
        trial("unsupported_names_are_adapted_on_exfat", SmallDisk::exfat, on_exfat),
        trial("unsupported_names_are_adapted_on_ntfs", SmallDisk::ntfs, on_ntfs),
        trial("oversized_get_is_refused_before_writing", tmpfs, too_large),
        trial("merge_works_into_a_folder_on_another_disk", tmpfs, linked_disk),
        trial("device_output_is_not_replaced_even_by_root", tmpfs, devices),
        trial_with("file_systems::a_data_directory_on_exfat_or_ntfs_is_refused", &[], unsuitable_data_directories),
        trial_with("file_systems::get_needs_only_256_file_descriptors", &["prlimit"], few_descriptors),
    ]
}

/// Creates a test that runs `body` with a daemon, a scratch directory and the disk's top directory.
fn trial(name: &str, mount: Mount, body: fn(&Daemon, &ScratchDir, &Path)) -> Trial {
    Trial::ignorable_test(format!("file_systems::{name}"), move || {
        let work = ScratchDir::new("stick");
        match mount(&work.join("image")) {
            Ok(disk) => body(&NODE.daemon().start(), &work, &disk.external_path()),
            Err(reason) => return Ok(Completion::ignored_with(reason)),
        }
        Ok(Completion::Completed)
    })
}

#[track_caller]
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn on_exfat(node: &Daemon, work: &ScratchDir, disk: &Path) {
    check_unsupported_names(node, work, disk, &["latest"], &[("aux.c", "aux.c"), ("etc.", "etc.")]);
    assert_eq!(read(&disk.join("odd/latest.symlink")), "README");
    // exFAT has no sparse files.
    add_sparse_image(node, work);
    node.run_json(["get", "vm", utf8(disk)]).failure(6, "refused");
    assert_eq!(tree::unexpected_names(disk, &["odd", "12_30.txt", "odd.car"]), [""; 0]);
}

fn on_ntfs(node: &Daemon, work: &ScratchDir, disk: &Path) {
    check_unsupported_names(node, work, disk, &["aux.c", "etc."], &[("aux.c", "aux_.c"), ("etc.", "etc_")]);
    assert!(disk.join("odd/latest").is_symlink());
}

/// Checks names that the disk cannot store. `listed` holds the extra names that `get` reports on this file system, and
/// `files` the extra pairs of original and on-disk name.
fn check_unsupported_names(node: &Daemon, work: &ScratchDir, disk: &Path, listed: &[&str], files: &[(&str, &str)]) {
    let common = [
        ("README", "README"),
        ("readme", "readme (2)"),
        ("12:30.txt", "12_30.txt"),
        ("com/Ä", "com/Ä"),
        ("com/ä", "com/ä (2)"),
        ("why?/a", "why_/a"),
    ];
    let (files, source, copy) = ([&common, files].concat(), work.join("odd"), disk.join("odd"));
    for (name, _) in &files {
        fs::create_dir_all(source.join(name).parent().expect("parent dir")).expect("create dir");
        fs::write(source.join(name), name).expect("write file");
    }
    symlink("README", source.join("latest")).expect("symlink");
    let cid = text(&node.json(["add", "--name", "odd", utf8(&source)])["cid"]);
    let listed = ["readme", "12:30.txt", "com/ä", "why?"].iter().chain(listed);
    let listed: BTreeSet<_> = listed.map(|name| (*name).to_owned()).collect();
    let get = |more: &[&str]| {
        let got = node.run_json([&["get", "odd", utf8(disk)], more].concat()).expect_code(7).json();
        let skipped = got["skipped"].as_array().expect("a list").iter().map(|entry| text(&entry["path"]));
        assert_eq!(skipped.collect::<BTreeSet<_>>(), listed);
        for (name, disk_name) in &files {
            assert_eq!(read(&copy.join(disk_name)), *name, "{more:?}");
        }
    };
    get(&[]);

    // These changes mimic an interrupted get.
    fs::remove_file(copy.join("README")).expect("remove file");
    fs::write(copy.join("readme (2)"), "re").expect("write file");
    fs::rename(&copy, disk.join(format!(".odd.{}.p2p-partial", &cid[cid.len() - 12..]))).expect("rename");
    get(&[]);

    for option in ["--merge", "--force"] {
        let (edited, replaced) = (["readme (2)", "12_30.txt"], disk.join("odd.replaced"));
        for name in edited {
            fs::write(copy.join(name), "newer").expect("write file");
        }
        get(&[option]);
        assert_eq!(edited.map(|name| read(&replaced.join(name))), ["newer"; 2]);
        assert_eq!(tree::unexpected_names(&replaced, &edited), [""; 0]);
        fs::remove_dir_all(replaced).expect("remove dir");
    }

    node.run(["get", "odd/12:30.txt", utf8(disk)]).expect_code(7);
    assert_eq!(read(&disk.join("12_30.txt")), "12:30.txt");
    node.run(["export", "odd", "-o", utf8(&disk.join("odd.car"))]).ok();
    assert_eq!(tree::unexpected_names(disk, &["odd", "12_30.txt", "odd.car"]), [""; 0]);
}

/// Adds a folder `vm` with a sparse file that is longer than any of the disks.
fn add_sparse_image(node: &Daemon, work: &ScratchDir) {
    fs::create_dir(work.join("vm")).expect("create dir");
    fs::File::create(work.join("vm/image")).and_then(|file| file.write_all_at(b"end", 40 << 20)).expect("write file");
    node.json(["add", "--name", "vm", utf8(&work.join("vm"))]);
}

fn too_large(node: &Daemon, work: &ScratchDir, disk: &Path) {
    for (folder, files, bytes) in [("all/large", 5, 2 << 20), ("all/tiny", 2500, 1)] {
        fs::create_dir_all(work.join(folder)).expect("create dir");
        (0..files).for_each(|seed| tree::write_random(&work.join(format!("{folder}/{seed}")), seed, bytes));
    }
    tree::write_random(&work.join("all/one"), 9, 9 << 20);
    node.json(["add", "--name", "all", utf8(&work.join("all"))]);
    node.json(["add", "--name", "sealed", "--encrypt", utf8(&work.join("all/large"))]);
    for reference in ["all", "all/large", "all/tiny", "all/one", "sealed"] {
        let message = node.run_json(["get", reference, utf8(disk)]).failure(6, "refused");
        assert!(tree::unexpected_names(disk, &[]).is_empty(), "{message}");
    }
    add_sparse_image(node, work);
    node.get("vm", disk);
    tree::assert_same(&work.join("vm"), &disk.join("vm"));
}

fn linked_disk(node: &Daemon, work: &ScratchDir, disk: &Path) {
    symlink(disk, work.join("photos")).expect("symlink");
    fs::write(disk.join("a"), "old").expect("write file");
    node.json(["add", "--name", "photos", utf8(&work.join("photos"))]);
    fs::write(disk.join("a"), "newer").expect("write file");
    node.json(["get", "photos", utf8(work.path()), "--merge"]);
    assert_eq!(["a", "photos.replaced/a"].map(|name| read(&disk.join(name))), ["old", "newer"]);
}

fn devices(node: &Daemon, work: &ScratchDir, disk: &Path) {
    let root = node.add_random(&work.join("file"), 1, 1000);
    for (name, minor, code) in [("null", "3", 0), ("full", "7", 6)] {
        let device = disk.join(name);
        assert!(Command::new("mknod").arg(&device).args(["c", "1", minor]).status().expect("run command").success());
        for command in ["get", "export"] {
            let output = node.run([command, &root, "--force", "-o", utf8(&device)]).expect_code(code);
            assert!(code == 0 || output.stderr.contains(utf8(&device)), "{output}");
            assert!(fs::metadata(&device).expect("metadata").file_type().is_char_device());
        }
    }
    assert_eq!(node.json(["get", &root, utf8(&disk.join("null"))])["cid"], root);
}

fn unsuitable_data_directories() -> Result<(), String> {
    for (mount, name) in [(SmallDisk::exfat as Mount, "(exFAT)"), (SmallDisk::ntfs, "(NTFS)")] {
        let work = ScratchDir::new("stick");
        let disk = mount(&work.join("image"))?;
        for _ in 0..2 {
            let Err(said) = disk.on(NODE.daemon()).try_start() else { panic!("it has started on {name}") };
            assert!(format!("{said:?}").contains(&format!("is on a file system {name}")), "{said:?}");
        }
    }
    Ok(())
}

fn few_descriptors() -> Result<(), String> {
    let work = ScratchDir::new("descriptors");
    for package in 0..300 {
        let directory = work.join(format!("tree/{package}/{}", "lib/".repeat(1 + package % 12)));
        fs::create_dir_all(&directory).expect("create dir");
        for name in ["a", "b", "c"] {
            fs::write(directory.join(name), format!("{package}{name}")).expect("write file");
        }
    }
    let node = NODE.daemon().prefix(["prlimit", "--nofile=256:256"]).start();
    node.json(["add", "--name", "tree", "--preserve", utf8(&work.join("tree"))]);
    node.get("tree", &work.join("copy"));
    tree::assert_same(&work.join("tree"), &work.join("copy"));
    Ok(())
}
