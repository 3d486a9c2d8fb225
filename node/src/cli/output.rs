//! Writes results to stdout and everything else to stderr.
//!
//! A closed stdout quietly ends a command whose only purpose is its output. Any other command runs to its end, so that
//! its exit code still says whether the work was done.

use std::io::{self, BufWriter, IsTerminal as _, Write};

use p2p_node_api::{
    client::{ApiClient, ContentStream, EventStream},
    commands::ApiCommand,
    encoding::ContentPiece,
};
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    report::ProgressReport,
};
use p2p_node_platform::console;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tracing::Level;

use super::{colour::Tone, global::GlobalOptions, journald, text};

/// The reason why a command ended early.
#[derive(Debug, derive_more::From)]
pub(super) enum CliFailure {
    /// An error that has yet to be printed.
    #[from]
    Error(Error),
    /// An error that was already printed.
    Reported(Kind),
    /// The reader closed stdout (`… | head`). This counts as success.
    StdoutClosed,
}

impl CliFailure {
    /// Classifies an error from writing to stdout.
    pub(super) fn stdout(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::StdoutClosed;
        }
        Self::Error(Error::failed(format!("The result cannot be written to standard output: {error}")))
    }
}

/// Returns standard output without Rust's line buffering, so that large writes are not split.
pub(super) fn raw_stdout() -> Result<Box<dyn Write + Send + Sync>, CliFailure> {
    console::raw_stdout().map_err(CliFailure::stdout)
}

/// Whether both output streams are a terminal, so that a person reads them.
pub(super) fn is_interactive() -> bool {
    std::io::stdout().is_terminal() && std::io::stderr().is_terminal()
}

/// Writes command results to standard output.
pub(super) struct Printer {
    json: bool,
    quiet: bool,
    terminal: bool,
    /// Whether a closed standard output ends the command. Otherwise the results are discarded.
    pub(super) stops_when_closed: bool,
    /// `None` if standard output was closed at the start.
    stdout: Option<BufWriter<Box<dyn Write + Send + Sync>>>,
}

impl Printer {
    /// Creates a printer for JSON or human-readable results.
    pub(super) fn new(json: bool) -> Self {
        let stdout = raw_stdout().ok().map(BufWriter::new);
        Self { json, quiet: false, terminal: io::stdout().is_terminal(), stops_when_closed: false, stdout }
    }

    /// Creates a printer that follows `--json` and `--quiet`.
    pub(super) fn for_command(global: &GlobalOptions) -> Self {
        Self { quiet: global.quiet > 0, ..Self::new(global.json) }
    }

    #[cfg(feature = "simulated")]
    pub(super) fn to_file(global: &GlobalOptions, file: std::fs::File) -> Self {
        Self {
            json: global.json,
            quiet: global.quiet > 0,
            terminal: false,
            stops_when_closed: false,
            stdout: Some(BufWriter::new(Box::new(file))),
        }
    }

    /// Whether results are JSON.
    pub(super) fn is_json(&self) -> bool {
        self.json
    }

    /// Whether progress and optional notes are hidden.
    pub(super) fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// Prints a note to stderr, except with `--quiet`.
    pub(super) fn note_unless_quiet(&self, message: &str) {
        if !self.quiet {
            note(message);
        }
    }

    /// Prints a note that accompanies the human-readable results, and so is also omitted with `--json`.
    pub(super) fn note_for_people(&self, message: &str) {
        if !self.json {
            self.note_unless_quiet(message);
        }
    }

