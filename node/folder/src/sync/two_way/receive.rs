//! The receiving half of a two-way round: updates the disk to match the merged state, in batches. A file that cannot be
//! written does not hold up the others.

use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_platform as platform;
use p2p_node_util::{io_reason::reason, lock};
use p2p_protocol::two_way::{ContentId, Dot, EntryContent, StateKind};

use super::{
    OpenFolder,
    directories::MAX_SINGLE_SYNCS,
    disk::DirectoryCursor,
    fetch::{FilledSlot, LocalSource, SlotWriter, WrittenEntry},
    git_fetches::{OwnFetches, RepositoryBase},
    metadata::Inheritance,
    overtake::LongTransfer,
    partial::PartialStem,
    record::{DirectoryKey, FileNote, MIN_REUSED_BYTES, RecordChange},
    round::TwoWayRound,
    small_files,
    swap::{FileSwap, displaced_name},
    unblock,
    wanted::WantedFile,
};
use crate::sync::{
    Result,
    intake::{SMALL_BYTES, SmallAllowance},
};

/// The limits of one batch, in files and in bytes. Each batch costs four syncs to disk. After a crash, the batch's
/// files that have no partial file are fetched again.
const BATCH_FILES: usize = 4096;
const BATCH_BYTES: u64 = 128 << 20;
/// How many files are fetched concurrently. Each uses a descriptor and up to 1 MiB, in addition to the readers' shared
/// read-ahead.
const CONCURRENT_FILES: usize = 32;
/// The free space that is reserved for the record, because no change can be sent if the record cannot be written.
const RESERVE_BYTES: u64 = 1 << 20;
/// After this time, receiving yields so that the folder's own changes and commands are handled.
const TURN: Duration = Duration::from_secs(30);
/// Receiving runs for at least this multiple of the time spent on scanning and planning. Each turn plans all remaining
/// files again, so this keeps the time of a first sync linear in the number of files.
const TURN_PER_PLAN: u32 = 20;

type LocalSources = HashMap<ContentId, Arc<LocalSource>>;
type Inheritances = HashMap<DirectoryKey, Arc<Inheritance>>;

/// A planned change to one path whose new file, if it has one, is staged in its slot.
struct StagedStep {
    step: WantedFile,
    slot: u64,
    /// The dots that the record had for this path when the download began.
    replaces: Option<Vec<(Dot, Dot)>>,
    filled: Option<FilledSlot>,
}

type UnfetchedStep = (StagedStep, (SlotWriter, EntryContent));
type WrittenStep = (StagedStep, (SlotWriter, io::Result<WrittenEntry>));
type FetchedStep = Result<StagedStep, (WantedFile, String)>;

impl StagedStep {
    fn with_outcome(self, written: io::Result<impl Into<FilledSlot>>) -> FetchedStep {
        match written {
            Ok(filled) => Ok(Self { filled: Some(filled.into()), ..self }),
            Err(why) => Err((self.step, reason(&why))),
        }
    }

