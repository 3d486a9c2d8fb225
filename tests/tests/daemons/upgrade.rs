//! A rolling upgrade of a network that is in use.

use std::env;

use p2p_tests::process::{Cluster, Program, ScratchDir};

use super::NODE;

const MIB: u64 = 1 << 20;

/// `scripts/upgrade.sh` builds an earlier version and runs this with it.
#[test]
#[ignore = "needs an earlier version's binary in P2P_NODE_BEFORE"]
fn rolling_upgrade_keeps_all_content_available() {
    let before = env::var("P2P_NODE_BEFORE").expect("P2P_NODE_BEFORE is the path of an earlier version's program");
    let before = Program(Box::leak(before.into_boxed_str()));
    let mut cluster = Cluster::start(before, 4);
    let work = ScratchDir::new("upgrade");
    let mut added = Vec::new();
    let mut add_and_check = |cluster: &Cluster, index: usize| {
        let file = work.join(format!("{}", added.len()));
        let root = cluster[index].add_random(&file, 900 + added.len() as u64, 3 * MIB);
        added.push((root, file));
        for (root, file) in &added {
            cluster.nodes.iter().for_each(|node| node.assert_serves(root, file));
        }
    };
    add_and_check(&cluster, 0);
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].restart_with_program(NODE);
        cluster.wait_for_mesh();
        // Content flows in both directions between old and new versions.
        add_and_check(&cluster, index);
        add_and_check(&cluster, (index + 1) % 4);
    }
    let catalogues: Vec<_> = cluster.nodes.iter().map(|node| node.json_lines(["ls"]).len()).collect();
    assert_eq!(catalogues, [9; 4]);
}
