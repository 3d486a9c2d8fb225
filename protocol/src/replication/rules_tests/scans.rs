//! Tests where a range scan ends. Rows are counted by key prefix, so a scan should cover whole prefixes.

use std::time::Instant;

use crate::{
    key::Key,
    replication::{key_range::KeyRange, range_scan::RangeScanner},
};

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
