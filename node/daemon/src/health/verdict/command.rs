//! Represents a command that a finding advises the user to run: its arguments, and the machine to run it on.

use std::fmt;

use p2p_node_platform::shell;

use crate::report::MachineReport;

/// A machine that a remedy refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedMachine {
    /// The machine's peer id.
    pub peer_id: String,
    /// The name by which the advice refers to the machine.
    pub label: String,
}

impl From<&MachineReport> for NamedMachine {
    fn from(machine: &MachineReport) -> Self {
        Self { peer_id: machine.peer_id.clone(), label: machine.name() }
    }
}

/// Where a command is run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunOn {
    /// On whichever machine the user reads the advice. No machine is named, so all machines word the advice
    /// identically.
    Any,
    /// On the given machine.
    Machine(NamedMachine),
    /// On a machine that can only be described, not named, such as "the copy".
    Described(&'static str),
}

impl From<&MachineReport> for RunOn {
    fn from(machine: &MachineReport) -> Self {
        Self::Machine(machine.into())
    }
}

/// A command line of `p2p-node`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdvisedCommand {
    /// The machine to run the command on.
    pub on: RunOn,
    /// The arguments after the program name, unquoted.
    pub arguments: Vec<String>,
    /// The placeholders, such as `PATH`, that the user must fill in. Each one is the end of an argument.
    pub blanks: Vec<&'static str>,
    /// The template that identifies the command, such as `forget {} --before=now`.
    pub pattern: &'static str,
    /// The values substituted into `pattern`.
    pub values: Vec<String>,
}

impl AdvisedCommand {
    /// Builds a command as [`shell::arguments_of`] does. Upper-case words in `pattern` are placeholders for the user to
    /// fill in.
    pub(super) fn new(on: RunOn, pattern: &'static str, values: &[&str]) -> Self {
        let arguments = shell::arguments_of(pattern, values);
        let blanks = pattern.split(|c: char| !c.is_ascii_uppercase() && c != ':');
        let blanks = blanks.filter(|blank| !blank.is_empty()).collect();
        Self { on, arguments, blanks, pattern, values: values.iter().map(ToString::to_string).collect() }
    }
}

impl fmt::Display for AdvisedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}", shell::command_line(&self.arguments))?;
        match &self.on {
            RunOn::Any => f.write_str("`"),
            RunOn::Machine(machine) => write!(f, "` on {}", machine.label),
            RunOn::Described(machine) => write!(f, "` on {machine}"),
        }
    }
}
