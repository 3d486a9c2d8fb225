//! Gives the entries of a view the modes that its attribute tree records.

use futures::{StreamExt as _, stream};
use p2p_node_content::attributes::AttributeNode;
use p2p_node_util::boxed;
use p2p_protocol::{
    Codec,
    catalogue::ContentKind,
    dag::{EntryAttributes, OWN_ATTRIBUTES, attribute_path, notable_mode},
};

use super::{FsEntry, View};
use crate::{
    Result,
    names::opening::attribute_root,
    trees::{TreePath, composed_path, fetch_node},
};

const CONCURRENT_READS: usize = 64;

impl View {
    /// Gives the `entry` at `path` its recorded mode, unless its node has one. An entry whose attributes are
    /// unavailable is shown as private.
    #[boxed]
    pub async fn note_mode(&self, path: &[String], entry: &mut FsEntry) {
        if entry.annotation.metadata.mode.is_some() || entry.kind == ContentKind::Symlink {
            return;
        }
        let searchable = if entry.is_directory() { 0o100 } else { 0 };
        let unknown = |_| AttributeNode::unknown().own.mode.map(|mode| mode | searchable);
        entry.annotation.metadata.mode = self.recorded_mode(path).await.unwrap_or_else(unknown);
    }

    /// Returns the private or executable mode of the file at `path`, from its node or from the attribute tree.
    ///
    /// # Errors
    /// Fails if the entry is unavailable.
    #[boxed]
    pub async fn notable_mode_at(&self, path: &[String]) -> Result<Option<u32>> {
        let Some(mut entry) = self.lookup(path).await? else { return Ok(None) };
        if entry.kind != ContentKind::File {
            return Ok(None);
        }
        self.note_mode(path, &mut entry).await;
        Ok(entry.annotation.metadata.mode.and_then(|mode| notable_mode(mode, false)))
    }

    /// Like [`note_mode`](Self::note_mode), for `entries` of the `directory`.
    pub(crate) async fn note_modes(&self, directory: &[String], entries: &mut [FsEntry]) {
        if self.attribute_view().is_none() {
            return;
        }
        let notes = Vec::from_iter(entries.iter_mut().map(|entry| async move {
            self.note_mode(&[directory, std::slice::from_ref(&entry.name)].concat(), entry).await;
        }));
        stream::iter(notes).buffer_unordered(CONCURRENT_READS).count().await;
    }

    /// Returns where the entry at `path` was before the unpublished moves, which is where the attribute tree has it.
    /// Returns `None` if the entry took the place of one that was moved away.
    pub fn published_path(&self, path: &[String]) -> Option<TreePath> {
        let composed = composed_path(path);
        let origin = self.moves.origin(&composed, self.moves.0.len())?;
        // The exact spelling distinguishes two entries whose names differ only in their Unicode form.
        Some(if origin == composed { path.to_vec() } else { origin })
    }

    fn attribute_view(&self) -> Option<Self> {
        let open = || Some(Self::at(&self.names, attribute_root(&self.tree.head)?, (*self.tree).clone()));
        let cached = self.attributes.get_or_init(open).clone()?;
        let view = if cached.is_crowded() { open()? } else { cached };
        Some(Self { source: self.source.clone(), ..view })
    }

    pub(crate) async fn recorded_mode(&self, path: &[String]) -> Result<Option<u32>> {
        let Some(view) = self.attribute_view() else { return Ok(None) };
        let Some(origin) = self.published_path(path) else { return Ok(None) };
        let mut path = attribute_path(&origin);
        let mut link = view.link(&path).await?;
        if link.is_some_and(|link| link.cid.codec != Codec::Raw) {
            path.push(OWN_ATTRIBUTES.to_owned());
            link = view.link(&path).await?;
        }
        let Some(link) = link else { return Ok(None) };
        let leaf = fetch_node(&self.source, &self.tree.name, link.cid).await?;
        Ok(EntryAttributes::decode(leaf.bytes()).and_then(|own| own.mode))
    }
}
