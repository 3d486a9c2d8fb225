//! Fuzzes the reader of SQLite's write-ahead logs and rollback journals.

use std::io::Write as _;

use p2p_node::content::database_log::LoggedPages;
use p2p_protocol::two_way::DatabaseLog;

const DATABASE_BYTES: u64 = 4096;

/// The input is a log of either kind.
pub fn database_log(input: &[u8]) {
    let mut log = tempfile::tempfile().expect("a temporary file");
    log.write_all(input).expect("a writable file");
    for kind in DatabaseLog::ALL {
        let Some(logged) = LoggedPages::read(kind, &log, DATABASE_BYTES).expect("a readable file") else { continue };
        let mut whole = vec![0; logged.size() as usize];
        logged.apply(&log, &mut whole, 0).expect("every page is in the log");
        let mut pieces = vec![0; whole.len()];
        for (offset, piece) in (0..).step_by(777).zip(pieces.chunks_mut(777)) {
            logged.apply(&log, piece, offset).expect("every page is in the log");
        }
        assert!(pieces == whole);
    }
}
