//! `get` and `export` onto disks that are small or not ext4: real exFAT and NTFS, and a tmpfs.
//!
//! Without root or the tools of a file system a test is reported as ignored, with the reason.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{FileExt as _, FileTypeExt as _, symlink},
    path::Path,
    process::Command,
};

use libtest_mimic::{Completion, Trial};
use p2p_tests::process::{Daemon, Scratch, mounts::SmallDisk, text, tree, utf8};

use crate::NODE;

type Mount = fn(&Path) -> Result<SmallDisk, String>;

pub fn trials() -> Vec<Trial> {
    let tmpfs: Mount = |_| SmallDisk::new(8);
    vec![
        trial("exfat_takes_every_file_under_some_name", SmallDisk::exfat, on_exfat),
        trial("ntfs_takes_every_file_under_some_name", SmallDisk::ntfs, on_ntfs),
        trial("what_does_not_fit_is_refused_before_anything_is_written", tmpfs, too_large),
        trial("a_folder_on_another_disk_is_merged_into", tmpfs, linked_disk),
        trial("a_device_is_written_into_by_root_too", tmpfs, devices),
    ]
}

/// Runs `body` with a daemon, a scratch directory and the top of the disk.
fn trial(name: &str, mount: Mount, body: fn(&Daemon, &Scratch, &Path)) -> Trial {
    Trial::ignorable_test(format!("sticks::{name}"), move || {
        let work = Scratch::new("stick");
        match mount(&work.join("image")) {
            Ok(disk) => body(&NODE.daemon().start(), &work, &disk.seen_from_outside()),
            Err(reason) => return Ok(Completion::ignored_with(reason)),
        }
        Ok(Completion::Completed)
    })
}

#[track_caller]
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|why| panic!("{}: {why}", path.display()))
}

fn on_exfat(node: &Daemon, work: &Scratch, stick: &Path) {
    odd_names(node, work, stick, &["latest"], &[("aux.c", "aux.c"), ("etc.", "etc.")]);
    assert_eq!(read(&stick.join("odd/latest.symlink")), "README");
    // Holes take space here.
    sparse_image(node, work);
    node.run_json(["get", "vm", utf8(stick)]).failure(6, "refused");
    assert_eq!(tree::strangers(stick, &["odd", "12_30.txt", "odd.car"]), [""; 0]);
}

fn on_ntfs(node: &Daemon, work: &Scratch, stick: &Path) {
    odd_names(node, work, stick, &["aux.c", "etc."], &[("aux.c", "aux_.c"), ("etc.", "etc_")]);
    assert!(stick.join("odd/latest").is_symlink());
}

/// `listed` and `files` are what differs between the disks; a file has its name in the tree and its name on the disk.
fn odd_names(node: &Daemon, work: &Scratch, stick: &Path, listed: &[&str], files: &[(&str, &str)]) {
    let common = [
        ("README", "README"),
        ("readme", "readme (2)"),
        ("12:30.txt", "12_30.txt"),
        ("com/Ä", "com/Ä"),
        ("com/ä", "com/ä (2)"),
        ("why?/a", "why_/a"),
    ];
    let (files, source, copy) = ([&common, files].concat(), work.join("odd"), stick.join("odd"));
    for (name, _) in &files {
        fs::create_dir_all(source.join(name).parent().expect("it has one")).expect("fresh");
        fs::write(source.join(name), name).expect("fresh");
    }
    symlink("README", source.join("latest")).expect("fresh");
    let cid = text(&node.json(["add", "--name", "odd", utf8(&source)])["cid"]);
    let listed = ["readme", "12:30.txt", "com/ä", "why?"].iter().chain(listed);
    let listed: BTreeSet<_> = listed.map(|name| (*name).to_owned()).collect();
    let get = |more: &[&str]| {
        let got = node.run_json([&["get", "odd", utf8(stick)], more].concat()).expect(7).json();
        let skipped = got["skipped"].as_array().expect("a list").iter().map(|entry| text(&entry["path"]));
        assert_eq!(skipped.collect::<BTreeSet<_>>(), listed);
        for (name, stand_in) in &files {
            assert_eq!(read(&copy.join(stand_in)), *name, "{more:?}");
        }
    };
    get(&[]);

    // As an interrupted get leaves it.
    fs::remove_file(copy.join("README")).expect("it is there");
    fs::write(copy.join("readme (2)"), "re").expect("it is there");
    fs::rename(&copy, stick.join(format!(".odd.{}.p2p-partial", &cid[cid.len() - 12..]))).expect("it is ours");
    get(&[]);

    for option in ["--merge", "--force"] {
        let (edited, aside) = (["readme (2)", "12_30.txt"], stick.join("odd.replaced"));
        for name in edited {
            fs::write(copy.join(name), "newer").expect("it is there");
        }
        get(&[option]);
        assert_eq!(edited.map(|name| read(&aside.join(name))), ["newer"; 2]);
        assert_eq!(tree::strangers(&aside, &edited), [""; 0]);
        fs::remove_dir_all(aside).expect("it is ours");
    }

    node.run(["get", "odd/12:30.txt", utf8(stick)]).expect(7);
    assert_eq!(read(&stick.join("12_30.txt")), "12:30.txt");
    node.run(["export", "odd", "-o", utf8(&stick.join("odd.car"))]).ok();
    assert_eq!(tree::strangers(stick, &["odd", "12_30.txt", "odd.car"]), [""; 0]);
}

