//! `verify`: rehashes all local chunks or checks one reference, and waits for the repairs.

use futures::FutureExt as _;
use p2p_node_content::inspect::{DagCheck, ListingDiff};
use p2p_node_local::{
    node::LocalNode,
    report::{ManifestCheck, VerifyDagReport, VerifyReport},
};
use p2p_protocol::PeerId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ApiCommand, CommandContext, ResponseFuture, ls::peer_label, single_item};

/// `verify`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VerifyRequest {}

impl ApiCommand for VerifyRequest {
    const PATH: &'static str = "verify";
    type Answer = VerifyReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<VerifyReport> {
        async move {
            let began = Instant::now();
            let found = node.services().scrub.verify(&call.progress).await?;
            Ok(single_item(VerifyReport {
                chunks: found.chunks,
                bytes: found.bytes,
                damaged: found.damaged,
                repaired: found.repaired,
                missing: found.missing,
                seconds: began.elapsed().as_secs_f64(),
                dag: None,
            }))
        }
        .boxed()
    }
}

/// `verify REF`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VerifyReferenceRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for VerifyReferenceRequest {
    const PATH: &'static str = "verify-reference";
    type Answer = VerifyReport;

    fn execute(self, node: LocalNode, call: CommandContext) -> ResponseFuture<VerifyReport> {
        async move {
            let began = Instant::now();
            let services = node.services();
            let mut found = services.inspect.check(&self.reference, &call.progress).await?;
            let named = std::mem::take(&mut found.damaged_hashes);
            let unnamed = found.damaged - named.len() as u64;
            let left = if named.is_empty() { 0 } else { services.scrub.wait_for_repair(named).await? };
            Ok(single_item(dag_report(found, left + unnamed, began, |peer| peer_label(&services.locate, peer))))
        }
        .boxed()
    }
}

fn dag_report(
    found: DagCheck,
    still_damaged: u64,
    began: Instant,
    label: impl Fn(&PeerId) -> Option<String>,
) -> VerifyReport {
    let DagCheck { root, chunks, bytes, damaged, missing, under_replicated, wanted, holders, listing, .. } = found;
    let ListingDiff { unlisted, surplus, unreadable } = listing.unwrap_or_default();
    let manifest = match listing {
        None => ManifestCheck::None,
        Some(_) if unreadable => ManifestCheck::Unreadable,
        Some(_) if unlisted + surplus > 0 => ManifestCheck::Differs,
        Some(_) => ManifestCheck::Equal,
    };
    let labels = holders.keys().filter_map(|peer| Some((peer.to_base58(), label(peer)?))).collect();
    let dag = VerifyDagReport {
        labels,
        cid: root.to_string(),
        under_replicated,
        wanted,
        holders: holders.into_iter().map(|(peer, chunks)| (peer.to_base58(), chunks)).collect(),
        manifest,
        unlisted,
        surplus,
    };
    VerifyReport {
        chunks,
        bytes,
        damaged,
        repaired: damaged - still_damaged,
        missing,
        seconds: began.elapsed().as_secs_f64(),
        dag: Some(dag),
    }
}
