//! Errors of file system calls on the mount. Each has a kind, which becomes the calling program's `errno`, and may have
//! a message for the user.

use p2p_node_content::inspect::ReadError;
use p2p_node_daemon::error::{Error, Kind};
use p2p_node_vfs::FsError;
use serde::{Deserialize, Serialize};

/// The kinds of failure that programs can distinguish. Each maps to an `errno`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs)] // The names document the variants.
pub enum MountFaultKind {
    NotFound,
    Exists,
    NotDirectory,
    IsDirectory,
    NotEmpty,
    /// The entry must be copied rather than moved.
    CrossDevice,
    /// The inode's path no longer leads to this inode. The kernel then looks the path up again.
    Stale,
    Invalid,
    NameTooLong,
    NotUtf8,
    FileTooLarge,
    NotPermitted,
    ReadOnly,
    NoSpace,
    Interrupted,
    NoDaemon,
    Io,
}

/// The error of a failed file system call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MountFault {
    /// The kind of failure, which determines the `errno` that the program gets.
    pub kind: MountFaultKind,
    /// The underlying error's kind and message, which a command would use as its exit code and output.
    cause: Option<(Kind, String)>,
}

impl MountFault {
    pub(crate) fn new(kind: MountFaultKind, cause: &Error) -> Self {
        Self { kind, cause: Some((cause.kind, cause.to_string())) }
    }

    /// Converts the fault to an I/O error whose message says that the unsaved writes to the file `name` were lost.
    pub(crate) fn with_loss_of(self, name: &str) -> Self {
        let cause = Error::from(self);
        Self::new(MountFaultKind::Io, &Error::failed(format!("The last writes to {name} are not saved. {cause}")))
    }

    /// Returns a message that explains the failure, or `None` if the `errno` is explanation enough.
    pub fn explanation(&self) -> Option<&str> {
        use MountFaultKind::{Invalid, Io, NoDaemon, NoSpace, NotPermitted, ReadOnly};
        let is_obscure = matches!(self.kind, Invalid | NotPermitted | ReadOnly | NoSpace | NoDaemon | Io);
        self.cause.as_ref().filter(|_| is_obscure).map(|(_, text)| text.as_str())
    }
}

impl From<MountFaultKind> for MountFault {
    fn from(kind: MountFaultKind) -> Self {
        Self { kind, cause: None }
    }
}

impl From<FsError> for MountFault {
    fn from(why: FsError) -> Self {
        let kind = match &why {
            _ if why.is_out_of_space() => MountFaultKind::NoSpace,
            _ if why.is_unused_name() => MountFaultKind::NotFound,
            FsError::NotFound(_) | FsError::NoFolder(_) => MountFaultKind::NotFound,
            FsError::Exists(_) => MountFaultKind::Exists,
            FsError::NotFolder(_) => MountFaultKind::NotDirectory,
            FsError::Irreplaceable(_) => MountFaultKind::IsDirectory,
            FsError::NotEmpty(_) => MountFaultKind::NotEmpty,
            FsError::OtherKey(_) => MountFaultKind::CrossDevice,
            FsError::Changed(_) => MountFaultKind::Stale,
            FsError::BadPath { path, .. } if path.trim() == path => MountFaultKind::NameTooLong,
            FsError::BadPath { .. } | FsError::BadName { .. } | FsError::IntoItself(_) => MountFaultKind::Invalid,
            FsError::AtTop
            | FsError::DesktopTrash
            | FsError::NoKey(_)
            | FsError::MovesTwoWay(_)
            | FsError::MovesConflict(_)
            | FsError::EndsHistory(_)
            | FsError::MovesHistory(_) => MountFaultKind::NotPermitted,
            FsError::InVersion(_)
            | FsError::OldVersion { .. }
            | FsError::OldKey(_)
            | FsError::Unsealed(_)
            | FsError::OtherWriter { .. }
            | FsError::SyncedHere { .. }
            | FsError::Read(ReadError::OtherPublisher { .. }) => MountFaultKind::ReadOnly,
            _ => MountFaultKind::Io,
        };
        Self::new(kind, &why.into())
    }
}

impl From<MountFault> for Error {
    fn from(fault: MountFault) -> Self {
        match fault.cause {
            Some((kind, message)) => Self::new(kind, message),
            None => Self::failed(format!("The mount has failed: {:?}", fault.kind)),
        }
    }
}
