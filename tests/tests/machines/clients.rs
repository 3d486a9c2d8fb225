//! Tests the restic and WebDAV frontends with third-party client programs.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Command, thread};

use libtest_mimic::Trial;
use p2p_tests::{
    drive::{DriveClient, local_command},
    process::{Cluster, CommandOutput, ScratchDir, TIMEOUT, text, tree, wait::check, wait_until},
};

use crate::{NODE, trial_with};

const MIB: u64 = 1 << 20;

pub fn trials() -> Vec<Trial> {
    vec![
        trial_with("clients::restic_backs_up_prunes_and_restores_on_another_machine", &["restic"], restic),
        trial_with("clients::restic_deletes_only_locks_if_append_only", &["restic"], append_only),
        trial_with("clients::rustic_backs_up_prunes_and_restores", &["rustic"], rustic),
        trial_with("clients::litmus_passes", &["litmus"], litmus),
        trial_with("clients::rclone_keeps_times_and_hashes", &["rclone"], rclone),
        trial_with(
            "clients::git_and_a_build_work_on_a_mount",
            &["rclone", "fusermount", "git", "cc", "unshare"],
            mount,
        ),
    ]
}

/// Runs a program that must succeed, and returns all that it printed.
#[track_caller]
pub fn succeed(command: Command) -> String {
    let output = CommandOutput::run(command).ok();
    output.text() + &output.stderr
}

/// Makes the folder `name` with some small files and one of `bytes`.
pub fn make_folder(work: &ScratchDir, name: &str, seed: u64, bytes: u64) {
    fs::create_dir_all(work.join(name).join("sub folder")).expect("create dir");
    for (file, bytes) in [("large", bytes), ("empty", 0), ("sub folder/größe & 100%+#?.txt", 100)] {
        tree::write_random(&work.join(name).join(file), seed, bytes);
    }
}

fn restic() -> Result<(), String> {
    let (mut cluster, work) = (NODE.cluster(3), ScratchDir::new("restic"));
    let [writer, reader] = [0, 1].map(|index| DriveClient::new(&cluster[index]));
    let restic = |client: &DriveClient, arguments: &[&str]| succeed(client.restic("backup", work.path(), arguments));
    restic(&writer, &["init"]);
    thread::scope(|scope| {
        for (seed, name) in [(1, "first"), (2, "second")] {
            make_folder(&work, name, seed, 6 * MIB);
            scope.spawn(|| restic(&writer, &["backup", name]));
        }
    });
    let size = |cluster: &Cluster| cluster[1].json(["stat", "backup"])["size"].as_u64().expect("a size");
    let before = size(&cluster);
    restic(&writer, &["forget", "--path", work.join("first").to_str().expect("UTF-8"), "latest", "--prune"]);
    wait_until("the pruned packs are gone", TIMEOUT, || check(size(&cluster) < before - 5 * MIB, before));

    cluster.destroy(0);
    assert!(restic(&reader, &["check", "--read-data"]).contains("no errors were found"));
    restic(&reader, &["restore", "latest", "--target", "restored"]);
    tree::assert_same(&work.join("second"), &work.join("restored/second"));

    // The stored folder is also a valid restic repository when it is read without the daemon.
    cluster[1].get("backup", &work.join("local"));
    let mut local = local_command("restic", work.path());
    local.env("RESTIC_PASSWORD", "test").args(["--no-cache", "-r", "./local", "check", "--read-data"]);
    succeed(local);
    Ok(())
}

fn append_only() -> Result<(), String> {
    let (node, work) = (NODE.daemon().arguments(["--append-only"]).start(), ScratchDir::new("append-only"));
    let client = DriveClient { password: text(&node.json(["web"])["restic_password"]), ..DriveClient::new(&node) };
    make_folder(&work, "files", 1, MIB);
    succeed(client.restic("backup", work.path(), &["init"]));
    succeed(client.restic("backup", work.path(), &["backup", "files"]));
    let list = |kind: &str| client.request("GET", &format!("/restic/backup/{kind}/"), &[], b"").json_lines().remove(0);
    assert_eq!(list("locks"), serde_json::json!([]));
    // The requests are sent directly, because restic would retry a refused deletion for minutes.
    for kind in ["snapshots", "data", "index", "keys"] {
        let path = format!("/restic/backup/{kind}/{}", text(&list(kind)[0]));
        let statuses = ["DELETE", "POST"].map(|method| client.request(method, &path, &[], b"other content").status);
        assert_eq!(statuses, [403, 400], "{path}");
    }
    assert_eq!(client.request("POST", "/restic/backup/config", &[], b"other content").status, 403);
    assert!(succeed(client.restic("backup", work.path(), &["check", "--read-data"])).contains("no errors"));
    Ok(())
}

