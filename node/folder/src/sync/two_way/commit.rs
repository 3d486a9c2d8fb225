//! The fourth phase of a round: publishes the stored changes and the deletions as a version.

pub(crate) mod losses;
pub(crate) mod plan;

use std::{collections::HashSet, io};

use p2p_node_util::lock;
use p2p_node_vfs::{FsError, Receipt};
use p2p_protocol::two_way::StateLayout;

use self::{
    losses::FolderLosses,
    plan::{CommitPlan, has_moved},
};
use super::{
    context::RoundContext,
    inventory::{InventoryChange, InventoryIntent},
    order::UserAnswer,
    scan::{found::FoundChanges, saved_content::follow_renames},
    send::StoredChanges,
};
use crate::sync::{
    Result,
    plan::{GuardFacts, LossHandling},
    record::DeletionState,
};

/// The result of the sending half of a round.
#[derive(Default)]
pub(crate) struct CommittedChanges {
    pub(crate) receipt: Option<Receipt>,
    /// Whether changes were deferred to the next round.
    pub(crate) has_more: bool,
    /// Whether the round has listed any directory.
    pub(crate) has_looked: bool,
}

fn guard(round: &mut RoundContext<'_>, losses: &FolderLosses, found: &FoundChanges) -> LossHandling {
    let worker = &mut *round.worker;
    if found.has_more || found.scan.directories.is_empty() {
        return LossHandling::Wait;
    }
    worker.vanished = losses.files.describe();
    let handling = losses.files.handling(GuardFacts {
        left: losses.left,
        deleted_lately: worker.record.deleted.count(worker.deps.fs.names().running_seconds()),
        is_asking: worker.record.deletions_wait(),
        answer: match round.order.answer {
            Some(UserAnswer::Undo) => Some(LossHandling::Undo),
            Some(UserAnswer::Delete) => Some(LossHandling::Commit),
            _ => None,
        },
    });
    worker.record.hold_deletions(handling == LossHandling::Wait);
    handling
}

/// Commits the changes: writes an intent to the inventory, publishes the version, and then marks the intent as
/// committed.
pub(crate) async fn commit(round: &mut RoundContext<'_>, stored: StoredChanges) -> Result<CommittedChanges> {
    let StoredChanges { mut found, displaced, sent } = stored;
    let FoundChanges { waiting, has_more, .. } = found;
    let has_looked = !found.scan.directories.is_empty();
    tracing::debug!(waiting, "stored the files");
    let name = round.worker.direction.name.clone();
    let mut commit = name.begin(&round.order.wishes).await?;
    let now = commit.snapshot();
    if now.reader.key() != round.snapshot.reader.key()
        || !now.layout.state.seen.covers(&round.snapshot.layout.state.seen)
    {
        return Err(FsError::Changed(round.worker.record.name.clone()).into());
    }
    let layout = now.layout.clone();
    let renames = lock(&round.worker.intake).renames.clone();
    let is_complete = !found.has_more && round.worker.record.deletions != DeletionState::WaitingInCopy;
    let counted = round.folder.with(move |folder| {
        let renamed = follow_renames(folder, &mut found, &renames, &layout);
        Ok((FolderLosses::of(&folder.inventory, &found.scan, &layout, is_complete), found, renamed))
    });
    let (mut losses, mut found, renamed) = counted.await?;
    if losses.count() > 0 {
        round.worker.direction.backlog.mark_incomplete();
    }
    let handling = guard(round, &losses, &found);
    if handling == LossHandling::Wait && !found.has_more && losses.count() > 0 {
        let inventory = &round.locked().inventory;
        losses.hold_back_checkouts(inventory, &mut found.scan);
        // Compute the losses again: the deletion of a file that has moved into a held-back work tree must wait
        // until its new name is sent.
        losses = FolderLosses::of(inventory, &found.scan, &now.layout, is_complete);
    }
    let deleted = if handling == LossHandling::Commit { losses.count() } else { 0 };
    commit.sent = sent;
    let mut saved = found.scan.read_paths();
    saved.retain(|path| !renamed.contains(path));
    let mut write = commit.write();
    let planned = round.folder.with(move |folder| {
        let (inventory, scan) = (&folder.inventory, &found.scan);
        // In a folder's first sync, an outdated local file must become the conflict copy.
        let yields = found.yields || !inventory.is_joined;
        if yields && !scan.directories.iter().any(|scanned| has_moved(inventory, scan, scanned)) {
            write.yield_to_base(rand::random());
        }
        let mut plan = CommitPlan::new(inventory, &now.layout, write, losses, handling);
        plan.keeps_metadata = folder.disk.abilities.keeps_modes && folder.disk.abilities.keeps_times;
        plan.add_found(scan);
        displaced.iter().for_each(|(slot, read)| plan.add_displaced(*slot, read));
        plan.add_losses();
        plan.changes.extend((!inventory.is_joined && !found.must_yield_later).then_some(InventoryChange::Joined));
        folder.findings.revisit.extend(plan.revisit.clone());
        Ok((plan.write, plan.changes, plan.revisit))
    });
    let (write, changes, revisit) = planned.await?;
    round.worker.direction.must_store = revisit.into_iter().collect();
    let prepared = commit.prepare(write);
    let layout = prepared.layout.clone();
    let has_changes = !changes.is_empty();
    if has_changes {
        intend(round, &layout, changes).await?;
    }
    let receipt = prepared.commit().await?;
    lock(&round.worker.save_watch).note_saved(&saved);
    if has_changes {
        let noted = round.folder.with(|folder| {
            folder.inventory.change(InventoryChange::Committed);
            Ok(())
        });
        noted.await?;
    }
    match round.order.answer {
        Some(UserAnswer::Delete) => round.worker.record.deleted.confirm(),
        _ => round.worker.record.deleted.add(deleted, round.worker.deps.fs.names().running_seconds()),
    }
    round.snapshot.layout = layout;
    round.snapshot.is_published = true;
    tracing::debug!(is_news = receipt.is_some(), "committed");
    let folder = &mut *round.locked();
    folder.findings.unsent = waiting + round.worker.busy.paths().len() as u64;
    folder.must_scan &= has_more;
    if has_more {
        lock(&round.worker.inbox.pending).closed.extend(round.order.closed.iter().cloned());
    }
    Ok(CommittedChanges { receipt, has_more, has_looked })
}

async fn intend(round: &RoundContext<'_>, layout: &StateLayout, changes: Vec<InventoryChange>) -> io::Result<()> {
    let seen = layout.state.seen.beyond(&round.locked().inventory.seen);
    let noted = round.folder.with(move |folder| {
        folder.inventory.change(InventoryChange::Intent(Some(InventoryIntent::Commit(seen, changes))));
        folder.flush(HashSet::new())
    });
    noted.await
}
