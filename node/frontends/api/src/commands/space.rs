//! `du` and `forget`: report disk usage, and free space by deleting old versions.

use futures::{StreamExt as _, stream};
use p2p_node_daemon::{
    node::LocalNode,
    report::{DiskUsageReport, ForgetReport, LabelledPeer, UsageLine, display_name, rfc3339, rfc3339_in},
};
use p2p_node_vfs::{ForgetMode, Forgotten, NameUsage, RemovalTarget};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, receipt, single_item};

/// Number of names that `du` measures at once. Each takes 16 bytes of memory per chunk.
const CONCURRENT_NAMES: usize = 4;

/// Request for `du [NAME]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageRequest {
    /// Reference to a stored file or folder. If absent, everything is listed.
    pub reference: Option<String>,
}

impl ApiCommand for UsageRequest {
    const PATH: &'static str = "du";
    const READ_ONLY: bool = true;
    type Answer = UsageLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<UsageLine> {
        let lines = stream::iter(node.fs().history().space_takers(self.reference).await?).map(move |version| {
            let fs = node.fs().clone();
            async move {
                let NameUsage { version, current, trash, versions, is_incomplete } = fs.history().usage(version).await;
                let (name, replicas) = (display_name(&version), version.replicas);
                Ok(UsageLine { name, current, versions, trash, replicas, incomplete: is_incomplete })
            }
        });
        Ok(lines.buffered(CONCURRENT_NAMES).boxed())
    }
}

/// Request for `du --disk`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskUsageRequest {}

impl ApiCommand for DiskUsageRequest {
    const PATH: &'static str = "du-disk";
    const READ_ONLY: bool = true;
    type Answer = DiskUsageReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DiskUsageReport> {
        Ok(single_item(node.status().disk_usage().await?))
    }
}

/// Request for `forget NAME --before DATE`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgetRequest {
    /// Reference to the stored file or folder.
    pub reference: String,
    /// Versions older than this time, in Unix milliseconds, are deleted.
    pub before: i64,
}

impl ApiCommand for ForgetRequest {
    const PATH: &'static str = "forget";
    type Answer = ForgetReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ForgetReport> {
        self.run(node, ForgetMode::Drop).await
    }
}

impl ForgetRequest {
    async fn run(self, node: LocalNode, mode: ForgetMode) -> CommandResult<ForgetReport> {
        let fs = node.fs();
        let before = self.before.try_into().unwrap_or(0);
        let Forgotten { name, versions, bytes, delay, others, receipts } =
            fs.history().forget(&self.reference, before, mode).await?;
        let waits_for = others.iter().map(|peer| LabelledPeer::new(peer, fs.names().label(peer)));
        Ok(single_item(ForgetReport {
            name,
            before: rfc3339(before),
            dry_run: mode == ForgetMode::DryRun,
            versions,
            bytes,
            freed: rfc3339_in(delay),
            waits_for: waits_for.collect(),
            archives: node.status().other_archives(),
            short: receipts.iter().find_map(|receipt| receipt::plain(fs, receipt).short),
        }))
    }
}

/// Request for `forget --dry-run`. It has its own API path, because it changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ForgetPreviewRequest {
    /// The request to simulate.
    pub request: ForgetRequest,
}

impl ApiCommand for ForgetPreviewRequest {
    const PATH: &'static str = "forget-preview";
    const READ_ONLY: bool = true;
    type Answer = ForgetReport;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<ForgetReport> {
        self.request.run(node, ForgetMode::DryRun).await
    }
}

/// Request to count the versions that `rm --now` or `add --keep` would delete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DropPreviewRequest {
    /// The argument of `rm`, or the name that `add` would add to.
    pub reference: String,
    /// The value of `add --keep`. Absent for `rm --now`.
    pub keep: Option<u64>,
}

/// The versions that a command would delete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DropPreview {
    /// Number of versions and snapshots.
    pub versions: u64,
    /// The same as [`ForgetReport::archives`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<LabelledPeer>,
}

impl ApiCommand for DropPreviewRequest {
    const PATH: &'static str = "drop-preview";
    const READ_ONLY: bool = true;
    type Answer = DropPreview;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DropPreview> {
        let fs = node.fs();
        let versions = match self.keep {
            Some(keep) => fs.history().count_dropped_by_keep(&self.reference, keep),
            None => match fs.history().find_to_remove(&self.reference, true).await? {
                RemovalTarget::Whole(all) => {
                    all.iter().map(|current| fs.history().count_dropped_by_removal(current)).sum()
                }
                RemovalTarget::Path(..) => 0,
            },
        };
        Ok(single_item(DropPreview { versions, archives: node.status().other_archives() }))
    }
}
