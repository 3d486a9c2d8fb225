//! Turns a command into rounds of two-way sync.

use p2p_node_content::scanner::HoldCause;
use p2p_node_util::{progress::JobProgress, wording::first_few};
use tokio::sync::watch;

use super::{finished, has_more, is_concurrent_change};
use crate::sync::{
    FolderCondition, FolderSyncError, Result, RoundReport, SyncCommand, SyncDecision,
    changes::ChangedPaths,
    two_way::{
        backlog::SendBacklog,
        context::TwoWayWorker,
        order::{TwoWayOrder, UserAnswer},
        round::TwoWayOutcome,
    },
};

impl TwoWayWorker {
    /// Runs rounds for a command until the folder is in sync, or no further progress is possible.
    pub(super) async fn answer(
        &mut self,
        command: SyncCommand,
        progress: watch::Sender<JobProgress>,
    ) -> Result<RoundReport> {
        // Interpret the command before applying its options. A confirmation answers the question that the user saw, and
        // new options may raise a different one.
        let mut order = TwoWayOrder { progress, ..self.order_of(&command) };
        self.direction.takes_over = self.is_takeover(&command);
        // Discard the backlog, because the command's options may change what a scan finds.
        self.direction.backlog = SendBacklog::default();
        let notes = self.set_options(command.options.clone()).await?;
        let has_stranded = !notes.is_empty();
        let mut report = RoundReport { notes, ..RoundReport::default() };
        self.set_paused(command.paused);
        if self.record.is_saved() {
            self.save().await?;
        }
        if self.record.is_paused() {
            return Ok(report);
        }
        if self.record.version.is_none() {
            // The stored folder may have patterns or a key that this machine has not heard of.
            self.deps.fs.names().check_joined().await?;
        }
        self.deps.fs.names().refresh(std::slice::from_ref(&self.record.name)).await;
        let is_unknown = self.deps.fs.names().named(&self.record.name).active().next().is_none();
        if self.record.version.is_none() && is_unknown {
            report.notes.push(format!("created {}; no connected machine had it", self.record.name));
            report.warnings.extend(self.namesake_warning());
        }
        // If the name already exists with other files, the folder instead goes on to ask whether to merge the two.
        if self.direction.takes_over && is_unknown {
            order.wishes.founds = true;
            order.answer = Some(UserAnswer::GoOn);
        }
        self.losses_checked = None;
        let mut repeats = 0;
        loop {
            self.direction.failed.clear();
            let (due, batch) = self.take_changes_and_batch();
            order.closed = due.closed;
            order.batch = batch;
            let outcome = self.run_round(&mut order).await;
            // The user's consent to send withheld files does not cover patterns that arrive later.
            order.answer.take_if(|answer| matches!(answer, UserAnswer::Send(_)));
            let is_overtaken = match &outcome {
                Ok(TwoWayOutcome::Finished(_)) => !self.revisit.is_empty() && !self.record.deletions_wait(),
                Ok(_) => false,
                Err(why) => is_concurrent_change(why),
            };
            let has_more = has_more(&outcome);
            report.receipt = finished(&outcome).and_then(|finished| finished.receipt.clone()).or(report.receipt);
            repeats += usize::from(!has_more);
            if !has_more && (!is_overtaken || repeats > MAX_REPEATS) {
                if !self.record.deletions_wait() {
                    report.notes.extend(self.missing_choices().await);
                }
                report.withheld = self.inbox.filter.withheld_repositories();
                match self.direction.placeholders {
                    0 => {}
                    1 => report.notes.push("not included: 1 online-only item".to_owned()),
                    count => report.notes.push(format!("not included: {count} online-only items")),
                }
                // If the report names unsent files that are now excluded, return it even on failure. An error would
                // lose those names, and the folder's status shows the failure anyway.
                return if has_stranded { Ok(report) } else { outcome.map(|_| report) };
            }
        }
    }

