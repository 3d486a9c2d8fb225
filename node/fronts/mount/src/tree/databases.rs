//! Ends the writes to an open SQLite database that another machine has changed, as NFS does for a stale file.
//!
//! The program goes on reading the content that it has opened. Its log would lie beside the other machine's database,
//! and SQLite would apply it to that.

use p2p_node_content::scanner::is_database_size;
use p2p_node_local::error::Error;

use super::{MountState, MountedTree, turns::MountPlace::Inode};
use crate::{InodeId, MountFault, MountFaultKind, Result, inodes::InodeStanding};

impl MountState {
    /// Returns the open files of this name. There are several if it was replaced while open.
    fn open_named(&self, parent: InodeId, name: &str) -> Vec<InodeId> {
        let is_named = |id: &InodeId| {
            self.inodes
                .get(*id)
                .is_ok_and(|it| it.parent == parent && *it.name == *name && it.standing != InodeStanding::Deleted)
        };
        self.files.iter().filter(|(_, file)| file.has_writers()).map(|(id, _)| *id).filter(is_named).collect()
    }

    /// Returns the open files that must be the stored ones before the entry `id` changes.
    fn database_of(&self, id: InodeId) -> Result<Vec<InodeId>> {
        let inode = self.inodes.get(id)?;
        // A transaction that has written its journal must end, or the journal would stay.
        let is_beginning = self.files.get(&id).is_some_and(|file| !file.was_written());
        let of_log = match inode.name.strip_suffix("-journal") {
            Some(name) if is_beginning => Some(name),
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
}

impl MountedTree {
    /// Fails if `id` belongs to an open database that is no longer the stored one. The caller has no turn.
    pub(super) async fn check_database(&self, id: InodeId) -> Result<()> {
        let members = self.state().database_of(id)?;
        for member in members {
            let _turn = self.turn_to_use(Inode(member)).await;
            let Some(tag) = self.state().files.get(&member).filter(|file| !file.is_new()).map(|file| file.status().tag)
            else {
                continue;
            };
            if self.ask(Inode(member)).await?.is_none_or(|stored| stored.status.tag != tag) {
                let name = self.state().inodes.get(member)?.name.clone();
                let changed = Error::failed(format!("{name} was changed elsewhere while it was open here"));
                return Err(MountFault::new(
                    MountFaultKind::Io,
                    &changed.hint("close its programs, and open it again"),
                ));
            }
        }
        Ok(())
    }
}
