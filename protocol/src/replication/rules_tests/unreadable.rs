//! Tests what a node deletes while a manifest of its private network cannot be read.

use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const FULL: RepairInput = RepairInput::Space { used: 99, capacity: 100 };

fn withdrawn(name: &str, time: LocalTime) -> ReferenceRow {
    let mut row = published(entry(name));
    row.remove_reference(1, time);
    row
}

fn paused_node() -> LoopFixture {
    let all = peers(1);
    let mut node = LoopFixture::new(&all, all[0]);
    node.send(RepairInput::PauseGc(Some(GcPause::Unreadable)));
    node.with(ReferenceRow::new(entry("unknown"), LocalTime(0)), true).with(withdrawn("removed", LocalTime(0)), true)
}

#[test]
fn store_with_space_frees_nothing_until_the_pause_is_lifted() {
    let mut node = paused_node();
    assert!(!frees(&node.wait(60 * DAY)));
    let mut outputs = node.send(RepairInput::PauseGc(None));
    outputs.extend(node.wait(MINUTE));
    assert!(matches!(&outputs[..], [RepairOutput::Free(chunks)] if chunks.len() == 2), "{outputs:?}");
}

#[test]
fn full_store_frees_only_what_it_saw_withdrawn_and_only_after_a_week() {
    let mut node = paused_node();
    node.send(FULL);
    assert!(!frees(&node.wait(7 * DAY - HOUR)));
    let outputs = node.wait(2 * HOUR);
    assert!(frees(&outputs));
    assert!(outputs.iter().all(|output| *output == RepairOutput::Free(vec![entry("removed")])), "{outputs:?}");
    // The fixture never deletes chunks, so each scan requests the deletion of the same chunk again.
    assert!(outputs.len() <= 2, "the chunk that stays causes scans");

    let later = withdrawn("later", node.repair.local_time(node.now));
    assert!(node.repair.gc_limit(node.now).allows(&later), "it does not wait another week");
    node.send(RepairInput::PauseGc(Some(GcPause::Reading)));
    assert!(!frees(&node.wait(30 * DAY)));
}

#[test]
fn restarts_do_not_keep_a_store_full() {
    let now = Instant::now();
    let time = LocalTime(0).plus(8 * DAY);
    let mut repair = RepairLoop::new(peers(1)[0], true, RepairConfig::default(), now, time, SeededRng::new(1));
    repair.handle(now, RepairInput::PauseGc(Some(GcPause::Unreadable)));
    repair.handle(now, FULL);
    assert!(repair.gc_limit(now).allows(&withdrawn("old", LocalTime(0))));
    assert!(!repair.gc_limit(now).allows(&withdrawn("recent", LocalTime(0).plus(2 * DAY))));
}
