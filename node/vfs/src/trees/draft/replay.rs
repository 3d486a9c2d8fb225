//! Replays a change that was made to another tree on the content of a draft.

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_protocol::dag::notable_mode;

use crate::{
    Result,
    error::FsError,
    trees::{EntryChange, PathChange, TreeDraft, TreePath},
};

impl<S: ChunkSource> TreeDraft<S> {
    /// Fails with [`FsError::Changed`] if this tree has changed the entry differently.
    pub(super) async fn replay(&mut self, change: &EntryChange) -> Result<TreePath> {
        let content = &change.content;
        if change.is_of_directory() {
            self.swap_mode(&content.path, change.modes).await?;
        } else if content.old == content.new {
            // New attributes apply to any content, but must not bring back a file that was moved or removed.
            self.existing(&content.path).await?;
        } else {
            self.swap(content.clone()).await?;
        }
        Ok(content.path.clone())
    }

    /// Returns the mode in the node of the directory at `path`.
    pub(crate) async fn directory_mode(&mut self, path: &[String]) -> Result<Option<u32>> {
        let path = self.open_directory(path, false).await?;
        Ok(self.open[&path].editor.metadata.mode)
    }

    /// Changes the mode of a directory from `old` to `new`, and creates the directory if it is missing.
    async fn swap_mode(&mut self, path: &[String], [old, new]: [Option<u32>; 2]) -> Result<()> {
        let was_absent = self.find(path).await?.is_none();
        let path = self.open_directory(path, true).await?;
        let here = self.open[&path].editor.metadata.mode;
        if here == new || old == new && !was_absent {
            return Ok(());
        }
        if here != old && !was_absent {
            return Err(FsError::Changed(self.shown(&path)));
        }
        self.change(&path).metadata.mode = new;
        Ok(())
    }

    async fn swap(&mut self, change: PathChange) -> Result<()> {
        let mut changes = vec![change];
        while let Some(PathChange { path, old, new }) = changes.pop() {
            let here = self.exact_cid(&path).await?;
            if here == new.map(|new| new.cid) {
                continue;
            }
            // A file that was changed on one side and removed on the other is kept.
            if here.is_none() || here == old.map(|old| old.cid) {
                self.overwrite(&path, new).await?;
                continue;
            }
            // If both sides created a directory with this name, merge the two.
            let added = match (old, here, new) {
                (None, Some(here), Some(new)) if self.nodes.is_directory(here).await? => {
                    self.nodes.entries(new.cid).await?.map(|entries| (new.cid, entries))
                }
                _ => None,
            };
            let (directory, entries) = added.ok_or_else(|| FsError::Changed(self.shown(&path)))?;
            // The entries of a private directory must not become readable, so only what both modes allow stays.
            let mode = self.nodes.open(directory, &path).await?.metadata.mode;
            if let Some(mode) = mode.filter(|mode| notable_mode(*mode, true).is_some()) {
                let path = self.open_directory(&path, false).await?;
                let own = &mut self.change(&path).metadata.mode;
                *own = Some(own.map_or(mode, |own| own & mode));
            }
            for (name, link) in entries {
                changes.push(PathChange { path: [&path[..], &[name]].concat(), old: None, new: Some(link) });
            }
        }
        Ok(())
    }
}
