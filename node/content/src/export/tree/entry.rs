//! Writes one entry of a directory into the partial, unless the destination has it already.

use std::{fs::File, io, sync::Arc};

use bytes::Bytes;
use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::{self as platform, Dir, FileHandle as _};
use p2p_protocol::{
    Cid, Codec,
    dag::{DagNode, DirectoryEntry, DirectoryWalker, decode},
};

use super::{NODE_BYTES, OutputDir, TreeWriteEvent, WriteFrame, display_path, hard_links, lost};
use crate::{
    attributes::AttributeNode,
    export::{
        ContentWriter, ExportError, ExportJob, Result, file,
        footprint::Footprint,
        modes::{ModePolicy, unlock},
        names::NameRules,
        ownership,
        reuse::{self, ExistingFile, FileComparison},
        space,
        survey::MAX_COMPARED_DEPTH,
        wanted::{UnrestoredSet, WantedState},
    },
    scan_cache::{PathId, RecordedEntry, RecordedPiece},
    scanner::{PATTERN_FILE, put_back_time},
};

/// Maximum directory depth. Real trees are shallower, because a path has at most 4096 bytes.
const MAX_DEPTH: usize = 8192;
/// Free space is checked again before writing a file larger than this, because a directory can understate its size and
/// other programs use the disk too.
const LARGE_FILE_BYTES: u64 = 16 << 20;

/// The result of writing one directory entry.
pub(super) enum EntryOutcome {
    /// The entry was written to the partial and is recorded under `id`.
    Written { id: PathId, entry: RecordedEntry },
    /// The entry already existed: in the partial if `in_partial` is set, otherwise in the destination.
    Kept { entry: RecordedEntry, in_partial: bool },
    /// The entry is a directory whose children are yet to be written.
    Entered(Box<WriteFrame>),
}

/// One entry that is being written.
pub(super) struct EntryWriter<'a, S> {
    pub(super) job: &'a ExportJob<S>,
    pub(super) dir: Arc<OutputDir>,
    pub(super) name: Arc<str>,
    pub(super) id: PathId,
    pub(super) cid: Cid,
    tsize: u64,
    names: NameRules,
    /// Whether the partial was empty at the start.
    fresh: bool,
    /// Whether an earlier attempt left this entry in the partial. If so, it must be finished, because everything in the
    /// partial is moved to the destination.
    pub(super) begun: bool,
    /// The fingerprint of the entry's attributes, to be stored in [`RecordedEntry::attributes`].
    attributes: Option<u64>,
}

/// Fetches and writes one directory entry.
pub(super) async fn write<S: ChunkSource>(
    job: &ExportJob<S>,
    dir: Arc<OutputDir>,
    DirectoryEntry { name, cid, tsize }: DirectoryEntry,
    names: NameRules,
    fresh: bool,
) -> Result<TreeWriteEvent> {
    let (id, node) = (dir.id.child(name.as_bytes()), cid.codec != Codec::Raw);
    let attributes = dir.attributes.as_ref().and_then(|above| above.child(&name).key());
    let mut writer = EntryWriter {
        job,
        dir: dir.clone(),
        name: name.into(),
        id,
        cid,
        tsize,
        names,
        fresh,
        begun: false,
        attributes,
    };
    let outcome = match writer.run().await {
        Ok(outcome) => outcome,
        Err(why) => {
            Box::pin(lost::skip_entry(&writer, why)).await?;
            return Ok(TreeWriteEvent::Written { dir, size: 0, node });
        }
    };
    let (id, size, entry, in_partial) = match outcome {
        EntryOutcome::Entered(frame) => return Ok(TreeWriteEvent::Entered { dir, frame }),
        EntryOutcome::Written { id, entry } => (id, entry.link.size, entry, true),
        EntryOutcome::Kept { entry, in_partial } => {
            reuse::count_kept(job, id, &entry).await?;
            (id, 0, entry, in_partial)
        }
    };
    dir.contents().add(id, &RecordedEntry { attributes, ..entry }, in_partial);
    Ok(TreeWriteEvent::Written { dir, size, node })
}

