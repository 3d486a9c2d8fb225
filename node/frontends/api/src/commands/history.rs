//! `history`: lists the versions of a stored file or folder, or the versions in which a given path changed.

use p2p_node_daemon::{
    node::LocalNode,
    report::{VersionChanges, VersionLine, display_name, rfc3339},
};
use p2p_node_vfs::{ChangeCounts, FileChangeKind, Fs, FsError, PathVersion};
use p2p_protocol::catalogue::{ContentKind, Publication};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult, item_stream};

/// Request for `history NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryRequest {
    /// Reference to the entry.
    pub reference: String,
    /// Whether to skip counting the changed files of each version, which can save several seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub brief: bool,
}

impl ApiCommand for HistoryRequest {
    const PATH: &'static str = "history";
    const READ_ONLY: bool = true;
    type Answer = VersionLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<VersionLine> {
        let fs = node.fs();
        if fs.names().is_path(&self.reference) {
            return Ok(item_stream(path_lines(fs, &self.reference).await?));
        }
        let versions = fs.writer().list_versions(&self.reference).await?;
        let current = versions.first().and_then(|newest| fs.names().current_of(newest));
        let counts = if self.brief { vec![None; versions.len()] } else { fs.history().count_changes(&versions).await };
        let devices =
            if self.brief { vec![None; versions.len()] } else { fs.writer().authoring_devices(&versions).await };
        let lines = versions.iter().zip(counts).zip(devices).map(|((version, counts), device)| VersionLine {
            device,
            current: current.as_ref() == Some(version),
            changes: counts.map(|ChangeCounts { added, changed, removed, moved }| VersionChanges {
                added,
                changed,
                removed,
                moved,
            }),
            ..version_line(version, fs)
        });
        Ok(item_stream(lines.collect::<Vec<_>>()))
    }
}

async fn path_lines(fs: &Fs, reference: &str) -> Result<Vec<VersionLine>, FsError> {
    let versions = fs.history().path_history(reference).await?;
    let devices = fs.writer().authoring_devices(&Vec::from_iter(versions.iter().map(|it| it.version.clone()))).await;
    let line = |(at, (PathVersion { version, path, moved_to, change, entry }, device))| VersionLine {
        device,
        cid: entry.link.cid.to_string(),
        kind: entry.kind.into(),
        size: if entry.kind == ContentKind::Directory { entry.link.tsize } else { entry.content.size },
        removed: change == FileChangeKind::Removed,
        current: at == 0 && change != FileChangeKind::Removed,
        path: Some(path.join("/")),
        moved_to: moved_to.map(|path| path.join("/")),
        change: Some(super::diff::path_event(&change)),
        ..version_line(&version, fs)
    };
    Ok(versions.into_iter().zip(devices).enumerate().map(line).collect())
}

fn version_line(version: &Publication, fs: &Fs) -> VersionLine {
    VersionLine {
        name: display_name(version),
        version: version.version,
        cid: version.root.to_string(),
        kind: version.kind.into(),
        size: version.size,
        publisher: version.publisher.to_string(),
        publisher_label: fs.names().label(&version.publisher),
        device: None,
        time: rfc3339(version.time_milliseconds),
        removed: !version.is_content(),
        snapshot: version.is_snapshot(),
        current: false,
        changes: None,
        path: None,
        moved_to: None,
        change: None,
    }
}
