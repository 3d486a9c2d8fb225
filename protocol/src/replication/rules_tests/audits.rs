//! Tests when a node audits its neighbours.

use super::*;

#[test]
fn new_neighbour_triggers_all_audits_within_the_base_interval() {
    let all = peers(6);
    let mut node = LoopFixture::new(&all[..5], all[0]);
    node.wait(48 * HOUR);
    node.audited.clear();
    let came = node.now;
    node.send(RepairInput::Seen(all[5]));
    node.send(RepairInput::Flags(all[5], STORING));
    node.wait(HOUR);
    let first = RepairConfig::default().audit_interval;
    for other in &all[1..] {
        let compared = |(at, peer): &(Instant, PeerId)| peer == other && *at <= came + first;
        assert!(node.audited.iter().any(compared), "{:?}", node.audited);
    }
}

#[test]
fn peer_that_lacks_a_chunk_is_audited_within_the_repair_delay() {
    let (all, chunk) = (peers(6), entry("a chunk"));
    let mut node = LoopFixture::new(&all, all[0]);
    node.wait(48 * HOUR);
    node.audited.clear();
    let asked = node.now;
    // No peer has the chunk yet, as after `add --local`. Each peer later fetches the chunk without notifying this node.
    node = node.with(published(chunk), false);
    for request in 1..all.len() as u64 {
        node.send(RepairInput::Holdings { request, has: Some(vec![false]) });
    }
    node.wait(HOUR);
    for other in &all[1..] {
        let compared =
            |(at, peer): &(Instant, PeerId)| peer == other && *at < asked + RepairConfig::default().repair_delay;
        assert!(node.audited.iter().any(compared), "{:?}", node.audited);
    }
}
