//! Looks up, creates, changes, moves and removes directory entries.

use p2p_node_daemon::error::Error;
use p2p_node_platform::FileTime;
use p2p_node_util::boxed;
use p2p_node_vfs::drive::{DriveEntry, DriveKind, DriveStatus, file_time_now};

use super::{
    InodeStatus, MountState, MountedTree,
    files::MountedFile,
    paths::VERSIONS,
    turns::MountPlace::{self, Entry, Inode},
};
use crate::{InodeId, MountFault, MountFaultKind, ROOT_INODE, Result, inodes::InodeStanding, wire::MountRequest};

/// What `chmod`, `truncate` and `utimensat` set.
#[derive(Clone, Copy, Default, Debug)]
#[allow(missing_docs)] // The names document the fields.
pub struct AttributeChanges {
    pub mode: Option<u32>,
    pub size: Option<u64>,
    pub accessed: Option<FileTime>,
    pub modified: Option<FileTime>,
}

impl MountState {
    /// If the entry is an open file with unsaved changes, increments its lookup count and returns its attributes.
    fn find_unsaved(&mut self, parent: InodeId, name: &str) -> Option<Result<InodeStatus>> {
        let id = self.inodes.child(parent, name)?;
        let status = self.files.get(&id).filter(|file| file.is_unsaved())?.status();
        self.inodes.hold(id);
        Some(self.show(id, status))
    }

    /// Increments the lookup count of the inode for an entry that was `found` on the drive, and returns its attributes.
    /// If the content differs from that of an open file at the same path, it gets a new inode, because the kernel has
    /// one page cache for each inode.
    fn enter(&mut self, parent: InodeId, name: &str, found: DriveStatus, lists_versions: bool) -> Result<InodeStatus> {
        let is_same = |id: &InodeId| {
            self.inodes.get(*id).is_ok_and(|inode| inode.kind == found.kind && inode.lists_versions == lists_versions)
                && self.files.get(id).is_none_or(|file| file.status().tag == found.tag)
        };
        let known = self.inodes.child(parent, name).filter(is_same);
        known.into_iter().for_each(|id| self.inodes.hold(id));
        let id = known.unwrap_or_else(|| self.inodes.add(parent, name, found.kind));
        self.inodes.get_mut(id)?.lists_versions = lists_versions;
        self.show(id, found)
    }

    /// Fails with `NotEmpty` if the entry is a directory with new files that are not saved yet, since the drive would
    /// consider it empty.
    fn check_no_new_files(&self, parent: InodeId, name: &str) -> Result<()> {
        let has_any = self.inodes.child(parent, name).is_some_and(|id| self.new_files(id).next().is_some());
        if has_any { Err(MountFaultKind::NotEmpty.into()) } else { Ok(()) }
    }

    /// Makes the open files whose saves go to the conflicted copy `from` follow its rename within its directory.
    fn follow_copy(&mut self, old_parent: InodeId, from: &str, new_parent: InodeId, to: &str) {
        for (id, file) in &mut self.files {
            let is_beside = self.inodes.get(*id).is_ok_and(|inode| inode.parent == old_parent);
            if is_beside && new_parent == old_parent && file.copy_name.as_deref() == Some(from) {
                file.copy_name = Some(to.to_owned());
            }
        }
    }

    fn is_new_file(&self, id: InodeId) -> bool {
        self.files.get(&id).is_some_and(MountedFile::is_new)
    }
}

impl MountedTree {
    pub(super) async fn ask(&self, place: MountPlace<'_>) -> Result<Option<DriveEntry>> {
        self.link.call(MountRequest::Lookup(self.path(place)?)).await
    }

    async fn stored_status(&self, place: MountPlace<'_>) -> Result<Option<DriveStatus>> {
        if let Some(status) = self.listed_status(place).await? {
            return Ok(Some(status));
        }
        let Some(entry) = self.ask(place).await? else { return Ok(None) };
        self.note_question(place).await;
        Ok(Some(entry.status))
    }

    /// Returns an entry of a directory.
    #[boxed]
    pub async fn lookup(&self, parent: InodeId, name: &str) -> Result<InodeStatus> {
        if let Some(unsaved) = self.state().find_unsaved(parent, name) {
            return unsaved;
        }
        let _turn = self.turn_to_use(Entry(parent, name)).await;
        let mut found = self.stored_status(Entry(parent, name)).await?;
        let lists_versions = found.is_none() && name == VERSIONS && self.path(Inode(parent))?.is_name();
        if lists_versions {
            found = self.stored_status(Inode(parent)).await?;
        }
        let mut state = self.state();
        if let Some(unsaved) = state.find_unsaved(parent, name) {
            return unsaved;
        }
        if let (None, Some(gone)) = (found, state.inodes.child(parent, name)) {
            state.inodes.unlink(gone, InodeStanding::Superseded);
        }
        state.enter(parent, name, found.ok_or(MountFaultKind::NotFound)?, lists_versions)
    }

