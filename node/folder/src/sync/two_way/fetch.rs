//! The sixth phase of a round: downloads a batch of the planned files into slots.

pub(crate) mod git_fetches;
pub(crate) mod partial;
pub(crate) mod slot;
pub(crate) mod small_files;

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    io,
    sync::Arc,
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_util::{io_reason::reason, lock};
use p2p_protocol::two_way::{ContentId, Dot, EntryContent, StateKind};

use self::{
    git_fetches::OwnFetches,
    partial::PartialStem,
    slot::{FilledSlot, LocalSource, SlotWriter, WrittenEntry},
};
use super::{
    context::TwoWayRound,
    disk::{DirectoryCursor, displaced_name, metadata::Inheritance},
    folder::OpenFolder,
    plan::wanted::WantedFile,
    record::{DirectoryKey, FileNote, FileSwap, MIN_REUSED_BYTES, RepositoryBase},
};
use crate::sync::{Result, intake::SMALL_BYTES, unblock};

/// How many files are fetched concurrently. Each uses a descriptor and up to 1 MiB, in addition to the readers' shared
/// read-ahead.
pub(crate) const CONCURRENT_FILES: usize = 32;

pub(crate) type LocalSources = HashMap<ContentId, Arc<LocalSource>>;

pub(crate) type Inheritances = HashMap<DirectoryKey, Arc<Inheritance>>;

/// A planned change to one path whose new file, if it has one, is staged in its slot.
pub(crate) struct StagedStep {
    pub(crate) step: WantedFile,
    pub(crate) slot: u64,
    /// The dots that the record had for this path when the download began.
    pub(crate) replaces: Option<Vec<(Dot, Dot)>>,
    pub(crate) filled: Option<FilledSlot>,
}

pub(crate) type UnfetchedStep = (StagedStep, (SlotWriter, EntryContent));

pub(crate) type WrittenStep = (StagedStep, (SlotWriter, io::Result<WrittenEntry>));

pub(crate) type FetchedStep = Result<StagedStep, (WantedFile, String)>;

impl StagedStep {
    pub(crate) fn with_outcome(self, written: io::Result<impl Into<FilledSlot>>) -> FetchedStep {
        match written {
            Ok(filled) => Ok(Self { filled: Some(filled.into()), ..self }),
            Err(why) => Err((self.step, reason(&why))),
        }
    }

    pub(crate) fn swap(&self) -> FileSwap {
        let WantedFile { directory, disk_name, file } = &self.step;
        FileSwap {
            slot: self.slot,
            directory: *directory,
            disk_name: disk_name.clone(),
            new: file.as_ref().map(|(name, file)| FileNote {
                digest: self.filled.map(|filled| filled.digest),
                base: self.filled.and_then(|filled| RepositoryBase::of(file.content(), filled)),
                ..FileNote::of(file, name, disk_name)
            }),
            logs: file.iter().flat_map(|(_, file)| &file.content().logs).map(|(log, _)| *log).collect(),
        }
    }
}

pub(crate) async fn fetch_one((staged, (writer, content)): UnfetchedStep) -> WrittenStep {
    writer.progress.send_modify(|progress| progress.current = Some(staged.step.disk_name.clone()));
    let members = writer.write(&content).await;
    (staged, (writer, members))
}

/// Moves the downloaded files from their partial files into their slots. This is done only once the whole batch is
/// written, because slots do not survive a restart.
pub(crate) async fn fill_slots(written: Vec<WrittenStep>) -> Vec<FetchedStep> {
    if written.is_empty() {
        return Vec::new();
    }
    let (steps, entries): (Vec<_>, Vec<_>) = written.into_iter().unzip();
    let filled =
        unblock(move || Ok(Vec::from_iter(entries.into_iter().map(|(writer, members)| writer.fill_slot(&members?)))));
    match filled.await {
        Ok(digests) => steps.into_iter().zip(digests).map(|(staged, digest)| staged.with_outcome(digest)).collect(),
        Err(why) => steps.into_iter().map(|staged| Err((staged.step, reason(&why)))).collect(),
    }
}

pub(crate) async fn fetch_group(group: Vec<UnfetchedStep>) -> Vec<FetchedStep> {
    let (steps, files): (Vec<_>, Vec<_>) = group.into_iter().unzip();
    let progress = files[0].0.progress.clone();
    let outcomes = small_files::write_group(files).await;
    progress.send_modify(|progress| {
        progress.bytes += steps.iter().filter_map(|staged| staged.step.size()).sum::<u64>();
        progress.current = Some(steps[0].step.disk_name.clone());
    });
    steps.into_iter().zip(outcomes).map(|(staged, outcome)| staged.with_outcome(outcome)).collect()
}

impl OpenFolder {
    pub(crate) fn dots_at(&self, step: &WantedFile) -> Option<Vec<(Dot, Dot)>> {
        self.record.file(step.directory, &step.disk_name).map(|note| note.dots.clone())
    }

    pub(crate) fn fetches_at(&self, step: &WantedFile) -> Option<OwnFetches> {
        OwnFetches::of(self.record.file(step.directory, &step.disk_name)?)
    }

    /// Returns the local entry that is likely to share content with the step's new entry.
    pub(crate) fn replaced_by(&self, step: &WantedFile) -> Option<Arc<LocalSource>> {
        let names = [&step.disk_name, &step.entry()?.name];
        let name = names.into_iter().find(|name| self.record.file(step.directory, name).is_some())?;
        Some(LocalSource { directory: Some(self.record.path(step.directory)), name: name.clone(), digest: None }.into())
    }

