//! Tests that need root or other programs: namespaces, real file systems, other users, third-party clients and a
//! browser. If a requirement is missing, the test is reported as ignored with the reason, except under nextest, where
//! it fails.

mod addresses;
mod alerts;
mod archive;
mod backup;
mod bad_input;
mod browser;
mod changed_tests;
mod ci_report;
mod clients;
mod clocks;
mod connections;
mod disks;
mod docs;
mod faults;
mod file_systems;
mod folders;
mod full_disks;
mod guests;
mod hanging_disk;
mod https;
mod idle;
mod last_release;
mod mount;
mod namespaces;
mod nat;
mod old_data;
mod phone_media;
mod rates;
#[cfg(target_os = "linux")]
mod service;
mod sites;
mod sync;
mod two_way;
mod writer_faults;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Completion, Trial};
use p2p_tests::{drive::missing_program, process::Program};

const NODE: Program = Program(env!("CARGO_BIN_EXE_p2p-node-tested"));

/// Creates a test that is ignored if one of `programs` is missing, or if `body` returns an `Err` with another reason to
/// skip it.
fn trial_with(
    name: &str,
    programs: &'static [&'static str],
    body: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> Trial {
    Trial::ignorable_test(name, move || {
        let outcome = missing_program(programs).map_or_else(body, |program| Err(format!("{program} is not installed")));
        Ok(outcome.map_or_else(Completion::ignored_with, |()| Completion::Completed))
    })
}

fn main() -> ExitCode {
    if bad_input::guests::maybe_send_raw_request() {
        return ExitCode::SUCCESS;
    }
    let mut arguments = Arguments::from_args();
    // The standard test harness honours `RUST_TEST_THREADS`, so this custom harness does too.
    let threads = std::env::var("RUST_TEST_THREADS").ok().and_then(|threads| threads.parse().ok());
    arguments.test_threads = arguments.test_threads.or(threads);
    // The slowest tests start first.
    let trials = [
        idle::trials(),
        phone_media::trials(),
        two_way::trials(),
        archive::trials(),
        sites::trials(),
        backup::trials(),
        mount::trials(),
        alerts::trials(),
        full_disks::trials(),
        disks::trials(),
        clients::trials(),
        guests::trials(),
        https::trials(),
        docs::trials(),
        writer_faults::trials(),
        hanging_disk::trials(),
        last_release::trials(),
        old_data::trials(),
        sync::trials(),
        folders::trials(),
        namespaces::trials(),
        faults::trials(),
        clocks::trials(),
        addresses::trials(),
        connections::trials(),
        nat::trials(),
        rates::trials(),
        browser::trials(),
        file_systems::trials(),
        bad_input::trials(),
        changed_tests::trials(),
        ci_report::trials(),
    ];
    let trials = trials.into_iter().flatten();
    #[cfg(target_os = "linux")]
    let trials = trials.chain(service::trials());
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    if conclusion.num_ignored > 0 && !p2p_tests::may_skip() {
        return ExitCode::FAILURE;
    }
    conclusion.exit_code()
}
