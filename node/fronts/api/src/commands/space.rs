//! `du` and `forget`: where the space went, and how to get it back.

use futures::{FutureExt as _, StreamExt as _, stream};
use p2p_node_fs::{Forgotten, NameUsage};
use p2p_node_local::{
    error::Error,
    node::LocalNode,
    report::{ForgetReport, LabelledPeer, UsageLine, rfc3339_in},
};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, ls::display_name, receipt, single_item};

/// `du [NAME]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageRequest {
    /// Reference to a name. Without it, everything is listed.
    #[serde(default)]
    pub reference: Option<String>,
}

impl ApiCommand for UsageRequest {
    const PATH: &'static str = "du";
    const READ_ONLY: bool = true;
    type Answer = UsageLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<UsageLine> {
        async move {
            let lines = stream::iter(node.fs().space_takers(self.reference).await?).then(move |version| {
                let fs = node.fs().clone();
                async move {
                    let NameUsage { version, current, trash, versions, is_incomplete } = fs.usage(version).await;
                    let (name, replicas) = (display_name(&version), version.replicas);
                    Ok(UsageLine { name, current, versions, trash, replicas, incomplete: is_incomplete })
                }
            });
            Ok(lines.boxed())
        }
        .boxed()
    }
}

/// `forget NAME --before DATE`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgetRequest {
    /// Reference to the name.
    pub reference: String,
    /// The time in Unix milliseconds before which versions are dropped.
    pub before: i64,
}

impl ApiCommand for ForgetRequest {
    const PATH: &'static str = "forget";
    type Answer = ForgetReport;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<ForgetReport> {
        async move {
            let fs = node.fs();
            let forgotten =
                fs.forget(&self.reference, self.before.try_into().unwrap_or(0)).await.map_err(Error::from)?;
            let Forgotten { name, versions, bytes, delay, others, receipt } = forgotten;
            let waits_for = others.iter().map(|peer| LabelledPeer { peer_id: peer.to_base58(), label: fs.label(peer) });
            let short = receipt.and_then(|receipt| receipt::plain(fs, &receipt).short);
            let (freed, waits_for) = (rfc3339_in(delay), waits_for.collect());
            Ok(single_item(ForgetReport { name, versions, bytes, freed, waits_for, short }))
        }
        .boxed()
    }
}
