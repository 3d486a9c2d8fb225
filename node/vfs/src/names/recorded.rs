//! Reads the exclude patterns and the modes that a version's attribute tree records.

use std::collections::BTreeMap;

use p2p_node_content::attributes::AttributePlace;
use p2p_node_util::boxed;
use p2p_protocol::{catalogue::Publication, dag::notable_mode};

use super::{Names, opening::attribute_root, view::View};
use crate::{
    Result,
    trees::{TreePath, recorded_modes},
};

impl Names {
    /// Returns the exclude patterns that a version was read with.
    ///
    /// # Errors
    /// Fails if they are unavailable. Patterns that are lost for good count as none.
    #[boxed]
    pub async fn stored_patterns(&self, version: &Publication) -> Result<Vec<String>> {
        let Some(root) = attribute_root(version) else { return Ok(Vec::new()) };
        let tree = self.open_content(version.clone())?;
        let source = self.trees().nodes(&tree).source;
        let read =
            async { Ok(AttributePlace::find(&source, root, &[], &tree.name).await?.read(&source, &tree.name).await?) };
        match read.await {
            Ok(node) => Ok(node.own.patterns),
            Err(why) if self.trees().is_lost(&why) => Ok(Vec::new()),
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
            let nodes = self.trees().nodes(&tree);
            let mut modes = BTreeMap::from_iter(recorded_modes(&nodes, attribute_root(version), &[]).await?);
            // A mode at the root means that the attribute tree has them all.
            if version.terms().policy.preserve && !modes.contains_key(&[][..]) {
                modes.extend(self.trees().modes_in_nodes(&nodes, tree.root()).await?);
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
        read.await.or_else(|why| if has_none || self.trees().is_lost(&why) { Ok(Vec::new()) } else { Err(why) })
    }
}
