//! What a machine does before its disk is given up: `drain`, and the last save at its stop.

use futures::TryStreamExt as _;
use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_folder::sync::{FolderCondition, FolderSyncError, SyncCommand, SyncedFolder};
use p2p_node_fs::LossForecast;
use p2p_node_util::progress::JobProgress;
use p2p_protocol::{catalogue::Publication, placement::EXTRA_CANDIDATES, roster::Departure};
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
            if self.node.membership().is_private() {
                self.hand_over_last_copies(&mut report, progress).await?;
            }
            report.unsaved.extend(self.stuck_writes());
            let local = self.services.locate.local().to_string();
            let backups = self.node.backups().list().into_iter().filter(|backup| backup.peer_id == local);
            report.backups = backups.map(|backup| backup.name).collect();
            report.devices = self.node.logins().list().into_iter().map(|login| login.label).collect();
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

    /// Sends what only a pin or the outbox has, and names what the other machines cannot read after that.
    async fn hand_over_last_copies(self, report: &mut DrainReport, progress: &Sender<JobProgress>) -> Result<()> {
        let fs = &self.services.fs;
        let mut forecast = self.forecast_leaving(progress).await?;
        if !forecast.endangered.is_empty() {
            for version in &forecast.endangered {
                match fs.hand_over(version).await {
                    Ok(true) => {}
                    Err(why) if !why.is_out_of_space() => tracing::debug!(%why, "cannot hand a version over"),
                    _ => report.unsaved.push(format!("{}: no other machine takes it", fs.exact_reference(version))),
                }
            }
            forecast = self.forecast_leaving(progress).await?;
        }
        let only_pinned = |pin| format!("{pin}: it was removed, and only a pin here keeps it; get it, and unpin it");
        report.unsaved.extend(forecast.lost_pins.iter().map(only_pinned));
        // Otherwise they are on the machines that are off, and none was this one's to hand over.
        if forecast.silent.is_empty() || self.report().damaged > 0 {
            let earlier = forecast.lost_history.iter().filter(|name| !forecast.lost_pins.contains(name));
            report.lost = forecast.lost_paths;
            report.lost.extend(earlier.map(|name| format!("earlier versions of {name}")));
        }
        Ok(())
    }

    async fn forecast_leaving(self, progress: &Sender<JobProgress>) -> Result<LossForecast> {
        let services = self.services;
        let finder = HolderFinder::new(services.transfer.clone(), services.locate.clone());
        Ok(services.fs.what_if([services.locate.local()].into(), finder, progress).await?)
    }

    fn stuck_writes(self) -> Vec<String> {
        self.report().unpublished.stuck.iter().map(|(name, why)| format!("{name}: {why}")).collect()
    }

    /// Returns a line for each name that this machine has written since its drain, unless another machine has it.
    async fn unsent_since_drain(self) -> Result<Vec<String>> {
        let fs = &self.services.fs;
        let drained = self.services.catalogue.roster().lock().note(&fs.local()).map_or(0, |note| note.time);
        let mut currents = fs.known_names().await;
        let mut unsent = self.stuck_writes();
        if unsent.is_empty() && self.report().unpublished.writes > 0 {
            unsent.push("the last writes through a drive, a mount or restic".to_owned());
        }
        while let Some(current) = currents.try_next().await? {
            // The terms tell it also if the clock was set back.
            let terms = current.terms();
            let may_be_unsent =
                terms.is_uncopied || terms.is_provisional || current.time_milliseconds / 1000 >= drained;
            if current.publisher == fs.local()
                && may_be_unsent
                && !(self.is_confirmed(&current).await && fs.hand_over(&current).await.unwrap_or(false))
            {
                unsent.push(format!("{}: no other machine confirms it", fs.short_reference(&current)));
            }
        }
        Ok(unsent)
    }

    /// Saves the synced folders of an ephemeral or drained machine. Any other saves them after its next start.
    ///
    /// # Errors
    /// Fails if a change is on no other machine.
    pub async fn prepare_to_stop(self) -> Result<()> {
        if !self.services.store.is_ephemeral() && !self.is_drained() {
            return Ok(());
        }
        let mut unsaved = self.save_folders().await;
        if self.is_drained() {
            unsaved.extend(self.unsent_since_drain().await?);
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

    async fn save_folder(self, folder: SyncedFolder) -> Result<(), String> {
        let name = folder.name.clone();
        self.scan_folder(folder).await?;
        if self.is_known_elsewhere(&name).await { Ok(()) } else { Err(FolderSyncError::Offline.to_string()) }
    }

    /// Scans a synced folder, and says why if its version lacks a change after that.
    pub(crate) async fn scan_folder(self, mut folder: SyncedFolder) -> Result<(), String> {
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
            None => Ok(()),
        }
    }

    /// Returns whether a storing machine confirms this one's last version of a name, if it has made any.
    async fn is_known_elsewhere(self, name: &str) -> bool {
        let fs = &self.services.fs;
        let shared = fs.writable(name);
        let own = shared.versions().filter(|version| version.publisher == fs.local());
        let Some(last) = own.max_by_key(|version| version.version) else { return true };
        self.is_confirmed(last).await
    }

    async fn is_confirmed(self, version: &Publication) -> bool {
        let mut peers = self.services.locate.ranked(&version.key().address(), 1 + EXTRA_CANDIDATES).await;
        peers.retain(|peer| *peer != self.services.fs.local());
        self.services.catch_up.confirm(version, peers, 1).await.copies > 0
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
    Err(Error::failed(format!("Some changes may be only on this machine ({})", unsaved.join("; "))).hint(
        "keep this machine until another one with room is on. For a folder, `p2p-node sync --resume DIR` tries again \
         and says what is needed, and `--stop` gives them up",
    ))
}
