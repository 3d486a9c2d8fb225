//! Errors of the file system.

use p2p_node_cluster::names::catalogue::PublishError;
use p2p_node_content::{ingest::AddError, inspect::ReadError};
use p2p_node_store::StoreError;
use p2p_node_util::blocking::BlockingError;
use p2p_protocol::catalogue::{MAX_VERSIONS, WriterKind};

/// Why a name could not be read or changed. String fields hold a name, or a path that starts with its name.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum FsError {
    #[error("{0} cannot be changed: only content with a name has versions")]
    Unnamed(String),
    #[error("{reference} is in an earlier version, which cannot be changed: the newest is {newest}")]
    OldVersion { reference: String, newest: String },
    #[error("{0} is encrypted, and this machine does not have its key")]
    NoKey(String),
    #[error("{0} is encrypted with a key from before the last key rotation, which a locked-out machine may know")]
    OldKey(String),
    #[error("{0} is encrypted, but its current version was stored before encryption was enabled")]
    Unsealed(String),
    #[error("{name} is {} on {machine}, and can be changed only {}", role(*kind), if *is_local { "in that way" } else { "there" })]
    OtherWriter { name: String, kind: WriterKind, machine: String, is_local: bool },
    #[error("{name} is a backup of {}", folder.display())]
    SyncedHere { name: String, folder: std::path::PathBuf },
    #[error("{0} is synced in both directions")]
    TwoWay(String),
    #[error("{0} cannot be moved: the folders that are synced with it in both directions would stop")]
    MovesTwoWay(String),
    #[error("{name} is a backup of a folder on {machine}, which does not receive changes from other machines")]
    SyncedOneWay { name: String, machine: String },
    #[error(
        "syncing in both directions needs a private network: in an open one, any machine could write into the folder"
    )]
    TwoWayInOpenNetwork,
    #[error("its record of changes is malformed: {0}")]
    BadState(String),
    #[error("the name {name:?} cannot be used: {why}")]
    BadName { name: String, why: p2p_protocol::catalogue::NameError },
    #[error("{shown} {} empty, but {name} is not, so it was left unchanged", if shown == "Standard input" { "was" } else { "is" })]
    Emptied { shown: String, name: String },
    #[error("{0} has {MAX_VERSIONS} versions, which is the limit, and another would delete one that it is set to keep")]
    TooManyVersions(String),
    #[error("This name is encrypted, but the content is not")]
    NotSealed,
    #[error("Convergent encryption reads the content twice, which is not possible with standard input")]
    ConvergentStream,
    #[error("{0} has a conflict between several machines, and cannot be moved")]
    MovesConflict(String),
    #[error("{log} belongs to an earlier database, and would damage the one that is there now")]
    LogOfOther { log: String, database: String },
    #[error("there is no conflict copy of {0}")]
    NoConflict(String),
    #[error("no conflicting version of {path} is from {machine}: it was changed on {}", machines.join(" and on "))]
    NoConflictSide { path: String, machine: String, machines: Vec<String> },
    #[error("several conflicting versions of {path} are from {machine}: {}", names.join("; "))]
    SeveralConflictSides { path: String, machine: String, names: Vec<String> },
    #[error("{0} cannot be moved: without a trash, its earlier versions would be lost")]
    MovesHistory(String),
    #[error("{0} cannot be moved into another folder here: its earlier versions would go to the trash")]
    EndsHistory(String),
    #[error("{0} refers to one version, but all versions have the same number of copies")]
    CopiesOfOneVersion(String),
    #[error("Several files called {0} are in the trash")]
    SeveralInTrash(String),
    #[error("the backup would not have a second copy{reasons}")]
    NoSecondCopy { are_full: bool, reasons: String },
    #[error("{0} was lost after it was written, so the backup would be incomplete")]
    AfterLoss(String),
    #[error("{0}")]
    Pin(String),
    #[error("{0} does not exist")]
    NotFound(String),
    #[error("no stored version contains {0}")]
    NeverHad(String),
    #[error("{0} was not removed")]
    NotRemoved(String),
    #[error("{0} is a CID, which has no current version to compare it with")]
    NoCurrent(String),
    #[error("{0} is encrypted with a different key from the current version")]
    OtherKey(String),
    /// `folder` is where the entry belongs, if the name is synced on this machine.
    #[error(
        "{name} is a backup of a folder on {machine}, so files must be restored into that folder; nothing was changed"
    )]
    RestoreIntoFolder { name: String, reference: String, folder: Option<std::path::PathBuf>, machine: String },
    #[error("{0} refers to one version, but versions can only be forgotten by date")]
    ForgetsOneVersion(String),
    #[error("{0} is a whole stored folder or file, and only a path inside a folder can be erased")]
    ErasesWhole(String),
    #[error("{former} was moved to {current}, and its earlier versions are the history of that path")]
    ErasesMoved { former: String, current: String },
    #[error("no machine has asked to erase anything from {0}")]
    NothingToConfirm(String),
    #[error("{0} cannot be renamed while a file is being erased from its versions")]
    BeingErased(String),
    #[error("the folder {0} does not exist")]
    NoFolder(String),
    #[error("{0} is not a folder")]
    NotFolder(String),
    #[error("{0} already exists")]
    Exists(String),
    #[error("{0} already exists, and only a file can replace a file")]
    Irreplaceable(String),
    #[error("This login cannot change {0}: that would change a git repository, or which files are saved (.p2pignore)")]
    Protected(String),
    #[error("This login cannot change {0} as a whole: removing or renaming it would stop its sync on every machine")]
    TopFolder(String),
    #[error("Not enough space: {0}")]
    NoSpaceForLogin(String),
    #[error("An upload can be at most {} TiB", crate::names::file::patch::MAX_FILE_BYTES >> 40)]
    HugeUpload,
    #[error("{0} is not empty")]
    NotEmpty(String),
    #[error("only folders can be created or changed at the top level of the drive: put files in a folder")]
    AtTop,
    #[error("the store has its own trash, so a file manager cannot create one")]
    DesktopTrash,
    #[error("{0} is in an earlier version, which cannot be changed")]
    InVersion(String),
    #[error("cannot read {0}: the other machines are not responding")]
    Unanswered(String),
    #[error("{0} cannot be moved into itself")]
    IntoItself(String),
    #[error("cannot create {path}: {why}")]
    BadPath { path: String, why: String },
    #[error("{0} was changed or removed in the meantime")]
    Changed(String),
    #[error("cannot change {0}: some of the new content is not on any reachable machine")]
    Unavailable(String),
    #[error("cannot change {0}: too many folders and files are involved")]
    TooLarge(String),
    #[error("this machine has joined the network, but has not received its list of folders yet")]
    Joining,
    #[error("too many changes are waiting")]
    Busy,
    #[error(transparent)]
    Add(#[from] AddError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Blocking(#[from] BlockingError),
}

