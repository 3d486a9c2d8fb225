//! Tests backups to restic repositories outside the network. The real restic verifies each backup: it checks the
//! repository, and its restore must equal the output of `get`.

mod erase;
mod fault_table;
mod faults;
mod faulty_server;
mod folders;
mod friends;
mod interruptions;
mod logins;
mod recovery;
mod servers;

use std::time::UNIX_EPOCH;

use libtest_mimic::Trial;
use p2p_tests::{
    http::request,
    process::{
        DaemonOptions, TIMEOUT, UserHome, fixture::copy_quick_repository, prometheus, tree, wait::check, wait_until,
    },
};
use serde_json::Value;

use crate::{NODE, trial_with};

const MIB: u64 = 1 << 20;

/// A script that creates files with every kind of metadata that a version can store. The file `tree` contains the bytes
/// of an empty restic tree, so that restic gives the file's blob and that tree the same id.
const SAMPLE: &str = r#"
    mkdir -p files/{a,empty,z/deep,%percent}
    cd files
    printf '{"nodes":[]}\n' >a/tree
    echo one >one; ln one z/one-too; echo two >two; ln two z/two-too; : >nothing
    for name in 'back\slash' 'quo"te' 'Ünï' 'a b' 'a-b' 'a.b' $'new\nline'; do echo "$name" >"z/$name"; done
    ln -s one link; ln -s $'\x5c/nowhere' odd-link
    echo program >program; chmod 4751 program; chmod 1777 empty; chmod 700 z/deep
    python3 -c 'import os; os.setxattr("one", "user.colour", b"\0blue"); os.setxattr("a", "user.kind", b"folder")'
    [ "$(id -u)" != 0 ] || chown -R 1234:5678 z/deep two
    touch -d '1969-07-20 20:17:40.5 UTC' nothing; touch -d '2100-01-01 UTC' program
    cd ..
    echo secret >password"#;

/// Defines the shell function `describe DIRECTORY`, which prints everything that a restore must preserve. It omits the
/// times of symbolic links, which older versions of restic do not restore.
const DESCRIBE: &str = r#"describe() { (
    cd "$1"
    find . ! -type l -printf '%p %y %m %U:%G %n %T@\n' | sort; find . -type l -printf '%p %l\n' | sort
    find . -type f -print0 | sort -z | xargs -0 sha256sum
    python3 -c 'import glob, os
print([(p, n, os.getxattr(p, n)) for p in sorted(glob.glob("**", recursive=True)) if not os.path.islink(p)
    for n in os.listxattr(p) if n.startswith("user.")])'
); }"#;

pub fn trials() -> Vec<Trial> {
    let own = [
        trial("restic_restores_what_get_gives", as_get),
        trial("only_changed_files_are_read", changes),
        trial("targets_and_names_that_cannot_work_are_refused", refusals),
        trial("every_machine_knows_it_also_when_its_writer_is_dead", verdict),
        trial("a_label_is_escaped_once_in_the_metrics", quoted_label),
        trial("files_that_restic_has_cut_short_are_stored_again", repaired_by_restic),
        trial_with("backup::latest_is_right_after_a_clock_was_ahead", &["restic", "python3", "faketime"], wrong_clock),
    ];
    let modules = [
        erase::trials(),
        fault_table::trials(),
        faults::trials(),
        folders::trials(),
        friends::trials(),
        logins::trials(),
        interruptions::trials(),
        recovery::trials(),
        servers::trials(),
    ];
    own.into_iter().chain(modules.into_iter().flatten()).collect()
}

fn trial(name: &str, body: fn() -> Result<(), String>) -> Trial {
    trial_with(&format!("backup::{name}"), &["restic", "python3"], body)
}

/// Returns the options of a machine that founds its own network, and therefore knows that its catalogue is complete.
pub fn founder() -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", "")
}

/// Starts a machine that has stored the sample as `files`.
fn with_sample(options: DaemonOptions) -> UserHome {
    let home = UserHome::new(options.start(), SAMPLE);
    tree::write_random(&home.path("files/a/large"), 1, 20 * MIB);
    home.run("add --preserve --name files files").ok();
    home
}

