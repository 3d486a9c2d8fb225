//! Makes the chunks of a version and of its attribute tree from a snapshot, and stores them as they come.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use p2p_node_fs::ChunkStaging;
use p2p_protocol::{
    Chunk,
    chunker::{Chunker, ChunkerKind},
    dag::{
        DagLink, DagProfile, DirectoryBuilder, EntryAttributes, FileBuilder, FileMetadata, OWN_ATTRIBUTES,
        attribute_name, symlink_with_profile,
    },
};
use rustic_core::{
    TreeId,
    repofile::{BlobType, Node},
};

use super::{
    BackupRestore,
    journal::{RestoreJournal, RestoredEntry},
};
use crate::{
    BackupError, Result,
    node::{attributes_of, link_target, metadata_of, name_of},
    snapshot::VersionSnapshot,
    storage::RepositoryPart,
};

/// Chunks are handed over in batches of about this cost, and the journal has the entries that reach it.
const BATCH_BYTES: u64 = 4 << 20;
/// What a smaller chunk costs.
const MIN_CHUNK_BYTES: u64 = 4096;
/// No stored path has more components.
const MAX_DEPTH: usize = 2048;
const MAX_LISTED: usize = 1000;
const SET_IDS: u32 = 0o6000;

/// A snapshot whose chunks have been handed over.
pub(super) struct ReadSnapshot {
    pub(super) content: DagLink,
    pub(super) attributes: Option<DagLink>,
    /// The first paths that could not be read.
    pub(super) lacking: Vec<String>,
}

/// Where a node is.
#[derive(Clone, Copy)]
struct SnapshotPlace<'a> {
    /// Below the top, which has the depth 0.
    path: &'a str,
    depth: usize,
    /// That of its directory.
    owner: Option<(u32, u32)>,
    /// The same directory in the last complete snapshot, if this one lacks something.
    earlier: Option<TreeId>,
}

pub(super) struct SnapshotReader<'a> {
    restore: &'a BackupRestore<'a>,
    snapshot: &'a VersionSnapshot,
    staging: Arc<ChunkStaging>,
    journal: &'a mut RestoreJournal,
    profile: DagProfile,
    chunker: Chunker,
    batch: Vec<Chunk>,
    /// The cost of all chunks so far, and of those that were handed over.
    made: u64,
    submitted: u64,
    lacking: Vec<String>,
    lacking_count: u64,
}

impl<'a> SnapshotReader<'a> {
    pub(super) fn new(
        restore: &'a BackupRestore<'a>,
        snapshot: &'a VersionSnapshot,
        staging: Arc<ChunkStaging>,
        journal: &'a mut RestoreJournal,
        chunker: ChunkerKind,
    ) -> Result<Self> {
        Ok(Self {
            restore,
            snapshot,
            profile: staging.profile(),
            staging,
            journal,
            chunker: Chunker::new(chunker).map_err(internal)?,
            batch: Vec::new(),
            made: 0,
            submitted: 0,
            lacking: Vec::new(),
            lacking_count: 0,
        })
    }

    pub(super) fn read(mut self, top: &Node, earlier: Option<TreeId>) -> Result<ReadSnapshot> {
        let stored = self.entry(top, SnapshotPlace { path: "", depth: 0, owner: None, earlier })?;
        let unreadable = || BackupError::Damaged(format!("{} cannot be read", name_of(top).unwrap_or_default()));
        let RestoredEntry { content, attributes } = stored.ok_or_else(unreadable)?;
        self.submit()?;
        Ok(ReadSnapshot { content, attributes, lacking: self.lacking })
    }

    /// Returns `None` for an entry that the repository has lost. All others are still worth having.
    fn entry(&mut self, node: &Node, place: SnapshotPlace<'_>) -> Result<Option<RestoredEntry>> {
        if let Some(stored) = self.journal.find(place.path)
            && self.adopt(stored)?
        {
            self.restore.progress.send_modify(|progress| progress.bytes += stored.content.size);
            return Ok(Some(stored));
        }
        let made_before = self.made;
        let lacking_before = self.lacking_count;
        let metadata = if self.snapshot.tags.is_plain { FileMetadata::default() } else { metadata_of(node) };
        let mut own = attributes_of(node);
        // The root of an attribute tree is a directory.
        let mut parts = (node.is_dir() || place.depth == 0).then(Vec::new);
        let content = match (node.subtree.zip(parts.as_mut()), link_target(node)) {
            (Some((tree, parts)), _) => {
                self.directory(tree, metadata, SnapshotPlace { owner: own.owner, ..place }, parts)?
            }
            (None, Some(target)) => {
                let made = symlink_with_profile(&target, FileMetadata { mode: None, ..metadata }, &self.profile).ok();
                made.map(|(chunk, link)| self.keep(chunk, link))
            }
            (None, None) if node.is_file() => self.file(node, metadata)?,
            (None, None) => None,
        };
        self.restore.session.backend.check()?;
        let Some(content) = content else { return Ok(None) };
        // As in an add: the names of one file have equal leaves, and a program that is moved keeps its user.
        let names_owner = own.hard_link.is_some() || node.is_file() && metadata.mode.unwrap_or(0) & SET_IDS != 0;
        if !names_owner && own.owner == place.owner {
            own.owner = None;
        }
        let stored = RestoredEntry { content, attributes: self.attributes(&own, parts)? };
        self.submit_if_full()?;
        if self.made - made_before >= BATCH_BYTES && self.lacking_count == lacking_before {
            self.submit()?;
            self.journal.note(place.path, stored);
        }
        Ok(Some(stored))
    }

