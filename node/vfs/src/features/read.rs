//! Reads content by reference, including this machine's acknowledged writes.
//!
//! A reference resolves to a CID, which only a published version has. These reads therefore first publish the writes
//! that this machine has acknowledged. If that fails, they read the last published version, and [`Fs::unpublished`]
//! reports the cause.

pub(crate) mod database_logs;
pub(crate) mod whole_file;

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{future::join_all, stream::BoxStream};
use p2p_node_content::{
    export::{CarOptions, ExportError, ExportOutcome, GetOptions},
    inspect::{ContentPathForm, DagCheck, DagStat, DirectoryItem, ReadError, ResolvedNode},
    pin::{CompletedPin, PinError, ResolvedPin},
    read_ahead::ReadAheadWindow,
    walk::TreeWalker,
};
use p2p_node_store::StoreError;
use p2p_node_util::{boxed, lock, progress::JobProgress};
use p2p_protocol::{
    Cid,
    catalogue::{BaseVersion, Publication},
    dag::{ChildLink, DirectoryEntry},
};
use tokio::{
    sync::watch::Sender,
    time::{sleep_until, timeout},
};

use crate::{
    Fs,
    error::FsError,
    names::{
        folder_base::{self, FolderId},
        view::View,
    },
    writer::volume::Volume,
};

/// How long a reader waits for pending writes to be published. Publishing continues in the background afterwards.
pub(crate) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum interval between the versions that listing all names forces from a journal. It is needed because the
/// dashboard lists the names again after each version.
const LISTING_INTERVAL: Duration = Duration::from_secs(2);

type Result<T, E = ReadError> = std::result::Result<T, E>;
type ByteStream = BoxStream<'static, Result<Bytes, ExportError>>;

impl Fs {
    /// Returns whether a reference is a path inside a name, rather than `NAME` or `MACHINE/NAME`.
    pub fn is_path(&self, reference: &str) -> bool {
        let inspect = &self.deps.inspect;
        matches!(inspect.reference_form(reference), Ok(ContentPathForm::Inside))
            && inspect.machine_reading(reference).is_none()
            && !matches!(self.find_version(reference), Err(ReadError::FreshRoot(_)))
    }

    pub(crate) async fn link_in(&self, version: &Publication, path: &[String]) -> Result<Option<ChildLink>, FsError> {
        self.view_of(version)?.link(path).await
    }

    pub(crate) fn view_of(&self, version: &Publication) -> Result<View, FsError> {
        Ok(View::of(self, self.open_version(version.clone())?))
    }

    /// Publishes this machine's pending writes to the name in `reference`. With `fresh`, also asks a quorum, so that
    /// the catalogue has every version of the name that was committed anywhere.
    pub(crate) async fn prepare_read(&self, reference: &str, fresh: bool) -> Result<()> {
        self.await_first_names().await;
        if fresh {
            self.deps.inspect.fresh_read(reference).await?;
        }
        if !self.pending_volumes().is_empty()
            && let Ok((Publication { name: Some(name), .. }, _)) = self.find_version(reference)
        {
            self.publish_writes(&name).await;
        }
        Ok(())
    }

    /// Publishes this machine's pending writes to all names, except empty placeholders whose content is about to
    /// follow.
    pub(crate) async fn prepare_listing(&self) {
        let publish = |volume: Volume| async move {
            let last = volume.publisher.try_lock().ok().and_then(|publisher| Some(publisher.last.as_ref()?.1));
            if volume.state.lock().await.journal.is_empty() {
                return self.publish_writes(&volume.name).await;
            }
            if let Some(last) = last {
                sleep_until(last + LISTING_INTERVAL).await;
            }
            // Errors are ignored here, because the journal's publisher task reports them.
            let _late = timeout(PUBLISH_TIMEOUT, self.deps.tasks.task(volume.publish_due())).await;
        };
        join_all(self.pending_volumes().into_iter().map(publish)).await;
    }

    fn pending_volumes(&self) -> Vec<Volume> {
        let mut names: Vec<_> = lock(&self.shared.journals).keys().cloned().collect();
        let open = lock(&self.shared.volumes);
        names.extend(open.values().filter(|of| of.is_unsettled.load(Ordering::Relaxed)).map(|of| of.name.clone()));
        drop(open);
        names.sort_unstable();
        names.dedup();
        names.iter().map(|name| self.volume(name)).collect()
    }

