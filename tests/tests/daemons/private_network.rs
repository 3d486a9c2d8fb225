//! Tests private networks, which are created on first start, joined with a code, and closed to non-members.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use p2p_tests::process::{
    CommandOutput, Daemon, DaemonOptions, ScratchDir, TIMEOUT, settled, tree, utf8, wait::check, wait_until,
};
use serde_json::Value;

use super::NODE;

/// Returns options for a daemon without a join code. An empty variable counts as unset.
fn without_join_code() -> DaemonOptions {
    NODE.daemon().environment("P2P_NODE_JOIN", "")
}

fn code(node: &Daemon) -> String {
    node.json(["network", "code"])["code"].as_str().expect("a code").to_owned()
}

fn members(node: &Daemon) -> Vec<String> {
    let page = node.json(["network", "show"]);
    let id = |member: &Value| member["peer_id"].as_str().expect("a peer id").to_owned();
    page["members"].as_array().expect("an array").iter().map(id).collect()
}

/// Returns the names of the files under `directory` that contain `secret`.
fn files_containing(directory: &Path, secret: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).expect("a directory").map(|entry| entry.expect("an entry").path()));
        } else if fs::read(&path).is_ok_and(|bytes| bytes.windows(secret.len()).any(|part| part == secret.as_bytes())) {
            found.push(path.file_name().expect("a name").to_string_lossy().into_owned());
        }
    }
    found.sort();
    found
}

