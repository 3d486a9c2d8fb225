//! Downloads an entry into a *slot*: a numbered staging file or directory in the folder's `.p2p-sync` directory.

use std::{fs::File, io, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    future::OptionFuture,
    stream::{self, BoxStream},
};
use p2p_node_content::{
    export::{ContentWriter, DiskSources},
    scanner::is_two_way_directory,
};
use p2p_node_platform::{self as platform, Dir, FileHandle as _, FileKind};
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{
    trees::TreePath,
    two_way::{EntryReader, RepositoryMember, StoredMember},
};
use p2p_protocol::{
    dag::{ChildLink, FileMetadata},
    two_way::{EntryContent, StateKind, group_id},
};
use tokio::sync::watch;

use super::{
    git_fetches::{EarlierFiles, OwnFetches},
    partial::{PartialStem, open_partial},
};
use crate::sync::{
    intake::SMALL_BYTES,
    two_way::{
        disk::{
            FolderDisk, RESERVED,
            entry::{DiskEntry, EntryDigest, MemberDirectory, locate_member},
            metadata::Inheritance,
            repository::{StoredObjects, stored_objects},
        },
        inventory::MIN_REUSED_BYTES,
        select::twins::bytes_of,
    },
    unblock,
};

/// How many bytes are written per task on the blocking thread pool.
const WRITE_BYTES: usize = 1 << 20;
/// How many files of one repository are fetched concurrently.
const CONCURRENT_MEMBERS: usize = 8;

/// An entry on this disk whose content a download can reuse.
#[derive(Clone, Debug)]
pub(crate) struct LocalSource {
    /// The path of the entry's directory, or `None` for the private directory.
    pub(crate) directory: Option<TreePath>,
    pub(crate) name: String,
    pub(crate) digest: Option<EntryDigest>,
}

/// Downloads one entry into its slot. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SlotWriter {
    pub(crate) disk: Arc<FolderDisk>,
    pub(crate) reader: EntryReader,
    pub(crate) progress: watch::Sender<JobProgress>,
    pub(crate) slot: u64,
    pub(crate) kind: StateKind,
    /// What the entry inherits from its target directory.
    pub(crate) inheritance: Arc<Inheritance>,
    /// A local file that has the same content, according to the inventory.
    pub(crate) equal: Option<Arc<LocalSource>>,
    /// The local entry that this one replaces, or of which it is a conflict copy.
    pub(crate) replaced: Option<Arc<LocalSource>>,
    /// What the new entry takes over from `replaced`.
    pub(crate) fetches: Option<OwnFetches>,
    /// The name stem of the partial files from which an interrupted download can resume. `None` in a round for small
    /// files, which may be overtaking a download to the same path.
    pub(crate) partial: Option<PartialStem>,
    /// Whether the download is part of a long transfer.
    pub(crate) is_bulk: bool,
    /// Whether each file is fsynced individually. Otherwise the caller syncs the whole file system.
    pub(crate) syncs: bool,
}

/// An entry that has been completely written to disk.
#[derive(Debug)]
pub(crate) struct WrittenEntry {
    members: Vec<WrittenMember>,
    /// Set if the entry takes over fetches.
    earlier: Option<EarlierFiles>,
}

/// The digests of an entry that is complete in its slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilledSlot {
    /// The digest of what has arrived.
    pub(crate) digest: EntryDigest,
    /// The digest with the fetches that it has taken over, if there are any.
    pub(crate) with_fetched: Option<EntryDigest>,
}

impl From<EntryDigest> for FilledSlot {
    fn from(digest: EntryDigest) -> Self {
        Self { digest, with_fetched: None }
    }
}

#[derive(Debug)]
struct WrittenMember {
    path: String,
    digest: EntryDigest,
    /// The name of the partial file that has the content, if that is not in the slot yet.
    partial: Option<String>,
}

