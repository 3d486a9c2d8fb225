//! Tests the trash: which data is kept after a removal, and when each machine frees it.

use std::{collections::BTreeSet, time::Duration};

use p2p_tests::process::{
    Daemon, ScratchDir, TIMEOUT, Watcher,
    placement::{chunks, stored_chunks, wait_for_gc_cycle},
    text,
    wait::check,
    wait_until,
};

use super::shared_names::{change, machines, save, versions, wait_for_removal, wait_for_text};

const LONG_TIMEOUT: Duration = Duration::from_secs(120);
const SHORT: [&str; 4] = ["--trash-period", "3s", "--gc-grace", "2s"];

/// Waits until the trash is kept by exactly the machines with these labels.
#[track_caller]
fn wait_for_keepers(node: &Daemon, expected: &[&str]) {
    wait_until(&format!("the trash waits for {expected:?}"), LONG_TIMEOUT, || {
        let lines = node.json_lines(["ls", "--removed"]);
        let machines = lines.iter().filter_map(|line| line["waits_for"].as_array()).flatten();
        let labels: BTreeSet<_> = machines.filter_map(|machine| machine["label"].as_str()).collect();
        check(labels.iter().eq(expected), format!("{lines:?}"))
    });
}

#[track_caller]
fn wait_until_freed(node: &Daemon, gone: &[String]) {
    wait_until("the chunks are freed", LONG_TIMEOUT, || {
        check(!stored_chunks(node).iter().any(|chunk| gone.contains(chunk)), "some are left")
    });
}

#[test]
fn all_versions_outlast_garbage_collection_and_restarts() {
    let (mut cluster, work) = (machines(2, &SHORT[2..]), ScratchDir::new("trash"));
    (1..=3).for_each(|draft| drop(save(&cluster[0], "thesis", &work.join("thesis"), &draft.to_string())));
    cluster[1].run(["rm", "--now", "thesis"]).ok();
    cluster.nodes[0].restart();
    cluster.settled();
    wait_for_gc_cycle(&cluster.nodes, 1);
    assert!(cluster[0].run(["cat", "thesis/text"]).failure(4, "not_found").contains("trash"));
    assert!(cluster[0].run(["gc"]).ok().stderr.contains("trash"));
    assert_eq!(cluster[0].json(["ls", "--removed"])["versions"], 3);
    cluster[1].run(["restore", "thesis"]).ok();
    (1..=3).for_each(|draft| wait_for_text(&cluster.nodes, &format!("thesis@{draft}"), &draft.to_string()));
    cluster[0].run(["restore", "thesis"]).failure(2, "usage");
    wait_for_keepers(&cluster[0], &[]);
}

#[test]
fn each_machine_frees_its_own_and_a_pin_stays() {
    let (mut cluster, work) = (machines(3, &SHORT), ScratchDir::new("emptied"));
    let watcher = Watcher::start(&cluster[2], Some(0));
    save(&cluster[0], "documents", &work.join("laptop"), "first");
    cluster[2].run(["pin", "documents"]).ok();
    cluster[1].get("documents", &work.join("nas"));
    let root = save(&cluster[1], "documents", &work.join("nas"), "second").text().trim().to_owned();
    let [first, second] = ["documents@1", "documents@2"].map(|version| chunks(&cluster[1], version));
    cluster.nodes[0].terminate();
    change(&cluster[1], &["rm", "documents"]);
    wait_for_keepers(&cluster[2], &["laptop"]);
    assert!(cluster[2].run(["ls", "--removed"]).ok().text().contains("waiting for laptop"));
    wait_until_freed(&cluster[1], &second);
    assert!(first.iter().all(|chunk| stored_chunks(&cluster[1]).contains(chunk)));
    cluster[1].run(["ls", "documents"]).failure(4, "not_found");

    cluster.nodes[0].restart();
    wait_for_keepers(&cluster[2], &[]);
    wait_until_freed(&cluster[2], &first);
    save(&cluster[2], "last", &work.join("last"), "last");
    let events: Vec<_> = watcher.next(4).iter().map(|update| text(&update["event"])).collect();
    assert_eq!(events, ["added", "updated", "removed", "added"]);
    cluster.nodes[2].restart();
    assert_eq!(cluster[2].json(["ls", "--pinned"])["cid"], root);
    wait_for_text([&cluster[2]], &root, "second");
    change(&cluster[2], &["rm", "--now", "documents"]);
    wait_until_freed(&cluster[2], &second);
}

#[test]
fn what_was_added_anew_or_has_no_name_can_be_restored_too() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("restorable"));
    let (laptop, nas) = (&cluster[0], &cluster[1]);
    save(laptop, "documents", &work.join("folder"), "old");
    nas.run(["rm", "documents"]).ok();
    save(laptop, "documents", &work.join("folder"), "new");
    assert!(nas.run(["restore", "documents"]).failure(2, "usage").contains("documents@2"));
    nas.run(["restore", &text(&nas.json(["ls", "--removed"])["reference"])]).ok();
    wait_for_text([laptop], "documents", "old");
    assert_eq!(versions(laptop, "documents"), [4, 3, 1]);

    let root = laptop.add_random(&work.join("notes.txt"), 1, 100);
    nas.run(["rm", &root]).ok();
    wait_for_removal([laptop], "notes.txt");
    laptop.run(["restore", "notes.txt"]).ok();
    wait_until("the file is back", TIMEOUT, || check(nas.run(["cat", "notes.txt"]).code == 0, "not found"));
}

#[test]
fn restore_warns_if_the_name_then_stands_for_two_folders() {
    let (cluster, work) = (machines(2, &[]), ScratchDir::new("two-folders"));
    save(&cluster[0], "notes", &work.join("old"), "old");
    cluster[0].run(["rm", "notes"]).ok();
    save(&cluster[1], "notes", &work.join("new"), "new");
    let said = cluster[0].run(["restore", "notes"]).ok().stderr;
    assert!(said.contains("warning") && said.contains("laptop/notes") && said.contains("nas/notes"), "{said}");
    wait_for_text(&cluster.nodes, "laptop/notes", "old");
    wait_for_text(&cluster.nodes, "nas/notes", "new");
}