/// Creates an empty repository with fast key derivation at `place`, and writes its password to the file `password`.
fn quick_repository(home: &UserHome, place: &str) {
    copy_quick_repository("red", &home.path(place));
    std::fs::write(home.path("password"), "secret\n").expect("write file");
}

/// Adds the backup `usb`, and waits for its first run.
fn back_up(home: &UserHome, target: &str) {
    home.run(&format!("backup add usb {target} --password-file password")).ok();
    home.run("backup run usb").ok();
}

/// Runs restic on a repository.
#[track_caller]
fn restic(home: &UserHome, repository: &str, arguments: &str) -> String {
    home.shell(&format!("restic --no-cache -p password -r '{repository}' {arguments} 2>&1"))
}

/// Has restic check the whole repository and restore the latest snapshot of `files`, and asserts that the result equals
/// the output of `get files`.
#[track_caller]
fn judge(home: &UserHome, repository: &str) {
    home.shell("rm -rf got restored");
    // `--no-lock` is needed because the daemon may be checking the repository at the same time.
    assert!(restic(home, repository, "check --no-lock --read-data").contains("no errors were found"));
    restic(home, repository, "restore --no-lock latest --path /files --target restored");
    home.run("get files -o got").ok();
    assert_same(home, "got", "restored/files");
}

#[track_caller]
fn assert_same(home: &UserHome, one: &str, other: &str) {
    home.shell(&format!("{DESCRIBE}\ndiff -a <(describe {one}) <(describe {other}) >&2"));
}

fn snapshots(home: &UserHome, repository: &str) -> Vec<Value> {
    serde_json::from_str(&restic(home, repository, "snapshots --json --no-lock")).expect("a list")
}

#[track_caller]
fn wait_for_state(home: &UserHome, state: &str) {
    wait_until(&format!("the backup is {state}"), TIMEOUT, || {
        let states = home.fields("backup", &["state"]);
        check(states == [state], format!("{states:?}"))
    });
}

fn as_get() -> Result<(), String> {
    let home = with_sample(NODE.daemon());
    home.shell(
        "mkdir plain; echo plain >plain/file; echo letter >letter.txt; echo unnamed >unnamed; echo hidden >hidden",
    );
    for line in
        ["add --name plain plain", "add --name letter letter.txt", "add unnamed", "add --encrypt --name e hidden"]
    {
        home.run(line).ok();
    }
    let added = home.text("backup add usb usb");
    let password = added.lines().find_map(|line| line.strip_prefix("  Password  ")).expect("a password");
    home.shell(&format!("echo {password} >password"));
    assert!(home.text("backup run usb").contains("The backup usb is up to date"));
    judge(&home, "usb");
    assert_same(&home, "files", "restored/files");

    let all = snapshots(&home, "usb");
    assert_eq!(all.len(), 5);
    for snapshot in &all {
        restic(&home, "usb", &format!("restore {} --target all", snapshot["id"]));
    }
    assert_eq!(home.shell("cat all/plain/file all/letter all/*/unnamed all/e"), "plain\nletter\nunnamed\nhidden");
    // A file that was stored without an mtime gets the time of its version.
    assert_eq!(home.shell("find all/plain/file -mmin -60"), "all/plain/file");
    assert_eq!(all.iter().filter(|snapshot| snapshot["tags"].to_string().contains("encrypted")).count(), 1);
    assert_eq!(home.shell("grep -rlE 'hidden|letter' usb || true"), "");
    assert!(home.text("backup verify usb").contains("is intact"));
    assert!(!home.node.log().contains(password) && !home.text("status --json").contains(password));
    assert!(home.text("backup rm usb").contains(password));
    assert_eq!(snapshots(&home, "usb").len(), 5);
    Ok(())
}

