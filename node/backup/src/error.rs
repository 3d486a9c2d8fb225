//! The error type of backup operations. No message contains a password or other credentials.

use p2p_node_vfs::FsError;

/// Why a backup was not made, read or changed. A `target` is given without its secrets.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants.
pub enum BackupError {
    #[error("{0:?} cannot be the name of a backup or a friend: use up to 64 letters, digits, spaces, dots and dashes")]
    BadName(String),
    #[error("The target cannot be used: {0}")]
    BadTarget(String),
    #[error("The code cannot be used: {0}")]
    BadCode(String),
    #[error("{0} does not specify a remote, so rclone would write to a folder on this machine")]
    NoRemote(String),
    #[error("{target} is inside {place}, so the backup would contain itself or be lost with the files")]
    TargetInside { target: String, place: String },
    #[error("This machine has no backup called {0}")]
    Unknown(String),
    #[error("The backup {name} already exists, with the target {target}")]
    Exists { name: String, target: String },
    #[error("This machine already has {0} backups")]
    TooMany(usize),
    #[error("{0} is not plugged in")]
    NotPluggedIn(String),
    #[error("There is no restic repository at {0}")]
    NoRepository(String),
    #[error("{0} is not empty, and is not a restic repository")]
    NotEmpty(String),
    #[error("{0} looks like a restic repository, but its `config` file is missing")]
    NoConfig(String),
    #[error("{0} has a restic repository, which needs its password")]
    NeedsPassword(String),
    #[error("Wrong password for the repository at {0}")]
    WrongPassword(String),
    #[error("The recovery code does not open the repository at {0}")]
    WrongCode(String),
    #[error("The recovery code is not this network's")]
    ForeignCode,
    #[error("The repository at {0} is not the one that this backup uses")]
    OtherRepository(String),
    /// The message of an earlier job that found the repository gone.
    #[error("{0}")]
    Gone(String),
    #[error("{target} cannot be used now: {why}")]
    Unreachable { target: String, why: String },
    /// One file cannot be read, although the target still serves other files.
    #[error("Cannot read the file {file} from {target}: {why}")]
    BadFile { target: String, file: String, why: String },
    /// This machine lacks the right to read one file, which says nothing about the file's content. `owner` is the id of
    /// the user who owns a local file.
    #[error("The file {file} of {target} may not be read: {why}")]
    Forbidden { target: String, file: String, why: String, owner: Option<u32> },
    #[error("The certificate of {target} is not trusted: {why}")]
    Untrusted { target: String, why: String },
    #[error("{target} redirects to {place}")]
    Redirected { target: String, place: String },
    #[error("The password of the repository at {0} has been changed")]
    PasswordChanged(String),
    #[error("The repository file {0} cannot be read, and may be the lock of a running program")]
    UnreadableLock(String),
    #[error("{target} refuses access: {why}")]
    Refused { target: String, why: String },
    #[error("{0} refuses deletions, so nothing was freed")]
    AppendOnly(String),
    #[error("{target} is full: {why}")]
    Full { target: String, why: String },
    #[error("{0} is full, and pruning needs some free space before it can delete more")]
    FullForPrune(String),
    #[error("rclone cannot be started: {0}")]
    NoRclone(String),
    #[error("The repository is locked by process {pid} on {host}")]
    Locked { host: String, pid: u32 },
    #[error("Process {pid} on {host} left a stale lock in the repository")]
    StaleLock { host: String, pid: u32 },
    #[error("Another program removed this machine's lock, and may have changed the repository since")]
    LockLost,
    #[error("The backup is damaged: {0}")]
    Damaged(String),
    /// Damage that remains after a repair.
    #[error("The backup is damaged: {0}")]
    Unmendable(String),
    #[error("The repository has no p2p-node snapshot{0}")]
    NoSnapshot(String),
    #[error("{0} already exists in this network, and its content differs from the backup")]
    NameInUse(String),
    #[error("{0} is intact in this network, and newer than in the backup")]
    NewerHere(String),
    #[error("This machine has no backup at {0}, so it needs the friend's code")]
    NeedsCode(String),
    #[error("A port and addresses apply only to a backup at a friend's")]
    NotFriend,
    /// `port` is the one on which this machine listens for the friend.
    #[error("{target} cannot be used now: there is no connection to your friend's machine")]
    FriendApart { target: String, port: u16 },
    #[error("{target} refuses the code: {why}")]
    CodeRefused { target: String, why: String },
    #[error("The connection to a friend {0}")]
    Listen(String),
    #[error("This machine has no friend called {0}")]
    UnknownFriend(String),
    #[error("The new friend {0} needs a size")]
    NeedsSize(String),
    #[error("This machine already has the friend {0}")]
    FriendExists(String),
    #[error("This machine already has {0} friends")]
    TooManyFriends(usize),
    #[error("This machine only relays for {0}, and keeps no backup")]
    OnlyRelayed(String),
    #[error("The directory overlaps {0}, which holds another backup")]
    DirectoryTaken(String),
    #[error("Some or all of the friend's backup is only in {0}")]
    NotMoved(String),
    /// `earliest` is in Unix milliseconds.
    #[error("Files that {name} deleted after that date have already been freed")]
    RewindTooFar { name: String, earliest: u64 },
    #[error("{0} had no backup here on that date")]
    NothingToRewind(String),
    #[error("The backup of {0} has not changed since that date, so nothing was rewound")]
    UnchangedSince(String),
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
    /// Returns whether the error is likely to be transient. A transient error raises an alert only once the backup is
    /// overdue.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::NotPluggedIn(_)
                | Self::OtherRepository(_)
                | Self::Unreachable { .. }
                | Self::FriendApart { .. }
                | Self::BadFile { .. }
                | Self::UnreadableLock(_)
                | Self::Locked { .. }
                | Self::LockLost
                | Self::Stopped
                | Self::Fs(FsError::Joining)
        )
    }
}

pub(crate) type Result<T, E = BackupError> = std::result::Result<T, E>;
