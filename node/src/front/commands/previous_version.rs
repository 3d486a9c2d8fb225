//! The previous version of a name, from which `add` reuses the encryption key and any files that are unreadable now.

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_protocol::{Cid, admission::Membership, catalogue::ContentKind, dag::DagLink, seal::ContentKey};
use serde::{Deserialize, Serialize};

use super::{ApiCommand, CommandContext, ResponseFuture, add::published_form, single_item};
use crate::{
    error::{Error, Result},
    node::{Node, Services},
    service::{
        distinct_chunks::DistinctChunks,
        ingest::PreviousVersion,
        inspect::{Inspect, ReadError},
    },
};

/// This node's newest version of a name.
#[derive(Clone, Debug)]
pub(super) struct LocalPreviousVersion {
    inspect: Inspect,
    /// Reference to the version; `None` if there is none.
    reference: Option<String>,
    /// Whether the new version is encrypted differently, so that its links into this version would be unreadable.
    key_differs: bool,
}

impl LocalPreviousVersion {
    /// Looks up this node's newest version of `name`, if any.
    pub(super) fn of(services: &Services, name: Option<&str>) -> Self {
        let local = services.network.local();
        let published =
            name.filter(|name| services.catalogue.by_name(name).iter().any(|entry| entry.publisher == local));
        Self {
            inspect: services.inspect.clone(),
            reference: published.map(|name| format!("{local}/{name}")),
            key_differs: false,
        }
    }

    /// Like `of`, for a new version that is encrypted with `key`, or unencrypted for `None`.
    pub(super) fn for_key(node: &Node, name: Option<&str>, key: Option<&ContentKey>) -> Self {
        let services = node.services();
        let versions = name.map(|name| services.catalogue.by_name(name)).unwrap_or_default();
        let own = versions.into_iter().find(|entry| entry.publisher == services.network.local());
        let earlier = own.and_then(|entry| node.membership().unwrap(&entry.wrapped_key?));
        let key_differs = earlier.as_ref().map(|root| root.key.bytes()) != key.map(ContentKey::bytes);
        Self { key_differs, ..Self::of(services, name) }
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

/// Returns the key of the newest version of `name`, unless the network key has been rotated since. Reusing it lets
/// versions share chunks.
pub(super) fn reusable_key(services: &Services, membership: &Membership, name: Option<&str>) -> Option<ContentKey> {
    let local = services.network.local();
    let versions = services.catalogue.by_name(name?);
    let wrapped = versions.into_iter().find(|entry| entry.publisher == local)?.wrapped_key?;
    let key = membership.unwrap(&wrapped)?;
    (membership.wrap(&key) == Some(wrapped)).then_some(key.key)
}

/// Queries the previous version, for a client that reads the files of an `add` itself (see [`super::remote`]).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousVersionRequest {
    /// The name being added to, if any.
    pub name: Option<String>,
    /// Path components to look up in the previous version; empty for no lookup.
    pub path: Vec<String>,
    /// Whether to return the content key too.
    pub key: bool,
}

/// The response to a `PreviousVersionRequest`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousVersionResponse {
    /// The daemon's default for skipping unreadable files.
    pub keep_going: bool,
    /// The entry at the requested path, if any.
    pub entry: Option<PreviousVersionEntry>,
    /// The name's content key, if requested and reusable.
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

    fn execute(self, node: Node, _: CommandContext) -> ResponseFuture<PreviousVersionResponse> {
        async move {
            let name = self.name.map(|name| published_form(node.services(), &name));
            let (name, services, keep_going) = (name.as_deref(), node.services(), node.keeps_going());
            let key =
                if self.key { reusable_key(services, &node.membership(), name).map(|key| *key.bytes()) } else { None };
            let reread_period = services.ingest.reread_period().map(|period| period.as_secs_f64().ceil() as u64);
            if self.path.is_empty() {
                return Ok(single_item(PreviousVersionResponse { keep_going, entry: None, key, reread_period }));
            }
            let found = LocalPreviousVersion::of(services, name).entry(self.path).await.map_err(Error::failed)?;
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
