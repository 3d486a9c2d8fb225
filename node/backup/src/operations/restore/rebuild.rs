//! Rebuilds, from a snapshot entry, exactly the chunks from which it was backed up.
//!
//! Candidate chunk boundaries and metadata layouts (*forms*) are tried until the result matches the node's content
//! stamp, which is a hash of the original content id.
//!
//! A lost node cannot be rebuilt if its file was patched in place at unusual boundaries, or if the file has a new mtime
//! wrapped around a root with an older one. Snapshots made by release 0.3 record no forms, so a directory in them can
//! be rebuilt only if all its files have the same form.

use bytes::Bytes;
use p2p_node_vfs::{LostLeaf, two_way::STATE_SHARD_BYTES};
use p2p_protocol::{
    Chunk,
    chunker::{Chunker, ChunkerKind, STANDARD_CHUNK_BYTES},
    dag::{DagLink, DagProfile, DirectoryBuilder, FileBuilder, FileMetadata, attribute_name, symlink_with_profile},
    seal::MAX_CONTENT_BYTES,
};
use rustic_core::{Id, TreeId, repofile::Node};

use super::{
    chunks::{AttributePart, BATCH_BYTES, ChunkBatches, MAX_DEPTH, internal},
    context::BackupRestore,
    resume::{RestoredEntry, ResumeFile},
};
use crate::{
    error::Result,
    repository::{
        form::{hard_link_of, possible_forms, possible_leaf_sizes},
        node::{attributes_of, has_stamp, link_target},
    },
};

/// Maximum size of a file whose leaves are held in memory until they are verified. A larger file is read twice, unless
/// it uses the same chunker as the previous multi-leaf file.
const MAX_HELD_BYTES: u64 = 32 << 20;

/// A candidate for an entry's original root, with its chunks that have not been submitted yet.
#[derive(Clone)]
pub(super) struct PossibleRoot {
    pub(super) link: DagLink,
    pub(super) chunks: Vec<Chunk>,
}

impl From<(Chunk, DagLink)> for PossibleRoot {
    fn from((chunk, link): (Chunk, DagLink)) -> Self {
        Self { link, chunks: vec![chunk] }
    }
}

pub(super) struct ChunkRebuilder<'a> {
    restore: &'a BackupRestore<'a>,
    resume: &'a mut ResumeFile,
    pub(super) batches: ChunkBatches,
    profile: DagProfile,
    /// The chunker that reproduced the most recent file with more than one leaf.
    proven_cuts: Option<ChunkerKind>,
    /// The most recently read blob. It is cached because a blob usually spans several leaves.
    last_blob: Option<(Id, Bytes)>,
}

impl<'a> ChunkRebuilder<'a> {
    pub(super) fn new(restore: &'a BackupRestore<'a>, resume: &'a mut ResumeFile, batches: ChunkBatches) -> Self {
        let profile = batches.staging.profile();
        Self { restore, resume, batches, profile, proven_cuts: None, last_blob: None }
    }

    /// Stores each of the lost `leaves` that the file `node` contains at the leaf's offset, and returns the rest. Reads
    /// only the blobs that cover these leaves.
    pub(super) fn leaves(&mut self, node: &Node, mut leaves: Vec<LostLeaf>) -> Result<Vec<LostLeaf>> {
        leaves.sort_by_key(|leaf| leaf.offset);
        let starts = self.blob_starts(node)?;
        let mut left = Vec::new();
        for leaf in leaves {
            match self.read(&starts, leaf.offset, leaf.size)?.and_then(|bytes| self.profile.leaf(bytes)) {
                Some((link, chunk)) if link.cid == leaf.cid => {
                    self.restore.progress.send_modify(|progress| progress.bytes += leaf.size);
                    self.batches.add([chunk])?;
                }
                _ => left.push(leaf),
            }
        }
        Ok(left)
    }

    /// Returns a file's blobs with their offsets, up to the first blob whose size is unknown.
    fn blob_starts(&self, node: &Node) -> Result<Vec<(u64, Id)>> {
        let mut starts = Vec::new();
        let mut offset = 0;
        for blob in node.content.iter().flatten() {
            let Some(size) = self.restore.blobs.size(**blob)? else { break };
            starts.push((offset, **blob));
            offset += size;
        }
        Ok(starts)
    }