#[test]
fn first_start_creates_a_private_network_joinable_by_code() {
    let first = without_join_code().arguments(["--json"]).start();
    let ready: Value = serde_json::from_str(first.ready_line()).expect("one JSON object");
    assert_eq!((&ready["network"], &ready["private"]), (&"home".into(), &true.into()));
    wait_until("the notes on joining are printed", TIMEOUT, || {
        let notes: Vec<_> = first.log().lines().filter(|line| line.starts_with("note: ")).map(str::to_owned).collect();
        check(notes.len() == 2 && notes[1].contains("p2p-node daemon --join"), notes.join("\n"))
    });
    assert_eq!(first.status()["private"], true);

    let work = ScratchDir::new("private");
    let file = work.join("file");
    tree::write_random(&file, 1, 3 << 20);
    let code = code(&first);
    assert!(code.len() < 80, "{code}");
    // The code tolerates changed case and extra spaces.
    let retyped = format!(" {} {} ", code[..20].to_uppercase(), &code[20..]);
    let mut second = without_join_code().environment("P2P_NODE_JOIN", &retyped).start();
    settled([&first, &second]);
    first.json(["add", "--name", "file", utf8(&file)]);
    second.json(["get", "file", "-o", utf8(&work.join("copy"))]);
    tree::assert_same(&file, &work.join("copy"));
    assert!(!second.log().contains("Your private network"), "{}", second.log());
    // The founder's catalogue is complete, and so is that of a node introduced to it.
    for node in [&first, &second] {
        assert_eq!(node.status()["complete"], true);
    }

    // The network and its members persist across a restart.
    second.restart();
    second.wait_for_peers(1);
    let own = [second.peer_id().to_owned(), first.peer_id().to_owned()];
    assert_eq!(members(&second), own);

    // Only the owner can read the secret, and it is not logged.
    let secret = &code[4..30];
    assert_eq!(files_containing(first.data_dir(), secret), ["network.toml"]);
    for (node, file) in [(&first, "network.toml"), (&first, "recovery.txt"), (&second, "network.toml")] {
        let mode = fs::metadata(node.data_dir().join(file)).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    assert!(!first.log().contains(secret) && !second.log().contains(secret));
}

#[test]
fn connect_to_another_network_fails_with_the_reason() {
    let (first, second, open) =
        (without_join_code().start(), without_join_code().start(), NODE.daemon().network("home").start());
    for (dialler, target) in [(&first, &second), (&second, &open), (&open, &first)] {
        let refused = dialler.run(["connect", &target.listen()[0]]).failure(1, "failed");
        assert!(refused.contains("not a machine of this network"), "{refused}");
    }
    for node in [&first, &second, &open] {
        assert_eq!((&node.status()["peers"], &node.status()["known_peers"]), (&0.into(), &0.into()));
    }
    assert!(open.log().contains("open to all who can reach it"), "{}", open.log());
    let refused = open.run(["network", "code"]).failure(6, "refused");
    assert!(refused.contains("--network home"), "{refused}");
}

#[test]
fn forgotten_machine_gets_nothing_until_it_joins_again() {
    let desk = without_join_code().start();
    let code = code(&desk);
    // The code stays in the laptop's settings, as it does in a service's.
    let mut laptop = without_join_code().environment("P2P_NODE_JOIN", &code).start();
    let recovery = desk.data_dir().join("recovery.txt");
    for is_running in [true, false] {
        desk.wait_for_peers(1);
        laptop.terminate();
        desk.wait_for_peers(0);
        desk.json(["network", "forget", laptop.peer_id(), "--recovery-file", utf8(&recovery)]);
        let name = format!("later-{is_running}");
        desk.run(["mkdir", &name]).ok();
        laptop.restart();
        for node in [&laptop, &desk] {
            wait_until("it says so", TIMEOUT, || {
                let said = Vec::from_iter(node.run(["status"]).text().split_whitespace()).join(" ");
                check(said.contains("was forgotten, and is waiting"), said)
            });
        }
        assert!(laptop.status()["peers"] == 0 && !laptop.run(["ls"]).text().contains(&name));

        if is_running {
            laptop.json(["network", "join", &code]);
        } else {
            laptop.terminate();
            laptop.json(["network", "join", &code]);
            laptop.restart();
        }
        wait_until("it is back", TIMEOUT, || check(laptop.run(["ls"]).text().contains(&name), "not listed"));
    }
}

#[test]
fn damaged_code_is_reported_without_being_echoed() {
    let first = without_join_code().start();
    let mut damaged = code(&first).into_bytes();
    damaged[12] = if damaged[12] == b'q' { b'p' } else { b'q' };
    let damaged = String::from_utf8(damaged).expect("ASCII");
    for args in [&["daemon", "--join", &damaged][..], &["network", "join", &damaged]] {
        let work = ScratchDir::new("damaged");
        let refused = NODE.run_on(&work.join("d"), args).failure(2, "usage");
        assert!(refused.contains("damaged") && !refused.contains(&damaged[4..]), "{refused}");
    }
}

#[test]
fn network_change_is_refused_with_content_and_allowed_without() {
    let other = without_join_code().start();
    let code = code(&other);
    let mut node = without_join_code().start();
    // The join fails while the daemon is running.
    node.run(["network", "join", &code]).failure(1, "failed");
    node.terminate();
    assert_eq!(node.json(["network", "join", &code])["name"], "home");
    // The old network's recovery file is renamed, so that it is not mistaken for the new network's.
    let (recovery, former) = ("recovery.txt", "recovery-of-former-home.txt");
    assert_eq!([recovery, former].map(|name| node.data_dir().join(name).exists()), [false, true]);
    node.restart();
    node.wait_for_peers(1);

    let work = ScratchDir::new("content");
    let file = work.join("file");
    tree::write_random(&file, 2, 1 << 20);
    node.json(["add", utf8(&file)]);
    node.terminate();
    for args in [&["network", "create", "lab"][..], &["daemon", "--network", "lab"]] {
        let refused = NODE.run_on(node.data_dir(), args).failure(6, "refused");
        assert!(refused.contains("\"home\"") && refused.contains("--data-dir"), "{refused}");
    }
    node.restart();
    node.wait_for_peers(1);
}

#[test]
fn recovery_file_is_mentioned_and_the_code_can_be_read_from_stdin() {
    let node = without_join_code().start();
    let path = node.data_dir().join("recovery.txt");
    let is_mentioned = |node: &Daemon| {
        let output = node.run(["network", "code"]).ok();
        assert!(node.log().contains(utf8(&path)), "{}", node.log());
        let page = node.json(["network", "show"]);
        assert_eq!(page["recovery_file"].as_str().is_some(), output.stderr.contains(utf8(&path)), "{page} {output}");
        output.stderr.contains(utf8(&path))
    };
    assert!(is_mentioned(&node));
    let recovery = fs::read(&path).expect("read");
    fs::remove_file(&path).expect("remove file");
    assert!(!is_mentioned(&node));
    let empty = node.run(["network", "rotate", "--recovery-file", "/dev/null"]).expect_code(2);
    assert!(empty.stderr.contains("it is empty"), "{empty}");
    for (rotation, option) in [&[][..], &["--recovery-file", "-"]].into_iter().enumerate() {
        let command = node.command([&["network", "rotate", "--json"], option].concat());
        let rotated = CommandOutput::run_with_input(command, Some(recovery.clone())).ok().json();
        assert_eq!(rotated["key_version"], rotation + 2, "{rotated}");
    }
}

/// Kubernetes sets these permissions on volumes with `fsGroup` and on mounted secrets.
#[test]
fn group_readable_data_directory_opens() {
    let work = ScratchDir::new("group");
    let first = without_join_code().start();
    let file = work.join("code");
    fs::write(&file, code(&first)).expect("write file");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o440)).expect("chmod");
    let mut node = without_join_code().environment("P2P_NODE_JOIN_FILE", utf8(&file)).start();
    node.wait_for_peers(1);
    node.terminate();
    let opened = Command::new("chmod").args(["-R", "g+rwX"]).arg(node.data_dir()).status();
    assert!(opened.is_ok_and(|status| status.success()));
    node.restart();
    node.wait_for_peers(1);
    for file in ["identity.key", "network.toml", "web.json"] {
        let mode = fs::metadata(node.data_dir().join(file)).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    assert_eq!(node.log().matches("could read the secrets").count(), 1, "{}", node.log());
}

