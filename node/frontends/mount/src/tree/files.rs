//! Opens, reads, writes and saves files. An open file consists of the content that it was opened with, plus the writes
//! since its last save.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use p2p_node_platform::FileTime;
use p2p_node_util::boxed;
use p2p_node_vfs::drive::{
    DriveEntry, DriveKind, DrivePath, DriveStatus, FileDraft, FilePatch, FileToken, LEAF_BYTES, MAX_FILE_BYTES,
    SavedFile, file_time_now,
};
use tokio::time::{Instant, sleep};

use super::{
    AttributeChanges, InodeStatus, MountState, MountedTree,
    turns::MountPlace::{Entry, Inode},
};
use crate::{
    InodeId, MountFault, MountFaultKind, Result,
    inodes::{InodeStanding, slot},
    wire::MountRequest,
};

/// Maximum memory for the buffered writes of one file. Beyond it, the writes are staged in the daemon.
const MAX_PATCH_BYTES: u64 = 16 << 20;
/// Maximum memory for the buffered writes of all files. Beyond it, each file may still buffer one leaf chunk.
const MAX_PATCHES_BYTES: u64 = 64 << 20;
/// How long a refused `open` is remembered. The kernel repeats the call after a new lookup, which takes less time than
/// this.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
const DAEMON_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping daemon is held back for files that are still open for writing. At a shutdown their programs are
/// told to stop at the same moment, and many then write their last bytes.
const LAST_WRITES_TIME: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long writes to an open file, such as a log or a document, normally stay unsaved. Linux keeps dirty pages for the
/// same time.
const PROMPT_WRITE_BACK: Duration = Duration::from_secs(30);

/// What a file is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // The names document the variants.
pub enum OpenMode {
    Read,
    Write,
}

/// Which of its cached data the kernel may keep when a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageState {
    /// Both the cached pages and the attributes may be kept.
    Valid,
    /// Only the attributes may be kept.
    Unknown,
    /// Neither the cached pages nor the attributes may be kept.
    Outdated,
}

/// An `open` that was refused as stale, and that the kernel is about to repeat once.
#[derive(Debug)]
pub(super) struct RefusedOpen {
    thread: u32,
    slot: u64,
    at: Instant,
}

/// The state of an open file, shared by all handles of its inode.
#[derive(Clone, Debug)]
pub(super) struct MountedFile {
    handles: usize,
    writers: usize,
    pub(super) was_written: bool,
    pub(super) opened: FileTime,
    unsaved_since: Option<Instant>,
    status: DriveStatus,
    seen: Option<FileToken>,
    base: Option<Arc<FileToken>>,
    patch: FilePatch,
    /// The conflicted copy that receives this file's saves, because another writer has changed the file itself.
    pub(super) copy_name: Option<String>,
}

impl MountedFile {
    fn new(DriveEntry { status, content, .. }: DriveEntry) -> Self {
        Self {
            handles: 0,
            writers: 0,
            was_written: false,
            opened: file_time_now(),
            unsaved_since: content.is_none().then(Instant::now),
            status,
            base: content.clone().map(Arc::new),
            seen: content,
            patch: FilePatch::new(status.size),
            copy_name: None,
        }
    }

    pub(super) fn status(&self) -> DriveStatus {
        DriveStatus { size: self.patch.size(), ..self.status }
    }

    pub(super) fn is_unsaved(&self) -> bool {
        self.unsaved_since.is_some()
    }

    /// Returns whether the file's unsaved writes are old enough to be saved. A large copy or an unfinished rewrite may
    /// wait for the whole `period`, while other files are saved sooner.
    fn is_due(&self, period: Duration) -> bool {
        let is_staged = self.base.as_deref() != self.seen.as_ref();
        let is_under_way = is_staged || self.patch.size() < self.status.size;
        let patience = if is_under_way { period } else { period.min(PROMPT_WRITE_BACK) };
        self.unsaved_since.is_some_and(|since| since.elapsed() >= patience)
    }

    pub(super) fn is_new(&self) -> bool {
        self.seen.is_none()
    }

    pub(super) fn has_writers(&self) -> bool {
        self.writers > 0
    }

    fn edit(&mut self) -> &mut FilePatch {
        self.was_written = true;
        self.unsaved_since.get_or_insert_with(Instant::now);
        self.status.modified = file_time_now();
        &mut self.patch
    }

    /// Returns the file's current content as a draft that can be saved as a new file.
    pub(super) fn copy(&self) -> Box<FileDraft> {
        Box::new(FileDraft { seen: None, ..*self.draft() })
    }

