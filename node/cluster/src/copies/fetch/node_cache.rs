//! Cache of decoded DAG nodes from the local store. Every range read starts at the file's root, and reading, hashing
//! and decoding a thousand links takes longer than reading the range.

use std::sync::{Arc, Mutex};

use hashlink::LruCache;
use p2p_node_store::Store;
use p2p_node_util::lock;
use p2p_protocol::{
    Chunk, Cid,
    dag::{DagNode, decode},
};

use super::DecodedChunk;

/// Total size of cached chunks: about twenty roots of 1 GiB files. The decoded nodes add two to three times as much.
const MAX_BYTES: usize = 1 << 20;

/// A least-recently-used cache of decoded nodes, bounded by [`MAX_BYTES`].
#[derive(Debug)]
pub(super) struct NodeCache(Mutex<LruCache<Cid, DecodedChunk>>);

impl Default for NodeCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new_unbounded()))
    }
}

impl NodeCache {
    /// Returns the cached node if `store` still has its chunk, so that deleted content is not readable.
    pub(super) fn get(&self, cid: &Cid, store: &Store) -> Option<DecodedChunk> {
        let found = lock(&self.0).get(cid)?.clone();
        matches!(store.lookup(&cid.hash), Ok(Some(_))).then_some(found)
    }

    /// Caches a node that has links. Other nodes are as fast to read from the store.
    pub(super) fn insert(&self, decoded: &DecodedChunk) {
        let DecodedChunk { chunk, from, node } = decoded;
        if matches!(**node, DagNode::Leaf(_) | DagNode::Symlink { .. }) || chunk.len() > MAX_BYTES / 4 {
            return;
        }
        // The bytes are copied, because the original may be a pooled buffer or a small slice of a large one.
        let Ok(chunk) = Chunk::verify(*chunk.cid(), chunk.bytes().to_vec()) else { return };
        let Ok(node) = decode(&chunk) else { return };
        let mut nodes = lock(&self.0);
        nodes.insert(*chunk.cid(), DecodedChunk { chunk, from: *from, node: Arc::new(node) });
        let mut bytes: usize = nodes.iter().map(|(_, cached)| cached.chunk.len()).sum();
        while bytes > MAX_BYTES
            && let Some((_, evicted)) = nodes.remove_lru()
        {
            bytes -= evicted.chunk.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use p2p_protocol::{
        Codec,
        dag::{DagLink, FileBuilder, FileMetadata},
    };

    use super::*;
    use crate::fixture::{AMPLE_CAPACITY, peer};

    /// Builds the root of a file with `leaves` chunks of `seed` bytes each.
    fn root(seed: u8, leaves: usize) -> DecodedChunk {
        let leaf = DagLink::leaf(&Chunk::new(Codec::Raw, vec![seed; usize::from(seed)]).expect("it is short"));
        let (mut file, mut nodes) = (FileBuilder::new(FileMetadata::default()), Vec::new());
        (0..leaves).for_each(|_| file.add_leaf(leaf, &mut nodes));
        file.finish(&mut nodes);
        let chunk = nodes.pop().expect("a file of several chunks has a root");
        DecodedChunk { node: Arc::new(decode(&chunk).expect("a node")), chunk, from: peer(1) }
    }

    #[tokio::test]
    async fn cache_is_bounded_and_forgets_deleted_nodes() {
        let (store, cached) = (Store::in_memory(AMPLE_CAPACITY), NodeCache::default());
        let roots: Vec<DecodedChunk> = (1..100).map(|seed| root(seed, 1000)).collect();
        for root in &roots {
            store.put(root.chunk.clone()).await.expect("enough space");
        }
        let found = |root: &DecodedChunk| cached.get(root.chunk.cid(), &store).map(|found| found.node);
        for root in &roots {
            assert_eq!(found(root), None);
            cached.insert(root);
            // Repeated use keeps the first root cached.
            assert_eq!(found(&roots[0]).as_ref(), Some(&roots[0].node));
        }
        let kept = roots.iter().filter(|root| found(root).is_some()).count();
        assert_eq!(kept, MAX_BYTES / roots[0].chunk.len());
        assert_eq!(found(&roots[98]).as_ref(), Some(&roots[98].node));
        store.remove(vec![roots[98].chunk.cid().hash]).await.expect("it is removed");
        assert_eq!(found(&roots[98]), None, "it was freed");
    }

    #[tokio::test]
    async fn leaves_and_large_nodes_are_not_cached() {
        let (store, cache) = (Store::in_memory(AMPLE_CAPACITY), NodeCache::default());
        // Each link of a dag-pb folder is a CID (field 1) and a name (field 2). The UnixFS type follows the links.
        let leaf = Chunk::new(Codec::Raw, b"a file".to_vec()).expect("it is short");
        let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
        let link = |number| {
            field(2, &[field(1, &leaf.cid().to_bytes()), field(2, format!("{number:080}").as_bytes())].concat())
        };
        let folder = |bytes: usize| {
            let encoded: Vec<u8> = (0..bytes / link(0).len()).flat_map(link).chain(field(1, &[8, 1])).collect();
            Chunk::new(Codec::DagPb, encoded).expect("it is short")
        };
        for (chunk, is_cached) in [(leaf.clone(), false), (folder(MAX_BYTES / 3), false), (folder(MAX_BYTES / 5), true)]
        {
            store.put(chunk.clone()).await.expect("enough space");
            cache.insert(&DecodedChunk {
                node: Arc::new(decode(&chunk).expect("a node")),
                chunk: chunk.clone(),
                from: peer(1),
            });
            assert_eq!(cache.get(chunk.cid(), &store).is_some(), is_cached, "{} bytes", chunk.len());
        }
    }
}
