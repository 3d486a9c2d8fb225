//! Makes the paths that this machine syncs (the *chosen* paths of `--only`) follow a directory that another machine has
//! moved.

use std::io;

use p2p_node_platform::FileHandle as _;
use p2p_node_util::io_reason::SkipCause;
use p2p_node_vfs::trees::{TreePath, composed_path};
use p2p_protocol::two_way::StateLayout;

use crate::sync::{
    Result,
    two_way::{
        context::RoundContext,
        disk::status_in,
        folder::OpenFolder,
        inventory::DirectoryKey,
        scan::choice::{choose, visible_directory},
    },
};

/// A directory selected by `--only` whose path in the synced state differs from its path on disk.
struct MovedChoice {
    key: DirectoryKey,
    from: TreePath,
    to: TreePath,
}

/// Adds to `--only` the paths to which other machines have moved selected directories, and returns the old paths.
pub(crate) async fn choose_new_places(round: &mut RoundContext<'_>) -> Result<Vec<TreePath>> {
    if round.worker.record.options.only.is_empty() {
        return Ok(Vec::new());
    }
    let layout = round.snapshot.layout.clone();
    let moves = round.folder.with(move |folder| {
        let mut moves = moved_choices(folder, &layout);
        moves.retain(|moved| folder.filter.has_chosen(&moved.to, false) || is_vacant(folder, moved));
        Ok(moves)
    });
    let mut old_places = Vec::new();
    let mut only = round.locked().filter.only();
    for MovedChoice { from, to, .. } in moves.await? {
        if !only.contains(&to) {
            only.push(to);
        }
        old_places.push(from);
    }
    choose(round, only).await?;
    Ok(old_places)
}

/// Removes from `--only` those `old_places` whose directories have now been moved on this disk too.
pub(crate) async fn leave_old_places(round: &mut RoundContext<'_>, old_places: &[TreePath]) -> Result<()> {
    let mut only = round.locked().filter.only();
    only.retain(|path| !old_places.contains(path) || visible_directory(&round.locked(), path).is_some());
    // An empty `--only` list would select everything.
    if only.is_empty() { Ok(()) } else { choose(round, only).await }
}

fn moved_choices(folder: &OpenFolder, layout: &StateLayout) -> Vec<MovedChoice> {
    let moved = |from: &TreePath| {
        let key = visible_directory(folder, from)?;
        let id = folder.inventory.directory(key).note.heads.first()?.id;
        let to = composed_path(&layout.path(layout.number_of(id)?));
        (to != *from).then(|| MovedChoice { key, from: from.clone(), to })
    };
    folder.filter.only().iter().filter_map(moved).collect()
}

/// Returns whether the new path is free on disk, so that selecting it sends nothing that was excluded before.
fn is_vacant(folder: &OpenFolder, moved: &MovedChoice) -> bool {
    let Some((name, above)) = moved.to.split_last() else { return false };
    match folder.disk.open_path(above, None).and_then(|above| status_in(&above, name)) {
        Ok(None) => true,
        // On a case-insensitive file system, the entry found may be the moved directory itself.
        Ok(Some(there)) => folder.open(moved.key).and_then(|own| own.status()).is_ok_and(|own| own.id == there.id),
        Err(why) => why.kind() == io::ErrorKind::NotFound,
    }
}

/// Reports and returns the directories in `--only` that were moved to a path that could not be selected. Their
/// files stay where they are.
pub(crate) fn strayed_choices(folder: &mut OpenFolder, layout: &StateLayout) -> Vec<DirectoryKey> {
    let mut strayed = moved_choices(folder, layout);
    strayed.retain(|moved| !folder.filter.has_chosen(&moved.to, false));
    for MovedChoice { from, to, .. } in &strayed {
        let why = format!("another machine has moved it to {}; move what is there out of the way", to.join("/"));
        folder.findings.unwritten += 1;
        folder.findings.skipped.insert(from.clone(), (SkipCause::Other, why));
    }
    strayed.into_iter().map(|moved| moved.key).collect()
}