fn changes() -> Result<(), String> {
    let home = with_sample(founder());
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    let run = || home.fields("backup run usb", &["snapshots", "read_files"]);
    assert_eq!(run(), ["0 0"]);
    // The file's content changes while its size and mtime stay the same.
    home.shell("touch -r 'files/z/a b' time; echo 'A B' >'files/z/a b'; touch -r time 'files/z/a b'");
    home.run("add --name files files").ok();
    assert_eq!(run(), ["1 1"]);
    judge(&home, "usb");

    // Changing an extended attribute does not change any directory's CID, but must still produce a snapshot.
    home.shell(r#"python3 -c 'import os; os.setxattr("files/z/a-b", "user.mood", b"fine")'"#);
    home.run("add --name files files").ok();
    assert_eq!(run(), ["1 0"]);
    judge(&home, "usb");

    // The snapshots of a removed name stay until the next prune. Snapshots made by other programs are never pruned.
    restic(&home, "usb", "backup password");
    tree::write_random(&home.path("gone"), 2, 4 * MIB);
    home.run("add --name gone gone").ok();
    home.run("backup run usb").ok();
    home.run("rm gone").ok();
    assert_eq!(run(), ["0 0"]);
    assert_eq!(home.fields("backup prune usb --dry-run", &["snapshots", "names"]), [r#"1 ["gone"]"#]);
    assert_eq!(snapshots(&home, "usb").len(), 5);
    let bytes = || home.shell("du -sb usb | cut -f1").parse::<u64>().expect("a size");
    let before = bytes();
    home.run("backup prune usb").ok();
    assert_eq!(snapshots(&home, "usb").len(), 4);
    assert!(bytes() + 3 * MIB < before, "the space is free at once");
    judge(&home, "usb");
    Ok(())
}

fn refusals() -> Result<(), String> {
    let home =
        UserHome::new(NODE.daemon().start(), "mkdir docs full; echo 1 | tee docs/a full/a password; echo 2 >wrong");
    home.run("sync docs").ok();
    home.shell("ln -s docs alias; printf '\\xef\\xbb\\xbf1\\r\\n' >windows; : >blank");
    let data = home.node.data_dir().join("inside");
    for (line, code, words) in [
        ("add usb alias/backup", 6, "inside the synced folder docs"),
        (&format!("add usb {}", data.display()), 6, "inside the data directory"),
        ("add usb full", 6, "is not empty, and is not a restic repository"),
        ("add usb missing/disk", 4, "not plugged in"),
        ("add usb s3:bucket", 2, "rclone:"),
        ("add usb rclone:cloud", 2, "does not specify a remote"),
        ("add usb rclone:cloud/house", 2, "does not specify a remote"),
        ("add usb rclone:cloud/house:2026", 2, "does not specify a remote"),
        ("add usb rclone::local:house", 2, "does not specify a remote"),
        ("add ../usb usb", 2, "cannot be the name"),
        ("add usb usb --only unknown", 4, "unknown"),
        ("add usb usb --password-file blank", 2, "it is empty"),
        ("run usb", 4, "has no backup called usb"),
    ] {
        let refused = home.run(&format!("backup {line}")).expect_code(code);
        assert!(refused.stderr.contains(words), "{line}: {}", refused.stderr);
    }
    restic(&home, "usb", "init");
    for (line, code, words) in [("", 2, "needs its password"), (" --password-file wrong", 6, "Wrong password")] {
        assert!(home.run(&format!("backup add usb usb{line}")).expect_code(code).stderr.contains(words));
    }
    home.run("backup add usb usb --password-file windows --only docs/").ok();
    let changed = home.text("backup add usb usb --every 2h");
    assert!(changed.contains("which covers only docs. It runs now, and then every 2h"), "{changed}");
    home.run("backup add twin usb --password-file password").expect_code(6);
    home.run("backup run usb").ok();
    assert_eq!(restic(&home, "usb", "dump latest /docs/a"), "1");
    Ok(())
}

fn quoted_label() -> Result<(), String> {
    let address = prometheus::fixed_address();
    let options = founder().arguments(["--label", r#"Ann's "nas""#, "--metrics", &address.to_string()]);
    let home = UserHome::new(options.start(), "true");
    quick_repository(&home, "usb");
    home.run("backup add usb usb --password-file password").ok();
    wait_until("the metrics have the label", TIMEOUT, || {
        let all = request(address, "GET", "/metrics", &[], b"").text();
        check(all.contains(r#"writer="Ann's \"nas\""}"#), all)
    });
    Ok(())
}

fn verdict() -> Result<(), String> {
    let options = |label: &str| NODE.daemon().arguments(["--label", label, "--repair-delay", "2s"]);
    let mut nas = UserHome::new(options("nas").start(), "echo secret >password");
    let address = prometheus::fixed_address();
    let laptop = options("laptop").arguments(["--metrics", &address.to_string()]).bootstrap(&nas.node);
    let laptop = UserHome::new(laptop.start(), "echo 1 >file");
    let metric = |name: &str| {
        let start = format!(r#"p2p_node_backup_{name}{{backup="usb",writer="nas"}} "#);
        let all = request(address, "GET", "/metrics", &[], b"").text();
        all.lines().find_map(|line| line.strip_prefix(&start)?.parse::<u64>().ok()).expect(&all)
    };
    let began = UNIX_EPOCH.elapsed().expect("a date").as_secs();
    laptop.node.wait_for_peers(1);
    quick_repository(&nas, "usb");
    nas.run("backup add usb usb --password-file password --every 1s --warn-after 45s").ok();
    laptop.run("add --name file file").ok();
    wait_until("the schedule has written and checked it", TIMEOUT, || {
        let line = laptop.fields("backup", &["name", "label", "state", "complete_as_of", "checked"]);
        check(line.first().is_some_and(|it| it.starts_with("usb nas ok") && it.split(' ').count() == 5), line.concat())
    });
    wait_until("the file is in it", TIMEOUT, || check(nas.shell("ls usb/snapshots").len() == 64, "no snapshot"));
    let now = UNIX_EPOCH.elapsed().expect("a date").as_secs();
    for name in ["complete_timestamp_seconds", "checked_timestamp_seconds"] {
        assert!((began..=now).contains(&metric(name)), "{name}");
    }
    assert_eq!(metric("attention"), 0);
    assert!(laptop.node.status_text().contains("Backup: usb on nas is complete as of "));
    assert!(laptop.text("what-if nas").contains("The backup usb is on the same disk as the data of nas"));
    assert!(laptop.run("backup run usb").expect_code(6).stderr.contains("The backup usb is written by nas"));
    assert!(!laptop.text("status --json").contains(&*nas.path("usb").to_string_lossy()));

    nas.node.kill();
    wait_for_state(&laptop, "behind");
    wait_until("there is an alert", TIMEOUT, || {
        let alerts = laptop.node.status()["alerts"].to_string();
        check(alerts.contains("The backup usb on nas is behind"), alerts)
    });
    assert_eq!(metric("attention"), 1);
    nas.node.keep_addresses();
    nas.node.restart();
    wait_for_state(&laptop, "ok");
    Ok(())
}

fn wrong_clock() -> Result<(), String> {
    let mut home = UserHome::new(founder().start(), "mkdir files; echo old >files/letter");
    *home.node.options() = founder()
        .environment("LD_PRELOAD", &home.shell("faketime -m now printenv LD_PRELOAD"))
        .environment("FAKETIME", "+365d")
        .environment("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    home.node.restart();
    home.run("add --preserve --name files files").ok();
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    home.run("backup verify usb").ok();
    *home.node.options() = founder();
    home.node.restart();
    home.shell("echo newest >files/letter");
    home.run("add --name files files").ok();
    home.run("backup run usb").ok();
    judge(&home, "usb");
    assert_eq!(home.fields("backup restore usb --password-file password --at now", &["existed"]), ["true"]);
    Ok(())
}

fn repaired_by_restic() -> Result<(), String> {
    let home = UserHome::new(founder().start(), "mkdir -p files/deep");
    tree::write_random(&home.path("files/deep/photo"), 1, MIB);
    home.run("add --preserve --name files files").ok();
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    home.run("backup verify usb").ok();
    home.shell("rm $(ls -S usb/data/*/* | head -1)");
    restic(&home, "usb", "rebuild-index");
    // restic has the `repair` command from version 0.16. `scripts/soak.sh clients` runs such a version.
    if restic(&home, "usb", "help").contains("  repair ") {
        restic(&home, "usb", "repair snapshots --forget");
    }
    home.run("backup run usb").ok();
    judge(&home, "usb");
    Ok(())
}
