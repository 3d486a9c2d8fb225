//! Handles changes to the set of paths that this machine syncs (the *chosen* paths of `--only`). They change when the
//! user sets new options, or when another machine moves a chosen directory.

use std::io;

use p2p_node_platform::FileHandle as _;
use p2p_node_util::{io_reason::SkipCause, lock, plain_text::composed};
use p2p_node_vfs::tree::{TreePath, composed_path};
use p2p_protocol::two_way::StateLayout;

use crate::sync::{
    Result,
    changes::ChangedPaths,
    two_way::{
        context::TwoWayRound,
        disk::status_in,
        folder::OpenFolder,
        record::{DirectoryKey, TOP},
    },
};

/// A directory selected by `--only` whose path in the synced state differs from its path on disk.
struct MovedChoice {
    key: DirectoryKey,
    from: TreePath,
    to: TreePath,
}

impl TwoWayRound<'_> {
    /// Adds to `--only` the paths to which other machines have moved selected directories, and returns the old paths.
    pub(crate) async fn choose_new_places(&mut self) -> Result<Vec<TreePath>> {
        if self.worker.record.options.only.is_empty() {
            return Ok(Vec::new());
        }
        let layout = self.snapshot.layout.clone();
        let moves = self.folder.with(move |folder| {
            let mut moves = folder.moved_choices(&layout);
            moves.retain(|moved| folder.filter.has_chosen(&moved.to, false) || folder.is_vacant(moved));
            Ok(moves)
        });
        let mut old_places = Vec::new();
        let mut only = lock(&self.folder.0).filter.only();
        for MovedChoice { from, to, .. } in moves.await? {
            if !only.contains(&to) {
                only.push(to);
            }
            old_places.push(from);
        }
        self.choose(only).await?;
        Ok(old_places)
    }

    /// Removes from `--only` those `old_places` whose directories have now been moved on this disk too.
    pub(crate) async fn leave_old_places(&mut self, old_places: &[TreePath]) -> Result<()> {
        let mut only = lock(&self.folder.0).filter.only();
        only.retain(|path| !old_places.contains(path) || lock(&self.folder.0).visible_directory(path).is_some());
        // An empty `--only` list would select everything.
        if only.is_empty() { Ok(()) } else { self.choose(only).await }
    }

    async fn choose(&mut self, only: Vec<TreePath>) -> Result<()> {
        {
            let folder = &mut *lock(&self.folder.0);
            if folder.filter.only() == only {
                return Ok(());
            }
            folder.filter.set_two_way(&only);
            folder.settings.now.options.only.clone_from(&only);
            folder.findings.revisit = ChangedPaths::everything();
        }
        self.worker.record.options.only = only;
        self.worker.save().await
    }
}

impl OpenFolder {
    fn visible_directory(&self, path: &[String]) -> Option<DirectoryKey> {
        let child = |above: DirectoryKey, name: &String| {
            let mut children = self.record.directory(above).children.iter();
            children.find(|(disk_name, _)| composed(disk_name) == *name).map(|(_, key)| *key)
        };
        path.iter().try_fold(TOP, child).filter(|key| !self.record.directory(*key).note.is_hidden)
    }

    fn moved_choices(&self, layout: &StateLayout) -> Vec<MovedChoice> {
        let moved = |from: &TreePath| {
            let key = self.visible_directory(from)?;
            let id = self.record.directory(key).note.heads.first()?.id;
            let to = composed_path(&layout.path(layout.number_of(id)?));
            (to != *from).then(|| MovedChoice { key, from: from.clone(), to })
        };
        self.filter.only().iter().filter_map(moved).collect()
    }

    /// Returns whether the new path is free on disk, so that selecting it sends nothing that was excluded before.
    fn is_vacant(&self, moved: &MovedChoice) -> bool {
        let Some((name, above)) = moved.to.split_last() else { return false };
        match self.disk.open_path(above, None).and_then(|above| status_in(&above, name)) {
            Ok(None) => true,
            // On a case-insensitive file system, the entry found may be the moved directory itself.
            Ok(Some(there)) => self.open(moved.key).and_then(|own| own.status()).is_ok_and(|own| own.id == there.id),
            Err(why) => why.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Reports and returns the directories in `--only` that were moved to a path that could not be selected. Their
    /// files stay where they are.
    pub(crate) fn strayed_choices(&mut self, layout: &StateLayout) -> Vec<DirectoryKey> {
        let mut strayed = self.moved_choices(layout);
        strayed.retain(|moved| !self.filter.has_chosen(&moved.to, false));
        for MovedChoice { from, to, .. } in &strayed {
            let why = format!("another machine has moved it to {}; move what is there out of the way", to.join("/"));
            self.findings.unwritten += 1;
            self.findings.skipped.insert(from.clone(), (SkipCause::Other, why));
        }
        strayed.into_iter().map(|moved| moved.key).collect()
    }
}