    fn swap(&self) -> FileSwap {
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

enum BatchEnd {
    /// No step of the batch has succeeded.
    Stuck,
    Advanced,
    /// Other rounds have changed the record, so the remaining steps must be planned again.
    Overtaken,
}

impl TwoWayRound<'_> {
    /// Applies remote changes to the disk until no more can be applied. Returns `true` if it stopped early, with work
    /// left.
    pub(super) async fn receive(&mut self) -> Result<bool> {
        let began = Instant::now();
        let mut turn = None;
        let mut allowance = SmallAllowance::default();
        let mut has_placed = false;
        let mut defers = self.order.overtakes.is_none();
        let mut deferred_sizes = HashMap::new();
        loop {
            let (mut wanted, deferred) = self.plan_steps(defers).await?;
            let (deferred_files, deferred_bytes) = self.measure(&deferred, &mut deferred_sizes).await;
            if let Some(transfer) = &self.order.overtakes {
                wanted.retain(|step| transfer.lets_pass(step, &mut allowance));
            } else if deferred.is_empty() && !self.snapshot.is_partial {
                wanted = self.folder.with(move |folder| folder.remove_partials(&wanted).map(|()| wanted)).await?;
            }
            tracing::debug!(files = wanted.len(), "planned what to receive");
            let turn = *turn.get_or_insert_with(|| TURN.max(TURN_PER_PLAN * began.elapsed().max(self.search_time)));
            let bytes = wanted.iter().filter_map(WantedFile::size).fold(deferred_bytes, u64::saturating_add);
            self.order
                .progress
                .send_modify(|progress| progress.total_bytes = Some(progress.bytes.saturating_add(bytes)));
            let mut left = &wanted[..];
            let mut has_advanced = false;
            while !left.is_empty() {
                self.worker.view.send_modify(|view| view.show_work(left.len() as u64 + deferred_files));
                self.show_arriving(left);
                let length = batch_length(left);
                let end = self.take_batch(&left[..length], &wanted).await?;
                left = &left[length..];
                has_advanced |= matches!(end, BatchEnd::Advanced);
                if matches!(end, BatchEnd::Overtaken) || has_advanced && !left.is_empty() && began.elapsed() > turn {
                    lock(&self.folder.0).findings.unwritten += left.len() as u64 + deferred_files;
                    return Ok(true);
                }
            }
            if !has_advanced && deferred.is_empty() {
                self.show_arriving(&[]);
                return Ok(has_placed && allowance.is_used_up);
            }
            has_placed |= has_advanced;
            // If nothing could be written, stop deferring directories, so that unwritable files do not keep the others
            // waiting.
            defers &= has_advanced;
        }
    }

    fn show_arriving(&self, steps: &[WantedFile]) {
        if self.order.overtakes.is_some() {
            return;
        }
        let folder = lock(&self.folder.0);
        let files = steps.iter().filter(|step| step.file.is_some());
        let recorded = files.filter(|step| folder.record.directories.contains_key(&step.directory));
        let paths = recorded.map(|step| super::child_path(&folder.record.path(step.directory), &step.disk_name));
        lock(&self.worker.save_watch).set_arriving(paths);
    }

    /// Returns the total number of files and bytes in the state's `directories`. Each directory is decoded once, and
    /// then cached in `known`.
    async fn measure(&self, directories: &[usize], known: &mut HashMap<usize, (u64, u64)>) -> (u64, u64) {
        let mut files = 0;
        let mut bytes = 0_u64;
        for number in directories {
            let (count, size) = *known.entry(*number).or_insert_with(|| {
                let entries = self.snapshot.layout.directories[*number].parts.iter().flat_map(|part| part.files());
                entries.fold((0, 0), |(count, size), file| (count + 1, file.content.size.saturating_add(size)))
            });
            files += count;
            bytes = bytes.saturating_add(size);
            tokio::task::coop::consume_budget().await;
        }
        (files, bytes)
    }

    /// Arranges the directories, and returns the [steps for the files](OpenFolder::wanted_files).
    async fn plan_steps(&mut self, defers: bool) -> io::Result<(Vec<WantedFile>, Vec<usize>)> {
        let began = tokio::time::Instant::now();
        let layout = self.snapshot.layout.clone();
        let unread = self.worker.direction.unread.clone();
        let plan = self.folder.with(move |folder| {
            // Reset the findings: each pass finds all remaining obstacles again, and an earlier pass may have removed
            // some.
            folder.findings.skipped = unread;
            folder.findings.unwritten = 0;
            if !folder.record.seen.covers(&layout.state.seen) {
                folder.record.change(RecordChange::Seen(layout.state.seen.beyond(&folder.record.seen)));
            }
            let mut targets = folder.arrange(&layout)?;
            folder.remove_directories(&targets.surplus)?;
            targets.surplus.retain(|key| folder.record.directories.contains_key(key));
            Ok(folder.wanted_files(&layout, &targets, defers))
        });
        let wanted = plan.await;
        let resent = std::mem::take(&mut lock(&self.folder.0).findings.resent);
        self.apply_corrected_dates(resent).await?;
        self.search_time = self.search_time.max(began.elapsed());
        wanted
    }

    async fn take_batch(&mut self, batch: &[WantedFile], all: &[WantedFile]) -> Result<BatchEnd> {
        let mut untried = Vec::new();
        for step in batch {
            match step.entry().and_then(|entry| self.worker.direction.failed.get(&entry.dot)) {
                Some(why) => lock(&self.folder.0).note_failed(step, &io::Error::other(why.as_str())),
                None => untried.push(step.clone()),
            }
        }
        // Look for local sources only now: a moved file whose old path had to be freed is in the private directory by
        // this point, and its content is found there.
        let checked = self.folder.with(|folder| {
            let (batch, inheritances) = folder.possible(untried)?;
            Ok((folder.sources(&batch), batch, inheritances))
        });
        let (sources, batch, inheritances) = checked.await?;
        if batch.is_empty() {
            return Ok(BatchEnd::Stuck);
        }
        let has_repository =
            batch.iter().filter_map(WantedFile::entry).any(|entry| entry.content.kind == StateKind::Repository);
        let syncs = platform::SYNCS_TREES && batch.len() <= MAX_SINGLE_SYNCS && !has_repository;
        let count = batch.len();
        let first_slot = lock(&self.folder.0).free_slot();
        let slots = first_slot..first_slot + count as u64;
        let steps = slots.clone().zip(batch).map(|(slot, step)| {
            let replaces = lock(&self.folder.0).dots_at(&step);
            StagedStep { step, slot, replaces, filled: None }
        });
        let fetching = self.fetch_all(steps.collect(), syncs, &sources, &inheritances);
        let (fetched, overtaken) = self.let_others_pass(fetching, |_| LongTransfer::download(all, slots)).await?;

        let mut staged = Vec::new();
        for outcome in fetched {
            match outcome {
                Ok(step) => staged.push(step),
                // The step's directory may no longer be in the record, so leave reporting the failure to the next
                // round.
                Err((step, why)) if overtaken.is_some() => {
                    self.worker.direction.failed.extend(step.entry().map(|entry| (entry.dot, why)))
                }
                Err((step, why)) => self.fail(&step, &io::Error::other(why)),
            }
        }
        if overtaken.is_some() {
            staged = self.still_wanted(staged).await?;
        }
        // Sorting by slot groups the files by directory again.
        staged.sort_by_key(|staged| staged.slot);
        let has_advanced = self.put_in_place(&staged, count, syncs).await?;
        Ok(match overtaken {
            Some(_) => BatchEnd::Overtaken,
            None if has_advanced => BatchEnd::Advanced,
            None => BatchEnd::Stuck,
        })
    }

    /// Returns the `staged` files that are still wanted after other rounds have run, with their updated locations.
    async fn still_wanted(&mut self, staged: Vec<StagedStep>) -> Result<Vec<StagedStep>> {
        if !self.catch_up().await? || !self.snapshot.is_published {
            return Ok(Vec::new());
        }
        let mut staged: HashMap<_, _> =
            staged.into_iter().filter_map(|old| Some((old.step.entry()?.dot, old))).collect();
        let place = |step: &WantedFile| Some((step.directory, step.entry()?.directory, step.disk_name.clone()));
        let mut wanted = Vec::new();
        let mut unfetched = HashSet::new();
        for step in self.plan_steps(false).await?.0 {
            match step.entry().and_then(|entry| staged.remove(&entry.dot)) {
                Some(old) => wanted.push(StagedStep { step, ..old }),
                None => unfetched.extend(place(&step)),
            }
        }
        // If a file was edited again during the download, still write the downloaded version, with its own dots.
        // Otherwise a file that changes continuously would never arrive.
        let folder = lock(&self.folder.0);
        wanted.extend(staged.into_values().filter(|old| {
            place(&old.step).is_some_and(|place| unfetched.contains(&place))
                && folder.dots_at(&old.step) == old.replaces
        }));
        Ok(wanted)
    }

    /// Swaps the `staged` files of a batch of `count` steps into place, and returns whether any swap succeeded.
    async fn put_in_place(&mut self, staged: &[StagedStep], count: usize, are_synced: bool) -> io::Result<bool> {
        let swaps: Vec<_> = staged.iter().map(StagedStep::swap).collect();
        let swapped = self.folder.with(move |folder| {
            // Delete the files of failed steps first. They may have filled the disk, and the record must still be
            // written.
            if swaps.len() < count {
                folder.remove_staged(&swaps)?;
            }
            if are_synced {
                folder.disk.private.sync()?
            } else {
                folder.disk.private.sync_tree()?
            }
            let outcomes = folder.swap_all(&swaps)?;
            if outcomes.iter().any(io::Result::is_err) {
                folder.remove_staged(&[])?;
            }
            Ok(outcomes)
        });
        let outcomes = swapped.await?;
        for (staged, outcome) in staged.iter().zip(&outcomes) {
            if let Err(why) = outcome {
                self.fail(&staged.step, why);
            }
        }
        Ok(outcomes.iter().any(io::Result::is_ok))
    }

    fn fail(&mut self, step: &WantedFile, why: &io::Error) {
        lock(&self.folder.0).note_failed(step, why);
        if !matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) {
            self.worker.direction.failed.extend(step.entry().map(|entry| (entry.dot, reason(why))));
        }
    }