    /// Marks the file as saved, so that its writes are never saved to its own path. Used once they are in a rescued
    /// copy or must be discarded.
    pub(super) fn give_up_writes(&mut self) {
        self.unsaved_since = None;
    }

    fn draft(&self) -> Box<FileDraft> {
        let DriveStatus { mode, modified, .. } = self.status;
        let base = self.base.as_deref().cloned();
        Box::new(FileDraft { seen: self.seen.clone(), base, patch: self.patch.clone(), mode, modified })
    }
}

impl MountState {
    pub(super) fn file(&mut self, id: InodeId) -> Result<&mut MountedFile> {
        Ok(self.files.get_mut(&id).ok_or(MountFaultKind::Stale)?)
    }

    /// Adds a handle to a file. If the file is not open yet, it is opened with the content that was `found`.
    fn add_handle(&mut self, id: InodeId, found: Option<DriveEntry>, writes: bool) -> Result<&mut MountedFile> {
        if let Some(found) = found.filter(|found| found.status.kind == DriveKind::File && !self.files.contains_key(&id))
        {
            self.show(id, found.status)?;
            self.inodes.hold(id);
            self.files.insert(id, MountedFile::new(found));
        }
        let file = self.file(id)?;
        file.handles += 1;
        file.writers += usize::from(writes);
        Ok(file)
    }

    /// If the file `has_changed`, fails with `Stale` so that the kernel looks it up again. Does not fail if `thread` is
    /// already retrying after such a failure.
    fn check_unchanged(&mut self, id: InodeId, thread: u32, has_changed: bool) -> Result<()> {
        let slot = self.inodes.get(id).map(|inode| slot(inode.parent, &inode.name))?;
        self.refused_opens.retain(|open| open.at.elapsed() < REFUSAL_LIFETIME);
        let earlier = self.refused_opens.extract_if(.., |open| open.thread == thread && open.slot == slot).count();
        self.changes += u64::from(has_changed);
        if has_changed && earlier == 0 {
            self.refused_opens.push(RefusedOpen { thread, slot, at: Instant::now() });
            return Err(MountFaultKind::Stale.into());
        }
        Ok(())
    }

    fn is_over_budget(&self, id: InodeId) -> bool {
        let own = self.files.get(&id).map_or(0, |file| file.patch.memory_bytes());
        let all = || self.files.values().map(|file| file.patch.memory_bytes()).sum::<u64>();
        own >= MAX_PATCH_BYTES || own >= LEAF_BYTES && all() >= MAX_PATCHES_BYTES
    }
}

fn check_size(size: u64) -> Result<()> {
    if size > MAX_FILE_BYTES { Err(MountFaultKind::FileTooLarge.into()) } else { Ok(()) }
}

impl MountedTree {
    /// Opens a file for the calling `thread`, and returns the state of the kernel's cache and the file's size. The
    /// newest stored content is opened, unless this mount has unsaved changes to the file.
    #[boxed]
    pub async fn open_file(&self, id: InodeId, mode: OpenMode, thread: u32) -> Result<(PageState, u64)> {
        let _turn = self.turn_to_use(Inode(id)).await;
        let found = self.find_to_open(id, mode).await?;
        let mut state = self.state();
        let inode = state.inodes.get(id)?;
        let is_unsaved = state.files.get(&id).is_some_and(|file| file.is_unsaved());
        let is_newest = is_unsaved || found.as_ref().is_some_and(|found| found.status.tag == inode.tag);
        let pages = match is_newest && inode.standing == InodeStanding::Linked {
            true if inode.has_valid_pages => PageState::Valid,
            true => PageState::Unknown,
            false => PageState::Outdated,
        };
        state.check_unchanged(id, thread, pages == PageState::Outdated)?;
        let file = state.add_handle(id, found, mode == OpenMode::Write)?;
        Ok((pages, file.patch.size()))
    }

    async fn find_to_open(&self, id: InodeId, mode: OpenMode) -> Result<Option<DriveEntry>> {
        let is_unsaved = self.state().files.get(&id).is_some_and(|file| file.is_unsaved());
        if is_unsaved || self.state().inodes.get(id)?.standing == InodeStanding::Deleted {
            return Ok(None);
        }
        match mode {
            OpenMode::Read => self.ask(Inode(id)).await,
            OpenMode::Write => self.link.call(MountRequest::LookupToWrite(self.path(Inode(id))?)).await,
        }
    }

