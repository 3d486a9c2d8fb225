//! `get`: fetches, verifies and writes content.

use p2p_node_content::export::{GetOptions, OverwritePolicy};
use p2p_node_daemon::{node::LocalNode, report::Got};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ApiCommand, CommandContext, CommandResult, names::others_of, single_item, sites::with_readable_version};
use crate::wire::WirePath;

/// Request for `get`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetRequest {
    /// Reference to the content.
    pub reference: String,
    /// Absolute destination; `None` writes into `directory` under the content's label.
    pub output: Option<WirePath>,
    /// The caller's current directory.
    pub directory: WirePath,
    /// Whether to replace an existing destination.
    pub force: bool,
    /// Whether to merge into an existing directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub merge: bool,
    /// Whether to skip files that cannot be read, instead of failing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_going: bool,
    /// The caller's umask.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub umask: Option<u32>,
    /// Whether to ask a quorum for the newest version of the name.
    #[serde(default)]
    pub fresh: bool,
}

impl ApiCommand for GetRequest {
    const PATH: &'static str = "get";
    const USES_PATHS: bool = true;
    type Answer = Got;

    async fn execute(self, node: LocalNode, call: CommandContext) -> CommandResult<Got> {
        let fresh = self.fresh;
        let options = GetOptions {
            reference: self.reference,
            output: self.output.map(|path| path.0),
            directory: self.directory.0,
            existing: overwrite_policy(self.force, self.merge),
            keep_going: self.keep_going,
            umask: self.umask,
            footprints: node.fs().get_footprints(),
            synced: Vec::new(),
        };
        let began = Instant::now();
        let reference = options.reference.clone();
        let fs = node.fs();
        let written = match fs.get(options, fresh, &call.progress).await {
            Ok(written) => written,
            Err(why) => return Err(with_readable_version(fs, &reference, why).await),
        };
        let labels = written.from.keys().filter_map(|peer| Some((peer.to_base58(), fs.names().label(peer)?))).collect();
        let mut got = Got::of(written, began.elapsed(), labels);
        got.others = others_of(node.fs(), &reference);
        Ok(single_item(got))
    }
}

/// Maps `--force` and `--merge` to the policy for an existing destination.
pub fn overwrite_policy(force: bool, merge: bool) -> OverwritePolicy {
    match (merge, force) {
        (true, _) => OverwritePolicy::Merge,
        (false, true) => OverwritePolicy::Replace,
        (false, false) => OverwritePolicy::Refuse,
    }
}
