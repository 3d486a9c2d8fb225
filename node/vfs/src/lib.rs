//! The versioned file system, through which all frontends create and read versions (`docs/dev/file-system.md`).
//!
//! It has five floors. Each is a type with its own dependencies and state, and calls only the floors below it:
//!
//! | floor | contents |
//! | --- | --- |
//! | [`Features`] | reading by reference, erasing, grants, the drive, uploads, search, what-if, the replica count |
//! | [`History`] | retention, the trash, restoring |
//! | [`Writer`] | transactions, the journal, commits, rebasing, two-way names |
//! | [`Names`] | catalogue queries, views, claims |
//! | [`Trees`] | edits, attributes, differences |
//!
//! [`Fs`] builds them.

mod error;
mod facade;
mod features;
mod history;
mod names;
mod records;
#[cfg(test)]
mod tests;
pub mod trees;
mod writer;

pub use self::{
    error::FsError,
    facade::{Fs, FsDeps},
    features::{
        Features,
        conflicts::{
            ConflictCopy, FileConflict,
            resolve::{CURRENT_SIDE, ConflictChoice, ResolvedConflict},
        },
        drive,
        erase::{BackupErasure, ContentSurvey, ErasePlan, EraseTarget, Erasing, LinkErasure, RequestedErasure},
        grants::review::{GrantState, ReviewedAnchor},
        keyless,
        read::whole_file::WholeFile,
        repair::{EntryGap, LostLeaf, VersionGaps},
        replica_count::{AilingName, NameHealth, ReplicaCount, ReplicaCountOutcome},
        repository::{BACKUP_MARK, MAX_LOCK_BYTES, REPOSITORY_CONFIG, REPOSITORY_FOLDERS, is_restic_id},
        search,
        sites::SiteShortfall,
        upload,
        what_if::LossForecast,
    },
    history::{
        ChangeCounts, DroppedVersion, FileChange, FileChangeKind, ForgetMode, Forgotten, History, NameUsage,
        PathVersion, RemovedEntry, RemovedPath, SharedDrop,
        erased_paths::{EntryMark, ErasedPaths, SaltedHash},
        erasure_requests::{ErasureWait, UnfinishedErasure},
        overwrite::OverwriteProgress,
        remove::RemovalTarget,
        rewrites::text::is_ordinary_text,
        rules::trash::is_scratch,
    },
    names::{
        Names,
        anchor::PathAnchor,
        claim::{Author, StandInNames, SyncedSource},
        conflicted_copy::original_name,
        database::DatabaseLogs,
        fate::{FolderFate, FolderTrace},
        folder_base,
        login::{LoginAccount, LoginMark, SpaceClaim},
        notices::{FsNotice, RewriteUndo, VersionMark},
        opening::EditableTree,
        reference::TypedReference,
        view::{FsEntry, OmittedEntries, StoredLeaves, StoredNode, View, ViewedEntry, WalkedEntry},
    },
    trees::{CopyWait, Trees, paths::database_of},
    writer::{
        Writer,
        copy_count::CopyCount,
        journal::{UnpublishedWrites, protect_unpublished},
        receipt::{Receipt, VersionRemark},
        save_state::{GapKind, Proof, SaveCheck, SaveGap, SaveState},
        side_effects::is_side_effect,
        transaction::{AddSource, ChunkStaging, Durability, If, StagedFile, Transaction},
        tree_request::{KeyChoice, TreeParent, TreeRequest},
        two_way,
    },
};
pub use p2p_node_cluster::{
    copies::{
        fetch::{ChunkSource, FetchError, FetchJob},
        replicate::ReplicationReport,
    },
    names::{
        catalogue::{CatalogueChange, ChangeKind, PublishError},
        catalogue_sync::Confirmation,
    },
};
pub use p2p_node_content::scanner::is_log_header;

type Result<T, E = FsError> = std::result::Result<T, E>;

/// Returns the tables and state files of this crate.
pub fn stored_formats() -> Vec<&'static dyn p2p_node_store::StoredFormat> {
    [
        names::folder_base::FORMATS,
        writer::journal::devices::FORMATS,
        writer::journal::record::FORMATS,
        names::notices::FORMATS,
        names::policy::FORMATS,
        history::dropped::FORMATS,
        history::overwrite::FORMATS,
        history::retention::FORMATS,
        history::trash::FORMATS,
        writer::unsettled::FORMATS,
        features::repository::FORMATS,
        history::rewrites::FORMATS,
        writer::save_state::acknowledgements::FORMATS,
        writer::two_way::added::FORMATS,
        names::view::dates::FORMATS,
    ]
    .concat()
}
