//! The drive's write operations. Each is one transaction, and is in the journal when it returns.
//!
//! Each operation looks up its paths first. The commit then finds their directories already loaded, and does not wait
//! for a peer while it holds its lock.

use std::time::Duration;

use p2p_node_platform::FileTime;
use p2p_node_util::{boxed, plain_text::composed};
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{FileAnnotation, FileMetadata},
};

use super::{Drive, DriveEntry, DriveKind, DrivePath, DriveStatus, FileDraft, SavedFile, file_time_now, tag_of};
use crate::{
    Result,
    error::FsError,
    names::{
        claim::Author,
        conflicted_copy::copy_name,
        file::{FileStanding, FileToken},
        view::FsEntry,
    },
    trees::{check_new_path, composed_path},
    writer::transaction::{Durability, If, StagedFile, Transaction},
};

/// Longest interval between saves of a file that is never closed, such as a log. Most file copies finish sooner, so
/// other machines do not see them half-written.
const MAX_WRITE_BACK: Duration = Duration::from_mins(10);

/// Removes `old`, which is at `path`, unless it has changed or is a directory with entries.
pub(super) fn make_space(transaction: &mut Transaction, path: &[String], old: Option<&FsEntry>) {
    match old {
        None => return transaction.expect(path, If::Absent),
        Some(old) if old.kind == ContentKind::Directory => transaction.expect(path, If::Empty),
        Some(old) => transaction.expect(path, If::Is(old.link.cid)),
    }
    transaction.remove(path);
}

fn check_kind(at: &DrivePath, entry: &FsEntry, wants_directory: bool) -> Result<()> {
    match entry.kind == ContentKind::Directory {
        true if !wants_directory => Err(FsError::Irreplaceable(at.shown())),
        false if wants_directory => Err(FsError::NotFolder(at.shown())),
        _ => Ok(()),
    }
}

impl Transaction {
    /// Sets the modification time of the parent directory of `path` to now.
    pub(super) fn touch_parent(&mut self, path: &[String]) {
        let above = &path[..path.len().saturating_sub(1)];
        self.set_directory(above, FileMetadata { mode: None, mtime: Some(file_time_now()) });
    }
}

impl FileDraft {
    fn metadata(&self) -> FileMetadata {
        FileMetadata { mode: Some(self.mode), mtime: Some(self.modified) }
    }

    fn has_same_content(&self) -> bool {
        self.base == self.seen && self.base.as_ref().is_some_and(|base| self.patch.leaves_unchanged(base.size()))
    }
}

impl DrivePath {
    /// Splits the path into the name and the path within it. Fails for the root directory and for a read-only version.
    fn changeable(&self) -> Result<(&String, &[String])> {
        if self.version.is_some() {
            return Err(FsError::InVersion(self.shown()));
        }
        self.path.split_first().ok_or(FsError::AtTop)
    }
}