    pub(crate) fn note_failed(&mut self, step: &WantedFile, why: &io::Error) {
        self.note_unwritten(&self.record.path(step.directory), &step.disk_name, why);
    }

    /// Returns an unused slot number. It is based on the current time, so that it cannot collide with files left behind
    /// by a lost record.
    pub(crate) fn free_slot(&self) -> u64 {
        self.record
            .displaced
            .keys()
            .next_back()
            .map_or(0, |last| last + 1)
            .max(now_milliseconds() * 1000)
            .max(self.busy_slots.end)
    }

    /// Returns the steps that nothing obstructs, so that no file is fetched in vain. Also returns what new files
    /// inherit from each of their directories.
    pub(crate) fn possible(&mut self, mut steps: Vec<WantedFile>) -> io::Result<(Vec<WantedFile>, Inheritances)> {
        let block_bytes = self.disk.private.disk_space()?.block_bytes;
        let bytes_of = |folder: &Self, step: &WantedFile| match step.size() {
            Some(size) if size < MIN_REUSED_BYTES => size + block_bytes,
            Some(size) => size.saturating_add(block_bytes).saturating_sub(folder.partial_bytes(step)),
            None => 0,
        };
        let lacking = steps
            .iter()
            .map(|step| bytes_of(self, step))
            .fold(0, u64::saturating_add)
            .saturating_sub(self.available_bytes()?);
        if lacking > 0 {
            // Free space by deleting displaced files. Those that have changed can be ignored here, because the next
            // round finds them again.
            self.examine_displaced(lacking);
        }
        let mut available = self.available_bytes()?;
        let mut cursor = DirectoryCursor::default();
        let mut inheritances = Inheritances::new();
        steps.retain(|step| {
            let checked =
                self.check_replaceable(step.directory, &step.disk_name, &mut cursor).and_then(|(above, _)| {
                    if let Entry::Vacant(unknown) = inheritances.entry(step.directory) {
                        unknown.insert(Inheritance::of(&above)?.into());
                    }
                    let rest = available.checked_sub(bytes_of(self, step));
                    available = rest.ok_or_else(|| io::Error::other("the disk has no space for it"))?;
                    Ok(())
                });
            checked.inspect_err(|why| self.note_failed(step, why)).is_ok()
        });
        Ok((steps, inheritances))
    }

    /// Finds local files with the same content as the new files of the `steps`.
    pub(crate) fn sources(&self, steps: &[WantedFile]) -> LocalSources {
        let mut sources = LocalSources::new();
        let contents = steps.iter().filter_map(WantedFile::entry).map(|entry| &entry.content);
        let files = contents.filter(|content| content.size >= MIN_REUSED_BYTES && content.logs.is_empty());
        let mut needed: HashSet<_> = files.map(|content| content.id).collect();
        if needed.is_empty() {
            return sources;
        }
        for (slot, file) in self.record.displaced.iter().filter(|(_, file)| needed.remove(&file.note.id)) {
            let source = LocalSource { directory: None, name: displaced_name(*slot), digest: file.note.digest };
            sources.insert(file.note.id, source.into());
        }
        for (key, name, note) in needed.iter().filter_map(|id| self.record.find_content(id)) {
            let source = LocalSource { directory: Some(self.record.path(key)), name, digest: note.digest };
            sources.insert(note.id, source.into());
        }
        sources
    }
}

impl TwoWayRound<'_> {
    /// Downloads the new files of `steps` into their slots.
    pub(crate) fn fetch_all(
        &self,
        steps: Vec<StagedStep>,
        syncs: bool,
        sources: &LocalSources,
        inheritances: &Inheritances,
    ) -> BoxFuture<'static, Vec<FetchedStep>> {
        let disk = lock(&self.folder.0).disk.clone();
        let mut done = Vec::new();
        let mut small = Vec::new();
        let mut large = Vec::new();
        let is_overtaking = self.order.overtakes.is_some();
        let bytes = steps.iter().filter_map(|staged| staged.step.size()).fold(0, u64::saturating_add);
        for staged in steps {
            let Some(content) = staged.step.entry().map(|entry| entry.content.clone()) else {
                done.push(Ok(staged));
                continue;
            };
            let is_small = small_files::is_small(&content);
            let writer = SlotWriter {
                disk: disk.clone(),
                reader: self.snapshot.reader.clone(),
                progress: self.order.progress.clone(),
                equal: sources.get(&content.id).filter(|_| content.kind == StateKind::File).cloned(),
                replaced: (!is_small).then(|| lock(&self.folder.0).replaced_by(&staged.step)).flatten(),
                fetches: lock(&self.folder.0).fetches_at(&staged.step),
                partial: (!is_small && !is_overtaking).then(|| PartialStem::of(&staged.step)),
                is_bulk: bytes >= SMALL_BYTES,
                kind: content.kind,
                inheritance: inheritances[&staged.step.directory].clone(),
                slot: staged.slot,
                syncs,
            };
            let queue = if is_small { &mut small } else { &mut large };
            queue.push((staged, (writer, content)));
        }
        async move {
            let groups = stream::iter(small).chunks(small_files::GROUP_FILES).map(fetch_group);
            done.extend(groups.buffer_unordered(small_files::CONCURRENT_GROUPS).concat().await);
            let written = stream::iter(large).map(fetch_one).buffer_unordered(CONCURRENT_FILES).collect().await;
            done.extend(fill_slots(written).await);
            done
        }
        .boxed()
    }
}
