//! Recognises groups of files that are only usable together: an SQLite database with its logs, and a git repository.

use std::{
    io,
    path::{Path, PathBuf},
};

use p2p_node_platform::{Dir, FileKind, FileStatus, PositionedIo as _};
use p2p_protocol::two_way::DatabaseLog;

use super::{editors::edited_files, litter::is_litter};

/// The file name suffix of an SQLite database's WAL index, which SQLite can rebuild.
pub const DATABASE_INDEX: &str = "-shm";
pub(crate) const OBJECTS: &str = "objects";
/// The entries by which git recognises a directory as a repository.
pub const REPOSITORY_ENTRIES: [&str; 3] = ["HEAD", "refs", OBJECTS];
/// The entries of a git repository, besides `HEAD`, that must be complete or the repository is corrupt.
pub(super) const VITAL_ENTRIES: [&str; 10] =
    ["config", "index", "logs", "modules", OBJECTS, "packed-refs", "refs", "reftable", "shallow", "worktrees"];

/// Name prefixes of the other entries that git and its common extensions create in a repository.
const OTHER_OWN_ENTRIES: [&str; 22] = [
    "annex",
    "branches",
    "common",
    "config.worktree",
    "description",
    "filter-repo",
    "fsmonitor",
    "gc.",
    "git-",
    "gitdir",
    "gitk.",
    "lfs",
    "locked",
    "lost-found",
    "rebase-",
    "remotes",
    "rr-cache",
    "sequencer",
    "sharedindex.",
    "subtree-cache",
    "svn",
    "tortoisegit.",
];

/// Words that occur in the names of git's state files, such as `ORIG_HEAD` and `COMMIT_EDITMSG`.
const STATE_WORDS: [&str; 5] = ["BISECT", "DESCRIPTION", "HEAD", "MERGE", "MSG"];
/// The first word of the name of each file that git uses in `hooks` and `info`. See githooks(5) and
/// gitrepository-layout(5).
const HOOK_AND_INFO_WORDS: [&str; 17] = [
    "applypatch",
    "attributes",
    "commit",
    "exclude",
    "fsmonitor",
    "grafts",
    "p4",
    "post",
    "pre",
    "prepare",
    "proc",
    "push",
    "reference",
    "refs",
    "sendemail",
    "sparse",
    "update",
];

/// Returns whether the entry at `path` inside a git repository is not one of git's own, which means that a user put it
/// there.
pub(super) fn is_stray_in_repository(path: &[&str], is_directory: bool) -> bool {
    let is_own = |name: &str| {
        let is_upper_case = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        is_upper_case && STATE_WORDS.iter().any(|word| name.contains(word))
            || VITAL_ENTRIES.contains(&name)
            || OTHER_OWN_ENTRIES.iter().any(|start| name.starts_with(start))
    };
    let is_hook_or_info = |name: &str| {
        !name.contains('.') && name.split('-').next().is_some_and(|word| HOOK_AND_INFO_WORDS.contains(&word))
    };
    match path {
        [] | ["hooks" | "info"] => false,
        [.., name] if is_litter(name) => false,
        ["hooks" | "info", .., name] => {
            !is_hook_or_info(name) && !name.ends_with(".sample") && !edited_files(name).any(is_hook_or_info)
        }
        // A submodule's name may have any number of path components, so every suffix of the path is checked.
        ["modules" | "worktrees", _, inside @ ..] => {
            !is_directory && (0..inside.len()).all(|start| is_stray_in_repository(&inside[start..], false))
        }
        [OBJECTS | "refs" | "lfs", name] => !is_directory && name.contains('.') && *name != "lockcache.db",
        [top, ..] => !is_own(top) && !edited_files(top).any(is_own),
    }
}

/// Returns the name suffixes of a database's companion files: its logs and its WAL index.
pub fn companion_endings() -> impl Iterator<Item = &'static str> {
    DatabaseLog::ALL.into_iter().map(DatabaseLog::ending).chain([DATABASE_INDEX])
}

