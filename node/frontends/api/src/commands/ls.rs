//! `ls`: lists the catalogue or a directory.

use futures::StreamExt as _;
use p2p_node_daemon::{
    node::LocalNode,
    report::{CatalogueLine, DirectoryLine, OtherVersion},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, names::others_of};

/// Request for `ls`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsRequest {}

impl ApiCommand for LsRequest {
    const PATH: &'static str = "ls";
    const READ_ONLY: bool = true;
    type Answer = CatalogueLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<CatalogueLine> {
        let lines = node.fs().writer().list_names().await.map(move |entry| {
            let (entry, fs) = (entry?, node.fs());
            let mut line = CatalogueLine::of(&entry, fs);
            line.others = fs.names().others(&entry).iter().map(|other| OtherVersion::of(other, fs)).collect();
            Ok(line)
        });
        Ok(lines.boxed())
    }
}

/// Request for `ls REF`. A file is listed as a single line.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsInsideRequest {
    /// Reference to the content.
    pub reference: String,
    /// Whether to ask a quorum for the newest version of the name.
    #[serde(default)]
    pub fresh: bool,
}

impl ApiCommand for LsInsideRequest {
    const PATH: &'static str = "ls-inside";
    const READ_ONLY: bool = true;
    type Answer = DirectoryLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DirectoryLine> {
        let items = node.fs().list(&self.reference, self.fresh).await?;
        let others = others_of(node.fs(), &self.reference);
        Ok(item_stream(items.into_iter().map(move |item| DirectoryLine::of(item, others.clone()))))
    }
}
