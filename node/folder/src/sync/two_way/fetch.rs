//! The sixth phase of a round: downloads a batch of the planned files into slots.

pub(crate) mod git_fetches;
pub(crate) mod partial;
pub(crate) mod slot;
pub(crate) mod small_files;

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    io,
    ops::Range,
    sync::Arc,
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_content::{export::supports_holes, scanner::TWO_WAY_DIRECTORY};
use p2p_node_platform as platform;
use p2p_node_util::io_reason::reason;
use p2p_protocol::two_way::{ContentId, Dot, EntryContent, StateKind};

use self::{
    git_fetches::OwnFetches,
    partial::{PartialStem, partial_bytes},
    slot::{FilledSlot, LocalSource, SlotWriter, WrittenEntry},
};
use super::{
    context::RoundContext,
    disk::{DirectoryCursor, displaced_name, metadata::Inheritance},
    folder::{MAX_SINGLE_SYNCS, OpenFolder},
    inventory::{DirectoryKey, FileNote, FileSwap, MIN_REUSED_BYTES, RepositoryBase},
    plan::wanted::WantedFile,
    scan::displaced::examine_displaced,
};
use crate::sync::{Result, intake::SMALL_BYTES, unblock};

/// How many files are fetched concurrently. Each uses a descriptor and up to 1 MiB, in addition to the readers' shared
/// read-ahead.
const CONCURRENT_FILES: usize = 32;

type LocalSources = HashMap<ContentId, Arc<LocalSource>>;

type SparseSizes = HashMap<ContentId, u64>;

type Inheritances = HashMap<DirectoryKey, Arc<Inheritance>>;

/// A planned change to one path whose new file, if it has one, is staged in its slot.
pub(crate) struct StagedStep {
    pub(crate) step: WantedFile,
    pub(crate) slot: u64,
    /// The dots that the inventory had for this path when the download began.
    pub(crate) replaces: Option<Vec<(Dot, Dot)>>,
    pub(crate) filled: Option<FilledSlot>,
}

type UnfetchedStep = (StagedStep, (SlotWriter, EntryContent));

type WrittenStep = (StagedStep, (SlotWriter, io::Result<WrittenEntry>));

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

/// Whether a download of a large file can resume after an interruption.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartialFiles {
    Kept,
    /// The partial files are left alone, because another download may be writing them.
    Unused,
}

/// A batch of files that are being downloaded.
pub(crate) struct Download {
    pub(crate) slots: Range<u64>,
    /// Whether each file is synced to disk as it is written.
    syncs: bool,
}

/// A batch whose new files are in their slots.
pub(crate) struct FetchedBatch {
    /// The steps that have succeeded so far, grouped by directory.
    pub(crate) staged: Vec<StagedStep>,
    pub(crate) has_failures: bool,
    pub(crate) are_synced: bool,
}

impl Download {
    /// Reports the failed steps, and keeps the others.
    pub(crate) fn finish(self, round: &mut RoundContext<'_>, fetched: Vec<FetchedStep>) -> FetchedBatch {
        let mut staged = Vec::new();
        for outcome in fetched {
            match outcome {
                Ok(step) => staged.push(step),
                Err((step, why)) => fail(round, &step, &io::Error::other(why)),
            }
        }
        self.with_staged(staged)
    }

    pub(crate) fn with_staged(self, mut staged: Vec<StagedStep>) -> FetchedBatch {
        staged.sort_by_key(|staged| staged.slot);
        FetchedBatch { has_failures: staged.len() < self.slots.count(), staged, are_synced: self.syncs }
    }
}

/// Begins to download those steps of `batch` that nothing obstructs, if there are any. The returned future does the
/// work, and borrows nothing.
pub(crate) async fn begin_download(
    round: &RoundContext<'_>,
    batch: &[WantedFile],
    partials: PartialFiles,
) -> Result<Option<(Download, BoxFuture<'static, Vec<FetchedStep>>)>> {
    let mut untried = Vec::new();
    for step in batch {
        match step.entry().and_then(|entry| round.worker.direction.failed.get(&entry.dot)) {
            Some(why) => note_failed(&mut round.locked(), step, &io::Error::other(why.as_str())),
            None => untried.push(step.clone()),
        }
    }
    let sparse = sparse_sizes(round, &untried).await?;
    // Look for local sources only now: a moved file whose old path had to be freed is in the private directory by
    // this point, and its content is found there.
    let checked = round.folder.with(move |folder| {
        let (batch, inheritances) = possible(folder, untried, &sparse)?;
        Ok((local_sources(folder, &batch), batch, inheritances))
    });
    let (sources, batch, inheritances) = checked.await?;
    if batch.is_empty() {
        return Ok(None);
    }
    let has_repository =
        batch.iter().filter_map(WantedFile::entry).any(|entry| entry.content.kind == StateKind::Repository);
    let syncs = platform::SYNCS_TREES && batch.len() <= MAX_SINGLE_SYNCS && !has_repository;
    let first_slot = free_slot(&round.locked());
    let slots = first_slot..first_slot + batch.len() as u64;
    let steps = slots.clone().zip(batch).map(|(slot, step)| {
        let replaces = dots_at(&round.locked(), &step);
        StagedStep { step, slot, replaces, filled: None }
    });
    let fetching = fetch_all(round, steps.collect(), syncs, partials, &sources, &inheritances);
    Ok(Some((Download { slots, syncs }, fetching)))
}

