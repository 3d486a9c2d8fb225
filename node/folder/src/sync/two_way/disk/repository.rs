//! Computes the digest of a git repository, which decides what counts as a change to it (gitrepository-layout(5),
//! gitformat-index(5)).
//!
//! The digest consists of a marker followed by the hashes of four parts of the repository. It covers more than the
//! repository's content id, namely the staged changes and the sizes of objects. Content ids must be equal in every
//! release, whereas the digest never leaves this machine and can be extended.
//!
//! The git settings of a received repository are adapted to the local file system before it is hashed, so that the
//! adapted settings are not sent back as a change.
//!
//! Computing the digest does not read git's objects. They are hashed only when a new version of the repository arrives,
//! so a damaged object is detected only then.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    ops::Range,
};

use futures::{StreamExt as _, stream};
use p2p_node_platform::{Dir, FileKind, PositionedIo as _};
use p2p_node_vfs::two_way::{EntryReader, RepositoryMember};
use p2p_protocol::two_way::{ContentId, EntryContent, is_git_object};

use super::entry::{DiskEntry, EntryDigest, locate_member};

/// The digest markers of a repository with `HEAD` (`WHOLE`) and without it (`GUTTED`). A digest from release 0.2 has
/// neither.
const WHOLE: &[u8; 4] = b"git1";
const GUTTED: &[u8; 4] = b"git0";
/// The digest bytes for the files that every commit, checkout or staging changes: `HEAD`, the index and the reflogs.
const WORK: Range<usize> = 4..12;
/// The digest bytes for the files that belong to no other part, such as tags and packed references.
const REST: Range<usize> = 12..20;
const FETCHED: Range<usize> = 20..26;
const OBJECTS: Range<usize> = 26..32;
/// Maximum number of bytes read from a git configuration or index. An index of a million files has about 100 MB.
const MAX_PARSED_BYTES: u64 = 128 << 20;
/// The directory of the remote-tracking references.
pub(crate) const TRACKING: &str = "refs/remotes/";
const SHA1_BYTES: usize = 20;
const SHA256_BYTES: usize = 32;
/// How many root chunks are read concurrently.
const CONCURRENT_ROOTS: usize = 32;

/// The stored objects of a repository, by path.
pub(crate) type StoredObjects = BTreeMap<String, EntryContent>;

/// Returns whether a file is named after its content: an object of the repository, of a submodule or of git-lfs.
///
/// Two such files with the same name are interchangeable unless one is truncated, so the longer one is used.
pub(crate) fn is_object(path: &str) -> bool {
    let Some(at) = path.rfind("objects/") else { return false };
    let (above, inside) = path.split_at(at);
    let is_top = |above: &str| above.is_empty() || above.ends_with('/') && is_nested(above);
    match above.strip_suffix("lfs/") {
        Some(above) if inside.split('/').count() == 4 => is_top(above),
        _ => is_top(above) && is_git_object(inside),
    }
}

/// Returns whether a path is inside a submodule or a linked work tree, and is not below its `refs/`, where it would be
/// a branch name.
fn is_nested(path: &str) -> bool {
    (path.starts_with("modules/") || path.starts_with("worktrees/")) && !path.contains("/refs/")
}

fn is_own_file(path: &str, name: &str) -> bool {
    path == name || is_nested(path) && path.rsplit('/').next() == Some(name)
}

/// Returns whether a fetch would recreate this reference. That requires its remote to be configured; otherwise the
/// reference may be all that keeps its commits alive.
pub(crate) fn is_fetched(path: &str, config: &str) -> bool {
    let tracking = path.strip_prefix("logs/").unwrap_or(path).strip_prefix(TRACKING);
    let remote = tracking.and_then(|rest| rest.split('/').next());
    remote.is_some_and(|remote| config.contains(&format!("[remote \"{remote}\"]")))
}

