//! Writes one entry of a directory into the partial, unless the destination has it already.

use std::{
    fs::File,
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    sync::Arc,
};

use bytes::Bytes;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::{
    Cid, Codec,
    dag::{DagNode, DirectoryEntry, DirectoryWalker, FileMetadata, decode},
};
use rustix::{
    fs::{AtFlags, Mode},
    io::Errno,
};

use super::{NODE_BYTES, OutputDir, TreeWriteEvent, WriteFrame, display_path};
use crate::export::{
    ExportError, ExportJob, Result,
    durable::{SYNCS_FILES, sync_file},
    file,
    modes::{ModePolicy, restore, restore_directory, restore_link, unlock},
    names::NameRules,
    ownership,
    ownership::DIRECTORY,
    record::ExportRecord,
    reuse,
    reuse::{ExistingFile, FileComparison},
    space, sparse,
    survey::MAX_COMPARED_DEPTH,
    written::{WrittenEntry, WrittenPiece},
};

/// Maximum directory depth. Real trees are shallower, because a path has at most 4096 bytes.
const MAX_DEPTH: usize = 8192;
/// Space is checked again before a larger file: a directory can understate its size, and other programs use the disk
/// too.
const LARGE_FILE_BYTES: u64 = 16 << 20;

/// Fetches and writes one directory entry.
pub(super) async fn write<S: ChunkSource>(
    job: &ExportJob<S>,
    dir: Arc<OutputDir>,
    entry: DirectoryEntry,
    names: NameRules,
    fresh: bool,
) -> Result<TreeWriteEvent> {
    let DirectoryEntry { name, cid, tsize } = entry;
    let raw = cid.codec == Codec::Raw;
    let bytes = if raw { tsize } else { NODE_BYTES };
    let (mut id, name) = (dir.id.child(name.as_bytes()), Arc::<str>::from(name));
    let failed = |why: io::Error| job.io_error(&display_path(job, &dir, &name), &why);
    let keep = |dir: Arc<OutputDir>, entry: WrittenEntry, in_partial: bool| async move {
        reuse::count_kept(job, id, &entry).await?;
        dir.contents().add(id, &entry, in_partial);
        Ok::<_, ExportError>(TreeWriteEvent::Written { dir, size: 0, node: !raw })
    };
    // What an earlier attempt began must be finished, because all of the partial is moved into the destination.
    let mut begun = false;
    if !fresh {
        let (source, at, file_name) = (job.source.clone(), dir.clone(), name.clone());
        let finished;
        (begun, finished) = job.run(move || earlier_attempt(&source, &at, &file_name, cid)).await?.map_err(failed)?;
        if let Some(entry) = finished {
            return keep(dir, entry, true).await;
        }
    }
    let mut recorded = dir.found.get(id);
    if let Some(entry) = recorded.take_if(|entry| !begun && entry.complete && entry.cid == cid) {
        return keep(dir, entry, false).await;
    }
    let mut existing = None;
    if dir.destination.is_some() {
        let (source, at, file_name) = (job.source.clone(), dir.clone(), name.clone());
        let open = move || {
            let file = ExistingFile::open(&*open_destination(&at)?, &file_name, recorded)?;
            Some((if raw && !begun { file.as_leaf(&source, cid) } else { None }, file))
        };
        match job.run(open).await? {
            Some((Some(entry), _)) => return keep(dir, entry, false).await,
            Some((None, file)) if !raw => existing = Some(file),
            _ => {}
        }
    }
    let mut permit = Some(job.permit(bytes).await?);
    let chunk = job.chunk(cid, bytes).await?;
    let node = decode(&chunk).map_err(|why| job.dag_error(why))?;
    // The parts of a file or directory acquire their own permits.
    permit.take_if(|_| !matches!(node, DagNode::Leaf(_)));
    let mut replaced = None;
    if existing.is_some() {
        match Box::pin(reuse::compare(job, &chunk, existing)).await? {
            FileComparison::Same(entry) => {
                if begun {
                    let (at, file_name) = (dir.clone(), name.clone());
                    let remove = move || rustix::fs::unlinkat(&*at.open()?, &*file_name, AtFlags::empty());
                    job.run(remove).await?.map_err(|why| failed(why.into()))?;
                }
                return keep(dir, entry, false).await;
            }
            FileComparison::Different(file) => replaced = file,
        }
    }
    let (at, file_name, modes, decrypted) = (dir.clone(), name.clone(), job.modes, job.source.decrypts());
    let write_small = move |dir: &OutputDir, name: &str, bytes: &[u8], metadata: FileMetadata| {
        let file = open_file(dir, name, modes.initial_file_mode(&metadata), fresh)?;
        let existing_len = if fresh { 0 } else { file.metadata()?.len() };
        if !sparse::write(&file, bytes, 0, existing_len)? || !fresh {
            file.set_len(bytes.len() as u64)?;
        }
        finish_file(&file, cid, (metadata, modes), vec![WrittenPiece::new(cid, bytes, decrypted)])
    };
    let entry = match node {
        DagNode::Leaf(leaf) => {
            let write = move || write_small(&at, &file_name, &leaf.bytes, leaf.metadata);
            let entry = job.run(write).await?.map_err(failed)?;
            job.record_written(entry.size);
            entry
        }
        DagNode::File { size, metadata, .. } => {
            let file = job
                .run(move || open_file(&at, &file_name, modes.initial_file_mode(&metadata), fresh))
                .await?
                .map_err(failed)?;
            let file = Arc::new(file);
            if size > LARGE_FILE_BYTES {
                let file = file.clone();
                let held_bytes = move || file.metadata().map_or(0, |found| found.blocks() * 512);
                Box::pin(space::check(job, &chunk, None, held_bytes)).await?;
            }
            let pieces = file::write(job, &chunk, file.clone(), replaced).await?;
            job.run(move || finish_file(&file, cid, (metadata, modes), pieces)).await?.map_err(failed)?
        }
        DagNode::Symlink { target, metadata } => {
            if let Some(plan) = dir.plan.get().filter(|_| names.lacks_links) {
                let substitute = names.link_substitute(&name, &plan.link_conflicts);
                job.record_skipped(
                    dir.path(&name),
                    format!("the disk has no symbolic links; its target is written in {substitute}"),
                );
                id = dir.id.child(substitute.as_bytes());
                let entry = job.run(move || write_small(&at, &substitute, &target, metadata)).await?.map_err(failed)?;
                WrittenEntry { complete: false, size: 0, ..entry }
            } else {
                let entry = WrittenEntry::link(cid, &target);
                job.run(move || write_link(&at, &file_name, &target, &metadata, fresh)).await?.map_err(failed)?;
                entry
            }
        }
        DagNode::Directory { metadata, .. } | DagNode::Shard { metadata, .. } => {
            if dir.depth >= MAX_DEPTH {
                return Err(ExportError::TooDeep { reference: job.reference.clone(), most: MAX_DEPTH });
            }
            let walker = DirectoryWalker::new(&chunk).map_err(|why| job.dag_error(why))?;
            let record = job.record.clone();
            let make = move || make_directory(at, &file_name, cid, (metadata, modes), &record, fresh);
            let below = job.run(make).await?.map_err(failed)?;
            return Ok(TreeWriteEvent::Entered { dir, frame: Box::new(WriteFrame::new(below, walker)) });
        }
    };
    dir.contents().add(id, &entry, true);
    Ok(TreeWriteEvent::Written { dir, size: entry.size, node: !raw })
}