/// Reports a failed step. The step waits for the next retry, unless the user's own change made it fail.
pub(crate) fn fail(round: &mut RoundContext<'_>, step: &WantedFile, why: &io::Error) {
    note_failed(&mut round.locked(), step, why);
    if !matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) {
        round.worker.direction.failed.extend(step.entry().map(|entry| (entry.dot, reason(why))));
    }
}

/// Downloads the new files of `steps` into their slots.
fn fetch_all(
    round: &RoundContext<'_>,
    steps: Vec<StagedStep>,
    syncs: bool,
    partials: PartialFiles,
    sources: &LocalSources,
    inheritances: &Inheritances,
) -> BoxFuture<'static, Vec<FetchedStep>> {
    let disk = round.locked().disk.clone();
    let mut done = Vec::new();
    let mut small = Vec::new();
    let mut large = Vec::new();
    let bytes = steps.iter().filter_map(|staged| staged.step.size()).fold(0, u64::saturating_add);
    for staged in steps {
        let Some(content) = staged.step.entry().map(|entry| entry.content.clone()) else {
            done.push(Ok(staged));
            continue;
        };
        let is_small = small_files::is_small(&content);
        let writer = SlotWriter {
            disk: disk.clone(),
            reader: round.snapshot.reader.clone(),
            progress: round.order.progress.clone(),
            equal: sources.get(&content.id).filter(|_| content.kind == StateKind::File).cloned(),
            replaced: (!is_small).then(|| replaced_by(&round.locked(), &staged.step)).flatten(),
            fetches: fetches_at(&round.locked(), &staged.step),
            partial: (!is_small && partials == PartialFiles::Kept).then(|| PartialStem::of(&staged.step)),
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

async fn fetch_one((staged, (writer, content)): UnfetchedStep) -> WrittenStep {
    writer.progress.send_modify(|progress| progress.current = Some(staged.step.disk_name.clone()));
    let members = writer.write(&content).await;
    (staged, (writer, members))
}

/// Moves the downloaded files from their partial files into their slots. This is done only once the whole batch is
/// written, because slots do not survive a restart.
async fn fill_slots(written: Vec<WrittenStep>) -> Vec<FetchedStep> {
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

async fn fetch_group(group: Vec<UnfetchedStep>) -> Vec<FetchedStep> {
    let (steps, files): (Vec<_>, Vec<_>) = group.into_iter().unzip();
    let progress = files[0].0.progress.clone();
    let outcomes = small_files::write_group(files).await;
    progress.send_modify(|progress| {
        progress.bytes += steps.iter().filter_map(|staged| staged.step.size()).sum::<u64>();
        progress.current = Some(steps[0].step.disk_name.clone());
    });
    steps.into_iter().zip(outcomes).map(|(staged, outcome)| staged.with_outcome(outcome)).collect()
}

pub(crate) fn dots_at(folder: &OpenFolder, step: &WantedFile) -> Option<Vec<(Dot, Dot)>> {
    folder.inventory.file(step.directory, &step.disk_name).map(|note| note.dots.clone())
}

fn fetches_at(folder: &OpenFolder, step: &WantedFile) -> Option<OwnFetches> {
    OwnFetches::of(folder.inventory.file(step.directory, &step.disk_name)?)
}

/// Returns the local entry that is likely to share content with the step's new entry.
fn replaced_by(folder: &OpenFolder, step: &WantedFile) -> Option<Arc<LocalSource>> {
    let names = [&step.disk_name, &step.entry()?.name];
    let name = names.into_iter().find(|name| folder.inventory.file(step.directory, name).is_some())?;
    Some(
        LocalSource { directory: Some(folder.inventory.path(step.directory)), name: name.clone(), digest: None }.into(),
    )
}

fn note_failed(folder: &mut OpenFolder, step: &WantedFile, why: &io::Error) {
    folder.note_unwritten(&folder.inventory.path(step.directory), &step.disk_name, why);
}

/// Returns an unused slot number. It is based on the current time, so that it cannot collide with files left behind
/// by a lost inventory.
fn free_slot(folder: &OpenFolder) -> u64 {
    folder
        .inventory
        .displaced
        .keys()
        .next_back()
        .map_or(0, |last| last + 1)
        .max(now_milliseconds() * 1000)
        .max(folder.busy_slots.end)
}

/// Returns the space that the large files of the `steps` need, given that their runs of zeros become holes. That takes
/// further reads, so nothing is returned if the files fit anyway.
async fn sparse_sizes(round: &RoundContext<'_>, steps: &[WantedFile]) -> Result<SparseSizes> {
    let contents = steps.iter().filter_map(WantedFile::entry).map(|entry| &entry.content);
    let large = Vec::from_iter(contents.filter(|content| content.size >= SMALL_BYTES && content.logs.is_empty()));
    let mut sizes = SparseSizes::new();
    if large.is_empty() {
        return Ok(sizes);
    }
    let bytes = steps.iter().filter_map(WantedFile::size).fold(0, u64::saturating_add);
    let probed = round.folder.with(move |folder| {
        let block_bytes = folder.disk.private.disk_space()?.block_bytes;
        let is_tight = bytes >= folder.available_bytes()? / 2;
        Ok((is_tight && supports_holes(&folder.watcher.root.join(TWO_WAY_DIRECTORY))).then_some(block_bytes))
    });
    let Some(block_bytes) = probed.await? else { return Ok(sizes) };
    for content in large {
        let needed = round.snapshot.reader.sparse_bytes(content.node, block_bytes).await;
        sizes.extend(needed.map(|bytes| (content.id, bytes)));
    }
    Ok(sizes)
}

/// Returns the steps that nothing obstructs, so that no file is fetched in vain. Also returns what new files
/// inherit from each of their directories.
fn possible(
    folder: &mut OpenFolder,
    mut steps: Vec<WantedFile>,
    sparse: &SparseSizes,
) -> io::Result<(Vec<WantedFile>, Inheritances)> {
    let block_bytes = folder.disk.private.disk_space()?.block_bytes;
    let bytes_of = |folder: &OpenFolder, step: &WantedFile| match step.size() {
        Some(size) if size < MIN_REUSED_BYTES => size + block_bytes,
        Some(size) => {
            let needed = step.entry().and_then(|entry| sparse.get(&entry.content.id)).map_or(size, |bytes| *bytes);
            needed.saturating_add(block_bytes).saturating_sub(partial_bytes(folder, step))
        }
        None => 0,
    };
    let lacking = steps
        .iter()
        .map(|step| bytes_of(folder, step))
        .fold(0, u64::saturating_add)
        .saturating_sub(folder.available_bytes()?);
    if lacking > 0 {
        // Free space by deleting displaced files. Those that have changed can be ignored here, because the next
        // round finds them again.
        examine_displaced(folder, lacking);
    }
    let mut available = folder.available_bytes()?;
    let mut cursor = DirectoryCursor::default();
    let mut inheritances = Inheritances::new();
    steps.retain(|step| {
        let checked = folder.check_replaceable(step.directory, &step.disk_name, &mut cursor).and_then(|(above, _)| {
            if let Entry::Vacant(unknown) = inheritances.entry(step.directory) {
                unknown.insert(Inheritance::of(&above)?.into());
            }
            let rest = available.checked_sub(bytes_of(folder, step));
            available = rest.ok_or_else(|| io::Error::other("the disk has no space for it"))?;
            Ok(())
        });
        checked.inspect_err(|why| note_failed(folder, step, why)).is_ok()
    });
    Ok((steps, inheritances))
}

/// Finds local files with the same content as the new files of the `steps`.
fn local_sources(folder: &OpenFolder, steps: &[WantedFile]) -> LocalSources {
    let mut sources = LocalSources::new();
    let contents = steps.iter().filter_map(WantedFile::entry).map(|entry| &entry.content);
    let files = contents.filter(|content| content.size >= MIN_REUSED_BYTES && content.logs.is_empty());
    let mut needed: HashSet<_> = files.map(|content| content.id).collect();
    if needed.is_empty() {
        return sources;
    }
    for (slot, file) in folder.inventory.displaced.iter().filter(|(_, file)| needed.remove(&file.note.id)) {
        let source = LocalSource { directory: None, name: displaced_name(*slot), digest: file.note.digest };
        sources.insert(file.note.id, source.into());
    }
    for (key, name, note) in needed.iter().filter_map(|id| folder.inventory.find_content(id)) {
        let source = LocalSource { directory: Some(folder.inventory.path(key)), name, digest: note.digest };
        sources.insert(note.id, source.into());
    }
    sources
}