/// Hashes what an index stages, without the times and inodes that `git status` rewrites on every machine.
fn hash_staging(index: &[u8], id_bytes: usize) -> Option<blake3::Hash> {
    const STAT_BYTES: usize = 40;
    const MODE: Range<usize> = 24..28;
    const HAS_MORE_FLAGS: u8 = 0x40;
    let (version, rest) = index.strip_prefix(b"DIRC")?.split_first_chunk()?;
    let (count, mut rest) = rest.split_first_chunk()?;
    let is_compressed = u32::from_be_bytes(*version) == 4;
    let mut hasher = blake3::Hasher::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let flags = STAT_BYTES + id_bytes;
        let mut end = flags + if rest.get(flags)? & HAS_MORE_FLAGS == 0 { 2 } else { 4 };
        if is_compressed {
            // The path begins with a varint, which may be a zero byte.
            end += rest.get(end..)?.iter().position(|byte| byte & 0x80 == 0)? + 1;
        }
        end += rest.get(end..)?.iter().position(|byte| *byte == 0)? + 1;
        hasher.update(&rest[MODE]).update(&rest[STAT_BYTES..end]);
        rest = rest.get(if is_compressed { end } else { end.next_multiple_of(8) }..)?;
    }
    Some(hasher.finalize())
}

/// Returns the content of the file `path` in the repository `name`, or nothing if there is no such file. Blocks.
fn read_member(entry: &DiskEntry, directory: &Dir, name: &str, path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if entry.files().any(|(member, status)| member == path && status.kind == FileKind::File) {
        let (above, name) = locate_member(entry.kind, directory, name, path)?;
        above.open_file(name)?.take(MAX_PARSED_BYTES).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

pub(crate) fn read_text(entry: &DiskEntry, directory: &Dir, name: &str, path: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read_member(entry, directory, name, path)?).into_owned())
}

/// Computes the digest of the repository `name`, without reading its objects. Blocks.
pub(crate) fn digest(entry: &DiskEntry, directory: &Dir, name: &str) -> io::Result<EntryDigest> {
    let files: BTreeMap<_, _> = entry.files().map(|(path, status)| (path.as_str(), status)).collect();
    let config = read_text(entry, directory, name, "config")?;
    let id_bytes = if config.contains("objectformat = sha256") { SHA256_BYTES } else { SHA1_BYTES };
    // A split index is not hashed, because `git status` moves entries between its two files.
    let is_split = files.keys().any(|path| path.contains("sharedindex."));
    let [mut work, mut rest, mut fetched, mut objects] = std::array::from_fn(|_| blake3::Hasher::new());
    for (path, status) in &files {
        let (part, hash) = if is_object(path) {
            (&mut objects, blake3::hash(&status.size.to_le_bytes()))
        } else if is_own_file(path, "FETCH_HEAD") || is_own_file(path, "index") && is_split {
            continue;
        } else if is_own_file(path, "index") {
            let Some(staging) = hash_staging(&read_member(entry, directory, name, path)?, id_bytes) else { continue };
            (&mut work, staging)
        } else {
            let part = match path {
                _ if path.starts_with("objects/") => &mut objects,
                _ if is_fetched(path, &config) => &mut fetched,
                _ if is_own_file(path, "HEAD") || path.starts_with("logs/") => &mut work,
                _ => &mut rest,
            };
            (part, entry.hash_member(directory, name, path, status.kind)?)
        };
        part.update(path.as_bytes()).update(&[0]).update(hash.as_bytes());
    }
    let mut digest = EntryDigest::default();
    digest[..WORK.start].copy_from_slice(if files.contains_key("HEAD") { WHOLE } else { GUTTED });
    for (part, range) in [(work, WORK), (rest, REST), (fetched, FETCHED), (objects, OBJECTS)] {
        part.finalize_xof().fill(&mut digest[range]);
    }
    Ok(digest)
}

pub(crate) fn is_gutted(digest: &EntryDigest) -> bool {
    digest.starts_with(GUTTED)
}

