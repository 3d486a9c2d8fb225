//! Opens the nodes and the keys of stored trees, and tells lost nodes from those that are only unavailable.

use p2p_node_cluster::copies::{
    attendance::Attendance,
    fetch::{FetchJob, FetchPurpose},
};
use p2p_node_content::inspect::ReadError;
use p2p_node_util::boxed;
use p2p_protocol::{
    Cid, Codec, PeerId,
    dag::DagProfile,
    seal::{ContentKey, RootKey, WrappedKey},
};

use super::{DraftNodes, LocatedEntry, StoredTree, TreeDraft, TreeRoots, Trees};
use crate::{Result, error::FsError};

/// A stored tree whose key this machine has.
pub trait OpenTree: Sync {
    /// Returns what the tree is called in errors and caches.
    fn name(&self) -> &str;
    /// Returns its roots.
    fn roots(&self) -> TreeRoots;
    /// Returns its second root, if that is an attribute tree.
    fn attribute_root(&self) -> Option<Cid>;
    /// Returns the key with which its content is sealed.
    fn content_key(&self) -> Option<ContentKey>;
    /// Returns where its chunks are found.
    fn origin(&self) -> TreeOrigin;
    /// Returns its manifest and its size.
    fn stored(&self) -> StoredTree;
}

/// Where the chunks of a tree are found.
#[derive(Clone, Copy, Debug)]
pub struct TreeOrigin {
    /// The root as it is stored, under which its providers are announced.
    pub root: Cid,
    /// The machine that made the tree.
    pub maker: PeerId,
    /// The number of copies of each chunk.
    pub replicas: u8,
}

impl Trees {
    /// Looks a path up. Cancel-safe.
    ///
    /// # Errors
    /// [`FsError::NotFound`] if it does not exist. Also fails if a directory above it cannot be read.
    #[boxed]
    pub async fn locate_entry(&self, tree: &dyn OpenTree, path: &[String]) -> Result<LocatedEntry> {
        TreeDraft::new(self.nodes(tree), tree.roots().content).entry(path).await
    }

    pub(crate) fn wrap_key(&self, key: &RootKey) -> Option<WrappedKey> {
        self.deps.keyring.as_ref()?.current().wrap(key)
    }

    pub(crate) fn unwrap_key(&self, wrapped: &WrappedKey) -> Option<RootKey> {
        self.deps.keyring.as_ref()?.current().unwrap(wrapped)
    }

    /// Returns the nodes of a stored tree.
    pub(crate) fn nodes(&self, tree: &dyn OpenTree) -> DraftNodes<FetchJob> {
        self.nodes_for(FetchPurpose::Work, tree)
    }

    pub(crate) fn nodes_for(&self, purpose: FetchPurpose, tree: &dyn OpenTree) -> DraftNodes<FetchJob> {
        let TreeOrigin { root, maker, replicas } = tree.origin();
        let job = self.deps.fetch.for_purpose(purpose).begin(root, vec![maker], replicas);
        self.nodes_from(job, tree.name(), tree.content_key())
    }

    /// Returns the nodes of a tree that is not published yet.
    pub(crate) fn new_nodes(&self, name: &str, replicas: u8, key: Option<ContentKey>) -> DraftNodes<FetchJob> {
        // Without a root there are no provider records, so only the replica sets are asked.
        self.nodes_from(self.deps.fetch.begin(Cid::of(Codec::Raw, &[]), Vec::new(), replicas), name, key)
    }

    fn nodes_from(&self, job: FetchJob, name: &str, key: Option<ContentKey>) -> DraftNodes<FetchJob> {
        let job = key.iter().cloned().fold(job, |job, key| job.with_key(key, self.deps.blocking.clone()));
        DraftNodes::new(job, name, DagProfile::STANDARD, key)
    }

    /// Returns whether an error means that a chunk is permanently lost, rather than on an offline machine.
    pub(crate) fn is_lost(&self, why: &FsError) -> bool {
        matches!(why, FsError::Unavailable(_) | FsError::Read(ReadError::Missing { .. }))
            && self.attendance().is_all_connected()
    }

    /// Returns the handle that says which of the machines with copies are connected.
    pub fn attendance(&self) -> &Attendance {
        &self.deps.attendance
    }
}
