//! Implements `what-if`, which predicts the consequences of losing the given machines.

use std::collections::BTreeSet;

use futures::future::join_all;
use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{FsError, LossForecast, SaveCheck, SaveState};
use p2p_protocol::{PeerId, site::Site};
use tokio::sync::watch::Sender;

use super::{
    NodeStatus,
    members::{resolve_peers, with_labels},
};
use crate::{
    error::{Error, Result},
    health::monitor::{ask_for_report, backup_surviving, site_members, site_reports},
    messages::listed,
    report::{UnsavedMachine, WhatIfReport},
};

impl NodeStatus<'_> {
    /// Says what would be lost or copied if the machines with these ids or labels, and all machines and backups at
    /// `sites`, were destroyed now.
    pub async fn what_if(
        self,
        machines: &[String],
        sites: &[Site],
        progress: &Sender<JobProgress>,
    ) -> Result<WhatIfReport> {
        let Self { node, services } = self;
        self.discovered().await;
        let mut dead = resolve_peers(node, machines, true)?;
        let mut backups = node.backups().list();
        for site in sites {
            let members = site_members(node, site);
            let count = backups.len();
            backups.retain(|backup| match &backup.site {
                Some(own) => *own != site.to_string(),
                None => !members.iter().any(|peer| peer.to_string() == backup.peer_id),
            });
            if members.is_empty() && backups.len() == count {
                let known = Vec::from_iter(site_reports(node).into_iter().map(|site| site.name));
                let hint =
                    format!("the sites are {}", if known.is_empty() { "unknown".to_owned() } else { listed(known) });
                return Err(Error::not_found(format!("No machine or backup is at the site {site}")).hint(hint));
            }
            dead.extend(members);
        }
        let remaining = self.storing_peers().iter().filter(|peer| !dead.contains(peer)).count();
        let asking = join_all(dead.iter().map(|peer| self.unsaved_on(*peer)));
        let unsaved = asking.await.into_iter().filter(|found| !found.folders.is_empty() || found.doubt.is_some());
        let forecast = self.forecast_loss(dead.clone(), progress).await?;
        if forecast.may_lack_names {
            return Err(FsError::missing_names().into());
        }
        // The machines fetch in parallel, so the one with the most to fetch determines the time.
        let time = services.repair.fetch_time(forecast.copied.values().copied().max().unwrap_or(0));
        let report = WhatIfReport {
            lost_bytes: forecast.lost_bytes,
            lost_files: forecast.lost_files,
            lost_paths: forecast.lost_paths,
            lost: forecast.lost,
            lost_history: forecast.lost_history,
            copied_bytes: forecast.copied.values().sum(),
            seconds: time.as_secs_f64(),
            remaining,
            away: with_labels(node, &forecast.silent),
            unsaved: unsaved.collect(),
            offers_archive: self.facts(services.copy_check.findings().await).offers_archive(),
            backups,
            restorable_from: backup_surviving(node, sites),
            safety: None,
        };
        Ok(WhatIfReport { safety: Some(report.judge()), ..report })
    }

    /// Asks the other machines what they could no longer read without `machines`.
    pub(super) async fn forecast_loss(
        self,
        machines: BTreeSet<PeerId>,
        progress: &Sender<JobProgress>,
    ) -> Result<LossForecast> {
        let finder = HolderFinder::new(self.services.transfer.clone(), self.services.locate.clone());
        Ok(self.services.fs.what_if(machines, finder, progress).await?)
    }

    /// Returns the changes on `peer` that are not in any version yet, or are in a version that other machines have not
    /// acknowledged.
    async fn unsaved_on(self, peer: PeerId) -> UnsavedMachine {
        let machine = with_labels(self.node, &BTreeSet::from([peer])).remove(0);
        let mut unsaved = UnsavedMachine { machine, folders: Vec::new(), doubt: None, seconds: Some(0) };
        if peer == self.services.fs.names().local() {
            match self.save_state(&self.services.sync.list(), None, SaveCheck::Forecast).await {
                SaveState::Replicated(_) => {}
                SaveState::LocalOnly(gaps) => {
                    unsaved.folders.extend(BTreeSet::from_iter(gaps.into_iter().map(|gap| gap.name)))
                }
                SaveState::Unknown(cause) => unsaved.doubt = Some(format!("cannot check its last changes ({cause})")),
            }
            return unsaved;
        }
        let is_connected = self.services.locate.connected().contains(&peer);
        // An open network has no status reports, so a connected peer's failure to send one is not a cause for doubt.
        if !ask_for_report(self.node, peer).await && (self.node.membership().is_private() || !is_connected) {
            let member_list = self.services.catalogue.member_list();
            let last_seen = member_list.current().get(&peer).map(|entry| entry.last_seen);
            unsaved.seconds = last_seen.filter(|_| !is_connected).map(|seen| member_list.now().saturating_sub(seen));
            unsaved.doubt = Some(if is_connected { "is not responding" } else { "is offline" }.to_owned());
        }
        if let Some(peer_report) = self.node.monitor().peer_report(&peer.to_string()) {
            unsaved.folders = peer_report.unsaved.clone();
        }
        unsaved
    }
}