impl<S: ChunkSource> EntryWriter<'_, S> {
    /// Runs a blocking step with the entry's directory and name.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        step: impl FnOnce(Arc<OutputDir>, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (dir, name) = (self.dir.clone(), self.name.clone());
        let done = self.job.run(move || step(dir, &name)).await?;
        done.map_err(|why| self.job.io_error(&display_path(self.job, &self.dir, &self.name), &why))
    }

    async fn run(&mut self) -> Result<EntryOutcome> {
        let (job, cid) = (self.job, self.cid);
        let place = self.dir.attributes.as_ref().map(|above| above.child(&self.name));
        if !self.fresh {
            let (source, finished) = (job.source.clone(), &mut None);
            (self.begun, *finished) = self.on_disk(move |dir, name| earlier_attempt(&source, &dir, name, cid)).await?;
            // The attempt may have ended before it set the mode.
            if let Some(entry) = finished.take().filter(|_| place.is_none_or(|place| place.link.is_none())) {
                return Ok(EntryOutcome::Kept { entry, in_partial: true });
            }
        }
        let mut recorded = self.dir.found.get(self.id);
        if let Some(entry) = recorded.take_if(|entry| !self.begun && entry.stands_for(cid, self.attributes)) {
            return Ok(EntryOutcome::Kept { entry, in_partial: false });
        }
        let attributes = job.attributes(place, || self.dir.path(&self.name)).await?;
        let is_linked = attributes.as_ref().is_some_and(|node| node.own.hard_link.is_some());
        match place.and_then(|place| place.link).filter(|_| is_linked) {
            Some(link) => Box::pin(hard_links::write(self, link.cid, self.write(recorded, attributes))).await,
            None => self.write(recorded, attributes).await,
        }
    }

    async fn write(&self, recorded: Option<RecordedEntry>, attributes: Option<AttributeNode>) -> Result<EntryOutcome> {
        let Self { job, cid, id, fresh, begun, .. } = *self;
        let mut existing = None;
        if self.dir.destination.is_some() {
            let source = job.source.clone();
            let has_mode = attributes.as_ref().is_some_and(|node| node.own.mode.is_some());
            let open = move |dir: Arc<OutputDir>, name: &str| {
                let file = dir.open_destination().and_then(|directory| ExistingFile::open(&directory, name, recorded));
                let is_leaf = cid.codec == Codec::Raw && !begun && !has_mode;
                Ok((file.as_ref().filter(|_| is_leaf).and_then(|file| file.as_leaf(&source, cid)), file))
            };
            match self.on_disk(open).await? {
                (Some(entry), _) => return Ok(EntryOutcome::Kept { entry, in_partial: false }),
                (None, file) => existing = file,
            }
        }

        let bytes = if cid.codec == Codec::Raw { self.tsize } else { NODE_BYTES };
        let mut permit = Some(job.permit(bytes).await?);
        let chunk = job.chunk(cid, bytes).await?;
        let node = decode(&chunk).map_err(|why| job.dag_error(why))?;
        // The parts of a file or directory acquire their own permits.
        permit.take_if(|_| !matches!(node, DagNode::Leaf(_)));

        let mut wanted = WantedState::of_node(&node, attributes.as_ref().map(|node| &node.own), job.modes);
        let mut replaced = None;
        if existing.is_some() && node.file_size().is_some() {
            match Box::pin(reuse::compare(job, &chunk, &mut wanted, existing)).await? {
                FileComparison::Same(entry) => {
                    if begun {
                        self.on_disk(|dir, name| dir.open()?.remove_file(name)).await?;
                    }
                    return Ok(EntryOutcome::Kept { entry, in_partial: false });
                }
                FileComparison::Different(file) => replaced = file,
            }
            if &*self.name == PATTERN_FILE {
                wanted.metadata.mtime.get_or_insert_with(put_back_time);
            }
        }

        let decrypted = job.source.decrypts();
        let output = FileOutput { cid, wanted, modes: job.modes, unrestored: job.unrestored.clone(), fresh };
        let entry = match node {
            DagNode::Leaf(leaf) => {
                let entry =
                    self.on_disk(move |dir, name| output.write_small(&dir, name, &leaf.bytes, decrypted)).await?;
                job.record_written(entry.link.size);
                entry
            }
            DagNode::File { size, .. } => {
                let (file, output) =
                    self.on_disk(move |dir, name| Ok((Arc::new(output.open(&dir, name)?), output))).await?;
                if size > LARGE_FILE_BYTES {
                    let file = file.clone();
                    let held_bytes = move || file.status().map_or(0, |found| found.allocated);
                    Box::pin(space::check(job, &chunk, None, held_bytes)).await?;
                }
                let pieces = file::write(job, &chunk, file.clone(), replaced).await?;
                self.on_disk(move |_, _| output.finish(&file, pieces)).await?
            }
            DagNode::Symlink { target, .. } => return self.write_link(target, output).await,
            DagNode::Directory { .. } | DagNode::Shard { .. } => {
                if self.dir.depth >= MAX_DEPTH {
                    return Err(ExportError::TooDeep { reference: job.reference.clone(), most: MAX_DEPTH });
                }
                let walker = DirectoryWalker::new(&chunk).map_err(|why| job.dag_error(why))?;
                let footprint = job.footprint.clone();
                let mut below = self.on_disk(move |dir, name| output.make_directory(dir, name, &footprint)).await?;
                below.contents().summary.attributes = self.attributes;
                below.attributes = attributes;
                return Ok(EntryOutcome::Entered(Box::new(WriteFrame::new(below, walker))));
            }
        };
        Ok(EntryOutcome::Written { id, entry })
    }

    async fn write_link(&self, target: Bytes, output: FileOutput) -> Result<EntryOutcome> {
        let Some(plan) = self.dir.plan.get().filter(|_| self.names.lacks_links) else {
            let entry = RecordedEntry::symlink(self.cid, &target);
            self.on_disk(move |dir, name| output.write_link(&*dir.open()?, name, &target)).await?;
            return Ok(EntryOutcome::Written { id: self.id, entry });
        };
        let substitute = self.names.link_substitute(&self.name, &plan.link_conflicts);
        let reason = format!("the disk does not support symbolic links; its target was written to {substitute}");
        self.job.record_skipped(self.dir.path(&self.name), reason);
        self.dir.contents().names.insert(self.names.key(&substitute));
        let (id, decrypted) = (self.dir.id.child(substitute.as_bytes()), self.job.source.decrypts());
        let mut entry = self.on_disk(move |dir, _| output.write_small(&dir, &substitute, &target, decrypted)).await?;
        (entry.complete, entry.link.size) = (false, 0);
        Ok(EntryOutcome::Written { id, entry })
    }
}

