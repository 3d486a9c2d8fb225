//! Hands this machine's data to its peers before it goes away: implements `drain` and the final save at shutdown.

use std::time::Duration;

use p2p_node_cluster::copies::repair::{RepairError, drain::SiteLoss};
use p2p_node_platform::shell::command;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{SaveCheck, SaveState};
use p2p_protocol::member_list::Departure;
use tokio::{
    sync::watch::Sender,
    time::{Instant, timeout},
};

use super::{NodeStatus, unsaved_lines, with_labels};
use crate::{
    error::{Error, Result},
    health::monitor::{refresh_own_report, tell_all, tell_folders},
    report::{ConfirmedCopies, DrainReport, FriendLine},
};

/// How long a normal shutdown may spend sending its last status report.
const STOP_REPORT_TIME: Duration = Duration::from_secs(1);

impl NodeStatus<'_> {
    /// Saves the synced folders and hands this node's replicas over to its peers. With `cancel`, ends the drain so that
    /// the node accepts replicas again.
    pub async fn drain(self, cancel: bool, site_loss: SiteLoss, progress: &Sender<JobProgress>) -> Result<DrainReport> {
        let began = Instant::now();
        let repair = &self.services.repair;
        let mut report = DrainReport { draining: !cancel, ..DrainReport::default() };
        if cancel {
            repair.set_draining(false).await?;
            self.services.leaving.correct_own_note().await?;
        } else if self.services.archive.is_some() {
            return Err(Error::refused(
                "This machine is an archive, and has versions that no other machine will store",
            )
            .hint("`p2p-node ls --removed` lists them; to discard them, start the daemon with --archive=false"));
        } else if let Some(friend) = self.node.friends().list().await.into_iter().find(FriendLine::has_backup) {
            return Err(Error::refused(format!(
                "This machine keeps the backup of {}, and no other machine has it",
                friend.name
            ))
            .hint(format!(
                "once they have another backup, end the friendship with `{}`",
                command("friend rm {}", &[&friend.name])
            )));
        } else {
            // Wait for discovery, because no peers are known right after a start.
            self.services.locate.discovered().await;
            if site_loss == SiteLoss::Refused && self.is_last_of_second_site() {
                return Err(RepairError::OneSiteLeft.into());
            }
            repair.set_draining(true).await?;
            let mut handed = repair.hand_over(site_loss, progress).await?;
            report.folders = self.node.folders().list().into_iter().map(|folder| folder.name).collect();
            // Save the folders only now, because the first hand-over may have taken hours. Then hand over again,
            // because the save may leave new chunks here.
            report.unsaved = unsaved_lines(&self.save_to_leave().await);
            if !report.folders.is_empty() {
                handed = repair.hand_over(site_loss, progress).await?;
            }
            if self.node.membership().is_private() {
                self.hand_over_last_copies(&mut report, progress).await?;
            }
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

    /// Returns whether all other storing machines are at one site, which is not this machine's.
    fn is_last_of_second_site(self) -> bool {
        let locate = &self.services.locate;
        let own = locate.location(&locate.local()).site.filter(|_| self.services.store.takes_copies());
        own.is_some_and(|own| matches!(locate.other_machines_sites()[..], [only] if only != own))
    }

    /// Sends the peers any data that exists only in a pin or the outbox, and records in `report` what they still cannot
    /// read afterwards.
    async fn hand_over_last_copies(self, report: &mut DrainReport, progress: &Sender<JobProgress>) -> Result<()> {
        let fs = &self.services.fs;
        let mut forecast = self.forecast_loss([self.services.locate.local()].into(), progress).await?;
        if !forecast.endangered.is_empty() {
            for version in &forecast.endangered {
                match fs.names().hand_over(version).await {
                    Ok(true) => {}
                    Err(why) if !why.is_out_of_space() => tracing::debug!(%why, "cannot hand a version over"),
                    _ => report
                        .unsaved
                        .push(format!("{}: no other machine accepted it", fs.names().exact_reference(version))),
                }
            }
            forecast = self.forecast_loss([self.services.locate.local()].into(), progress).await?;
        }
        let only_pinned =
            |pin| format!("{pin}: it was removed, and only a pin on this machine keeps it; get it, then unpin it");
        report.unsaved.extend(forecast.lost_pins.iter().map(only_pinned));
        // If some machines are offline and nothing here is damaged, the missing files are on those machines, so this
        // drain does not report them as lost.
        if forecast.silent.is_empty() || self.report().damaged > 0 {
            let earlier = forecast.lost_history.iter().filter(|name| !forecast.lost_pins.contains(name));
            report.lost = forecast.lost_paths;
            report.lost.extend(earlier.map(|name| format!("earlier versions of {name}")));
        }
        Ok(())
    }

    async fn save_to_leave(self) -> SaveState {
        let folders = self.scan_folders(|_| true).await;
        self.save_state(&folders, None, SaveCheck::Leave).await
    }

    /// Saves and sends the last changes before shutdown. Returns a line for each folder whose changes may still exist
    /// only on this machine.
    ///
    /// # Errors
    /// Fails if such changes remain and the machine is ephemeral or drained. Any other machine sends them after its
    /// next start.
    pub async fn prepare_to_stop(self) -> Result<Vec<String>> {
        self.node.open_writes().save().await;
        if self.services.store.is_ephemeral() || self.is_drained() {
            let unsaved = unsaved_lines(&self.save_to_leave().await);
            if self.is_drained() {
                tell_folders(self.node).await;
            }
            return check_saved(&unsaved).map(|()| unsaved);
        }
        let state = self.save_briefly(None).await;
        // Send a final status report, because `what-if` on the other machines relies on it.
        if refresh_own_report(self.node) {
            let _stays_outdated = timeout(STOP_REPORT_TIME, tell_all(self.node)).await;
        }
        Ok(unsaved_lines(&state))
    }

    pub(super) fn is_drained(self) -> bool {
        self.services.catalogue.member_list().departure(&self.services.locate.local()) == Some(Departure::Drained)
    }
}

/// Turns the lines of [`DrainReport::unsaved`] into an error.
///
/// # Errors
/// Fails if `unsaved` is not empty.
pub fn check_saved(unsaved: &[String]) -> Result<()> {
    if unsaved.is_empty() {
        return Ok(());
    }
    Err(Error::failed(format!("Some changes may be only on this machine ({})", unsaved.join("; "))).hint(
        "keep this machine until another one with free space is online. For a folder, `p2p-node sync --resume DIR` \
         retries and shows what is needed, and `--stop` abandons the changes",
    ))
}
