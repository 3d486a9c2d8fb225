//! Tests how a node counts the copies of its chunks.

use super::*;

#[test]
fn assigned_peers_count_as_copies_unless_known_to_lack_the_chunk() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let copies = |node: &LoopFixture| node.repair.copies()[..=usize::from(K)].to_vec();
    let lacks = |peer| RepairInput::Audited(peer, AuditOutcome::Lacks { keys: vec![chunk.key()], filling: false });
    let mut node = LoopFixture::new(&all, order[0]).with(published(chunk), true);
    assert_eq!(copies(&node), [0, 0, 0, 1]);
    node.send(RepairInput::Audited(order[1], AuditOutcome::Equal));
    node.send(lacks(order[4]));
    assert_eq!(copies(&node), [0, 0, 0, 1], "that peer is not assigned");
    node.send(lacks(order[1]));
    assert_eq!(copies(&node), [0, 0, 1, 0]);
    node.send(RepairInput::Audited(order[1], AuditOutcome::Equal));
    assert_eq!(copies(&node), [0, 0, 0, 1]);
    assert_eq!(
        copies(&LoopFixture::new(&all[..2], all[0]).with(published(chunk), true)),
        [0, 0, 1, 0],
        "there are two machines"
    );
}

/// Returns the node's count of under-replicated chunks.
fn under_replicated(node: &LoopFixture) -> u64 {
    node.repair.copy_counts().under_replicated
}

/// Sets up nine nodes and one chunk. Returns the node nearest to the chunk, which holds it, the chunk, and all nine
/// peers ordered by distance.
fn nearest_of_nine() -> (LoopFixture, ChunkRef, Vec<PeerId>) {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    (LoopFixture::new(&all, order[0]).with(published(chunk), true), chunk, order)
}

#[test]
fn missing_chunk_counts_the_copies_that_peers_report() {
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    for (holders, copies) in [(0..1, 0), (1..3, 2), (1..4, 3)] {
        let mut node = LoopFixture::new(&all, order[0]);
        let (key, row) = (chunk.key(), published(chunk));
        node.rows.insert(key, ScannedRow { key, row, held: false });
        let mut questions = node.send(RepairInput::Changed(KeyRange::single(key)));
        assert_eq!(under_replicated(&node), 0, "no peer has answered yet");
        while let Some(question) = questions.pop() {
            if let RepairOutput::Query { request, peer, .. } = question {
                let has = order[holders.clone()].contains(&peer);
                questions.extend(node.send(RepairInput::Holdings { request, has: Some(vec![has]) }));
            }
        }
        assert_eq!(node.repair.copies()[copies], 1, "{copies} of the others have one");
        assert_eq!(under_replicated(&node), u64::from(copies < usize::from(K)));
    }
}

#[test]
fn departed_peers_copies_count_as_missing_until_replaced() {
    let (mut node, _, order) = nearest_of_nine();
    assert_eq!(under_replicated(&node), 0);
    node.send(RepairInput::Left(order[1], node.now));
    assert_eq!(under_replicated(&node), 1, "before the repair delay is over");
    node.send(RepairInput::Seen(order[1]));
    assert_eq!(under_replicated(&node), 0, "it came back");
    node.send(RepairInput::Left(order[4], node.now));
    assert_eq!(under_replicated(&node), 0, "it has no copy");

    node.send(RepairInput::Left(order[1], node.now));
    let delay = RepairConfig::default().repair_delay;
    node.wait(delay - MINUTE);
    assert_eq!(under_replicated(&node), 1);
    // All later audits are clean.
    node.wait(MINUTE);
    assert_eq!(
        (node.repair.view().ranking().len(), under_replicated(&node)),
        (7, 1),
        "the delay is over, but no peer was audited"
    );
    node.wait(HOUR);
    assert_eq!(under_replicated(&node), 0, "the fourth has taken its place");
}

#[test]
fn next_nearest_counts_in_place_of_a_full_or_filling_peer() {
    let lacks = |chunk: ChunkRef| AuditOutcome::Lacks { keys: vec![chunk.key()], filling: false };
    let (mut node, chunk, order) = nearest_of_nine();
    node.wait(HOUR);
    node.send(RepairInput::Audited(order[1], lacks(chunk)));
    assert_eq!(under_replicated(&node), 1, "it had all before");
    node.send(RepairInput::Flags(order[1], PeerFlags { full: true, ..STORING }));
    assert_eq!(under_replicated(&node), 0, "the next one has it");
    let fourth = order[3];
    node.send(RepairInput::Left(fourth, node.now));
    assert_eq!(under_replicated(&node), 1, "the next one is gone");
    node.send(RepairInput::Seen(fourth));
    for peer in &order[3..] {
        node.send(RepairInput::Flags(*peer, PeerFlags { full: true, ..STORING }));
        node.send(RepairInput::Audited(*peer, lacks(chunk)));
    }
    assert_eq!(under_replicated(&node), 1, "all other peers are full");

    // A new peer is still fetching its assigned chunks.
    let (all, chunk) = (peers(9), entry("a chunk"));
    let order = nearest(&all, chunk);
    let before: Vec<PeerId> = all.iter().copied().filter(|peer| *peer != order[1]).collect();
    let mut node = LoopFixture::new(&before, order[0]).with(published(chunk), true);
    node.wait(HOUR);
    node.send(RepairInput::Seen(order[1]));
    node.send(RepairInput::Flags(order[1], STORING));
    node.send(RepairInput::Audited(order[1], lacks(chunk)));
    assert_eq!(under_replicated(&node), 0, "the three that had it still have it");
    node.send(RepairInput::Audited(order[1], AuditOutcome::Equal));
    node.send(RepairInput::Audited(order[1], lacks(chunk)));
    assert_eq!(under_replicated(&node), 1, "it lost what it had");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    /// Counting by prefix gives the same result as counting each row.
    #[test]
    fn counts_by_prefix_match_counts_by_row(
        count in 2..40_u8, gone in vec(any::<prop::sample::Index>(), 0..6), names in vec(any::<u32>(), 1..60),
    ) {
        let all = peers(count);
        let mut node = LoopFixture::new(&all, all[0]);
        for name in &names {
            node = node.with(published(entry(&name.to_string())), true);
        }
        let gone: Vec<PeerId> = gone.iter().map(|at| all[1 + at.index(all.len() - 1)]).collect();
        for peer in &gone {
            node.send(RepairInput::Left(*peer, node.now));
        }
        let mut expected = CopyHistogram::default();
        for row in node.rows.values().filter(|row| node.role(row.row.entry) == ChunkRole::Assigned) {
            let holders = nearest(&all, row.row.entry).into_iter().take(usize::from(K));
            expected[holders.filter(|peer| !gone.contains(peer)).count()] += 1;
        }
        prop_assert_eq!(node.repair.copies(), expected);
        prop_assert_eq!(under_replicated(&node), expected[..usize::from(K)].iter().sum::<u64>());
    }
}
