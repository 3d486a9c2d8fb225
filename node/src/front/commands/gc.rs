//! `gc`: deletes unreferenced chunks whose grace period has expired.

use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ApiCommand, CommandContext, ResponseFuture, single_item};
use crate::{node::Node, report::GcReport};

/// `gc`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GcRequest {}

impl ApiCommand for GcRequest {
    const PATH: &'static str = "gc";
    type Answer = GcReport;

    fn execute(self, node: Node, call: CommandContext) -> ResponseFuture<GcReport> {
        async move {
            let began = Instant::now();
            let collected = node.rooms().repair.collect_garbage(&call.progress).await?;
            Ok(single_item(GcReport {
                chunks_freed: collected.chunks,
                bytes_freed: collected.bytes,
                kept_in_grace: collected.kept,
                seconds: began.elapsed().as_secs_f64(),
            }))
        }
        .boxed()
    }
}
