//! `ls`: lists the catalogue or a directory.

use futures::StreamExt as _;
use p2p_node_content::inspect::DirectoryItem;
use p2p_node_daemon::{
    node::LocalNode,
    report::{CatalogueLine, DirectoryLine, EntryKind, OtherVersion, rfc3339},
};
use p2p_node_vfs::Fs;
use p2p_protocol::catalogue::{ContentKind, Publication};
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, CommandResult, item_stream,
    names::{other_version, others_of},
};

/// Request for `ls`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsRequest {}

impl ApiCommand for LsRequest {
    const PATH: &'static str = "ls";
    const READ_ONLY: bool = true;
    type Answer = CatalogueLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<CatalogueLine> {
        let lines = node.fs().names().await.map(move |entry| {
            let (entry, fs) = (entry?, node.fs());
            let others = fs.others(&entry).iter().map(|other| other_version(fs, other)).collect();
            Ok(CatalogueLine { others, ..catalogue_line(&entry, fs) })
        });
        Ok(lines.boxed())
    }
}

/// Request for `ls REF`. A file is listed as a single line.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LsInsideRequest {
    /// Reference to the content.
    pub reference: String,
    /// Whether to ask a quorum for the newest version of the name.
    #[serde(default)]
    pub fresh: bool,
}

impl ApiCommand for LsInsideRequest {
    const PATH: &'static str = "ls-inside";
    const READ_ONLY: bool = true;
    type Answer = DirectoryLine;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<DirectoryLine> {
        let items = node.fs().list(&self.reference, self.fresh).await?;
        let others = others_of(node.fs(), &self.reference);
        Ok(item_stream(items.into_iter().map(move |item| directory_line(item, others.clone()))))
    }
}

fn directory_line(line: DirectoryItem, others: Vec<OtherVersion>) -> DirectoryLine {
    DirectoryLine { name: line.name, cid: line.cid.to_string(), kind: entry_kind(line.kind), size: line.size, others }
}

pub(super) fn catalogue_line(publication: &Publication, fs: &Fs) -> CatalogueLine {
    CatalogueLine {
        name: display_name(publication),
        cid: publication.root.to_string(),
        kind: entry_kind(publication.kind),
        size: publication.size,
        publisher: publication.publisher.to_string(),
        publisher_label: fs.label(&publication.publisher),
        version: publication.version,
        updated: rfc3339(publication.time_milliseconds),
        pinned: None,
        incomplete: false,
        others: Vec::new(),
    }
}

pub(super) fn entry_kind(kind: ContentKind) -> EntryKind {
    match kind {
        ContentKind::File => EntryKind::File,
        ContentKind::Directory => EntryKind::Directory,
        ContentKind::Symlink => EntryKind::Symlink,
        ContentKind::Sealed => EntryKind::Encrypted,
    }
}

pub(super) fn display_name(publication: &Publication) -> String {
    publication.name.clone().unwrap_or_else(|| publication.label.clone())
}