/// Returns whether the partial has the entry `name`, and the entry if it is the whole raw leaf `cid`. Blocks.
fn earlier_attempt(
    source: &impl ChunkSource,
    dir: &OutputDir,
    name: &str,
    cid: Cid,
) -> io::Result<(bool, Option<WrittenEntry>)> {
    let directory = dir.open()?;
    let begun = !matches!(rustix::fs::statat(&*directory, name, AtFlags::SYMLINK_NOFOLLOW), Err(Errno::NOENT));
    let file = if begun && cid.codec == Codec::Raw { ExistingFile::open(&directory, name, None) } else { None };
    Ok((begun, file.and_then(|file| file.as_leaf(source, cid))))
}

/// Opens the counterpart of `dir` in the destination, through no symbolic link. Blocks.
fn open_destination(dir: &OutputDir) -> Option<Arc<OwnedFd>> {
    let top = dir.destination.clone()?;
    let open = |at: Arc<OwnedFd>, name: &str| rustix::fs::openat(&*at, name, DIRECTORY, Mode::empty()).map(Arc::new);
    dir.path("").split_terminator('/').try_fold(top, open).ok()
}

/// Creates an entry's file. In a resumed partial, an existing file is reused if only this user controls it.
fn open_file(dir: &OutputDir, name: &str, mode: Mode, fresh: bool) -> io::Result<File> {
    let directory = dir.open()?;
    if fresh {
        return Ok(ownership::new_file(&*directory, name, mode)?);
    }
    if let Ok(found) = ownership::open_file(&*directory, name, mode) {
        return Ok(found);
    }
    // The existing entry is unwritable (its mode was already restored) or unsafe to reuse, so it is replaced.
    rustix::fs::unlinkat(&*directory, name, AtFlags::empty())?;
    Ok(ownership::new_file(&*directory, name, mode)?)
}

