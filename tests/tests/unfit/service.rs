//! A machine with a packaged service: its commands act on the service, or say what to type.
//!
//! Each process sees a machine of the test's own: `/var/lib` and `/etc` are mounted for it alone.

use std::{
    ffi::OsString,
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::Command,
};

use libtest_mimic::{Completion, Failed};
use p2p_tests::process::{Daemon, Options, Output, Program, Scratch, isolate, reaper, text, utf8};
use serde_json::Value;

use super::NODE;

/// Users and groups that no machine has.
const SERVICE: u32 = 61_011;
const MEMBER: u32 = 61_012;
const NEWCOMER: u32 = 61_013;
const STRANGER: u32 = 61_014;
/// Where the package has its node.
const DATA_DIR: &str = "/var/lib/p2p-node";
/// Mounts the test's directories and becomes a user: ROOT USER GROUP COMMAND…
const ENTER: &str = r#"
mount --bind "$0/lib" /var/lib && mount --bind "$0/etc" /etc || exit 99
user=$1 group=$2; shift 2
[ "$user" = 0 ] && exec "$@"
exec setpriv --reuid "$user" --regid "$user" --groups "$group" "$@"
"#;

struct Machine {
    work: Scratch,
    program: PathBuf,
}

impl Machine {
    /// With the package installed and the service never started.
    fn new() -> Self {
        let work = Scratch::new("service");
        let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("it is ours");
        open(reaper::root());
        open(work.path());
        // The data has a new disk of its own, which is root's.
        for directory in ["lib/p2p-node/lost+found", "etc/systemd/system"] {
            fs::create_dir_all(work.join(directory)).expect("fresh");
        }
        let users = [("root", 0), ("p2p-node", SERVICE), ("anna", MEMBER), ("ben", NEWCOMER), ("carl", STRANGER)];
        let line = |(name, id): &(&str, u32)| format!("{name}:x:{id}:{id}::/nonexistent:/bin/sh\n");
        fs::write(work.join("etc/passwd"), users.iter().map(line).collect::<String>()).expect("fresh");
        // One of them was added after he had logged in.
        fs::write(work.join("etc/group"), format!("root:x:0:\np2p-node:x:{SERVICE}:anna,ben\n")).expect("fresh");
        fs::write(work.join("etc/systemd/system/p2p-node.service"), "").expect("fresh");
        let program = work.join("p2p-node");
        fs::copy(NODE.0, &program).expect("there is room");
        open(&program);
        Self { work, program }
    }

    fn enter(&self, user: u32, group: u32) -> Vec<OsString> {
        let [user, group] = [user, group].map(|id| OsString::from(id.to_string()));
        let begin = ["unshare", "--mount", "sh", "-c", ENTER].map(OsString::from);
        begin.into_iter().chain([self.work.path().into(), user, group]).collect()
    }

    /// What `user` is answered who names no data directory.
    fn run<const N: usize>(&self, user: u32, words: [&str; N]) -> Output {
        let group = if user == MEMBER { SERVICE } else { user };
        let prefix = self.enter(user, group);
        let mut command = Command::new(&prefix[0]);
        isolate(&mut command);
        command.args(&prefix[1..]).arg(&self.program).args(words).current_dir("/");
        command.env("XDG_DATA_HOME", self.home(user)).env_remove("P2P_NODE_JOIN");
        Output::of(command)
    }

    fn home(&self, user: u32) -> PathBuf {
        self.work.join(format!("home-{user}"))
    }

    /// Starts the service, as the package's unit does.
    fn start(&self) -> Daemon {
        let program = Program(Box::leak(utf8(&self.program).to_owned().into_boxed_str()));
        let options: Options = program.daemon().data_dir(DATA_DIR).prefix(self.enter(SERVICE, SERVICE));
        options.arguments(["--group", "p2p-node"]).environment("P2P_NODE_JOIN", "").start()
    }
}

/// Two private networks, each by its code.
fn networks() -> [(String, String); 2] {
    ["lab", "attic"].map(|name| {
        let work = Scratch::new("network");
        let made = NODE.run_on(&work.join("d"), ["network", "create", name, "--json"]).ok().json();
        (name.to_owned(), text(&made["code"]))
    })
}

#[track_caller]
fn is_of(page: &Value, name: &str) {
    assert_eq!(page["name"], name, "{page}");
}

