//! Brings the disk to the state, in batches. A file that cannot be written stops no other.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::names::catalogue::now_milliseconds;
use p2p_node_fs::two_way::EntryReader;
use p2p_node_platform as platform;
use p2p_node_util::{io_reason::reason, lock, progress::JobProgress};
use p2p_protocol::two_way::{ContentId, Dot, StateKind, StateLayout};
use tokio::sync::watch;

use super::{
    OpenFolder, SharedFolder,
    directories::MAX_SINGLE_SYNCS,
    fetch::{LocalSource, SlotWriter},
    record::{FileNote, RecordChange},
    swap::{FileSwap, displaced_name},
    wanted::WantedFile,
};

/// A batch costs four syncs, and is fetched again after a crash.
const BATCH_FILES: usize = 1024;
const BATCH_BYTES: u64 = 128 << 20;
/// Files that are fetched at once, each with a descriptor and up to 1 MiB beside the readers' shared read-ahead.
const CONCURRENT_FILES: usize = 32;
/// Room that is left for the record, without which no change could be sent.
const RESERVE_BYTES: u64 = 1 << 20;
/// Size from which an equal file is looked for in the folder.
const MIN_REUSED_BYTES: u64 = 64 << 10;
/// The time after which the folder's own changes and commands get their turn.
const TURN: Duration = Duration::from_secs(30);
/// Each turn plans all that is left. Lasting this many times as long keeps a first sync linear in its files.
const TURN_PER_PLAN: u32 = 20;

/// The second half of a round.
pub(super) struct FolderReceiver<'a> {
    pub(super) folder: &'a SharedFolder,
    pub(super) layout: Arc<StateLayout>,
    pub(super) reader: EntryReader,
    pub(super) progress: &'a watch::Sender<JobProgress>,
    /// The entries that were fetched in vain, and why. They are not fetched again until the caller clears this.
    pub(super) failed: &'a mut HashMap<Dot, String>,
    /// Is told how many files are left.
    pub(super) report: &'a (dyn Fn(u64) + Sync),
}

type LocalSources = HashMap<ContentId, Arc<LocalSource>>;

