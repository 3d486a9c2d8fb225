//! Looks up entries in the previous version of a name. `add` keeps the previous content of any file that it cannot read
//! now.

use futures::future::OptionFuture;
use p2p_node_content::ingest::{InheritedRules, PreviousEntry};
use p2p_node_daemon::{
    error::Error,
    node::LocalNode,
    report::{AddOptions, Encryption},
};
use p2p_node_vfs::folder_base::FolderId;
use p2p_protocol::{
    catalogue::ContentKind,
    dag::{ChildLink, DagLink},
};
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, CommandResult,
    add::{AddedPath, begin_tree},
    add_into::TargetFolder,
    single_item,
};

/// Queries the previous version, for a client that reads the files of an `add` itself (see [`super::remote`]).
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct PreviousVersionRequest {
    /// The name being added to, if any.
    pub name: Option<String>,
    /// Path components to look up in the previous version; empty for no lookup.
    pub path: Vec<String>,
    /// Whether the user asked for encryption.
    pub key: bool,
    /// The folder or file that is added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<FolderId>,
    /// Whether the add replaces all versions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// Whether the add must not wait for other machines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// The stored folder given to `add --into`, which is used instead of `name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
    /// The path that is added, if the response is to have its inherited rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<AddedPath>,
}

/// The response to a `PreviousVersionRequest`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousVersionResponse {
    /// The daemon's default for skipping unreadable files.
    pub keep_going: bool,
    /// Whether the name is stored with modes and times.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preserve: bool,
    /// The exclusions and modes that the add inherits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<InheritedRules>,
    /// The entry at the requested path, if any.
    pub entry: Option<PreviousVersionEntry>,
    /// The content key, if encryption was requested or the name is encrypted.
    pub key: Option<[u8; 32]>,
    /// The period, in seconds, within which even unchanged files are read again. Absent if the client must send the
    /// bytes of every chunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reread_period: Option<u64>,
}

/// A file, directory or symlink in the previous version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousVersionEntry {
    /// The entry's CID.
    pub cid: String,
    /// Content size in bytes.
    pub size: u64,
    /// Total size of the entry's chunks in bytes.
    pub tsize: u64,
    /// The entry's kind, encoded as in publications.
    pub kind: u8,
    /// The CID and total size of the entry's part of the attribute tree, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<(String, u64)>,
}

impl PreviousVersionEntry {
    /// Returns the entry, or `None` if a field is invalid.
    pub fn link(&self) -> Option<PreviousEntry> {
        let link = DagLink { cid: self.cid.parse().ok()?, size: self.size, tsize: self.tsize };
        let attributes =
            self.attributes.as_ref().and_then(|(cid, tsize)| Some(ChildLink { cid: cid.parse().ok()?, tsize: *tsize }));
        Some(PreviousEntry { link, kind: ContentKind::from_code(self.kind)?, attributes })
    }
}

impl ApiCommand for PreviousVersionRequest {
    const PATH: &'static str = "earlier";
    const READ_ONLY: bool = true;
    type Answer = PreviousVersionResponse;

    async fn execute(self, node: LocalNode, _: CommandContext) -> CommandResult<PreviousVersionResponse> {
        let (fs, keep_going) = (node.fs(), node.keeps_going());
        // Only the first request of an add, which has an empty path, queries the peers. Later requests use local
        // state.
        let options = AddOptions {
            name: self.name,
            encrypt: self.key.then_some(Encryption::Random),
            into: self.into,
            replace: self.replace,
            local: self.local || !self.path.is_empty(),
            ..AddOptions::default()
        };
        let (transaction, inherited) = match TargetFolder::find(fs, &options).await? {
            Some(into) => {
                let rules = OptionFuture::from(self.source.map(|source| source.rules_inside(&node, &into))).await;
                (into.transaction, rules.transpose()?)
            }
            None => {
                let whole = begin_tree(fs, &options, self.folder).await?;
                let rules = OptionFuture::from(self.source.map(|source| source.inherited_rules(&node, &whole))).await;
                (whole, rules.transpose()?)
            }
        };
        let (key, preserve) = (transaction.key().map(|key| *key.bytes()), transaction.preserves());
        let reread_period = fs.writer().reread_period().map(|period| period.as_secs_f64().ceil() as u64);
        let previous = transaction.previous_version();
        let found = if self.path.is_empty() { None } else { previous.entry(self.path).await.map_err(Error::failed)? };
        let entry = found.map(|PreviousEntry { link, kind, attributes }| PreviousVersionEntry {
            cid: link.cid.to_string(),
            size: link.size,
            tsize: link.tsize,
            kind: kind.code(),
            attributes: attributes.map(|link| (link.cid.to_string(), link.tsize)),
        });
        Ok(single_item(PreviousVersionResponse { keep_going, preserve, inherited, entry, key, reread_period }))
    }
}
