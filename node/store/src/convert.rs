//! Converts the data directories of earlier formats, so that the rest of the program knows one form of each record
//! (`docs/dev/formats.md`).
//!
//! Format 1 is first [rewritten](format_1) as format 2. Formats 2 to 4 have the same log and index as the current
//! format, and differ from it in a few records and in the fields of some [state files](state_files).
//!
//! Every step can be repeated, and the `format` file changes last, so an interrupted conversion resumes at the next
//! start. On an unwritable disk, the steps change only memory and the temporary copy of the index.

mod copy;
pub mod format_1;
pub(crate) mod state_files;

use std::{ops::Bound, path::Path};

use p2p_protocol::replication::ReferenceRow;

pub use self::copy::ConversionCopy;
use super::{
    FORMAT, StoreError,
    index::{paged, table::IndexTable},
    layout,
    log::{RecordLog as _, SegmentLog},
    record::LogRecord,
    replay::index_appended,
};

/// Key prefixes of the records that format 5 no longer has: the features of other machines, and an early list of recent
/// versions.
const RETIRED_PREFIXES: [&[u8]; 2] = [b"abilities/", b"recent/"];
/// Records or rows handled at a time: one index batch.
const PAGE: usize = 64;

/// An empty file that marks a directory which was converted from a release whose dashboard used plain HTTP by default.
const PLAIN_HTTP: &str = "plain-http";

/// Returns whether the dashboard of this directory uses plain HTTP unless the user asks for HTTPS. An existing machine
/// keeps that default, because Android's Nextcloud app drops the photos that a server refuses. Blocks.
pub fn defaults_to_plain_http(root: &Path) -> bool {
    root.join(PLAIN_HTTP).exists() || is_due(root).unwrap_or(false)
}

/// Returns whether the directory has an earlier format.
pub(super) fn is_due(root: &Path) -> Result<bool, StoreError> {
    Ok(layout::read_format(root)?.is_some_and(|format| format < FORMAT))
}

/// Converts a directory of format 2 to 4. Its totals are then outdated, so the caller must open it again.
pub(super) fn convert(root: &Path, log: &mut SegmentLog, table: &IndexTable) -> Result<(), StoreError> {
    convert_index(table)?;
    for prefix in RETIRED_PREFIXES {
        remove_records(log, table, prefix)?;
    }
    table.index().sync()?;
    let mark = root.join(PLAIN_HTTP);
    // On a disk without a free inode, the conversion must still succeed, so that the user can free space.
    if let Err(error) = super::replace_private_file(&mark, &[]) {
        tracing::warn!(%error, "cannot create {}; set `https = false` to keep plain HTTP", mark.display());
    }
    layout::mark_current(root)?;
    tracing::info!("{} now has format {FORMAT}, which earlier versions of p2p-node cannot open.", root.display());
    Ok(())
}

/// Discards a key table that may lack references, so that its owner rebuilds it.
///
/// Early releases dropped a chunk's references beyond sixteen, and only flagged the row. Later ones kept the note
/// `whole` equal to the note `clock` for as long as no early release had run.
pub(super) fn convert_index(table: &IndexTable) -> Result<(), StoreError> {
    let keys = table.keys();
    if keys.note(b"whole")? == keys.note(b"clock")? {
        return Ok(());
    }
    let read =
        |after: Option<_>| keys.range(&(after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded), PAGE);
    for row in paged(PAGE, read) {
        if ReferenceRow::spills(&row?.1) {
            return keys.invalidate();
        }
    }
    Ok(())
}

fn remove_records(log: &mut SegmentLog, table: &IndexTable, prefix: &[u8]) -> Result<(), StoreError> {
    loop {
        let page = table.values(prefix, None, PAGE)?;
        if page.is_empty() {
            return Ok(());
        }
        let records = Vec::from_iter(page.into_iter().map(|(key, _)| LogRecord::Unset(key, None)));
        let locations = log.append(&records)?;
        index_appended(table, log, &records, &locations)?;
    }
}
