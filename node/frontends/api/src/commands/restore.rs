//! `restore`: undoes a removal, or restores an earlier version of a stored file or folder, or of paths inside it.

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{
    error::{Error, Kind, Result},
    node::LocalNode,
    report::Changed,
};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, receipt};

/// Request for `restore REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for RestoreRequest {
    const PATH: &'static str = "restore";
    type Answer = Changed;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Changed> {
        if node.fs().names().is_path(&self.reference) {
            let (receipt, restored) = node.fs().history().restore_path(&self.reference).await?;
            let mut changed = receipt::plain(node.fs(), &receipt);
            changed.restored = Some(restored);
            return Ok(super::single_item(changed));
        }
        let versions = node.fs().history().find_to_restore(&self.reference).await?;
        Ok(stream::iter(versions).then(move |version| restore(node.clone(), version)).boxed())
    }
}

/// Request to restore several paths. It creates one new version of each affected stored folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestorePathsRequest {
    /// References to paths inside stored folders.
    pub references: Vec<String>,
}

impl ApiCommand for RestorePathsRequest {
    const PATH: &'static str = "restore-paths";
    type Answer = Changed;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<Changed> {
        let receipts = node.fs().history().restore_paths(&self.references).await?;
        Ok(super::item_stream(receipts.into_iter().map(move |made| receipt::plain(node.fs(), &made))))
    }
}

async fn restore(node: LocalNode, content: Publication) -> Result<Changed> {
    let receipt = node.fs().history().restore(content).await.map_err(|why| with_gc_hint(why.into()))?;
    Ok(receipt::plain(node.fs(), &receipt))
}

/// Adds a hint to a not-found error: the chunks were most likely garbage-collected.
fn with_gc_hint(error: Error) -> Error {
    if error.kind != Kind::NotFound {
        return error;
    }
    error.hint(
        "removed content is deleted after the trash period and --gc-grace: add it again from the original files, or \
         try again when a machine that may have it is back online",
    )
}
