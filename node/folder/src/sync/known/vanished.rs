//! Recognises a folder that was moved to another disk under a new name. Such a folder has kept nothing but its files.

use std::{collections::VecDeque, io, path::PathBuf, time::Duration};

use p2p_node_platform as platform;
use p2p_node_vfs::{FsError, View, trees::TreePath};
use p2p_protocol::catalogue::{ContentKind, Timeline};
use tokio::time::timeout;

use super::{KnownFolder, PatternMemoryFile, Result, SyncDeps, unblock};

/// Number of a stored folder's files that are looked for on the disk.
const SAMPLE_FILES: usize = 32;
/// Maximum number of stored directories that are listed to find those files.
const SAMPLE_DIRECTORIES: usize = 64;
/// Time limit for listing them. The machines that hold them may be offline.
const SAMPLE_TIME: Duration = Duration::from_secs(10);

/// Returns the `known` folders that exclude or encrypt something, are no longer at their paths, and whose files the
/// `new` folder has.
pub(super) async fn moved_to<'a>(
    deps: &SyncDeps,
    known: &'a [KnownFolder],
    new: &KnownFolder,
) -> Result<Vec<&'a KnownFolder>> {
    let mut moved = Vec::new();
    for folder in known.iter().filter(|folder| !folder.name.is_empty() && folder.name != new.name) {
        let is_later = |other: &KnownFolder| {
            other.name == folder.name && other.stopped_at.unwrap_or(u64::MAX) > folder.stopped_at.unwrap_or(u64::MAX)
        };
        if known.iter().any(is_later) || !is_strict_and_gone(deps, folder).await? {
            continue;
        }
        let has_files = match timeout(SAMPLE_TIME, sample_of(deps, &folder.name)).await {
            Ok(Ok(sample)) => has_half_of(new.path(), sample).await?,
            // Without evidence either way, the stricter options are the safe ones. The command lists them.
            Ok(Err(_)) | Err(_) => true,
        };
        if has_files {
            moved.push(folder);
        }
    }
    Ok(moved)
}

async fn is_strict_and_gone(deps: &SyncDeps, folder: &KnownFolder) -> io::Result<bool> {
    let has_options = folder.options.encrypt || folder.options.exclude.iter().any(|pattern| !pattern.is_empty());
    let memory = PatternMemoryFile::named(deps, &folder.held);
    let path = folder.path();
    unblock(move || {
        let has_holds = || memory.load().is_ok_and(|memory| !memory.unwrap_or_default().holds_only().is_empty());
        // `mv Mail/* elsewhere` and an unmounted disk both leave a directory without the user's files.
        let is_gone = || match std::fs::read_dir(&path) {
            Ok(entries) => entries.flatten().all(|entry| entry.file_name().as_encoded_bytes().starts_with(b".")),
            Err(_) => true,
        };
        Ok((has_options || has_holds()) && is_gone())
    })
    .await
}

/// Returns the paths and sizes of the files nearest to the top of the stored folder `name`.
async fn sample_of(deps: &SyncDeps, name: &str) -> Result<Vec<(TreePath, u64)>, FsError> {
    let Some(head) = deps.fs.names().named(name).active().map(Timeline::current).next().cloned() else {
        return Ok(Vec::new());
    };
    let view = View::of(deps.fs.names(), deps.fs.names().open_version(head)?);
    let mut sample = Vec::new();
    let mut directories = VecDeque::from([TreePath::new()]);
    for _ in 0..SAMPLE_DIRECTORIES {
        let Some(directory) = directories.pop_front() else { break };
        for entry in view.list(&directory).await? {
            let path = [&directory[..], &[entry.name]].concat();
            match entry.kind {
                ContentKind::Directory => directories.push_back(path),
                ContentKind::File => sample.push((path, entry.content.size)),
                _ => {}
            }
            if sample.len() == SAMPLE_FILES {
                return Ok(sample);
            }
        }
    }
    Ok(sample)
}

/// Returns whether at least half of the `sample` is below `top`. The other files may have changed since.
async fn has_half_of(top: PathBuf, sample: Vec<(TreePath, u64)>) -> io::Result<bool> {
    unblock(move || {
        let is_there = |(path, size): &&(TreePath, u64)| {
            platform::link_status(&top.join(path.join("/"))).is_ok_and(|found| found.size == *size)
        };
        Ok(!sample.is_empty() && 2 * sample.iter().filter(is_there).count() >= sample.len())
    })
    .await
}
