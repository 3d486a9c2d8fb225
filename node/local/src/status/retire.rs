//! What a machine does before its disk is given up: `drain`, and the last save at its stop.

use p2p_node_folder::sync::{FolderCondition, FolderSyncError, SyncCommand, SyncedFolder};
use p2p_node_util::progress::JobProgress;
use p2p_protocol::{placement::EXTRA_CANDIDATES, roster::Departure};
use tokio::{sync::watch::Sender, time::Instant};

use super::{NodeStatus, members::with_labels, sync_line};
use crate::{
    error::{Error, Result},
    monitor::tell_folders,
    report::{ConfirmedCopies, DrainReport, SyncState},
};

impl NodeStatus<'_> {
    /// Saves the synced folders and hands this node's replicas to its peers, or with `cancel` takes replicas again.
    pub async fn drain(self, cancel: bool, progress: &Sender<JobProgress>) -> Result<DrainReport> {
        let began = Instant::now();
        let repair = &self.services.repair;
        let mut report = DrainReport { draining: !cancel, ..DrainReport::default() };
        if cancel {
            repair.set_draining(false).await?;
            self.services.leaving.correct_own_note().await?;
        } else if self.services.archive.is_some() {
            return Err(Error::refused("This machine is an archive, and has versions that no other machine takes")
                .hint("`p2p-node ls --removed` lists them; to give them up, start the daemon with --archive=false"));
        } else {
            // No peers are known right after a start.
            self.services.locate.discovered().await;
            repair.set_draining(true).await?;
            let mut handed = repair.hand_over(progress).await?;
            report.folders = self.node.folders().list().into_iter().map(|folder| folder.name).collect();
            if !report.folders.is_empty() {
                // The first hand-over may have taken hours, and a save may leave chunks here.
                report.unsaved = self.save_folders().await;
                handed = repair.hand_over(progress).await?;
            }
            report.chunks = handed.chunks;
            report.bytes = handed.bytes;
            report.replicas =
                (handed.chunks > 0).then_some(ConfirmedCopies { wanted: handed.wanted, min: handed.copies });

            tell_folders(self.node).await;
            if report.unsaved.is_empty() {
                report.awaited = with_labels(self.node, &self.services.leaving.finish_drain().await?);
            }
        }
        report.seconds = began.elapsed().as_secs_f64();
        Ok(report)
    }

    /// Saves the synced folders of an ephemeral or drained machine. Any other saves them after its next start.
    ///
    /// # Errors
    /// Fails if a change is on no other machine.
    pub async fn prepare_to_stop(self) -> Result<()> {
        if !self.services.store.is_ephemeral() && !self.is_drained() {
            return Ok(());
        }
        let unsaved = self.save_folders().await;
        if self.is_drained() {
            tell_folders(self.node).await;
        }
        check_saved(&unsaved)
    }

    pub(super) fn is_drained(self) -> bool {
        self.services.catalogue.roster().departure(&self.services.locate.local()) == Some(Departure::Drained)
    }

    /// Scans each synced folder, and returns a line for each that the other machines may not have whole.
    async fn save_folders(self) -> Vec<String> {
        let mut unsaved = Vec::new();
        for folder in self.node.folders().list() {
            let path = folder.path.clone();
            if let Err(why) = self.save_folder(folder).await {
                unsaved.push(format!("{}: {why}", path.display()));
            }
        }
        unsaved
    }

    async fn save_folder(self, mut folder: SyncedFolder) -> Result<(), String> {
        // A worker that hangs would never answer.
        if !matches!(folder.condition, FolderCondition::Failed(FolderSyncError::Stalled)) {
            let scan = self.node.folders().keep((&folder.path, folder.name), SyncCommand::default(), Sender::default());
            folder = scan.await.map_err(|why| why.to_string())?.0;
        }
        let skipped = folder.skipped.first().map(|file| format!("{}: {}", file.path, file.reason));
        let line = sync_line(&self.services.fs, folder, 0);
        match skipped {
            Some(why) => Err(why),
            None if line.pending > 0 => Err(line.summary),
            // A change that is reported after a whole scan is one that the scan has seen, or a later one.
            None if !matches!(line.state, SyncState::InStep | SyncState::Saving) => Err(line.summary),
            None if !self.is_known_elsewhere(&line.name).await => Err(FolderSyncError::Offline.to_string()),
            None => Ok(()),
        }
    }

    /// Returns whether a storing machine confirms this one's last version of a name, if it has made any.
    async fn is_known_elsewhere(self, name: &str) -> bool {
        let fs = &self.services.fs;
        let shared = fs.writable(name);
        let own = shared.versions().filter(|version| version.publisher == fs.local());
        let Some(last) = own.max_by_key(|version| version.version) else { return true };
        let mut peers = self.services.locate.ranked(&last.key().address(), 1 + EXTRA_CANDIDATES).await;
        peers.retain(|peer| *peer != fs.local());
        self.services.catch_up.confirm(last, peers, 1).await.copies > 0
    }
}

/// Turns the lines of [`DrainReport::unsaved`] into an error.
///
/// # Errors
/// Fails if there is any.
pub fn check_saved(unsaved: &[String]) -> Result<()> {
    if unsaved.is_empty() {
        return Ok(());
    }
    Err(Error::failed(format!("Some changes may be only on this machine ({})", unsaved.join("; ")))
        .hint("`p2p-node sync --resume DIR` tries again and says what is needed, and `--stop` gives them up"))
}
