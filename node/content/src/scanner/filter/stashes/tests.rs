//! Tests that a temporarily unreadable git repository is not treated as free of excluded files.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    process::Command,
};

use super::*;
use crate::scanner::PatternMemory;

const SETUP: &str = "git init -q --template=; git config user.name a; git config user.email a@example.org
    mkdir etc; echo 1 >etc/code; git add .; git commit -qm one; echo secret >etc/key";

fn sh(top: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(top).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a function that asks a new filter whether it withholds the repository.
fn new_check(top: &Path, pattern: &str) -> impl Fn() -> io::Result<bool> {
    let filter = FolderFilter::default();
    filter.set_given(&[pattern.to_owned()], top);
    filter.set_memory(PatternMemory::default());
    move || filter.withholds_repository(&Dir::open(top).unwrap(), &[], ".git")
}

/// Re-runs the current test in a process that cannot bypass file permissions, unless this process already cannot.
/// Returns whether it re-ran the test.
fn rerun_without_privileges() -> bool {
    const MARK: &str = "P2P_TEST_UNPRIVILEGED";
    const DROPPED: &str = "-dac_override,-dac_read_search";
    if !rustix::process::geteuid().is_root() || std::env::var_os(MARK).is_some() {
        return false;
    }
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set", DROPPED, "--inh-caps", DROPPED]).arg(std::env::current_exe().unwrap());
    let output = command.args(["--exact", std::thread::current().name().unwrap()]).env(MARK, "1").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    true
}

#[test]
fn no_failed_read_releases_a_stash() {
    if rerun_without_privileges() {
        return;
    }
    for (pattern, script) in [
        ("key", "git stash -u"),
        ("key", "git stash -u; git gc"),
        ("key", "git stash -u; git stash pop; git gc --cruft"),
        ("other", "git stash -u; echo key >etc/.p2pignore"),
        ("/next/own", "git worktree add next; echo 2 >next/own; git -C next stash -u"),
        ("key", "git stash -u; mv .git inner; git init --template=; mkdir .git/modules; mv inner .git/modules"),
    ] {
        let top = tempfile::tempdir().unwrap();
        sh(top.path(), &format!("{SETUP}; {script}"));
        let mut failures = 0;
        for entry in sh(top.path(), "find . -mindepth 1").lines() {
            let path = top.path().join(entry);
            let mode = fs::metadata(&path).unwrap().permissions();
            let withholds = new_check(top.path(), pattern);
            for stash in ["new", "held"] {
                fs::set_permissions(&path, Permissions::from_mode(0o0)).unwrap();
                let meanwhile = withholds();
                fs::set_permissions(&path, mode.clone()).unwrap();
                failures += usize::from(meanwhile.is_err());
                assert!(meanwhile.unwrap_or(true) && withholds().unwrap(), "{script}: {entry} of a {stash} stash");
            }
        }
        assert!(failures > 0, "modes apply");
    }
}

#[test]
fn no_missing_or_damaged_object_releases_a_stash() {
    for packing in [":", "git gc"] {
        let top = tempfile::tempdir().unwrap();
        sh(top.path(), &format!("{SETUP}; git stash -u; {packing}"));
        for object in sh(top.path(), "find .git/objects -type f").lines() {
            for damage in [":", ": >", "head -c 2000 /dev/zero >", "head -c 30 aside >"] {
                let withholds = new_check(top.path(), "key");
                sh(top.path(), &format!("mv {object} aside; {damage} {object}"));
                assert!(withholds().unwrap_or(true), "{damage} {object}");
                sh(top.path(), &format!("mv aside {object}"));
                assert!(withholds().unwrap(), "{damage} {object}");
            }
        }
    }
}

#[test]
fn a_repository_that_lacks_objects_by_design_is_not_held_up() {
    let origin = tempfile::tempdir().unwrap();
    sh(origin.path(), &format!("{SETUP}; git commit --allow-empty -m two; git config uploadpack.allowFilter true"));
    for kind in ["--shared", "--no-local --depth 1", "--no-local --filter tree:0"] {
        let top = tempfile::tempdir().unwrap();
        let clone = format!("git clone {kind} '{}' .", origin.path().display());
        sh(top.path(), &format!("{clone}; echo 2 | tee key etc/code; git stash"));
        assert!(!new_check(top.path(), "key")().expect(kind));
    }
}

#[test]
fn what_other_programs_put_beside_objects_is_no_damage() {
    let top = tempfile::tempdir().unwrap();
    let litter = r#"for file in $(find .git/objects -type f); do
        echo 1 | tee ${file%/*}/._${file##*/} "${file%.[ip]*} (copy).idx" "${file%.[ip]*} (copy).pack"; done"#;
    sh(top.path(), &format!("{SETUP}; git gc; echo 2 >etc/code; git stash; {litter}"));
    assert!(!new_check(top.path(), "key")().unwrap());
}
