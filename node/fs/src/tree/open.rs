//! A version that stays open in memory, so that reads see edits which are not published yet.

use std::fmt;

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::dag::ChildLink;

use super::{EditableTree, Result, TreeEdit, TreeError, TreeService, draft::TreeDraft};

/// A tree with the edits made so far. Reads are cancel-safe.
pub struct OpenTree(TreeDraft<FetchJob>);

impl fmt::Debug for OpenTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenTree")
    }
}

impl OpenTree {
    /// Opens a version.
    pub fn new(service: &TreeService, tree: &EditableTree) -> Self {
        Self(TreeDraft::new(service.nodes(tree), tree.root()))
    }

    /// Applies `edits`. After an error or a cancellation the tree must be dropped.
    pub(crate) async fn apply(&mut self, edits: &[TreeEdit]) -> Result<()> {
        for edit in edits {
            self.0.apply(edit).await?;
        }
        Ok(())
    }

    /// Returns the link at `path`, if there is one. The link to an edited directory tells only that it is a directory.
    pub async fn link(&mut self, path: &[String]) -> Result<Option<ChildLink>> {
        match self.0.link(path).await {
            Err(TreeError::NotFound(_) | TreeError::NotFolder(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    pub(crate) async fn is_directory(&mut self, path: &[String]) -> Result<bool> {
        match self.0.open_directory(path, false).await {
            Err(TreeError::NoFolder(_) | TreeError::NotFolder(_)) => Ok(false),
            opened => opened.map(|_| true),
        }
    }

    /// Returns the entries of a directory, sorted by name.
    pub(crate) async fn list(&mut self, path: &[String]) -> Result<Vec<(String, ChildLink)>> {
        Ok(self.0.list(path).await?.iter().map(|(name, link)| (name.clone(), *link)).collect())
    }

    /// Returns whether a link leads to a new directory, which no machine stores yet.
    pub(crate) fn is_unstored(&self, link: &ChildLink) -> bool {
        self.0.has_made(link.cid)
    }

    /// Returns whether it holds so much that it should be opened anew.
    pub fn is_crowded(&self) -> bool {
        self.0.is_crowded()
    }
}
