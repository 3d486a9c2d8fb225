//! Tests where a range scan ends, and when edited rows need no scan. Rows are counted by key prefix, so a scan should
//! cover whole prefixes.

use super::*;
use crate::replication::range_scan::RangeScanner;

fn key(prefix: u8, last: u8) -> Key {
    let mut key = [0; 32];
    (key[1], key[31]) = (prefix, last);
    Key(key)
}

#[test]
fn full_page_ends_at_a_prefix_boundary_unless_one_prefix_fills_it() {
    let mut scanner = RangeScanner::new(Instant::now());
    let mut scan_page = |last, ended| {
        let (scan, _) = scanner.begin().expect("a range is dirty");
        scanner.finish(scan, Some(last), ended).expect("the scan is in flight")
    };
    assert_eq!(scan_page(key(5, 7), false), KeyRange { from: key(0, 0), to: Some(key(5, 0)) });
    assert_eq!(scan_page(key(5, 9), false), KeyRange { from: key(5, 0), to: Some(key(5, 10)) });
    assert_eq!(scan_page(key(8, 1), true), KeyRange { from: key(5, 10), to: None });
    assert!(scanner.is_idle());
}

/// Changes a row in the fixture's table, and returns the edit.
fn edit(node: &mut LoopFixture, after: ReferenceRow, held: bool) -> Vec<RowEdit> {
    let key = after.entry.key();
    let before = node.rows.insert(key, ScannedRow { key, row: after.clone(), held }).map(|scanned| scanned.row);
    vec![RowEdit { key, before, is_lacking: after.is_referenced() && !held, after }]
}

#[test]
fn edited_rows_are_counted_without_a_scan_as_a_scan_counts_them() {
    let all = peers(5);
    let mut node = LoopFixture::new(&all, all[0]);
    node.wait(Duration::from_secs(1));
    for number in 0..60 {
        let chunk = entry(&(number % 40).to_string());
        let row = if number < 40 { published(chunk) } else { ReferenceRow::new(chunk, LocalTime(0)) };
        let held = node.role(chunk) == ChunkRole::Assigned;
        let edits = edit(&mut node, row, held);
        node.repair.handle(node.now, RepairInput::Edited(node.now, edits));
        assert_eq!(node.repair.poll_output(), None);
    }
    let counted = node.repair.copy_counts();
    assert!((1..20).contains(&node.repair.assigned()));
    node.send(RepairInput::Changed(KeyRange::ALL));
    assert_eq!(node.repair.copy_counts(), counted);
}

#[test]
fn edited_row_is_scanned_if_its_chunk_is_missing_or_a_scan_may_have_seen_it() {
    let all = peers(3);
    let mut node = LoopFixture::new(&all, all[0]);
    node.wait(Duration::from_secs(1));
    let (begun, edits) = (node.now, edit(&mut node, published(entry("seen")), true));
    node.send(RepairInput::Changed(KeyRange::ALL));
    node.wait(Duration::from_secs(1));
    node.send(RepairInput::Edited(begun, edits));
    assert_eq!(node.repair.assigned(), 1);

    node.wait(Duration::from_secs(1));
    let edits = edit(&mut node, published(entry("missing")), false);
    assert!(queries(&node.send(RepairInput::Edited(node.now, edits))) > 0);
}