impl FolderReceiver<'_> {
    /// Takes steps until none is possible. Returns whether it has stopped earlier.
    pub(super) async fn run(&mut self) -> io::Result<bool> {
        let began = Instant::now();
        let skipped = lock(&self.folder.0).findings.skipped.clone();
        let mut turn = None;
        loop {
            let (layout, skipped) = (self.layout.clone(), skipped.clone());
            let plan = self.folder.with(move |folder| {
                // Each pass finds all obstacles again, and an earlier one may have removed some.
                folder.findings.skipped = skipped;
                folder.findings.unwritten = 0;
                if !folder.record.seen.covers(&layout.state.seen) {
                    folder.record.change(RecordChange::Seen(layout.state.seen.beyond(&folder.record.seen)));
                }
                let mut targets = folder.arrange(&layout)?;
                folder.remove_directories(&targets.surplus)?;
                targets.surplus.retain(|key| folder.record.directories.contains_key(key));
                Ok(folder.wanted_files(&layout, &targets))
            });
            let wanted = plan.await?;
            tracing::debug!(files = wanted.len(), "planned what to receive");
            let turn = *turn.get_or_insert_with(|| TURN.max(TURN_PER_PLAN * began.elapsed()));
            let bytes = wanted.iter().filter_map(WantedFile::size).fold(0, u64::saturating_add);
            self.progress.send_modify(|progress| progress.total_bytes = Some(progress.bytes.saturating_add(bytes)));
            let mut left = &wanted[..];
            let mut sources = None;
            let mut has_advanced = false;
            while !left.is_empty() {
                (self.report)(left.len() as u64);
                if has_advanced && began.elapsed() > turn {
                    lock(&self.folder.0).findings.unwritten += left.len() as u64;
                    return Ok(true);
                }
                // By now a moved file that could not wait is in the private directory, and its bytes are found there.
                if sources.is_none() && left[0].file.is_some() {
                    sources = Some(lock(&self.folder.0).sources(left));
                }
                let (batch, rest) = left.split_at(batch_length(left));
                has_advanced |= self.take(batch.to_vec(), sources.as_ref()).await?;
                left = rest;
            }
            if !has_advanced {
                return Ok(false);
            }
        }
    }

    /// Takes a batch of steps, and returns whether any has succeeded.
    async fn take(&mut self, mut batch: Vec<WantedFile>, sources: Option<&LocalSources>) -> io::Result<bool> {
        batch.retain(|step| {
            let known = step.file.as_ref().and_then(|(_, file)| self.failed.get(&file.entry().dot));
            known.inspect(|why| lock(&self.folder.0).note_failed(step, &io::Error::other(why.as_str()))).is_none()
        });
        let batch = self.folder.with(|folder| folder.possible(batch)).await?;
        if batch.is_empty() {
            return Ok(false);
        }
        let is_repository =
            |step: &WantedFile| step.file.iter().any(|(_, of)| of.content().kind == StateKind::Repository);
        let syncs = !platform::SYNCS_TREES || batch.len() <= MAX_SINGLE_SYNCS && !batch.iter().any(is_repository);
        let count = batch.len();
        let first_slot = lock(&self.folder.0).free_slot();
        let fetched =
            stream::iter((first_slot..).zip(batch)).map(|(slot, step)| self.fetch(step, slot, syncs, sources));
        let mut steps = Vec::new();
        let mut swaps = Vec::new();
        for (step, swap) in fetched.buffer_unordered(CONCURRENT_FILES).collect::<Vec<_>>().await {
            match swap {
                Ok(swap) => {
                    steps.push(step);
                    swaps.push(swap);
                }
                Err(why) => self.fail(&step, &io::Error::other(reason(&why))),
            }
        }
        let swapped = self.folder.with(move |folder| {
            // A file that has filled the disk must go before the record is written.
            if swaps.len() < count {
                folder.remove_staged(&swaps)?;
            }
            if syncs {
                folder.disk.private.sync()?
            } else {
                folder.disk.private.sync_tree()?
            }
            let outcomes = folder.swap_all(&swaps)?;
            if outcomes.iter().any(Result::is_err) {
                folder.remove_staged(&[])?;
            }
            Ok(outcomes)
        });
        let outcomes = swapped.await?;
        for (step, outcome) in steps.iter().zip(&outcomes) {
            outcome.as_ref().err().into_iter().for_each(|why| self.fail(step, why));
        }
        Ok(outcomes.iter().any(Result::is_ok))
    }

    fn fail(&mut self, step: &WantedFile, why: &io::Error) {
        lock(&self.folder.0).note_failed(step, why);
        if !matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) {
            self.failed.extend(step.file.iter().map(|(_, file)| (file.entry().dot, reason(why))));
        }
    }

    async fn fetch(
        &self,
        step: WantedFile,
        slot: u64,
        syncs: bool,
        sources: Option<&LocalSources>,
    ) -> (WantedFile, io::Result<FileSwap>) {
        let swap = FileSwap {
            slot,
            directory: step.directory,
            disk_name: step.disk_name.clone(),
            new: None,
            logs: Vec::new(),
        };
        let Some((name, file)) = &step.file else { return (step, Ok(swap)) };
        let content = file.content();
        self.progress.send_modify(|progress| progress.current = Some(name.clone()));
        let writer = SlotWriter {
            disk: lock(&self.folder.0).disk.clone(),
            reader: self.reader.clone(),
            progress: self.progress.clone(),
            source: sources.and_then(|sources| sources.get(&content.id)).cloned(),
            kind: content.kind,
            slot,
            syncs,
        };
        let swap = writer.write(content).await.map(|digest| FileSwap {
            new: Some(FileNote { digest: Some(digest), ..FileNote::of(file, name, &step.disk_name) }),
            logs: content.logs.iter().map(|(log, _)| *log).collect(),
            ..swap
        });
        (step, swap)
    }
}

