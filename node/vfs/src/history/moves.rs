//! Recognises an entry after a move. A tree records no moves, so the evidence is that the same content disappears at
//! one path and appears at another.

use std::collections::HashMap;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{Cid, dag::ChildLink, two_way::ContentId};

use crate::{
    Result,
    trees::DraftNodes,
    writer::two_way::{DescribedLink, describe_root},
};

/// Concurrent reads, which hide the latency of a slow link.
pub(crate) const CONCURRENT_READS: usize = 64;

/// What stays the same when an entry is moved. A file's root does not, if the machine that moves it records a mode or
/// a time that it lacked.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum MoveKey {
    /// The root of a directory, a symbolic link or an empty file.
    Root(Cid),
    Content(ContentId),
}

/// The keys of some entries, by their roots.
#[derive(Default)]
pub(crate) struct MoveKeys(HashMap<Cid, ContentId>);

impl MoveKeys {
    /// Reads the roots of `links`.
    pub(crate) async fn read(&mut self, nodes: &DraftNodes<FetchJob>, links: Vec<ChildLink>) -> Result<()> {
        let mut described = stream::iter(links).map(|link| describe_root(nodes, link)).buffered(CONCURRENT_READS);
        while let Some(link) = described.try_next().await? {
            if let DescribedLink::Entry(file) = link
                && file.size > 0
            {
                self.0.insert(file.node.cid, file.id);
            }
        }
        Ok(())
    }

    /// Returns the key of an entry. One that was not read matches only itself.
    pub(crate) fn of(&self, root: Cid) -> MoveKey {
        self.0.get(&root).map_or(MoveKey::Root(root), |id| MoveKey::Content(*id))
    }
}
