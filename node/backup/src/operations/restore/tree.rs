//! Builds the chunks of a version and of its attribute tree from a snapshot, and stores them as they are produced.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node_vfs::ChunkStaging;
use p2p_protocol::{
    chunker::{Chunker, ChunkerKind},
    dag::{DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata, attribute_name, symlink_with_profile},
};
use rustic_core::{TreeId, repofile::Node};

use super::{
    choice::ChosenSnapshot,
    chunks::{AttributePart, BATCH_BYTES, ChunkBatches, MAX_DEPTH, internal},
    context::BackupRestore,
    resume::{RestoredEntry, ResumeFile},
};
use crate::{
    error::{BackupError, Result},
    repository::{
        node::{attributes_of, link_target, metadata_of, name_of},
        snapshot::MAX_LISTED,
    },
};

/// The result of reading a snapshot. All its chunks have been submitted.
pub(super) struct ReadSnapshot {
    pub(super) content: DagLink,
    pub(super) attributes: Option<DagLink>,
    pub(super) staging: ChunkStaging,
    /// The paths that could not be read, up to `MAX_LISTED`.
    pub(super) lacking: Vec<String>,
}

/// The position and context of a node within a snapshot.
#[derive(Clone, Copy)]
struct SnapshotPlace<'a> {
    /// The path relative to the version's root, which has depth 0.
    path: &'a str,
    depth: usize,
    /// The owner of the parent directory.
    owner: Option<(u32, u32)>,
    /// The same directory in the last complete snapshot, if the chosen snapshot is incomplete.
    earlier: Option<TreeId>,
    /// The paths to restore, or `None` to restore everything below this node.
    only: Option<&'a BTreeSet<String>>,
}

pub(super) struct SnapshotReader<'a> {
    restore: &'a BackupRestore<'a>,
    chosen: &'a ChosenSnapshot<'a>,
    batches: ChunkBatches,
    resume: &'a mut ResumeFile,
    profile: DagProfile,
    chunker: Chunker,
    lacking: Vec<String>,
    lacking_count: u64,
}

impl<'a> SnapshotReader<'a> {
    pub(super) fn new(
        restore: &'a BackupRestore<'a>,
        chosen: &'a ChosenSnapshot<'a>,
        batches: ChunkBatches,
        resume: &'a mut ResumeFile,
        chunker: ChunkerKind,
    ) -> Result<Self> {
        Ok(Self {
            restore,
            chosen,
            profile: batches.staging.profile(),
            batches,
            resume,
            chunker: Chunker::new(chunker).map_err(internal)?,
            lacking: Vec::new(),
            lacking_count: 0,
        })
    }

    pub(super) fn read(
        mut self,
        top: &Node,
        earlier: Option<TreeId>,
        only: Option<&BTreeSet<String>>,
    ) -> Result<ReadSnapshot> {
        let stored = self.entry(top, SnapshotPlace { path: "", depth: 0, owner: None, earlier, only })?;
        let unreadable = || BackupError::Damaged(format!("{} cannot be read", name_of(top).unwrap_or_default()));
        let RestoredEntry { content, attributes } = stored.ok_or_else(unreadable)?;
        Ok(ReadSnapshot { content, attributes, staging: self.batches.flush()?, lacking: self.lacking })
    }

    /// Restores one entry. Returns `None` instead of an error if the repository has lost it, so that the other entries
    /// are still restored.
    fn entry(&mut self, node: &Node, place: SnapshotPlace<'_>) -> Result<Option<RestoredEntry>> {
        // The key includes the timestamps, because an earlier snapshot's entry may be standing in for one that the next
        // attempt can read.
        let key = format!("{}/{:?}/{:?}", place.path, node.meta.ctime, node.meta.mtime);
        if let Some(stored) = self.resume.find(&key)
            && self.batches.adopt(stored.content)?
            && stored.attributes.map_or(Ok(true), |link| self.batches.adopt(link))?
        {
            self.restore.progress.send_modify(|progress| progress.bytes += stored.content.size);
            return Ok(Some(stored));
        }
        let made_before = self.batches.made;
        let lacking_before = self.lacking_count;
        let metadata = if self.chosen.snapshot.tags.is_plain { FileMetadata::default() } else { metadata_of(node) };
        let own = attributes_of(node);
        let mut parts = (node.is_dir() || place.depth == 0).then(Vec::new);
        let mut made = Vec::new();
        let content = match (node.subtree.zip(parts.as_mut()), link_target(node)) {
            (Some((tree, parts)), _) => {
                self.directory(tree, metadata, SnapshotPlace { owner: own.owner, ..place }, parts)?
            }
            (None, Some(target)) => {
                let symlink = symlink_with_profile(&target, FileMetadata { mode: None, ..metadata }, &self.profile);
                let (chunk, link) = symlink.ok().unzip();
                made.extend(chunk);
                link
            }
            (None, None) if node.is_file() => self.file(node, metadata)?,
            (None, None) => None,
        };
        let Some(content) = content else { return Ok(None) };
        let attributes = AttributePart { own, parts }.build(node, place.owner, &self.profile, &mut made)?;
        self.batches.add(made)?;
        let stored = RestoredEntry { content, attributes };
        if self.batches.made - made_before >= BATCH_BYTES && self.lacking_count == lacking_before {
            self.resume.note(&key, stored);
        }
        Ok(Some(stored))
    }

