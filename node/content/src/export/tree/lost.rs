//! Skips the entries of a tree whose chunks are unavailable, so that one lost file does not prevent the others from
//! being restored.
//!
//! A lost entry is reported and skipped entirely. Whatever the destination has at its path is kept, because that may be
//! the last copy. Its ancestor directories are recorded as incomplete, so that the next `get` retries the entry.

use std::{ffi::OsStr, io};

use p2p_node_cluster::copies::fetch::ChunkSource;
use p2p_node_platform::{Dir, FileKind, if_found};
use p2p_node_util::lock;

use super::{OutputDir, entry::EntryWriter};
use crate::{
    export::{ExportError, ExportJob, Result, modes::unlock, names::NameRules, survey::MAX_COMPARED_DEPTH},
    inspect::ReadError,
    scan_cache::PathId,
};

/// Skips an entry that could not be written, or returns the error if the `get` must stop.
pub(super) async fn skip_entry<S: ChunkSource>(writer: &EntryWriter<'_, S>, why: ExportError) -> Result<()> {
    let dir = &writer.dir;
    let path = dir.path(&writer.name);
    check_skippable(writer.job, &path, why)?;
    // Discard what was written: everything in the partial is moved to the destination, where a file with gaps would
    // look complete.
    writer.on_disk(|dir, name| discard(&*dir.open()?, name.as_ref(), 0)).await?;
    if !keep_earlier(dir, writer.id) {
        dir.contents().kept += 1;
    }
    record_lost(writer.job, dir, path, "no reachable machine has all of it");
    Ok(())
}

/// Notes that a shard of `dir` could not be fetched, or returns the error if the `get` must stop.
pub(super) fn skip_shard<S: ChunkSource>(job: &ExportJob<S>, dir: &OutputDir, why: ExportError) -> Result<()> {
    let path = dir.path("");
    check_skippable(job, &path, why)?;
    let is_named = std::mem::replace(&mut dir.contents().has_unknown_entries, true);
    if !is_named {
        let path = if path.is_empty() { "./".to_owned() } else { path };
        record_lost(job, dir, path, "no reachable machine has the whole list of this folder's files");
    }
    Ok(())
}

/// Treats every name that the available shards of `dir` do not list as a lost entry: it is removed from the partial and
/// kept in the destination. Blocks.
pub(super) fn spare_unknown_entries(dir: &OutputDir, rules: NameRules) -> io::Result<()> {
    let is_listed = |name: &OsStr| name.to_str().is_some_and(|name| dir.contents().names.contains(&rules.key(name)));
    let partial = dir.open()?;
    for name in partial.names()? {
        if !is_listed(&name) {
            discard(&partial, &name, 0)?;
        }
    }
    let Some(destination) = dir.open_destination() else { return Ok(()) };
    for name in destination.names()? {
        if !is_listed(&name) {
            keep_earlier(dir, dir.id.child(name.as_encoded_bytes()));
        }
    }
    Ok(())
}

/// Succeeds only if `why` is a missing chunk and `keep_going` is set. Without `keep_going`, the error for a missing
/// chunk names `path`.
fn check_skippable<S>(job: &ExportJob<S>, path: &str, why: ExportError) -> Result<()> {
    let ExportError::Incomplete { why: ReadError::Missing { reference, cid, asked }, partial } = why else {
        return Err(why);
    };
    if job.keep_going {
        return Ok(());
    }
    let reference = format!("{}/{path}", reference.trim_end_matches('/'));
    Err(ExportError::LostEntry { why: ReadError::Missing { reference, cid, asked }, partial })
}

fn record_lost<S: ChunkSource>(job: &ExportJob<S>, dir: &OutputDir, path: String, reason: &str) {
    dir.contents().summary.complete = false;
    lock(&job.stats).lost += 1;
    job.record_skipped(path, reason);
}

/// Carries the entry that an earlier `get` wrote at `id` over into the new footprint, so that the update does not
/// delete it. Returns whether there was such an entry.
fn keep_earlier(dir: &OutputDir, id: PathId) -> bool {
    let Some(earlier) = dir.found.get(id) else { return false };
    dir.contents().add(id, &earlier, false);
    true
}

/// Removes an entry of the partial, if it exists. Blocks.
fn discard(directory: &Dir, name: &OsStr, depth: usize) -> io::Result<()> {
    let Some(status) = if_found(directory.status_of(name))? else { return Ok(()) };
    if status.kind != FileKind::Directory {
        return directory.remove_file(name);
    }
    // The depth limit bounds stack use. Beyond it the directory is not emptied, so `remove_directory` fails.
    if depth < MAX_COMPARED_DEPTH {
        let below = directory.open_directory(name)?;
        let _was_read_only = unlock(&below);
        for child in below.names()? {
            discard(&below, &child, depth + 1)?;
        }
    }
    directory.remove_directory(name)
}
