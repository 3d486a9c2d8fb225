//! Describes the result of a commit.

use p2p_node_cluster::{copies::replicate::ReplicationReport, names::catalogue_sync::Confirmation};
use p2p_protocol::catalogue::Publication;

use super::save_state::SaveState;
use crate::{Result, trees::Placed};

/// The result of a commit.
#[derive(Clone, Debug)]
pub struct Receipt {
    /// The version that was changed, if there was one.
    pub before: Option<Publication>,
    /// The new version, trash marker or removal. It is the old version if nothing changed, or if the write is still in
    /// the journal.
    pub publication: Publication,
    /// The replication report for the new chunks, if there are any.
    pub report: Option<ReplicationReport>,
    /// The machines that have the publication on disk, and the expected number. `None` if no machine was asked.
    pub confirmation: Option<(Confirmation, u8)>,
    /// Whether another machine has the changes of this commit. `None` if this machine did not publish any changes.
    pub saved: Option<SaveState>,
    /// The outcome of each group of edits.
    pub placed: Vec<Result<Placed>>,
    /// Notices for the user about how the version relates to other versions.
    pub remarks: Vec<VersionRemark>,
}

impl Receipt {
    pub(crate) fn of(publication: Publication) -> Self {
        Self {
            before: None,
            publication,
            report: None,
            confirmation: None,
            saved: None,
            placed: Vec::new(),
            remarks: Vec::new(),
        }
    }
}

/// A fact about a new version that its author may not expect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VersionRemark {
    /// The new tree was based on an outdated version, so the given version remains current.
    Yields(Box<Publication>),
    /// The name is in conflict: this head has changes that the version lacks.
    Conflict(Box<Publication>),
    /// The given version has the same name but unrelated content.
    Namesake(Box<Publication>),
    /// The name now refers to several folders. The string is the explanation for the user.
    Ambiguous(String),
    /// The new tree replaces the given version from the same machine, although the source folder was not based on it.
    Replaces(Box<Publication>),
    /// The new tree was not based on the given version of a two-way name, so its files were added to that version's.
    MixedIn(Box<Publication>),
    /// Some of the unchanged content is not on any reachable machine. The string is the cause.
    Incomplete(String),
    /// The version is from before the name was encrypted.
    Unsealed,
    /// The name is a backup of a folder, and the folder itself was not changed. Holds its path if it is on this
    /// machine.
    FolderStays(Option<std::path::PathBuf>),
    /// The earlier versions went to the trash together with the given name.
    HistoryStays(String),
    /// Versions of the removed folder stay in the trash under this former name.
    FormerNameStays(String),
}
