//! Compares the matching of exclude patterns with `git check-ignore`, using random pattern files at two depths of a
//! fixed tree.

use std::{collections::BTreeSet, fs, path::Path};

use p2p_node::content::{
    ingest::{ReadOptions, dry_run_add},
    scanner::PATTERN_FILE,
};
use p2p_tests::{
    drive::local_command,
    process::{CommandOutput, ScratchDir},
};
use proptest::{prelude::*, test_runner::TestRunner};

const FILES: [&str; 14] =
    ["b", "ab", "a.c", "#a", "!a", "a ", "*", "{a}", "a/a", "a/b.c", "a/b/a", "a/b/ab/b", "c/a/b", "c/b/a.c"];
/// The fragments from which patterns are built. They omit braces with commas and Synology's folder names, which have a
/// special meaning here but not in git.
const PARTS: [&str; 20] = [
    "a",
    "b",
    "c",
    "ab",
    "*",
    "**",
    "?",
    "*.c",
    "a*",
    "[ab]",
    "[!a]",
    "[a-c]*",
    "[[:alpha:]]",
    "\\#a",
    "#a",
    "\\!a",
    "a\\ ",
    "\\*",
    "{a}",
    "[a",
];

fn pattern_file() -> impl Strategy<Value = String> {
    let parts = prop::collection::vec(prop::sample::select(&PARTS[..]), 1..4);
    let line =
        (prop::sample::select(&["", "", "/", "!", "!/"][..]), parts, prop::sample::select(&["", "", "/", " "][..]));
    let line = line.prop_map(|(start, parts, end)| format!("{start}{}{end}\n", parts.join("/")));
    prop::collection::vec(line, 0..6).prop_map(|lines| lines.concat())
}

fn git(top: &Path, arguments: &[&str]) -> CommandOutput {
    let mut git = local_command("git", top);
    git.args(["--git-dir", "../repository", "--work-tree", "."]).args(arguments);
    CommandOutput::run(git)
}

pub fn as_git() -> Result<(), String> {
    let work = ScratchDir::new("patterns");
    let top = work.join("top");
    for file in FILES.map(|file| top.join(file)) {
        fs::create_dir_all(file.parent().expect("a folder")).and_then(|()| fs::write(file, "")).expect("write file");
    }
    git(&top, &["init", "-q"]).ok();
    let config = ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() };
    let outcome = TestRunner::new(config).run(&(pattern_file(), pattern_file()), |(outer, inner)| {
        for (folder, patterns) in [("", &outer), ("a", &inner)] {
            for name in [".gitignore", PATTERN_FILE] {
                fs::write(top.join(folder).join(name), patterns).expect("write file");
            }
        }
        let ignored = git(&top, &[&["check-ignore", "--no-index", "--"], &FILES[..]].concat()).text();
        let mut left_out = BTreeSet::from(FILES);
        let options = ReadOptions { dry_run: true, ..ReadOptions::default() };
        dry_run_add(&top, "top", options, None, |file| _ = left_out.remove(&file["top/".len()..])).expect("it is read");
        prop_assert_eq!(left_out, ignored.lines().collect::<BTreeSet<_>>());
        Ok(())
    });
    outcome.expect("both leave out the same files");
    Ok(())
}
