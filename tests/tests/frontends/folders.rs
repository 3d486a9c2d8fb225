//! Tests one-way and two-way synced folders end to end.

use p2p_tests::process::{TIMEOUT, wait::check, wait_until};

use crate::laptop_and_nas;

#[test]
fn a_backup_follows_its_folder_and_outlasts_the_laptop() {
    let (mut laptop, nas) = laptop_and_nas();
    laptop.text("sync docs");
    laptop.shell("rm docs/taxes/2025; printf signed >docs/letter");
    nas.node.wait_for_file("docs/letter", Some("signed"));
    laptop.node.kill();
    nas.text("get docs");
    assert_eq!(nas.shell("find docs -type f"), "docs/letter");
    assert_eq!(nas.text("cat docs@1/taxes/2025"), "paid");
}

#[test]
fn a_file_that_is_changed_on_both_machines_keeps_both_contents() {
    let (laptop, nas) = laptop_and_nas();
    laptop.text("sync --two-way docs");
    nas.shell("mkdir docs");
    nas.text("sync --two-way docs");
    assert_eq!(nas.shell("cat docs/letter"), "draft");

    nas.text("sync docs --pause");
    nas.shell("echo no >docs/letter");
    laptop.shell("echo yes >docs/letter");
    laptop.text("sync docs");
    nas.text("sync docs --resume");
    for home in [&laptop, &nas] {
        wait_until("both contents are on the disk", TIMEOUT, || {
            let contents = home.shell("cat docs/letter* | sort");
            check(contents == "no\nyes", contents)
        });
    }
}
