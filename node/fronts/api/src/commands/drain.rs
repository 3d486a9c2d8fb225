//! `drain`: hands this node's replicas to its peers before it is retired.

use futures::FutureExt as _;
use p2p_node_cluster::copies::repair::drain::DrainOutcome;
use p2p_node_local::{
    node::LocalNode,
    report::{ConfirmedCopies, DrainReport},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};

/// `drain`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DrainRequest {
    /// Whether to cancel draining.
    #[serde(default)]
    pub cancel: bool,
}

impl ApiCommand for DrainRequest {
    const PATH: &'static str = "drain";
    type Answer = DrainReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<DrainReport> {
        async move {
            let (began, repair) = (Instant::now(), &node.services().repair);
            let handed = if self.cancel {
                repair.set_draining(false).await?;
                DrainOutcome::default()
            } else {
                // No peers are known right after a start.
                node.services().locate.discovered().await;
                repair.set_draining(true).await?;
                repair.hand_over(&call.progress).await?
            };
            Ok(single_item(DrainReport {
                draining: !self.cancel,
                chunks: handed.chunks,
                bytes: handed.bytes,
                replicas: (handed.chunks > 0).then_some(ConfirmedCopies { wanted: handed.wanted, min: handed.copies }),
                seconds: began.elapsed().as_secs_f64(),
            }))
        }
        .boxed()
    }
}
