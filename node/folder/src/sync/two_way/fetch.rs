//! Writes an entry of the state into a slot of the private directory.

use std::{fs::File, io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::{export::ContentWriter, scanner::is_two_way_directory};
use p2p_node_fs::{
    tree::TreePath,
    two_way::{EntryReader, RepositoryMember, StoredMember},
};
use p2p_node_platform::{self as platform, Dir, FileHandle as _, FileKind};
use p2p_node_util::progress::JobProgress;
use p2p_protocol::{
    dag::{ChildLink, FileMetadata},
    two_way::{EntryContent, StateKind, group_id},
};
use tokio::sync::watch;

use super::{
    FolderDisk,
    disk::RESERVED,
    entry::{DiskEntry, EntryDigest, MemberDirectory, locate_member},
    repository::{StoredObjects, stored_objects},
    unblock,
};

/// Bytes per visit of a blocking thread.
const WRITE_BYTES: usize = 1 << 20;
/// Files of one repository that are fetched at once.
const CONCURRENT_MEMBERS: usize = 8;

/// An entry on this disk from which bytes can be taken.
#[derive(Clone, Debug)]
pub(super) struct LocalSource {
    /// The path of its directory, or `None` for the private one.
    pub(super) directory: Option<TreePath>,
    pub(super) name: String,
    pub(super) digest: Option<EntryDigest>,
}

/// One entry on its way to the disk. Cheap to clone.
#[derive(Clone)]
pub(super) struct SlotWriter {
    pub(super) disk: Arc<FolderDisk>,
    pub(super) reader: EntryReader,
    pub(super) progress: watch::Sender<JobProgress>,
    pub(super) slot: u64,
    pub(super) kind: StateKind,
    /// An equal file, or the repository that is replaced.
    pub(super) source: Option<Arc<LocalSource>>,
    /// Whether each file is synced, or else the caller syncs the disk.
    pub(super) syncs: bool,
}

impl SlotWriter {
    /// Writes all files of `content`, and returns its digest.
    pub(super) async fn write(&self, content: &EntryContent) -> io::Result<EntryDigest> {
        if content.kind != StateKind::Repository {
            let digests = self.write_members(content.links("").collect(), content.mode).await?;
            if !content.logs.is_empty() {
                let writer = self.clone();
                return unblock(move || writer.digest()).await;
            }
            return Ok(group_id(digests.iter().map(|(path, digest)| (&**path, *digest))));
        }
        let listed = self.reader.list(content.node).await.map_err(io::Error::other)?;
        let objects = stored_objects(&self.reader, &listed).await;
        let writer = self.clone();
        let mode = content.mode;
        let missing = unblock(move || writer.lay_out_repository(listed, &objects, mode)).await?;
        self.write_members(missing, None).await?;
        let writer = self.clone();
        unblock(move || {
            let (private, slot) = writer.locate("")?;
            // The digest is taken afterwards, so these settings are no change to send back.
            let abilities = writer.disk.abilities;
            let disk = platform::GitDisk {
                keeps_modes: abilities.keeps_modes,
                lacks_links: abilities.names.lacks_links,
                folds_case: abilities.names.folds_case,
            };
            let replaced = writer.locate_source("").and_then(|(above, name)| above.open_directory(name)).ok();
            disk.adapt_repository(&private.open_directory(&slot)?, replaced.as_ref())?;
            writer.digest()
        })
        .await
    }

    /// Reads the group that it has written.
    fn digest(&self) -> io::Result<EntryDigest> {
        let (private, slot) = self.locate("")?;
        DiskEntry::at(&private, &slot)?.ok_or(io::ErrorKind::NotFound)?.digest(&private, &slot)
    }

    /// Returns the digest of each. `mode` is that of the entry's own file.
    async fn write_members(&self, members: MemberLinks, mode: Option<u32>) -> io::Result<Vec<(String, EntryDigest)>> {
        let written = stream::iter(members).map(|(path, link)| async move {
            let digest = self.write_member(&path, link, if path.is_empty() { mode } else { None }).await?;
            Ok((path, digest))
        });
        written.buffer_unordered(CONCURRENT_MEMBERS).try_collect().await
    }

    fn locate(&self, path: &str) -> io::Result<(MemberDirectory<'_>, String)> {
        locate_member(self.kind, &self.disk.private, &self.slot.to_string(), path)
    }

    fn locate_source(&self, path: &str) -> io::Result<(Dir, String)> {
        let source = self.source.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let directory = source.directory.as_ref().map(|path| self.disk.open_path(path, None)).transpose()?;
        let (above, name) =
            locate_member(self.kind, directory.as_ref().unwrap_or(&self.disk.private), &source.name, path)?;
        Ok((above.open_directory(".")?, name))
    }

    /// Makes a repository's directories, and links the objects that the old one has. Returns the other files.
    fn lay_out_repository(
        &self,
        members: Vec<RepositoryMember>,
        objects: &StoredObjects,
        mode: Option<u32>,
    ) -> io::Result<MemberLinks> {
        let make_directory = |(above, name): (MemberDirectory<'_>, String), mode| {
            above.create_directory(&name, 0o777)?;
            self.disk.adopt(&above.open_directory(name)?, mode)
        };
        make_directory(self.locate("")?, mode)?;
        let mut missing = Vec::new();
        for RepositoryMember { path, link, is_directory } in members {
            let (above, name) = self.locate(&path)?;
            let link_old = |stored: &EntryContent| {
                let Ok((old, name)) = self.locate_source(&path) else { return false };
                old.status_of(&name).is_ok_and(|found| found.kind == FileKind::File && found.size >= stored.size)
                    && old.hard_link(&name, &above, &name).is_ok()
            };
            if is_two_way_directory(&name) {
                return Err(io::Error::other(RESERVED));
            } else if is_directory {
                make_directory((above, name), None)?;
            } else if !objects.get(&path).is_some_and(link_old) {
                missing.push((path, link));
            }
        }
        Ok(missing)
    }

    async fn write_member(&self, path: &str, link: ChildLink, mode: Option<u32>) -> io::Result<EntryDigest> {
        let context = || (self.clone(), path.to_owned());
        let (mut metadata, mut pieces) = match self.reader.open(link).await.map_err(io::Error::other)? {
            StoredMember::File(metadata, pieces) if self.kind != StateKind::Link => (metadata, pieces),
            StoredMember::Link(target) if self.kind != StateKind::File => {
                let (writer, path) = context();
                let digest = blake3::hash(&target).into();
                unblock(move || writer.locate(&path).and_then(|(above, name)| above.create_symlink(name, &target)))
                    .await?;
                return Ok(digest);
            }
            _ => return Err(io::Error::other("its content is of another kind than its sender says")),
        };
        metadata.mode = mode.or(metadata.mode);
        if self.kind == StateKind::File && self.source.is_some() {
            let (writer, path) = context();
            if let Some(digest) = unblock(move || writer.copy_source(&path, metadata)).await? {
                return Ok(digest);
            }
        }
        let mut output = None;
        let mut hasher = Box::new(blake3::Hasher::new());
        loop {
            let mut batch: Vec<Bytes> = Vec::new();
            let mut bytes = 0;
            while bytes < WRITE_BYTES
                && let Some(piece) = pieces.try_next().await.map_err(io::Error::other)?
            {
                bytes += piece.len();
                batch.push(piece);
            }
            let (writer, path) = context();
            let is_last = bytes < WRITE_BYTES;
            let grown = unblock(move || {
                let output = match output {
                    Some(begun) => begun,
                    None => ContentWriter::of_empty(writer.create(&path)?.into()),
                };
                append(&output, &mut hasher, &batch)?;
                // The disk then works while the rest of the batch is fetched.
                platform::start_writeback(output.file(), hasher.count() - bytes as u64..hasher.count());
                if is_last {
                    writer.finish(output.finish(hasher.count())?, metadata)?;
                }
                Ok((Some(output), hasher))
            });
            (output, hasher) = grown.await?;
            self.progress.send_modify(|progress| progress.bytes += bytes as u64);
            if is_last {
                return Ok(hasher.finalize().into());
            }
        }
    }

    /// Writes an entry that is one file of these `pieces`. Blocks.
    pub(super) fn write_whole(&self, pieces: &[Bytes], metadata: FileMetadata) -> io::Result<EntryDigest> {
        let output = ContentWriter::of_empty(self.create("")?.into());
        let mut hasher = blake3::Hasher::new();
        append(&output, &mut hasher, pieces)?;
        self.finish(output.finish(hasher.count())?, metadata)?;
        Ok(hasher.finalize().into())
    }

    fn create(&self, path: &str) -> io::Result<File> {
        let (above, name) = self.locate(path)?;
        above.create_file(name, 0o666)
    }

    fn finish(&self, file: &File, metadata: FileMetadata) -> io::Result<()> {
        self.disk.adopt(file, metadata.mode)?;
        let _out_of_the_disks_range = metadata.mtime.map(|time| file.set_time(time));
        if self.syncs { platform::sync_file(file) } else { platform::sync_file_in_batch(file) }
    }

    /// Copies the equal file, which shares its blocks where the disk can. Returns `None` if it has changed.
    fn copy_source(&self, path: &str, metadata: FileMetadata) -> io::Result<Option<EntryDigest>> {
        let place = self.locate_source(path).ok().filter(|(above, name)| !above.has_placeholder(name.as_ref()));
        let Some(mut source) = place.and_then(|(above, name)| above.open_file(name).ok()) else {
            return Ok(None);
        };
        let mut copy = self.create(path)?;
        let bytes = io::copy(&mut source, &mut copy).unwrap_or_default();
        let (above, name) = self.locate(path)?;
        let digest = Some(blake3::Hasher::new().update_reader(above.open_file(&name)?)?.finalize().into());
        if self.source.as_ref().is_none_or(|source| source.digest != digest) {
            return above.remove_file(name).map(|()| None);
        }
        self.progress.send_modify(|progress| progress.bytes += bytes);
        self.finish(&copy, metadata).map(|()| digest)
    }
}

/// Writes `pieces` after the bytes that `hasher` has seen.
fn append(output: &ContentWriter, hasher: &mut blake3::Hasher, pieces: &[Bytes]) -> io::Result<()> {
    for piece in pieces {
        output.write_at(piece, hasher.count())?;
        hasher.update(piece);
    }
    Ok(())
}

/// Files of an entry, by path.
type MemberLinks = Vec<(String, ChildLink)>;