/// Removals have batches of their own, because a new file may need the name.
fn batch_length(steps: &[WantedFile]) -> usize {
    let mut bytes = 0_u64;
    let fits = |step: &&WantedFile| {
        bytes = bytes.saturating_add(step.size().unwrap_or(0));
        bytes <= BATCH_BYTES && step.file.is_some() == steps[0].file.is_some()
    };
    steps.iter().take(BATCH_FILES).take_while(fits).count().max(1)
}

impl OpenFolder {
    fn note_failed(&mut self, step: &WantedFile, why: &io::Error) {
        self.note_unwritten(&self.record.path(step.directory), &step.disk_name, why);
    }

    /// The date keeps it apart from the files that a lost record has left.
    fn free_slot(&self) -> u64 {
        self.record.displaced.keys().next_back().map_or(0, |last| last + 1).max(now_milliseconds() * 1000)
    }

    /// Returns the bytes that arriving files may take.
    pub(super) fn room(&self) -> io::Result<u64> {
        let space = self.disk.private.disk_space()?;
        Ok(if space.total_bytes == 0 { u64::MAX } else { space.free_bytes.saturating_sub(RESERVE_BYTES) })
    }

    /// Returns the steps that nothing is in the way of, so that no file is fetched in vain.
    fn possible(&mut self, mut steps: Vec<WantedFile>) -> io::Result<Vec<WantedFile>> {
        let block_bytes = self.disk.private.disk_space()?.block_bytes;
        let bytes_of = |step: &WantedFile| step.size().map_or(0, |size| size.saturating_add(block_bytes));
        let lacking = steps.iter().map(bytes_of).fold(0, u64::saturating_add).saturating_sub(self.room()?);
        if lacking > 0 {
            // The next round finds the changed ones again.
            self.examine_displaced(lacking);
        }
        let mut room = self.room()?;
        steps.retain(|step| {
            let checked = self.check_replaceable(step.directory, &step.disk_name).and_then(|_| {
                let rest = room.checked_sub(bytes_of(step));
                room = rest.ok_or_else(|| io::Error::other("the disk has no space for it"))?;
                Ok(())
            });
            checked.inspect_err(|why| self.note_failed(step, why)).is_ok()
        });
        Ok(steps)
    }

    /// Finds the entries on this disk that have bytes which the `steps` need.
    fn sources(&self, steps: &[WantedFile]) -> LocalSources {
        let mut sources = LocalSources::new();
        let mut needed = HashSet::new();
        for (step, content) in steps.iter().filter_map(|step| Some((step, step.file.as_ref()?.1.content()))) {
            if content.kind == StateKind::Repository {
                let directory = Some(self.record.path(step.directory));
                sources.insert(content.id, LocalSource { directory, name: ".git".to_owned(), digest: None }.into());
            } else if content.size >= MIN_REUSED_BYTES && content.logs.is_empty() {
                needed.insert(content.id);
            }
        }
        if needed.is_empty() {
            return sources;
        }
        for (slot, file) in self.record.displaced.iter().filter(|(_, file)| needed.remove(&file.note.id)) {
            let source = LocalSource { directory: None, name: displaced_name(*slot), digest: file.note.digest };
            sources.insert(file.note.id, source.into());
        }
        for (key, noted) in &self.record.directories {
            for (name, note) in
                noted.files.iter().filter(|(_, note)| note.size >= MIN_REUSED_BYTES && needed.remove(&note.id))
            {
                let source =
                    LocalSource { directory: Some(self.record.path(*key)), name: name.clone(), digest: note.digest };
                sources.insert(note.id, source.into());
            }
        }
        sources
    }
}
