//! Errors of backups. No text has a password or a login.

use p2p_node_fs::FsError;

/// Why a backup was not made, read or changed. A `target` is given without its secrets.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum BackupError {
    #[error("{0:?} cannot be the name of a backup: use up to 64 letters, digits, spaces, dots and dashes")]
    BadName(String),
    #[error("The target cannot be used: {0}")]
    BadTarget(String),
    #[error("{0} names no remote, so rclone would write to a folder on this machine")]
    NoRemote(String),
    #[error("{target} is inside {place}, so the backup would contain itself or be lost with the files")]
    TargetInside { target: String, place: String },
    #[error("This machine writes no backup called {0}")]
    Unknown(String),
    #[error("The backup {name} goes to {target} already")]
    Exists { name: String, target: String },
    #[error("This machine writes {0} backups already")]
    TooMany(usize),
    #[error("{0} is not plugged in")]
    NotPluggedIn(String),
    #[error("There is no restic repository at {0}")]
    NoRepository(String),
    #[error("{0} has other files, and no restic repository")]
    NotEmpty(String),
    #[error("{0} has the files of a restic repository, but not its file `config`")]
    NoConfig(String),
    #[error("{0} has a restic repository, which needs its password")]
    NeedsPassword(String),
    #[error("The password does not open the repository at {0}")]
    WrongPassword(String),
    #[error("{0} has another repository than this backup's")]
    OtherRepository(String),
    #[error("{target} cannot be used now: {why}")]
    Unreachable { target: String, why: String },
    /// The target delivers other files.
    #[error("{target} does not deliver its file {file}: {why}")]
    BadFile { target: String, file: String, why: String },
    #[error("The certificate of {target} is not trusted: {why}")]
    Untrusted { target: String, why: String },
    #[error("{target} redirects to {place}")]
    Redirected { target: String, place: String },
    #[error("The password of the repository at {0} has been changed")]
    PasswordChanged(String),
    #[error("The repository's file {0} cannot be read, and may be the lock of a program that is running")]
    UnreadableLock(String),
    #[error("{target} refuses access: {why}")]
    Refused { target: String, why: String },
    #[error("{0} refuses deletions, so nothing was freed")]
    AppendOnly(String),
    #[error("{target} is full: {why}")]
    Full { target: String, why: String },
    #[error("{0} is full, and has no room for what must be written before more can be deleted")]
    FullForPrune(String),
    #[error("rclone cannot be started: {0}")]
    NoRclone(String),
    #[error("The repository is locked by process {pid} on {host}")]
    Locked { host: String, pid: u32 },
    #[error("Process {pid} on {host} has left a lock in the repository")]
    StaleLock { host: String, pid: u32 },
    #[error("Another program has removed this machine's lock, and may have changed the repository meanwhile")]
    LockLost,
    #[error("The backup is damaged: {0}")]
    Damaged(String),
    /// Damage that a repair has left.
    #[error("The backup is damaged: {0}")]
    Unmendable(String),
    #[error("The repository has no snapshot that p2p-node has made{0}")]
    NoSnapshot(String),
    #[error("{0} exists in this network, with other content than in the backup")]
    NameInUse(String),
    #[error("{0} is whole in this network, and newer than in the backup")]
    NewerHere(String),
    #[error("cannot use {path}: {why}")]
    Record { path: String, why: String },
    #[error("It was stopped")]
    Stopped,
    /// A failure inside `rustic_core`, or a panic.
    #[error("{0}")]
    Internal(String),
    #[error(transparent)]
    Fs(#[from] FsError),
}

impl BackupError {
    /// Returns whether it may well end by itself, so that only a backup that falls behind is worth an alert.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::NotPluggedIn(_)
                | Self::OtherRepository(_)
                | Self::Unreachable { .. }
                | Self::BadFile { .. }
                | Self::UnreadableLock(_)
                | Self::Locked { .. }
                | Self::LockLost
                | Self::Stopped
                | Self::Fs(FsError::Joining)
        )
    }
}
