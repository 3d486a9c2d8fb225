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
    context::TwoWayRound,
    order::UserAnswer,
    record::{RecordChange, RecordIntent},
    scan::found::FoundChanges,
};
use crate::sync::{
    Result,
    plan::{GuardFacts, LossHandling},
};

impl TwoWayRound<'_> {
    pub(crate) fn guard(&mut self, losses: &FolderLosses, found: &FoundChanges) -> LossHandling {
        let worker = &mut *self.worker;
        if found.has_more || found.scan.directories.is_empty() {
            return LossHandling::Wait;
        }
        worker.vanished = losses.files.describe();
        let handling = losses.files.handling(GuardFacts {
            left: losses.left,
            deleted_lately: worker.record.deleted.count(worker.deps.fs.running_seconds()),
            is_asking: worker.record.deletions_wait,
            answer: match self.order.answer {
                Some(UserAnswer::Undo) => Some(LossHandling::Undo),
                Some(UserAnswer::Delete) => Some(LossHandling::Commit),
                _ => None,
            },
        });
        worker.record.deletions_wait = handling == LossHandling::Wait;
        worker.record.may_be_partial &= worker.record.deletions_wait;
        handling
    }

    /// Commits the changes: writes an intent to the record, publishes the version, and then marks the intent as
    /// committed.
    pub(crate) async fn commit(&mut self, mut found: FoundChanges) -> Result<Option<Receipt>> {
        let name = self.worker.direction.name.clone();
        let mut commit = name.begin(&self.order.wishes).await?;
        let now = commit.snapshot();
        if now.reader.key() != self.snapshot.reader.key()
            || !now.layout.state.seen.covers(&self.snapshot.layout.state.seen)
        {
            return Err(FsError::Changed(self.worker.record.name.clone()).into());
        }
        let layout = now.layout.clone();
        let renames = lock(&self.worker.intake).renames.clone();
        let is_complete = !found.has_more && !self.worker.record.may_be_partial;
        let counted = self.folder.with(move |folder| {
            let renamed = folder.follow_renames(&mut found, &renames, &layout);
            Ok((FolderLosses::of(&folder.record, &found.scan, &layout, is_complete), found, renamed))
        });
        let (mut losses, mut found, renamed) = counted.await?;
        if losses.count() > 0 {
            self.worker.direction.backlog.mark_incomplete();
        }
        let handling = self.guard(&losses, &found);
        if handling == LossHandling::Wait && !found.has_more && losses.count() > 0 {
            let record = &lock(&self.folder.0).record;
            losses.hold_back_checkouts(record, &mut found.scan);
            // Compute the losses again: the deletion of a file that has moved into a held-back work tree must wait
            // until its new name is sent.
            losses = FolderLosses::of(record, &found.scan, &now.layout, is_complete);
        }
        let deleted = if handling == LossHandling::Commit { losses.count() } else { 0 };
        commit.sent = found.sent;
        let mut saved = found.scan.read_paths();
        saved.retain(|path| !renamed.contains(path));
        let mut write = commit.write();
        let planned = self.folder.with(move |folder| {
            let (record, scan) = (&folder.record, &found.scan);
            // In a folder's first sync, an outdated local file must become the conflict copy.
            let yields = found.yields || !record.is_joined;
            if yields && !scan.directories.iter().any(|scanned| has_moved(record, scan, scanned)) {
                write.yield_to_base(rand::random());
            }
            let mut plan = CommitPlan::new(record, &now.layout, write, losses, handling);
            plan.keeps_metadata = folder.disk.abilities.keeps_modes && folder.disk.abilities.keeps_times;
            plan.add_found(scan);
            found.displaced.iter().for_each(|(slot, read)| plan.add_displaced(*slot, read));
            plan.add_losses();
            plan.changes.extend((!record.is_joined && !found.must_yield_later).then_some(RecordChange::Joined));
            folder.findings.revisit.extend(plan.revisit.clone());
            Ok((plan.write, plan.changes, plan.revisit))
        });
        let (write, changes, revisit) = planned.await?;
        self.worker.direction.must_store = revisit.into_iter().collect();
        let prepared = commit.prepare(write);
        let layout = prepared.layout.clone();
        let has_changes = !changes.is_empty();
        if has_changes {
            self.intend(&layout, changes).await?;
        }
        let receipt = prepared.commit().await?;
        lock(&self.worker.save_watch).note_saved(&saved);
        if has_changes {
            let noted = self.folder.with(|folder| {
                folder.record.change(RecordChange::Committed);
                Ok(())
            });
            noted.await?;
        }
        match self.order.answer {
            Some(UserAnswer::Delete) => self.worker.record.deleted.confirm(),
            _ => self.worker.record.deleted.add(deleted, self.worker.deps.fs.running_seconds()),
        }
        self.snapshot.layout = layout;
        self.snapshot.is_published = true;
        Ok(receipt)
    }

    pub(crate) async fn intend(&self, layout: &StateLayout, changes: Vec<RecordChange>) -> io::Result<()> {
        let seen = layout.state.seen.beyond(&lock(&self.folder.0).record.seen);
        let noted = self.folder.with(move |folder| {
            folder.record.change(RecordChange::Intent(Some(RecordIntent::Commit(seen, changes))));
            folder.flush(HashSet::new())
        });
        noted.await
    }
}