fn finish_file(
    file: &File,
    cid: Cid,
    (metadata, modes): (FileMetadata, ModePolicy),
    pieces: Vec<WrittenPiece>,
) -> io::Result<WrittenEntry> {
    restore(file, modes.final_file_mode(&metadata), &metadata)?;
    if !SYNCS_FILES {
        sync_file(file)?;
    }
    Ok(WrittenEntry::file(cid, &rustix::fs::fstat(file)?, metadata, pieces))
}

fn write_link(dir: &OutputDir, name: &str, target: &Bytes, metadata: &FileMetadata, fresh: bool) -> io::Result<()> {
    let directory = dir.open()?;
    match rustix::fs::symlinkat(&**target, &*directory, name) {
        Err(Errno::EXIST) if !fresh => {
            rustix::fs::unlinkat(&*directory, name, AtFlags::empty())?;
            rustix::fs::symlinkat(&**target, &*directory, name)?;
        }
        made => made?,
    }
    Ok(restore_link(&*directory, name, metadata)?)
}

fn make_directory(
    parent: Arc<OutputDir>,
    name: &str,
    cid: Cid,
    (metadata, modes): (FileMetadata, ModePolicy),
    record: &ExportRecord,
    fresh: bool,
) -> io::Result<OutputDir> {
    let directory = parent.open()?;
    match rustix::fs::mkdirat(&*directory, name, modes.initial_dir_mode(&metadata)) {
        Err(Errno::EXIST) if !fresh => {}
        made => made?,
    }
    let made = rustix::fs::openat(&*directory, name, DIRECTORY, Mode::empty())?;
    if !fresh && metadata.mode.is_some() {
        // An earlier attempt may have restored a mode that forbids writing.
        let _ = unlock(&made);
    }
    if metadata.mode.is_none() {
        restore_directory(&made, modes.final_dir_mode(&metadata), &FileMetadata::default())?;
    }
    let mut dir = OutputDir::new(Arc::new(made), parent.id.child(name.as_bytes()), cid, metadata);
    // Other blocks may be left from a directory that had this path long ago.
    if parent.found.get(dir.id).is_some_and(|entry| entry.is_directory()) {
        dir.found = record.found(dir.id).unwrap_or_default();
    }
    dir.destination = parent.destination.clone().filter(|_| parent.depth < MAX_COMPARED_DEPTH);
    (dir.name, dir.depth, dir.parent) = (name.to_owned(), parent.depth + 1, Some(parent));
    if open_destination(&dir).is_none() {
        dir.destination = None;
    }
    Ok(dir)
}
