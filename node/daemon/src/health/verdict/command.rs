//! Represents a command that a finding advises the user to run: its arguments, and the machine to run it on.

use std::fmt;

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
    /// The template that identifies the command, such as `forget {} --before now`.
    pub pattern: &'static str,
    /// The values substituted into `pattern`.
    pub values: Vec<String>,
}

impl AdvisedCommand {
    /// Builds a command by replacing each `{}` in `pattern` with the next of `values`. The pattern, such as `forget {}
    /// --before now`, must have its options last. Upper-case words in it are placeholders for the user to fill in.
    pub(super) fn new(on: RunOn, pattern: &'static str, values: &[&str]) -> Self {
        debug_assert_eq!(pattern.matches("{}").count(), values.len(), "{pattern}");
        let mut unused = values.iter().copied();
        let mut arguments = Vec::new();
        let mut options: Vec<String> = Vec::new();
        for word in pattern.split(' ') {
            let value = if word.contains("{}") { unused.next().unwrap_or_default() } else { "" };
            let filled = word.replace("{}", value);
            match options.last_mut() {
                Some(option) if value.starts_with('-') => *option = format!("{option}={filled}"),
                None if !word.starts_with("--") => arguments.push(filled),
                _ => options.push(filled),
            }
        }
        // Without `--` before it, a name that begins with a dash would be read as an option.
        if let Some(dashed) = arguments.iter().position(|argument| argument.starts_with('-')) {
            options.push("--".to_owned());
            options.extend(arguments.split_off(dashed));
        }
        arguments.extend(options);
        let blanks = pattern.split(|c: char| !c.is_ascii_uppercase()).filter(|blank| !blank.is_empty()).collect();
        Self { on, arguments, blanks, pattern, values: values.iter().map(ToString::to_string).collect() }
    }
}

impl fmt::Display for AdvisedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("`p2p-node")?;
        for argument in &self.arguments {
            // Quoting fails only for a NUL byte, which no name contains.
            write!(f, " {}", shlex::try_quote(argument).unwrap_or(argument.into()))?;
        }
        match &self.on {
            RunOn::Any => f.write_str("`"),
            RunOn::Machine(machine) => write!(f, "` on {}", machine.label),
            RunOn::Described(machine) => write!(f, "` on {machine}"),
        }
    }
}
