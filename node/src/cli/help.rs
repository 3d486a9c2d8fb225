//! Lays out the help text. `-h` lists the main commands and options, and `--help` lists all of them under headings.

mod options;

use std::{env, ffi::OsString};

use clap::{
    Command, CommandFactory as _, FromArgMatches as _,
    builder::{PathBufValueParser, Styles, TypedValueParser as _, ValueParser},
    error::{ContextKind, ContextValue},
};
use p2p_node_daemon::error::Kind;
use p2p_node_platform::shell::typed_path;

use super::{args::Cli, text};

/// The width of the help in columns when there is no terminal, and its maximum width.
const DEFAULT_WIDTH: usize = 100;
const MAX_WIDTH: usize = 110;

/// The headings of the top-level help with their commands. All other commands come last, as "Advanced".
const GROUPS: [(&str, &[&str]); 6] = [
    ("Store and fetch", &["daemon", "add", "get", "ls"]),
    ("Everyday use", &["open", "status", "sync", "find", "restore"]),
    ("Files", &["cat", "mkdir", "mv", "rm", "pin", "unpin"]),
    ("Access", &["mount", "share", "web"]),
    ("Versions", &["history", "diff", "conflicts", "du", "forget", "erase", "backup", "friend"]),
    ("Machines", &["service", "stop", "network", "peers", "dht", "copies", "what-if", "verify", "drain"]),
];
/// The number of groups that `-h` shows.
const SHORT_GROUPS: usize = 2;

/// Words that are not commands, each with the command that the user probably means. Clap would only suggest a command
/// with a similar spelling.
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
Start with `p2p-node daemon`, or with `p2p-node open` to set up in a browser.
`p2p-node --help` lists all commands.
`p2p-node COMMAND --help` shows all options, examples and exit codes.";

/// Parses a command line.
///
/// # Errors
/// Fails with the help, the version or a usage error.
pub(super) fn parse(args: Vec<OsString>) -> Result<Cli, clap::Error> {
    // Laying out the help takes longer than most commands, so it is done only if there is something to show.
    if let Ok(matches) = with_typed_paths(Cli::command()).try_get_matches_from(&args) {
        return Cli::from_arg_matches(&matches);
    }
    let program = with_layout(args.iter().any(|word| word == "--help"), help_width());
    Cli::from_arg_matches(&program.try_get_matches_from(args).map_err(with_meant_command)?)
}

/// Makes every path of `command` and its subcommands go through [`typed_path`], so that a new option cannot miss it.
fn with_typed_paths(command: Command) -> Command {
    let plain = ValueParser::path_buf().type_id();
    let command = command.mut_args(|argument| {
        if argument.get_value_parser().type_id() == plain {
            argument.value_parser(PathBufValueParser::new().map(typed_path))
        } else {
            argument
        }
    });
    command.mut_subcommands(with_typed_paths)
}

fn help_width() -> usize {
    let terminal = terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    let columns = terminal.or_else(|| env::var("COLUMNS").ok()?.parse().ok());
    columns.filter(|columns| *columns > 0).unwrap_or(DEFAULT_WIDTH).min(MAX_WIDTH)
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
    (Kind::Failed, "any other failure"),
    (Kind::Usage, "usage: invalid option, CID, address or name"),
    (Kind::NoDaemon, "no daemon is responding for this data directory"),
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

/// Returns the command definition with the template for the short or the long help. The template is built here because
/// clap uses one template for both, and one heading for all commands.
fn with_layout(is_long: bool, width: usize) -> Command {
    let program = options::arrange(Cli::command()).term_width(width);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let groups = if is_long { &GROUPS[..] } else { &GROUPS[..SHORT_GROUPS] };
    for (title, names) in groups {
        template += &command_list(&program, title, names, width);
    }
    if !is_long {
        return program.help_template(template.trim_end().to_owned() + "{after-help}").after_help(SHORT_FOOTER);
    }
    let shown = program.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
    let advanced: Vec<_> = shown.filter(|name| GROUPS.iter().all(|(_, names)| !names.contains(name))).collect();
    template += &command_list(&program, "Advanced", &advanced, width);
    template += &heading("Options");
    program.help_template(template + "{options}{after-help}")
}

fn heading(title: &str) -> String {
    let style = *Styles::default().get_header();
    format!("\n{style}{title}:{style:#}\n")
}

/// Lists commands under a heading. Clap does not wrap the text of a template.
fn command_list(program: &Command, title: &str, names: &[&str], width: usize) -> String {
    let style = *Styles::default().get_literal();
    let mut list = heading(title);
    for name in names {
        let Some(about) = program.find_subcommand(name).and_then(Command::get_about) else { continue };
        let row = text::wrap(&format!("  {name:<11}  "), &about.to_string(), width);
        list += &row.replacen(name, &format!("{style}{name}{style:#}"), 1);
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_of_any_help_is_wider_than_the_terminal() {
        fn check(command: &mut Command, is_long: bool, width: usize) {
            let help = if is_long { command.render_long_help() } else { command.render_help() };
            for line in help.to_string().lines() {
                assert!(line.chars().count() <= width, "{command} at {width} columns: {line}");
            }
            for subcommand in command.get_subcommands_mut() {
                check(subcommand, is_long, width);
            }
        }
        for (is_long, width) in [(false, 64), (true, 64), (false, 80), (true, 80)] {
            let mut program = with_layout(is_long, width);
            program.build();
            check(&mut program, is_long, width);
        }
    }

    #[test]
    fn a_leading_tilde_is_the_home_directory_in_every_path() {
        for line in [
            "--data-dir=~/a status",
            "sync --two-way ~/a",
            "add ~/a --exclude-from=~/b",
            "get docs -o ~/a",
            "mount ~/a",
            "network forget pi --recovery-file ~/a",
            "backup add usb usb --password-file=~/a",
            "daemon --config=~/a",
        ] {
            let words = ["p2p-node"].into_iter().chain(line.split(' '));
            let parsed = format!("{:?}", parse(words.map(OsString::from).collect()).expect(line));
            assert!(!parsed.contains('~'), "{parsed}");
        }
    }
}
