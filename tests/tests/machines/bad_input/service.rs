//! Tests a machine with the packaged service. Commands must either act on the service or print the command to run.
//!
//! Each process runs in a mount namespace with the test's own `/var/lib` and `/etc`.

use std::{
    ffi::OsString,
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::Command,
};

use libtest_mimic::{Completion, Failed};
use p2p_tests::process::{CommandOutput, Daemon, DaemonOptions, Program, ScratchDir, isolate, reaper, text, utf8};
use serde_json::Value;

use super::NODE;

/// User and group ids that are unused on real machines.
const SERVICE: u32 = 61_011;
const MEMBER: u32 = 61_012;
const NEW_MEMBER: u32 = 61_013;
const NON_MEMBER: u32 = 61_014;
/// Data directory of the packaged service.
const DATA_DIR: &str = "/var/lib/p2p-node";
/// Script that mounts the test's directories and switches user. Arguments: ROOT USER GROUP COMMAND…
const ENTER: &str = r#"
mount --bind "$0/lib" /var/lib && mount --bind "$0/etc" /etc || exit 99
user=$1 group=$2; shift 2
[ "$user" = 0 ] && exec "$@"
exec setpriv --reuid "$user" --regid "$user" --groups "$group" "$@"
"#;

struct PackageFixture {
    work: ScratchDir,
    program: PathBuf,
}

impl PackageFixture {
    /// Creates a machine with the package installed and the service never started.
    fn new() -> Self {
        let work = ScratchDir::new("service");
        let make_public = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("chmod");
        make_public(reaper::root());
        make_public(work.path());
        // The data directory mimics a newly formatted disk owned by root.
        for directory in ["lib/p2p-node/lost+found", "etc/systemd/system"] {
            fs::create_dir_all(work.join(directory)).expect("create dir");
        }
        let users = [("root", 0), ("p2p-node", SERVICE), ("anna", MEMBER), ("ben", NEW_MEMBER), ("carl", NON_MEMBER)];
        let line = |(name, id): &(&str, u32)| format!("{name}:x:{id}:{id}::/nonexistent:/bin/sh\n");
        fs::write(work.join("etc/passwd"), users.iter().map(line).collect::<String>()).expect("write file");
        // The user ben joined the group after logging in, so his processes lack it.
        fs::write(work.join("etc/group"), format!("root:x:0:\np2p-node:x:{SERVICE}:anna,ben\n")).expect("write file");
        fs::write(work.join("etc/systemd/system/p2p-node.service"), "").expect("write file");
        let program = work.join("p2p-node");
        fs::copy(NODE.0, &program).expect("copy file");
        make_public(&program);
        Self { work, program }
    }

    fn enter(&self, user: u32, group: u32) -> Vec<OsString> {
        let [user, group] = [user, group].map(|id| OsString::from(id.to_string()));
        let begin = ["unshare", "--mount", "sh", "-c", ENTER].map(OsString::from);
        begin.into_iter().chain([self.work.path().into(), user, group]).collect()
    }

    /// Runs a command as `user`, without `--data-dir`.
    fn run<const N: usize>(&self, user: u32, args: [&str; N]) -> CommandOutput {
        let group = if user == MEMBER { SERVICE } else { user };
        let prefix = self.enter(user, group);
        let mut command = Command::new(&prefix[0]);
        isolate(&mut command);
        command.args(&prefix[1..]).arg(&self.program).args(args).current_dir("/");
        command.env("XDG_DATA_HOME", self.home(user)).env_remove("P2P_NODE_JOIN");
        CommandOutput::run(command)
    }

    fn home(&self, user: u32) -> PathBuf {
        self.work.join(format!("home-{user}"))
    }

    /// Starts the service, as the package's unit does.
    fn start(&self) -> Daemon {
        let program = Program(Box::leak(utf8(&self.program).to_owned().into_boxed_str()));
        let options: DaemonOptions = program.daemon().data_dir(DATA_DIR).prefix(self.enter(SERVICE, SERVICE));
        options.arguments(["--group", "p2p-node"]).environment("P2P_NODE_JOIN", "").start()
    }
}

/// Creates two private networks and returns their names and join codes.
fn networks() -> [(String, String); 2] {
    ["lab", "attic"].map(|name| {
        let work = ScratchDir::new("network");
        let created = NODE.run_on(&work.join("d"), ["network", "create", name, "--json"]).ok().json();
        (name.to_owned(), text(&created["code"]))
    })
}

#[track_caller]
fn assert_name(page: &Value, name: &str) {
    assert_eq!(page["name"], name, "{page}");
}

