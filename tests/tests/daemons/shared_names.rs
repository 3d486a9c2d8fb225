//! Tests that all machines of a private network share one namespace, so that any of them can publish the next version
//! of a name.

use std::{fs, path::Path, process::Command};

use p2p_tests::process::{
    Cluster, CommandOutput, Daemon, ScratchDir, TIMEOUT, settled, text, tree, utf8, wait::check, wait_until,
};

use super::NODE;

const LABELS: [&str; 3] = ["laptop", "nas", "server"];

/// Starts the first `count` of three machines: a laptop, a NAS and a server.
pub(super) fn machines(count: usize, arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(NODE, count, |index, options| {
        options.arguments(["--label", LABELS[index]]).arguments(arguments.iter().copied())
    });
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    cluster
}

/// Runs a command that changes a name. It may report that an offline machine did not confirm the change.
#[track_caller]
pub(super) fn change(node: &Daemon, arguments: &[&str]) -> CommandOutput {
    let output = node.run(arguments);
    assert!(matches!(output.code, 0 | 5), "{output}");
    output
}

/// Writes the file `text` in `folder`, and adds the folder.
#[track_caller]
pub(super) fn save(node: &Daemon, name: &str, folder: &Path, content: &str) -> CommandOutput {
    fs::create_dir_all(folder).expect("create dir");
    fs::write(folder.join("text"), content).expect("write file");
    change(node, &["add", "--name", name, utf8(folder)])
}

/// Waits until all `nodes` read `expected` from the file `text` in `name`.
#[track_caller]
pub(super) fn wait_for_text<'a>(nodes: impl IntoIterator<Item = &'a Daemon>, name: &str, expected: &str) {
    for node in nodes {
        wait_until(&format!("{name} has {expected:?}"), TIMEOUT, || {
            let read = node.run(["cat", &format!("{name}/text")]);
            check(read.code == 0 && read.text() == expected, read)
        });
    }
}

#[track_caller]
pub(super) fn wait_for_removal<'a>(nodes: impl IntoIterator<Item = &'a Daemon>, name: &str) {
    for node in nodes {
        wait_until("the name is removed", TIMEOUT, || check(node.run(["ls", name]).code == 4, "it is there"));
    }
}

/// Returns the numbers of the versions that have content, newest first.
pub(super) fn versions(node: &Daemon, name: &str) -> Vec<u64> {
    let history = node.json_lines(["history", name]);
    history.iter().filter(|line| line["removed"] != true).filter_map(|line| line["version"].as_u64()).collect()
}

/// Runs a sequence of changes. The machine `away` is offline during every step, except for the steps that run on it.
fn scenario(away: usize) {
    let (mut cluster, work) = (machines(3, &[]), ScratchDir::new("story"));
    let step = |cluster: &mut Cluster, on: usize, action: &dyn Fn(&Daemon)| {
        if on == away {
            return action(&cluster[on]);
        }
        cluster.nodes[away].terminate();
        action(&cluster[on]);
        cluster.nodes[away].restart();
        cluster.settled();
    };
    let edit = |node: &Daemon, folder: &str, content: &str| {
        node.get("documents", &work.join(folder));
        save(node, "documents", &work.join(folder), content);
    };
    step(&mut cluster, 0, &|laptop| {
        save(laptop, "documents", &work.join("laptop"), "first");
        (1..=10).for_each(|draft| drop(save(laptop, "thesis", &work.join("thesis"), &format!("draft {draft}"))));
    });
    wait_for_text(&cluster.nodes, "documents", "first");
    step(&mut cluster, 1, &|nas| {
        edit(nas, "nas", "second");
        change(nas, &["rm", "thesis"]);
    });
    wait_for_text(&cluster.nodes, "documents", "second");
    wait_for_removal(&cluster.nodes, "thesis");

    cluster.destroy(0);
    cluster.join(NODE.daemon().arguments(["--label", "laptop"]));
    cluster.nodes.rotate_right(1);
    cluster.nodes[0].keep_addresses();
    step(&mut cluster, 0, &|replacement| edit(replacement, "replacement", "third"));
    step(&mut cluster, 2, &|server| drop(change(server, &["restore", "thesis"])));
    wait_for_text(&cluster.nodes, "documents", "third");
    for draft in 1..=10 {
        wait_for_text(&cluster.nodes, &format!("thesis@{draft}"), &format!("draft {draft}"));
    }
    for node in &cluster.nodes {
        assert_eq!(versions(node, "documents"), [3, 2, 1]);
        let listed = node.json_lines(["ls"]);
        assert!(listed.len() == 2 && listed.iter().all(|line| line["others"].is_null()), "{listed:?}");
    }
}

