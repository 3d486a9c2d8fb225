//! Stores the blobs and trees of one pass over a version, and verifies that the repository contains the whole result.

use std::{collections::HashSet, thread};

use pariter::IteratorExt as _;
use rustic_core::{
    DataId, TreeId,
    jiff::Zoned,
    repofile::{Node, SnapshotFile, Tree},
};

use super::reading::{PassContent, PassFindings, PassPlan, SnapshotPart, VersionReading};
use crate::{
    bridge::worker_threads,
    error::{BackupError, Result},
    operations::job::BackupJob,
    repository::{
        session::{IndexedRepository, RepositorySession},
        writer::{BlobSealer, PackWriter, PlainBlob, SealedBlob},
    },
};

/// Stores the packs and index files for a version, and returns its snapshot without saving it.
pub(super) fn store_version(
    job: &BackupJob,
    session: &RepositorySession,
    repository: &IndexedRepository,
    plan: PassPlan,
    content: PassContent,
) -> Result<(SnapshotFile, PassFindings)> {
    let mut snapshot = SnapshotFile::default();
    snapshot.paths.add(format!("/{}", plan.path));
    let mut reading = VersionReading::begin(job, repository, plan, content)?;
    let sealer = &BlobSealer::new(session, repository)?;
    let seal =
        move |parts: Result<Vec<_>>| parts?.into_iter().map(|part| seal_part(sealer, part)).collect::<Result<Vec<_>>>();
    let (tree, mut summary) = thread::scope(|scope| {
        let packs = PackWriter::new(scope, sealer);
        let mut trees = TreeAssembly { sealer, packs, above: Vec::new(), nodes: Vec::new(), blobs: Vec::new() };
        for parts in
            reading.by_ref().parallel_map_scoped_custom(scope, |options| options.threads(worker_threads()), seal)
        {
            session.backend.check()?;
            parts?.into_iter().try_for_each(|part| trees.add(part))?;
        }
        while !trees.above.is_empty() {
            trees.add(SnapshotPart::Leave)?;
        }
        Result::<_>::Ok((trees.store_tree()?, trees.packs.finish()?))
    })?;
    session.backend.check()?;
    summary.files_new = reading.findings.read_files;
    summary.backup_end = Zoned::now();
    Ok((SnapshotFile { tree, summary: Some(summary), ..snapshot }, reading.findings))
}

fn seal_part(sealer: &BlobSealer<'_>, part: SnapshotPart<PlainBlob>) -> Result<SnapshotPart<SealedBlob>> {
    Ok(match part {
        SnapshotPart::Blob(blob) => SnapshotPart::Blob(sealer.seal(blob, false)?),
        SnapshotPart::File(node) => SnapshotPart::File(node),
        SnapshotPart::Complete(node) => SnapshotPart::Complete(node),
        SnapshotPart::Enter(node) => SnapshotPart::Enter(node),
        SnapshotPart::Leave => SnapshotPart::Leave,
    })
}

/// Builds the trees of a snapshot from its parts.
struct TreeAssembly<'scope, 'env> {
    sealer: &'env BlobSealer<'env>,
    packs: PackWriter<'scope, 'env>,
    /// The open directories, each with its earlier siblings.
    above: Vec<(Box<Node>, Vec<Node>)>,
    /// The entries of the innermost directory so far.
    nodes: Vec<Node>,
    /// The blobs of the current file so far.
    blobs: Vec<DataId>,
}

impl TreeAssembly<'_, '_> {
    fn add(&mut self, part: SnapshotPart<SealedBlob>) -> Result<()> {
        match part {
            SnapshotPart::Blob(blob) => {
                self.blobs.push(blob.id.into());
                self.packs.add(blob)?;
            }
            SnapshotPart::File(node) => {
                let content = Some(std::mem::take(&mut self.blobs));
                self.nodes.extend(node.map(|node| Node { content, ..*node }));
            }
            SnapshotPart::Complete(node) => self.nodes.push(*node),
            SnapshotPart::Enter(node) => self.above.push((node, std::mem::take(&mut self.nodes))),
            SnapshotPart::Leave => {
                let Some((node, siblings)) = self.above.pop() else { return Ok(()) };
                let subtree = Some(self.store_tree()?);
                self.nodes = siblings;
                self.nodes.push(Node { subtree, ..*node });
            }
        }
        Ok(())
    }

    /// Stores the innermost directory.
    fn store_tree(&mut self) -> Result<TreeId> {
        let tree = Tree { nodes: std::mem::take(&mut self.nodes) };
        let mut json = serde_json::to_vec(&tree).map_err(|why| BackupError::Internal(why.to_string()))?;
        json.push(b'\n');
        let blob = self.sealer.seal(PlainBlob { bytes: json.into(), frame: None }, true)?;
        let id = blob.id.into();
        self.packs.add(blob)?;
        Ok(id)
    }
}

/// Returns the number of nodes below a tree, or `None` unless all its trees can be read and all its content is indexed.
/// It enters none of the `kept` directories.
pub(super) fn count_nodes(
    session: &RepositorySession,
    repository: &IndexedRepository,
    top: TreeId,
    kept: &HashSet<String>,
) -> Result<Option<u64>> {
    let mut unread = vec![(String::new(), top)];
    let mut nodes = 0;
    while let Some((path, id)) = unread.pop() {
        let Some(tree) = session.tree(repository, id)? else { return session.connection.check_faults().map(|()| None) };
        for node in tree {
            let is_indexed = node.content.iter().flatten().all(|blob| repository.get_index_entry(blob).is_ok());
            if !is_indexed || node.is_file() && node.content.is_none() {
                return Ok(None);
            }
            let below = node.subtree.map(|subtree| (format!("{path}/{}", node.name), subtree));
            unread.extend(below.filter(|(path, _)| !kept.contains(path)));
            nodes += 1;
        }
    }
    Ok(Some(nodes))
}
