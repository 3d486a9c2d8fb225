//! The two helps: `-h` has what a household needs, and `--help` everything, under headings.

mod options;

use std::ffi::OsString;

use clap::{
    Command, CommandFactory as _, FromArgMatches as _, Subcommand as _,
    builder::Styles,
    error::{ContextKind, ContextValue},
};
use p2p_node_local::error::Kind;

use super::args::{Cli, CliCommand};

/// The headings of the top-level help with their commands. All others come last, as advanced. `-h` has the first.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Every day", &["open", "status", "sync", "find", "restore"]),
    ("Files", &["add", "get", "ls", "cat", "mkdir", "mv", "rm", "pin", "unpin"]),
    ("Access", &["mount", "share", "web"]),
    ("Versions", &["history", "diff", "conflicts", "du", "forget", "backup"]),
    ("Machines", &["daemon", "service", "stop", "network", "peers", "copies", "what-if", "verify", "drain"]),
];

/// What people mean by words that are no command. Clap would suggest one with similar letters.
const MEANT: [(&[&str], &str); 9] = [
    (&["join"], "network join"),
    (&["code", "invite"], "network code"),
    (&["rotate", "exclude", "lock-out"], "network rotate --without MACHINE"),
    (&["trash", "deleted"], "ls --removed"),
    (&["undo", "undelete"], "restore"),
    (&["log", "versions"], "history"),
    (&["start", "init", "setup", "dashboard", "gui"], "open"),
    (&["install"], "service install"),
    (&["pause"], "sync DIR --pause"),
];

const SHORT_FOOTER: &str = "\
Begin with `p2p-node open`, or on a server with `p2p-node daemon`.
`p2p-node --help` has all commands, and `p2p-node COMMAND --help` all options, examples and exit codes.";

/// Parses a command line.
///
/// # Errors
/// Fails with the help, the version or a usage error.
pub(super) fn parse(args: Vec<OsString>) -> Result<Cli, clap::Error> {
    let mut program = options::arrange(Cli::command());
    // Clap has one layout for both helps.
    if !args.iter().any(|word| word == "--help") {
        let short = template(&program, &GROUPS[..1]) + "\n" + SHORT_FOOTER;
        program = program.help_template(short);
    }
    Cli::from_arg_matches(&program.try_get_matches_from(args).map_err(with_meant_command)?)
}

fn with_meant_command(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand)
        && let Some((_, meant)) = MEANT.iter().find(|(words, _)| words.contains(&typed.as_str()))
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(format!("p2p-node {meant}")));
    }
    error
}

/// Help of `--fresh`.
pub(super) const FRESH: &str = "Ask a majority of the machines (for PEER/NAME, that machine) for the newest version; \
    exit with code 4 if too few answer";

/// The meaning of each exit code but 0, for the help, the manual pages and the reference.
pub(super) const FAILURES: [(Kind, &str); 7] = [
    (Kind::Failed, "failure that has no other code"),
    (Kind::Usage, "usage: invalid option, CID, address or name"),
    (Kind::NoDaemon, "no daemon answers on this data directory"),
    (Kind::NotFound, "not found: no reachable machine has it, or the path does not exist"),
    (Kind::UnderReplicated, "stored, but with fewer confirmed copies than requested; for status: not safe"),
    (Kind::Refused, "refused: out of space, over quota, no valid key, or not permitted"),
    (Kind::Incomplete, "done, but some files could not be read, or could not be written unchanged"),
];

/// Returns the exit codes as the footer of a help text.
pub(super) fn exit_codes() -> String {
    let failures = FAILURES.map(|(kind, meaning)| format!("\n  {}  {meaning}", kind.exit_code()));
    format!("Exit codes:\n  0  success{}", failures.concat())
}

/// Returns the layout of the top-level help. Clap itself has only one heading for all commands.
pub(super) fn grouped_template() -> String {
    let program = CliCommand::augment_subcommands(Command::new(""));
    let shown = program.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
    let advanced: Vec<_> = shown.filter(|name| GROUPS.iter().all(|(_, names)| !names.contains(name))).collect();
    let header = *Styles::default().get_header();
    let groups = [&GROUPS[..], &[("Advanced", &advanced[..])]].concat();
    template(&program, &groups) + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

fn template(program: &Command, groups: &[(&str, &[&str])]) -> String {
    let styles = Styles::default();
    let [header, literal] = [styles.get_header(), styles.get_literal()];
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in groups {
        template += &format!("\n{header}{heading}:{header:#}\n");
        let row =
            |name| Some(format!("  {literal}{name:<11}{literal:#}  {}\n", program.find_subcommand(name)?.get_about()?));
        template.extend(names.iter().filter_map(row));
    }
    template
}