#[test]
fn scenario_with_the_laptop_away() {
    scenario(0);
}

#[test]
fn scenario_with_the_nas_away() {
    scenario(1);
}

#[test]
fn scenario_with_the_server_away() {
    scenario(2);
}

#[test]
fn changes_made_apart_are_all_kept_and_named() {
    let (mut cluster, work) = (machines(2, &[]), ScratchDir::new("apart"));
    let (on_laptop, on_nas) = (work.join("laptop"), work.join("nas"));
    save(&cluster[0], "documents", &on_laptop, "common");
    cluster[1].get("documents", &work.join("got"));
    fs::rename(work.join("got"), &on_nas).expect("rename");
    cluster.nodes[1].terminate();
    save(&cluster[0], "documents", &on_laptop, "of the laptop");
    cluster.nodes[0].terminate();
    cluster.nodes[1].restart();
    for content in ["early", "of the nas"] {
        save(&cluster[1], "documents", &on_nas, content);
    }
    cluster.nodes[0].restart();
    wait_for_text(&cluster.nodes, "documents", "of the nas");
    wait_for_text(&cluster.nodes, "laptop/documents@2", "of the laptop");
    let (laptop, nas, copy) = (&cluster[0], &cluster[1], work.join("copy"));
    for command in [&["get", "documents", utf8(&copy)][..], &["stat", "documents"], &["ls", "documents"], &["ls"]] {
        let output = nas.run_json(command).ok();
        let other = &output.json()["others"][0];
        assert!(
            other["label"] == "laptop" && other["version"] == 2 && other["publisher"] == laptop.peer_id(),
            "{output}"
        );
        assert!(output.stderr.contains("laptop/documents@2"), "{output}");
    }
    assert!(nas.run(["cat", "documents/text"]).ok().stderr.contains("laptop/documents@2"));

    assert!(save(laptop, "documents", &on_laptop, "nightly").stderr.contains("still points to nas/documents@3"));
    assert_eq!(nas.run(["cat", "documents/text"]).ok().text(), "of the nas");
    change(laptop, &["add", "--name", "documents", "--replace", utf8(&on_laptop)]);
    assert!(nas.get("documents", &copy)["others"].is_null());
    tree::assert_same(&on_laptop, &copy);
}

#[test]
fn machines_with_their_own_home_stay_apart() {
    let (cluster, work) = (machines(3, &[]), ScratchDir::new("homes"));
    for night in 1..=12 {
        for (node, label) in cluster.nodes.iter().zip(&LABELS[..2]) {
            save(node, "home", &work.join(label), &format!("{label} {night}"));
        }
    }
    let (laptop, server) = (&cluster[0], &cluster[2]);
    for command in ["ls", "rm", "history"] {
        let message = server.run([command, "home"]).failure(2, "usage");
        assert!(message.contains("laptop/home") && message.contains("nas/home"), "{message}");
    }
    assert_eq!(["laptop/home", "nas/home"].map(|name| versions(server, name).len()), [10, 10]);
    laptop.run(["rm", "nas/home"]).ok();
    save(laptop, "home", &work.join("laptop"), "next");
    wait_for_text([server], "home", "next");
    server.run(["restore", "home"]).ok();
    laptop.run(["rm", "home"]).ok();
    laptop.run(["rm", "home"]).failure(4, "not_found");
    wait_for_text([server], "home", "nas 12");
}

#[test]
fn a_file_keeps_its_file_name_and_history_through_an_editor() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("letter"));
    let (original, folder) = (work.join("letter.docx"), work.join("nas"));
    fs::write(&original, "Dear").and_then(|()| fs::create_dir(&folder)).expect("write file");
    cluster[0].run(["add", "--name", "letter", utf8(&original)]).ok();
    let got = folder.join("letter.docx");
    assert_eq!(cluster[1].get("letter", &folder)["path"], utf8(&got));
    fs::write(folder.join("new"), "Dear all").and_then(|()| fs::rename(folder.join("new"), &got)).expect("save");
    cluster[1].run(["add", "--name", "letter", utf8(&got)]).ok();
    assert_eq!(cluster[0].run(["cat", "letter"]).ok().text(), "Dear all");
}

