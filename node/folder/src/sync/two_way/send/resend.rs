//! Resends files from a two-way folder that the store has lost, so that data can be recovered from any machine that
//! still has it.
//!
//! Resending has to recreate exactly the same chunks. This fails for a file's lost root chunk if the time or mode on
//! disk differs from the stored value, and the name must then be removed and added again. If the two-way state is lost
//! and is no longer in memory, the user must run `sync --confirm`.

use std::collections::HashSet;

use p2p_node_content::{inspect::LostFiles, scanner::companion_endings};
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::trees::composed_path;
use p2p_protocol::{catalogue::Publication, chunker::ChunkerKind};

use crate::sync::{
    Result,
    changes::ChangedPaths,
    loss_watch::LossSigns,
    two_way::{
        context::RoundContext,
        disk::child_path,
        listing::FolderScan,
        read::{EntryToRead, chunker, read_entries},
        scan::walk::{ScanScope, walk},
    },
};

/// Checks for lost chunks if a check is due, and repairs them from the folder's files. A failure does not stop
/// other work.
pub(crate) async fn resend_lost(round: &mut RoundContext<'_>) {
    let deps = &round.worker.deps;
    if !round.order.changed.is_everything() || !round.locked().inventory.is_joined {
        return;
    }
    let signs = LossSigns::now(deps);
    if !signs.are_new_since(round.worker.losses_checked.as_ref()) || !signs.can_be_checked(deps) {
        return;
    }
    let Some(versions) = deps.fs.writer().two_way_versions(&round.worker.record.name) else { return };
    round.worker.losses_checked = Some(signs);
    if let Err(error) = repair(round, versions.current()).await {
        tracing::warn!("Cannot send the lost files of {} again: {error}", round.worker.record.name);
    }
}

async fn repair(round: &RoundContext<'_>, version: &Publication) -> Result<()> {
    let name = &round.worker.direction.name;
    let fs = &round.worker.deps.fs;
    if fs.is_whole(version).await? {
        return Ok(());
    }
    let scope = ScanScope { distrusted: ChangedPaths::everything(), ..ScanScope::whole(round.snapshot.layout.clone()) };
    let scan = &round.folder.with(move |folder| walk(folder, &scope)).await?;
    // A file reproduces its chunks only with the chunker that it was stored with, and earlier releases used the
    // standard chunker.
    let mut all_cuts = vec![chunker(round), ChunkerKind::default()];
    all_cuts.dedup();
    for cuts in all_cuts {
        let entries = entries_with(&name.repair_directories(version).await?, scan);
        let to_read = |file: &(usize, String)| EntryToRead::scanned(scan, file);
        // Each `read` call stops at a deadline, but always finishes at least one entry.
        let mut done = 0;
        while done < entries.len() {
            let (read, _) =
                read_entries(round, scan, entries[done..].iter().map(to_read).collect(), true, cuts).await?;
            done += read.len();
        }
        if fs.is_whole(version).await? {
            return Ok(());
        }
    }
    fs.repair_manifest(version).await?;
    Ok(())
}

/// Returns the scanned entries that contain a lost file, or all entries if the list of lost files is truncated.
fn entries_with(lost: &LostFiles, scan: &FolderScan) -> Vec<(usize, String)> {
    let mut paths = HashSet::new();
    for path in &lost.paths {
        let path = composed(path);
        // Add the paths of the enclosing entries too: a whole repository is one entry, and so is a database with its
        // logs.
        paths.extend(path.match_indices('/').map(|(end, _)| path[..end].to_owned()));
        paths.extend(companion_endings().filter_map(|ending| path.strip_suffix(ending)).map(str::to_owned));
        paths.insert(path.into_owned());
    }
    let is_cut_short = lost.count > lost.paths.len() as u64;
    let mut entries = Vec::new();
    for (index, directory) in scan.directories.iter().enumerate() {
        for name in directory.files.keys() {
            if is_cut_short || paths.contains(&composed_path(&child_path(&directory.path, name)).join("/")) {
                entries.push((index, name.clone()));
            }
        }
    }
    entries
}