fn rustic() -> Result<(), String> {
    let (node, work) = (NODE.daemon().start(), ScratchDir::new("rustic"));
    let repository = DriveClient::new(&node).repository("backup");
    let rustic = |arguments: &[&str]| {
        let mut command = local_command("rustic", work.path());
        command.args(["--no-cache", "--password", "test", "-r", &repository]).args(arguments);
        succeed(command)
    };
    rustic(&["init"]);
    for seed in [1, 2] {
        make_folder(&work, "files", seed, 3 * MIB);
        rustic(&["backup", "files"]);
    }
    rustic(&["forget", "--keep-last", "1", "--prune", "--instant-delete"]);
    rustic(&["check", "--read-data"]);
    rustic(&["restore", "latest", "restored"]);
    tree::assert_same(&work.join("files"), &work.join("restored/files"));
    Ok(())
}

fn litmus() -> Result<(), String> {
    let (node, work) = (NODE.daemon().arguments(["--replicas", "1"]).start(), ScratchDir::new("litmus"));
    let client = DriveClient::new(&node);
    client.dav("MKCOL docs", &[], "", 201);
    let mut command = local_command("litmus", work.path());
    command.args([&format!("http://{}/dav/docs/", client.address), "anyone", &client.password]);
    let output = succeed(command);
    let summaries: Vec<_> = output.lines().filter(|line| line.contains("summary for")).collect();
    println!("{}", summaries.join("\n"));
    assert!(summaries.len() == 5 && summaries.iter().all(|line| line.ends_with("100.0%")), "{output}");
    Ok(())
}

fn rclone() -> Result<(), String> {
    let (cluster, work) = (NODE.cluster(3), ScratchDir::new("rclone"));
    let [writer, reader] = [0, 1].map(|index| DriveClient::new(&cluster[index]));
    make_folder(&work, "files", 1, 5 * MIB);
    let old = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_500_000_000);
    fs::File::open(work.join("files/large")).and_then(|file| file.set_modified(old)).expect("set time");
    succeed(writer.rclone(work.path(), &["copy", "files", "drive:docs"]));
    assert!(
        succeed(writer.rclone(work.path(), &["copy", "-v", "files", "drive:docs"])).contains("nothing to transfer")
    );
    wait_until("another machine has the files and their hashes", TIMEOUT, || {
        let compared = CommandOutput::run(reader.rclone(work.path(), &["check", "files", "drive:docs"]));
        check(compared.code == 0 && !compared.stderr.contains("could not be checked"), compared)
    });
    succeed(reader.rclone(work.path(), &["copy", "drive:docs", "copy"]));
    tree::assert_same(&work.join("files"), &work.join("copy"));
    cluster[2].get("docs", &work.join("got"));
    tree::assert_same(&work.join("files"), &work.join("got"));
    assert_eq!(fs::metadata(work.join("copy/large")).expect("it exists").mtime(), 1_500_000_000);
    Ok(())
}

/// A script that clones, builds and commits on a mounted WebDAV drive, and then reads from the middle of a large file.
const MOUNT_SCRIPT: &str = r#"set -e
    git init -q origin && cd origin && git config --global user.name test && git config --global user.email test@example.org
    echo 'int main(void) { return 0; }' >main.c && git add . && git commit -qm first && cd .. && mkdir mount
    rclone mount drive:docs mount --vfs-cache-mode writes --file-perms 755 --cache-dir cache &
    trap 'cd / && fusermount -uz "$HOME/mount"; kill $!; wait' EXIT
    until mountpoint -q mount; do kill -0 $!; sleep 0.1; done
    git clone -q --no-hardlinks --template= origin mount/project && cd mount/project
    cc main.c -o program && ./program && git add program && git commit -qm second && git fsck
    cmp --ignore-initial=3000000 ../large "$HOME/files/large"
    until rclone check -q --download . drive:docs/project 2>/dev/null; do sleep 0.5; done"#;

fn mount() -> Result<(), String> {
    if !Path::new("/dev/fuse").exists()
        || !Command::new("unshare").args(["-m", "true"]).output().is_ok_and(|run| run.status.success())
    {
        return Err("a mount needs root and /dev/fuse".into());
    }
    let (node, work) = (NODE.daemon().arguments(["--replicas", "1"]).start(), ScratchDir::new("mount"));
    let client = DriveClient::new(&node);
    make_folder(&work, "files", 1, 5 * MIB);
    succeed(client.rclone(work.path(), &["copy", "files", "drive:docs"]));
    // The script runs in its own mount and PID namespaces, so the mount and rclone are cleaned up when it exits.
    let (mut shell, rclone) = (local_command("unshare", work.path()), client.rclone(work.path(), &[]));
    shell.envs(rclone.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.args(["--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-c", MOUNT_SCRIPT]);
    succeed(shell);
    let head = client.dav("GET docs/project/.git/logs/HEAD", &[], "", 200).text();
    node.wait_for_file("docs/project/.git/logs/HEAD", Some(&head));
    assert!(head.contains("second"), "{head}");
    Ok(())
}
