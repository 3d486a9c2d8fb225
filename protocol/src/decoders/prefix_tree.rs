//! Fuzzes the reader of manifests in the prefix tree format.

use std::collections::HashMap;

use crate::{
    Chunk, Cid, Codec,
    manifest::{ManifestDiff, ManifestForm, ManifestRef, ManifestWriter},
    replication::KeyRangeSet,
};

/// Parses the input as a sequence of `[entries u16][length u16][node]`, and diffs the two trees whose roots are the
/// last two nodes. The fuzzer cannot compute hashes, so 32 `ff` bytes in a node are replaced by the digest of the
/// earliest node that is not linked yet.
///
/// The entries must be returned in ascending order. A tree without missing or malformed nodes must equal the tree that
/// the writer builds from its entries.
pub fn prefix_tree(mut bytes: &[u8]) {
    let (mut nodes, mut roots, mut linked) = (HashMap::new(), Vec::<ManifestRef>::new(), 0);
    while let Some((&[a, b, c, d], rest)) = bytes.split_first_chunk() {
        let (node, rest) = rest.split_at(rest.len().min(u16::from_be_bytes([c, d]).into()));
        let mut node = node.to_vec();
        while let Some(child) = roots.get(linked)
            && let Some(at) = node.windows(32).position(|digest| digest == [0xff; 32])
        {
            node[at..at + 32].copy_from_slice(&child.root.hash.digest);
            linked += 1;
        }
        let node = Chunk::new(Codec::Raw, node).expect("it has under 64 KiB");
        roots.push(ManifestRef { root: *node.cid(), entries: u16::from_be_bytes([a, b]).into() });
        nodes.insert(*node.cid(), node);
        bytes = rest;
    }
    let (new, old) = (roots.pop(), roots.pop());
    rewrite(old, new, &nodes);
    if let Some(written) = rewrite(None, new, &nodes) {
        assert_eq!(Some(written), new, "a set of entries has two trees");
    }
}

/// Diffs two trees and builds a new tree from the entries that differ. Returns `None` if a node was missing or
/// malformed.
fn rewrite(old: Option<ManifestRef>, new: Option<ManifestRef>, nodes: &HashMap<Cid, Chunk>) -> Option<ManifestRef> {
    let mut diff = ManifestDiff::new(old, new, KeyRangeSet::all());
    let (mut writer, mut out) = (ManifestWriter::with_form(ManifestForm::PrefixTree), Vec::new());
    while let Some(wanted) = diff.wanted() {
        let changes = diff.advance(wanted.iter().map(|node| nodes.get(&node.cid).cloned()));
        for entry in changes.into_iter().filter(|change| !change.is_node) {
            writer.push(entry.chunk, &mut out).expect("entries are valid and ascend");
        }
    }
    writer.finish(&mut out).filter(|_| !diff.has_gaps() && !diff.is_malformed())
}
