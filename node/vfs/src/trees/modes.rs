//! Reads the modes and exclude patterns that a version's attribute tree records, and moves those modes into the nodes
//! of content that leaves its attribute tree behind.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::{fetch::FetchJob, replicate::ReplicationOptions};
use p2p_node_content::{
    attributes::{AttributePlace, MAX_MODES},
    inspect::MAX_PATH_BYTES,
};
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, Codec,
    catalogue::Publication,
    dag::{ChildLink, decode, notable_mode},
};

use super::{DraftNodes, EditableTree, TreeDraft, TreePath};
use crate::{Fs, Result, error::FsError, names::view::View, writer::commit::CopyWait};

const CONCURRENT_READS: usize = 64;

/// Returns the root of a version's attribute tree. A two-way name has its state in that place.
pub(crate) fn attribute_root(version: &Publication) -> Option<Cid> {
    version.lineage.attributes.filter(|_| !version.lineage.has_state)
}

impl Fs {
    /// Returns the exclude patterns that a version was read with.
    ///
    /// # Errors
    /// Fails if they are unavailable. Patterns that are lost for good count as none.
    #[boxed]
    pub async fn stored_patterns(&self, version: &Publication) -> Result<Vec<String>> {
        let Some(root) = attribute_root(version) else { return Ok(Vec::new()) };
        let tree = self.open_content(version.clone())?;
        let source = self.nodes(&tree).source;
        let read =
            async { Ok(AttributePlace::find(&source, root, &[], &tree.name).await?.read(&source, &tree.name).await?) };
        match read.await {
            Ok(node) => Ok(node.own.patterns),
            Err(why) if self.is_lost(&why) => Ok(Vec::new()),
            Err(why) => Err(why),
        }
    }

    /// Returns the private and executable modes of a version, sorted by path.
    ///
    /// # Errors
    /// As [`stored_patterns`](Self::stored_patterns).
    #[boxed]
    pub async fn stored_modes(&self, version: &Publication) -> Result<Vec<(TreePath, u32)>> {
        let tree = self.open_content(version.clone())?;
        let read = async {
            let nodes = self.nodes(&tree);
            let mut modes = BTreeMap::from_iter(recorded_modes(&nodes, attribute_root(version), &[]).await?);
            // A mode at the root means that the attribute tree has them all.
            if version.terms().policy.preserve && !modes.contains_key(&[][..]) {
                modes.extend(self.modes_in_nodes(&nodes, tree.root()).await?);
            }
            if let Some(root) = View::of(self, tree.clone()).lookup(&[]).await?
                && let Some(mode) =
                    root.annotation.metadata.mode.and_then(|mode| notable_mode(mode, root.is_directory()))
            {
                modes.insert(Vec::new(), mode);
            }
            Ok(Vec::from_iter(modes))
        };
        // A version that records no modes must not keep an offline machine from adding the next one.
        let has_none = attribute_root(version).is_none() && !version.terms().policy.preserve;
        read.await.or_else(|why| if has_none || self.is_lost(&why) { Ok(Vec::new()) } else { Err(why) })
    }

    /// Returns the private and executable modes in the nodes of the tree at `root`. Reads the root of every entry that
    /// is not lost.
    async fn modes_in_nodes(&self, nodes: &DraftNodes<FetchJob>, root: Cid) -> Result<Vec<(TreePath, u32)>> {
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
    pub async fn link_with_modes(&self, tree: &EditableTree, path: &[String], link: ChildLink) -> Result<ChildLink> {
        let Some(attributes) = attribute_root(&tree.head) else { return Ok(link) };
        // The attribute tree needs the path in the tree's own Unicode form. An unpublished entry has no attributes.
        let stored = match self.locate_entry(tree, path).await {
            Err(FsError::NotFound(_) | FsError::NotFolder(_)) => return Ok(link),
            found => found?.path,
        };
        let nodes = self.nodes(tree);
        let modes = recorded_modes(&nodes, Some(attributes), &stored).await?;
        match self.put_modes_in_nodes(&nodes, link.cid, modes, tree.head.replicas).await? {
            root if root == link.cid => Ok(link),
            root => nodes.link_to(root, None).await,
        }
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
