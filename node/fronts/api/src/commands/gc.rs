//! `gc`: deletes unreferenced chunks whose grace period has expired.

use futures::FutureExt as _;
use p2p_node_local::{node::LocalNode, report::GcReport};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ApiCommand, CommandContext, ResponseFuture, ls::rfc3339_in, single_item};

/// `gc`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GcRequest {}

/// The result of `gc`, with the facts for the message about it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GcResponse {
    /// The part that `--json` prints.
    #[serde(flatten)]
    pub report: GcReport,
    /// Bytes of unreferenced chunks whose grace period is running.
    #[serde(default)]
    pub bytes_in_grace: u64,
    /// End of the first of these grace periods, if the node runs until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_expiry: Option<String>,
    /// Bytes past their grace period that wait for a catch-up with a peer.
    #[serde(default)]
    pub bytes_overdue: u64,
}

impl ApiCommand for GcRequest {
    const PATH: &'static str = "gc";
    type Answer = GcResponse;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<GcResponse> {
        async move {
            let began = Instant::now();
            let collected = node.services().repair.collect_garbage(&call.progress).await?;
            Ok(single_item(GcResponse {
                report: GcReport {
                    chunks_freed: collected.chunks,
                    bytes_freed: collected.bytes,
                    kept_in_grace: collected.kept,
                    seconds: began.elapsed().as_secs_f64(),
                },
                bytes_in_grace: collected.bytes_in_grace,
                next_expiry: collected.next_expiry.map(rfc3339_in),
                bytes_overdue: collected.bytes_overdue,
            }))
        }
        .boxed()
    }
}
