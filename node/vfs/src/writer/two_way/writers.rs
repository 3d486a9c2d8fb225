//! Finds the writers of the entries that differ between two states, reading only the blocks that differ.

use std::collections::{BTreeSet, HashMap};

use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Cid,
    catalogue::Publication,
    dag::{ChildLink, DiffDepth},
    two_way::{Dot, InvalidState, StateKind, StatePart, WriterId},
};

use super::{merge::state_root, stored::block_list};
use crate::{
    Result,
    trees::{DraftNodes, TreeComparer, roots},
    writer::Writer,
};

/// A machine or a device login. A writer id lasts only for one run, so the label identifies the writer, unless several
/// machines have that label.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum StateEntryWriter {
    Label(String),
    Run(WriterId),
}

/// For the root of each file, the writers of its entries. Identical files share a root.
type WritersByRoot = HashMap<Cid, BTreeSet<StateEntryWriter>>;

/// The writers of the entries that one state has removed from another, and of those that it has added.
pub(crate) struct ChangedWriters {
    removed: WritersByRoot,
    added: WritersByRoot,
}

impl ChangedWriters {
    /// Returns whether the file `old` was removed and the file `new` was added by another writer than that of `old`.
    pub(crate) fn differ(&self, old: Cid, new: Cid) -> bool {
        match (self.removed.get(&old), self.added.get(&new)) {
            (Some(before), Some(after)) => before != after || before.len() > 1,
            // A conflict copy has taken the name, or a directory has.
            (Some(_), None) => old != new,
            (None, _) => false,
        }
    }
}

/// Returns the root of each file in these `blocks` of a state, by the dot of its last real write.
async fn files_in(nodes: &DraftNodes<FetchJob>, blocks: Vec<ChildLink>) -> Result<HashMap<Dot, Cid>> {
    let mut files = HashMap::new();
    for block in blocks {
        let part = StatePart::decode(nodes.read(block.cid).await?.bytes())?;
        let entries = part.files.iter().filter(|file| file.content.kind != StateKind::Repository);
        files.extend(entries.map(|file| (file.real_write(), file.content.node.cid)));
    }
    Ok(files)
}

impl Writer {
    /// Compares the states of `old` and of its successor `new`. Returns `None` if no entry was removed.
    pub(crate) async fn changed_writers(&self, old: &Publication, new: &Publication) -> Result<Option<ChangedWriters>> {
        let old_nodes = self.trees().nodes(&self.names().open_version(old.clone())?);
        let new_nodes = self.trees().nodes(&self.names().open_version(new.clone())?);
        let old_list = block_list(&old_nodes, state_root(old).ok_or(InvalidState::Encoding)?).await?;
        let new_list = block_list(&new_nodes, state_root(new).ok_or(InvalidState::Encoding)?).await?;
        let mut comparer = TreeComparer::new(&old_nodes, &new_nodes);
        let blocks = comparer.list(roots(old_list.cid, new_list.cid), DiffDepth::Topmost).await?;
        let before = files_in(&old_nodes, blocks.iter().filter_map(|block| block.old).collect()).await?;
        let after = files_in(&new_nodes, blocks.iter().filter_map(|block| block.new).collect()).await?;
        if before.keys().all(|dot| after.contains_key(dot)) {
            return Ok(None);
        }
        let seen = self.vector_of(new).await?;
        let writer_of = |dot: &Dot| match seen.label(dot.writer) {
            label if self.deps.locate.peers_with_label(label).len() > 1 => StateEntryWriter::Run(dot.writer),
            label => StateEntryWriter::Label(label.to_owned()),
        };
        let beyond = |files: &HashMap<Dot, Cid>, others: &HashMap<Dot, Cid>| {
            let mut writers = WritersByRoot::new();
            for (dot, root) in files.iter().filter(|(dot, _)| !others.contains_key(dot)) {
                writers.entry(*root).or_default().insert(writer_of(dot));
            }
            writers
        };
        Ok(Some(ChangedWriters { removed: beyond(&before, &after), added: beyond(&after, &before) }))
    }
}
