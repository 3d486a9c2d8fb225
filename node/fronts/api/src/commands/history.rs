//! `history`: lists the stored versions of a name.

use futures::FutureExt as _;
use p2p_node_fs::Fs;
use p2p_node_local::{
    node::LocalNode,
    report::{VersionLine, rfc3339},
};
use p2p_protocol::catalogue::Publication;
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture, item_stream,
    ls::{display_name, entry_kind},
};

/// `history NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryRequest {
    /// Reference to the entry.
    pub reference: String,
}

impl ApiCommand for HistoryRequest {
    const PATH: &'static str = "history";
    const READ_ONLY: bool = true;
    type Answer = VersionLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<VersionLine> {
        async move {
            let versions = node.fs().history(&self.reference).await?;
            Ok(item_stream(versions.into_iter().map(move |version| version_line(&version, node.fs()))))
        }
        .boxed()
    }
}

fn version_line(version: &Publication, fs: &Fs) -> VersionLine {
    VersionLine {
        name: display_name(version),
        version: version.version,
        cid: version.root.to_string(),
        kind: entry_kind(version.kind),
        size: version.size,
        publisher: version.publisher.to_string(),
        publisher_label: fs.label(&version.publisher),
        time: rfc3339(version.time_milliseconds),
        removed: !version.is_content(),
        snapshot: version.lineage.snapshot_of.is_some(),
    }
}
