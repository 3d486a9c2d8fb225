//! Reads the modes and exclude patterns that a version's attribute tree records, and moves those modes into the nodes
//! of content that leaves its attribute tree behind.

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::{fetch::FetchJob, replicate::ReplicationOptions};
use p2p_node_content::{
    attributes::{AttributePlace, MAX_MODES},
    inspect::MAX_PATH_BYTES,
};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, Codec,
    dag::{ChildLink, decode, notable_mode},
};

use super::{CopyWait, DraftNodes, EntryChange, OpenTree, TreeDraft, TreePath, Trees};
use crate::{Result, error::FsError};

const CONCURRENT_READS: usize = 64;

impl Trees {
    /// Returns the private and executable modes in the nodes of the tree at `root`. Reads the root of every entry that
    /// is not lost.
    pub(crate) async fn modes_in_nodes(&self, nodes: &DraftNodes<FetchJob>, root: Cid) -> Result<Vec<(TreePath, u32)>> {
        let read = |cid: Cid| async move {
            let chunk = nodes.read(cid).await?;
            let node = nodes.valid(decode(&chunk))?;
            let mode = node.metadata().mode.and_then(|mode| notable_mode(mode, node.is_directory()));
            let entries = if node.is_directory() { nodes.entries(cid).await? } else { None };
            Result::<_>::Ok((mode, entries.unwrap_or_default()))
        };
        let mut modes = Vec::new();
        let mut count = 0;
        let mut level = vec![(TreePath::new(), root)];
        while !level.is_empty() {
            let (paths, roots): (Vec<_>, Vec<_>) = level.drain(..).filter(|(_, cid)| cid.codec != Codec::Raw).unzip();
            let mut outcomes = stream::iter(roots).map(read).buffered(CONCURRENT_READS).zip(stream::iter(paths));
            while let Some((outcome, path)) = outcomes.next().await {
                let (mode, entries) = match outcome {
                    Err(why) if self.is_lost(&why) => continue,
                    outcome => outcome?,
                };
                count += entries.len();
                // A path has at least as many bytes as components.
                if count > MAX_MODES || path.len() > MAX_PATH_BYTES {
                    return Err(FsError::TooLarge(nodes.name.clone()));
                }
                level.extend(entries.into_iter().map(|(name, link)| ([&path[..], &[name]].concat(), link.cid)));
                modes.extend(mode.map(|mode| (path, mode)));
            }
        }
        Ok(modes)
    }

    /// Returns a link to the entry `link` at `path` of `tree` that has its recorded modes in its nodes, so that it
    /// keeps them in another tree.
    ///
    /// # Errors
    /// Fails if a directory on the way to such an entry is unavailable, or if the store fails.
    #[boxed]
    pub async fn link_with_modes(&self, tree: &dyn OpenTree, path: &[String], link: ChildLink) -> Result<ChildLink> {
        let Some(attributes) = tree.attribute_root() else { return Ok(link) };
        // The attribute tree needs the path in the tree's own Unicode form. An unpublished entry has no attributes.
        let stored = match self.locate_entry(tree, path).await {
            Err(FsError::NotFound(_) | FsError::NotFolder(_)) => return Ok(link),
            found => found?.path,
        };
        let nodes = self.nodes(tree);
        let modes = recorded_modes(&nodes, Some(attributes), &stored).await?;
        match self.put_modes_in_nodes(&nodes, link.cid, modes, tree.origin().replicas).await? {
            root if root == link.cid => Ok(link),
            root => nodes.link_to(root, None).await,
        }
    }

    /// Moves the modes that `change` records in attributes into its nodes, for a tree that has no attribute tree.
    pub(crate) async fn put_modes_in_change(
        &self,
        nodes: &DraftNodes<FetchJob>,
        change: &mut EntryChange,
        replicas: u8,
    ) -> Result<()> {
        let [old, new] = std::mem::take(&mut change.attributes).map(|link| link.map(|link| link.cid));
        let modes = recorded_modes(nodes, new, &[]).await?;
        if let Some(link) = &mut change.content.new {
            let root = self.put_modes_in_nodes(nodes, link.cid, modes, replicas).await?;
            if root != link.cid {
                *link = nodes.link_to(root, None).await?;
            }
        } else if let (None, [(_, mode)]) = (change.modes[1], &modes[..]) {
            change.modes = [(old == new).then_some(*mode), Some(*mode)];
        }
        Ok(())
    }

    /// Gives the `modes` to those entries of the tree at `root` that have none, stores the new nodes on this machine,
    /// and returns the new root.
    pub(crate) async fn put_modes_in_nodes(
        &self,
        nodes: &DraftNodes<FetchJob>,
        root: Cid,
        modes: Vec<(TreePath, u32)>,
        replicas: u8,
    ) -> Result<Cid> {
        if modes.is_empty() {
            return Ok(root);
        }
        let mut draft = TreeDraft::new(nodes.clone(), root);
        for (path, mode) in modes {
            draft.default_mode(&path, mode).await?;
        }
        let (nodes, root) = draft.finish().await?;
        self.store_locally(nodes, replicas).await?;
        Ok(root)
    }

    /// Stores the new `nodes` on this machine. The commit that links them makes their other copies.
    pub(super) async fn store_locally(&self, nodes: DraftNodes<FetchJob>, replicas: u8) -> Result<()> {
        let options = ReplicationOptions { local: true, ..CopyWait::default().replication(replicas) };
        let job = self.deps.replicate.begin_staging(options).await;
        job.submit_nodes(nodes.made.into_values().collect()).await?;
        job.finish().await?;
        Ok(())
    }
}

/// Returns the modes that the attribute tree at `root` records at and below `path`, by relative path.
pub(crate) async fn recorded_modes(
    nodes: &DraftNodes<FetchJob>,
    root: Option<Cid>,
    path: &[String],
) -> Result<Vec<(TreePath, u32)>> {
    let Some(root) = root else { return Ok(Vec::new()) };
    let place = AttributePlace::find(&nodes.source, root, path, &nodes.name).await?;
    Ok(place.modes(&nodes.source, &nodes.name).await?)
}
