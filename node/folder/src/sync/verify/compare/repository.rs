//! Chooses the files of a git repository that can be compared with the store.
//!
//! git repacks objects and rewrites its index without changing the repository, and the settings are adapted to each
//! disk. A file that only one side has, or that has been rewritten, therefore shows nothing.

use std::io;

use p2p_node_platform::FileKind;
use p2p_node_vfs::{StoredLeaves, tree::TreePath};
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
        let mut entries = Vec::new();
        for (name, link) in links {
            if wanted.as_ref().is_some_and(|wanted| !wanted.contains(&name)) {
                continue;
            }
            let status = match directory.status_of(&name) {
                Err(why) if why.kind() == io::ErrorKind::NotFound => continue,
                status => status?,
            };
            if matches!(status.kind, FileKind::File | FileKind::Directory) && !status.is_placeholder {
                entries.push(ComparedEntry { name: name.clone(), status, is_opaque: true, stored: Some((name, link)) });
            }
        }
        let totals = WalkTotals::default();
        Ok((OpenPair { path, directory, is_moved_in: false, repository: Some(depth), totals }, entries))
    }
}

impl OpenPair {
    /// Returns whether only damage could have made a file of a repository, or a database, differ from the `stored` one.
    pub(super) fn should_be_as_stored(&self, entry: &ComparedEntry, stored: &StoredLeaves) -> bool {
        let has_size = entry.status.size == stored.size;
        let has_time = stored.modified == Some(entry.status.modified);
        // An object is named after its content, but git renews its time, and may write it again with other compression.
        let is_object = self.repository.is_some_and(|depth| is_object(&self.child(&entry.name)[depth..].join("/")));
        if is_object { has_size || has_time } else { has_size && has_time }
    }
}