impl Drive {
    /// Begins a change at `at`, and returns the path in its name.
    pub(super) async fn begin<'a>(&self, at: &'a DrivePath) -> Result<(Transaction, &'a [String])> {
        let (name, path) = at.changeable()?;
        loop {
            match self.features.writer().begin_write(name, Author::Mount).await {
                // A program that writes faster than the network has to wait.
                Err(FsError::Busy) => self.features.writer().volume(name).publish_due().await?,
                begun => return Ok((begun?, path)),
            };
        }
    }

    async fn begin_file<'a>(&self, at: &'a DrivePath) -> Result<(Transaction, &'a [String])> {
        let (name, path) = at.changeable()?;
        check_new_path(name, path)?;
        if path.is_empty() { Err(FsError::AtTop) } else { self.begin(at).await }
    }

    async fn existing(&self, at: &DrivePath) -> Result<FsEntry> {
        self.find(at).await?.ok_or_else(|| FsError::NotFound(at.shown()))
    }

    async fn check_absent(&self, at: &DrivePath) -> Result<()> {
        if self.find(at).await?.is_some() { Err(FsError::Exists(at.shown())) } else { Ok(()) }
    }

    /// Like [`lookup`](Self::lookup), but fails if this machine may not write a file there.
    #[boxed]
    pub async fn lookup_to_write(&self, at: &DrivePath) -> Result<Option<DriveEntry>> {
        self.begin_file(at).await?;
        self.lookup(at).await
    }

    /// Stores a file that is still being written, as the base for further writes. Readers do not see it.
    ///
    /// # Errors
    /// Fails if the name cannot be written, a partly overwritten leaf is unavailable, or there is no space.
    #[boxed]
    pub async fn stage(&self, at: &DrivePath, draft: &FileDraft) -> Result<FileToken> {
        let (transaction, _) = self.begin_file(at).await?;
        let base = draft.base.as_ref().filter(|_| draft.patch.kept() > 0).map(|base| self.open(base)).transpose()?;
        let file = transaction.patch(base.as_deref(), &draft.patch, draft.metadata(), false).await?;
        // The mount drops its own copy of the writes once they are staged.
        transaction.sync_staged().await?;
        let mut token = self.token_of(&transaction, at, &file)?;
        let shared = base.filter(|base| base.key == transaction.key());
        token.standing = FileStanding::Staged(shared.and_then(|base| base.token.origin()));
        Ok(token)
    }

    /// Returns how long writes to an open file may stay unsaved if no program asks for a save. The limit exists because
    /// [staged](Self::stage) chunks last only for the grace period.
    pub fn write_back_period(&self) -> Duration {
        MAX_WRITE_BACK.min(self.features.deps.grace_period / 4)
    }

    fn token_of(&self, transaction: &Transaction, at: &DrivePath, file: &StagedFile) -> Result<FileToken> {
        let head = transaction.previous().ok_or_else(|| FsError::NotFound(at.shown()))?;
        Ok(FileToken::new(head, at.shown(), file.link))
    }

    /// Returns whether `old`, which is at `at`, has other content than the draft has seen. If in doubt, it has.
    async fn is_by_other_writer(&self, at: &DrivePath, old: &FsEntry, draft: &FileDraft) -> Result<bool> {
        let Some(seen) = draft.seen.as_ref().map(FileToken::link).transpose()? else { return Ok(true) };
        if old.link.cid == seen.cid {
            return Ok(false);
        }
        let (view, _) = self.view(at).await?;
        Ok(!view.describe(old.name.clone(), seen).await.is_ok_and(|seen| seen.content.cid == old.content.cid))
    }

    /// Returns a place beside `at` that is free, or has `root` from an earlier attempt to save the draft.
    async fn place_for_copy(&self, at: &DrivePath, draft: &FileDraft, root: Cid) -> Result<DrivePath> {
        let machine = self.features.names().machine_name(&self.features.names().local());
        let mut seconds = draft.modified.0.clamp(0, u32::MAX.into()).cast_unsigned();
        loop {
            let mut copy = at.clone();
            let name = copy.path.pop().unwrap_or_default();
            copy.path.push(copy_name(&name, &machine, seconds));
            if self.find(&copy).await?.is_none_or(|taken| taken.link.cid == root) {
                return Ok(copy);
            }
            seconds += 1;
        }
    }

    /// Saves a file at its path, and recreates its parent folders if they were removed. If another writer has changed
    /// the file since the draft saw it, both are kept. It is safe to retry.
    ///
    /// # Errors
    /// Fails as [`stage`](Self::stage) does. A change of only the mode or time also fails if the file has changed since
    /// it was opened or last saved.
    #[boxed]
    pub async fn save(&self, at: &DrivePath, draft: &FileDraft) -> Result<SavedFile> {
        let (mut transaction, path) = self.begin_file(at).await?;
        let seen = draft.seen.as_ref().map(FileToken::root).transpose()?;
        let old = self.find(at).await?;
        let is_annotated = |old: &&FsEntry| Some(old.link.cid) == seen && !old.annotation.attributes.is_empty();
        // Attributes set by other programs, such as checksums, stay valid as long as the content is unchanged.
        let file = if let Some(old) = old.as_ref().filter(is_annotated).filter(|_| draft.has_same_content()) {
            transaction.annotate(old, &FileAnnotation { metadata: draft.metadata(), ..old.annotation.clone() }).await?
        } else {
            let base =
                draft.base.as_ref().filter(|_| draft.patch.kept() > 0).map(|base| self.open(base)).transpose()?;
            transaction.patch(base.as_deref(), &draft.patch, draft.metadata(), true).await?
        };
        let root = file.link.cid;
        let status = DriveStatus {
            kind: DriveKind::File,
            size: file.link.size,
            mode: draft.mode,
            modified: draft.modified,
            tag: tag_of(root),
        };
        let entry = DriveEntry { status, content: Some(self.token_of(&transaction, at, &file)?), target: None };
        // In a two-way name, the merge makes the conflict copy.
        let is_two_way = transaction.previous().is_some_and(|head| self.features.writer().is_in_two_way(head));
        if let Some(old) = &old
            && !is_two_way
            && !draft.has_same_content()
            && old.link.cid != root
            && self.is_by_other_writer(at, old, draft).await?
        {
            let copy = self.place_for_copy(at, draft, root).await?;
            transaction.put_file(&copy.path[1..], file);
            transaction.touch_parent(path);
            transaction.commit(Durability::Journal).await?;
            return Ok(SavedFile { entry, copy_name: copy.path.last().cloned() });
        }
        match seen {
            // This is a retry. The first attempt may have ended before its write was durable, so commit again.
            _ if old.as_ref().is_some_and(|old| old.link.cid == root) => {}
            Some(seen) if draft.has_same_content() => transaction.expect(path, If::Is(seen)),
            seen => transaction.has_read(path, seen),
        }
        if old.is_none() {
            transaction.mkdir(&path[..path.len() - 1], true);
            let parent = DrivePath { path: at.path[..at.path.len() - 1].to_vec(), ..at.clone() };
            if path.len() > 1 && self.find(&parent).await?.is_none() {
                // The removed folder may have been private, so recreate it for the owner only.
                transaction
                    .set_directory(&path[..path.len() - 1], FileMetadata { mode: Some(0o700), ..draft.metadata() });
            }
        }
        transaction.put_file(path, file);
        if old.is_none() {
            transaction.touch_parent(path);
        }
        transaction.commit(Durability::Journal).await?;
        Ok(SavedFile { entry, copy_name: None })
    }

    /// Creates a directory, or a name if it is in the root directory. Fails if the path exists or cannot be written.
    #[boxed]
    pub async fn make_directory(&self, at: &DrivePath, mode: u32) -> Result<()> {
        let metadata = FileMetadata { mode: Some(mode), mtime: Some(file_time_now()) };
        if at.is_name() {
            return self.make_name(at, metadata).await;
        }
        let (mut transaction, path) = self.begin(at).await?;
        self.check_absent(at).await?;
        transaction.mkdir(path, false);
        transaction.set_directory(path, metadata);
        transaction.touch_parent(path);
        transaction.commit(Durability::Journal).await.map(drop)
    }

    /// Makes a symbolic link. Fails if the path is taken or cannot be written.
    #[boxed]
    pub async fn make_symlink(&self, at: &DrivePath, target: &[u8]) -> Result<()> {
        let (mut transaction, path) = self.begin_file(at).await?;
        self.check_absent(at).await?;
        let link = transaction.symlink(target, Some(file_time_now())).await?;
        transaction.expect(path, If::Absent);
        transaction.put_file(path, link);
        transaction.touch_parent(path);
        transaction.commit(Durability::Journal).await.map(drop)
    }

    /// Sets the mode or time of a directory, or the time of a symbolic link. A file's mode and time are set by
    /// [saving](Self::save) it.
    ///
    /// # Errors
    /// Fails if there is no such entry, or it cannot be written.
    #[boxed]
    pub async fn set_attributes(&self, at: &DrivePath, mode: Option<u32>, mtime: Option<FileTime>) -> Result<()> {
        let (mut transaction, path) = self.begin(at).await?;
        let old = self.existing(at).await?;
        if let Some(target) = &old.target {
            let link = transaction.symlink(target, mtime.or(old.annotation.metadata.mtime)).await?;
            transaction.expect(path, If::Is(old.link.cid));
            transaction.put_file(path, link);
        } else {
            check_kind(at, &old, true)?;
            transaction.set_directory(path, FileMetadata { mode, mtime });
        }
        transaction.commit(Durability::Journal).await.map(drop)
    }

    /// Removes an empty directory if `is_directory` is set, and otherwise a file or symbolic link. Fails if there is no
    /// such entry, or it cannot be written.
    #[boxed]
    pub async fn remove(&self, at: &DrivePath, is_directory: bool) -> Result<()> {
        let (mut transaction, path) = self.begin(at).await?;
        let old = self.existing(at).await?;
        check_kind(at, &old, is_directory)?;
        if at.is_name() {
            return self.remove_name(at).await;
        }
        make_space(&mut transaction, path, Some(&old));
        transaction.touch_parent(path);
        transaction.commit(Durability::Journal).await.map(drop)
    }

    /// Moves an entry. If `replaces` is set, a file may replace a file, and a directory may replace an empty directory.
    ///
    /// # Errors
    /// Fails if either path cannot be written. [`FsError::OtherKey`] means that the entry must be copied instead.
    #[boxed]
    pub async fn rename(&self, from: &DrivePath, to: &DrivePath, replaces: bool) -> Result<()> {
        let (name, target) = to.changeable()?;
        let (mut transaction, source) = self.begin(from).await?;
        let entry = self.existing(from).await?;
        if composed_path(&from.path) == composed_path(&to.path) {
            return Ok(());
        }
        let old = self.find(to).await?;
        match &old {
            Some(_) if !replaces => return Err(FsError::Exists(to.shown())),
            Some(old) => check_kind(to, old, entry.kind == ContentKind::Directory)?,
            None => {}
        }
        if composed(name) != composed(&from.path[0]) {
            return self.move_to_other_name(from, to, old.as_ref()).await;
        }
        let (view, _) = self.view(to).await?;
        let mode = view.notable_mode_at(target).await?;
        let with_mode = transaction.with_mode(&view, source, mode).await?;
        // The commit copies a view that is still shared.
        drop(view);
        make_space(&mut transaction, target, old.as_ref());
        transaction.set_mode_before_move(source, entry.link.cid, with_mode);
        transaction.rename(source, target, false);
        transaction.touch_parent(source);
        transaction.touch_parent(target);
        transaction.commit(Durability::Journal).await.map(drop)
    }
}