impl SlotWriter {
    /// Writes all files of `content`. The slot is complete only after [`fill_slot`](Self::fill_slot).
    pub(crate) async fn write(&self, content: &EntryContent) -> io::Result<WrittenEntry> {
        if content.kind != StateKind::Repository {
            let members = self.write_members(content.links("").collect(), content.mode).await?;
            return Ok(WrittenEntry { members, earlier: None });
        }
        let listed = self.reader.list(content.node).await.map_err(io::Error::other)?;
        let objects = stored_objects(&self.reader, &listed).await;
        let writer = self.clone();
        let mode = content.mode;
        let (mut missing, linked) = unblock(move || writer.lay_out_repository(listed, objects, mode)).await?;
        let checks = stream::iter(linked).map(|(path, stored)| self.unlink_if_different(path, stored));
        let different: Vec<_> = checks.buffer_unordered(CONCURRENT_MEMBERS).try_collect().await?;
        missing.extend(different.into_iter().flatten());
        let members = self.write_members(missing, None).await?;
        let earlier = OptionFuture::from(self.fetches.map(|fetches| fetches.earlier_files(&self.reader))).await;
        Ok(WrittenEntry { members, earlier })
    }

    /// Moves an entry's files from their partial files into the slot. Blocks.
    pub(crate) fn fill_slot(&self, WrittenEntry { members, earlier }: &WrittenEntry) -> io::Result<FilledSlot> {
        for member in members {
            if let Some(partial) = &member.partial {
                let (above, name) = self.locate(&member.path)?;
                self.disk.private.rename(partial, &above, name)?;
            }
        }
        let (private, slot) = self.locate("")?;
        if self.kind == StateKind::Repository {
            // Adapt the repository's settings to this disk before taking the digest, so that they do not count as a
            // change to send back.
            let abilities = self.disk.abilities;
            let disk = platform::GitDisk {
                keeps_modes: abilities.keeps_modes,
                lacks_links: abilities.names.lacks_links,
                folds_case: abilities.names.folds_case,
            };
            let replaced = self.locate_in(&self.replaced, "").and_then(|(above, name)| above.open_directory(name)).ok();
            disk.adapt_repository(&private.open_directory(&slot)?, replaced.as_ref())?;
        } else if let [only] = &members[..] {
            return Ok(group_id([(&*only.path, only.digest)]).into());
        }
        let inspect = || DiskEntry::at(&private, &slot)?.ok_or(io::Error::from(io::ErrorKind::NotFound));
        let entry = inspect()?;
        let mut filled = FilledSlot::from(entry.digest(&private, &slot)?);
        if let Some(earlier) = earlier
            && self.keep_fetched(&entry, earlier)?
        {
            filled.with_fetched = Some(inspect()?.digest(&private, &slot)?);
        }
        Ok(filled)
    }

    /// Writes the `members` concurrently. `mode` applies only to the entry's main file.
    async fn write_members(&self, members: MemberLinks, mode: Option<u32>) -> io::Result<Vec<WrittenMember>> {
        let written = stream::iter(members).map(|(path, link)| {
            let mode = mode.filter(|_| path.is_empty());
            self.write_member(path, link, mode)
        });
        written.buffer_unordered(CONCURRENT_MEMBERS).try_collect().await
    }

    pub(crate) fn locate(&self, path: &str) -> io::Result<(MemberDirectory<'_>, String)> {
        locate_member(self.kind, &self.disk.private, &self.slot.to_string(), path)
    }

    /// Returns the directory and name of the member `path` of a local `source`. Fails for a cloud placeholder, because
    /// reading it would download it.
    pub(crate) fn locate_in(&self, source: &Option<Arc<LocalSource>>, path: &str) -> io::Result<(Dir, String)> {
        let source = source.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let directory = source.directory.as_ref().map(|path| self.disk.open_path(path, None)).transpose()?;
        let (above, name) =
            locate_member(self.kind, directory.as_ref().unwrap_or(&self.disk.private), &source.name, path)?;
        if above.has_placeholder(name.as_ref()) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok((above.open_directory(".")?, name))
    }

