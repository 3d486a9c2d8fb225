//! Compares stored files with bytes from elsewhere by their hashes, so that no content is fetched.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
};

use bytes::Bytes;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchJob};
use p2p_node_content::inspect::{dag_error, fetch_error};
use p2p_node_util::boxed;
use p2p_protocol::{
    Codec,
    dag::{ChildLink, DagNode, FileMetadata, FileStep, FileWalker, decode},
};

use super::{ViewedEntry, entry::ROOT_BYTES};
use crate::Result;

/// Content bytes covered by one page of hashes. This bounds the memory, and the time between two awaits.
const PAGE_BYTES: u64 = 32 << 20;

/// What a link of a directory leads to.
#[derive(Debug)]
pub enum StoredNode {
    /// A directory.
    Directory,
    /// A symbolic link with this target.
    Symlink(Bytes),
    /// A file.
    File(Box<StoredLeaves>),
}

/// The hashes of a file's leaves, loaded one page at a time.
#[derive(Debug)]
pub struct StoredLeaves {
    /// The size of the file.
    pub size: u64,
    /// The modification time, in Unix seconds and nanoseconds, if the file was stored with one.
    pub modified: Option<(i64, u32)>,
    /// The permission bits, if the file was stored with them.
    pub mode: Option<u32>,
    name: String,
    source: FetchJob,
    /// `None` once the last page is listed.
    walker: Option<FileWalker>,
    page: Vec<FileStep>,
}

impl ViewedEntry {
    /// Reads the root of one of this directory's [`links`](Self::links). For a file, also reads the first page of its
    /// hashes.
    ///
    /// # Errors
    /// Fails if those nodes cannot be read.
    #[boxed]
    pub async fn node(&self, name: String, link: ChildLink) -> Result<StoredNode> {
        let source = self.view.source.clone();
        if link.cid.codec == Codec::Raw {
            let size = link.tsize;
            let page = vec![FileStep::Leaf { cid: link.cid, offset: 0, length: size, skip: 0, take: size }];
            return Ok(StoredNode::File(Box::new(StoredLeaves {
                size,
                modified: None,
                mode: None,
                name,
                source,
                walker: None,
                page,
            })));
        }
        let (root, _) =
            ChunkSource::chunk(&source, link.cid, ROOT_BYTES).await.map_err(|why| fetch_error(&name, &why))?;
        Ok(match decode(&root).map_err(|why| dag_error(&name, why))? {
            DagNode::Directory { .. } | DagNode::Shard { .. } => StoredNode::Directory,
            DagNode::Symlink { target, .. } => StoredNode::Symlink(target),
            file @ (DagNode::Leaf(_) | DagNode::File { .. }) => {
                let size = file.file_size().unwrap_or(0);
                let walker = FileWalker::from_node(&file, link.cid, 0..size).map_err(|why| dag_error(&name, why))?;
                let FileMetadata { mode, mtime: modified } = file.metadata();
                let mut leaves = Box::new(StoredLeaves {
                    size,
                    modified,
                    mode,
                    name,
                    source,
                    walker: Some(walker),
                    page: Vec::new(),
                });
                leaves.next_page().await?;
                StoredNode::File(leaves)
            }
        })
    }
}

impl StoredLeaves {
    /// Returns whether the current page is the last.
    pub fn is_last_page(&self) -> bool {
        self.walker.is_none()
    }

    /// Replaces the current page with the next.
    ///
    /// # Errors
    /// Fails if an inner node of the file cannot be read.
    #[boxed]
    pub async fn next_page(&mut self) -> Result<()> {
        self.page.clear();
        let mut bytes = 0;
        while let Some(walker) = self.walker.as_mut().filter(|_| bytes < PAGE_BYTES) {
            match walker.next_step() {
                None => self.walker = None,
                Some(FileStep::Inner(cid)) => {
                    let read = ChunkSource::chunk(&self.source, cid, ROOT_BYTES).await;
                    let (node, _) = read.map_err(|why| fetch_error(&self.name, &why))?;
                    walker.expand(&node).map_err(|why| dag_error(&self.name, why))?;
                }
                Some(step) => {
                    bytes += span(&step).1;
                    self.page.push(step);
                }
            }
        }
        Ok(())
    }

    /// Returns whether a freshly opened local `file` matches the hashes of the current page. Blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or is too short.
    pub fn page_matches(&self, mut file: &File) -> io::Result<bool> {
        if let Some((offset @ 1.., _)) = self.page.first().map(span) {
            file.seek(SeekFrom::Start(offset))?;
        }
        for step in &self.page {
            // Cap the buffer at the maximum chunk size, because a node can declare any length.
            let mut read = vec![0; span(step).1.min(p2p_protocol::chunk::MAX_CHUNK_BYTES as u64) as usize];
            file.read_exact(&mut read)?;
            let matches = match step {
                FileStep::Leaf { cid, .. } => self.source.matches(*cid, read),
                FileStep::Bytes { bytes, .. } => *bytes == read,
                FileStep::Inner(_) => false,
            };
            if !matches {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the offset and the length of a step's content.
fn span(step: &FileStep) -> (u64, u64) {
    match step {
        FileStep::Leaf { offset, length, .. } => (*offset, *length),
        FileStep::Bytes { offset, bytes } => (*offset, bytes.len() as u64),
        FileStep::Inner(_) => (0, 0),
    }
}