#[test]
fn network_create_does_not_store_the_recovery_code() {
    let work = ScratchDir::new("made");
    let directory = work.join("d");
    let created = NODE.run_on(&directory, ["network", "create", "lab", "--json"]).ok().json();
    let recovery = created["recovery"].as_str().expect("a recovery code");
    assert_eq!(created["name"], "lab");
    assert!(recovery.starts_with("recover1"), "{recovery}");
    assert_eq!(files_containing(&directory, &recovery[12..]), [""; 0]);
    let first = without_join_code().data_dir(&directory).start();
    assert_eq!((&first.status()["network"], first.log().contains("Your private network")), (&"lab".into(), false));
    // The code printed by `network create` contains no addresses.
    let code = created["code"].as_str().expect("a join code");
    let second = without_join_code().environment("P2P_NODE_JOIN", code).bootstrap(&first).start();
    second.wait_for_peers(1);
}

/// Starts a machine that joins with `code` and bootstraps from `others`.
fn start_member(code: &str, others: &[&Daemon]) -> Daemon {
    let options = without_join_code().environment("P2P_NODE_JOIN", code);
    others.iter().fold(options, |options, other| options.bootstrap(other)).start()
}

#[test]
fn rotation_excludes_a_lost_machine_but_not_an_offline_one() {
    let work = ScratchDir::new("rotate");
    let created = NODE.run_on(&work.join("first"), ["network", "create", "lab", "--json"]).ok().json();
    let (code_before, recovery) =
        (created["code"].as_str().expect("a code"), created["recovery"].as_str().expect("a code"));
    let first = without_join_code().data_dir(work.join("first")).start();
    let second = start_member(code_before, &[&first]);
    let mut lost = start_member(code_before, &[&first, &second]);
    let mut offline = start_member(code_before, &[&first, &second]);
    settled([&first, &second, &lost, &offline]);
    let file = work.join("file");
    tree::write_random(&file, 3, 1 << 20);
    lost.json(["add", "--name", "theirs", utf8(&file)]);
    offline.keep_addresses();
    offline.terminate();

    // Possession of a machine does not give access to the recovery code.
    let (wrong, right) = (work.join("wrong"), work.join("right"));
    fs::write(
        &wrong,
        NODE.run_on(&work.join("else"), ["network", "create", "--json"]).ok().json()["recovery"]
            .as_str()
            .expect("a code"),
    )
    .expect("write file");
    fs::write(&right, recovery).expect("write file");
    let rotate = |node: &Daemon, file: &Path, without: &str| {
        node.run(["network", "rotate", "--json", "--without", without, "--recovery-file", utf8(file)])
    };
    let refused = rotate(&lost, &wrong, second.peer_id()).failure(6, "refused");
    assert!(refused.contains("recovery code"), "{refused}");
    rotate(&second, &right, "nobody").failure(2, "usage");
    rotate(&second, &right, second.peer_id()).failure(2, "usage");

    let token = |node: &Daemon| p2p_node::identity::web::load(node.data_dir()).expect("read").expect("a file").token;
    let old_token = token(&offline);
    let rotated = rotate(&second, &right, lost.peer_id()).ok().json();
    assert_eq!((&rotated["key_version"], &rotated["members"]), (&2.into(), &3.into()), "{rotated}");
    lost.wait_for_peers(0);
    for node in [&first, &second] {
        node.wait_for_peers(1);
        wait_until("the node lists the excluded machine", TIMEOUT, || {
            let page = node.json(["network", "show"]);
            check(page["key_version"] == 2 && page["shut_out"][0]["peer_id"] == lost.peer_id(), page)
        });
        // The lost machine's content is still readable.
        node.json(["get", "theirs", "-o", utf8(&work.join(node.peer_id()))]);
    }
    // The old key is refused, with the lost machine's identity and with a new one.
    lost.restart();
    let stranger = start_member(code_before, &[&first, &second]);
    for node in [&lost, &stranger] {
        for member in [&first, &second] {
            node.run(["connect", &member.listen()[0]]).failure(1, "failed");
        }
        // A member that is rejected tries another key at its next attempt.
        for _ in 0..3 {
            first.run(["connect", &node.listen()[0]]).failure(1, "failed");
        }
        assert_eq!(node.status()["peers"], 0);
        assert_eq!(node.json(["network", "show"])["key_version"], 1);
    }
    // The offline member receives the new key, and the new join code contains it.
    offline.restart();
    offline.wait_for_peers(2);
    assert_eq!(offline.json(["network", "show"])["key_version"], 2);
    wait_until("it has replaced its token", TIMEOUT, || check(token(&offline) != old_token, "the old one"));
    let code_after = code(&first);
    assert_ne!(&code_after[..40], &code_before[..40]);
    let next = start_member(&code_after, &[&first]);
    next.wait_for_peers(3);
    wait_until("the new member has the current key version", TIMEOUT, || {
        let page = next.json(["network", "show"]);
        check(page["key_version"] == 2, page)
    });
    assert!(!next.status()["notices"].to_string().contains("locked_out"), "it has joined after the lock-out");
    assert_eq!(lost.status()["peers"], 0);
    // The remaining members can remove the excluded machine's entries.
    next.run(["rm", "theirs"]).ok();
    for node in [&first, &second, &offline] {
        wait_until("the entry is removed everywhere", TIMEOUT, || {
            check(node.run(["stat", "theirs"]).code == 4, "still present")
        });
    }
}

