//! Supplies entries from the previous version for the parts of a one-way folder that a walk does not read.

use std::sync::{Arc, Mutex};

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_node_content::{
    distinct_chunks::DistinctChunks,
    ingest::{PreviousEntry, PreviousVersion},
    scanner::database_of,
};
use p2p_node_util::lock;
use p2p_node_vfs::{EditableTree, Fs, FsError, View, trees::TreePath};
use p2p_protocol::{
    Cid,
    catalogue::ContentKind,
    dag::{ChildLink, DagLink},
};

use super::guide::RoundGuide;
use crate::sync::renames::ReportedRenames;

/// Looks up links in the previous version. Their sizes and kinds are not set, because directories store neither.
pub(super) struct PreviousLinks {
    fs: Fs,
    content: Mutex<View>,
    attributes: Option<Mutex<View>>,
}

impl PreviousLinks {
    pub(super) fn new(fs: &Fs, tree: &EditableTree) -> Self {
        let attributes = View::of_attributes(fs.names(), tree.clone()).map(Mutex::new);
        Self { fs: fs.clone(), content: View::of(fs.names(), tree.clone()).into(), attributes }
    }

    async fn link(&self, path: &[String]) -> Result<Option<ChildLink>, FsError> {
        uncrowded(&self.content, |tree| Some(View::of(self.fs.names(), tree))).link(path).await
    }

    /// Returns the size in bytes of the file at `path`, or `None` if no file is there.
    pub(super) async fn size(&self, path: &[String]) -> Result<Option<u64>, FsError> {
        let view = uncrowded(&self.content, |tree| Some(View::of(self.fs.names(), tree)));
        Ok(view.lookup(path).await?.filter(|entry| entry.kind == ContentKind::File).map(|entry| entry.content.size))
    }

    /// Returns the part of the attribute tree for the entry at `path`.
    pub(super) async fn attributes(&self, path: &[String]) -> Result<Option<ChildLink>, FsError> {
        let Some(view) = &self.attributes else { return Ok(None) };
        let view = uncrowded(view, |tree| View::of_attributes(self.fs.names(), tree));
        view.link(&p2p_protocol::dag::attribute_path(path)).await
    }
}

fn uncrowded(view: &Mutex<View>, open: impl FnOnce(EditableTree) -> Option<View>) -> View {
    let mut view = lock(view);
    if view.is_crowded()
        && let Some(fresh) = open(view.tree().clone())
    {
        *view = fresh;
    }
    view.clone()
}

/// The previous version, with the renames that a walk has found.
pub(super) struct PreviousOfWalk {
    pub(super) links: PreviousLinks,
    pub(super) guide: Arc<RoundGuide>,
    pub(super) renames: ReportedRenames,
}

impl PreviousOfWalk {
    /// Returns the path under which a renamed, unread file was saved in the previous version. `path` is its current
    /// path.
    async fn former_path(&self, path: TreePath) -> Result<Option<TreePath>, FsError> {
        let mut former = lock(&self.guide.found).former_paths.get(&path).cloned().unwrap_or_default();
        former.extend(self.renames.former_path(&path));
        if former.is_empty() {
            return Ok(None);
        }
        for path in std::iter::once(path).chain(former) {
            if self.links.link(&path).await?.is_some() {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Returns the path in the previous version from which `path` is taken. A database's log is taken from next to that
    /// database, because any other log would corrupt it.
    async fn saved_path(&self, path: TreePath) -> Result<TreePath, FsError> {
        if let Some((name, above)) = path.split_last()
            && let Some(database) = database_of(name)
            && let Some(mut former) = self.former_path([above, &[database.to_owned()]].concat()).await?
            && let Some(former_name) = former.last_mut()
        {
            former_name.push_str(&name[database.len()..]);
            return Ok(former);
        }
        Ok(self.former_path(path.clone()).await?.unwrap_or(path))
    }
}

impl PreviousVersion for PreviousOfWalk {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<PreviousEntry>, String>> {
        let entry = async move {
            let path = self.saved_path(path).await?;
            let Some(ChildLink { cid, tsize }) = self.links.link(&path).await? else { return Ok(None) };
            let link = DagLink { cid, size: 0, tsize };
            let attributes = self.links.attributes(&path).await?;
            Ok(Some(PreviousEntry { link, kind: ContentKind::File, attributes }))
        };
        entry.map(|entry: Result<_, FsError>| entry.map_err(|why| why.to_string())).boxed()
    }

    fn list(&self, _: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        ready(Ok(distinct)).boxed()
    }
}