/// Adds a folder `vm` with a sparse file that is longer than any of the disks.
fn sparse_image(node: &Daemon, work: &Scratch) {
    fs::create_dir(work.join("vm")).expect("fresh");
    fs::File::create(work.join("vm/image")).and_then(|file| file.write_all_at(b"end", 40 << 20)).expect("fresh");
    node.json(["add", "--name", "vm", utf8(&work.join("vm"))]);
}

fn too_large(node: &Daemon, work: &Scratch, disk: &Path) {
    for (folder, files, bytes) in [("all/large", 5, 2 << 20), ("all/tiny", 2500, 1)] {
        fs::create_dir_all(work.join(folder)).expect("fresh");
        (0..files).for_each(|seed| tree::noise_file(&work.join(format!("{folder}/{seed}")), seed, bytes));
    }
    tree::noise_file(&work.join("all/one"), 9, 9 << 20);
    node.json(["add", "--name", "all", utf8(&work.join("all"))]);
    node.json(["add", "--name", "sealed", "--encrypt", utf8(&work.join("all/large"))]);
    for reference in ["all", "all/large", "all/tiny", "all/one", "sealed"] {
        let message = node.run_json(["get", reference, utf8(disk)]).failure(6, "refused");
        assert!(tree::strangers(disk, &[]).is_empty(), "{message}");
    }
    sparse_image(node, work);
    node.get("vm", disk);
    tree::assert_same(&work.join("vm"), &disk.join("vm"));
}

fn linked_disk(node: &Daemon, work: &Scratch, disk: &Path) {
    symlink(disk, work.join("photos")).expect("fresh");
    fs::write(disk.join("a"), "old").expect("fresh");
    node.json(["add", "--name", "photos", utf8(&work.join("photos"))]);
    fs::write(disk.join("a"), "newer").expect("it is there");
    node.json(["get", "photos", utf8(work.path()), "--merge"]);
    assert_eq!(["a", "photos.replaced/a"].map(|name| read(&disk.join(name))), ["old", "newer"]);
}

fn devices(node: &Daemon, work: &Scratch, disk: &Path) {
    let root = node.keep(&work.join("file"), 1, 1000);
    for (name, minor, code) in [("null", "3", 0), ("full", "7", 6)] {
        let device = disk.join(name);
        assert!(Command::new("mknod").arg(&device).args(["c", "1", minor]).status().expect("coreutils").success());
        for verb in ["get", "export"] {
            let output = node.run([verb, &root, "--force", "-o", utf8(&device)]).expect(code);
            assert!(code == 0 || output.stderr.contains(utf8(&device)), "{output}");
            assert!(fs::metadata(&device).expect("it stays").file_type().is_char_device());
        }
    }
    assert_eq!(node.json(["get", &root, utf8(&disk.join("null"))])["cid"], root);
}
