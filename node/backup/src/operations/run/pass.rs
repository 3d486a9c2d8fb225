//! Runs one archiving pass of `rustic_core` over a version, and verifies that the repository contains the whole result.

use std::{collections::HashSet, path::PathBuf, sync::Arc};

use p2p_node_util::lock;
use rustic_core::{BackupOptions, ParentOptions, TreeId, repofile::SnapshotFile};

use super::source::{PassContent, PassContext, PassFindings, PassPlan, VersionSource};
use crate::{
    error::Result,
    operations::job::BackupJob,
    repository::session::{IndexedRepository, RepositorySession},
    storage::files::RepositoryPart,
};

/// Stores the packs and index files for a version, and returns its snapshot without saving it.
pub(super) fn archive(
    job: &BackupJob,
    session: &RepositorySession,
    repository: &Arc<IndexedRepository>,
    plan: PassPlan,
    content: PassContent,
) -> Result<(SnapshotFile, PassFindings)> {
    // `rustic_core` accepts only snapshots as parents, but a checkpoint is just a tree. Wrap each tree in an in-memory
    // snapshot.
    let mut parents = Vec::new();
    for tree in &plan.parents {
        let bytes = session.cipher.seal_json(&SnapshotFile { tree: *tree, ..SnapshotFile::default() })?;
        let file = RepositoryPart::Snapshots.file_for(&bytes);
        session.backend.offer(file, bytes);
        parents.push(file.id.to_hex().to_string());
    }
    let parents = ParentOptions::default().force(parents.is_empty()).parents(parents);
    let options = BackupOptions::default().no_scan(true).parent_opts(parents);
    let path = PathBuf::from(format!("/{}", plan.path));
    let context = Arc::new(PassContext {
        fs: job.fs().clone(),
        bridge: job.bridge.clone(),
        backend: session.backend.clone(),
        progress: job.progress.clone(),
        findings: Default::default(),
    });
    let source = VersionSource::new(context.clone(), repository.clone(), plan, content);
    let archived = repository.archive(&options, &source, SnapshotFile::default(), &[path]);
    session.backend.withdraw_offers();
    let snapshot = session.backend.outcome(archived)?;
    let findings = std::mem::take(&mut *lock(&context.findings));
    Ok((snapshot, findings))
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
