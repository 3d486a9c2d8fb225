//! The files that are of use only together: an SQLite database with its logs, and a git repository.

use p2p_node_platform::{FileKind, FileStatus};
use p2p_protocol::two_way::DatabaseLog;

/// The ending of the index of a database's log, which SQLite rebuilds.
pub const DATABASE_INDEX: &str = "-shm";
pub(crate) const OBJECTS: &str = "objects";
/// The entries by which git knows a repository.
pub const REPOSITORY_ENTRIES: [&str; 3] = ["HEAD", "refs", OBJECTS];
/// The entries that hold its history. Any gap in them damages it.
pub(super) const HISTORY_ENTRIES: [&str; 5] = ["refs", "packed-refs", "reftable", "shallow", OBJECTS];

/// Returns the endings of the names that can belong to a database.
pub fn companion_endings() -> impl Iterator<Item = &'static str> {
    DatabaseLog::ALL.into_iter().map(DatabaseLog::ending).chain([DATABASE_INDEX])
}

/// Returns the names that belong to the database `name`.
pub fn companions(name: &str) -> impl Iterator<Item = String> {
    companion_endings().map(move |ending| format!("{name}{ending}"))
}

/// Returns the name of the database that a file of this name would belong to.
pub fn database_of(name: &str) -> Option<&str> {
    companion_endings().find_map(|ending| name.strip_suffix(ending))
}

/// Returns whether an entry can be an SQLite database. An encrypted one has no header, and a new one no page yet.
pub fn may_be_database(status: &FileStatus) -> bool {
    const MIN_PAGE_BYTES: u64 = 512;
    status.kind == FileKind::File && status.size.is_multiple_of(MIN_PAGE_BYTES)
}

/// Returns whether git removes a file at this path inside a repository when its command ends. A lock that came back
/// from a backup would stop every later command.
pub fn is_temporary_in_repository(path: &[&str]) -> bool {
    let Some((name, above)) = path.split_last() else { return false };
    name.ends_with(".lock") && !above.contains(&"hooks") || above.contains(&OBJECTS) && is_unfinished(name)
}

pub(crate) fn is_unfinished(name: &str) -> bool {
    name.starts_with("tmp_") || name.starts_with(".tmp-")
}
