//! Help texts that several commands share.

use clap::{Command, Subcommand as _, builder::Styles};
use p2p_node_local::error::Kind;

use super::args::CliCommand;

/// The headings of the top-level help with their commands. All others come last, as advanced.
const GROUPS: [(&str, &[&str]); 3] = [
    (
        "Every day",
        &[
            "status", "sync", "mount", "add", "get", "ls", "find", "cat", "mkdir", "mv", "rm", "pin", "unpin", "web",
            "share",
        ],
    ),
    ("Versions", &["history", "diff", "restore", "conflicts", "du", "forget", "backup"]),
    ("Machines", &["daemon", "service", "stop", "network", "peers", "copies", "what-if", "verify", "drain"]),
];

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
    let styles = Styles::default();
    let [header, literal] = [styles.get_header(), styles.get_literal()];
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS.into_iter().chain([("Advanced", &advanced[..])]) {
        template += &format!("\n{header}{heading}:{header:#}\n");
        let row =
            |name| Some(format!("  {literal}{name:<11}{literal:#}  {}\n", program.find_subcommand(name)?.get_about()?));
        template.extend(names.iter().filter_map(row));
    }
    template + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}