    /// Writes raw bytes.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<(), CliFailure> {
        let written = self.stdout.as_mut().map(|stdout| stdout.write_all(bytes));
        self.check_write(written.unwrap_or_else(|| Err(io::ErrorKind::BrokenPipe.into())))
    }

    /// Decides whether the result of a write ends the command.
    fn check_write(&self, written: io::Result<()>) -> Result<(), CliFailure> {
        match written.map_err(CliFailure::stdout) {
            Err(CliFailure::StdoutClosed) if !self.stops_when_closed => Ok(()),
            outcome => outcome,
        }
    }

    /// Writes text without adding a newline.
    pub(super) fn text(&mut self, text: &str) -> Result<(), CliFailure> {
        self.bytes(text.as_bytes())
    }

    /// Writes a line.
    pub(super) fn line(&mut self, line: &str) -> Result<(), CliFailure> {
        self.text(line)?;
        self.bytes(b"\n")?;
        // A terminal gets each line at once; a pipe gets large writes.
        if self.terminal { self.flush() } else { Ok(()) }
    }

    /// Writes a path on a line: escaped for a terminal, verbatim for a script.
    pub(super) fn path(&mut self, path: &str) -> Result<(), CliFailure> {
        if self.terminal { self.line(&text::escape(path)) } else { self.line(path) }
    }

    /// Serialises `value` as terminal-safe JSON, without a newline.
    pub(super) fn encode(&self, value: &impl Serialize) -> Result<String, CliFailure> {
        let json = serde_json::to_string(value)
            .map_err(|error| Error::failed(format!("The result cannot be written as JSON: {error}")))?;
        Ok(text::escape_json(&json))
    }

    /// Writes `value` as one line of JSON.
    pub(super) fn json(&mut self, value: &impl Serialize) -> Result<(), CliFailure> {
        let line = self.encode(value)?;
        self.line(&line)
    }

    /// Writes a result: `value` in JSON mode, and otherwise `line`.
    pub(super) fn result(&mut self, value: &impl Serialize, line: &str) -> Result<(), CliFailure> {
        if self.json { self.json(value) } else { self.line(line) }
    }

    /// Reports an error on stderr, and in JSON mode also after the results so far.
    pub(super) fn print_error(&mut self, error: &Error) -> Result<(), CliFailure> {
        print_error_to_stderr(error);
        if self.json {
            self.json(&error_as_json(error))?;
        }
        self.flush()
    }

    /// Flushes standard output.
    pub(super) fn flush(&mut self) -> Result<(), CliFailure> {
        let flushed = self.stdout.as_mut().map_or(Ok(()), BufWriter::flush);
        self.check_write(flushed)
    }
}

/// Sends a request, and warns if the daemon's version differs from this program's.
pub(super) async fn call_checked<V: ApiCommand<Answer: DeserializeOwned>>(
    client: &ApiClient,
    request: &V,
) -> Result<EventStream<V::Answer>> {
    let answer = client.call(request).await?;
    warn_version_mismatch(answer.version_difference());
    Ok(answer)
}

/// Like [`call_checked`], for a request with a binary response.
pub(super) async fn content_checked(
    client: &ApiClient,
    request: &impl ApiCommand<Answer = ContentPiece>,
) -> Result<ContentStream> {
    let content = client.content(request).await?;
    warn_version_mismatch(content.version_difference());
    Ok(content)
}

/// Sends a request and returns its only result, without showing progress or checking the daemon's version.
pub(super) async fn call_for_one<V: ApiCommand<Answer: DeserializeOwned>>(
    client: &ApiClient,
    request: &V,
) -> Result<V::Answer> {
    single_result(client.call(request).await?, |_| {}).await
}

/// Reads a response that must contain exactly one result.
pub(super) async fn single_result<T: DeserializeOwned>(
    mut answer: EventStream<T>,
    mut progress: impl FnMut(&ProgressReport),
) -> Result<T> {
    let unread = || Error::failed("The daemon's response contains no result");
    let result = answer.next(&mut progress).await?.ok_or_else(unread)?;
    match answer.next(&mut progress).await? {
        None => Ok(result),
        Some(_) => Err(unread()),
    }
}