    fn adopt(&self, RestoredEntry { content, attributes }: RestoredEntry) -> Result<bool> {
        let staging = self.staging.clone();
        self.restore.session.connection.bridge.run(async move {
            for link in [Some(content), attributes].into_iter().flatten() {
                if !staging.adopt(link).await {
                    return false;
                }
            }
            true
        })
    }

    /// Adds what its entries have in the attribute tree to `parts`.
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
        let Some(mut nodes) = self.nodes(tree) else { return Ok(None) };
        let path_of = |name: &str| if place.depth == 0 { name.to_owned() } else { format!("{}/{name}", place.path) };
        let mut earlier = BTreeMap::new();
        for (name, node) in place.earlier.and_then(|tree| self.nodes(tree)).unwrap_or_default() {
            earlier.extend(node.subtree.map(|tree| (name.clone(), tree)));
            if self.snapshot.lacking.contains(&path_of(&name)) {
                nodes.entry(name).or_insert(node);
            }
        }
        let mut builder = DirectoryBuilder::with_profile(metadata, self.profile.clone());
        for (name, node) in nodes {
            let path = path_of(&name);
            let inside = SnapshotPlace { path: &path, depth: place.depth + 1, earlier: earlier.remove(&name), ..place };
            match self.entry(&node, inside)? {
                Some(stored) if builder.add_entry(name.clone(), stored.content).is_ok() => {
                    parts.extend(stored.attributes.map(|link| (attribute_name(&name).into_owned(), link)));
                }
                _ => {
                    self.lacking_count += 1;
                    self.lacking.extend((self.lacking.len() < MAX_LISTED).then_some(path));
                }
            }
        }
        self.finish_directory(builder).map(Some)
    }

    fn nodes(&self, tree: TreeId) -> Option<BTreeMap<String, Node>> {
        let nodes = self.restore.repository.get_tree(&tree).ok()?.into_iter();
        Some(nodes.map(|node| (name_of(&node).unwrap_or_else(|| node.name.clone()), node)).collect())
    }

    fn finish_directory(&mut self, builder: DirectoryBuilder) -> Result<DagLink> {
        builder.finish(&mut |chunk| self.push(chunk)).map_err(internal)
    }

    fn file(&mut self, node: &Node, metadata: FileMetadata) -> Result<Option<DagLink>> {
        let mut builder = FileBuilder::with_profile(metadata, self.profile.clone());
        let mut size = 0;
        for blob in node.content.iter().flatten() {
            let read = self.restore.repository.get_blob_cached(&(**blob).into(), BlobType::Data).ok();
            let Some(mut bytes) = read.filter(|bytes| RepositoryPart::Data.file_for(bytes).id == **blob) else { break };
            size += bytes.len() as u64;
            self.restore.progress.send_modify(|progress| progress.bytes += bytes.len() as u64);
            while !bytes.is_empty() {
                bytes = bytes.slice(self.chunker.push(&bytes)..);
                while let Some(leaf) = self.chunker.next_chunk() {
                    self.add_leaf(&mut builder, leaf)?;
                }
            }
            self.submit_if_full()?;
        }
        for leaf in self.chunker.finish() {
            self.add_leaf(&mut builder, leaf)?;
        }
        let mut nodes = Vec::new();
        let link = builder.finish(&mut nodes);
        for chunk in nodes {
            self.push(chunk);
        }
        Ok((size == node.meta.size).then_some(link))
    }

    fn add_leaf(&mut self, builder: &mut FileBuilder, bytes: Bytes) -> Result<()> {
        let (link, leaf) = self.profile.leaf(bytes).ok_or_else(|| internal("a chunk is too long"))?;
        let mut made = vec![leaf];
        builder.add_leaf(link, &mut made);
        for chunk in made {
            self.push(chunk);
        }
        Ok(())
    }

    /// Makes an entry's part of the attribute tree, which is a directory if there are `parts`.
    fn attributes(&mut self, own: &EntryAttributes, parts: Option<Vec<(String, DagLink)>>) -> Result<Option<DagLink>> {
        let encoded = if own.is_empty() { None } else { own.encode() };
        let leaf = encoded.and_then(|bytes| self.profile.leaf(bytes.into()));
        let leaf = leaf.map(|(link, chunk)| self.keep(chunk, link));
        let Some(mut parts) = parts else { return Ok(leaf) };
        parts.extend(leaf.map(|leaf| (OWN_ATTRIBUTES.to_owned(), leaf)));
        if parts.is_empty() {
            return Ok(None);
        }
        let mut builder = DirectoryBuilder::with_profile(FileMetadata::default(), self.profile.clone());
        for (name, link) in parts {
            // Only a name of the greatest length, which is longer than any disk's, does not fit.
            let _too_long = builder.add_entry(name, DagLink { size: 0, ..link });
        }
        self.finish_directory(builder).map(Some)
    }

    fn keep(&mut self, chunk: Chunk, link: DagLink) -> DagLink {
        self.push(chunk);
        link
    }

    fn push(&mut self, chunk: Chunk) {
        self.made += MIN_CHUNK_BYTES.max(chunk.len() as u64);
        self.batch.push(chunk);
    }

    fn submit_if_full(&mut self) -> Result<()> {
        if self.made - self.submitted >= BATCH_BYTES { self.submit() } else { Ok(()) }
    }

    fn submit(&mut self) -> Result<()> {
        self.submitted = self.made;
        let staging = self.staging.clone();
        let batch = std::mem::take(&mut self.batch);
        Ok(self.restore.session.connection.bridge.run(async move { staging.submit(batch).await })??)
    }
}

fn internal(why: impl ToString) -> BackupError {
    BackupError::Internal(why.to_string())
}
