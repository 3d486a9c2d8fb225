//! The version that an `add` under a name continues: what cannot be read now stays as it has it, and its key stays in use.

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
};
use p2p_protocol::{Cid, admission::Membership, catalogue::Kind, dag::Link, seal::ContentKey};
use serde::{Deserialize, Serialize};

use super::{Answering, Call, Verb, add::published_form, one};
use crate::{
    error::{Error, Result},
    node::{Node, Rooms},
    service::{
        distinct::Distinct,
        ingest::Earlier,
        inspect::{Inspect, ReadError},
    },
};

/// This node's newest version of a name.
#[derive(Clone, Debug)]
pub(super) struct Before {
    inspect: Inspect,
    /// How it is found; `None`: there is none.
    reference: Option<String>,
    /// The new version has another key, or only one of the two is encrypted: links from it into this one would not open.
    other_key: bool,
}

impl Before {
    /// That of `name`, if it has one that `membership` can read.
    pub(super) fn of(rooms: &Rooms, name: Option<&str>) -> Self {
        let local = rooms.network.local();
        let published = name.filter(|name| rooms.catalogue.by_name(name).iter().any(|entry| entry.publisher == local));
        Self {
            inspect: rooms.inspect.clone(),
            reference: published.map(|name| format!("{local}/{name}")),
            other_key: false,
        }
    }

    /// The same, for a new version that is encrypted with `key` or not at all.
    pub(super) fn continued(node: &Node, name: Option<&str>, key: Option<&ContentKey>) -> Self {
        let rooms = node.rooms();
        let versions = name.map(|name| rooms.catalogue.by_name(name)).unwrap_or_default();
        let own = versions.into_iter().find(|entry| entry.publisher == rooms.network.local());
        let earlier = own.and_then(|entry| node.membership().unwrap(&entry.wrapped_key?));
        let other_key = earlier.as_ref().map(|root| root.key.bytes()) != key.map(ContentKey::bytes);
        Self { other_key, ..Self::of(rooms, name) }
    }
}

impl Earlier for Before {
    fn entry(&self, path: Vec<String>) -> BoxFuture<'_, Result<Option<(Link, Kind)>, String>> {
        let Some(reference) = &self.reference else { return ready(Ok(None)).boxed() };
        let reference = format!("{reference}/{}", path.join("/"));
        async move { self.inspect.link(&reference).await.map_err(|why: ReadError| why.to_string()) }.boxed()
    }

    fn list(&self, root: Cid, distinct: Distinct) -> BoxFuture<'_, Result<Distinct, String>> {
        let Some(reference) = &self.reference else { return ready(Ok(distinct)).boxed() };
        if self.other_key {
            let why = "some files cannot be read, and cannot be kept from the version before, which is encrypted differently; \
                       nothing was published; --dry-run names them, and --exclude leaves them out";
            return ready(Err(why.to_owned())).boxed();
        }
        async move { self.inspect.list_chunks(reference, root, distinct).await.map_err(|why| why.to_string()) }.boxed()
    }
}

/// The key of the newest version of `name`, as long as the network's own key has not changed since: versions of one name
/// share their chunks that way.
pub(super) fn key(rooms: &Rooms, membership: &Membership, name: Option<&str>) -> Option<ContentKey> {
    let local = rooms.network.local();
    let versions = rooms.catalogue.by_name(name?);
    let wrapped = versions.into_iter().find(|entry| entry.publisher == local)?.wrapped_key?;
    let key = membership.unwrap(&wrapped)?;
    (membership.wrap(&key) == Some(wrapped)).then_some(key.key)
}

/// What a program has to know that reads files for an `add` under a name itself (see [`super::remote`]).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EarlierRequest {
    /// The name, if there is one.
    pub name: Option<String>,
    /// What is asked for in the version before, if anything.
    pub path: Vec<String>,
    /// The key of its content is asked for, too.
    pub key: bool,
}

/// What the node says.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EarlierAnswer {
    /// Whether an `add` takes the rest where something cannot be read, if its caller does not say.
    pub keep_going: bool,
    /// What there is at the path.
    pub entry: Option<EarlierEntry>,
    /// The key that versions of the name have, while it is in use.
    pub key: Option<[u8; 32]>,
}

/// An entry of the version before.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EarlierEntry {
    /// Its address.
    pub cid: String,
    /// Its content bytes.
    pub size: u64,
    /// Bytes of all chunks under it.
    pub tsize: u64,
    /// What it is, by the number that publications have for it.
    pub kind: u8,
}

impl EarlierEntry {
    /// The link to it.
    pub fn link(&self) -> Option<(Link, Kind)> {
        let link = Link { cid: self.cid.parse().ok()?, size: self.size, tsize: self.tsize };
        Some((link, Kind::from_code(self.kind)?))
    }
}

impl Verb for EarlierRequest {
    const PATH: &'static str = "earlier";
    const ONLY_READS: bool = true;
    type Answer = EarlierAnswer;

    fn answer(self, node: Node, _: Call) -> Answering<EarlierAnswer> {
        async move {
            let name = self.name.map(|name| published_form(node.rooms(), &name));
            let (name, rooms, keep_going) = (name.as_deref(), node.rooms(), node.keeps_going());
            let key = if self.key { key(rooms, &node.membership(), name).map(|key| *key.bytes()) } else { None };
            if self.path.is_empty() {
                return Ok(one(EarlierAnswer { keep_going, entry: None, key }));
            }
            let found = Before::of(rooms, name).entry(self.path).await.map_err(Error::failed)?;
            let entry = found.map(|(link, kind)| EarlierEntry {
                cid: link.cid.to_string(),
                size: link.size,
                tsize: link.tsize,
                kind: kind.code(),
            });
            Ok(one(EarlierAnswer { keep_going, entry, key }))
        }
        .boxed()
    }
}
