//! Builds ("draws") the UnixFS directory tree that a two-way state represents. No chunk is read.

use std::sync::Arc;

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Cid,
    dag::{ChildLink, DirectoryEditor},
    two_way::StateLayout,
};

use crate::{Result, trees::DraftNodes};

/// A state's layout, with the root of the directory node built for each of its directories.
#[derive(Default, Debug)]
pub(super) struct DrawnTree {
    pub(super) layout: Arc<StateLayout>,
    /// The built directories in reverse layout order, so the root is last. Empty if the tree has not been built.
    directories: Vec<DrawnDirectory>,
}

#[derive(Clone, Debug)]
struct DrawnDirectory {
    link: ChildLink,
    /// The content of entries that an equivalent entry hides in the tree. It must be kept, because a later merge may
    /// leave only these entries.
    hidden: Vec<ChildLink>,
}

impl DrawnTree {
    /// Returns a tree whose directories are not built, so that none is known to equal another directory.
    pub(super) fn undrawn(layout: Arc<StateLayout>) -> Self {
        Self { layout, directories: Vec::new() }
    }

    /// Builds the tree for `layout`, reusing the directories that are unchanged from `self`.
    pub(super) async fn redraw(&self, layout: Arc<StateLayout>, nodes: &mut DraftNodes<FetchJob>) -> Result<Self> {
        let mut drawn = Self { layout: layout.clone(), directories: Vec::new() };
        for (number, shown) in layout.directories.iter().enumerate().rev() {
            let is_same = |old: &usize| {
                let old = &self.layout.directories[*old];
                let mut children = old.children.values().zip(shown.children.values());
                old.has_same_files(shown) && children.all(|(old, new)| self.link(*old) == drawn.link(*new))
            };
            let same = self.layout.number_of(shown.id()).filter(is_same).and_then(|old| self.get(old)).cloned();
            let directory = if let Some(same) = same { same } else { drawn.make(number, nodes).await? };
            drawn.directories.push(directory);
            tokio::task::coop::consume_budget().await;
        }
        Ok(drawn)
    }

    async fn make(&self, number: usize, nodes: &mut DraftNodes<FetchJob>) -> Result<DrawnDirectory> {
        let shown = &self.layout.directories[number];
        let mut directory = DirectoryEditor::default();
        directory.metadata.mode = shown.mode();
        nodes.valid(shown.children.iter().try_for_each(|(name, child)| directory.set(name, self.link(*child))))?;
        let mut hidden = Vec::new();
        for (name, file) in self.layout.files(number) {
            nodes.valid(file.content().links(&name).try_for_each(|(name, link)| directory.set(&name, Some(link))))?;
            let others = file.entries()[1..].iter().filter(|other| other.content != *file.content());
            hidden.extend(others.flat_map(|other| other.content.links("")).map(|(_, link)| link));
        }
        Ok(DrawnDirectory { link: nodes.write(directory).await?, hidden })
    }

    fn get(&self, number: usize) -> Option<&DrawnDirectory> {
        self.directories.get(self.layout.directories.len() - 1 - number)
    }

    pub(super) fn link(&self, number: usize) -> Option<ChildLink> {
        self.get(number).map(|directory| directory.link)
    }

    /// Returns the root of a tree that [`redraw`](Self::redraw) has made.
    pub(super) fn root(&self) -> Cid {
        self.link(0).expect("every layout has a top, and a drawing has all its directories").cid
    }

    pub(super) fn hidden(&self) -> Vec<ChildLink> {
        self.directories.iter().flat_map(|directory| directory.hidden.iter().copied()).collect()
    }
}
