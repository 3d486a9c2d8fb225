//! Describes what a restore has done.

use p2p_protocol::{Cid, catalogue::Publication};

use crate::error::Result;

/// The result of restoring one name, or one item of unnamed content.
#[derive(Clone, Debug)]
pub struct RestoredName {
    /// The name, or the label of unnamed content.
    pub name: String,
    /// The time of the chosen snapshot, in Unix seconds.
    pub time: i64,
    /// The times of the last snapshots of other folders that have had this name.
    pub namesakes: Vec<i64>,
    /// The result for this name. An error here does not affect the other names.
    pub outcome: Result<NameRestoral>,
}

/// Describes a name that exists in the network after a restore.
#[derive(Clone, Debug)]
pub struct NameRestoral {
    /// The current name, which differs from the snapshot's if the folder was renamed.
    pub name: Option<String>,
    /// The root CID of the version.
    pub root: Cid,
    /// The size of the content, in bytes.
    pub size: u64,
    /// What the restore did for this name.
    pub kind: RestoralKind,
    /// Whether the result contains everything that the original version had.
    pub is_complete: bool,
    /// The paths that are missing or were taken from an earlier snapshot. The list may be truncated.
    pub lacking: Vec<String>,
}

/// What a restore has done for a name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoralKind {
    /// The snapshot was published as a new version.
    Published,
    /// Nothing had to be done, because the network still has every chunk.
    Found,
    /// The chunks that the name's versions had lost were stored again.
    Repaired,
    /// The snapshot was published under this alternative name, because a synced folder occupies the original name.
    Beside(String),
    /// The snapshot was published under this alternative name, because its version never reached the network.
    Ahead(String),
    /// All files are present, and may be newer than the snapshot, but their attributes or two-way sync state could not
    /// be recovered.
    LacksRecords,
    /// Some files could not be recovered.
    StillLost {
        /// The alternative name under which the backup's copies of the lost paths were published, if the backup has
        /// any.
        aside: Option<String>,
        /// The paths that are also missing under `aside`, or were taken from an earlier snapshot. The list may be
        /// truncated.
        unread: Vec<String>,
    },
}

impl NameRestoral {
    pub(super) fn of(Publication { name, root, size, .. }: &Publication) -> Self {
        let kind = RestoralKind::Published;
        Self { name: name.clone(), root: *root, size: *size, kind, is_complete: true, lacking: Vec::new() }
    }

    /// Describes a `version` that still lacks something after the restore.
    pub(super) fn incomplete(version: &Publication, kind: RestoralKind) -> Self {
        Self { kind, is_complete: false, ..Self::of(version) }
    }
}