pub fn test() -> Result<Completion, Failed> {
    let can = Command::new("unshare").args(["--mount", "setpriv", "--version"]).output();
    if !rustix::process::geteuid().is_root() || !can.is_ok_and(|output| output.status.success()) {
        return Ok(Completion::ignored_with("it needs root, to be several users, with unshare and setpriv"));
    }
    let machine = Machine::new();
    let data_dir = machine.work.join("lib/p2p-node");
    let [(lab, lab_code), (attic, attic_code)] = networks();

    // Before the first start, an administrator takes the service into a network with one command.
    assert_eq!(machine.run(0, ["network", "join", &lab_code]).ok().text().trim(), lab);
    for path in [&data_dir, &data_dir.join("network.toml")] {
        assert_eq!(fs::metadata(path).expect("it is there").uid(), SERVICE, "{}", path.display());
    }
    assert!(!machine.home(0).exists(), "root has a node of his own now");
    // Another user cannot, and is told who can.
    let refused = machine.run(STRANGER, ["network", "join", &attic_code, "--json"]).failure(6, "refused");
    assert!(refused.contains("`sudo p2p-node network join CODE`"), "{refused}");
    assert!(!machine.home(STRANGER).exists(), "a directory hides the service from now on");
    // Root starts it as a service, and never leaves files of its own there.
    let stopped = machine.run(0, ["status", "--json"]).failure(3, "no_daemon");
    assert!(stopped.contains("systemctl start p2p-node") && !stopped.contains("p2p-node daemon"), "{stopped}");
    let refused = machine.run(0, ["daemon", "--data-dir", DATA_DIR, "--json"]).failure(6, "refused");
    assert!(refused.contains("systemctl start p2p-node"), "{refused}");

    let mut service = machine.start();
    is_of(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &lab);
    // What a command once began in a home directory does not hide the service.
    fs::create_dir_all(machine.home(MEMBER).join("p2p-node")).expect("fresh");
    chown(machine.home(MEMBER).join("p2p-node"), Some(MEMBER), Some(MEMBER)).expect("root may");
    // While it runs, members of its group can do it too: the node starts again in the other network.
    assert_eq!(machine.run(MEMBER, ["network", "join", &attic_code]).ok().text().trim(), attic);
    is_of(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &attic);
    machine.run(0, ["network", "join", &lab_code]).ok();
    is_of(&machine.run(0, ["network", "show", "--json"]).ok().json(), &lab);
    assert!(service.is_alive());

    // They open the dashboard without a file of the service's.
    let link = machine.run(MEMBER, ["web", "--json"]).ok().json();
    assert!(text(&link["url"]).contains("/login?token="), "{link}");

    // Who is not of the group learns how to get there, and that it takes a new login.
    let refused = machine.run(STRANGER, ["status", "--json"]).failure(6, "refused");
    assert!(refused.contains("`sudo adduser $USER p2p-node`") && refused.contains("log out and in again"), "{refused}");
    let refused = machine.run(NEWCOMER, ["status", "--json"]).failure(6, "refused");
    assert!(refused.contains("log out and in again") && !refused.contains("adduser"), "{refused}");

    // With content it stays where it is.
    let file = machine.work.join("file");
    fs::write(&file, "content").expect("fresh");
    machine.run(MEMBER, ["add", utf8(&file)]).ok();
    let refused = machine.run(MEMBER, ["network", "join", &attic_code, "--json"]).failure(6, "refused");
    assert!(refused.contains("\"lab\""), "{refused}");
    service.restart();
    is_of(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &lab);
    // It moves when it is asked to take the content along.
    machine.run(MEMBER, ["network", "join", &attic_code, "--keep-content"]).ok();
    is_of(&machine.run(MEMBER, ["network", "show", "--json"]).ok().json(), &attic);
    is_of(&machine.run(MEMBER, ["ls", "--json"]).ok().json(), "file");

    // Without its disk no other network is made on the mount point.
    service.terminate();
    let (mounted, disk) = (&data_dir, machine.work.join("disk"));
    fs::rename(mounted, &disk).expect("it is ours");
    fs::create_dir(mounted).expect("it has gone");
    fs::create_dir(machine.work.join("lib/p2p-node-service")).expect("fresh");
    fs::write(machine.work.join("lib/p2p-node-service/started"), "").expect("fresh");
    let refused = machine.run(0, ["network", "join", &attic_code, "--json"]).failure(2, "usage");
    assert!(refused.contains("not mounted"), "{refused}");
    fs::remove_dir(mounted).expect("nothing is in it");
    fs::rename(&disk, mounted).expect("it is ours");

    // Root's files in it are named, with the command that gives them back.
    chown(data_dir.join("identity.key"), Some(0), Some(0)).expect("root may");
    let (_, log) = service.try_restart().expect_err("it cannot read its key");
    assert!(log.contains("sudo chown -R p2p-node: /var/lib/p2p-node"), "{log}");
    Ok(Completion::Completed)
}
