//! Fails writes to an open SQLite database that another machine has changed, as NFS does for a stale file.
//!
//! The program keeps reading the content that it opened. If its write-ahead log were saved, the log would lie next to
//! the other machine's version of the database, and SQLite would apply it to the wrong content. Transactions that are
//! already in the log are saved as a separate copy, together with the content that was opened.

use p2p_node_content::scanner::is_database_size;
use p2p_node_daemon::error::Error;
use p2p_node_vfs::drive::SavedFile;

use super::{
    MountState, MountedTree,
    turns::MountPlace::{Entry, Inode},
};
use crate::{InodeId, MountFault, MountFaultKind, Result, inodes::InodeStanding, wire::MountRequest};

const REOPEN: &str = "close the programs that use it, then open it again";

impl MountState {
    fn is_unsaved_journal(&self, id: InodeId) -> bool {
        let has_writes = self.files.get(&id).is_some_and(|file| file.is_unsaved() && file.was_written);
        has_writes && self.inodes.get(id).is_ok_and(|inode| inode.name.ends_with("-journal"))
    }

    /// Returns the files called `name` in `parent` that are open for writing. There are several if the file was
    /// replaced while open.
    fn open_named(&self, parent: InodeId, name: &str) -> Vec<InodeId> {
        let is_named = |id: &InodeId| {
            self.inodes
                .get(*id)
                .is_ok_and(|it| it.parent == parent && *it.name == *name && it.standing != InodeStanding::Deleted)
        };
        self.files.iter().filter(|(_, file)| file.has_writers()).map(|(id, _)| *id).filter(is_named).collect()
    }

    /// Returns the open files of the database that `id` belongs to. They must still match their stored versions before
    /// `id` may be changed.
    fn database_of(&self, id: InodeId) -> Result<Vec<InodeId>> {
        let inode = self.inodes.get(id)?;
        // Emptying a rollback journal is always allowed: it only ends the transaction, and cannot damage a database.
        let is_emptied = self.files.get(&id).is_some_and(|file| file.was_written && file.status().size == 0);
        let of_log = match inode.name.strip_suffix("-journal") {
            Some(name) if !is_emptied => Some(name),
            _ => inode.name.strip_suffix("-wal"),
        };
        let name = of_log.unwrap_or(&inode.name);
        let logs = self.open_named(inode.parent, &format!("{name}-wal"));
        if of_log.is_none() && logs.is_empty() {
            return Ok(Vec::new());
        }
        let mut members = self.open_named(inode.parent, name);
        members.retain(|id| is_database_size(self.files[id].status().size));
        if !members.is_empty() {
            members.extend(logs);
        }
        Ok(members)
    }

    /// Returns the database that `id` belongs to and its write-ahead log, if the log has unsaved transactions.
    fn with_unsaved_log(&self, id: InodeId) -> Option<[InodeId; 2]> {
        let inode = self.inodes.get(id).ok()?;
        let name = inode.name.strip_suffix("-wal").unwrap_or(&inode.name);
        let has_writes = |log: &InodeId| self.files[log].is_unsaved() && self.files[log].status().size > 0;
        let log = self.open_named(inode.parent, &format!("{name}-wal")).into_iter().find(has_writes)?;
        let database = self.open_named(inode.parent, name).into_iter().min_by_key(|id| self.files[id].opened)?;
        Some([database, log])
    }
}

impl MountedTree {
    /// Fails if `id` belongs to an open database whose stored version has changed since it was opened. The caller must
    /// not hold a path lock (`PathTurn`).
    pub(super) async fn check_database(&self, id: InodeId) -> Result<()> {
        match self.changed_member(id).await? {
            Some(name) => Err(changed_elsewhere(&name, REOPEN)),
            None => Ok(()),
        }
    }

    /// If `id` belongs to an open database that was changed elsewhere and whose log has unsaved transactions, saves
    /// both files under another name, and returns an error that names the copy. If the copy fails and `is_closing` is
    /// set, the transactions are discarded, because saving the log alone would corrupt the stored database.
    pub(super) async fn rescue_database(&self, id: InodeId, is_closing: bool) -> Result<()> {
        self.drop_outdated_journal(id).await?;
        let Some(pair @ [_, log]) = self.state().with_unsaved_log(id) else { return Ok(()) };
        let Some(changed) = self.changed_member(log).await? else { return Ok(()) };
        let _turn = self.turn_alone(&pair.map(Inode)).await;
        if self.state().with_unsaved_log(id) != Some(pair) {
            return Ok(());
        }
        let fault = match self.save_as_rescued(pair).await {
            Ok(name) => changed_elsewhere(&changed, &format!("the changes made here were saved as {name}")),
            Err(fault) if is_closing && fault.kind != MountFaultKind::NoDaemon => fault.with_loss_of(&changed),
            Err(fault) => return Err(fault),
        };
        for member in pair {
            let mut state = self.state();
            state.file(member)?.give_up_writes();
            // Invalidate the kernel's cached pages, which hold the content of the rescued copy.
            state.inodes.get_mut(member)?.tag = 0;
        }
        Err(fault)
    }

    /// If `id` is the unsaved rollback journal of a database that was changed elsewhere, discards it and fails. The
    /// journal holds only pages of the old database.
    async fn drop_outdated_journal(&self, id: InodeId) -> Result<()> {
        if !self.state().is_unsaved_journal(id) {
            return Ok(());
        }
        let Some(changed) = self.changed_member(id).await? else { return Ok(()) };
        self.state().file(id)?.give_up_writes();
        Err(changed_elsewhere(&changed, REOPEN))
    }

    /// Saves a database and its log under an unused name with `(rescued)` in it, and returns that name.
    async fn save_as_rescued(&self, [database, log]: [InodeId; 2]) -> Result<String> {
        let parent = self.state().inodes.get(database)?.parent;
        let mut name = self.state().inodes.get(database)?.name.to_string();
        loop {
            name.insert_str(name.rfind('.').unwrap_or(name.len()), " (rescued)");
            if self.ask(Entry(parent, &name)).await?.is_none() {
                break;
            }
        }
        for (member, ending) in [(database, ""), (log, "-wal")] {
            let draft = self.state().file(member)?.copy();
            let at = self.path(Entry(parent, &format!("{name}{ending}")))?;
            self.change::<SavedFile>(MountRequest::Save(at, draft)).await?;
        }
        Ok(name)
    }

    /// Returns the name of an open file of `id`'s database whose stored version has changed since it was opened, if
    /// there is one.
    async fn changed_member(&self, id: InodeId) -> Result<Option<String>> {
        let members = self.state().database_of(id)?;
        for member in members {
            let _turn = self.turn_to_use(Inode(member)).await;
            let Some(tag) = self.state().files.get(&member).filter(|file| !file.is_new()).map(|file| file.status().tag)
            else {
                continue;
            };
            if self.ask(Inode(member)).await?.is_none_or(|stored| stored.status.tag != tag) {
                return Ok(Some(self.state().inodes.get(member)?.name.to_string()));
            }
        }
        Ok(None)
    }
}

fn changed_elsewhere(name: &str, hint: &str) -> MountFault {
    let changed = Error::failed(format!("{name} was changed elsewhere while it was open here"));
    MountFault::new(MountFaultKind::Io, &changed.hint(hint.to_owned()))
}