    fn read(&mut self, starts: &[(u64, Id)], offset: u64, size: u64) -> Result<Option<Bytes>> {
        let end = offset.saturating_add(size);
        let first = starts.partition_point(|(start, _)| *start <= offset).saturating_sub(1);
        let mut bytes = Vec::new();
        for (start, id) in starts[first..].iter().take_while(|(start, _)| *start < end) {
            if self.last_blob.as_ref().is_none_or(|(last, _)| last != id) {
                self.last_blob = self.restore.blobs.read(*id)?.map(|blob| (*id, blob));
            }
            let Some((_, blob)) = &self.last_blob else { return Ok(None) };
            let inside = |at: u64| at.saturating_sub(*start).min(blob.len() as u64) as usize;
            bytes.extend_from_slice(&blob[inside(offset)..inside(end)]);
        }
        Ok(Some(bytes.into()))
    }

    /// Rebuilds and stores all chunks below an entry. Returns its root, several candidates if the content stamp does
    /// not determine the root, or nothing if the entry cannot be rebuilt.
    pub(super) fn entry(&mut self, node: &Node, depth: usize) -> Result<Vec<PossibleRoot>> {
        // Look the entry up in the resume file first, since versions share most of their entries.
        let key = serde_json::to_string(&node.meta).map_err(internal)?;
        if let Some(RestoredEntry { content, .. }) = self.resume.find(&key)
            && self.batches.adopt(content)?
        {
            return Ok(vec![PossibleRoot { link: content, chunks: Vec::new() }]);
        }
        let made_before = self.batches.made;
        let mut roots = match (node.subtree, link_target(node)) {
            (Some(tree), _) if depth < MAX_DEPTH => Vec::from_iter(self.directory(node, tree, depth)?),
            (None, Some(target)) => {
                let make = |metadata| symlink_with_profile(&target, metadata, &self.profile).ok().map(Into::into);
                Vec::from_iter(stamped(node, make))
            }
            (None, None) if node.is_file() => self.file(node)?,
            _ => Vec::new(),
        };
        if let [root] = &mut roots[..] {
            self.batches.add(root.chunks.drain(..))?;
            if node.is_dir() || self.batches.made - made_before >= BATCH_BYTES {
                self.resume.note(&key, RestoredEntry { content: root.link, attributes: None });
            }
        }
        Ok(roots)
    }

    fn directory(&mut self, node: &Node, tree: TreeId, depth: usize) -> Result<Option<PossibleRoot>> {
        let mut entries = Vec::new();
        for (name, node) in self.restore.blobs.nodes(tree)?.unwrap_or_default() {
            let roots = self.entry(&node, depth + 1)?;
            if roots.is_empty() {
                return Ok(None);
            }
            entries.push((name, roots));
        }
        // Assume that all files whose form (metadata layout) was not recorded have the same form.
        let forms = entries.iter().map(|(_, roots)| roots.len()).max().unwrap_or(1);
        let make = |metadata, profile: &DagProfile, form: usize| {
            let mut builder = DirectoryBuilder::with_profile(metadata, profile.clone());
            let mut chunks = Vec::new();
            for (name, roots) in &entries {
                let root = roots.get(form).or(roots.first())?;
                builder.add_entry(name.clone(), root.link).ok()?;
                chunks.extend_from_slice(&root.chunks);
            }
            Some(PossibleRoot { link: builder.finish(&mut |chunk| chunks.push(chunk)).ok()?, chunks })
        };
        let profiles = [self.profile.clone(), self.profile.clone().with_shard_threshold(STATE_SHARD_BYTES)];
        let mut layouts = profiles.iter().flat_map(|profile| (0..forms).map(move |form| (profile, form)));
        Ok(layouts.find_map(|(profile, form)| stamped(node, |metadata| make(metadata, profile, form))))
    }