#[test]
fn a_path_in_a_name_comes_before_a_name_of_a_machine() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("readings"));
    let (laptop, folder) = (&cluster[0], work.join("folder"));
    save(&cluster[1], "documents", &work.join("documents"), "name");
    save(laptop, "nas", &folder, "top");
    wait_for_text([laptop], "nas/documents", "name");
    save(laptop, "inner", &folder.join("documents"), "path");
    save(laptop, "nas", &folder, "top");
    wait_for_text([laptop], "nas/documents", "path");
    let message = laptop.run(["rm", "nas/documents"]).failure(2, "usage");
    assert!(message.contains(&format!("{}/documents", cluster[1].peer_id())), "{message}");
}

#[test]
fn an_encrypted_name_keeps_its_key_on_every_machine() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("one-key"));
    let (folder, copy) = (work.join("folder"), work.join("copy"));
    fs::create_dir(&folder).expect("create dir");
    tree::write_random(&folder.join("large"), 1, 3 << 20);
    let first = cluster[0].json(["add", "--encrypt", "--name", "taxes", utf8(&folder)]);
    cluster[1].get("taxes", &copy);
    fs::write(copy.join("text"), "secret").expect("write file");
    let second = cluster[1].json(["add", "--name", "taxes", utf8(&copy)]);
    assert_eq!((text(&second["key"]), &second["chunks_new"]), (text(&first["key"]), &2.into()));
    wait_for_text(&cluster.nodes, "taxes", "secret");
    let piped = cluster[0].command(["add", "--json", "--replace", "--name", "taxes", "-"]);
    assert!(CommandOutput::run_with_input(piped, Some(b"plain".to_vec())).ok().json()["key"].is_string());
}

#[test]
fn a_copied_identity_changes_no_name_until_it_has_its_own() {
    let (mut cluster, work) = (machines(2, &[]), ScratchDir::new("copied"));
    let folder = work.join("folder");
    save(&cluster[0], "documents", &work.join("laptop"), "first");
    cluster[1].get("documents", &folder);
    save(&cluster[1], "documents", &folder, "second");
    cluster.nodes[1].terminate();
    assert!(
        Command::new("cp").arg("-a").arg(cluster[1].data_dir()).arg(work.join("clone")).status().expect("cp").success()
    );
    cluster.nodes[1].restart();
    let clone = NODE.daemon().data_dir(work.join("clone")).bootstrap(&cluster[0]).start();
    wait_until("the copy is noticed", TIMEOUT, || check(clone.status()["identity"] == "copied", clone.status()));
    let add = ["add", "--name", "documents", utf8(&folder)];
    for command in [&add[..], &["rm", "documents"], &["restore", "documents@1"], &["mkdir", "documents/new"]] {
        assert!(clone.run(command).failure(6, "refused").contains("new-identity"));
    }
    clone.run(["network", "new-identity"]).ok();
    save(&clone, "documents", &folder, "third");
    wait_for_text(&cluster.nodes, "documents", "third");
    assert_eq!(versions(&cluster[0], "documents"), [3, 2, 1]);
}

#[test]
fn names_and_removals_outlast_the_exclusion_of_their_last_writer() {
    let work = ScratchDir::new("excluded");
    let created = NODE.run_on(&work.join("data"), ["network", "create", "--json"]).ok().json();
    let (member, recovery) =
        (|| NODE.daemon().environment("P2P_NODE_JOIN", &text(&created["code"])), work.join("code"));
    fs::write(&recovery, text(&created["recovery"])).expect("write file");
    let nas = member().data_dir(work.join("data")).start();
    let lost = member().bootstrap(&nas).start();
    settled([&nas, &lost]);
    for name in ["documents", "old"] {
        save(&nas, name, &work.join(name), "first");
    }
    lost.get("documents", &work.join("copy"));
    save(&lost, "documents", &work.join("copy"), "second");
    lost.run(["rm", "old"]).ok();
    nas.run(["network", "rotate", "--without", lost.peer_id(), "--recovery-file", utf8(&recovery)]).ok();
    assert_eq!(nas.run(["cat", "documents/text"]).ok().text(), "second");
    assert_eq!(nas.json(["ls", "--removed"])["name"], "old");
    change(&nas, &["rm", "--now", "documents", "old"]);
    assert!(nas.json_lines(["ls", "--removed"]).iter().all(|line| line["scope"] == "version"));
}
