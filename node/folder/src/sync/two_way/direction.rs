//! Turns commands and file changes into rounds of two-way sync, and reports the outcome of each round to the worker.

pub(crate) mod commands;
pub(crate) mod opening;
pub(crate) mod options;

use std::{collections::HashSet, mem, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use p2p_node_util::{io_reason::SkippedList, lock};
use p2p_node_vfs::{FsError, PublishError};
use tokio::time::Instant;

use super::{
    backlog::{BacklogBatch, SendBacklog},
    context::{RoundContext, TwoWayRounds, TwoWayWorker},
    order::TwoWayOrder,
    plan::modes::mode_warnings,
    round::{self, FinishedRound, RoundRemainder, TwoWayOutcome},
    scan::displaced::MIN_STAY,
};
use crate::sync::{
    FolderCondition, FolderSyncError, Result, RoundReport,
    changes::ChangedPaths,
    network_mark::mark_of,
    schedule::{RoundPace, WorkLeft},
    worker::{DueChanges, RoundCause, RoundEnd, RoundRequest, SyncDirection},
};

/// When the name has grown by this many chunks, the next commit is prepared in the background. Less growth delays a
/// save by under a second.
const WARM_UP_CHUNKS: u64 = 20_000;

impl SyncDirection for TwoWayRounds {
    /// The quiet period is longer than a program takes to save a file in several steps.
    const PACE: RoundPace = RoundPace {
        quiet: Duration::from_millis(500),
        max_wait: Duration::from_secs(2),
        burst: 30,
        retry_pause: MIN_STAY,
    };

    fn answer<'a>(worker: &'a mut TwoWayWorker, request: &RoundRequest) -> BoxFuture<'a, Result<RoundReport>> {
        worker.answer(request.command.clone(), request.progress.clone()).boxed()
    }

    fn follow(worker: &mut TwoWayWorker, cause: RoundCause) -> BoxFuture<'_, ()> {
        let mut order = match cause {
            // While deletions await confirmation, scan after each new version too: if it deletes the same files, the
            // question is moot.
            RoundCause::Version if !worker.record.deletions_wait() => TwoWayOrder::background(),
            RoundCause::Version | RoundCause::Changes => worker.due_order(),
        };
        async move { drop(worker.run_round(&mut order).await) }.boxed()
    }
}

/// Returns whether a round has failed only because the folder or its stored name changed while it ran.
fn is_concurrent_change(why: &FolderSyncError) -> bool {
    matches!(why, FolderSyncError::Tree(FsError::Changed(_) | FsError::Publish(PublishError::Outdated(_))))
}

fn finished(outcome: &Result<TwoWayOutcome>) -> Option<&FinishedRound> {
    if let Ok(TwoWayOutcome::Finished(finished)) = outcome { Some(finished) } else { None }
}

/// Returns whether a round has deferred files to the next one.
fn has_more(outcome: &Result<TwoWayOutcome>) -> bool {
    finished(outcome).is_some_and(|finished| finished.remainder == RoundRemainder::Files)
}

impl TwoWayWorker {
    /// Takes all due changes, and the next batch of the backlog. The batch includes the new changes, so that a new save
    /// does not wait for the whole backlog.
    fn take_changes_and_batch(&mut self) -> (DueChanges, Option<BacklogBatch>) {
        let new = self.take_new_changes();
        let mut reported = new.paths.clone();
        reported.extend(self.direction.unread.keys().cloned());
        let batch = self.direction.backlog.next_batch(&reported);
        (self.with_older_changes(new), batch)
    }

    /// Returns the parameters for a round that examines everything that is due.
    fn due_order(&mut self) -> TwoWayOrder {
        let (mut due, batch) = self.take_changes_and_batch();
        due.paths.extend(self.direction.unread.keys().cloned());
        if self.record.deletions_wait() {
            due.paths = ChangedPaths::everything();
        }
        if due.is_retry {
            self.direction.failed.clear();
        }
        TwoWayOrder { batch, ..due.into() }
    }

    /// Runs a round, updates the folder's status, and schedules the next round.
    pub(crate) async fn run_round(&mut self, order: &mut TwoWayOrder) -> Result<TwoWayOutcome> {
        let began = Instant::now();
        tracing::debug!(name = self.record.name, scans_all = order.changed.is_everything(), "a round begins");
        lock(&self.save_watch).follow(&order.progress);
        let is_first = self.record.version.is_none();
        let is_two_way = self.deps.fs.writer().two_way_versions(&self.record.name).is_some();
        order.wishes.founds |= is_first && (!is_two_way || self.record.base.is_some());
        order.wishes.encrypts = self.record.options.encrypt;
        order.wishes.replicas = self.record.copies_to_ask_for(!is_two_way);
        let outcome = match is_two_way || order.wishes.founds {
            true => self.round(order).await,
            false => Ok(TwoWayOutcome::Ahead),
        };

        let finished = finished(&outcome);
        // Discard the backlog, because the batch that this round took from it may not have been saved.
        if finished.is_none() {
            self.direction.backlog = SendBacklog::default();
        }
        let remainder = finished.map(|finished| finished.remainder);
        let is_done = matches!(remainder, Some(RoundRemainder::Nothing | RoundRemainder::Versions));
        if !is_done {
            self.revisit.merge(order.changed.clone());
        }
        let has_displaced =
            self.direction.loaded.as_ref().is_some_and(|(inventory, _)| !inventory.displaced.is_empty());
        let pending = self.view.borrow().pending;
        let is_calm = !has_displaced && pending == 0 && self.revisit.is_empty();
        let left = match remainder {
            Some(RoundRemainder::Files) => WorkLeft::More,
            Some(RoundRemainder::Nothing) if is_calm => WorkLeft::Nothing,
            _ => WorkLeft::Retry,
        };
        let mut condition = match &outcome {
            Err(why) if is_concurrent_change(why) => FolderCondition::Saving,
            Err(why) => FolderCondition::Failed(why.clone()),
            Ok(TwoWayOutcome::Unrelated) => FolderCondition::BegunAnew,
            Ok(TwoWayOutcome::Ahead) => FolderCondition::Ahead,
            Ok(_) if self.record.deletions_wait() && self.vanished.count > 0 => {
                FolderCondition::DeletionsWait(self.vanished.clone())
            }
            Ok(_) if pending > self.view.borrow().skipped.len() as u64 || !is_done => FolderCondition::Saving,
            Ok(_) => FolderCondition::InStep,
        };
        if let (FolderCondition::Saving | FolderCondition::InStep, Some(withheld)) =
            (&condition, &self.direction.withheld)
        {
            condition = FolderCondition::Withholds(withheld.clone());
        }
        self.end_round(RoundEnd {
            began,
            has_scanned_all: order.changed.is_everything() && order.batch.is_none(),
            has_version: finished.is_some_and(|finished| finished.receipt.is_some()),
            has_failed: outcome.is_err(),
            has_received: finished.is_some_and(|finished| finished.has_received),
            left,
            condition,
        });
        outcome
    }