#[test]
fn member_that_missed_a_rotation_passes_the_key_to_no_unlisted_machine() {
    let mut first = without_join_code().start();
    let old_code = code(&first);
    let mut late = start_member(&old_code, &[&first]);
    first.wait_for_peers(1);
    late.terminate();
    first.run(["network", "rotate", "--recovery-file", utf8(&first.data_dir().join("recovery.txt"))]).ok();
    first.terminate();
    late.restart();
    let unlisted = start_member(&old_code, &[&late]);
    unlisted.wait_for_peers(1);

    first.restart();
    wait_until("the members meet", TIMEOUT, || check(late.run(["connect", &first.listen()[0]]).code == 0, "not yet"));
    unlisted.wait_for_peers(0);
    assert_eq!(late.json(["network", "show"])["key_version"], 2);
    assert_eq!(unlisted.json(["network", "show"])["key_version"], 1);
}

#[test]
fn excluded_machine_is_not_waited_for() {
    let mut first = without_join_code().start();
    let mut lost = start_member(&code(&first), &[&first]);
    first.wait_for_peers(1);
    let work = ScratchDir::new("not-waited-for");
    let file = work.join("file");
    fs::write(&file, "before").expect("write file");
    first.run(["add", "--name", "note", utf8(&file)]).ok();
    lost.kill();
    let recovery = first.data_dir().join("recovery.txt");
    let said = first.run(["network", "rotate", "--without", lost.peer_id(), "--recovery-file", utf8(&recovery)]).ok();
    assert!(said.text().contains(" is locked out. The network has a new key, for "), "{said}");
    for content in ["at once", "after a restart"] {
        fs::write(&file, content).expect("write file");
        let added = first.run(["add", "--name", "note", utf8(&file)]).ok();
        assert!(!added.stderr.contains("offline"), "{}", added.stderr);
        assert_eq!(first.run(["cat", "--fresh", "note"]).ok().text(), content);
        first.restart();
    }
}

#[test]
fn concurrent_rotations_converge() {
    let work = ScratchDir::new("sides");
    let created = NODE.run_on(&work.join("first"), ["network", "create", "--json"]).ok().json();
    let recovery = work.join("recovery");
    fs::write(&recovery, created["recovery"].as_str().expect("a code")).expect("write file");
    let code = created["code"].as_str().expect("a code");
    let mut first = without_join_code().data_dir(work.join("first")).start();
    let mut second = start_member(code, &[&first]);
    let lost = [0; 2].map(|_| start_member(code, &[&first, &second]));
    [&first, &second].into_iter().for_each(|node| node.wait_for_peers(3));
    let lost = lost.map(|node| node.peer_id().to_owned());
    first.keep_addresses();
    second.keep_addresses();
    let without = |node: &Daemon, lost: &str| {
        node.run(["network", "rotate", "--without", lost, "--recovery-file", utf8(&recovery)]).ok();
    };
    // Each node rotates while the other is offline.
    second.terminate();
    without(&first, &lost[0]);
    first.terminate();
    second.restart();
    without(&second, &lost[1]);
    first.restart();
    for node in [&first, &second] {
        node.wait_for_peers(1);
        let page = node.json(["network", "show"]);
        let excluded = page["shut_out"].as_array().map(Vec::len);
        assert_eq!((&page["key_version"], excluded), (&3.into(), Some(2)), "{page}");
    }
}
