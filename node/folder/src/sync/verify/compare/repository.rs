//! Chooses the files of a git repository that can be compared with the store.
//!
//! git repacks objects and rewrites its index without changing the repository, and the settings are adapted to each
//! disk. A file that only one side has, or that has been rewritten, therefore shows nothing.

use std::io;

use p2p_node_platform::{FileKind, if_found};
use p2p_node_vfs::{StoredLeaves, trees::TreePath};
use p2p_protocol::dag::ChildLink;

use super::{ComparedEntry, FolderWalk, OpenPair, WalkTotals};
use crate::sync::two_way::is_object;

impl FolderWalk {
    /// Returns the stored `links` that are also on the disk at `path`, in a repository whose path has `depth` names.
    /// Blocks.
    pub(super) fn list_in_repository(
        &self,
        path: TreePath,
        links: Vec<(String, ChildLink)>,
        depth: usize,
    ) -> io::Result<(OpenPair, Vec<ComparedEntry>)> {
        let directory = self.open_directory(&path)?;
        let wanted = self.scope.names_in(&path);
        let totals = WalkTotals::default();
        let mut open = OpenPair { path, directory, is_moved_in: false, repository: Some(depth), totals };
        let mut entries = Vec::new();
        for (name, link) in links {
            if wanted.as_ref().is_some_and(|wanted| !wanted.contains(&name)) {
                continue;
            }
            match if_found(open.directory.status_of(&name))? {
                Some(status)
                    if matches!(status.kind, FileKind::File | FileKind::Directory) && !status.is_placeholder =>
                {
                    let stored = Some((name.clone(), link));
                    entries.push(ComparedEntry { name, status, is_opaque: true, stored });
                }
                _ => open.note_unread(&name),
            }
        }
        Ok((open, entries))
    }
}

impl OpenPair {
    /// Returns whether only damage could have made a file of a repository, or a database, differ from the `stored` one.
    pub(super) fn should_be_as_stored(&self, entry: &ComparedEntry, stored: &StoredLeaves) -> bool {
        let has_size = entry.status.size == stored.size;
        let has_time = stored.modified == Some(entry.status.modified);
        // An object is named after its content, but git renews its time, and may write it again with other compression.
        // A crash can leave it empty.
        if self.is_object(&entry.name) { has_size || has_time || entry.status.size == 0 } else { has_size && has_time }
    }

    /// Notes that the stored entry `name` of a repository's directory was not compared.
    pub(super) fn note_unread(&mut self, name: &str) {
        if let Some(depth) = self.repository
            && self.is_object(name)
        {
            self.totals.partly_read.insert(self.path[..depth].to_vec());
        }
    }

    fn is_object(&self, name: &str) -> bool {
        self.repository.is_some_and(|depth| is_object(&self.child(name)[depth..].join("/")))
    }
}
