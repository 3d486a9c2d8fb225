//! `copies`: shows or sets how many machines keep a copy of a stored file or folder.

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{error::Error, node::LocalNode, report::CopiesLine};
use p2p_node_vfs::CopyCount;
use p2p_protocol::catalogue::{MAX_REPLICAS, MIN_REPLICAS};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, receipt};

/// Request for `copies NAME [K]` or `copies --all [K]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopiesRequest {
    /// Reference to the stored file or folder.
    #[serde(default, alias = "name")]
    pub reference: Option<String>,
    /// Whether the request applies to all stored files and folders instead of `reference`.
    #[serde(default)]
    pub all: bool,
    /// The new number of copies. If absent, the current number is only shown.
    pub copies: Option<u8>,
}

impl ApiCommand for CopiesRequest {
    const PATH: &'static str = "copies";
    type Answer = CopiesLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<CopiesLine> {
        let Self { reference, all, copies } = self;
        if all == reference.is_some() {
            return Err(Error::usage("Specify either one name or --all"));
        }
        if let Some(copies) = copies.filter(|copies| !(MIN_REPLICAS..=MAX_REPLICAS).contains(copies)) {
            let hint = format!("use a number from {MIN_REPLICAS} to {MAX_REPLICAS}");
            return Err(Error::usage(format!("{copies} is not a valid number of copies")).hint(hint));
        }
        let lines = stream::iter(node.fs().writer().find_whole_names(reference).await?).then(move |version| {
            let fs = node.fs().clone();
            async move {
                let CopyCount { name, copies, lowered_from, receipt } = match copies {
                    Some(copies) => fs.writer().set_copy_count(&version, copies).await?,
                    None => fs.writer().copy_count(&version).await?,
                };
                let short = receipt.and_then(|receipt| receipt::plain(&fs, &receipt).short);
                Ok(CopiesLine { name, copies, lowered_from, short })
            }
        });
        Ok(lines.boxed())
    }
}
