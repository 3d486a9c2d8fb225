//! Tests how `p2p-node mount` starts and exits, which users may run it, and how other commands treat the mount point.

use std::{
    fs::{self, Permissions},
    io::{ErrorKind, Write as _},
    os::unix::fs::{PermissionsExt as _, chown},
    path::Path,
};

use p2p_tests::{
    drive::local_command,
    mount::Mount,
    process::{CommandOutput, Program, ScratchDir, TIMEOUT, reaper, utf8, wait::check, wait_until},
};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{lone_home, mount_store};
use crate::NODE;

/// The user id of `nobody`. An arbitrary id would not do, because fusermount3 requires a user that has a name.
const USER: u32 = 65_534;

fn is_mounted(directory: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mountinfo").expect("read file");
    table.lines().any(|line| line.split(' ').nth(4) == directory.to_str() && line.contains(" p2p-node "))
}

pub fn life_cycle() -> Result<(), String> {
    let home = lone_home("mkdir -p docs/sub above; echo 1 | tee above/own >docs/sub/f");
    home.text("add --name docs docs");
    home.run("mount Store unknown").expect_code(4);
    home.run("mount docs").expect_code(6);
    NODE.run_on(&home.path("no-daemon"), ["mount", utf8(&home.path("Store"))]).expect_code(3);

    for signal in [Signal::INT, Signal::TERM] {
        let mut mount = mount_store(&home, &["docs", "--json"]);
        let line: Value = serde_json::from_str(&mount.stdout()).expect("one object");
        assert_eq!(line, json!({"directory": utf8(mount.path()), "reference": "docs", "read_only": false}));
        assert!(is_mounted(mount.path()));
        assert_eq!(mount.stop(signal).code(), Some(0));
        assert!(!is_mounted(mount.path()));
    }

    // SIGHUP is reset to its default action, because the tests themselves may run under `nohup`.
    let mut in_terminal = NODE.in_terminal(r#"exec env --default-signal=HUP "$PROGRAM" mount Store"#);
    in_terminal.env("P2P_NODE_DATA_DIR", home.node.data_dir()).current_dir(home.path(""));
    let mut mount = Mount::spawn(in_terminal, &home.path("Store"));
    let mut open = fs::File::create(home.path("Store/docs/log")).expect("create file");
    open.write_all(b"unclosed").expect("write file");
    // This kills the terminal, not the mount's process.
    mount.stop(Signal::KILL);
    home.node.wait_for_file("docs/log", Some("unclosed"));
    wait_until("it is unmounted", TIMEOUT, || check(!is_mounted(mount.path()), "still mounted"));
    drop(open);

    let mut mount = Mount::start(&home.node, &home.path("above/Store"), &[]);
    home.run("mount above/Store").expect_code(6);
    for (name, command) in [("added", "add"), ("one-way", "sync"), ("two-way", "sync --two-way")] {
        home.text(&format!("{command} --name {name} above"));
        assert_eq!(home.text(&format!("cat {name}/own")), "1");
        home.run(&format!("cat {name}/Store/docs/sub/f")).expect_code(4);
        if command != "add" {
            home.text("sync --stop above");
        }
    }
    home.run("sync above/Store/docs/sub").expect_code(6);
    home.text("add --name inside above/Store/docs/sub");
    home.text("get inside -o above/Store/docs/back");
    assert_eq!(home.text("cat docs/back/f"), "1");

    // Another test's new mount namespace may hold a copy of the mount. Removing the directory unmounts that copy.
    home.shell("fusermount3 -u above/Store; rm -df above/Store");
    assert_eq!(mount.wait().code(), Some(0));
    Ok(())
}

pub fn ordinary_user() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("switching users needs root".into());
    }
    if fs::metadata("/dev/fuse").expect("metadata").permissions().mode() & 0o006 != 0o006 {
        return Err("/dev/fuse is closed to ordinary users".into());
    }
    let home = ScratchDir::new("user");
    fs::set_permissions(reaper::root(), Permissions::from_mode(0o755)).expect("chmod");
    chown(home.path(), Some(USER), Some(USER)).expect("chown");
    // The binary is copied because the unprivileged user may not have access to the build directory.
    let program = home.join("p2p-node");
    fs::hard_link(NODE.0, &program).or_else(|_| fs::copy(NODE.0, &program).map(drop)).expect("copy the program");
    let id = USER.to_string();
    let as_user = ["setpriv", "--reuid", &id, "--regid", &id, "--clear-groups", "env", "-C", utf8(home.path())];
    let options = Program(utf8(&program).to_owned().leak()).daemon().data_dir(home.join("d"));
    let node = options.prefix(as_user).arguments(["--replicas", "1"]).start();

    let mut killed = Mount::start(&node, &home.join("Store"), &[]);
    killed.stop(Signal::KILL);
    let mut mount = Mount::start(&node, &home.join("Store"), &[]);
    let script = "mkdir Store/docs; cd Store/docs; (umask 222; echo mine >f)
        if echo more >>f; then exit 1; fi
        cat f; stat -c '%u %g %a' f";
    let mut shell = local_command(as_user[0], home.path());
    shell.args(&as_user[1..]).args(["bash", "-ec", script]);
    assert_eq!(CommandOutput::run(shell).ok().text(), format!("mine\n{USER} {USER} 444\n"));
    node.wait_for_file("docs/f", Some("mine\n"));
    assert_eq!(fs::read_dir(mount.path()).expect_err("root is kept out").kind(), ErrorKind::PermissionDenied);
    assert_eq!(mount.stop(Signal::INT).code(), Some(0));
    assert!(!is_mounted(mount.path()));
    Ok(())
}
