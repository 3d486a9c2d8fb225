//! Checks that the command-line parser accepts every `p2p-node` command shown in the user documentation.

use std::{ffi::OsString, fs, path::Path};

use clap::{Parser as _, error::ErrorKind};

use super::{args::Cli, normalise_args};

const PROGRAM: &str = "p2p-node ";

/// Splits the command at the start of `text` as a shell does, up to a comment, a redirection or the next command.
fn words(text: &str) -> Vec<OsString> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for c in text.chars() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, ' ') => words.push(std::mem::take(&mut word)),
            (None, '|' | '&' | ';' | '<' | '>' | ')') => break,
            (None, '#') if word.is_empty() => break,
            _ => word.push(c),
        }
    }
    words.into_iter().chain([word]).filter(|word| !word.is_empty()).map(OsString::from).collect()
}

/// Returns the commands on a page, each with whether it must be complete. A command quoted within a sentence may omit
/// its arguments.
fn commands(page: &str) -> Vec<(String, bool)> {
    let mut found = Vec::new();
    for (number, part) in page.split("```").enumerate() {
        if number % 2 == 0 {
            let spans = part.split('`').skip(1).step_by(2).map(|span| span.trim_start_matches("sudo "));
            found.extend(spans.filter(|span| span.starts_with(PROGRAM)).map(|span| (span.replace('\n', " "), false)));
            continue;
        }
        if part.starts_with("toml\n") {
            continue;
        }
        // Code blocks other than shell scripts also contain output and settings, so there a command is only recognised
        // at the start of a line or after a pipe.
        let is_script = part.starts_with("sh\n");
        for line in part.lines().map(|line| line.trim_start_matches("$ ")) {
            // In the examples from help texts, a comment is separated from the command by several spaces.
            let code = line.split(if is_script { " # " } else { "  " }).next().unwrap_or_default();
            let starts =
                code.match_indices(PROGRAM).filter(|(at, _)| is_script || *at == 0 || code[..*at].ends_with("| "));
            found.extend(starts.map(|(at, _)| (code[at..].to_owned(), true)));
        }
    }
    found
}

#[test]
fn every_command_in_the_docs_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let parts = ["start", "every-day", "fleet", "trouble", "reference"].map(|part| root.join("docs").join(part));
    let entries = parts.iter().flat_map(|part| fs::read_dir(part).expect("read dir"));
    let is_generated = |path: &Path| ["commands.md", "exit-codes.md", "json.md"].iter().any(|of| path.ends_with(of));
    let in_docs = entries.map(|entry| entry.expect("an entry").path()).filter(|path| !is_generated(path));
    let others = ["README.md", "SECURITY.md", "docs/reference/commands.md"].map(|page| root.join(page));
    let (mut count, mut wrong) = (0, Vec::new());
    for page in in_docs.filter(|path| path.extension().is_some_and(|of| of == "md")).chain(others) {
        for (command, is_whole) in commands(&fs::read_to_string(&page).expect("read")) {
            count += 1;
            let Err(error) = Cli::try_parse_from(normalise_args(&words(&command))) else { continue };
            let lacks_value = error.to_string().contains("none was supplied");
            let is_short = lacks_value || error.kind() == ErrorKind::MissingRequiredArgument;
            // Skip the reference's usage lines, which have placeholders in brackets.
            let is_usage = command.contains(" [") || command.contains(" <");
            if error.use_stderr() && !is_usage && (is_whole || !is_short) {
                wrong.push(format!("{}: {command}: {}", page.display(), error.kind()));
            }
        }
    }
    assert!(count > 200 && wrong.is_empty(), "of {count} commands, these do not parse:\n{}", wrong.join("\n"));
}