    /// Creates a file and opens it for writing. The file appears on the drive when it is first saved.
    #[boxed]
    pub async fn create_file(&self, parent: InodeId, name: &str, mode: u32) -> Result<InodeStatus> {
        let _turn = self.turn_to_use(Inode(parent)).await;
        let at = self.path(Entry(parent, name))?;
        if self.link.call::<Option<DriveEntry>>(MountRequest::LookupToWrite(at)).await?.is_some() {
            return Err(MountFaultKind::Stale.into());
        }
        let status = DriveStatus { mode, ..DriveStatus::plain(DriveKind::File, file_time_now()) };
        let mut state = self.state();
        let id = state.inodes.add(parent, name, DriveKind::File);
        state.add_handle(id, Some(status.into()), true)?;
        state.show(id, status)
    }

    /// Reads up to `length` bytes of an open file.
    #[boxed]
    pub async fn read(&self, id: InodeId, offset: u64, length: u64) -> Result<Bytes> {
        let range = offset..offset.saturating_add(length);
        let (base, patch) = self.state().file(id).map(|file| (file.base.clone(), file.patch.only(range.clone())))?;
        let stored = match &base {
            Some(base) => self.blocks.read(base, patch.base_range(&range)).await?,
            None => Vec::new(),
        };
        Ok(patch.read(range, &stored))
    }

    /// Writes to an open file. If this fails, none of the bytes were written.
    #[boxed]
    pub async fn write(&self, id: InodeId, offset: u64, bytes: Bytes) -> Result<()> {
        check_size(offset.saturating_add(bytes.len() as u64))?;
        // Check for a database that was changed elsewhere only on the first write after each save.
        if self.state().file(id).map(|file| !file.was_written || !file.is_unsaved())? {
            self.check_database(id).await?;
        }
        let _turn = self.turn_alone(&[Inode(id)]).await;
        if self.state().is_over_budget(id) {
            let draft = self.state().file(id)?.draft();
            let staged = self.link.call(MountRequest::Stage(self.path(Inode(id))?, draft)).await?;
            self.rebase(self.state().file(id)?, staged);
        }
        self.state().file(id)?.edit().write_at(offset, bytes);
        Ok(())
    }

    /// Makes `stored`, which contains all writes to `file` so far, the base for further writes.
    fn rebase(&self, file: &mut MountedFile, stored: FileToken) {
        file.patch = FilePatch::new(stored.size());
        file.base.replace(Arc::new(stored)).inspect(|old| self.blocks.forget(old));
    }

    /// Sets the attributes of a file, which need not be open.
    pub(super) async fn change_file(&self, id: InodeId, changes: AttributeChanges) -> Result<()> {
        changes.size.map_or(Ok(()), check_size)?;
        let _turn = self.turn_alone(&[Inode(id)]).await;
        let is_open = self.state().files.contains_key(&id);
        let found = if is_open { None } else { self.find_to_open(id, OpenMode::Write).await? };
        let before = {
            let mut state = self.state();
            let file = state.add_handle(id, found, false)?;
            let is_being_written = file.writers > 0 && (file.is_unsaved() || changes.size.is_some());
            let before = (!is_being_written).then(|| file.clone());
            changes.size.into_iter().for_each(|size| file.edit().truncate(size));
            file.status.mode = changes.mode.unwrap_or(file.status.mode);
            file.status.modified = changes.modified.unwrap_or(file.status.modified);
            file.unsaved_since.get_or_insert_with(Instant::now);
            before
        };
        let saved = if before.is_some() { self.save_in_turn(id).await } else { Ok(()) };
        if let (Err(_), Some(before)) = (&saved, before) {
            self.state().files.insert(id, before);
        }
        self.drop_handle(id, false).and(saved)
    }

    /// Saves the changes of an open file to this machine's disk. If this fails, they remain unsaved.
    #[boxed]
    pub async fn save(&self, id: InodeId) -> Result<()> {
        self.rescue_database(id, false).await?;
        let _turn = self.turn_alone(&[Inode(id)]).await;
        self.save_in_turn(id).await
    }

    /// Returns the path on the drive at which an inode is saved.
    pub(super) fn saved_path(&self, id: InodeId) -> Result<DrivePath> {
        let copy_name = self.state().files.get(&id).and_then(|file| file.copy_name.clone());
        let parent = self.state().inodes.get(id)?.parent;
        self.path(copy_name.as_deref().map_or(Inode(id), |name| Entry(parent, name)))
    }

