//! Tests the packaged service's system call filter, under which the daemons of all suites run.

use std::{os::unix::process::ExitStatusExt as _, process::Command};

use libtest_mimic::{Completion, Failed, Trial};
use p2p_tests::process::{ScratchDir, seccomp, text, tree};

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![Trial::ignorable_test("service::daemon_runs_under_the_system_call_filter_of_its_unit", filtered)]
}

fn filtered() -> Result<Completion, Failed> {
    if let Some(reason) = seccomp::skip_reason() {
        return Ok(Completion::ignored_with(reason));
    }
    // The daemon gets the service's options and every optional server.
    let group = rustix::process::getegid().as_raw().to_string();
    let served = ["--group", &group, "--http", "127.0.0.1:0", "--gateway", "127.0.0.1:0", "--metrics", "127.0.0.1:0"];
    let mut node = NODE.daemon().arguments(served).start();
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()))?;
    assert!(status.contains("Seccomp:\t2"), "the daemon has no seccomp filter: {status}");
    let work = ScratchDir::new("filtered");
    let file = work.join("file");
    tree::write_random(&file, 341, 3 << 20);
    let root = text(&node.add(&file)["cid"]);
    node.assert_serves(&root, &file);
    assert!(node.terminate().0.success(), "{}", node.log());

    let mut forbidden = Command::new("chroot");
    forbidden.args(["/", "true"]);
    let status = seccomp::spawn_confined(&mut forbidden)?.wait()?;
    assert_eq!(status.signal(), Some(rustix::process::Signal::SYS.as_raw()), "the filter allowed chroot");
    Ok(Completion::Completed)
}
