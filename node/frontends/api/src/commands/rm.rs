//! `rm`: moves stored files and folders to the trash or, with `--now`, deletes this node's versions immediately. A path
//! inside a folder is removed by publishing a new version of the folder.

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::{Changed, rfc3339_in},
};
use p2p_node_vfs::{
    Durability, EditableTree, RemovalTarget, Transaction,
    trees::{TreePath, join_path},
};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, receipt};

/// Request for `rm REF…`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RmRequest {
    /// References to the entries to remove.
    pub references: Vec<String>,
    /// Whether this machine's versions skip the trash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
}

/// A removed entry, with the details that the command line needs for its message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RmResponse {
    /// The part that `--json` prints.
    #[serde(flatten)]
    pub changed: Changed,
    /// Whether every machine of the network is connected.
    #[serde(default)]
    pub all_connected: bool,
    /// How to undo the removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoHint>,
    /// The removed paths, unless the whole entry was removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// How to undo a removal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoHint {
    /// The argument for `restore`: the name, the CID of unnamed content, or the version before an edit.
    pub reference: String,
    /// The end of this node's trash period, or of its grace period if the trash was skipped. Empty if a path inside a
    /// folder was removed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub until: String,
}

impl ApiCommand for RmRequest {
    const PATH: &'static str = "rm";
    type Answer = RmResponse;

    fn needs_owner(&self) -> bool {
        self.now
    }

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<RmResponse> {
        let fs = node.fs();
        let mut all: Vec<Publication> = Vec::new();
        let mut inside: Vec<(EditableTree, Vec<TreePath>)> = Vec::new();
        fs.names().refresh(&Vec::from_iter(self.references.iter().filter(|of| of.contains('/')).cloned())).await;
        // All references are resolved first, so that nothing is removed if one fails.
        for reference in &self.references {
            match fs.history().find_to_remove(reference, self.now).await? {
                RemovalTarget::Whole(mut currents) => {
                    currents.retain(|current| !all.contains(current));
                    all.extend(currents);
                }
                RemovalTarget::Path(..) if self.now => {
                    let why = format!("--now cannot remove {reference} from the earlier versions of its folder");
                    return Err(Error::usage(why).hint("omit --now; `p2p-node add --keep` deletes earlier versions"));
                }
                RemovalTarget::Path(tree, path) => match inside.iter_mut().find(|(known, _)| known.is_same(&tree)) {
                    Some((_, paths)) => paths.push(path),
                    None => inside.push((*tree, vec![path])),
                },
            }
        }
        let mut edits = Vec::new();
        for (tree, mut paths) in inside {
            paths.sort_unstable();
            paths.dedup();
            let shown = paths.iter().map(|path| join_path(&tree.name, path)).collect();
            let mut transaction = fs.writer().begin_removal(tree, &paths).await?;
            // Remove in reverse order, so that a folder's entries are removed before the folder itself.
            paths.iter().rev().for_each(|path| transaction.remove(path));
            edits.push((transaction, shown));
        }
        let editor = node.clone();
        let edited =
            stream::iter(edits).then(move |(transaction, paths)| remove_paths(editor.clone(), transaction, paths));
        Ok(edited.chain(stream::iter(all).then(move |current| remove(node.clone(), current, self.now))).boxed())
    }
}

async fn remove_paths(node: LocalNode, transaction: Transaction, paths: Vec<String>) -> Result<RmResponse> {
    let (fs, receipt) = (node.fs(), transaction.commit(Durability::Copies).await?);
    let undo = receipt
        .before
        .as_ref()
        .map(|old| UndoHint { reference: fs.names().exact_reference(old), until: String::new() });
    Ok(RmResponse {
        changed: receipt::plain(fs, &receipt),
        all_connected: node.status().is_all_connected(),
        undo,
        paths,
    })
}

/// Removes the timeline of `current` as a whole.
async fn remove(node: LocalNode, current: Publication, now: bool) -> Result<RmResponse> {
    let (fs, receipt) = (node.fs(), node.fs().history().remove(current, now).await?);
    let removed = &receipt.publication;
    let reference = removed.name.clone().unwrap_or_else(|| removed.root.to_string());
    Ok(RmResponse {
        changed: receipt::plain(fs, &receipt),
        all_connected: node.status().is_all_connected(),
        paths: Vec::new(),
        undo: Some(UndoHint { reference, until: rfc3339_in(fs.history().kept_after(removed)) }),
    })
}
