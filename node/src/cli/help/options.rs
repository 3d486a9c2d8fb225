//! Groups the options of commands that have many under headings in the help.

use clap::{Arg, Command};

/// For each command, the headings and their options. `-h` hides these options and shows only the rest.
const HEADINGS: &[(&str, &[(&str, &str)])] = &[
    ("daemon", &[("Servers and fleets", "config")]),
    (
        "add",
        &[
            ("Versions", "keep yes replace keep-both allow-empty"),
            ("What is read", "exclude-from one-file-system reread no-dereference keep-going no-preserve"),
            ("How it is stored", "replicas local wait chunker only-hash encrypt"),
        ],
    ),
    (
        "sync",
        &[
            ("Confirmations", "yes undo confirm replace allow-empty"),
            ("How it is stored", "exclude-from preserve encrypt replicas"),
            ("Checking", "verify"),
        ],
    ),
    (
        "web",
        &[
            ("Limits for a new login", "label read-only current-only quota warn-after"),
            ("Token and certificate", "open new-token certificate new-certificate"),
        ],
    ),
    ("get", &[("Special cases", "keep-going parents fresh")]),
    ("status", &[("Monitoring and repair", "check exit-code test-alert set-aside")]),
];

/// Assigns the options to their headings, and shortens each command's `-h` output.
pub(super) fn arrange(program: Command) -> Command {
    let program = program.mut_args(|global| global.hide_short_help(true));
    program.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        let long_footer = command.get_after_long_help().or(command.get_after_help()).cloned().unwrap_or_default();
        let short_footer = format!("`p2p-node {name} --help` shows all options and exit codes.");
        command.after_long_help(long_footer).after_help(short_footer).mut_args(|option| match heading(&name, &option) {
            Some(heading) => option.help_heading(heading).hide_short_help(true),
            None => option,
        })
    })
}

fn heading(command: &str, option: &Arg) -> Option<&'static str> {
    let (_, headings) = HEADINGS.iter().find(|(name, _)| *name == command)?;
    let long = option.get_long()?;
    Some(headings.iter().find(|(_, options)| options.split(' ').any(|name| name == long))?.0)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::args::Cli;

    #[test]
    fn short_helps_have_few_options_and_the_headings_name_none_that_is_gone() {
        let program = arrange(Cli::command());
        for command in program.get_subcommands() {
            let (hidden, shown): (Vec<_>, Vec<_>) = command.get_arguments().partition(|of| of.is_hide_short_help_set());
            assert!(shown.len() <= 8, "{command} shows {}", shown.len());
            let headings = HEADINGS.iter().filter(|(name, _)| *name == command.get_name()).flat_map(|(_, all)| *all);
            for name in headings.flat_map(|(_, options)| options.split(' ')) {
                assert!(hidden.iter().any(|option| option.get_long() == Some(name)), "{command} lacks {name}");
            }
        }
    }
}