    fn file(&mut self, node: &Node) -> Result<Vec<PossibleRoot>> {
        if node.meta.size < STANDARD_CHUNK_BYTES.into() {
            let Some(bytes) = self.read(&self.blob_starts(node)?, 0, node.meta.size)? else { return Ok(Vec::new()) };
            if let Some(root) = stamped(node, |metadata| metadata.inline(bytes.clone(), &self.profile).map(Into::into))
            {
                self.restore.progress.send_modify(|progress| progress.bytes += node.meta.size);
                return Ok(vec![root]);
            }
        }
        for cuts in self.possible_cuts(node) {
            let is_held = node.meta.size <= MAX_HELD_BYTES;
            let is_trusted = self.proven_cuts == Some(cuts);
            let Ok(chunker) = &mut Chunker::new(cuts) else { continue };
            let mut links = Vec::new();
            let mut held = Vec::new();
            let is_whole = self.restore.cut(node, chunker, &self.profile, |link, leaf| {
                links.push(link);
                if is_held {
                    held.push(leaf);
                } else if is_trusted {
                    self.batches.add([leaf])?;
                }
                Ok(())
            })?;
            if !is_whole {
                break;
            }
            let roots = file_roots(node, &links, &self.profile);
            if roots.is_empty() {
                continue;
            }
            if !is_held && !is_trusted {
                self.restore.cut(node, chunker, &self.profile, |_, leaf| self.batches.add([leaf]))?;
            }
            self.batches.add(held)?;
            if links.len() > 1 {
                self.proven_cuts = Some(cuts);
            }
            return Ok(roots);
        }
        Ok(Vec::new())
    }

    /// Returns the chunkers that may have produced the file, most likely first.
    fn possible_cuts(&self, node: &Node) -> Vec<ChunkerKind> {
        let is_sealed = self.profile.is_sealed();
        let mut all = Vec::from_iter(self.proven_cuts);
        let by_content = if is_sealed { &[][..] } else { &[ChunkerKind::Adaptive, ChunkerKind::FastCdc] };
        let sizes = possible_leaf_sizes(node).filter(|bytes| !is_sealed || *bytes as usize <= MAX_CONTENT_BYTES);
        let fixed = sizes.map(|bytes| ChunkerKind::Fixed { bytes });
        for cuts in [ChunkerKind::default()].iter().chain(by_content).copied().chain(fixed) {
            if !all.contains(&cuts) {
                all.push(cuts);
            }
        }
        all
    }

    /// Builds the attribute tree of an entry in the same way as `add`, without reading any file content.
    pub(super) fn attributes(
        &self,
        node: &Node,
        inherited: Option<(u32, u32)>,
        depth: usize,
        made: &mut Vec<Chunk>,
    ) -> Result<Option<DagLink>> {
        let mut own = attributes_of(node);
        own.hard_link = hard_link_of(node);
        let mut parts = Vec::new();
        if let Some(tree) = node.subtree
            && depth < MAX_DEPTH
        {
            for (name, node) in self.restore.blobs.nodes(tree)?.unwrap_or_default() {
                let part = self.attributes(&node, own.owner, depth + 1, made)?;
                parts.extend(part.map(|link| (attribute_name(&name).into_owned(), link)));
            }
        }
        let parts = (node.is_dir() || depth == 0).then_some(parts);
        AttributePart { own, parts }.build(node, inherited, &self.profile, made)
    }
}

/// Calls `make` with each possible mode and mtime of `node`, and returns the root that matches the node's content
/// stamp.
fn stamped(node: &Node, make: impl Fn(FileMetadata) -> Option<PossibleRoot>) -> Option<PossibleRoot> {
    let mut roots = possible_forms(node).into_iter().filter_map(|form| make(form.annotation.metadata));
    roots.find(|root| has_stamp(node, &root.link.cid))
}

/// Returns the candidate roots of a file with these `leaves`. The content stamp matches either the root itself or its
/// only child.
fn file_roots(node: &Node, leaves: &[DagLink], profile: &DagProfile) -> Vec<PossibleRoot> {
    let build = |metadata| {
        let mut builder = FileBuilder::with_profile(metadata, profile.clone());
        let mut chunks = Vec::new();
        leaves.iter().for_each(|leaf| builder.add_leaf(*leaf, &mut chunks));
        PossibleRoot { link: builder.finish(&mut chunks), chunks }
    };
    let plain = build(FileMetadata::default());
    let mut roots = Vec::new();
    for form in possible_forms(node) {
        let Some((chunk, link)) = form.annotation.wrap(plain.link, profile) else { continue };
        if has_stamp(node, &link.cid) {
            // An empty file has no child, so the wrapper is its only chunk.
            return vec![(chunk, link).into()];
        }
        let wrapped = PossibleRoot { link, chunks: [&plain.chunks[..], &[chunk]].concat() };
        roots.push(if form.is_wrapped { wrapped } else { plain.clone() });
    }
    match has_stamp(node, &plain.link.cid) {
        true => roots,
        false => Vec::from_iter(stamped(node, |metadata| Some(build(metadata)))),
    }
}
