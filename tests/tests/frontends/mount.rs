//! Tests the mount end to end, if the current user may use FUSE. The model test's scenarios exercise the mount without
//! FUSE.

use std::fs::File;

use p2p_tests::{drive::missing_program, mount::Mount, process::UserHome};

use crate::laptop_and_nas;

fn mount(home: &UserHome) -> Option<Mount> {
    if missing_program(&["fusermount3"]).is_some() || File::options().write(true).open("/dev/fuse").is_err() {
        assert!(p2p_tests::may_skip(), "the mount needs FUSE");
        // Unlike `eprintln!`, a direct write is not captured by the test harness. CI fails if it sees a "skipped" line.
        std::io::Write::write_all(&mut std::io::stderr(), b"skipped: the mount needs FUSE\n").expect("an open stream");
        return None;
    }
    home.shell("mkdir store");
    Some(Mount::start(&home.node, &home.path("store"), &[]))
}

#[test]
fn what_another_machine_has_added_can_be_read() {
    let (laptop, nas) = laptop_and_nas();
    laptop.text("add --name docs docs");
    let Some(_mount) = mount(&nas) else { return };
    assert_eq!(nas.shell("ls store/docs; cat store/docs/taxes/2025"), "letter\ntaxes\npaid");
}

#[test]
fn what_is_copied_in_reaches_the_other_machine() {
    let (laptop, nas) = laptop_and_nas();
    let Some(_mount) = mount(&laptop) else { return };
    laptop.shell("cp -r docs store; printf ' 2' >>store/docs/letter");
    nas.node.wait_for_file("docs/letter", Some("draft 2"));
    assert_eq!(nas.text("cat docs/taxes/2025"), "paid");
}
