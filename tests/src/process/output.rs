//! Runs a command, captures its exit code and output, and checks the conventions that all commands follow.

use std::{
    io::Read,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use serde_json::Value;

use super::{reaper, wait::poll_until};

/// Time after which a command is killed and the test fails.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval of the check for a command's exit. It is short because benchmarks time commands.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The result of a finished command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The command line, for messages.
    pub command: String,
    /// Exit code, or -1 if a signal ended the command.
    pub code: i32,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error, as text.
    pub stderr: String,
}

impl CommandOutput {
    /// Runs `command` to completion.
    pub fn run(command: Command) -> Self {
        Self::run_with_input(command, None)
    }

    /// Runs `command` to completion with `input` on its standard input.
    pub fn run_with_input(mut command: Command, input: Option<Vec<u8>>) -> Self {
        let command_line = format_command(&command);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        if input.is_some() {
            command.stdin(Stdio::piped());
        }
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command_line}: {error}"));
        reaper::register_process(child.id());
        let writer = child.stdin.take().zip(input).map(|(mut pipe, bytes)| {
            thread::spawn(move || {
                // A command that fails early closes the pipe. The test checks its exit code instead.
                let _ = std::io::Write::write_all(&mut pipe, &bytes);
            })
        });
        let stdout = child.stdout.take().map(drain);
        let stderr = child.stderr.take().map(drain);
        let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            poll_until("the command ended", COMMAND_TIMEOUT, POLL_INTERVAL, || match child.try_wait() {
                Ok(Some(status)) => Ok(status),
                Ok(None) => Err(command_line.clone()),
                Err(error) => panic!("{error}"),
            })
        }));
        if waited.is_err() {
            let _ = child.kill();
            let _ = child.wait();
        }
        reaper::unregister_process(child.id());
        let collect = |reader: Option<thread::JoinHandle<Vec<u8>>>| {
            reader.and_then(|reader| reader.join().ok()).unwrap_or_default()
        };
        let (stdout, stderr) = (collect(stdout), collect(stderr));
        if let Some(writer) = writer {
            let _ = writer.join();
        }
        let stderr = String::from_utf8_lossy(&stderr).into_owned();
        let status = waited.unwrap_or_else(|_| panic!("{command_line} timed out; stderr:\n{stderr}"));
        let output = Self { command: command_line, code: status.code().unwrap_or(-1), stdout, stderr };
        output.assert_no_panic();
        output
    }

    /// Asserts that standard error contains no panic message or backtrace.
    #[track_caller]
    fn assert_no_panic(&self) {
        for trace in ["panicked at", "RUST_BACKTRACE", "stack backtrace"] {
            assert!(!self.stderr.contains(trace), "stderr contains {trace:?}: {self}");
        }
    }

    /// Asserts that the exit code is `code`.
    ///
    /// # Panics
    /// If it differs.
    #[track_caller]
    pub fn expect_code(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self}");
        self
    }

    /// Asserts that the command succeeded.
    #[track_caller]
    pub fn ok(self) -> Self {
        self.expect_code(0)
    }

    /// Asserts that the command failed with `code` and a message on standard error, and returns the message. With
    /// `--json`, standard output must hold an `{"error":…}` of `kind` with the same message.
    #[track_caller]
    pub fn failure(self, code: i32, kind: &str) -> String {
        assert_eq!(self.code, code, "{self}");
        assert!(!self.stderr.trim().is_empty(), "the command failed without a message: {self}");
        if !self.command.contains("--json") {
            return self.stderr;
        }
        let error = self.json_lines().into_iter().rfind(|line| line.get("error").is_some());
        let error = error.unwrap_or_else(|| panic!("no error object: {self}"));
        assert_eq!(error["error"]["kind"], kind, "{self}");
        let message = error["error"]["message"].as_str().unwrap_or_default().to_owned();
        assert!(!message.is_empty(), "{self}");
        // Without a daemon, stderr has the hint on its own line, whereas JSON appends it to the message.
        let printed = if kind == "no_daemon" { self.stderr.replace("\nhint: ", "; ") } else { self.stderr.clone() };
        assert!(printed.contains(&message), "stderr differs from the JSON error: {self}");
        message
    }

    /// Returns standard output as text.
    #[track_caller]
    pub fn text(&self) -> String {
        String::from_utf8(self.stdout.clone()).unwrap_or_else(|_| panic!("not text: {self}"))
    }

    /// Parses standard output as a single JSON object.
    #[track_caller]
    pub fn json(&self) -> Value {
        let mut lines = self.json_lines();
        assert_eq!(lines.len(), 1, "one object was expected: {self}");
        lines.remove(0)
    }

    /// Parses standard output as one JSON object per line.
    #[track_caller]
    pub fn json_lines(&self) -> Vec<Value> {
        self.text()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {line:?}: {self}")))
            .collect()
    }
}

/// Returns the content of a JSON string.
///
/// # Panics
/// If `value` is not a string.
#[track_caller]
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

/// Converts a path to a string, for use as an argument.
///
/// # Panics
/// If it is not UTF-8.
#[track_caller]
pub fn utf8(path: &Path) -> &str {
    path.to_str().unwrap_or_else(|| panic!("{} is not UTF-8", path.display()))
}

impl std::fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let stdout = String::from_utf8_lossy(&self.stdout);
        let stdout: String = stdout.chars().take(4000).collect();
        write!(f, "\n$ {}\nexit {}\nstdout: {stdout}\nstderr: {}", self.command, self.code, self.stderr)
    }
}

/// Reads a pipe to the end on a thread, so that the child never blocks on a full pipe.
fn drain(mut pipe: impl Read + Send + 'static) -> thread::JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // An error keeps the bytes read so far.
        let _ = pipe.read_to_end(&mut bytes);
        bytes
    })
}

fn format_command(command: &Command) -> String {
    let args: Vec<_> = command.get_args().map(|arg| arg.to_string_lossy()).collect();
    format!("p2p-node {}", args.join(" "))
}
