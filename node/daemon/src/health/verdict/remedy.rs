//! Represents the remedies for findings as data, so that tests can follow them, and renders them as advice for the
//! user.

use std::fmt;

use super::{AdvisedCommand, NamedMachine, RunOn};
use crate::messages::listed;

/// One step of a remedy, carried out by the user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Act {
    /// Runs a command, which must succeed.
    Run(AdvisedCommand),
    /// Runs a command to obtain information, which the string describes (such as "which files"). The command may exit
    /// with an error.
    Inspect(AdvisedCommand, &'static str),
    /// Leaves the machines running for the stated time, such as "until the copies are made".
    Wait(&'static str),
    /// Starts the machines and their daemons where the other machines can reach them.
    SwitchOn(Vec<NamedMachine>),
    /// Switches a machine off for good.
    SwitchOff(NamedMachine),
    /// Stops a daemon and starts it again.
    Restart(NamedMachine),
    /// Installs the newest release on a machine, and restarts its daemon.
    Upgrade(NamedMachine),
    /// Restores the connection of a machine that cannot reach any other.
    Connect(NamedMachine),
    /// Starts a new machine in this network.
    AddMachine {
        /// Whether the network is private, so that joining requires a join code.
        is_private: bool,
    },
    /// Gives a machine the current join code.
    JoinAgain(NamedMachine),
    /// Raises the storage capacity of the machines.
    RaiseCapacity(Vec<NamedMachine>),
    /// Raises the limit on a machine's catalogue entries.
    RaiseCatalogueEntries(NamedMachine),
    /// Deletes other programs' files from the disk that holds the machine's data directory.
    FreeDisk(NamedMachine),
    /// Remounts the disk that holds the machine's data directory as writable.
    MakeWritable(NamedMachine),
    /// Moves the machine's data directory to a healthy disk.
    ReplaceDisk(NamedMachine),
    /// Moves the named synced folder back to its path.
    PutFolderBack(NamedMachine, String),
    /// Fixes whatever prevents the named synced folder from being read or written.
    FixFolder(NamedMachine, String),
    /// Fixes or excludes the files that the named synced folder skips.
    FixSkippedFiles(NamedMachine, String),
    /// Closes the program that has files in the named synced folder open.
    CloseProgram(NamedMachine, String),
    /// Updates the modification time of a file in the named synced folder, so that the file is saved.
    TouchFile(NamedMachine, String),
    /// Makes the target of the named backup reachable.
    PlugInBackup(NamedMachine, String),
    /// Fixes whatever makes the target of the named backup refuse a run.
    FixBackupTarget(NamedMachine, String),
    /// Has the friend on the other side of the named friendship or backup bring their machine online.
    WakeFriend(NamedMachine, String),
    /// Has the friend who keeps the named backup raise its quota.
    RaiseFriendsQuota(NamedMachine, String),
    /// Opens the app on the named device, so that it connects.
    OpenApp(String),
    /// Puts a valid certificate and its key into the files that a daemon reads.
    RenewCertificate(NamedMachine),
}

impl Act {
    /// See [`AdvisedCommand::new`].
    pub(crate) fn run(on: impl Into<RunOn>, pattern: &'static str, values: &[&str]) -> Self {
        Self::Run(AdvisedCommand::new(on.into(), pattern, values))
    }

    /// Returns the command that scans a synced folder. Without `--resume`, `sync` would prefer a directory of the same
    /// name in the working directory.
    pub(crate) fn scan(on: impl Into<RunOn>, name: &str) -> Self {
        Self::run(on, "sync {} --resume", &[name])
    }

    pub(crate) fn inspect(on: impl Into<RunOn>, pattern: &'static str, values: &[&str], shows: &'static str) -> Self {
        Self::Inspect(AdvisedCommand::new(on.into(), pattern, values), shows)
    }
}

/// Each text begins with a verb in lower case.
impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = |machines: &[NamedMachine]| listed(machines.iter().map(|of| of.label.clone()).collect());
        match self {
            Self::Run(command) => write!(f, "run {command}"),
            Self::Inspect(command, shows) => write!(f, "run {command} to see {shows}"),
            Self::Wait(how_long) => write!(f, "keep the machines running {how_long}"),
            Self::SwitchOn(machines) => write!(f, "bring {} back online", labels(machines)),
            Self::SwitchOff(machine) => write!(f, "turn off {}", machine.label),
            Self::Restart(machine) => write!(f, "restart p2p-node on {}", machine.label),
            Self::Upgrade(machine) => write!(f, "install the new p2p-node on {}, and restart it there", machine.label),
            Self::Connect(machine) => {
                write!(f, "check that the other machines are on and that {} can reach them", machine.label)
            }
            Self::AddMachine { is_private: true } => {
                f.write_str("add another machine with the code from `p2p-node network code`")
            }
            Self::AddMachine { is_private: false } => {
                f.write_str("add another machine: start it with the same --network")
            }
            Self::JoinAgain(machine) => write!(
                f,
                "restart the daemon on {} with --join and the code from `p2p-node network code` on another machine",
                machine.label
            ),
            Self::RaiseCapacity(machines) => {
                write!(f, "raise --capacity on {}, or free some disk space there", labels(machines))
            }
            Self::RaiseCatalogueEntries(machine) => {
                write!(f, "start the daemon on {} with a higher --catalogue-entries", machine.label)
            }
            Self::FreeDisk(machine) => write!(f, "free 100 MiB or more on the disk of {}", machine.label),
            Self::MakeWritable(machine) => write!(f, "check the disk of {} and make it writable again", machine.label),
            Self::ReplaceDisk(machine) => write!(f, "move the data directory of {} to a new disk", machine.label),
            Self::PutFolderBack(..) => f.write_str("move the folder back, or mount its disk"),
            Self::FixFolder(machine, name) => write!(f, "check the folder {name} and its disk on {}", machine.label),
            Self::FixSkippedFiles(..) => f.write_str("fix them or exclude them in .p2pignore"),
            Self::CloseProgram(machine, _) => {
                write!(f, "close the program that has the file open on {}", machine.label)
            }
            Self::TouchFile(..) => f.write_str("save it again or run `touch FILE`, so that it gets a new version"),
            Self::PlugInBackup(_, name) => write!(f, "plug in the disk of the backup {name}, or check its server"),
            Self::FixBackupTarget(..) => f.write_str("fix that where the backup is kept"),
            Self::WakeFriend(..) => f.write_str("ask your friend to bring their machine back online"),
            Self::RaiseFriendsQuota(..) => {
                f.write_str("ask your friend to repeat `p2p-node friend add` with a larger --size")
            }
            Self::OpenApp(device) => write!(f, "open the app on {device} and check that it connects"),
            Self::RenewCertificate(machine) => {
                write!(f, "put a current certificate and its key at --https-cert and --https-key on {}", machine.label)
            }
        }
    }
}