    /// Creates a repository's directories, and hard-links the objects that the replaced repository appears to have.
    /// Returns the files that must be fetched, and the linked objects.
    fn lay_out_repository(
        &self,
        members: Vec<RepositoryMember>,
        mut objects: StoredObjects,
        mode: Option<u32>,
    ) -> io::Result<(MemberLinks, StoredObjects)> {
        let make_directory = |(above, name): (MemberDirectory<'_>, String), mode| {
            above.create_directory(&name, 0o777)?;
            self.disk.adopt(&above.open_directory(name)?, mode, &self.inheritance)
        };
        make_directory(self.locate("")?, mode)?;
        let mut missing = Vec::new();
        let mut linked = StoredObjects::new();
        for RepositoryMember { path, link, is_directory } in members {
            let (above, name) = self.locate(&path)?;
            let link_old = |stored: &EntryContent| {
                let Ok((old, name)) = self.locate_in(&self.replaced, &path) else { return false };
                old.status_of(&name).is_ok_and(|found| found.kind == FileKind::File && found.size == stored.size)
                    && old.hard_link(&name, &above, &name).is_ok()
            };
            if is_two_way_directory(&name) {
                return Err(io::Error::other(RESERVED));
            } else if is_directory {
                make_directory((above, name), None)?;
            } else if let Some(stored) = objects.remove(&path).filter(link_old) {
                linked.insert(path, stored);
            } else {
                missing.push((path, link));
            }
        }
        Ok((missing, linked))
    }

    /// Verifies the content of a hard-linked object, because a bad sector or ransomware may have changed it under the
    /// same name. If it differs, unlinks it and returns it so that it is fetched.
    async fn unlink_if_different(&self, path: String, stored: EntryContent) -> io::Result<Option<(String, ChildLink)>> {
        let opened = self.in_slot(&path, |above, name| above.open_file(name)).await;
        if let Ok(file) = opened
            && self.reader.is_cut_of(&stored, &stored, bytes_of(file)).await
        {
            return Ok(None);
        }
        self.in_slot(&path, |above, name| above.remove_file(name)).await?;
        Ok(Some((path, stored.node)))
    }