    async fn round(&mut self, order: &mut TwoWayOrder) -> Result<TwoWayOutcome> {
        if order.wishes.founds {
            self.deps.fs.names().check_joined().await?;
        }
        let snapshot = match self.direction.name.snapshot(&order.wishes).await {
            Ok(snapshot) => snapshot,
            Err(_) if self.record.version.is_some() && self.direction.name.has_lost_every_state().await => {
                return Err(FolderSyncError::Lost(self.record.name.clone()));
            }
            Err(why) => return Err(self.deps.explain(why.into())),
        };
        tracing::debug!(is_partial = snapshot.is_partial, "merged the versions");
        self.view.send_modify(|view| view.unmerged.clone_from(&snapshot.unmerged));
        let folder = self.open(order.may_begin).await?;
        if self.direction.backlog.is_given_up() {
            order.batch = None;
        }
        if order.changed.is_empty() && !lock(&folder.0).must_scan {
            lock(&folder.0).findings.skipped = self.direction.unread.clone();
        }
        let outcome = round::run(&mut RoundContext::new(self, &folder, order, snapshot)).await;
        if self.record.two_way().is_stranger && finished(&outcome).is_some() {
            self.record.two_way().is_stranger = false;
            lock(&folder.0).settings.now.network = Some(mark_of(&self.deps));
        }
        // After a disk error, discard the in-memory inventory: only the inventory file and the disk can show how far a
        // step got.
        let is_sound = !matches!(outcome, Err(FolderSyncError::Disk(_)));
        let is_stale = is_sound && lock(&self.deps.stale_inventories).remove(&self.record.path());
        let closed = folder.with(move |folder| {
            if folder.inventory.is_new() {
                folder.disk.remove_private();
            } else if is_sound {
                folder.flush(HashSet::new())?;
                if is_stale {
                    folder.inventory.rewrite()?;
                }
                folder.inventory.close()?;
            }
            let inventory = mem::take(&mut folder.inventory);
            Ok((
                (is_sound && !inventory.is_new()).then_some(inventory),
                folder.disk.abilities,
                mem::take(&mut folder.findings),
                folder.must_scan,
            ))
        });
        let (inventory, abilities, findings, must_scan) = closed.await?;
        self.direction.backlog.end_round(&findings);
        if !order.changed.is_empty() || findings.unsent > 0 {
            self.direction.unsent = findings.unsent;
        }
        if findings.has_changed_link {
            self.schedule.hasten_scan();
        }
        if findings.has_displaced {
            self.schedule.hasten_retry(Instant::now());
        }
        let mut skipped = SkippedList::default();
        for (path, (cause, reason)) in findings.skipped {
            skipped.push(self.record.path().join(path.join("/")).to_string_lossy().into_owned(), reason, cause);
        }
        self.view.send_modify(|view| {
            view.skipped = skipped.entries.into();
            view.takes_all_names = abilities.names.is_unrestricted();
            view.pending = self.direction.unsent + findings.unwritten;
            view.has_unsent = self.direction.unsent > 0 || !self.direction.unread.is_empty();
            if let Some(inventory) = &inventory {
                view.conflicts = inventory.directories.values().map(|noted| noted.conflicts).sum();
                view.mode_warnings = mode_warnings(inventory, &self.record.path());
            }
        });
        self.revisit.merge(findings.revisit);
        self.direction.must_scan = must_scan;
        self.direction.loaded = inventory.map(|inventory| (inventory, abilities));

        let has_more = has_more(&outcome);
        let outcome = outcome.map_err(|why| self.deps.explain(why))?;
        if let Some(versions) = self.deps.fs.writer().two_way_versions(&self.record.name) {
            self.record.version = Some(versions.current().version);
            self.record.time_milliseconds = versions.current().time_milliseconds;
            if !has_more && versions.current().chunks.abs_diff(self.direction.warm_chunks) >= WARM_UP_CHUNKS {
                self.direction.warm_chunks = versions.current().chunks;
                self.direction.name.warm_up();
            }
        }
        self.save().await?;
        Ok(outcome)
    }
}
