//! Reads content by reference, including this machine's acknowledged writes.

pub(crate) mod database_logs;
pub(crate) mod whole_file;

use std::{path::PathBuf, sync::Arc};

use p2p_node_content::{
    export::{CarOptions, ExportError, ExportOutcome, GetOptions},
    inspect::{DagCheck, DagStat, DirectoryItem, ReadError, ResolvedNode},
    pin::{CompletedPin, PinError, ResolvedPin},
    read_ahead::ReadAheadWindow,
};
use p2p_node_store::StoreError;
use p2p_node_util::{boxed, progress::JobProgress};
use p2p_protocol::{
    Cid,
    catalogue::BaseVersion,
    dag::{ChildLink, DirectoryEntry},
};
use tokio::sync::watch::Sender;

use super::Features;
use crate::{
    error::FsError,
    names::{
        folder_base::{self, FolderId},
        view::{FsEntry, ViewedEntry, entry::ByteStream},
    },
};

type Result<T, E = ReadError> = std::result::Result<T, E>;

impl Features {
    /// Resolves a reference as [`Inspect::resolve`](p2p_node_content::inspect::Inspect::resolve) does. With `fresh`,
    /// a quorum is asked for the newest version of its name. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the reference is malformed, unknown or ambiguous, or a chunk along its path is unavailable.
    #[boxed]
    pub async fn resolve(&self, reference: &str, fresh: bool) -> Result<ResolvedNode> {
        self.deps.inspect.resolve(&self.history().prepare_reference(reference, fresh).await?).await
    }

    /// Lists a directory sorted by name, or a single file. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn list(&self, reference: &str, fresh: bool) -> Result<Vec<DirectoryItem>> {
        self.deps.inspect.list_path(&self.history().prepare_reference(reference, fresh).await?).await
    }

    /// Returns the size and the copies of content. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn stat(&self, reference: &str, fresh: bool, placement: bool) -> Result<DagStat> {
        self.deps.inspect.stat(&self.history().prepare_reference(reference, fresh).await?, placement).await
    }

    /// Returns the CID of the content's root chunk, which need not be available. Fails as [`resolve`](Self::resolve)
    /// does.
    #[boxed]
    pub async fn root_chunk(&self, reference: &str) -> Result<Cid> {
        self.deps.inspect.root_chunk(&self.history().prepare_reference(reference, false).await?).await
    }

    /// Checks that content is complete. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn check(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<DagCheck> {
        self.writer().prepare_read(reference, false).await?;
        self.deps.inspect.check(reference, progress).await
    }

    /// Writes content to this machine's disk. An SQLite database is written with its logs. If a whole name is written,
    /// the next add from that location continues its version.
    ///
    /// # Errors
    /// Fails if the content cannot be read, or the destination cannot be written.
    #[boxed]
    pub async fn get(
        &self,
        mut options: GetOptions,
        fresh: bool,
        progress: &Sender<JobProgress>,
    ) -> Result<ExportOutcome, ExportError> {
        self.writer().prepare_read(&options.reference, fresh).await?;
        options.reference = self.history().readable_reference(&options.reference).await;
        let synced = self.names().synced_sources().into_iter();
        options.synced = synced.map(|folder| (folder.path, folder.exclude)).collect();
        let export = &self.deps.export;
        let found = export.resolve(&options).await?;
        // A database is written even if its log is unavailable, which is reported afterwards.
        let logs = self.logs_beside(&found, &options.reference).await;
        let mut written = export.write(found, options.clone(), progress).await?;
        for (kind, log) in logs? {
            export.write(log, written.plan_log(kind.ending(), &options), progress).await?;
        }
        if let Some((name, base)) = &written.base
            && let Some(folder) = folder_base::identify_async(&written.path).await
        {
            self.remember_base(name, &folder, base).await;
        }
        Ok(written)
    }

    /// Records that a local folder has the content of a version of `name`.
    #[boxed]
    pub async fn remember_base(&self, name: &str, folder: &FolderId, base: &BaseVersion) {
        folder_base::remember(&self.deps.catalogue, name, folder, base).await;
    }

    /// Returns the directory of the footprints that let a `get` find what an earlier `get` wrote.
    pub fn get_footprints(&self) -> Option<PathBuf> {
        self.deps.export.footprints()
    }

    /// Returns the shared limit on the bytes that all readers prefetch.
    pub fn read_ahead(&self) -> Arc<ReadAheadWindow> {
        self.deps.export.window()
    }

    /// Streams resolved content as a CAR. Fails if it is encrypted.
    pub fn export_car(
        &self,
        found: ResolvedNode,
        reference: &str,
        options: CarOptions,
    ) -> Result<ByteStream, ExportError> {
        self.deps.export.car(found, reference, options)
    }

    /// Returns the entries of a resolved directory, sorted by name. Fails if a part of it is unavailable.
    #[boxed]
    pub async fn entries(&self, directory: &ResolvedNode, reference: &str) -> Result<Vec<DirectoryEntry>> {
        self.deps.inspect.entries(directory, reference).await
    }

    /// Returns whether this machine has a chunk. Fails if the store fails.
    pub fn has_chunk(&self, cid: &Cid) -> Result<bool, StoreError> {
        Ok(self.deps.store.lookup(&cid.hash)?.is_some())
    }

    /// Keeps a complete copy of content on this machine. Fails if it cannot be read or there is not enough free space.
    #[boxed]
    pub async fn pin(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<CompletedPin, PinError> {
        self.writer().prepare_read(reference, false).await?;
        self.deps.pin.pin(reference, progress).await
    }

    /// Removes a pin, and returns its root and name. Fails if there is no such pin.
    #[boxed]
    pub async fn unpin(&self, reference: &str) -> Result<(Cid, Option<String>), PinError> {
        self.deps.pin.unpin(reference).await
    }

    /// Returns all pins. Fails if the store fails.
    pub fn pins(&self) -> Result<Vec<ResolvedPin>, StoreError> {
        self.deps.pin.list_all()
    }

    /// Returns what a reference denotes in a name or in unnamed content. Cancel-safe.
    ///
    /// # Errors
    /// Fails if it is unknown, ambiguous or unavailable, or if its key is missing.
    #[boxed]
    pub async fn view_entry(&self, reference: &str) -> Result<ViewedEntry, FsError> {
        let reference =
            &self.deps.inspect.disambiguate(&self.history().prepare_reference(reference, false).await?).await?;
        let (version, path) =
            match self.names().find_after_catalogue_sync(reference, || self.names().find_version(reference)).await {
                Err(ReadError::FreshRoot(_) | ReadError::OnlyLabel { .. }) => {
                    let found = self.deps.inspect.resolve(reference).await?;
                    let root = found.roots[0];
                    (self.names().version_with_root(&root).ok_or(ReadError::UnknownRoot(root))?, found.path)
                }
                found => found?,
            };
        self.names().view_in(version, path).await
    }

    /// Describes unencrypted content given only its CID. Fails if it cannot be read.
    #[boxed]
    pub async fn entry_of(&self, cid: Cid) -> Result<FsEntry, FsError> {
        let found = self.resolve(&cid.to_string(), false).await?;
        FsEntry::read(found.source, found.label, ChildLink { cid, tsize: found.chunk.len() as u64 }, false, 0).await
    }
}
