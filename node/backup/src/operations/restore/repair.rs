//! Restores the lost chunks of a stored name from a backup, reading only the files that contain them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use p2p_node_vfs::{EntryGap, VersionGaps, trees::TreePath};
use p2p_protocol::catalogue::Publication;
use rustic_core::{TreeId, repofile::Node};

use super::{chunks::ChunkBatches, context::BackupRestore, rebuild::ChunkRebuilder, resume::ResumeFile};
use crate::{
    error::Result,
    repository::{
        node::{content_stamp, has_stamp},
        snapshot::{STATE_DIRECTORY, VersionSnapshot},
    },
    storage::files::RepositoryPart,
};

/// Maximum number of backed-up copies that are tried for one lost file although their content stamps do not match it.
const MAX_GUESSES: usize = 3;

#[derive(Default, Debug)]
pub(super) struct VersionRepairOutcome {
    /// Whether a version that was missing chunks is now complete.
    pub(super) has_repaired: bool,
    /// The paths that the current version is still missing. The empty path means the whole version.
    pub(super) lost: BTreeSet<String>,
    /// Whether the version has all its files, but is still missing their attributes, its two-way sync state or its
    /// manifest.
    pub(super) lacks_records: bool,
}

struct OpenGap {
    path: TreePath,
    gap: EntryGap,
    /// The snapshot nodes that have been tried without filling the gap.
    tried: Vec<Node>,
}

impl OpenGap {
    fn all(gaps: BTreeMap<TreePath, EntryGap>) -> Vec<Self> {
        gaps.into_iter().map(|(path, gap)| Self { path, gap, tried: Vec::new() }).collect()
    }

    fn is_open(&self) -> bool {
        !self.gap.leaves.is_empty() || !self.gap.nodes.is_empty()
    }

    fn fill(&mut self, node: &Node, rebuilder: &mut ChunkRebuilder<'_>) -> Result<()> {
        let is_right = has_stamp(node, &self.gap.content);
        if self.tried.contains(node) || !is_right && (node.is_dir() || self.tried.len() >= MAX_GUESSES) {
            return Ok(());
        }
        let gap = &mut self.gap;
        if gap.nodes.is_empty() {
            gap.leaves = rebuilder.leaves(node, std::mem::take(&mut gap.leaves))?;
        } else {
            // If the root chunk survives, it need not be reproduced: its mtime may have changed since the snapshot.
            let needs_root = gap.nodes.contains(&gap.root);
            let mut roots = rebuilder.entry(node, self.path.len())?.into_iter();
            if let Some(root) = roots.find(|root| root.link.cid == gap.root || is_right && !needs_root) {
                rebuilder.batches.add(root.chunks)?;
                gap.nodes.clear();
                gap.leaves.clear();
            }
        }
        if self.is_open() {
            self.tried.push(node.clone());
        }
        Ok(())
    }
}

