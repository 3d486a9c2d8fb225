//! User-facing errors: what failed, on what, why, and what to do next.

use std::fmt;

use p2p_node_platform::error::{PlatformError, PlatformErrorKind};
use serde::{Deserialize, Serialize};

/// The class of an error. It determines the exit code and `error.kind` in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    /// Any other cause: exit code 1.
    Failed,
    /// An invalid option, CID, multiaddr or name: exit code 2.
    Usage,
    /// No daemon answers on this data directory: exit code 3.
    NoDaemon,
    /// No reachable peer has the content, or the path does not exist in it: exit code 4.
    NotFound,
    /// Stored, but some peers that should hold a copy did not confirm it: exit code 5.
    UnderReplicated,
    /// Out of space, over quota, or not permitted: exit code 6.
    Refused,
    /// Done, but some files could not be read or written: exit code 7.
    Incomplete,
}

impl Kind {
    /// Returns the process exit code.
    pub const fn exit_code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::NoDaemon => 3,
            Self::NotFound => 4,
            Self::UnderReplicated => 5,
            Self::Refused => 6,
            Self::Incomplete => 7,
        }
    }
}

/// A user-facing error. `message` consists of whole sentences, without a final newline.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Error {
    /// The class of the error, which determines the exit code.
    pub kind: Kind,
    /// What failed, on what and why.
    pub message: String,
    /// Suggested next step, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

impl From<PlatformError> for Error {
    fn from(PlatformError { kind, message, hint }: PlatformError) -> Self {
        let kind = match kind {
            PlatformErrorKind::Failed => Kind::Failed,
            PlatformErrorKind::Usage => Kind::Usage,
            PlatformErrorKind::Refused => Kind::Refused,
        };
        Self { kind, message, hint }
    }
}

impl Error {
    /// Creates an error without a hint.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hint: None }
    }

    /// Creates an error that has no more specific kind.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Kind::Failed, message)
    }

    /// Creates an error for invalid user input.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// Creates an error for content that no reachable peer has.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Kind::NotFound, message)
    }

    /// Creates an error for an operation refused by policy.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(Kind::Refused, message)
    }

    /// Attaches a suggested next step.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "; {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}

/// The result of a command.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A refusal that the command line or the dashboard presents to the user as a question.
///
/// Each variant has a unique hint text, by which this type recognises the error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowUp {
    /// A folder differs from the stored folder of the same name.
    Merge,
    /// A folder had exclude patterns that the command does not repeat.
    DropPatterns,
    /// The dashboard listens only on the loopback address.
    AllowPhones,
}

impl FollowUp {
    fn hint(self) -> &'static str {
        match self {
            Self::Merge => {
                "--yes merges them: nothing is deleted, and each local file that differs becomes a conflict copy. To \
                 store this folder separately, choose another name with --name"
            }
            Self::DropPatterns => "repeat them, or pass --yes",
            Self::AllowPhones => {
                "turn on Phone access under This machine in the dashboard; or start the daemon with \
                 `--http 0.0.0.0:4280 --https`, or behind a proxy with --http-origin"
            }
        }
    }

    /// Creates the refusal that leads to this question.
    pub fn refusal(self, message: impl Into<String>) -> Error {
        Error::refused(message).hint(self.hint())
    }

    /// Returns the question that `error` leads to, if any.
    pub fn of(error: &Error) -> Option<Self> {
        let all = [Self::Merge, Self::DropPatterns, Self::AllowPhones];
        all.into_iter().find(|question| error.hint.as_deref() == Some(question.hint()))
    }
}
