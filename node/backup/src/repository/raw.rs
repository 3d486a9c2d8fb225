//! Edits trees and snapshots as raw JSON, because those written by other programs have fields that `rustic_core` would
//! drop.

use rustic_core::{
    FileType, Id, TreeId,
    repofile::{BlobType, Node},
};
use serde_json::{Value, json};

use super::session::{IndexedRepository, RepositorySession};
use crate::error::{BackupError, Result};

fn parse(json: &[u8]) -> Result<Value> {
    serde_json::from_slice(json).map_err(|why| BackupError::Internal(why.to_string()))
}

/// What becomes of one entry of a tree.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeEdit {
    Keep,
    Remove,
    /// The directory gets this tree, which lacks some of its entries.
    Shrink(TreeId),
}

impl RepositorySession {
    pub(crate) fn raw_snapshot(&self, snapshot: Id) -> Result<Value> {
        parse(&self.backend.outcome(self.repository.cat_file(FileType::Snapshot, snapshot.to_hex().as_str()))?)
    }

    /// Returns the blob of the tree `id` after applying `edit` to each entry, or `None` if it keeps them all.
    pub(crate) fn edited_tree(
        &self,
        repository: &IndexedRepository,
        id: TreeId,
        edit: impl FnMut(Node) -> Result<NodeEdit>,
    ) -> Result<Option<Vec<u8>>> {
        let nodes = self.backend.outcome(repository.get_tree(&id))?;
        let edits: Vec<_> = nodes.into_iter().map(edit).collect::<Result<_>>()?;
        if edits.iter().all(|edit| matches!(edit, NodeEdit::Keep)) {
            return Ok(None);
        }
        let mut tree = parse(&self.backend.outcome(repository.get_blob_cached(&(*id).into(), BlobType::Tree))?)?;
        let mut kept = Vec::new();
        for (at, edit) in edits.into_iter().enumerate() {
            let mut entry = tree["nodes"][at].take();
            match edit {
                NodeEdit::Keep => {}
                NodeEdit::Remove => continue,
                NodeEdit::Shrink(subtree) => {
                    entry["subtree"] = json!(subtree);
                    // With its content stamp, a later run would take the smaller directory for the whole one.
                    entry["ctime"] = entry["mtime"].clone();
                }
            }
            kept.push(entry);
        }
        tree["nodes"] = kept.into();
        Ok(Some(format!("{tree}\n").into_bytes()))
    }
}
