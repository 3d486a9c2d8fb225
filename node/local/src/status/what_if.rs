//! `what-if`: the cost of losing machines.

use p2p_node_cluster::copies::holders::HolderFinder;
use p2p_node_fs::FsError;
use p2p_node_util::progress::JobProgress;
use tokio::sync::watch::Sender;

use super::{
    NodeStatus,
    members::{resolve_peers, with_labels},
};
use crate::{error::Result, report::WhatIfReport};

impl NodeStatus<'_> {
    /// Says what would be lost or copied if the machines with these ids or labels died now.
    pub async fn what_if(self, machines: &[String], progress: &Sender<JobProgress>) -> Result<WhatIfReport> {
        let Self { node, services } = self;
        self.discovered().await;
        let dead = resolve_peers(node, machines, true)?;
        let remaining = self.storing_peers().iter().filter(|peer| !dead.contains(peer)).count();
        let finder = HolderFinder::new(services.transfer.clone(), services.locate.clone());
        let forecast = services.fs.what_if(dead, finder, progress).await?;
        if forecast.may_lack_names {
            return Err(FsError::missing_names().into());
        }
        // The machines fetch side by side.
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
            offers_archive: self.facts(services.copy_check.findings().await).offers_archive(),
            backups: node.backups().list(),
            safety: None,
        };
        Ok(WhatIfReport { safety: Some(report.judge()), ..report })
    }
}