/// Returns the names of the companion files (logs and WAL index) of the database `name`.
pub fn companions(name: &str) -> impl Iterator<Item = String> {
    companion_endings().map(move |ending| format!("{name}{ending}"))
}

/// Returns the name of the database that a file of this name would belong to.
pub fn database_of(name: &str) -> Option<&str> {
    companion_endings().find_map(|ending| name.strip_suffix(ending))
}

/// Returns whether an entry may be an SQLite database, judging by its size alone. An encrypted database has no
/// recognisable header, and a new one is empty.
pub fn may_be_database(status: &FileStatus) -> bool {
    status.kind == FileKind::File && is_database_size(status.size)
}

/// Returns whether a file of `bytes` bytes can consist of whole SQLite pages.
pub fn is_database_size(bytes: u64) -> bool {
    const MIN_PAGE_BYTES: u64 = 512;
    bytes.is_multiple_of(MIN_PAGE_BYTES)
}

/// Returns whether a file that begins with `start` is a log that SQLite would apply.
pub fn is_log_header(start: &[u8]) -> bool {
    /// The first word of a rollback journal, and of a write-ahead log of either byte order.
    const MAGICS: [u32; 3] = [0xd9d5_05f9, 0x377f_0682, 0x377f_0683];
    start.first_chunk().is_some_and(|word| MAGICS.contains(&u32::from_be_bytes(*word)))
}

/// Returns whether SQLite would apply the file `name` to whatever database it finds beside it.
pub(crate) fn is_database_log(directory: &Dir, name: &str) -> bool {
    let mut start = [0; 4];
    database_of(name).is_some()
        && directory.status_of(name).is_ok_and(|found| found.kind == FileKind::File)
        && directory.open_file(name).and_then(|file| file.read_exact_at(&mut start, 0)).is_ok()
        && is_log_header(&start)
}

/// Returns the logs that SQLite would apply to the file at `path`. Blocks.
pub fn logs_beside(path: &Path) -> Vec<PathBuf> {
    let name = path.file_name().and_then(|name| name.to_str()).filter(|_| path.is_file());
    let above = path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (Some(name), Ok(directory)) = (name, Dir::open(above)) else { return Vec::new() };
    companions(name).filter(|log| is_database_log(&directory, log)).map(|log| path.with_file_name(log)).collect()
}

/// Returns whether the file at `path` inside a repository is a temporary file that git removes when its command ends.
/// Such files are not saved, because a lock file restored from a backup would block every later git command.
pub fn is_temporary_in_repository(path: &[&str]) -> bool {
    let Some((name, above)) = path.split_last() else { return false };
    name.ends_with(".lock") && !above.contains(&"hooks") || above.contains(&OBJECTS) && is_unfinished(name)
}

pub(super) const DAMAGED_OBJECT: &str = "it is damaged; run git fsck for details";

/// Returns whether `text` is a git object id, with or without the first two digits that name its directory.
pub(super) fn is_git_hash(text: &str) -> bool {
    text.len() >= 38 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Fails if the file at `path` inside a repository is an empty object or branch reference. A power cut can leave these
/// behind, because by default git syncs neither to disk (`core.fsync`).
pub fn check_git_file(path: &[&str], status: &FileStatus) -> io::Result<()> {
    if status.size > 0 || status.kind != FileKind::File {
        return Ok(());
    }
    let needs_content = match path {
        // These names cannot be git branches, so they may be empty, as Finder's `Icon\r` is.
        [.., name] if name.starts_with('.') || name.contains(char::is_control) || is_litter(name) => false,
        [.., OBJECTS, "pack", name] => matches!(name.rsplit_once('.'), Some((_, "pack" | "idx"))),
        [.., OBJECTS, _, name] => is_git_hash(name),
        _ => path.windows(2).any(|names| names == ["refs", "heads"]) && !path.contains(&"logs"),
    };
    if needs_content { Err(io::Error::other(DAMAGED_OBJECT)) } else { Ok(()) }
}

pub(crate) fn is_unfinished(name: &str) -> bool {
    name.starts_with("tmp_") || name.starts_with(".tmp-")
}