pub fn test() -> Result<Completion, Failed> {
    let probe = Command::new("unshare").args(["--mount", "setpriv", "--version"]).output();
    if !rustix::process::geteuid().is_root() || !probe.is_ok_and(|output| output.status.success()) {
        return Ok(Completion::ignored_with("needs root, unshare and setpriv"));
    }
    let machine = PackageFixture::new();
    let data_dir = machine.work.join("lib/p2p-node");
    let [(lab, lab_code), (attic, attic_code)] = networks();

    // Before the first start, root can join the service to a network with one command.
    assert_eq!(machine.run(0, ["network", "join", &lab_code]).ok().text().trim(), lab);
    for path in [&data_dir, &data_dir.join("network.toml")] {
        assert_eq!(fs::metadata(path).expect("metadata").uid(), SERVICE, "{}", path.display());
    }
    assert!(!machine.home(0).exists(), "a data directory was created in root's home");
    // Other users are refused, with a hint to use sudo.
    let refused = machine.run(NON_MEMBER, ["network", "join", &attic_code, "--json"]).failure(6, "refused");
    assert!(refused.contains("`sudo p2p-node network join CODE`"), "{refused}");
    assert!(!machine.home(NON_MEMBER).exists(), "a data directory in the user's home would hide the service");
    // Root is directed to systemctl, so that it leaves no root-owned files in the data directory.
    let stopped = machine.run(0, ["status", "--json"]).failure(3, "no_daemon");
    assert!(stopped.contains("systemctl start p2p-node") && !stopped.contains("p2p-node daemon"), "{stopped}");
    let refused = machine.run(0, ["daemon", "--data-dir", DATA_DIR, "--json"]).failure(6, "refused");
    assert!(refused.contains("systemctl start p2p-node"), "{refused}");

    let mut service = machine.start();
    assert_name(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &lab);
    // An empty data directory in the user's home does not hide the service.
    fs::create_dir_all(machine.home(MEMBER).join("p2p-node")).expect("create dir");
    chown(machine.home(MEMBER).join("p2p-node"), Some(MEMBER), Some(MEMBER)).expect("chown");
    // While the service runs, group members can also change its network, which restarts the node.
    assert_eq!(machine.run(MEMBER, ["network", "join", &attic_code]).ok().text().trim(), attic);
    assert_name(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &attic);
    machine.run(0, ["network", "join", &lab_code]).ok();
    assert_name(&machine.run(0, ["network", "show", "--json"]).ok().json(), &lab);
    assert!(service.is_alive());

    // Group members get the dashboard link without reading the service's files.
    let link = machine.run(MEMBER, ["web", "--json"]).ok().json();
    assert!(text(&link["url"]).contains("/login?token="), "{link}");

    // Non-members get a hint to join the group and log in again.
    let refused = machine.run(NON_MEMBER, ["status", "--json"]).failure(6, "refused");
    assert!(refused.contains("`sudo adduser $USER p2p-node`") && refused.contains("log out and in again"), "{refused}");
    let refused = machine.run(NEW_MEMBER, ["status", "--json"]).failure(6, "refused");
    assert!(refused.contains("log out and in again") && !refused.contains("adduser"), "{refused}");

    // A node with content refuses to change its network.
    let file = machine.work.join("file");
    fs::write(&file, "content").expect("write file");
    machine.run(MEMBER, ["add", "--local", utf8(&file)]).ok();
    let refused = machine.run(MEMBER, ["network", "join", &attic_code, "--json"]).failure(6, "refused");
    assert!(refused.contains("\"lab\""), "{refused}");
    service.restart();
    assert_name(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &lab);
    // `--keep-content` allows the change.
    machine.run(MEMBER, ["network", "join", &attic_code, "--keep-content"]).ok();
    assert_name(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &attic);
    assert_name(&machine.run(MEMBER, ["ls", "--json"]).ok().json(), "file");

    // If the disk is not mounted, no network is created on the mount point.
    service.terminate();
    let (mounted, disk) = (&data_dir, machine.work.join("disk"));
    fs::rename(mounted, &disk).expect("rename");
    fs::create_dir(mounted).expect("create dir");
    fs::create_dir(machine.work.join("lib/p2p-node-service")).expect("create dir");
    fs::write(machine.work.join("lib/p2p-node-service/started"), "").expect("write file");
    let refused = machine.run(0, ["network", "join", &attic_code, "--json"]).failure(2, "usage");
    assert!(refused.contains("not mounted"), "{refused}");
    fs::remove_dir(mounted).expect("remove dir");
    fs::rename(&disk, mounted).expect("rename");

    // Root-owned files are reported with the `chown` command that fixes them.
    chown(data_dir.join("identity.key"), Some(0), Some(0)).expect("chown");
    let (_, log) = service.try_restart().expect_err("the identity key is unreadable");
    assert!(log.contains("sudo chown -R p2p-node: /var/lib/p2p-node"), "{log}");
    Ok(Completion::Completed)
}
