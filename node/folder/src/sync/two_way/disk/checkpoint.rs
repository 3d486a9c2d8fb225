//! Distinguishes an SQLite checkpoint from a real write.
//!
//! Even a program that only reads a database moves the log's pages into it on closing. The digest of a database with a
//! log therefore consists of a marker, part of the plain digest, and part of the digest that the database will have
//! after a checkpoint.

use std::{fs::File, io, ops::RangeFrom};

use p2p_node_content::database_log::LoggedPages;
use p2p_node_platform::{FileHandle as _, PositionedIo as _};
use p2p_protocol::two_way::DatabaseLog;

use super::entry::EntryDigest;

const MARK: &[u8; 4] = b"wal1";
const CHECKPOINTED: RangeFrom<usize> = 18..;
/// The size of one read.
const READ_BYTES: u64 = 1 << 20;

pub(crate) fn is_marked(digest: &EntryDigest) -> bool {
    digest.starts_with(MARK)
}

/// Returns whether a checkpoint explains the difference between two digests.
pub(crate) fn has_same_pages(old: &EntryDigest, new: &EntryDigest) -> bool {
    old[CHECKPOINTED] == new[CHECKPOINTED]
}

/// Returns the digest of an entry, combined from its `plain` digest and the result of [`hash_checkpointed`].
pub(crate) fn marked(mut plain: EntryDigest, checkpointed: Option<EntryDigest>) -> EntryDigest {
    if let Some(checkpointed) = checkpointed {
        plain[..MARK.len()].copy_from_slice(MARK);
        plain[CHECKPOINTED].copy_from_slice(&checkpointed[CHECKPOINTED]);
    }
    plain
}

/// Hashes the content that `database` would have after a checkpoint. Returns `None` if `log` is not a valid write-ahead
/// log for it. Blocks.
pub(crate) fn hash_checkpointed(database: &File, log: &File) -> io::Result<Option<EntryDigest>> {
    match hash_with_log(database, log) {
        Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        hash => hash,
    }
}

fn hash_with_log(database: &File, log: &File) -> io::Result<Option<EntryDigest>> {
    let old_size = database.status()?.size;
    let Some(logged) = LoggedPages::read(DatabaseLog::WriteAhead, log, old_size)? else { return Ok(None) };
    let mut hasher = blake3::Hasher::new();
    for start in (0..logged.size()).step_by(READ_BYTES as usize) {
        let end = logged.size().min(start + READ_BYTES);
        let mut bytes = vec![0; (end - start) as usize];
        database.read_exact_at(&mut bytes[..(old_size.clamp(start, end) - start) as usize], start)?;
        logged.apply(log, &mut bytes, start)?;
        hasher.update(&bytes);
    }
    Ok(Some(hasher.finalize().into()))
}