    /// Publishes the journalled writes to `name`, and stops waiting after a timeout.
    #[boxed]
    pub async fn publish_writes(&self, name: &str) {
        let volume = self.volume(name);
        let has_journal = !volume.state.lock().await.journal.is_empty();
        let is_behind = || {
            let shared = self.deps.catalogue.writable(&volume.published_name());
            shared.active().any(|line| line.others().next().is_some())
        };
        if has_journal || volume.is_unsettled.load(Ordering::Relaxed) && is_behind() {
            let failure = match timeout(PUBLISH_TIMEOUT, volume.publish()).await {
                Ok(Ok(_)) => return,
                Ok(Err(why)) => why,
                Err(_) => FsError::Busy,
            };
            self.count_journal(&volume.name, &volume.state.lock().await.journal, Some(failure));
        }
    }

    /// Resolves a reference as [`Inspect::resolve`](p2p_node_content::inspect::Inspect::resolve) does. With `fresh`,
    /// a quorum is asked for the newest version of its name. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the reference is malformed, unknown or ambiguous, or a chunk along its path is unavailable.
    #[boxed]
    pub async fn resolve(&self, reference: &str, fresh: bool) -> Result<ResolvedNode> {
        self.prepare_read(reference, fresh).await?;
        self.deps.inspect.resolve(&self.past().readable_reference(reference).await).await
    }

    /// Lists a directory sorted by name, or a single file. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn list(&self, reference: &str, fresh: bool) -> Result<Vec<DirectoryItem>> {
        self.prepare_read(reference, fresh).await?;
        self.deps.inspect.list_path(&self.past().readable_reference(reference).await).await
    }

    /// Returns the size and the copies of content. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn stat(&self, reference: &str, fresh: bool, placement: bool) -> Result<DagStat> {
        self.prepare_read(reference, fresh).await?;
        self.deps.inspect.stat(&self.past().readable_reference(reference).await, placement).await
    }

    /// Returns the CID of the content's root chunk, which need not be available. Fails as [`resolve`](Self::resolve)
    /// does.
    #[boxed]
    pub async fn root_chunk(&self, reference: &str) -> Result<Cid> {
        self.prepare_read(reference, false).await?;
        self.deps.inspect.root_chunk(&self.past().readable_reference(reference).await).await
    }

    /// Checks that content is complete. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn check(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<DagCheck> {
        self.prepare_read(reference, false).await?;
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
        self.prepare_read(&options.reference, fresh).await?;
        options.reference = self.past().readable_reference(&options.reference).await;
        let synced = self.shared.synced.get().into_iter().flat_map(|folders| folders());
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

    /// Streams a resolved file from `offset`, for `length` bytes or to its end. Fails if it is not a file.
    pub fn read(
        &self,
        file: ResolvedNode,
        reference: &str,
        offset: u64,
        length: Option<u64>,
    ) -> Result<ByteStream, ExportError> {
        self.deps.export.read(file, reference, offset, length)
    }

    /// Streams resolved content as a CAR. Fails if it is encrypted.
    pub fn archive(
        &self,
        found: ResolvedNode,
        reference: &str,
        options: CarOptions,
    ) -> Result<ByteStream, ExportError> {
        self.deps.export.archive(found, reference, options)
    }

    /// Returns the entries of a resolved directory, sorted by name. Fails if a part of it is unavailable.
    #[boxed]
    pub async fn entries(&self, directory: &ResolvedNode, reference: &str) -> Result<Vec<DirectoryEntry>> {
        self.deps.inspect.entries(directory, reference).await
    }

    /// Returns the walker through which everything that reads a tree prefetches it.
    pub fn walker(&self) -> &TreeWalker {
        &self.deps.inspect.walker
    }

    /// Returns whether this machine has a chunk. Fails if the store fails.
    pub fn has_chunk(&self, cid: &Cid) -> Result<bool, StoreError> {
        Ok(self.deps.store.lookup(&cid.hash)?.is_some())
    }

    /// Keeps a complete copy of content on this machine. Fails if it cannot be read or there is not enough free space.
    #[boxed]
    pub async fn pin(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<CompletedPin, PinError> {
        self.prepare_read(reference, false).await?;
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
}
