//! Machines as they fail, fill up, rest, move and are cut off, and the alarms of it: suites that mostly wait, and so run side by side.

mod addresses;
mod alarms;
mod clocks;
mod disks;
mod faults;
mod full;
mod idle;
mod namespaces;
mod reach;
#[cfg(target_os = "linux")]
mod service;
mod sticks;

use std::process::ExitCode;

use libtest_mimic::Arguments;
use p2p_tests::process::Program;

const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // Up to six daemons each, which are enough for a small machine.
    arguments.test_threads = Some(arguments.test_threads.unwrap_or(4).min(4));
    // The longest first.
    let trials = [
        idle::trials(),
        alarms::trials(),
        full::trials(),
        disks::trials(),
        namespaces::trials(),
        faults::trials(),
        clocks::trials(),
        addresses::trials(),
        reach::trials(),
        sticks::trials(),
    ];
    let trials = trials.into_iter().flatten();
    #[cfg(target_os = "linux")]
    let trials = trials.chain(service::trials());
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}
