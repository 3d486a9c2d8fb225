//! Invariants of a converged cluster, as pure functions of a snapshot taken by [`checks`](super::checks).

use std::collections::{BTreeMap, BTreeSet};

use super::{
    COPIES,
    model::{ChaosModel, ContentStatus},
};
use crate::process::placement;

/// For each node, the role of each stored chunk by CID.
pub type ChunkRoles = Vec<BTreeMap<String, String>>;
/// A catalogue: each entry's root, and its other fields that must be equal on all nodes.
pub type CatalogueListing = BTreeSet<(String, String)>;
/// A violated invariant: counter name and description.
pub type Violation = (&'static str, String);

/// The state that all nodes report.
#[derive(Clone, Debug)]
pub struct ClusterSnapshot {
    /// Peer id of each node.
    pub peers: Vec<String>,
    /// The nodes at the second site.
    pub far: BTreeSet<usize>,
    /// Chunks of each node.
    pub stores: ChunkRoles,
    /// Catalogue of each node.
    pub catalogues: Vec<CatalogueListing>,
}

/// Returns all violations, data loss first.
pub fn violations(model: &ChaosModel, snapshot: &ClusterSnapshot) -> Vec<Violation> {
    let mut found = Vec::new();
    let chunks = |content: u64| model.content(content).and_then(|content| content.chunks.clone());
    let cid = |content: u64| model.content(content).and_then(|content| content.cid.clone()).unwrap_or_default();

    let catalogue = &snapshot.catalogues[0];
    for (node, other) in snapshot.catalogues.iter().enumerate().skip(1) {
        if let Some(entry) = other.symmetric_difference(catalogue).next() {
            found.push(("unequal", format!("the catalogues of 0 and {node} differ in {entry:?}")));
        }
    }
    let roots: BTreeSet<&str> = catalogue.iter().map(|entry| entry.0.as_str()).collect();
    for content in model.all(ContentStatus::Kept) {
        if !roots.contains(cid(content).as_str()) {
            found.push(("lost", format!("{} ({content}) was acknowledged and is not listed", cid(content))));
        }
        match chunks(content) {
            None => found.push(("lost", format!("no node can list the chunks of {} ({content})", cid(content)))),
            Some(chunks) => found.extend(check_placement(content, &chunks, snapshot)),
        }
    }
    for content in model.all(ContentStatus::UnderReplicated) {
        // Under-replicated content may be lost, but must be placed correctly if it survives.
        let wrong = check_placement(content, &chunks(content).unwrap_or_default(), snapshot);
        found.extend(if wrong.iter().any(|(kind, _)| *kind == "lost") { vec![] } else { wrong });
    }
    let still =
        [ContentStatus::Kept, ContentStatus::UnderReplicated, ContentStatus::Unsure].map(|status| model.all(status));
    let referenced: BTreeSet<String> = still.into_iter().flatten().filter_map(chunks).flatten().collect();
    for content in model.all(ContentStatus::Removed) {
        if roots.contains(cid(content).as_str()) {
            found.push(("left", format!("{} ({content}) was removed and is listed", cid(content))));
        }
        for chunk in chunks(content).unwrap_or_default().difference(&referenced) {
            let nodes: Vec<_> =
                (0..snapshot.stores.len()).filter(|node| snapshot.stores[*node].contains_key(chunk)).collect();
            if !nodes.is_empty() {
                found.push(("left", format!("{chunk} of {content}, which was removed, is at {nodes:?}")));
            }
        }
    }
    for (node, store) in snapshot.stores.iter().enumerate() {
        // The grace period is over for chunks of removals, interrupted adds and old versions.
        found.extend(
            store
                .iter()
                .filter(|(_, role)| *role == "pending")
                .map(|(chunk, _)| ("left", format!("{chunk} is at {node} but unreferenced"))),
        );
    }
    found.sort_by_key(|(kind, _)| *kind != "lost");
    found
}

/// Reports chunks that have no copy, or whose replicas are not exactly on the replica set.
fn check_placement(content: u64, chunks: &BTreeSet<String>, snapshot: &ClusterSnapshot) -> Vec<Violation> {
    let ClusterSnapshot { peers, far, stores, .. } = snapshot;
    let mut found = Vec::new();
    for chunk in chunks {
        if stores.iter().all(|store| !store.contains_key(chunk)) {
            found.push(("lost", format!("{chunk} of {content} is on no disk")));
            continue;
        }
        let nearest = |nodes: Vec<usize>, count| {
            let chosen = placement::closest(chunk, nodes.iter().map(|node| &*peers[*node]), count);
            BTreeSet::from_iter(nodes.into_iter().filter(|node| chosen.contains(&&*peers[*node])))
        };
        let mut expected = nearest((0..peers.len()).collect(), COPIES);
        for is_far in [false, true] {
            expected.extend(nearest((0..peers.len()).filter(|node| far.contains(node) == is_far).collect(), 1));
        }
        let is_replica = |node: &usize| stores[*node].get(chunk).is_some_and(|role| role == "replica");
        let actual: BTreeSet<usize> = (0..peers.len()).filter(is_replica).collect();
        if actual != expected {
            let text = format!("{chunk} of {content} belongs to {expected:?} and is a replica at {actual:?}");
            found.push(("misplaced", text));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use libp2p::identity::Keypair;
    use p2p_protocol::{Cid, Codec};

    use super::*;
    use crate::chaos::model::OpOutcome;

    /// Returns distinct peer ids. Any 32 bytes are a valid ed25519 secret key.
    fn peers() -> Vec<String> {
        let peer = |seed| Keypair::ed25519_from_bytes([seed; 32]).expect("32 bytes").public().to_peer_id().to_string();
        (1..=6).map(peer).collect()
    }

    fn chunk(content: u64) -> String {
        Cid::of(Codec::Raw, &content.to_be_bytes()).to_string()
    }

    fn add(model: &mut ChaosModel, content: u64, outcome: OpOutcome) {
        let claim = model.begin_add(content, [0; 32], ("a".into(), None)).expect("content is idle");
        model.end_add(&claim, outcome, Some(chunk(content)));
        model.set_chunks(content, [chunk(content)].into());
    }

    /// Returns a valid state with one kept, one under-replicated and one removed content. Extra copies are cached.
    fn healthy() -> (ChaosModel, ClusterSnapshot) {
        let mut model = ChaosModel::new(COPIES);
        add(&mut model, 1, OpOutcome::Done);
        add(&mut model, 2, OpOutcome::UnderReplicated);
        add(&mut model, 3, OpOutcome::Done);
        let removal = model.begin_removal(3, "a").expect("content is idle");
        model.end_removal(&removal, OpOutcome::Done);
        let (peers, mut stores) = (peers(), vec![BTreeMap::new(); 6]);
        for content in [1, 2] {
            let nearest = |count| placement::closest(&chunk(content), peers.iter().map(String::as_str), count);
            for (node, peer) in
                peers.iter().enumerate().filter(|(_, peer)| nearest(COPIES + 1).contains(&peer.as_str()))
            {
                let role = if nearest(COPIES).contains(&peer.as_str()) { "replica" } else { "cache" };
                stores[node].insert(chunk(content), role.to_owned());
            }
        }
        let entries: CatalogueListing = [1, 2].into_iter().map(|content| (chunk(content), "as it is".into())).collect();
        (model, ClusterSnapshot { catalogues: vec![entries; 6], stores, peers, far: BTreeSet::new() })
    }

    /// Modifies the healthy state and returns the kinds of the resulting violations.
    fn kinds(other: impl FnOnce(&mut ChaosModel, &mut ClusterSnapshot)) -> Vec<&'static str> {
        let (mut model, mut snapshot) = healthy();
        other(&mut model, &mut snapshot);
        violations(&model, &snapshot).into_iter().map(|(kind, _)| kind).collect()
    }

    /// Returns a node on which the content's chunk has `role`.
    fn node_with_role(snapshot: &ClusterSnapshot, content: u64, role: &str) -> usize {
        let has = |store: &BTreeMap<String, String>| store.get(&chunk(content)).is_some_and(|is| is == role);
        snapshot.stores.iter().position(has).expect("there is one")
    }

    #[test]
    fn healthy_cluster_has_no_violations() {
        assert!(kinds(|_, _| {}).is_empty());
    }

    #[test]
    fn missing_or_extra_replica_is_detected() {
        for content in [1, 2] {
            let missing = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
                let node = node_with_role(snapshot, content, "replica");
                snapshot.stores[node].remove(&chunk(content));
            };
            assert_eq!(kinds(missing), ["misplaced"]);
            let over = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
                let node = node_with_role(snapshot, content, "cache");
                snapshot.stores[node].insert(chunk(content), "replica".into());
            };
            assert_eq!(kinds(over), ["misplaced"]);
        }
    }

    #[test]
    fn acknowledged_content_without_chunks_or_entry_is_lost() {
        let destroyed = |content: u64| {
            move |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
                snapshot.stores.iter_mut().for_each(|store| drop(store.remove(&chunk(content))));
            }
        };
        assert_eq!(kinds(destroyed(1)), ["lost"]);
        assert!(kinds(destroyed(2)).is_empty(), "under-replicated content may be lost");
        let unlisted = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
            snapshot.catalogues.iter_mut().for_each(|entries| entries.retain(|(cid, _)| *cid != chunk(1)));
        };
        assert_eq!(kinds(unlisted), ["lost"]);
        let unknown = |model: &mut ChaosModel, _: &mut ClusterSnapshot| {
            let claim = model.begin_add(4, [0; 32], ("a".into(), None)).expect("content is idle");
            model.end_add(&claim, OpOutcome::Done, Some(chunk(1)));
        };
        assert_eq!(kinds(unknown), ["lost"]);
    }

    #[test]
    fn leftovers_of_removed_content_are_detected() {
        for role in ["replica", "cache"] {
            let on_a_disk = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
                drop(snapshot.stores[5].insert(chunk(3), role.into()))
            };
            assert_eq!(kinds(on_a_disk), ["left"]);
        }
        let listed = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
            snapshot.catalogues.iter_mut().for_each(|entries| entries.extend([(chunk(3), "as it was".into())]));
        };
        assert_eq!(kinds(listed), ["left"]);
        // An orphaned chunk, as an interrupted add would leave behind.
        let orphan = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
            drop(snapshot.stores[2].insert(chunk(9), "pending".into()))
        };
        assert_eq!(kinds(orphan), ["left"]);
    }

    #[test]
    fn catalogues_that_differ_are_found() {
        let more = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
            snapshot.catalogues[4].extend([(chunk(9), "new".into())])
        };
        assert_eq!(kinds(more), ["unequal"]);
        let less = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| drop(snapshot.catalogues[5].pop_last());
        assert_eq!(kinds(less), ["unequal"]);
        let other = |_: &mut ChaosModel, snapshot: &mut ClusterSnapshot| {
            snapshot.catalogues[3] =
                snapshot.catalogues[3].iter().map(|(cid, _)| (cid.clone(), "otherwise".into())).collect();
        };
        assert_eq!(kinds(other), ["unequal"]);
    }
}
