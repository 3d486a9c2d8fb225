//! Generates the pages in `docs/reference/` and fails if one is stale. `UPDATE_REFERENCE=1` rewrites them.

mod json;

use std::{env, fs, path::Path};

use clap::{Arg, Command, CommandFactory as _};

use super::{args::Cli, help};

const UPDATE_COMMAND: &str = "UPDATE_REFERENCE=1 cargo test --workspace --lib reference_tests";
const PAGE_WIDTH: usize = 120;

fn check_page(file: &str, title: &str, body: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(file);
    let page = format!("# {title}\n\n<!-- Generated from the code: {UPDATE_COMMAND} -->\n\n{}\n", body.trim_end());
    if env::var_os("UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        fs::write(&path, &page).expect("the page is writable");
    }
    assert!(fs::read_to_string(&path).is_ok_and(|saved| saved == page), "{file} is stale; run: {UPDATE_COMMAND}");
}

/// Wraps `text` as a Markdown paragraph.
fn paragraph(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < PAGE_WIDTH => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n\n"
}

/// Formats a Markdown table, or nothing if there are no rows.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    let rows: String = rows.into_iter().map(line).collect();
    if rows.is_empty() { rows } else { format!("{}|{}\n{rows}\n", line(header.map(str::to_owned)), " --- |".repeat(N)) }
}

/// Converts a help text to Markdown: indented lines become code, and each other line a paragraph.
fn help_as_markdown(text: &str) -> String {
    let lines: Vec<_> = text.lines().filter(|line| !line.is_empty()).collect();
    let block = |lines: &[&str]| match lines {
        [line] if !line.starts_with(' ') => paragraph(line),
        _ => format!("```text\n{}\n```\n\n", lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join("\n")),
    };
    lines.chunk_by(|a, b| a.starts_with(' ') && b.starts_with(' ')).map(block).collect()
}

fn argument_row(argument: &Arg) -> [String; 2] {
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    let short = short.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let mut meaning = argument.get_help().expect("every argument has help").to_string();
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values().into_iter().map(|value| match value.get_help() {
            Some(help) => format!("`{}`: {help}", value.get_name()),
            None => format!("`{}`", value.get_name()),
        });
        if values.len() > 0 && !argument.is_hide_possible_values_set() {
            meaning += &format!(" ({})", values.collect::<Vec<_>>().join("; "));
        }
        if let [default] = argument.get_default_values() {
            meaning += &format!(" [default: {}]", default.display());
        }
    }
    [format!("{short}`{argument}`"), meaning]
}

/// Describes `command` and its subcommands. Clap's rendered help is not used, because it depends on the terminal.
fn command_section(command: &Command, is_root: bool) -> String {
    let name = |command: &Command| command.get_bin_name().expect("the grammar is built").to_owned();
    let about = |command: &Command| command.get_about().expect("every command has help").to_string();
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "  ");
    let mut text = format!("## {}\n\n", name(command)) + &help_as_markdown(&format!("{}.\n{usage}", about(command)));
    let subcommands = || command.get_subcommands().filter(|command| !command.is_hide_set());
    let link = |command: &Command| format!("[{}](#{})", command.get_name(), name(command).replace(' ', "-"));
    text += &table(["command", "purpose"], subcommands().map(|command| [link(command), about(command)]));
    let is_inherited = |argument: &Arg| !is_root && (argument.is_global_set() || argument.get_id() == "help");
    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set() && !is_inherited(argument));
    text += &table(["argument", "meaning"], arguments.map(argument_row));
    let aliases: Vec<_> = command.get_all_aliases().collect();
    if !aliases.is_empty() {
        text += &paragraph(&format!("Other names: `{}`.", aliases.join("`, `")));
    }
    if let Some(footer) = command.get_after_long_help().or(command.get_after_help()) {
        text += &help_as_markdown(&footer.to_string().replace(&help::exit_codes(), ""));
    }
    text.extend(subcommands().map(|command| command_section(command, false)));
    text
}

#[test]
fn commands_page_is_current() {
    let mut program = Cli::command();
    program.build();
    let intro =
        paragraph("This page has the text of `--help`. See also [exit codes](exit-codes.md) and [JSON](json.md).");
    check_page("commands.md", "Commands and options", &(intro + &command_section(&program, true)));
}

#[test]
fn exit_codes_page_is_current() {
    let failures = help::FAILURES.map(|(kind, meaning)| {
        [kind.exit_code().to_string(), format!("`{}`", serde_json::json!(kind)), meaning.to_owned()]
    });
    let rows = [["0", "", "success"].map(str::to_owned)].into_iter().chain(failures);
    let notes = paragraph(
        "With `--json`, a failure prints `{\"error\":{\"kind\":\"…\",\"message\":\"…\"}}` on standard output, unless \
         the result already describes it (`skipped`, or the counts of `verify`). The message is for people and may \
         change. [Commands and options](commands.md) has the causes for each command.",
    );
    check_page("exit-codes.md", "Exit codes", &(table(["code", "`kind` in JSON", "meaning"], rows) + &notes));
}

#[test]
fn json_page_is_current() {
    let intro = paragraph(
        "With `--json`, a command prints one object per line. Sizes are in bytes, durations in seconds, times in RFC \
         3339 UTC, peer ids in base58, and CIDs are CIDv1 in base32. Fields may be added but are never renamed. An \
         optional field can be absent. [Exit codes](exit-codes.md) describes errors.",
    );
    check_page("json.md", "JSON output", &(intro + &json::sections()));
}