    pub(super) async fn save_in_turn(&self, id: InodeId) -> Result<()> {
        let draft = {
            let state = self.state();
            let Some(file) = state.files.get(&id).filter(|file| file.is_unsaved()) else { return Ok(()) };
            if state.inodes.get(id)?.standing == InodeStanding::Deleted {
                return Ok(());
            }
            file.draft()
        };
        let request = MountRequest::Save(self.saved_path(id)?, draft);
        let SavedFile { entry: saved, copy_name } = self.change(request).await?;
        let mut state = self.state();
        state.inodes.get_mut(id)?.tag = saved.status.tag;
        if copy_name.is_some() {
            state.inodes.unlink(id, InodeStanding::Superseded);
            state.file(id)?.copy_name = copy_name;
        }
        let file = state.file(id)?;
        self.rebase(file, saved.content.clone().ok_or(MountFaultKind::Io)?);
        file.seen = saved.content;
        file.status = saved.status;
        file.unsaved_since = None;
        Ok(())
    }

    /// Saves the new files in `directory`, or all open files if it is `None`. Returns the first error.
    #[boxed]
    pub async fn save_all(&self, directory: Option<InodeId>) -> Result<()> {
        let files: Vec<_> = {
            let state = self.state();
            match directory {
                Some(id) => state.new_files(id).filter_map(|(name, _)| state.inodes.child(id, name)).collect(),
                None => state.files.keys().copied().collect(),
            }
        };
        let mut outcome = Ok(());
        for id in files {
            outcome = outcome.and(self.save(id).await);
        }
        outcome
    }

    /// Periodically saves the files whose writes have been unsaved for too long, and passes failures to `report`.
    pub async fn write_back(&self, report: &(dyn Fn(&MountFault) + Sync)) -> Infallible {
        loop {
            let Ok(period) = self.link.call::<Duration>(MountRequest::WriteBackPeriod).await else {
                sleep(DAEMON_POLL_INTERVAL).await;
                continue;
            };
            sleep((period.min(PROMPT_WRITE_BACK) / 4).max(DAEMON_POLL_INTERVAL)).await;
            let due =
                Vec::from_iter(self.state().files.iter().filter(|(_, file)| file.is_due(period)).map(|(id, _)| *id));
            for id in due {
                self.save(id).await.unwrap_or_else(|fault| report(&fault));
            }
        }
    }

    /// Saves all open files whenever the daemon is about to stop, and passes failures to `report`.
    pub async fn save_before_stops(&self, report: &(dyn Fn(&MountFault) + Sync)) -> Infallible {
        loop {
            if let Ok(_holds_the_daemon) = self.link.await_stop().await {
                let deadline = Instant::now() + LAST_WRITES_TIME;
                // The files are saved at once too, because a large save may need all the time that the daemon gives.
                let _repeated_below = self.save_all(None).await;
                while self.state().files.values().any(MountedFile::has_writers) && Instant::now() < deadline {
                    sleep(STOP_POLL_INTERVAL).await;
                }
                self.save_all(None).await.unwrap_or_else(|fault| report(&fault));
            }
            sleep(2 * STOP_POLL_INTERVAL).await;
        }
    }

    /// Closes a file handle. No program waits for the result, so saving the writes is retried for as long as the daemon
    /// is down.
    #[boxed]
    pub async fn close_file(&self, id: InodeId, writes: bool) -> Result<()> {
        loop {
            let rescued = self.rescue_database(id, writes).await;
            if rescued.as_ref().is_err_and(|fault| fault.kind == MountFaultKind::NoDaemon) {
                sleep(DAEMON_POLL_INTERVAL).await;
                continue;
            }
            let turn = self.turn_alone(&[Inode(id)]).await;
            let is_last = self.state().file(id).map(|file| file.handles == 1 || writes && file.writers == 1)?;
            let saved = if is_last { self.save_in_turn(id).await } else { Ok(()) };
            if !saved.as_ref().is_err_and(|fault| fault.kind == MountFaultKind::NoDaemon) {
                self.state().inodes.get_mut(id)?.has_valid_pages = saved.is_ok();
                let name = self.state().inodes.get(id)?.name.clone();
                return self.drop_handle(id, writes).and(saved.map_err(|fault| fault.with_loss_of(&name))).and(rescued);
            }
            drop(turn);
            sleep(DAEMON_POLL_INTERVAL).await;
        }
    }

    fn drop_handle(&self, id: InodeId, writes: bool) -> Result<()> {
        let mut state = self.state();
        let file = state.file(id)?;
        file.handles -= 1;
        file.writers -= usize::from(writes);
        if file.handles == 0 {
            file.base.iter().for_each(|base| self.blocks.forget(base));
            if file.is_unsaved() {
                // The kernel's cached size includes the unsaved writes that are discarded here, so invalidate it.
                state.inodes.get_mut(id)?.tag = 0;
            }
            state.files.remove(&id);
            state.inodes.release(id, 1);
        }
        Ok(())
    }
}
