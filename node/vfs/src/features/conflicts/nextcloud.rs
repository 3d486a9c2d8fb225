//! Lists the [conflicted copies](crate::names::conflicted_copy) of a name as conflicts.

use std::collections::BTreeMap;

use p2p_node_util::boxed;
use p2p_protocol::catalogue::{ContentKind, Publication};

use super::{ConflictCopy, FileConflict};
use crate::{
    Result,
    error::FsError,
    features::Features,
    names::conflicted_copy::{ConflictedCopy, MARK, copy_name},
    trees::{TreePath, join_path},
};

/// Maximum number of conflicted copies listed for one name.
const MAX_LISTED: usize = 1000;

impl Features {
    /// Returns whether the file at `path` in `name` has a conflicted copy with this
    /// [`content`](crate::Names::content_id).
    ///
    /// # Errors
    /// Fails if the file's directory or one of its copies cannot be read.
    #[boxed]
    pub async fn has_conflicted_copy(&self, name: &str, path: &[String], content: &p2p_protocol::Cid) -> Result<bool> {
        let view = self.writer().view(name).await?;
        let (file, above) = path.split_last().ok_or(FsError::AtTop)?;
        for (other, link) in view.links(above).await? {
            if ConflictedCopy::parse(&other).is_some_and(|copy| copy.original == *file)
                && self.names().content_id(&view.describe(other, link).await?).await? == *content
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns a free path for a conflicted copy of the file at `path` in `name`, which has the Unix time `modified`.
    /// The copy is named after `device`, or else after the machine that last changed the file.
    ///
    /// # Errors
    /// Fails if the file's directory cannot be read.
    #[boxed]
    pub async fn place_for_replaced(
        &self,
        name: &str,
        path: &[String],
        device: Option<String>,
        modified: i64,
    ) -> Result<TreePath> {
        let view = self.writer().view(name).await?;
        let writer = match device {
            Some(device) => device,
            None => self.last_writer(&view.tree().head, path).await,
        };
        let (file, above) = path.split_last().ok_or(FsError::AtTop)?;
        let mut seconds = modified.clamp(0, u32::MAX.into()).cast_unsigned();
        loop {
            let copy = [above, &[copy_name(file, &writer, seconds)]].concat();
            if view.link(&copy).await?.is_none() {
                return Ok(copy);
            }
            seconds += 1;
        }
    }

    /// Returns the name of the machine that last changed `path` in a `version` that has no two-way state.
    pub(crate) async fn last_writer(&self, version: &Publication, path: &[String]) -> String {
        let reference = join_path(version.name.as_deref().unwrap_or_default(), path);
        let changes = self.history().path_history(&reference).await.unwrap_or_default();
        let last = changes.iter().map(|change| &change.version).find(|of| of.version <= version.version);
        self.names().machine_name(&last.unwrap_or(version).publisher)
    }

    /// Finds the conflicted copies in a version that has no two-way state. The search reads each directory only once
    /// while the node runs.
    pub(crate) async fn conflicted_copies(&self, version: &Publication) -> Result<BTreeMap<TreePath, FileConflict>> {
        let view = self.names().view_of(version)?;
        let top = self.resolve(&self.names().exact_reference(version), false).await?;
        let mut conflicts = BTreeMap::new();
        for (found, _) in self.find_in(&top, "", MARK.trim(), MAX_LISTED).await.found {
            let path = TreePath::from_iter(found.split('/').skip(1).map(str::to_owned));
            let Some(file) = view.lookup(&path).await?.filter(|entry| entry.kind == ContentKind::File) else {
                continue;
            };
            let Some(ConflictedCopy { original, device }) = ConflictedCopy::parse(&file.name) else { continue };
            let original = [&path[..path.len() - 1], &[original]].concat();
            let label = match view.link(&original).await? {
                Some(_) => Some(self.last_writer(version, &original).await),
                None => None,
            };
            let new =
                FileConflict { name: view.tree().name.clone(), path: original.clone(), label, copies: Vec::new() };
            let copy = ConflictCopy { path, label: device.to_owned(), seconds: file.modified.try_into().unwrap_or(0) };
            conflicts.entry(original).or_insert(new).copies.push(copy);
        }
        Ok(conflicts)
    }
}