    /// Downloads the new files of `steps` into their slots.
    fn fetch_all(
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

/// Returns how many of the first `steps` form the next batch. Removals get their own batches, because a new file may
/// need the name. Small, medium and large files are batched separately, so that larger files do not delay smaller ones.
fn batch_length(steps: &[WantedFile]) -> usize {
    let class = |step: &WantedFile| step.size().map(|size| (size < MIN_REUSED_BYTES, size < SMALL_BYTES));
    let mut bytes = 0_u64;
    let fits = |step: &&WantedFile| {
        bytes = bytes.saturating_add(step.size().unwrap_or(0));
        bytes <= BATCH_BYTES && class(step) == class(&steps[0])
    };
    steps.iter().take(BATCH_FILES).take_while(fits).count().max(1)
}

impl OpenFolder {
    fn dots_at(&self, step: &WantedFile) -> Option<Vec<(Dot, Dot)>> {
        self.record.file(step.directory, &step.disk_name).map(|note| note.dots.clone())
    }

    fn fetches_at(&self, step: &WantedFile) -> Option<OwnFetches> {
        OwnFetches::of(self.record.file(step.directory, &step.disk_name)?)
    }

    /// Returns the local entry that is likely to share content with the step's new entry.
    fn replaced_by(&self, step: &WantedFile) -> Option<Arc<LocalSource>> {
        let names = [&step.disk_name, &step.entry()?.name];
        let name = names.into_iter().find(|name| self.record.file(step.directory, name).is_some())?;
        Some(LocalSource { directory: Some(self.record.path(step.directory)), name: name.clone(), digest: None }.into())
    }

    fn note_failed(&mut self, step: &WantedFile, why: &io::Error) {
        self.note_unwritten(&self.record.path(step.directory), &step.disk_name, why);
    }

    /// Returns an unused slot number. It is based on the current time, so that it cannot collide with files left behind
    /// by a lost record.
    fn free_slot(&self) -> u64 {
        self.record
            .displaced
            .keys()
            .next_back()
            .map_or(0, |last| last + 1)
            .max(now_milliseconds() * 1000)
            .max(self.busy_slots.end)
    }

    /// Returns how many bytes of disk space incoming files may use.
    pub(super) fn available_bytes(&self) -> io::Result<u64> {
        let space = self.disk.private.disk_space()?;
        Ok(if space.total_bytes == 0 { u64::MAX } else { space.free_bytes.saturating_sub(RESERVE_BYTES) })
    }

    /// Returns the steps that nothing obstructs, so that no file is fetched in vain. Also returns what new files
    /// inherit from each of their directories.
    fn possible(&mut self, mut steps: Vec<WantedFile>) -> io::Result<(Vec<WantedFile>, Inheritances)> {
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
    fn sources(&self, steps: &[WantedFile]) -> LocalSources {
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
