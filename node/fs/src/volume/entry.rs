//! Describes, reads and stores the files of a volume.

use std::sync::Arc;

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use p2p_node_cluster::copies::{
    fetch::{ChunkSource, FetchJob},
    replicate::{ReplicationOptions, ReplicationReport},
};
use p2p_node_content::{
    export::ExportError,
    ingest::{AnnotationMaker, ReadOptions},
    inspect::{ResolvedNode, dag_error, fetch_error},
};
use p2p_protocol::{
    Codec,
    catalogue::{ContentKind, WriterKind},
    dag::{ChildLink, DagLink, DagNode, DagProfile, FileAnnotation, decode},
    seal::ContentKey,
};
use tokio::io::AsyncRead;

use super::{Result, Volume, VolumeGuard, lock};
use crate::tree::{EditableTree, TreeEdit, TreeError, TreePath, WhenTaken, join_path};

/// Roots that a listing reads at once.
const CONCURRENT_READS: usize = 64;
/// Size hint for the root of a file.
const ROOT_BYTES: u64 = 1024;

/// A file, directory or symbolic link in a volume.
#[derive(Clone, Debug)]
pub struct VolumeEntry {
    /// The last component of its path.
    pub name: String,
    /// What it is.
    pub kind: ContentKind,
    /// Its root. That of a directory may lack unpublished writes.
    pub link: ChildLink,
    /// A file's bytes without the annotation. A new annotation leaves this link as it is.
    pub content: DagLink,
    /// Its mode, time and attributes.
    pub annotation: FileAnnotation,
    /// Its time in Unix seconds, or that of the version if it has none.
    pub modified: i64,
    source: FetchJob,
}

/// A file that is stored, and in no directory yet.
#[derive(Debug)]
pub struct StagedFile {
    /// Its root.
    pub link: DagLink,
    /// Its copies.
    pub report: ReplicationReport,
    key: Option<ContentKey>,
    /// Lasts until the file is put, so that its placeholder is not published just before.
    _upload: Option<UploadNote>,
}

/// Lists a path among the uploads until it is dropped.
#[derive(Debug)]
struct UploadNote(Arc<Volume>, TreePath);

impl Drop for UploadNote {
    fn drop(&mut self) {
        let mut uploads = lock(&self.0.uploads);
        uploads.iter().position(|path| *path == self.1).map(|at| uploads.swap_remove(at));
    }
}

/// Describes the entries of one version.
struct EntryReader {
    source: FetchJob,
    modified: i64,
}

impl EntryReader {
    fn new(guard: &VolumeGuard) -> Self {
        let modified = (guard.tree.head.time_milliseconds / 1000).cast_signed();
        Self { source: guard.volume.deps.tree.source(&guard.tree), modified }
    }

    async fn describe(&self, (name, link, is_unstored): (String, ChildLink, bool)) -> Result<VolumeEntry> {
        let mut content = DagLink { cid: link.cid, size: link.tsize, tsize: link.tsize };
        let (mut kind, mut annotation) = (ContentKind::File, FileAnnotation::default());
        if is_unstored {
            kind = ContentKind::Directory;
        } else if link.cid.codec != Codec::Raw {
            let read = ChunkSource::chunk(&self.source, link.cid, ROOT_BYTES).await;
            let (root, _) = read.map_err(|why| fetch_error(&name, &why))?;
            let node = decode(&root).map_err(|why| dag_error(&name, why))?;
            annotation = FileAnnotation::of(&root).map_err(|why| dag_error(&name, why))?;
            content.size = node.file_size().unwrap_or(0);
            match node {
                DagNode::File { parts, inline, .. } if parts.len() == 1 && inline.is_empty() => {
                    (content.cid, content.tsize) = (parts[0].cid, parts[0].tsize);
                }
                DagNode::File { .. } | DagNode::Leaf(_) => {}
                DagNode::Directory { .. } | DagNode::Shard { .. } => kind = ContentKind::Directory,
                DagNode::Symlink { .. } => kind = ContentKind::Symlink,
            }
        }
        let modified = annotation.metadata.mtime.map_or(self.modified, |(seconds, _)| seconds);
        Ok(VolumeEntry { name, kind, link, content, annotation, modified, source: self.source.clone() })
    }
}

impl VolumeGuard {
    /// Returns what is at `path`. Cancel-safe.
    ///
    /// # Errors
    /// Fails if it, or a directory above it, cannot be read.
    pub async fn entry(&mut self, path: &[String]) -> Result<Option<VolumeEntry>> {
        let Some(found) = self.locate(path).await? else { return Ok(None) };
        EntryReader::new(self).describe(found).await.map(Some)
    }

