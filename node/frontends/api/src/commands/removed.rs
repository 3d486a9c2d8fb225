//! `ls --removed NAME` and `find --removed`: list and search the paths that were deleted from a stored folder.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_content::inspect::NameFilter;
use p2p_node_daemon::{
    error::Result,
    node::LocalNode,
    report::{FoundLine, RemovedPathLine, rfc3339},
};
use p2p_node_vfs::{Fs, RemovedEntry, RemovedPath, trees::join_path};
use p2p_protocol::catalogue::ContentKind;
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, CommandResult};

/// Request for `ls --removed NAME`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsRemovedInsideRequest {
    /// Reference to a stored folder or one of its subfolders.
    pub reference: String,
}

impl ApiCommand for LsRemovedInsideRequest {
    const PATH: &'static str = "ls-removed-inside";
    const READ_ONLY: bool = true;
    type Answer = RemovedPathLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<RemovedPathLine> {
        let (removed, failure) = node.fs().history().removed_paths(&self.reference, None, usize::MAX).await?;
        let entries = Vec::from_iter(removed.iter().map(removed_entry));
        let lines = removed.iter().zip(node.fs().history().destinations(&entries).await);
        let lines =
            Vec::from_iter(lines.map(|(removed, moved_to)| Ok(RemovedPathLine { moved_to, ..removed_line(removed) })));
        Ok(stream::iter(lines).chain(stream::iter(failure.map(|why| Err(why.into())))).boxed())
    }
}

pub(super) fn removed_entry(removed: &RemovedPath) -> RemovedEntry {
    RemovedEntry {
        name: removed.name.clone(),
        content: removed.entry.content.cid,
        milliseconds: removed.removed_milliseconds,
    }
}

fn removed_line(removed: &RemovedPath) -> RemovedPathLine {
    let RemovedPath { path, entry, .. } = removed;
    RemovedPathLine {
        path: path.join("/"),
        name: entry.name.clone(),
        cid: entry.link.cid.to_string(),
        kind: entry.kind.into(),
        size: entry.content.size,
        version: removed.version,
        updated: rfc3339(removed.removed_milliseconds),
        until: rfc3339(removed.until_milliseconds),
        reference: removed.reference.clone(),
        moved_to: None,
    }
}

/// Finds up to `limit` deleted entries whose names contain `text`. Searches below `reference` if it is given, and
/// otherwise in all stored folders that the filter `only` allows.
pub(super) async fn find(
    fs: &Fs,
    text: &str,
    reference: Option<String>,
    limit: usize,
    only: Option<&dyn NameFilter>,
) -> Result<Vec<FoundLine>> {
    let (is_asked, mut references) = (reference.is_some(), Vec::from_iter(reference));
    if !is_asked {
        let mut names = fs.writer().list_names().await;
        while let Some(version) = names.try_next().await? {
            let is_wanted = version.name.is_some() && only.is_none_or(|only| only.shows(&version));
            if is_wanted && matches!(version.kind, ContentKind::Directory | ContentKind::Sealed) {
                references.push(fs.names().short_reference(&version));
            }
        }
    }
    let (mut lines, mut left) = (Vec::new(), limit);
    for reference in references {
        let (removed, failure) = match fs.history().removed_paths(&reference, Some(text.to_owned()), left).await {
            Err(why) if !is_asked => (Vec::new(), Some(why)),
            found => found?,
        };
        left -= removed.len();
        lines.extend(removed.iter().map(|removed| {
            let RemovedPathLine { name, cid, kind, size, reference, .. } = removed_line(removed);
            let path = join_path(&removed.name, &removed.path);
            FoundLine { path, reference, name, cid: Some(cid), kind: Some(kind), size, skipped: None, unlisted: false }
        }));
        lines.extend(failure.map(|why| FoundLine {
            path: reference.clone(),
            name: reference.clone(),
            reference,
            cid: None,
            kind: None,
            size: 0,
            skipped: Some(why.to_string()),
            unlisted: false,
        }));
    }
    Ok(lines)
}
