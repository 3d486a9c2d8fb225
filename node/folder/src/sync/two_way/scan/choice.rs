//! Makes the paths that this machine syncs (the *chosen* paths of `--only`) follow a directory that is moved on this
//! disk. Its files would otherwise look deleted.

use std::io;

use p2p_node_content::scanner::{SearchOutcome, SearchStep, search};
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::trees::{TreePath, composed_path};

use crate::sync::{
    Result,
    changes::ChangedPaths,
    two_way::{
        context::RoundContext,
        disk::{child_path, entry::DiskEntry},
        folder::OpenFolder,
        inventory::{DirectoryKey, TOP},
    },
};

/// Adds to `--only` the paths to which chosen directories have been moved, and returns whether there were any. It must
/// run after the scan, so that it sees every move that the scan has.
pub(crate) async fn follow_local_moves(round: &mut RoundContext<'_>) -> Result<bool> {
    if round.worker.record.options.only.is_empty() {
        return Ok(false);
    }
    let moves = round.folder.with(|folder| {
        let mut moves = Vec::new();
        for from in folder.filter.only() {
            let to = match visible_directory(folder, &from) {
                Some(key) => new_place(folder, key)?,
                None => new_name(folder, &from),
            };
            moves.extend(to.map(|to| (from, to)));
        }
        Ok(moves)
    });
    let mut only = round.locked().filter.only();
    let count = only.len();
    for (from, to) in moves.await? {
        if !only.iter().any(|chosen| to.starts_with(chosen)) {
            only.push(to);
            round.worker.direction.left_places.push(from);
        }
    }
    let has_moved = only.len() > count;
    choose(round, only).await?;
    Ok(has_moved)
}

/// Searches the folder for the recorded directory `key`, if it is no longer at its path. Fails if the search is
/// incomplete, because the directory would then count as deleted. Blocks.
fn new_place(folder: &OpenFolder, key: DirectoryKey) -> io::Result<Option<TreePath>> {
    if !folder.open(key).is_err_and(|why| why.kind() == io::ErrorKind::NotFound) {
        return Ok(None);
    }
    let noted = folder.inventory.directory(key);
    let names = Vec::from_iter(folder.inventory.files(key).keys().chain(noted.children.keys()));
    let is_it = |path: &[String]| {
        folder.disk.open_path(path, None).is_ok_and(|directory| match noted.note.identity {
            Some(identity) => folder.disk.identity(&directory) == Some(identity),
            // On a disk without identities, such as FAT, the evidence is that it has all the recorded entries.
            None => !names.is_empty() && names.iter().all(|name| directory.status_of(name).is_ok()),
        })
    };
    let mut found = None;
    let outcome = search(&folder.watcher.root, &[], |path, is_directory| {
        if !is_directory || folder.filter.hides(path) {
            return SearchStep::Pass;
        }
        found = is_it(path).then(|| composed_path(path));
        if found.is_some() { SearchStep::Found } else { SearchStep::Enter }
    });
    match outcome {
        SearchOutcome::Incomplete(why) => Err(why),
        SearchOutcome::Found | SearchOutcome::Exhausted => Ok(found),
    }
}

/// Returns the path of a sibling that has the content of the chosen file at `path`, if that file has vanished. Blocks.
fn new_name(folder: &OpenFolder, path: &[String]) -> Option<TreePath> {
    let (name, above) = path.split_last()?;
    let key = visible_directory(folder, above)?;
    let (disk_name, note) = folder.inventory.visible_files(key).find(|(disk_name, _)| composed(disk_name) == *name)?;
    let directory = folder.open(key).ok().filter(|directory| directory.status_of(disk_name).is_err())?;
    let has_content = |other: &String| {
        let Ok(Some(entry)) = DiskEntry::at(&directory, other) else { return false };
        entry.size() == note.size && entry.has_digest(&directory, other, note.digest).unwrap_or(false)
    };
    let mut names = directory.names().ok()?.into_iter().filter_map(|name| name.into_string().ok());
    let found = names.find(|other| note.size > 0 && has_content(other))?;
    Some(composed_path(&child_path(above, &found)))
}

/// Makes `only` the chosen paths, and saves them.
pub(crate) async fn choose(round: &mut RoundContext<'_>, only: Vec<TreePath>) -> Result<()> {
    {
        let folder = &mut *round.locked();
        if folder.filter.only() == only {
            return Ok(());
        }
        folder.filter.set_two_way(&only);
        folder.settings.now.options.only.clone_from(&only);
        folder.findings.revisit = ChangedPaths::everything();
    }
    round.worker.record.options.only = only;
    round.worker.save().await
}

/// Returns the recorded directory at the chosen `path`, unless it is hidden.
pub(crate) fn visible_directory(folder: &OpenFolder, path: &[String]) -> Option<DirectoryKey> {
    let child = |above: DirectoryKey, name: &String| {
        let mut children = folder.inventory.directory(above).children.iter();
        children.find(|(disk_name, _)| composed(disk_name) == *name).map(|(_, key)| *key)
    };
    path.iter().try_fold(TOP, child).filter(|key| !folder.inventory.directory(*key).note.is_hidden)
}