    /// Returns whether `path` is a directory. It stays open for the writes that follow. Cancel-safe.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    pub async fn is_directory(&mut self, path: &[String]) -> Result<bool> {
        self.view().await?.is_directory(path).await
    }

    /// Returns whether a write at or below `path` waits for its version.
    pub fn has_unpublished(&self, path: &[String]) -> bool {
        self.state.journal.iter().flat_map(|entry| entry.paths()).any(|changed| changed.starts_with(path))
    }

    async fn locate(&mut self, path: &[String]) -> Result<Option<(String, ChildLink, bool)>> {
        let (name, view) = (path.last().unwrap_or(&self.tree.name).clone(), self.view().await?);
        Ok(view.link(path).await?.map(|link| (name, link, view.is_unstored(&link))))
    }

    /// Returns the edit that puts a staged file at `path`, in place of any file there.
    ///
    /// # Errors
    /// Fails if the name has got another key since the file was staged.
    pub fn put(&self, path: &[String], file: &StagedFile) -> Result<TreeEdit> {
        if file.key != self.tree.content_key() {
            return Err(TreeError::Changed(self.tree.name.clone()));
        }
        let link = ChildLink { cid: file.link.cid, tsize: file.link.tsize };
        Ok(TreeEdit::Put { path: path.to_vec(), link, taken: WhenTaken::Replace })
    }

    /// Stores a new root that gives a file another annotation.
    ///
    /// # Errors
    /// Fails if the attributes are too long, or if the store does.
    pub async fn annotate(&self, file: &VolumeEntry, annotation: &FileAnnotation) -> Result<StagedFile> {
        let key = self.tree.content_key();
        let profile = key.iter().cloned().fold(DagProfile::STANDARD, DagProfile::with_key);
        let (root, link) =
            annotation.wrap(file.content, &profile).ok_or_else(|| TreeError::TooLarge(file.name.clone()))?;
        let job = self
            .volume
            .services()
            .replicate
            .begin_staging(self.volume.replication(&self.tree, WriterKind::Drive))
            .await;
        job.submit(root).await?;
        Ok(StagedFile { link, report: job.finish().await?, key, _upload: None })
    }
}

impl Volume {
    /// As [`VolumeGuard::entry`], but other requests need not wait while its root is read.
    ///
    /// # Errors
    /// Also fails as [`lock`](Self::lock) does.
    pub async fn entry(self: &Arc<Self>, path: &[String]) -> Result<Option<VolumeEntry>> {
        let mut guard = self.lock().await?;
        let (reader, Some(found)) = (EntryReader::new(&guard), guard.locate(path).await?) else { return Ok(None) };
        drop(guard);
        reader.describe(found).await.map(Some)
    }

    /// Returns all entries of a directory, sorted by name. Cancel-safe.
    ///
    /// # Errors
    /// Fails if any of them cannot be read, because clients take a missing entry for a deleted one.
    pub async fn list(self: &Arc<Self>, path: &[String]) -> Result<Vec<VolumeEntry>> {
        let mut guard = self.lock().await?;
        let (reader, view) = (EntryReader::new(&guard), guard.view().await?);
        let links = view.list(path).await?.into_iter();
        let found: Vec<_> = links.map(|(name, link)| (name, link, view.is_unstored(&link))).collect();
        drop(guard);
        stream::iter(found).map(|found| reader.describe(found)).buffered(CONCURRENT_READS).try_collect().await
    }

    /// Streams `length` bytes of a file from `offset`.
    ///
    /// # Errors
    /// Fails if its root cannot be read.
    pub async fn read(
        &self,
        file: &VolumeEntry,
        offset: u64,
        length: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ExportError>>, ExportError> {
        let root = ChunkSource::chunk(&file.source, file.content.cid, ROOT_BYTES).await;
        let (root, from) = root.map_err(|why| fetch_error(&file.name, &why))?;
        let resolved = ResolvedNode::new(root, from, file.name.clone(), None, file.source.clone());
        self.deps.export.read(resolved.map_err(|why| dag_error(&file.name, why))?, &file.name, offset, Some(length))
    }

    /// Stores the bytes of `reader` for `path` in `tree`.
    ///
    /// # Errors
    /// Fails if the reader does, or the store.
    pub async fn stage(
        self: &Arc<Self>,
        (tree, kind): (&EditableTree, WriterKind),
        path: &[String],
        reader: Box<dyn AsyncRead + Send + Unpin>,
        annotation: Option<AnnotationMaker>,
    ) -> Result<StagedFile> {
        lock(&self.uploads).push(path.to_vec());
        let (upload, key) = (UploadNote(self.clone(), path.to_vec()), tree.content_key());
        let options = (ReadOptions { key: key.clone(), ..ReadOptions::default() }, self.replication(tree, kind));
        let (link, report) =
            self.deps.ingest.stage_stream(reader, &join_path(&tree.name, path), options, annotation).await?;
        Ok(StagedFile { link, report, key, _upload: Some(upload) })
    }

    /// A drive answers as fast as a local disk, and its copies are made with the version.
    fn replication(&self, tree: &EditableTree, kind: WriterKind) -> ReplicationOptions {
        ReplicationOptions { wanted: tree.head.replicas, wait: None, local: kind == WriterKind::Drive }
    }
}