impl BackupRestore<'_> {
    /// Repairs the `current` version of a folder from its `snapshots`, and also every earlier version that has a
    /// snapshot.
    pub(super) fn repair(&self, current: &Publication, snapshots: &[VersionSnapshot]) -> Result<VersionRepairOutcome> {
        let id = RepositoryPart::Snapshots.file_for(&current.root.hash.digest).id;
        let mut resume = ResumeFile::open(&self.deps.data_dir, id)?;
        let mut has_repaired = false;
        // Repair earlier versions first: a version that is newer than the backup may share their directory chunks.
        for earlier in self.deps.fs.names().retained_with(current) {
            let has_snapshot = snapshots.iter().any(|it| it.tags.traits.describes(&earlier));
            if earlier != *current && has_snapshot && !self.is_whole(&earlier)? {
                has_repaired |= self.repair_version(&earlier, snapshots, &mut resume)?.has_repaired;
            }
        }
        let mut outcome = self.repair_version(current, snapshots, &mut resume)?;
        outcome.has_repaired |= has_repaired;
        resume.finish();
        Ok(outcome)
    }

    pub(super) fn is_whole(&self, version: &Publication) -> Result<bool> {
        let version = version.clone();
        self.ask(|fs| async move { fs.is_whole(&version).await })
    }

    fn find_gaps(&self, version: &Publication) -> Result<(VersionGaps, ChunkBatches)> {
        let version = version.clone();
        let (gaps, staging) = self.ask(|fs| async move {
            let staging = fs.stage_for(version.clone()).await?;
            Ok((fs.find_gaps(version, &staging).await?, staging))
        })?;
        Ok((gaps, ChunkBatches::new(self.bridge, staging)))
    }

    fn repair_version(
        &self,
        version: &Publication,
        snapshots: &[VersionSnapshot],
        resume: &mut ResumeFile,
    ) -> Result<VersionRepairOutcome> {
        let was_listed_whole = self.is_whole(version)?;
        let (gaps, batches) = self.find_gaps(version)?;
        if was_listed_whole && gaps.content.is_empty() && gaps.second.is_empty() {
            return batches.finish().map(|()| VersionRepairOutcome::default());
        }
        let mut rebuilder = ChunkRebuilder::new(self, resume, batches);
        self.fill_all(version, gaps, snapshots, &mut rebuilder)?;
        rebuilder.batches.finish()?;

        let (gaps, batches) = self.find_gaps(version)?;
        batches.finish()?;
        let lost = BTreeSet::from_iter(gaps.content.keys().map(|path| path.join("/")));
        if gaps.content.values().chain(gaps.second.values()).all(|gap| gap.nodes.is_empty()) {
            let version = version.clone();
            self.ask(|fs| async move { fs.repair_manifest(&version).await })?;
        }
        let lacks_records = lost.is_empty() && !self.is_whole(version)?;
        Ok(VersionRepairOutcome { has_repaired: lost.is_empty() && !lacks_records, lost, lacks_records })
    }

    fn fill_all(
        &self,
        version: &Publication,
        gaps: VersionGaps,
        snapshots: &[VersionSnapshot],
        rebuilder: &mut ChunkRebuilder<'_>,
    ) -> Result<()> {
        let mut content = OpenGap::all(gaps.content);
        let mut second = OpenGap::all(gaps.second);
        let mut snapshots = Vec::from_iter(snapshots.iter().rev());
        snapshots.sort_by_cached_key(|snapshot| !snapshot.tags.traits.describes(version));
        for (position, snapshot) in snapshots.into_iter().enumerate() {
            if content.is_empty() && second.is_empty() {
                break;
            }
            let Some(top) = self.blobs.find(snapshot.tree, &snapshot.path)? else { continue };
            self.fill_by_path(&top, 0, &mut content, rebuilder)?;
            content.retain(OpenGap::is_open);
            if position == 0 {
                self.fill_moved(top.subtree, &mut content, rebuilder)?;
                content.retain(OpenGap::is_open);
            }
            if let Some(state) = self.blobs.find(snapshot.tree, STATE_DIRECTORY)? {
                self.fill_by_path(&state, 0, &mut second, rebuilder)?;
                second.retain(OpenGap::is_open);
            } else if position == 0 && !second.is_empty() {
                let mut made = Vec::new();
                if rebuilder.attributes(&top, None, 0, &mut made)?.map(|root| root.cid) == version.lineage.attributes {
                    rebuilder.batches.add(made)?;
                    second.clear();
                }
            }
        }
        // A file may have been moved here from another name.
        for last in self.snapshots.folders.values().filter_map(|folder| folder.last()) {
            self.fill_moved(Some(last.tree), &mut content, rebuilder)?;
            content.retain(OpenGap::is_open);
        }
        Ok(())
    }

    /// Fills `gaps` from the entries at the same paths below `node`. The gaps must be sorted, and the first `depth`
    /// components of their paths must lead to `node`.
    fn fill_by_path(
        &self,
        node: &Node,
        depth: usize,
        gaps: &mut [OpenGap],
        rebuilder: &mut ChunkRebuilder<'_>,
    ) -> Result<()> {
        let (own, below) = gaps.split_at_mut(gaps.partition_point(|gap| gap.path.len() == depth));
        own.iter_mut().try_for_each(|gap| gap.fill(node, rebuilder))?;
        let Some(tree) = node.subtree else { return Ok(()) };
        if below.is_empty() {
            return Ok(());
        }
        let nodes = self.blobs.nodes(tree)?.unwrap_or_default();
        for group in below.chunk_by_mut(|one, other| one.path[depth] == other.path[depth]) {
            if let Some(node) = nodes.get(&group[0].path[depth]) {
                self.fill_by_path(node, depth + 1, group, rebuilder)?;
            }
        }
        Ok(())
    }

    /// Searches a whole snapshot by content stamp, to fill the gaps of entries that were moved after it was taken.
    fn fill_moved(&self, top: Option<TreeId>, gaps: &mut [OpenGap], rebuilder: &mut ChunkRebuilder<'_>) -> Result<()> {
        let mut wanted: HashMap<_, _> = gaps.iter_mut().map(|it| (Some(content_stamp(&it.gap.content)), it)).collect();
        let mut unread = Vec::from_iter(top);
        while !wanted.is_empty()
            && let Some(tree) = unread.pop()
        {
            for node in self.blobs.nodes(tree)?.unwrap_or_default().into_values() {
                unread.extend(node.subtree);
                if let Some(gap) = wanted.remove(&node.meta.ctime) {
                    gap.fill(&node, rebuilder)?;
                }
            }
        }
        Ok(())
    }
}