    /// Does blocking `work` on the slot's member at `path`.
    async fn in_slot<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Dir, String) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let writer = self.clone();
        let path = path.to_owned();
        unblock(move || writer.locate(&path).and_then(|(above, name)| work(&above, name))).await
    }

    /// Opens the local files that may contain chunks of the member at `path`: its partial file, and the file that it
    /// replaces. Blocks.
    fn disk_sources(&self, path: &str, partial: Option<&str>) -> DiskSources {
        let mut sources = DiskSources::default();
        if let Some(partial) = partial {
            sources.add_partial(&self.disk.private, partial);
        }
        if let Ok((above, name)) = self.locate_in(&self.replaced, path) {
            sources.add_replaced(&above, &name);
        }
        sources
    }

    async fn write_member(&self, path: String, link: ChildLink, mode: Option<u32>) -> io::Result<WrittenMember> {
        let context = || (self.clone(), path.clone());
        let is_worth_reuse = link.tsize >= MIN_REUSED_BYTES;
        let partial = self.partial.as_ref().filter(|_| is_worth_reuse).map(|stem| stem.name(&path));
        let mut sources = DiskSources::default();
        if is_worth_reuse {
            let (writer, path) = context();
            let partial = partial.clone();
            sources = unblock(move || Ok(writer.disk_sources(&path, partial.as_deref()))).await?;
        }
        let opened = self.reader.download(link, sources, self.is_bulk || link.tsize >= SMALL_BYTES).await;
        let (mut metadata, pieces) = match opened.map_err(io::Error::other)? {
            StoredMember::File(metadata, pieces) if self.kind != StateKind::Link => (metadata, pieces),
            StoredMember::Link(target) if self.kind != StateKind::File => {
                let digest = blake3::hash(&target).into();
                self.in_slot(&path, move |above, name| above.create_symlink(name, &target)).await?;
                return Ok(WrittenMember { path, digest, partial: None });
            }
            _ => return Err(io::Error::other("its content is not of the type that the sender declared")),
        };
        metadata.mode = mode.or(metadata.mode);
        if self.equal.is_some() {
            let (writer, member) = context();
            if let Some(digest) = unblock(move || writer.copy_source(&member, metadata)).await? {
                return Ok(WrittenMember { path, digest, partial: None });
            }
        }
        let written = self.write_pieces(&path, partial.as_deref(), pieces, metadata).await;
        // Delete a partial file that has filled the disk, so that the inventory can still be written.
        if let Err(why) = &written
            && matches!(why.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            && let Some(partial) = partial.clone()
        {
            let disk = self.disk.clone();
            let _was_never_made = unblock(move || disk.private.remove_file(partial)).await;
        }
        Ok(WrittenMember { path, digest: written?, partial })
    }

    /// Writes the member at `path` into its `partial` file or, if it has none, directly into the slot.
    async fn write_pieces(
        &self,
        path: &str,
        partial: Option<&str>,
        mut pieces: BoxStream<'static, Result<Bytes, String>>,
        metadata: FileMetadata,
    ) -> io::Result<EntryDigest> {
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
            let writer = self.clone();
            let path = path.to_owned();
            let partial = partial.map(str::to_owned);
            let is_last = bytes < WRITE_BYTES;
            let grown = unblock(move || {
                let output = match (output, partial) {
                    (Some(begun), _) => begun,
                    (None, Some(partial)) => {
                        ContentWriter::resume(open_partial(&writer.disk.private, &partial)?.into())?
                    }
                    (None, None) => ContentWriter::of_empty(writer.create(&path)?.into()),
                };
                append(&output, &mut hasher, &batch)?;
                // Start writeback now, so that the disk works while the rest is being fetched.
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

    /// Writes an entry that consists of a single file with the content `pieces`. Blocks.
    pub(crate) fn write_whole(&self, pieces: &[Bytes], metadata: FileMetadata) -> io::Result<EntryDigest> {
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
        self.disk.adopt(file, metadata.mode, &self.inheritance)?;
        let _out_of_the_disks_range = metadata.mtime.map(|time| file.set_time(time));
        if self.syncs { platform::sync_file(file) } else { platform::sync_file_in_batch(file) }
    }

    /// Copies the local file that has the same content, sharing its blocks if the file system supports that. Returns
    /// `None` if that file has changed.
    fn copy_source(&self, path: &str, metadata: FileMetadata) -> io::Result<Option<EntryDigest>> {
        let Ok(mut source) = self.locate_in(&self.equal, path).and_then(|(above, name)| above.open_file(name)) else {
            return Ok(None);
        };
        let mut copy = self.create(path)?;
        let bytes = io::copy(&mut source, &mut copy).unwrap_or_default();
        let (above, name) = self.locate(path)?;
        let digest = Some(blake3::Hasher::new().update_reader(above.open_file(&name)?)?.finalize().into());
        if self.equal.as_ref().is_none_or(|source| source.digest != digest) {
            return above.remove_file(name).map(|()| None);
        }
        self.progress.send_modify(|progress| progress.bytes += bytes);
        self.finish(&copy, metadata).map(|()| digest)
    }
}

/// Writes `pieces` after the bytes that `hasher` has seen.
fn append(output: &ContentWriter, hasher: &mut blake3::Hasher, pieces: &[Bytes]) -> io::Result<()> {
    for piece in pieces {
        if !output.has_at(piece, hasher.count()) {
            output.write_at(piece, hasher.count())?;
        }
        hasher.update(piece);
    }
    Ok(())
}

/// Files of an entry, by path.
type MemberLinks = Vec<(String, ChildLink)>;