    /// Returns the attributes of an inode.
    #[boxed]
    pub async fn status(&self, id: InodeId) -> Result<InodeStatus> {
        let kind = {
            let mut state = self.state();
            let inode = state.inodes.get(id)?;
            let kind = inode.kind;
            if inode.standing == InodeStanding::Deleted || state.files.contains_key(&id) {
                return state.show(id, DriveStatus::plain(kind, file_time_now()));
            }
            kind
        };
        let _turn = self.turn_to_use(Inode(id)).await;
        match self.stored_status(Inode(id)).await?.filter(|found| found.kind == kind) {
            Some(found) => self.state().show(id, found),
            None if id == ROOT_INODE => {
                let gone =
                    Error::not_found("The mounted folder was removed or renamed").hint("restore it, or mount another");
                Err(MountFault::new(MountFaultKind::Io, &gone))
            }
            None => Err(MountFaultKind::Stale.into()),
        }
    }

    /// Changes the attributes of an inode. For a file that is being written, they are stored with its next save.
    #[boxed]
    pub async fn set_attributes(&self, id: InodeId, changes: AttributeChanges) -> Result<InodeStatus> {
        let AttributeChanges { mode, size, accessed, modified } = changes;
        // The access time defaults to the modification time. Record its current value, so that setting only the
        // modification time does not change it.
        let accessed = match accessed {
            None if modified.is_some() => Some(self.status(id).await?.accessed),
            given => given,
        };
        if mode.is_some() || size.is_some() || modified.is_some() {
            if self.state().inodes.get(id)?.kind == DriveKind::File {
                self.change_file(id, changes).await?;
            } else {
                let _turn = self.turn_to_use(Inode(id)).await;
                if self.state().inodes.get(id)?.standing != InodeStanding::Deleted {
                    self.change::<()>(MountRequest::SetAttributes { at: self.path(Inode(id))?, mode, modified })
                        .await?;
                }
            }
        }
        self.state().note_change(id);
        self.state().inodes.times.entry(id).and_modify(|times| times.accessed = accessed.or(times.accessed));
        self.status(id).await
    }

    /// Returns the target of a symbolic link.
    #[boxed]
    pub async fn read_link(&self, id: InodeId) -> Result<Vec<u8>> {
        let _turn = self.turn_to_use(Inode(id)).await;
        Ok(self.ask(Inode(id)).await?.and_then(|entry| entry.target).ok_or(MountFaultKind::Stale)?)
    }

    /// Makes a directory.
    #[boxed]
    pub async fn make_directory(&self, parent: InodeId, name: &str, mode: u32) -> Result<InodeStatus> {
        let turn = self.turn_to_use(Inode(parent)).await;
        self.change::<()>(MountRequest::MakeDirectory { at: self.path(Entry(parent, name))?, mode }).await?;
        drop(turn);
        self.lookup(parent, name).await
    }

    /// Makes a symbolic link.
    #[boxed]
    pub async fn make_symlink(&self, parent: InodeId, name: &str, target: Vec<u8>) -> Result<InodeStatus> {
        let turn = self.turn_to_use(Inode(parent)).await;
        self.change::<()>(MountRequest::MakeSymlink { at: self.path(Entry(parent, name))?, target }).await?;
        drop(turn);
        self.lookup(parent, name).await
    }

    /// Removes an empty directory, or else a file or link. An open file stays readable and writable.
    #[boxed]
    pub async fn remove(&self, parent: InodeId, name: &str, is_directory: bool) -> Result<()> {
        let known = self.state().inodes.child(parent, name);
        if let Some(id) = known
            && name.ends_with("-wal")
        {
            self.check_database(id).await?;
        }
        let _turn = self.turn_alone(&[Entry(parent, name)]).await;
        self.state().check_no_new_files(parent, name)?;
        let id = self.state().inodes.child(parent, name).ok_or(MountFaultKind::Stale)?;
        let request = if self.state().is_new_file(id) {
            MountRequest::SetAttributes { at: self.path(Inode(parent))?, mode: None, modified: Some(file_time_now()) }
        } else {
            MountRequest::Remove { at: self.path(Entry(parent, name))?, is_directory }
        };
        self.change::<()>(request).await?;
        self.state().inodes.unlink(id, InodeStanding::Deleted);
        Ok(())
    }

    /// Moves the entry `from` in `old_parent` to `to` in `new_parent`. If `replaces` is set, an existing entry at the
    /// destination is deleted.
    #[boxed]
    pub async fn rename(
        &self,
        old_parent: InodeId,
        from: &str,
        new_parent: InodeId,
        to: &str,
        replaces: bool,
    ) -> Result<()> {
        let places = [Entry(old_parent, from), Entry(new_parent, to)];
        let _turn = self.turn_alone(&places).await;
        self.state().check_no_new_files(new_parent, to)?;
        let id = self.state().inodes.child(old_parent, from).ok_or(MountFaultKind::Stale)?;
        // Save pending writes first, so that a file never replaces another before its own content is stored.
        self.save_in_turn(id).await?;
        let request = MountRequest::Rename { from: self.saved_path(id)?, to: self.path(places[1])?, replaces };
        self.change::<()>(request).await?;
        let mut state = self.state();
        state.note_change(id);
        if let Some(file) = state.files.get_mut(&id) {
            file.copy_name = None;
        }
        state.follow_copy(old_parent, from, new_parent, to);
        state.inodes.rename(id, new_parent, to)
    }
}
