//! Law 2: reads by reference.
//!
//! A reference resolves to a CID, which only a published version has. So these reads first publish what this machine has
//! acknowledged. If that fails they get the last published version, and [`Fs::unpublished`] has the cause.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    future::{join, join_all},
    stream::BoxStream,
};
use p2p_node_content::{
    export::{CarOptions, ExportError, ExportOutcome, GetOptions, ReadAheadWindow},
    inspect::{ContentPathForm, DagCheck, DagStat, DirectoryItem, NameFilter, ReadError, ResolvedNode},
    pin::{CompletedPin, PinError, ResolvedPin},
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
    Fs, FsError, View,
    folder_base::{self, FolderId},
    search::TreeMatches,
    volume::Volume,
};

/// How long a reader waits for a publication, which then goes on without it.
pub(crate) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// Least time between two versions of a journal that listings of all names ask for. A dashboard lists them again after
/// each version.
const LISTING_INTERVAL: Duration = Duration::from_secs(2);

type Result<T, E = ReadError> = std::result::Result<T, E>;
type ByteStream = BoxStream<'static, Result<Bytes, ExportError>>;

impl Fs {
    /// Returns whether a reference is a path inside a name, and not a whole name or a machine's.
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

    /// Makes the catalogue's version of the name in `reference` contain this machine's writes. With `fresh` it also
    /// contains every version that was committed anywhere.
    pub(crate) async fn prepare_read(&self, reference: &str, fresh: bool) -> Result<()> {
        self.await_first_names().await;
        if fresh {
            self.deps.inspect.fresh_read(reference).await?;
        }
        if !self.pending_volumes().is_empty()
            && let Ok((Publication { name: Some(name), .. }, _)) = self.find_version(reference)
        {
            self.publish_for_reader(&self.volume(&name)).await;
        }
        Ok(())
    }

    /// Makes the catalogue contain this machine's writes, but for empty files whose content is about to follow.
    pub(crate) async fn prepare_listing(&self) {
        let publish = |volume: Volume| async move {
            let last = volume.publisher.try_lock().ok().and_then(|publisher| Some(publisher.last.as_ref()?.1));
            if volume.state.lock().await.journal.is_empty() {
                return self.publish_for_reader(&volume).await;
            }
            if let Some(last) = last {
                sleep_until(last + LISTING_INTERVAL).await;
            }
            // The journal's own task reports a failure.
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

    /// Publishes what the drives have written to a name, unless that takes long.
    #[boxed]
    pub async fn publish_writes(&self, name: &str) {
        self.publish_for_reader(&self.volume(name)).await;
    }

    pub(crate) async fn publish_for_reader(&self, volume: &Volume) {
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

    /// Checks that content is complete. Fails as [`resolve`](Self::resolve) does.
    #[boxed]
    pub async fn check(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<DagCheck> {
        self.prepare_read(reference, false).await?;
        self.deps.inspect.check(reference, progress).await
    }

    /// Writes content to this machine's disk, and a database with its logs. The next add of a whole name from there
    /// continues its version.
    ///
    /// # Errors
    /// Fails if the content cannot be read, or the destination written.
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
        // Both look the name up at once, so that they find the same version.
        let (logs, written) =
            join(self.database_logs(&options.reference), self.deps.export.get(options.clone(), progress)).await;
        let mut written = written?;
        for log in logs?.map(|logs| logs.plan(&mut written, &options)).unwrap_or_default() {
            self.deps.export.get(log, progress).await?;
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

    /// Returns the directory of the records by which a `get` finds what an earlier one wrote.
    pub fn get_records(&self) -> Option<PathBuf> {
        self.deps.export.records()
    }

    /// Returns the bound on the bytes that all readers fetch ahead.
    pub fn read_ahead(&self) -> Arc<ReadAheadWindow> {
        self.deps.export.window()
    }

    /// Streams `length` bytes of a resolved file, or the rest, from `offset`. Fails if it is no file.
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

    /// Resolves one entry of a resolved directory. Fails if its root is unavailable.
    #[boxed]
    pub async fn child(
        &self,
        directory: &ResolvedNode,
        entry: DirectoryEntry,
        reference: &str,
    ) -> Result<ResolvedNode> {
        self.deps.inspect.resolve_child(directory, entry, reference).await
    }

    /// Returns whether this machine has a chunk. Fails if the store does.
    pub fn has_chunk(&self, cid: &Cid) -> Result<bool, StoreError> {
        Ok(self.deps.store.lookup(&cid.hash)?.is_some())
    }

    /// Finds up to `limit` entries by the words of `text` in a resolved directory, which is at the path `top`.
    #[boxed]
    pub async fn find_in(&self, directory: &ResolvedNode, top: &str, text: &str, limit: usize) -> TreeMatches {
        self.shared.search.find_in(directory, top, text, limit).await
    }

    /// Finds up to `limit` entries by the words of `text` in the current versions of all names, or `only` of some.
    /// Fails if the store does, or [`check_first_names`](Self::check_first_names).
    #[boxed]
    pub async fn find(
        &self,
        text: &str,
        limit: usize,
        only: Option<&dyn NameFilter>,
    ) -> Result<Vec<(Publication, TreeMatches)>, FsError> {
        self.check_first_names().await?;
        self.deps.catalogue.wait_for_first_catalogue_sync().await;
        self.prepare_listing().await;
        Ok(self.shared.search.find(text, limit, only).await?)
    }

    /// Keeps a whole copy of content on this machine. Fails if it cannot be read or has no room.
    #[boxed]
    pub async fn pin(&self, reference: &str, progress: &Sender<JobProgress>) -> Result<CompletedPin, PinError> {
        self.prepare_read(reference, false).await?;
        self.deps.pin.pin(reference, progress).await
    }

    /// Ends a pin, and returns its root and name. Fails if there is none.
    #[boxed]
    pub async fn unpin(&self, reference: &str) -> Result<(Cid, Option<String>), PinError> {
        self.deps.pin.unpin(reference).await
    }

    /// Returns all pins. Fails if the store does.
    pub fn pins(&self) -> Result<Vec<ResolvedPin>, StoreError> {
        self.deps.pin.list_all()
    }
}