    /// Restores a directory, and appends the attribute subtrees of its entries to `parts`.
    fn directory(
        &mut self,
        tree: TreeId,
        metadata: FileMetadata,
        place: SnapshotPlace<'_>,
        parts: &mut Vec<(String, DagLink)>,
    ) -> Result<Option<DagLink>> {
        if place.depth >= MAX_DEPTH {
            return Ok(None);
        }
        let Some(mut nodes) = self.nodes(tree, place.path)? else { return Ok(None) };
        let path_of = |name: &str| if place.depth == 0 { name.to_owned() } else { format!("{}/{name}", place.path) };
        let mut earlier = BTreeMap::new();
        for (name, node) in place.earlier.map_or(Ok(None), |tree| self.restore.blobs.nodes(tree))?.unwrap_or_default() {
            earlier.extend(node.subtree.map(|tree| (name.clone(), tree)));
            if self.chosen.snapshot.lacking.contains(&path_of(&name)) {
                nodes.entry(name).or_insert(node);
            }
        }
        let only = place.only.filter(|only| !only.contains(place.path));
        nodes.retain(|name, _| only.is_none_or(|only| leads_to(only, &path_of(name))));
        let mut builder = DirectoryBuilder::with_profile(metadata, self.profile.clone());
        for (name, node) in nodes {
            let path = path_of(&name);
            let inside =
                SnapshotPlace { path: &path, depth: place.depth + 1, earlier: earlier.remove(&name), only, ..place };
            match self.entry(&node, inside)? {
                Some(stored) if builder.add_entry(name.clone(), stored.content).is_ok() => {
                    parts.extend(stored.attributes.map(|link| (attribute_name(&name).into_owned(), link)));
                }
                _ => self.note_lacking(&path),
            }
        }
        let mut made = Vec::new();
        let link = builder.finish(&mut |chunk| made.push(chunk)).map_err(internal)?;
        self.batches.add(made)?;
        Ok(Some(link))
    }

    /// Lists a directory. If its tree blob is lost, an earlier snapshot's listing is used, because otherwise every file
    /// below it would be lost too.
    fn nodes(&mut self, tree: TreeId, path: &str) -> Result<Option<BTreeMap<String, Node>>> {
        if let Some(nodes) = self.restore.blobs.nodes(tree)? {
            return Ok(Some(nodes));
        }
        let earlier = self.restore.earlier_node(self.chosen, path)?;
        let Some(tree) = earlier.and_then(|node| node.subtree) else { return Ok(None) };
        self.note_lacking(path);
        self.restore.blobs.nodes(tree)
    }

    /// Records that `path` could not be read. The root is recorded as `.`.
    pub(super) fn note_lacking(&mut self, path: &str) {
        self.lacking_count += 1;
        if self.lacking.len() < MAX_LISTED {
            self.lacking.push(if path.is_empty() { "." } else { path }.to_owned());
        }
    }

    fn file(&mut self, node: &Node, metadata: FileMetadata) -> Result<Option<DagLink>> {
        let mut builder = FileBuilder::with_profile(metadata, self.profile.clone());
        let is_whole = self.restore.cut(node, &mut self.chunker, &self.profile, |link, leaf| {
            let mut made = vec![leaf];
            builder.add_leaf(link, &mut made);
            self.batches.add(made)
        })?;
        let mut made = Vec::new();
        let link = builder.finish(&mut made);
        self.batches.add(made)?;
        Ok(is_whole.then_some(link))
    }
}

/// Returns whether `path` is one of the `wanted` paths, or a directory above one.
fn leads_to(wanted: &BTreeSet<String>, path: &str) -> bool {
    let below = format!("{path}/");
    wanted.contains(path) || wanted.range(below.clone()..).next().is_some_and(|next| next.starts_with(&below))
}
