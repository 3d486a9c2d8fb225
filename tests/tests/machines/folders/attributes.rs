//! Tests that owners, hard links, extended attributes and access control lists are stored and restored.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _, path::Path};

use p2p_tests::process::{Daemon, TIMEOUT, UserHome, mounts::SmallDisk, tree, utf8, wait::check, wait_until};
use rustix::fs::{XattrFlags, lgetxattr, setxattr};

use crate::NODE;

const ATTRIBUTES: [&str; 3] = ["user.tag", "system.posix_acl_access", "system.posix_acl_default"];

/// Returns Linux's encoding of `u::rwx,u:61005:r,g::r,m::r,o::-`.
fn access_list() -> Vec<u8> {
    let entries: [(u16, u16, u32); 5] = [(1, 7, !0), (2, 4, 61_005), (4, 4, !0), (0x10, 4, !0), (0x20, 0, !0)];
    let encode = |(tag, rights, id): (u16, u16, u32)| {
        [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat()
    };
    [2_u32.to_le_bytes().to_vec(), entries.map(encode).concat()].concat()
}

/// Returns a home directory with the folder `docs`, which contains one entry of each kind under test.
fn furnished() -> Result<UserHome, String> {
    if !rustix::process::geteuid().is_root() {
        return Err("giving files to other users needs root".into());
    }
    let home = super::home(
        "mkdir -p docs/{team/empty,%}; cd docs; for file in tagged one tool team/{own,root} %/%; do echo $file >$file; done
        ln one team/two; cp -p one twin; ln -s one link; chown -R 61001:61002 team tool; chown -h 61003 link %/%
        chown 0:0 team/root; chmod 4755 tool; chmod 3775 team",
    );
    let [tag, access, default] = ATTRIBUTES;
    let (list, text) = (access_list(), b"red\0".to_vec());
    for (path, name, value) in
        [("tagged", tag, &text), ("", tag, &text), ("one", access, &list), ("team", default, &list)]
    {
        setxattr(home.path("docs").join(path), name, value, XattrFlags::empty())
            .map_err(|why| format!("the disk has no {name}: {why}"))?;
    }
    Ok(home)
}

/// Describes all the metadata of an entry that must be restored.
fn describe(path: &Path) -> String {
    let found = fs::symlink_metadata(path).expect("it exists");
    let values = ATTRIBUTES.map(|name| {
        let mut value = [0; 64];
        lgetxattr(path, name, &mut value).map(|length| value[..length].to_vec()).ok()
    });
    format!("{:o} {}:{} {} names {values:?}", found.mode(), found.uid(), found.gid(), found.nlink())
}

#[track_caller]
fn assert_alike(original: &Path, copy: &Path) {
    tree::assert_same(original, copy);
    assert_eq!(tree::modes(copy), tree::modes(original));
    let all = |top: &Path| -> BTreeMap<_, _> {
        let paths = tree::snapshot(top).into_keys().chain([".".into()]);
        paths.map(|path| (path.clone(), describe(&top.join(path)))).collect()
    };
    assert_eq!(all(copy), all(original));
}

pub fn come_back() -> Result<(), String> {
    let home = furnished()?;
    let other = NODE.daemon().bootstrap(&home.node).capacity("0").start();
    other.wait_for_peers(1);
    let get = |name: &str| {
        let newest = |node: &Daemon| node.run_json(["history", name]).stdout;
        wait_until("the other machine has it", TIMEOUT, || check(newest(&other) == newest(&home.node), "not yet"));
        assert_eq!(other.run(["get", name, utf8(&home.path(name))]).ok().stderr, "");
    };
    for (name, save) in [("synced", "sync"), ("sealed", "add --preserve --encrypt")] {
        home.text(&format!("{save} --name {name} docs"));
        get(name);
        assert_alike(&home.path("docs"), &home.path(name));
        home.text(&format!("verify {name}"));
    }
    home.text("get synced/team/own own");
    assert_eq!(describe(&home.path("own")), describe(&home.path("docs/team/own")));

    // These changes affect neither content nor mtime, so the CID stays the same.
    home.shell("chown 61004 docs/tagged docs/team/empty");
    setxattr(home.path("docs/team/own"), ATTRIBUTES[0], b"later", XattrFlags::empty()).expect("set an attribute");
    home.text("sync docs");
    get("synced");
    assert_alike(&home.path("docs"), &home.path("synced"));

    home.shell("mkdir above; cp -r docs above/synced; echo other >above/synced/tool");
    home.text("get synced above --force");
    assert_alike(&home.path("docs"), &home.path("above/synced"));
    Ok(())
}

pub fn follow_edits() -> Result<(), String> {
    let home = furnished()?;
    home.text("add --preserve --name docs docs");
    for edit in ["mv docs/tagged docs/%/moved", "rm docs/team", "restore docs/team", "add docs/tool --into docs/new"] {
        home.text(edit);
    }
    home.text("mv docs renamed");
    home.text("get renamed copy");
    for (original, copy) in
        [("tagged", "%/moved"), ("team", "team"), ("team/own", "team/own"), ("team/two", "one"), ("tool", "new/tool")]
    {
        assert_eq!(describe(&home.path("copy").join(copy)), describe(&home.path("docs").join(original)), "{copy}");
    }
    home.text("verify renamed");
    Ok(())
}

pub fn on_exfat() -> Result<(), String> {
    let home = furnished()?;
    home.shell("rm docs/link");
    let disk = SmallDisk::exfat(&home.path("image"))?;
    let node = disk.visible_to(NODE.daemon().arguments(["--replicas", "1"])).start();
    node.run(["sync", utf8(&home.path("docs"))]).ok();
    let said = node.run(["get", "docs", utf8(&disk.path().join("docs"))]).ok().stderr;
    let said = said.lines().find(|line| line.starts_with("note:")).unwrap_or(&said);
    assert!(["owners", "modes", "hard links", "extended attributes"].iter().all(|what| said.contains(what)), "{said}");
    tree::assert_same(&home.path("docs"), &disk.external_path().join("docs"));
    Ok(())
}

pub fn sync_from_exfat() -> Result<(), String> {
    let home =
        super::home("mkdir -p docs/diary; cd docs; echo 1 >diary/day; echo 2 >key; chmod 700 diary; chmod 600 key");
    let disk = SmallDisk::exfat(&home.path("image"))?;
    let node = disk.visible_to(NODE.daemon().arguments(["--replicas", "1"])).start();
    let copy = disk.path().join("docs");
    node.run(["add", "--preserve", "--name", "docs", utf8(&home.path("docs"))]).ok();
    node.run(["get", "docs", utf8(&copy)]).ok();
    // The first version inherits the modes from the nodes, and the second from the attribute tree.
    for round in ["first", "second"] {
        fs::write(disk.external_path().join("docs/key"), round).expect("a writable disk");
        node.run(["sync", "--replace", utf8(&copy)]).ok();
        node.run(["get", "docs", utf8(&home.path(round))]).ok();
        assert_eq!(fs::read_to_string(home.path(round).join("key")).expect("a readable file"), round);
        let modes = tree::modes(&home.path(round));
        assert_eq!(["diary", "key"].map(|path| modes[Path::new(path)].0), [0o700, 0o600], "{round}");
    }
    Ok(())
}