    /// Returns whether a command confirms moving the folder from another network. For a new folder, that is the only
    /// thing a confirmation can mean.
    fn is_takeover(&self, command: &SyncCommand) -> bool {
        let is_foreign =
            matches!(self.view.borrow().condition, FolderCondition::Failed(FolderSyncError::OtherNetwork(_)));
        command.decision == SyncDecision::Confirm && (is_foreign || !self.record.is_saved())
    }

    /// Returns a warning if a name is created while some machines are offline, because they may have created the same
    /// name.
    fn namesake_warning(&self) -> Option<String> {
        /// Maximum number of machines that the warning lists.
        const MAX_NAMED: usize = 3;
        let fs = &self.deps.fs;
        let absent = fs.trees().attendance().absent_members();
        let away = match absent.len() {
            0 if fs.trees().attendance().is_all_connected() => return None,
            0 => "Some machines".to_owned(),
            _ => first_few(absent.iter().map(|peer| fs.names().machine_name(peer)), MAX_NAMED),
        };
        Some(format!(
            "{away} could not be reached. If a different folder is synced as {} there, the two will be merged when \
             the machines connect. To keep them separate, stop syncing this one now and sync it under another name.",
            self.record.name
        ))
    }

    /// Returns the round parameters for a command. A confirmation applies only to the question that the folder's status
    /// currently shows.
    fn order_of(&self, command: &SyncCommand) -> TwoWayOrder {
        let mut order = TwoWayOrder {
            changed: ChangedPaths::everything(),
            may_begin: !self.record.is_saved(),
            has_consent: command.yes,
            answer: (command.decision == SyncDecision::Undo).then_some(UserAnswer::Undo),
            ..TwoWayOrder::default()
        };
        // An earlier `--confirm` raised the question that `--yes` now answers, so its permission to begin still
        // applies.
        order.may_begin |=
            matches!(self.view.borrow().condition, FolderCondition::Failed(FolderSyncError::Differs { .. }))
                && command.yes;
        let condition = self.view.borrow().two_way_condition(&self.deps.fs);
        if self.is_takeover(command) {
            return order;
        }
        if command.decision == SyncDecision::Confirm || command.yes && matches!(condition, FolderCondition::BegunAnew) {
            match condition {
                FolderCondition::Removed | FolderCondition::BegunAnew => {
                    order.wishes.founds = self.deps.fs.writer().two_way_versions(&self.record.name).is_none();
                    order.answer = Some(UserAnswer::GoOn);
                }
                FolderCondition::Failed(
                    FolderSyncError::Missing(_)
                    | FolderSyncError::NoRecord(_)
                    | FolderSyncError::DamagedRecord(_)
                    | FolderSyncError::Differs { .. },
                ) => order.may_begin = true,
                FolderCondition::Failed(FolderSyncError::Lost(_)) => {
                    order.wishes.replaces_heads = true;
                    order.answer = Some(UserAnswer::GoOn);
                }
                FolderCondition::Ahead => order.answer = Some(UserAnswer::GoOn),
                FolderCondition::Withholds(withheld) => order.answer = Some(UserAnswer::Send(withheld.cause)),
                FolderCondition::InStep if self.view.borrow().obeys_syncthing => {
                    order.answer = Some(UserAnswer::Send(HoldCause::Syncthing));
                }
                FolderCondition::Unmerged(..) => order.wishes.replaces_heads = true,
                _ => order.answer = Some(UserAnswer::Delete),
            }
        }
        order
    }

    /// Returns a note for each `--only` path that exists neither on disk nor in the store.
    async fn missing_choices(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for path in self.record.options.only.iter().map(|path| path.join("/")) {
            if !tokio::fs::try_exists(self.record.path().join(&path)).await.unwrap_or(true) {
                notes.push(format!("{} does not contain {path} yet", self.record.name));
            }
        }
        notes
    }
}

/// How many times a command repeats its round while the folder or its stored name keeps changing concurrently.
const MAX_REPEATS: usize = 3;