pub(crate) fn is_marked(digest: &EntryDigest) -> bool {
    digest.starts_with(WHOLE) || is_gutted(digest)
}

/// Returns whether two digests differ at most in objects and remote-tracking references, as after a fetch or a push.
pub(crate) fn has_only_fetched(old: &EntryDigest, new: &EntryDigest) -> bool {
    is_marked(old) && old[..REST.end] == new[..REST.end]
}

/// Returns whether nothing was committed, checked out or staged between two digests.
pub(crate) fn has_same_work(old: &EntryDigest, new: &EntryDigest) -> bool {
    old[..WORK.end] == new[..WORK.end]
}

/// Returns the content id under which a changed repository is sent. The `plain` id covers neither the index nor the
/// sizes of objects, and other machines fetch nothing for an id that they already have. So if only those have changed,
/// the second half of the id is derived from `digest`. The first half is kept, so that a series of such changes is
/// recognised.
pub(crate) fn changed_id(old: &ContentId, plain: ContentId, digest: &EntryDigest) -> ContentId {
    const HALF: usize = size_of::<ContentId>() / 2;
    let mut id = plain;
    if old[..HALF] == plain[..HALF] {
        blake3::Hasher::new_keyed(&plain).update(digest).finalize_xof().fill(&mut id[HALF..]);
    }
    id
}

/// Fails if a pack file ends in zeros instead of its checksum, because some programs extend a copy to its full size
/// before they write it. Blocks.
pub(crate) fn check_finished(path: &str, file: &File, size: u64) -> io::Result<()> {
    let Some(start) = size.checked_sub(SHA1_BYTES as u64) else { return Ok(()) };
    if !path.ends_with(".pack") || !is_object(path) {
        return Ok(());
    }
    let mut checksum = [0; SHA1_BYTES];
    file.read_exact_at(&mut checksum, start)?;
    if checksum == [0; SHA1_BYTES] { Err(io::Error::other(format!("{path} in it is not complete"))) } else { Ok(()) }
}

/// Returns the stored content of those objects of a repository whose root chunks are available.
pub(crate) async fn stored_objects(reader: &EntryReader, members: &[RepositoryMember]) -> StoredObjects {
    let objects: Vec<_> = members.iter().filter(|member| is_object(&member.path)).cloned().collect();
    let describe = |member: RepositoryMember| async move { Some((member.path, reader.describe(member.link).await?)) };
    stream::iter(objects)
        .map(describe)
        .buffer_unordered(CONCURRENT_ROOTS)
        .filter_map(std::future::ready)
        .collect()
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_known_in_submodules_and_lfs_but_not_among_branches() {
        for (path, expected) in [
            ("objects/ab/cdef", true),
            ("objects/pack/pack-1.pack", true),
            ("objects/info/packs", false),
            ("modules/lib/art/objects/ab/cdef", true),
            ("modules/lfs/objects/ab/cdef", true),
            ("lfs/objects/ab/cd/abcdef", true),
            ("modules/art/lfs/objects/ab/cd/abcdef", true),
            ("refs/heads/objects/ab/cdef", false),
            ("modules/art/refs/heads/objects/ab/cdef", false),
            ("refs/heads/lfs/objects/a/b/c", false),
        ] {
            assert_eq!(is_object(path), expected, "{path}");
        }
    }

    #[test]
    fn an_index_that_is_cut_anywhere_stages_nothing_known() {
        for (version, path) in [(2, &b"a\0"[..]), (4, b"\0a\0")] {
            let index = [b"DIRC\0\0\0", &[version, 0, 0, 0, 1][..], &[7; 60], &[0, 1], path].concat();
            assert!(hash_staging(&index, SHA1_BYTES).is_some());
            assert!((0..index.len()).all(|end| hash_staging(&index[..end], SHA1_BYTES).is_none()));
        }
    }
}
