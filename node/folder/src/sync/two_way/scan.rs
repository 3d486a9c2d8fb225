//! The first phase of a round: finds the local changes.

pub(crate) mod choice;
pub(crate) mod compare;
pub(crate) mod dates;
pub(crate) mod displaced;
pub(crate) mod found;
pub(crate) mod patterns;
pub(crate) mod saved_content;
pub(crate) mod side_effects;
pub(crate) mod walk;

use std::mem;

use p2p_node_util::lock;
use p2p_node_vfs::folder_base;
use tokio::time::Instant;

use self::{
    choice::follow_local_moves,
    compare::find_changed_files,
    dates::find_new_dates,
    displaced::{examine_displaced, has_changed_silently},
    found::FoundChanges,
    patterns::{end_idle_patterns, update_patterns},
    saved_content::{keep_saved_content, track_renames, unfinished_files},
    side_effects::settle_side_effects,
    walk::{ScanScope, walk},
};
use super::{
    context::RoundContext,
    disk::child_path,
    listing::{FolderScan, WithheldEntries},
};
use crate::sync::Result;

/// Finds all changes that are due. They include whatever earlier rounds left unsaved, and so replace the list of
/// unsaved paths.
pub(crate) async fn find_all_changes(round: &mut RoundContext<'_>) -> Result<FoundChanges> {
    let has_base = recall_base(round).await;
    let found = find_changes(round).await?;
    if !found.scan.directories.is_empty() {
        let paths = found.changed.iter().map(|(index, name)| child_path(&found.scan.directories[*index].path, name));
        lock(&round.worker.save_watch).set_unsaved(paths);
    }
    Ok(FoundChanges { has_base, ..found })
}

/// Scans the paths of the order, and finds the entries that must be read.
pub(crate) async fn find_changes(round: &mut RoundContext<'_>) -> Result<FoundChanges> {
    update_patterns(round).await?;
    let began = Instant::now();
    let mut scan = list_changed(round).await?;
    // A batch round deletes nothing.
    while round.order.batch.is_none() && !scan.directories.is_empty() && follow_local_moves(round).await? {
        round.locked().must_scan = true;
        scan = list_changed(round).await?;
    }
    let mut found = FoundChanges { scan, ..FoundChanges::default() };
    if let Some(batch) = &round.order.batch {
        found.waiting = batch.later_files;
        found.has_more = batch.later_files > 0;
        found.must_yield_later = found.has_more;
    }
    if found.scan.is_whole {
        round.worker.direction.withheld = WithheldEntries::of(&found.scan.withheld);
        round.worker.direction.placeholders = found.scan.directories.iter().map(|scanned| scanned.placeholders).sum();
    }
    round.worker.check_for_damage().await;
    let differences = lock(&round.worker.view.borrow().differences).clone();
    let closed = round.order.closed.clone();
    let layout = round.snapshot.layout.clone();
    let is_background = round.order.kind.is_background();
    let is_batch = round.order.batch.is_some();
    let renames = lock(&round.worker.intake).renames.clone();
    let reported = mem::take(&mut *lock(&round.worker.inbox.renames));
    let inbox = round.worker.inbox.clone();
    let compared = round.folder.with(move |folder| {
        track_renames(folder, reported, &renames);
        find_changed_files(folder, &mut found, &closed, &inbox.writers, &layout);
        keep_saved_content(folder, &mut found, &differences, &layout);
        if is_background {
            found.unfinished = unfinished_files(folder, &found, &renames, &inbox.copies);
        }
        found.changed_slots = examine_displaced(folder, 0);
        found.yields |= found.changed_slots.iter().any(|slot| has_changed_silently(folder, *slot));
        let gone = found.scan.gone_files(&folder.inventory).count();
        // Defer deletions in a batch round: without watches, only an ordinary round can tell where a missing entry
        // has moved.
        found.has_more |= is_batch && (gone > 0 || !found.scan.gone_directories(&folder.inventory).is_empty());
        folder.findings.unsent = (found.changed.len() + found.changed_slots.len() + gone) as u64;
        Ok(found)
    });
    let found = find_new_dates(round, compared.await?).await?;
    round.search_time = round.search_time.max(began.elapsed());
    let found = settle_side_effects(round, found).await?;
    tracing::debug!(directories = found.scan.directories.len(), changed = found.changed.len(), "scanned");
    Ok(found)
}

/// Initialises a new inventory from the version that the folder came from, and returns whether there is such a
/// version.
async fn recall_base(round: &RoundContext<'_>) -> bool {
    if !round.locked().inventory.is_new() {
        return false;
    }
    let Some(id) = folder_base::identify_async(&round.worker.record.path()).await else { return false };
    let base = round.worker.direction.name.base_of(&id, &round.snapshot).await;
    base.inspect(|base| round.locked().inventory.begin_at(base, &round.snapshot.layout)).is_some()
}

async fn list_changed(round: &RoundContext<'_>) -> Result<FolderScan> {
    let mut scope = ScanScope::whole(round.snapshot.layout.clone());
    scope.distrusted.extend(round.order.closed.iter().cloned());
    let changed = round.order.changed.clone();
    let batch = round.order.batch.as_ref().map(|batch| batch.paths.clone());
    let inbox = round.worker.inbox.clone();
    let scanned = round.folder.with(move |folder| {
        if let Some(batch) = batch {
            scope.changed = batch;
        } else if !folder.must_scan {
            scope.changed = changed;
        }
        if scope.changed.is_empty() {
            return Ok(FolderScan::default());
        }
        scope.is_quick = !scope.changed.is_everything();
        let mut scan = walk(folder, &scope)?;
        scope.is_quick = false;
        if scan.is_whole && end_idle_patterns(folder, &scan) {
            scan = walk(folder, &scope)?;
        }
        // A missing entry may have moved to a directory that was not listed, or was listed before the move. If so,
        // scan again.
        let meanwhile = lock(&inbox.pending).paths.clone();
        let misses =
            scan.gone_files(&folder.inventory).next().is_some() || !scan.gone_directories(&folder.inventory).is_empty();
        if misses && !(meanwhile.is_empty() && scan.unlisted.is_empty()) {
            scope.changed.merge(meanwhile);
            scan = walk(folder, &scope)?;
        }
        folder.findings.revisit.extend(scan.unlisted.clone());
        Ok(scan)
    });
    Ok(scanned.await?)
}
