//! Tests machines whose wall clock is wrong by years, simulated with libfaketime.

use std::process::Command;

use libtest_mimic::{Completion, Failed, Trial};
use p2p_tests::process::{TIMEOUT, wait::check, wait_until};

use crate::NODE;

pub fn trials() -> Vec<Trial> {
    vec![Trial::ignorable_test("clocks::clock_wrong_by_years_is_reported", wrong_by_years)]
}

fn wrong_by_years() -> Result<Completion, Failed> {
    let Ok(found) = Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output() else {
        return Ok(Completion::ignored_with("faketime is not installed"));
    };
    let library = String::from_utf8(found.stdout)?;
    let nas = NODE.daemon().arguments(["--label", "nas"]).start();
    for (day, verdict) in [("1970-01-15", "which is wrong by years"), ("2070-01-15", "and the clock of nas says")] {
        let node = NODE
            .daemon()
            .environment("LD_PRELOAD", library.trim())
            .environment("FAKETIME", &format!("@{day} 12:00:00"))
            .environment("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .environment("TZ", "UTC")
            .bootstrap(&nas)
            .start();
        let date = format!("this machine's clock says {day}");
        wait_until("the log and the commands report the wrong clock", TIMEOUT, || {
            let output = [node.status_text(), node.run(["ls"]).ok().stderr];
            let expected = format!("{date}, {verdict}");
            check(node.log().contains(&date) && output.iter().all(|output| output.contains(&expected)), output.concat())
        });
    }
    Ok(Completion::Completed)
}
