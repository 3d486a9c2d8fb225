//! Describes the entries of a version together with its attribute tree, without caching directories.

use std::sync::Arc;

use p2p_node_content::{
    attributes::{AttributeNode, AttributePlace},
    inspect::ResolvedNode,
};
use p2p_node_util::boxed;
use p2p_protocol::{
    catalogue::Publication,
    dag::{ChildLink, DirectoryEntry, EntryAttributes},
};

use super::{FsEntry, ViewedEntry};
use crate::{Result, error::FsError, names::Names};

/// A file, directory or symbolic link with its owner, hard links and extended attributes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WalkedEntry {
    viewed: ViewedEntry,
    attributes: Option<Arc<AttributeNode>>,
    /// A number that is unchanged as long as the attributes of this entry and of everything below it are unchanged.
    pub attributes_key: u64,
    /// An id shared by all hard links to the same file, if the file has several.
    pub link_group: Option<u64>,
    /// Why the attributes of this entry and of everything below it could not be read, if they could not.
    pub lost_attributes: Option<FsError>,
}

impl Names {
    /// Returns the root entry of a version. Fails if it cannot be read, or if its key is missing.
    #[boxed]
    pub async fn walk(&self, version: Publication) -> Result<WalkedEntry> {
        // In a two-way name, `attributes` is the root of the state rather than of an attribute tree.
        let attributes = if version.lineage.has_state { None } else { version.lineage.attributes };
        let viewed = self.view_in(version, Vec::new()).await?;
        let place = match attributes {
            Some(root) => Some(AttributePlace::find(&viewed.view.source, root, &[], &viewed.entry.name).await?),
            None => None,
        };
        Ok(WalkedEntry::read(viewed, place).await)
    }
}

impl WalkedEntry {
    async fn read(viewed: ViewedEntry, place: Option<AttributePlace>) -> Self {
        let mut walked = Self { viewed, attributes: None, attributes_key: 0, link_group: None, lost_attributes: None };
        let Some(place) = place else { return walked };
        walked.attributes_key = place.key().unwrap_or(0);
        match place.read(&walked.viewed.view.source, &walked.viewed.entry.name).await {
            Ok(node) => {
                walked.link_group = node.own.hard_link.and(place.link).map(|leaf| walked.group_with(leaf));
                walked.attributes = Some(Arc::new(node));
            }
            Err(why) => walked.lost_attributes = Some(why.into()),
        }
        walked
    }

    fn group_with(&self, leaf: ChildLink) -> u64 {
        let hash = blake3::hash(&[self.entry().link.cid.hash.digest, leaf.cid.hash.digest].concat());
        // Make the number positive and non-zero, even for programs that store it as a signed integer.
        hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes) >> 1 | 1
    }

    /// Returns the entry itself.
    pub fn entry(&self) -> &FsEntry {
        &self.viewed.entry
    }

    /// Returns its attributes, with the owner that it inherits, or `None` if its version has none.
    pub fn attributes(&self) -> Option<&EntryAttributes> {
        self.attributes.as_ref().map(|node| &node.own)
    }

    /// Returns the two-way state of its version as a directory of blocks, if there is one.
    #[boxed]
    pub async fn two_way_state(&self) -> Option<Result<Self>> {
        let lineage = &self.viewed.view.tree().head.lineage;
        if !lineage.has_state {
            return None;
        }
        let link = ChildLink { cid: lineage.attributes?, tsize: 0 };
        Some(match self.viewed.child("its state".to_owned(), link).await {
            Ok(viewed) => Ok(Self::read(viewed, None).await),
            Err(why) => Err(why),
        })
    }

    /// Describes an entry of this directory, whose `root` a walk has read. Fails if that is malformed.
    #[boxed]
    pub async fn child(&self, link: &DirectoryEntry, root: Option<&ResolvedNode>) -> Result<Self> {
        let place = self.attributes.as_ref().map(|node| node.child(&link.name));
        Ok(Self::read(self.viewed.walked_child(link, root).await?, place).await)
    }

    /// Returns the entry with its version and path.
    pub fn viewed(&self) -> &ViewedEntry {
        &self.viewed
    }

    /// Returns the entry at the relative path `inside`. Fails if it does not exist or cannot be read.
    #[boxed]
    pub async fn below(&self, inside: &[String]) -> Result<FsEntry> {
        Ok(self.viewed.below(inside).await?.entry)
    }
}