/// Reads all results of a response.
pub(super) async fn all_results<T: DeserializeOwned>(
    mut answer: EventStream<T>,
    mut progress: impl FnMut(&ProgressReport),
) -> Result<Vec<T>> {
    let mut results = Vec::new();
    while let Some(result) = answer.next(&mut progress).await? {
        results.push(result);
    }
    Ok(results)
}

/// Returns the JSON form of an error. The message is escaped as it is on stderr.
fn error_as_json(error: &Error) -> Value {
    json_error(error.kind, &text::escape_lines(&error.to_string()))
}

fn json_error(kind: Kind, message: &str) -> Value {
    json!({ "error": { "kind": kind, "message": message } })
}

/// Prints the error that ends the program and returns its exit code.
pub(super) fn report(json: bool, error: &Error) -> u8 {
    // A write error cannot be reported anywhere.
    let _unread = Printer::new(json).print_error(error);
    error.kind.exit_code()
}

/// Ends a command with an error that is printed to stderr only, because the printed result already includes it.
pub(super) fn fail_after_result(error: &Error) -> Result<(), CliFailure> {
    print_error_to_stderr(error);
    Err(CliFailure::Reported(error.kind))
}

/// Prints clap's usage error or help text and returns the exit code.
pub(super) fn usage(error: &clap::Error, json: bool) -> u8 {
    // A write error cannot be reported anywhere.
    let _unread = if error.use_stderr() && console::is_journal() {
        io::stderr().write_all(journald::with_priority(Level::ERROR, &error.render().to_string()).as_bytes())
    } else {
        error.print()
    };
    if !error.use_stderr() {
        return 0;
    }
    if json {
        let message = error.render().to_string();
        let message = message.strip_prefix("error: ").unwrap_or(&message).trim();
        let message = message.lines().map(text::escape).collect::<Vec<_>>().join("\n");
        let mut output = Printer::new(true);
        let _unread = output.json(&json_error(Kind::Usage, &message)).and_then(|()| output.flush());
    }
    Kind::Usage.exit_code()
}

/// Prints a warning to stderr.
pub(super) fn warn(message: &str) {
    print_to_stderr("warning:", Tone::Warning, Level::WARN, message);
}

/// Prints the warnings of a result to stderr.
pub(super) fn warn_all(warnings: &[String]) {
    warnings.iter().for_each(|warning| warn(warning));
}

/// Prints an informational note to stderr.
pub(super) fn note(message: &str) {
    print_to_stderr("note:", Tone::Neutral, Level::INFO, message);
}

/// Prints the version mismatch warning, if there is one.
pub(super) fn warn_version_mismatch(difference: Option<String>) {
    if let Some(difference) = difference {
        warn(&difference);
    }
}

/// Prints an error to stderr. On a terminal, the hint gets its own line. In a log, each error stays on one line, except
/// for the common "no daemon" error, whose hint is a command to copy.
pub(super) fn print_error_to_stderr(error: &Error) {
    match &error.hint {
        Some(hint) if io::stderr().is_terminal() || error.kind == Kind::NoDaemon => {
            print_to_stderr("error:", Tone::Bad, Level::ERROR, &error.message);
            print_to_stderr("hint:", Tone::Neutral, Level::ERROR, hint);
        }
        _ => print_to_stderr("error:", Tone::Bad, Level::ERROR, &error.to_string()),
    }
}

fn print_to_stderr(label: &str, tone: Tone, priority: Level, message: &str) {
    let mut text = format!("{} {}\n", tone.on_stderr(label), text::escape_lines(message));
    if console::is_journal() {
        text = journald::with_priority(priority, &text);
    }
    // A write error cannot be reported anywhere.
    let _unread = io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_one_object_with_kind_and_message() {
        let error = Error::not_found("nobody has it").hint("wait");
        let json = serde_json::to_string(&error_as_json(&error)).expect("it encodes");
        assert_eq!(json, r#"{"error":{"kind":"not_found","message":"nobody has it; wait"}}"#);
    }
}