/// Checks what an earlier attempt left at `name` in the partial. Returns whether the entry exists, and its footprint
/// entry if it is a file whose whole content is the raw leaf `cid`. Blocks.
fn earlier_attempt(
    source: &impl ChunkSource,
    dir: &OutputDir,
    name: &str,
    cid: Cid,
) -> io::Result<(bool, Option<RecordedEntry>)> {
    let directory = dir.open()?;
    let begun = !directory.status_of(name).is_err_and(|why| why.kind() == io::ErrorKind::NotFound);
    let file = if begun && cid.codec == Codec::Raw { ExistingFile::open(&directory, name, None) } else { None };
    Ok((begun, file.and_then(|file| file.as_leaf(source, cid))))
}

/// The file system operations that write one entry of the partial. Every method blocks.
struct FileOutput {
    cid: Cid,
    wanted: WantedState,
    modes: ModePolicy,
    unrestored: Arc<UnrestoredSet>,
    fresh: bool,
}

impl FileOutput {
    /// Creates the file. In a resumed partial, an existing file is reused if only the current user or the file's
    /// intended owner can modify it.
    fn open(&self, dir: &OutputDir, name: &str) -> io::Result<File> {
        let (directory, mode) = (dir.open()?, self.modes.initial_file_mode(&self.wanted.metadata));
        if self.fresh {
            return directory.create_file(name, mode);
        }
        ownership::open_file(&directory, name, mode, self.wanted.user()).or_else(|_| {
            // The existing entry is unwritable (its mode was already restored) or unsafe to reuse, so it is replaced.
            directory.remove_file(name)?;
            directory.create_file(name, mode)
        })
    }

    fn write_small(&self, dir: &OutputDir, name: &str, bytes: &[u8], decrypted: bool) -> io::Result<RecordedEntry> {
        let file = self.open(dir, name)?.into();
        let writer = if self.fresh { ContentWriter::of_empty(file) } else { ContentWriter::resume(file)? };
        writer.write_at(bytes, 0)?;
        self.finish(writer.finish(bytes.len() as u64)?, vec![RecordedPiece::new(self.cid, bytes, decrypted)])
    }

    fn finish(&self, file: &File, pieces: Vec<RecordedPiece>) -> io::Result<RecordedEntry> {
        let status = self.wanted.apply(file, self.modes.default_file_mode(), &self.unrestored)?;
        platform::sync_file_in_batch(file)?;
        Ok(RecordedEntry::file(self.cid, &status, self.wanted.metadata, pieces))
    }

    fn write_link(&self, directory: &Dir, name: &str, target: &[u8]) -> io::Result<()> {
        match directory.create_symlink(name, target) {
            Err(why) if why.kind() == io::ErrorKind::AlreadyExists && !self.fresh => {
                directory.remove_file(name)?;
                directory.create_symlink(name, target)?;
            }
            made => made?,
        }
        self.wanted.apply_to_link(directory, name)
    }

    fn make_directory(self, parent: Arc<OutputDir>, name: &str, footprint: &Footprint) -> io::Result<OutputDir> {
        let (directory, metadata) = (parent.open()?, self.wanted.metadata);
        match directory.create_directory(name, self.modes.initial_dir_mode(&metadata)) {
            Err(why) if why.kind() == io::ErrorKind::AlreadyExists && !self.fresh => {}
            made => made?,
        }
        let made = directory.open_directory(name)?;
        if metadata.mode.is_none() {
            WantedState::default().apply(&made, self.modes.default_dir_mode(), &self.unrestored)?;
        } else if !self.fresh {
            // An earlier attempt may have restored a mode that forbids writing.
            let _ = unlock(&made);
        }
        let mut dir = OutputDir::new(Arc::new(made), parent.id.child(name.as_bytes()), self.cid, self.wanted);
        // The directory's block is used only if the survey found the directory. Otherwise it may be a stale block of an
        // older directory at this path.
        if parent.found.get(dir.id).is_some_and(|entry| entry.is_directory()) {
            dir.found = footprint.found(dir.id).unwrap_or_default();
        }
        dir.destination = parent.destination.clone().filter(|_| parent.depth < MAX_COMPARED_DEPTH);
        (dir.name, dir.depth, dir.parent) = (name.to_owned(), parent.depth + 1, Some(parent));
        if dir.open_destination().is_none() {
            dir.destination = None;
        }
        Ok(dir)
    }
}
