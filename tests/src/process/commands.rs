//! Runs commands against a daemon and parses their output.

use std::{ffi::OsStr, path::Path, process::Command};

use serde_json::Value;

use super::{CommandOutput, Daemon, ScratchDir, TIMEOUT, text, tree, utf8, wait_until};

impl Daemon {
    /// Builds the command `args` for this daemon's data directory.
    pub fn command<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        let mut command = self.base_command();
        command.arg("--data-dir").arg(self.data_dir()).args(args);
        command
    }

    /// Runs `args` to completion against this daemon.
    pub fn run<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> CommandOutput {
        CommandOutput::run(self.command(args))
    }

    /// Runs `args --json`, which must succeed with one object.
    #[track_caller]
    pub fn json<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Value {
        self.run_json(args).ok().json()
    }

    /// Runs `args --json`, which must succeed with one object per line.
    #[track_caller]
    pub fn json_lines<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Vec<Value> {
        self.run_json(args).ok().json_lines()
    }

    /// Runs `args --json`.
    pub fn run_json<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> CommandOutput {
        let mut command = self.command(args);
        command.arg("--json");
        CommandOutput::run(command)
    }

    /// Runs `add PATH --json`, which must succeed, and returns its output.
    #[track_caller]
    pub fn add(&self, path: &Path) -> Value {
        self.json([OsStr::new("add"), path.as_os_str()])
    }

    /// Runs `get REFERENCE -o OUTPUT --json`, which must succeed.
    #[track_caller]
    pub fn get(&self, reference: &str, output: &Path) -> Value {
        self.json([OsStr::new("get"), OsStr::new(reference), OsStr::new("-o"), output.as_os_str()])
    }

    /// Returns the output of `status --json`.
    #[track_caller]
    pub fn status(&self) -> Value {
        self.json(["status"])
    }

    /// Returns the text of `status --all` on one line, so that a match does not depend on wrapping.
    #[track_caller]
    pub fn status_text(&self) -> String {
        self.run(["status", "--all"]).ok().text().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Returns the number of storing peers that the daemon can place chunks on.
    #[track_caller]
    pub fn known_peers(&self) -> u64 {
        self.status()["known_peers"].as_u64().expect("known_peers in status")
    }

    /// Waits until the daemon knows exactly `count` storing peers.
    #[track_caller]
    pub fn wait_for_peers(&self, count: usize) {
        wait_until("the storing peers are known", TIMEOUT, || {
            let known = self.known_peers();
            if known == count as u64 {
                return Ok(());
            }
            Err(format!("{} knows {known} of {count}; connected:\n{}", self.peer_id(), self.run(["peers"]).text()))
        });
    }

    /// Writes a pseudo-random file, adds it and returns its root. The add must succeed.
    #[track_caller]
    pub fn add_random(&self, file: &Path, seed: u64, length: u64) -> String {
        tree::write_random(file, seed, length);
        text(&self.add(file)["cid"])
    }

    /// Works like `add_random`, but tolerates missing copies, for tests with dead or malicious peers.
    #[track_caller]
    pub fn add_random_best_effort(&self, file: &Path, seed: u64, length: u64) -> String {
        tree::write_random(file, seed, length);
        self.add_best_effort(file, &[])
    }

    /// Adds `file` with `options` and returns its root. Tolerates missing copies.
    #[track_caller]
    pub fn add_best_effort(&self, file: &Path, options: &[&str]) -> String {
        let output = self.run_json(["add", utf8(file)].iter().chain(options));
        assert!(matches!(output.code, 0 | 5), "{output}");
        let line = output.json_lines().into_iter().find(|line| line.get("cid").is_some());
        text(&line.unwrap_or_else(|| panic!("no CID: {output}"))["cid"])
    }

    /// Gets `root` and compares it with `source`.
    #[track_caller]
    pub fn assert_serves(&self, root: &str, source: &Path) {
        let copy = ScratchDir::new("copy");
        self.get(root, &copy.join("it"));
        tree::assert_same(source, &copy.join("it"));
    }
}
