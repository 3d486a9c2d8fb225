//! Checks that the command-line parser accepts every command that the program builds from a pattern such as
//! `forget {} --before={}`, also if the values begin with a dash.

use std::{fs, path::Path};

use clap::{CommandFactory as _, error::ErrorKind};
use p2p_node_platform::shell::arguments_of;

use super::args::Cli;

/// Adds the string literals that start with a subcommand and have both a `{}` and an option.
fn collect_patterns(directory: &Path, subcommands: &[&str], patterns: &mut Vec<String>) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            collect_patterns(&path, subcommands, patterns);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).expect("a text file");
            let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let is_pattern = |text: &&str| {
                let is_plain = text.replace("{}", "").chars().all(|c| c.is_ascii_alphanumeric() || " -=@/".contains(c));
                let starts_command = text.split(' ').next().is_some_and(|first| subcommands.contains(&first));
                is_plain && starts_command && text.contains("{}") && text.contains(" --")
            };
            patterns.extend(source.split('"').filter(is_pattern).map(str::to_owned));
        }
    }
}

#[test]
fn every_advised_command_takes_values_that_begin_with_a_dash() {
    let cli = Cli::command();
    let subcommands = Vec::from_iter(cli.get_subcommands().map(clap::Command::get_name));
    let mut patterns = Vec::new();
    collect_patterns(Path::new(env!("CARGO_MANIFEST_DIR")), &subcommands, &mut patterns);
    assert!(patterns.len() > 20, "{patterns:?}");
    let mut refused = Vec::new();
    for pattern in patterns {
        let arguments = arguments_of(&pattern, &vec!["-value"; pattern.matches("{}").count()]);
        let parsed = cli.clone().try_get_matches_from(["p2p-node".to_owned()].into_iter().chain(arguments));
        // A value may be of the wrong kind for its option, but it has then reached that option.
        if let Err(why) = parsed
            && !matches!(why.kind(), ErrorKind::ValueValidation | ErrorKind::InvalidValue)
        {
            refused.push(format!("{pattern}: {why}"));
        }
    }
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}
