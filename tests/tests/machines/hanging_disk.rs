//! Tests that a disk on which `fsync` never returns is reported as failing, by its own machine and by the other
//! machines.

use std::{fs, process::Stdio};

use libtest_mimic::Trial;
use p2p_tests::{
    drive::local_command,
    process::{Cluster, ScratchDir, TIMEOUT, utf8, wait::check, wait_until},
};

use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![trial_with("hanging_disk::raises_an_alert", &["strace"], raises_an_alert)]
}

fn raises_an_alert() -> Result<(), String> {
    let work = ScratchDir::new("hanging-disk");
    let read = |file: &str| fs::read_to_string(work.join(file)).unwrap_or_default();
    let cluster = Cluster::start_with(NODE, 2, |index, options| {
        let receiver = format!("tee -a {}", utf8(&work.join(format!("alerts-{index}"))));
        options.arguments(["--on-alert", &receiver, "--repair-delay", "2s"])
    });
    let node = &cluster[0];

    let mut strace = local_command("strace", work.path());
    strace.args(["-f", "-o", "/dev/null", "-p", &node.pid().to_string(), "-e", "trace=fsync,fdatasync"]);
    strace.args(["-e", "inject=fsync,fdatasync:delay_enter=600s"]);
    strace.stderr(fs::File::create(work.join("strace")).expect("create file"));
    let _holding = KilledOnDrop(strace.spawn().expect("strace starts"));
    wait_until("the syncs are held", TIMEOUT, || check(read("strace").contains("attached"), read("strace")));

    let _writing = KilledOnDrop(node.command(["mkdir", "docs"]).stderr(Stdio::null()).spawn().expect("it starts"));
    for alerts in ["alerts-0", "alerts-1"] {
        wait_until("the alert arrives", TIMEOUT, || check(read(alerts).contains("disk is failing"), read(alerts)));
    }
    wait_until("the machine is listed as failing", TIMEOUT, || {
        let status = cluster[1].run(["status", "--all"]).ok().text();
        check(status.contains("disk failing") && !status.contains("no space"), status)
    });
    Ok(())
}

struct KilledOnDrop(std::process::Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _has_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}
