//! Re-encrypts stored content under another key. The dots are unchanged, so synced folders see no change.

use std::sync::Arc;

use bytes::BytesMut;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::copies::{fetch::FetchJob, replicate::ReplicationJob};
use p2p_node_util::boxed;
use p2p_protocol::{
    Chunk, Cid,
    dag::{
        ChildLink, DagLink, DagNode, DirectoryBuilder, FileAnnotation, FileBuilder, FileMetadata, FileWalker, decode,
        symlink_with_profile,
    },
    two_way::{EntryContent, InvalidState, StateDirectory, StateFile, StateKind, TwoWayState},
};

use super::{
    DescribedLink,
    content::{describe, with_logs},
};
use crate::{Result, error::FsError, names::file::LEAF_BYTES, trees::DraftNodes};

/// Maximum number of files re-encrypted concurrently, each with one chunk in memory.
const CONCURRENT_FILES: usize = 16;
/// Maximum recursion depth through directories and file nodes, which bounds the stack use.
const MAX_DEPTH: usize = 128;

/// Re-encrypts content from the key of `from` to the key of `to`.
pub(super) struct Resealer<'a> {
    pub(super) from: &'a DraftNodes<FetchJob>,
    pub(super) to: &'a DraftNodes<FetchJob>,
    pub(super) job: &'a ReplicationJob,
}

impl Resealer<'_> {
    /// Re-encrypts all entries of `state`. Entries that `done` already has under the new key are reused.
    pub(super) async fn state(&self, state: &mut TwoWayState, done: &TwoWayState) -> Result<()> {
        for directory in state.directories.values_mut() {
            let files = stream::iter(directory.files()).map(|file| async move {
                let namesakes = done.directories.get(&file.directory).map(|of| of.named(&file.name));
                if let Some(sealed) = namesakes.unwrap_or_default().iter().find(|other| other.dot == file.dot) {
                    return Ok::<_, FsError>(sealed.clone());
                }
                let mut logs = Vec::new();
                for (log, link) in &file.content.logs {
                    logs.push((*log, self.content(*link, StateKind::File).await?));
                }
                let content = with_logs(self.content(file.content.node, file.content.kind).await?, &logs);
                let content = EntryContent { mode: file.content.mode, ..content };
                Ok(Arc::new(StateFile { content, ..StateFile::clone(&file) }))
            });
            let files: Vec<_> = files.buffered(CONCURRENT_FILES).try_collect().await?;
            *directory = StateDirectory::new(directory.head.clone(), &files).into();
        }
        Ok(())
    }

    async fn content(&self, link: ChildLink, kind: StateKind) -> Result<EntryContent> {
        // Keep the new nodes in memory for `describe`, because they may not have reached their holders yet.
        let mut nodes = self.to.clone();
        let DagLink { cid, tsize, .. } = self.dag(link.cid, 0, &mut nodes).await?;
        match describe(&nodes, ChildLink { cid, tsize }, kind == StateKind::Repository).await? {
            DescribedLink::Entry(content) => Ok(content),
            DescribedLink::Directory(_) => Err(InvalidState::Encoding.into()),
        }
    }

    /// Stores the DAG at `cid` under the new key. Its inner nodes also go into `nodes`.
    #[boxed]
    pub(super) async fn dag(&self, cid: Cid, depth: usize, nodes: &mut DraftNodes<FetchJob>) -> Result<DagLink> {
        if depth > MAX_DEPTH {
            return Err(self.too_large());
        }
        let chunk = self.from.read(cid).await?;
        let profile = self.to.profile();
        let mut made = Vec::new();
        let link = match self.from.valid(decode(&chunk))? {
            DagNode::Symlink { target, metadata } => {
                let (root, link) = self.from.valid(symlink_with_profile(&target, metadata, &profile))?;
                made.push(root);
                link
            }
            DagNode::Directory { metadata, .. } | DagNode::Shard { metadata, .. } => {
                let mut directory = DirectoryBuilder::with_profile(metadata, profile);
                for (name, link) in self.from.entries(cid).await?.unwrap_or_default() {
                    self.from.valid(directory.add_entry(name, self.dag(link.cid, depth + 1, nodes).await?))?;
                }
                self.from.valid(directory.finish(&mut |chunk| made.push(chunk)))?
            }
            DagNode::Leaf(_) | DagNode::File { .. } => self.file(&chunk, self.leaves(&chunk).await?, &mut made)?,
        };
        for chunk in made {
            nodes.keep(chunk.clone());
            self.job.submit(chunk).await?;
        }
        Ok(link)
    }

    /// Stores a file's bytes in standard fixed-size chunks, because content-defined boundaries would leak information
    /// about it.
    async fn leaves(&self, root: &Chunk) -> Result<Vec<DagLink>> {
        let mut walker = self.from.valid(FileWalker::new(root, 0..u64::MAX))?;
        let mut buffer = BytesMut::new();
        let mut links = Vec::new();
        loop {
            while buffer.len() < LEAF_BYTES as usize
                && let Some(more) = self.from.next_bytes(&mut walker).await?
            {
                buffer.extend_from_slice(&more);
            }
            if buffer.is_empty() {
                return Ok(links);
            }
            let leaf = self.to.profile().leaf(buffer.split_to(buffer.len().min(LEAF_BYTES as usize)).freeze());
            let (link, chunk) = leaf.ok_or_else(|| self.too_large())?;
            self.job.submit(chunk).await?;
            links.push(link);
        }
    }

    fn file(&self, old: &Chunk, parts: Vec<DagLink>, made: &mut Vec<Chunk>) -> Result<DagLink> {
        let mut file = FileBuilder::with_profile(FileMetadata::default(), self.to.profile());
        parts.into_iter().for_each(|part| file.add_leaf(part, made));
        let plain = file.finish(made);
        let annotation = self.from.valid(FileAnnotation::of(old))?;
        if annotation == FileAnnotation::default() {
            return Ok(plain);
        }
        let (root, link) = annotation.wrap(plain, &self.to.profile()).ok_or_else(|| self.too_large())?;
        made.push(root);
        Ok(link)
    }

    fn too_large(&self) -> FsError {
        FsError::TooLarge(self.from.name.clone())
    }
}
