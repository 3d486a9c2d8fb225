//! Tests the script that tells `scripts/repeat.sh` which tests are new or changed.

use std::{fs, process::Command};

use libtest_mimic::Trial;
use p2p_tests::process::{CommandOutput, ScratchDir, isolate};

use crate::trial_with;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/changed-tests.sh");

/// Sample source code, in which each `@` marks a place that a test case may change. The leading bars keep the script
/// from mistaking the sample's tests for tests of this file.
const SOURCE: &str = "|//! A comment @comment
    |use std::{
    |    @import
    |};
    |fn helper() {
    |    @helper
    |}
    |
    |#[tokio::test(start_paused = true)]
    |async fn first() {
    |    if true {
    |    }
    |    @first
    |}
    |
    |#[test]
    |#[ignore]
    |fn second() {
    |    @second
    |}";

pub fn trials() -> Vec<Trial> {
    vec![trial_with("changed_tests::a_change_selects_the_tests_that_it_touches", &["git"], selects)]
}

fn selects() -> Result<(), String> {
    let work = ScratchDir::new("changed-tests");
    let shell = |line: &str| {
        let mut command = Command::new("bash");
        isolate(command.args(["-ec", line, SCRIPT]).current_dir(work.path()));
        CommandOutput::run(command).ok().text()
    };
    let source = String::from_iter(SOURCE.lines().map(|line| format!("{}\n", &line.trim_start()[1..])));
    let inline = String::from_iter(source.lines().map(|line| format!("    {line}\n")));
    shell("mkdir -p a/src/store a/tests/daemons/web a/tests/machines/mount; echo 'name = \"a\"' >a/Cargo.toml");
    fs::write(work.join("a/src/store/log.rs"), format!("@product\nmod tests {{\n{inline}}}\n")).expect("write file");
    for file in ["a/tests/daemons/web/files.rs", "a/tests/machines/mount/names.rs"] {
        fs::write(work.join(file), &source).expect("write file");
    }
    shell("git init -q; git add .; git -c user.name=a -c user.email=a@example.com commit -qm first");

    let suite = r"a --test=daemons ^web::files::";
    for (change, expected) in [
        ("true", String::new()),
        ("sed -i 's/@comment/x/; s/@import/x/; s/@product/x/' a/src/*/* a/tests/*/*/*", String::new()),
        ("sed -i s/@first/x/ a/tests/daemons/*/*", format!(r"{suite}(\w+::)*first$")),
        ("sed -i /@second/d a/tests/daemons/*/*", format!(r"{suite}(\w+::)*second$")),
        ("sed -i s/@helper/x/ a/tests/daemons/*/*", suite.to_owned()),
        ("sed -i s/@first/x/ a/src/*/*", r"a --lib ^store::log::(\w+::)*first$".to_owned()),
        ("sed -i s/@helper/x/ a/src/*/*", "a --lib ^store::log::tests::".to_owned()),
        ("sed -i s/@helper/x/ a/tests/machines/*/*", "a --test=machines ^mount::".to_owned()),
        (r"printf '#[test]\nfn new() {}\n' >a/tests/layout.rs", r"a --test=layout ^(\w+::)*new$".to_owned()),
        ("rm a/tests/daemons/*/*", String::new()),
    ] {
        let selected = shell(&format!("git checkout -q .; git clean -qf; {change}; \"$0\" HEAD"));
        assert_eq!(selected.trim_end(), expected, "{change}");
    }
    Ok(())
}
