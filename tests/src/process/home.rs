//! Provides a simulated user's home directory, in which a test runs shell scripts and `p2p-node` commands.

use std::path::PathBuf;

use super::{CommandOutput, Daemon, ScratchDir};
use crate::drive::local_command;

/// A daemon, and the home directory of its user.
pub struct UserHome {
    /// The daemon.
    pub node: Daemon,
    directory: ScratchDir,
}

impl UserHome {
    /// Creates the home directory, and runs the shell script `setup` in it.
    #[track_caller]
    pub fn new(node: Daemon, setup: &str) -> Self {
        let home = Self { node, directory: ScratchDir::new("home") };
        home.shell(setup);
        home
    }

    /// Returns the absolute path of `file` in the home directory.
    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.join(file)
    }

    /// Runs a script that must succeed, with the usual umask, and returns its output.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        let mut shell = local_command("bash", self.directory.path());
        shell.args(["-ec", &format!("umask 022; {script}")]);
        CommandOutput::run(shell).ok().text().trim_end().to_owned()
    }

    /// Runs a `p2p-node` command against the daemon. `line` is split at spaces, so no argument may contain a space.
    pub fn run(&self, line: &str) -> CommandOutput {
        self.run_words(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a `p2p-node` command against the daemon, with the home directory as the working directory.
    pub fn run_words(&self, arguments: &[&str]) -> CommandOutput {
        let mut command = self.node.command(arguments);
        command.current_dir(self.directory.path());
        CommandOutput::run(command)
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn text(&self, line: &str) -> String {
        self.run(line).ok().text().trim_end().to_owned()
    }

    /// Runs a command that must succeed, and returns these fields of each line of its JSON, joined by spaces.
    #[track_caller]
    pub fn fields(&self, line: &str, fields: &[&str]) -> Vec<String> {
        let lines = self.run(&format!("--json {line}")).ok().json_lines();
        let row = |line: &serde_json::Value| {
            let present = fields.iter().map(|field| &line[field]).filter(|value| !value.is_null());
            present.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)).collect::<Vec<_>>()
        };
        lines.iter().map(|line| row(line).join(" ")).collect()
    }
}