/// One way to resolve a finding. It is shown as one sentence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remedy {
    /// The condition under which the remedy applies, such as "If nas is gone for good".
    pub condition: Option<String>,
    /// What to do, in this order.
    pub acts: Vec<Act>,
    /// What the remedy destroys, such as "drops all earlier versions". `None` if it destroys nothing.
    pub loss: Option<String>,
    /// If the remedy confirms a folder's pending question, the text of that answer, such as "Remove them".
    pub answer: Option<String>,
    /// Whether it is too early to recommend the remedy. If so, only `status --all` and alerts show it.
    pub is_premature: bool,
}

impl Remedy {
    pub(crate) fn new(acts: impl IntoIterator<Item = Act>) -> Self {
        let acts = Vec::from_iter(acts);
        debug_assert!(!acts.is_empty());
        Self { condition: None, acts, loss: None, answer: None, is_premature: false }
    }

    pub(crate) fn when(condition: impl Into<String>, acts: impl IntoIterator<Item = Act>) -> Self {
        Self { condition: Some(condition.into()), ..Self::new(acts) }
    }

    pub(crate) fn answering(self, answer: impl Into<String>) -> Self {
        Self { answer: Some(answer.into()), ..self }
    }

    pub(crate) fn losing(self, loss: impl Into<String>) -> Self {
        Self { loss: Some(loss.into()), ..self }
    }

    /// Returns whether the remedy only shows information, and so does not resolve the finding.
    pub fn only_inspects(&self) -> bool {
        self.acts.iter().all(|act| matches!(act, Act::Inspect(..)))
    }
}

impl From<Act> for Remedy {
    fn from(act: Act) -> Self {
        Self::new([act])
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut acts = Vec::from_iter(self.acts.iter().map(Act::to_string)).join(", then ");
        if let Some(condition) = &self.condition {
            write!(f, "{condition}, ")?;
        } else if let Some(initial) = acts.get_mut(..1) {
            initial.make_ascii_uppercase();
        }
        match &self.loss {
            Some(loss) => write!(f, "{acts}, which {loss}."),
            None => write!(f, "{acts}."),
        }
    }
}
