//! The previous version of a name, from which `add` takes any files that are unreadable now.

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_node_content::{
    distinct_chunks::DistinctChunks,
    ingest::PreviousVersion,
    inspect::{Inspect, ReadError},
};
use p2p_node_fs::folder_base::FolderId;
use p2p_node_local::{
    error::{Error, Result},
    node::LocalNode,
    report::AddOptions,
};
use p2p_protocol::{Cid, catalogue::ContentKind, dag::DagLink, seal::ContentKey};
use serde::{Deserialize, Serialize};

use super::{
    ApiCommand, CommandContext, ResponseFuture, add::published_form, add_into::TargetFolder, ls::display_name,
    parent::AddParent, single_item,
};

/// The version that an add changes.
#[derive(Clone, Debug)]
pub(super) struct LocalPreviousVersion {
    inspect: Inspect,
    /// Reference to the version; `None` if there is none.
    reference: Option<String>,
    /// Whether the new version is encrypted differently, so that its links into this version would be unreadable.
    key_differs: bool,
}

impl LocalPreviousVersion {
    /// Opens the previous version for a new one that is encrypted with `key`, or unencrypted for `None`.
    pub(super) fn for_key(node: &LocalNode, parent: &AddParent, key: Option<&ContentKey>) -> Self {
        let previous = parent.previous.as_ref();
        let earlier = previous.and_then(|previous| node.membership().unwrap(&previous.wrapped_key?));
        Self {
            inspect: node.services().inspect.clone(),
            reference: previous
                .map(|previous| format!("{}/{}@{}", previous.publisher, display_name(previous), previous.version)),
            key_differs: earlier.as_ref().map(|root| &root.key) != key,
        }
    }
}

impl PreviousVersion for LocalPreviousVersion {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<(DagLink, ContentKind)>, String>> {
        let Some(reference) = &self.reference else { return ready(Ok(None)).boxed() };
        let reference = format!("{reference}/{}", path.join("/"));
        async move { self.inspect.link(&reference).await.map_err(|why: ReadError| why.to_string()) }.boxed()
    }

    fn list(&self, root: Cid, distinct: DistinctChunks) -> BoxFuture<'_, Result<DistinctChunks, String>> {
        let Some(reference) = &self.reference else { return ready(Ok(distinct)).boxed() };
        if self.key_differs {
            let why = "some files cannot be read, and cannot be kept from the previous version, which is encrypted \
                 differently; nothing was published; --dry-run names them, and --exclude leaves them out";
            return ready(Err(why.to_owned())).boxed();
        }
        async move { self.inspect.list_chunks(reference, root, distinct).await.map_err(|why| why.to_string()) }.boxed()
    }
}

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
    /// The folder that the add goes into, in place of a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
}

/// The response to a `PreviousVersionRequest`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousVersionResponse {
    /// The daemon's default for skipping unreadable files.
    pub keep_going: bool,
    /// The entry at the requested path, if any.
    pub entry: Option<PreviousVersionEntry>,
    /// The content key, if encryption was requested or the name is encrypted.
    pub key: Option<[u8; 32]>,
    /// Seconds within which unchanged files are read again. Absent if the daemon needs the bytes of every chunk.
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
}

impl PreviousVersionEntry {
    /// Returns the DAG link and kind, or `None` if a field is invalid.
    pub fn link(&self) -> Option<(DagLink, ContentKind)> {
        let link = DagLink { cid: self.cid.parse().ok()?, size: self.size, tsize: self.tsize };
        Some((link, ContentKind::from_code(self.kind)?))
    }
}

impl ApiCommand for PreviousVersionRequest {
    const PATH: &'static str = "earlier";
    const READ_ONLY: bool = true;
    type Answer = PreviousVersionResponse;

    fn execute(self, node: LocalNode, _: CommandContext) -> ResponseFuture<PreviousVersionResponse> {
        async move {
            let name = self.name.map(|name| published_form(node.services(), &name));
            let (services, keep_going) = (node.services(), node.keeps_going());
            // Only the first request of an add, which has no path, asks the peers.
            let options = AddOptions {
                name,
                into: self.into,
                replace: self.replace,
                local: self.local || !self.path.is_empty(),
                ..AddOptions::default()
            };
            let parent = AddParent::find(services, &options, self.folder).await;
            let into = TargetFolder::find(services, &options).await?;
            let key = into.map_or_else(|| parent.key(&node.membership(), self.key), |into| into.key());
            let key = key.map(|key| *key.bytes());
            let reread_period = services.ingest.reread_period().map(|period| period.as_secs_f64().ceil() as u64);
            if self.path.is_empty() {
                return Ok(single_item(PreviousVersionResponse { keep_going, entry: None, key, reread_period }));
            }
            let found =
                LocalPreviousVersion::for_key(&node, &parent, None).entry(self.path).await.map_err(Error::failed)?;
            let entry = found.map(|(link, kind)| PreviousVersionEntry {
                cid: link.cid.to_string(),
                size: link.size,
                tsize: link.tsize,
                kind: kind.code(),
            });
            Ok(single_item(PreviousVersionResponse { keep_going, entry, key, reread_period }))
        }
        .boxed()
    }
}
