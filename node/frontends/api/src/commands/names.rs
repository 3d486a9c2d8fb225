//! Queries about stored names: the contents of the trash, and concurrent versions from other machines.

use std::cmp::Reverse;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_daemon::{
    node::LocalNode,
    report::{LabelledPeer, OtherVersion, RemovalScope, RemovedLine, display_name, rfc3339},
};
use p2p_node_vfs::{DroppedVersion, Fs, FsError, RemovedEntry, RemovedPath, trees::join_path};
use p2p_protocol::catalogue::{ContentKind, MAX_TIME_MILLISECONDS, Publication, Timeline};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream, removed::removed_entry};

/// Request for `ls --removed`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LsRemovedRequest {
    /// Whether to also list old versions that were deleted but can still be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub versions: bool,
    /// Whether to also list the paths that were deleted inside each folder. This requires comparing all versions of all
    /// folders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paths: bool,
}

impl ApiCommand for LsRemovedRequest {
    const PATH: &'static str = "ls-removed";
    const READ_ONLY: bool = true;
    type Answer = RemovedLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<RemovedLine> {
        let fs = node.fs();
        let gap = fs.names().check_first_names().await.err();
        let mut lines = Vec::new();
        let mut entries = Vec::new();
        for line in fs.names().trashed().await {
            let content = fs.history().content_in_trash(&line).await;
            let milliseconds = line.current().time_milliseconds;
            entries.push(RemovedEntry { name: display_name(&content), content: content.root, milliseconds });
            lines.push((milliseconds, removed_line(fs, &line, &content)));
        }
        for ((_, line), moved_to) in lines.iter_mut().zip(fs.history().destinations(&entries).await) {
            line.moved_to = line.moved_to.take().or(moved_to);
        }
        if self.versions {
            for dropped in fs.history().dropped_versions(None)? {
                lines.push((dropped.dropped_milliseconds, dropped_line(fs, &dropped)));
            }
        }
        let failure = if self.paths { add_deleted_paths(fs, &mut lines).await.err() } else { None };
        lines.sort_by_key(|(time, _)| Reverse(*time));
        let lines = lines.into_iter().map(|(_, line)| Ok(line));
        Ok(stream::iter(lines.chain(gap.or(failure).map(|why| Err(why.into())))).boxed())
    }
}

/// Appends the deleted paths of all folders to `lines`, each with its deletion time. If a folder cannot be read, the
/// other folders are still listed, and the first error is returned.
async fn add_deleted_paths(fs: &Fs, lines: &mut Vec<(u64, RemovedLine)>) -> Result<(), FsError> {
    let mut first_failure = None;
    let first_path = lines.len();
    let mut entries = Vec::new();
    let mut names = fs.writer().list_names().await;
    while let Some(current) = names.try_next().await? {
        let is_folder = matches!(current.kind, ContentKind::Directory | ContentKind::Sealed);
        if current.name.is_none()
            || current.version == 1
            || !is_folder
            || !fs.names().may_change(&current)
            || !fs.names().may_see(&current)
        {
            continue;
        }
        let (paths, failure) =
            match fs.history().removed_paths(&fs.names().exact_reference(&current), None, usize::MAX).await {
                Ok(found) => found,
                Err(FsError::NoKey(_)) => continue,
                Err(why) => (Vec::new(), Some(why)),
            };
        first_failure = first_failure.or(failure);
        entries.extend(paths.iter().map(removed_entry));
        lines.extend(paths.into_iter().map(|removed| (removed.removed_milliseconds, path_line(fs, &current, removed))));
    }
    for ((_, line), moved_to) in lines[first_path..].iter_mut().zip(fs.history().destinations(&entries).await) {
        line.moved_to = moved_to;
    }
    first_failure.map_or(Ok(()), Err)
}

fn path_line(fs: &Fs, current: &Publication, removed: RemovedPath) -> RemovedLine {
    RemovedLine {
        scope: RemovalScope::Path,
        moved_to: None,
        name: join_path(&removed.name, &removed.path),
        cid: removed.entry.link.cid.to_string(),
        kind: removed.entry.kind.into(),
        size: removed.entry.content.size,
        publisher: current.publisher.to_string(),
        publisher_label: fs.names().label(&current.publisher),
        version: removed.version,
        updated: rfc3339(removed.removed_milliseconds),
        saved: None,
        until: rfc3339(removed.until_milliseconds),
        versions: 1,
        waits_for: Vec::new(),
        reference: removed.reference,
    }
}

fn dropped_line(fs: &Fs, dropped: &DroppedVersion) -> RemovedLine {
    let version = &dropped.version;
    RemovedLine {
        scope: RemovalScope::Version,
        moved_to: None,
        name: format!("{}@{}", display_name(version), version.version),
        cid: version.root.to_string(),
        kind: version.kind.into(),
        size: version.size,
        publisher: version.publisher.to_string(),
        publisher_label: fs.names().label(&version.publisher),
        version: version.version,
        updated: rfc3339(dropped.dropped_milliseconds),
        saved: Some(rfc3339(version.time_milliseconds)),
        until: rfc3339(dropped.until_milliseconds),
        versions: 1,
        waits_for: Vec::new(),
        reference: fs.names().exact_reference(version),
    }
}

fn removed_line(fs: &Fs, line: &Timeline, content: &Publication) -> RemovedLine {
    let (mark, period) = (line.current(), u64::try_from(fs.names().trash_period().as_millis()).unwrap_or(u64::MAX));
    let labelled = |peer| LabelledPeer::new(&peer, fs.names().label(&peer));
    let is_only = |name: &&String| {
        fs.names().named(name).timelines().iter().all(|other| other == line || other.keepers().is_empty())
    };
    RemovedLine {
        scope: RemovalScope::Name,
        moved_to: fs.history().new_name_of(line),
        name: display_name(mark),
        cid: content.root.to_string(),
        kind: mark.kind.into(),
        size: content.size,
        publisher: mark.publisher.to_string(),
        publisher_label: fs.names().label(&mark.publisher),
        version: mark.version,
        updated: rfc3339(mark.time_milliseconds),
        saved: None,
        until: rfc3339(mark.time_milliseconds.saturating_add(period).min(MAX_TIME_MILLISECONDS)),
        versions: line.versions().iter().filter(|version| version.is_content()).count().max(1) as u64,
        waits_for: line.keepers().into_iter().map(labelled).collect(),
        reference: mark.name.as_ref().filter(is_only).cloned().unwrap_or_else(|| fs.names().exact_reference(mark)),
    }
}

/// Request for the concurrent versions that a reference ignores because it specifies neither a machine nor a version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OthersRequest {
    /// Reference to the content.
    pub reference: String,
}

impl ApiCommand for OthersRequest {
    const PATH: &'static str = "others";
    const READ_ONLY: bool = true;
    type Answer = OtherVersion;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<OtherVersion> {
        Ok(item_stream(others_of(node.fs(), &self.reference)))
    }
}

/// Returns the concurrent versions that `reference` ignores because it specifies neither a machine nor a version.
pub(super) fn others_of(fs: &Fs, reference: &str) -> Vec<OtherVersion> {
    fs.names().passed_over(reference).iter().map(|other| OtherVersion::of(other, fs)).collect()
}
