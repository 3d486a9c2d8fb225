//! A command that a finding advises: its arguments, and the machine to run it on.

use std::fmt;

use crate::report::MachineReport;

/// A machine that a remedy names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedMachine {
    /// Its identity.
    pub peer_id: String,
    /// What the text calls it.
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
    /// Wherever the advice is read. All machines that find the same then say it in the same words.
    Any,
    /// On that machine.
    Machine(NamedMachine),
    /// On one that has no name here, such as "the copy".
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
    /// Where it is run.
    pub on: RunOn,
    /// What follows the program's name, without quotes.
    pub arguments: Vec<String>,
    /// The ends of arguments that stand for what only the user knows, such as `PATH`.
    pub blanks: Vec<&'static str>,
    /// Which command it is, such as `forget {} --before now`.
    pub pattern: &'static str,
    /// What it acts on.
    pub values: Vec<String>,
}

impl AdvisedCommand {
    /// Puts one of the `values` for each `{}` of a `pattern` such as `forget {} --before now`, which has its options
    /// last. Capitals in it are blanks.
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
            // Only a NUL cannot be quoted, and no name has one.
            write!(f, " {}", shlex::try_quote(argument).unwrap_or(argument.into()))?;
        }
        match &self.on {
            RunOn::Any => f.write_str("`"),
            RunOn::Machine(machine) => write!(f, "` on {}", machine.label),
            RunOn::Described(machine) => write!(f, "` on {machine}"),
        }
    }
}
