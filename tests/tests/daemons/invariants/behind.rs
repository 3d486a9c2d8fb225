//! Tests that a machine with an outdated view neither loses its acknowledged writes nor reverts newer versions. The
//! machine was restored from a backup, was offline, or could not reach the holders of its chunks.

use std::fs;

use p2p_tests::process::{Cluster, Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait::check, wait_until};

use super::{
    super::shared_names::{machines, versions},
    NODE, cat, change, put, wait_for_notice, write,
};

/// Runs `action` while only the laptop (the first machine) is running, and then reconnects all machines.
fn while_alone(cluster: &mut Cluster, action: impl FnOnce(&Cluster)) {
    cluster.nodes[1..].iter_mut().for_each(|node| _ = node.terminate());
    cluster.nodes[0].restart();
    action(cluster);
    cluster.nodes[1..].iter_mut().for_each(|node| node.restart());
    cluster.settled();
}

#[test]
fn offline_edits_join_the_head_and_a_conflict_is_reported() {
    let mut cluster = machines(2, &[]);
    change(&cluster[0], &["mkdir", "-p", "docs/old", "notes"]);
    for file in ["docs/old/a", "docs/gone", "notes/both"] {
        put(&cluster[0], file, file);
    }
    cluster[0].terminate();
    put(&cluster[1], "docs/new/nas", "n");
    put(&cluster[1], "notes/both", "nas");
    while_alone(&mut cluster, |cluster| {
        put(&cluster[0], "docs/new/laptop", "l");
        change(&cluster[0], &["mv", "docs/old", "docs/moved"]);
        change(&cluster[0], &["rm", "docs/gone"]);
        put(&cluster[0], "notes/both", "laptop");
        put(&cluster[0], "notes/more", "m");
    });
    for node in &cluster.nodes {
        for (file, content) in [("docs/new/nas", "n"), ("docs/new/laptop", "l"), ("docs/moved/a", "docs/old/a")] {
            node.wait_for_file(file, Some(content));
        }
        node.wait_for_file("docs/gone", None);
        node.wait_for_file("docs/old/a", None);
    }
    // Both machines wrote without a quorum, so either version may become current, and either machine may report the
    // conflict.
    let reporter = wait_until("a machine reports the conflict", TIMEOUT, || {
        cluster.nodes.iter().find(|node| node.status()["notices"][0]["kind"] == "conflict").ok_or("none does")
    });
    assert!(reporter.status_text().contains("notes has a conflict"));
    let sides = ["laptop", "nas"].map(|machine| cat(reporter, &format!("{machine}/notes/both")));
    assert!(sides.contains(&cat(reporter, "notes/both")));
    let kept = versions(reporter, "notes");
    change(reporter, &["restore", &format!("notes@{}", kept[0])]);
    assert!(reporter.status().get("notices").is_none(), "the notice ends with the conflict");
}

#[test]
fn an_offline_edit_of_a_freed_name_keeps_only_its_own_files() {
    // The network needs a founder. Without one, a machine cannot tell for minutes whether it knows all other machines,
    // and until then it treats no chunk as lost.
    let arguments = ["--gc-grace", "1s", "--trash-period", "1s", "--replicas", "1"];
    let joining = |code: &str| NODE.daemon().arguments(arguments).environment("P2P_NODE_JOIN", code);
    let mut cluster = Cluster::start_with(NODE, 1, |_, _| joining(""));
    let code = text(&cluster[0].json(["network", "code"])["code"]).to_owned();
    for _ in 0..2 {
        cluster.join(joining(&code));
    }
    cluster.nodes.iter_mut().for_each(Daemon::keep_addresses);
    let work = ScratchDir::new("freed");
    let held = |node: &Daemon| node.json_lines(["stat", "--local"]);
    // Find a folder that the laptop can edit while alone, although it does not store all of the folder's files.
    let is_partly_held = |name: &String| {
        (0..4).for_each(|number| write(&work.join(format!("{name}/{number}")), &format!("{name} {number}")));
        let before = held(&cluster[0]).len();
        let root = cluster[1].json_lines(["add", "--name", name, utf8(&work.join(name))]).remove(0)["cid"].clone();
        let chunks = held(&cluster[0]);
        chunks.iter().any(|chunk| chunk["cid"] == root) && chunks.len() < before + 5
    };
    let names: Vec<_> = (0..100).map(|number| format!("docs-{number}")).collect();
    let names = &names[..=names.iter().position(is_partly_held).expect("every third is")];
    let docs = &names[names.len() - 1];
    cluster[0].terminate();
    names.iter().for_each(|name| drop(change(&cluster[1], &["rm", "--now", name])));
    wait_until("the others have freed their share", TIMEOUT, || {
        let chunks = held(&cluster[1]).len() + held(&cluster[2]).len();
        check(chunks == 0, chunks)
    });
    while_alone(&mut cluster, |cluster| drop(put(&cluster[0], &format!("{docs}/note"), "n")));
    wait_for_notice(&cluster[0], "revived");
    cluster[1].wait_for_file(&format!("{docs}/0"), None);
    cluster[1].get(docs, &work.join("got"));
    assert_eq!(fs::read_to_string(work.join("got/note")).expect("read"), "n");
    let dismissed = cluster[0].json_lines(["status", "--dismiss"]);
    assert!(dismissed.iter().any(|notice| notice["kind"] == "revived" && notice["name"] == **docs), "{dismissed:?}");
    assert!(cluster[0].status().get("notices").is_none());
}

#[test]
fn sync_sends_again_what_the_holders_have_lost() {
    let storing = || NODE.daemon().arguments(["--replicas", "1"]);
    let mut cluster = Cluster::start_with(NODE, 1, |_, _| storing());
    let laptop = storing().capacity("0").bootstrap(&cluster[0]).start();
    laptop.wait_for_peers(1);
    let work = ScratchDir::new("lost");
    (0..80).for_each(|number| write(&work.join(format!("docs/sub/{number}")), &format!("file {number}")));
    let sync = || change(&laptop, &["sync", utf8(&work.join("docs"))]);
    sync();
    for is_changed in [false, true] {
        cluster.destroy(0);
        laptop.wait_for_peers(0);
        cluster.nodes.push(storing().bootstrap(&laptop).start());
        laptop.wait_for_peers(1);
        if is_changed {
            write(&work.join("docs/new"), "new");
        }
        sync();
        let copy = ScratchDir::new("copy");
        wait_until("the folder can be read", TIMEOUT, || {
            let got = cluster[0].run(["get", "docs", "--force", "-o", utf8(&copy.join("docs"))]);
            check(got.code == 0 && copy.join("docs/new").exists() == is_changed, got)
        });
        tree::assert_same(&work.join("docs"), &copy.join("docs"));
    }
}
