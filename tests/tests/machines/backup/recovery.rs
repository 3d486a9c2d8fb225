//! Tests `backup restore` after the loss of a whole network.

use libtest_mimic::Trial;
use p2p_tests::process::{TIMEOUT, UserHome, utf8, wait::check, wait_until};

use super::{assert_same, back_up, founder, judge, quick_repository, snapshots, trial, with_sample};
use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![trial("restore_fills_a_new_network_which_a_laptop_joins_without_a_conflict", new_network)]
}

fn new_network() -> Result<(), String> {
    let mut old = with_sample(NODE.daemon());
    old.shell(
        "mkdir docs; echo 1 >docs/a; echo 2 >docs/b; seq 400000 >docs/long; echo hidden >hidden; echo unnamed >u",
    );
    for line in ["sync --two-way docs", "add --encrypt --replicas 2 --name secret hidden"] {
        old.run(line).ok();
    }
    // Debian's restic cannot restore a symbolic link whose target is not UTF-8.
    old.shell(r"ln -s $'\xff' files/no-text");
    old.run("add --name files files").ok();
    let unnamed = old.text("add -q u");
    quick_repository(&old, "usb");
    back_up(&old, "usb");
    old.node.kill();

    let nas = UserHome::new(founder().start(), "echo secret >password; mkdir docs; echo other >docs/other");
    let usb = utf8(&old.path("usb")).to_owned();
    let restore = |options: &str| nas.run(&format!("backup restore {usb} --password-file password{options}"));
    assert!(restore(" --at 2020-01-01").expect_code(4).stderr.contains("up to that date"));
    restore(" --only unknown").expect_code(4);
    nas.run("add --name docs docs").ok();
    assert!(restore("").expect_code(7).text().contains("docs was not restored: docs already exists in this network"));
    nas.run("mv docs mine").ok();
    assert_eq!(restore("").ok().text().matches("is already here as of").count(), 3);
    nas.run("get files -o got").ok();
    assert_same(&nas, "got", utf8(&old.path("files")));
    assert_eq!([nas.text("cat secret"), nas.text(&format!("cat {unnamed}"))], ["hidden", "unnamed"]);
    assert!(nas.fields("ls", &["name", "kind", "replicas"]).iter().any(|line| line.starts_with("secret encrypted")));

    let copy = format!("cp -a {} docs; echo 3 >docs/c", utf8(&old.path("docs")));
    let code = nas.fields("network code", &["code"]).concat();
    let laptop = UserHome::new(NODE.daemon().environment("P2P_NODE_JOIN", &code).bootstrap(&nas.node).start(), &copy);
    laptop.node.wait_for_peers(1);
    // Until its catalogue is complete, the laptop cannot tell that no other machine has the folder's old versions.
    wait_until("it is introduced", TIMEOUT, || check(laptop.node.status()["complete"] == true, "not yet"));
    assert!(laptop.run("sync --two-way docs").expect_code(6).stderr.contains("is synced with another network"));
    assert!(laptop.run("sync --two-way docs --confirm").expect_code(1).text().contains("continue without them"));
    laptop.run("sync --confirm docs").ok();
    nas.node.wait_for_file("docs/c", Some("3\n"));
    assert_eq!(laptop.shell("echo docs/*"), "docs/a docs/b docs/c docs/long");
    assert_eq!(laptop.fields("conflicts", &["path"]), [""; 0]);

    // The new network continues to use the repository, and does not prune the old network's snapshots.
    nas.run("rm files/no-text").ok();
    back_up(&nas, &usb);
    nas.run("backup prune usb").ok();
    assert_eq!(snapshots(&nas, &usb).len(), 4 + 5);
    judge(&nas, &usb);
    Ok(())
}
