//! Queries about shared names: the trash, and versions that were changed apart.

use std::{cmp::Reverse, future::ready};

use futures::FutureExt as _;
use p2p_node_fs::Fs;
use p2p_node_local::{
    node::LocalNode,
    report::{LabelledPeer, OtherVersion, RemovedLine, rfc3339},
};
use p2p_protocol::catalogue::{MAX_TIME_MILLISECONDS, Publication, Timeline};
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture, item_stream,
    ls::{display_name, entry_kind},
};

/// `ls --removed`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsRemovedRequest {}

impl ApiCommand for LsRemovedRequest {
    const PATH: &'static str = "ls-removed";
    const READ_ONLY: bool = true;
    type Answer = RemovedLine;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<RemovedLine> {
        async move {
            let mut trashed = node.fs().trashed().await;
            trashed.sort_by_key(|line| Reverse(line.current().time_milliseconds));
            Ok(item_stream(trashed.into_iter().map(move |line| removed_line(node.fs(), &line))))
        }
        .boxed()
    }
}

fn removed_line(fs: &Fs, line: &Timeline) -> RemovedLine {
    let (mark, period) = (line.current(), u64::try_from(fs.trash_period().as_millis()).unwrap_or(u64::MAX));
    let labelled = |peer| LabelledPeer { label: fs.label(&peer), peer_id: peer.to_string() };
    let is_only =
        |name: &&String| fs.named(name).timelines().iter().all(|other| other == line || other.keepers().is_empty());
    RemovedLine {
        name: display_name(mark),
        cid: mark.root.to_string(),
        kind: entry_kind(mark.kind),
        size: mark.size,
        publisher: mark.publisher.to_string(),
        publisher_label: fs.label(&mark.publisher),
        version: mark.version,
        updated: rfc3339(mark.time_milliseconds),
        until: rfc3339(mark.time_milliseconds.saturating_add(period).min(MAX_TIME_MILLISECONDS)),
        versions: line.versions().iter().filter(|version| version.is_content()).count().max(1) as u64,
        waits_for: line.keepers().into_iter().map(labelled).collect(),
        reference: mark.name.as_ref().filter(is_only).cloned().unwrap_or_else(|| fs.exact_reference(mark)),
    }
}

/// Lists the versions that a reference passes over.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OthersRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for OthersRequest {
    const PATH: &'static str = "others";
    const READ_ONLY: bool = true;
    type Answer = OtherVersion;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<OtherVersion> {
        ready(Ok(item_stream(others_of(node.fs(), &self.reference)))).boxed()
    }
}

/// Returns the versions that `reference` passes over.
pub(super) fn others_of(fs: &Fs, reference: &str) -> Vec<OtherVersion> {
    fs.passed_over(reference).iter().map(|other| other_version(fs, other)).collect()
}

pub(super) fn other_version(fs: &Fs, version: &Publication) -> OtherVersion {
    OtherVersion {
        publisher: version.publisher.to_string(),
        label: fs.label(&version.publisher),
        version: version.version,
        cid: version.root.to_string(),
        reference: fs.exact_reference(version),
    }
}
