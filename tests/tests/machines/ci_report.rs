//! Tests the summary at the end of the CI script's output, which is parsed from the output of the installed nextest.

use std::{env, fs, process::Command};

use libtest_mimic::Trial;
use p2p_tests::process::{CommandOutput, ScratchDir};

use crate::trial_with;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/report.sh");

const MANIFEST: &str = "[package]\nname = \"sample\"\nedition = \"2021\"\n[workspace]\n";
const SOURCE: &str = r#"
    #[test] fn sound() {}
    #[test] fn flaky() { assert!(std::fs::create_dir("tried").is_err(), "unlucky"); }
    #[test] fn broken() { panic!("wrong"); }"#;

pub fn trials() -> Vec<Trial> {
    let tools = &["cargo", "cargo-nextest"];
    vec![trial_with("gate_report::failures_and_second_tries_are_named_with_their_causes", tools, names_causes)]
}

fn names_causes() -> Result<(), String> {
    let work = ScratchDir::new("gate-report");
    let shell = |line: &str| {
        let mut command = Command::new("bash");
        command.args(["-euo", "pipefail", "-c", &format!("source \"$0\"; {line}"), SCRIPT]).current_dir(work.path());
        // Remove the variables that the outer nextest run has set, so that they do not affect the inner run.
        for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().contains("NEXTEST")) {
            command.env_remove(name);
        }
        CommandOutput::run(command).ok().text()
    };
    shell("mkdir src logs");
    fs::write(work.join("Cargo.toml"), MANIFEST).expect("write file");
    fs::write(work.join("src/lib.rs"), SOURCE).expect("write file");
    shell("! cargo nextest run --offline --color never --target-dir target --retries 1 --no-fail-fast &>logs/suites");

    let first_failures = shell("print_second_tries logs/suites");
    assert!(first_failures.contains("sample flaky passed only at its second try"), "{first_failures}");
    assert!(first_failures.contains("unlucky") && !first_failures.contains("wrong"), "{first_failures}");

    shell("echo fine >logs/page; echo 'a file is lost' >logs/chaos");
    shell("printf '%s 1 s %s\\n' ok page FAILED suites FAILED chaos >logs/outcomes");
    let causes = shell("print_causes logs | grep -vE '^$|panicked at' | sed 's/^ *//'");
    let expected = [
        "second try: sample flaky",
        "unlucky",
        "== why suites failed",
        "failed twice: sample broken",
        "wrong",
        "== why chaos failed",
        "a file is lost",
    ];
    assert_eq!(Vec::from_iter(causes.lines()), expected);
    Ok(())
}
