//! Implements `what-if`, which predicts the consequences of losing the given machines.

use std::collections::BTreeSet;

use futures::future::join_all;
use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_util::progress::JobProgress;
use p2p_node_vfs::{FsError, LossForecast, SaveCheck, SaveState};
use p2p_protocol::PeerId;
use tokio::sync::watch::Sender;

use super::{
    NodeStatus,
    members::{resolve_peers, with_labels},
};
use crate::{
    error::Result,
    health::monitor::ask_for_report,
    report::{UnsavedMachine, WhatIfReport},
};

impl NodeStatus<'_> {
    /// Says what would be lost or copied if the machines with these ids or labels died now.
    pub async fn what_if(self, machines: &[String], progress: &Sender<JobProgress>) -> Result<WhatIfReport> {
        let Self { node, services } = self;
        self.discovered().await;
        let dead = resolve_peers(node, machines, true)?;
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
            backups: node.backups().list(),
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
        if peer == self.services.fs.local() {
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
