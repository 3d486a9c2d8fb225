//! Finds the files that depend on lost chunks. A file that lacks any chunk is lost, and so is everything below a lost
//! directory.

use std::collections::HashSet;

use futures::future::join_all;
use p2p_node_cluster::copies::fetch::{ChunkSource, FetchJob};
use p2p_protocol::{
    Cid, Codec,
    catalogue::Publication,
    dag::{DagNode, DirectoryEntry, FilePart, decode},
};

use super::LossForecast;
use crate::{Fs, past::short_id, search::index::entries_of};

/// Maximum number of paths listed in a forecast. The counts still include all lost files.
const MAX_PATHS: usize = 1000;
/// Maximum number of nodes read concurrently, to hide the latency of a slow link.
const CONCURRENT_NODES: usize = 16;
/// Size hint for a node.
const NODE_BYTES: u64 = 4096;

/// A file, a directory, or a shard of one.
struct ForecastEntry {
    path: String,
    cid: Cid,
    /// Its size as declared by its parent.
    bytes: u64,
    is_unreachable: bool,
}

enum EntryFate {
    Survives,
    Lost { bytes: u64 },
    Contains(Vec<ForecastEntry>),
}

struct ForecastWalk<'a> {
    job: FetchJob,
    lost: &'a HashSet<[u8; 8]>,
}

impl ForecastWalk<'_> {
    async fn read(&self, cid: Cid) -> Option<DagNode> {
        let (chunk, _) = ChunkSource::chunk(&self.job, cid, NODE_BYTES).await.ok()?;
        decode(&chunk).ok()
    }

    async fn fate(&self, entry: &ForecastEntry) -> EntryFate {
        let is_lost = entry.is_unreachable || self.lost.contains(&short_id(entry.cid));
        if entry.cid.codec == Codec::Raw {
            return if is_lost { EntryFate::Lost { bytes: entry.bytes } } else { EntryFate::Survives };
        }
        let child = |DirectoryEntry { name, cid, tsize }: DirectoryEntry| {
            let path = if name.is_empty() { entry.path.clone() } else { format!("{}/{name}", entry.path) };
            ForecastEntry { path, cid, bytes: tsize, is_unreachable: is_lost }
        };
        match self.read(entry.cid).await {
            // The node is already unreachable, so even a directory is counted as one file.
            None => EntryFate::Lost { bytes: entry.bytes },
            Some(node) if node.is_directory() => EntryFate::Contains(entries_of(node).into_iter().map(child).collect()),
            Some(node) if is_lost => EntryFate::Lost { bytes: node.file_size().unwrap_or(0) },
            Some(DagNode::File { size, parts, .. }) => {
                if self.lacks_part(parts).await {
                    EntryFate::Lost { bytes: size }
                } else {
                    EntryFate::Survives
                }
            }
            Some(_) => EntryFate::Survives,
        }
    }

    async fn lacks_part(&self, mut parts: Vec<FilePart>) -> bool {
        let mut opened = HashSet::new();
        while let Some(part) = parts.pop() {
            if self.lost.contains(&short_id(part.cid)) {
                return true;
            }
            if part.cid.codec != Codec::Raw && opened.insert(part.cid) {
                match self.read(part.cid).await {
                    Some(DagNode::File { parts: inner, .. }) => parts.extend(inner),
                    Some(_) => {}
                    None => return true,
                }
            }
        }
        false
    }
}

impl LossForecast {
    pub(super) fn add_file(&mut self, path: String, bytes: u64) {
        self.lost_files += 1;
        self.lost_bytes = self.lost_bytes.saturating_add(bytes);
        if self.lost_paths.len() < MAX_PATHS {
            self.lost_paths.push(path);
        }
    }

    /// Adds the files of `version` that need one of the `lost` chunks.
    pub(super) async fn add_files(&mut self, fs: &Fs, version: &Publication, lost: &HashSet<[u8; 8]>) {
        let path = if version.name.is_some() { fs.short_reference(version) } else { version.label.clone() };
        // This fails if the root is unreachable, or if only the content's owner has the key.
        let Ok(root) = fs.deps.inspect.resolve(&fs.exact_reference(version)).await else {
            return self.add_file(path, version.size);
        };
        let mut waiting =
            vec![ForecastEntry { path, cid: *root.chunk.cid(), bytes: version.size, is_unreachable: false }];
        let walk = ForecastWalk { job: root.source, lost };
        while !waiting.is_empty() {
            tokio::task::coop::consume_budget().await;
            let entries = waiting.split_off(waiting.len().saturating_sub(CONCURRENT_NODES));
            let reads: Vec<_> = entries.iter().map(|entry| walk.fate(entry)).collect();
            let fates = join_all(reads).await;
            for (entry, fate) in entries.into_iter().zip(fates) {
                match fate {
                    EntryFate::Survives => {}
                    EntryFate::Lost { bytes } => self.add_file(entry.path, bytes),
                    EntryFate::Contains(children) => waiting.extend(children.into_iter().rev()),
                }
            }
        }
    }
}