impl FsError {
    /// Returns whether a lookup failed because nothing has that name.
    pub fn is_unused_name(&self) -> bool {
        matches!(self, Self::Read(ReadError::UnknownName(_) | ReadError::InTrash(_) | ReadError::NotCidOrName(_)))
    }

    /// Returns whether the cause lies in the machines, so that the same operation may succeed later.
    /// That includes a task that has panicked, which cannot be told from one that a shutdown has cancelled.
    pub(crate) fn is_temporary(&self) -> bool {
        use ReadError::{Missing, NoSpace, Stopped, Store, Unfinished};
        matches!(
            self,
            Self::Read(Missing { .. } | Store { .. } | NoSpace { .. } | Stopped(_) | Unfinished(_))
                | Self::Unanswered(_)
                | Self::Store(_)
                | Self::Blocking(_)
        )
    }

    /// Returns whether a write failed for lack of space, here or on the other machines.
    pub fn is_out_of_space(&self) -> bool {
        matches!(
            self,
            Self::Add(AddError::Full { .. })
                | Self::Read(ReadError::NoSpace { .. })
                | Self::Store(StoreError::NoSpace { .. } | StoreError::ReadOnly)
                | Self::Publish(PublishError::Store(StoreError::NoSpace { .. }) | PublishError::QuotaExceeded(_))
                | Self::NoSpaceForLogin(_)
                | Self::HugeUpload
                | Self::NoSecondCopy { are_full: true, .. }
        )
    }
}

fn role(kind: WriterKind) -> &'static str {
    match kind {
        WriterKind::Sync => "a backup of a folder",
        WriterKind::Restic => "written by restic",
        WriterKind::Drive => "written as a drive",
    }
}
