//! Runs the drill once a week or on request, and remembers its result.

use std::time::Duration;

use p2p_node_util::{boxed, progress::JobProgress};
use tokio::{
    sync::watch::Sender,
    time::{Instant, sleep},
};

use super::{DAY, WEEK};
use crate::{
    error::Result,
    node::{LocalNode, WeakNode},
    report::{DrillReport, rfc3339_in},
};

/// How often the date is looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl LocalNode {
    /// Rebuilds random files from the other machines alone. The result goes into the status.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn drill(&self, progress: &Sender<JobProgress>) -> Result<DrillReport> {
        let report = self.try_drill(self.last_failures(), 1, progress).await?;
        self.record_drill(report.clone());
        Ok(report)
    }

    /// A drill reads these again, or a sample that misses them would clear the alert.
    fn last_failures(&self) -> Vec<String> {
        self.monitor().last_drill().map(|last| last.failed).unwrap_or_default()
    }

    async fn try_drill(
        &self,
        suspects: Vec<String>,
        min_replicas: u8,
        progress: &Sender<JobProgress>,
    ) -> Result<DrillReport> {
        let began = Instant::now();
        let found = self.fs().drill(suspects, min_replicas, progress).await?;
        let seconds = began.elapsed().as_secs_f64();
        Ok(DrillReport {
            files: found.files,
            bytes: found.bytes,
            failed: found.failed,
            seconds,
            time: rfc3339_in(Duration::ZERO),
        })
    }

    fn record_drill(&self, report: DrillReport) {
        let monitor = self.monitor();
        // What failed while a machine was off is due again at once, so that the alert ends when that returns.
        let is_final = report.failed.is_empty() || self.fs().is_all_connected();
        let mut record = monitor.record();
        record.drill = Some(report);
        record.drilled = if is_final { monitor.now() } else { 0 };
        monitor.news.send_replace(());
    }

    /// A failed drill is repeated after a day.
    fn is_drill_due(&self) -> bool {
        let record = self.monitor().record();
        let has_failed = record.drill.as_ref().is_some_and(|last| !last.failed.is_empty());
        self.monitor().now().abs_diff(record.drilled) >= if has_failed { DAY } else { WEEK }
    }
}

/// A first failure is not recorded, since a machine may have been asleep, or a file just added. The drill is repeated
/// after the repair delay, when all machines are connected.
pub(super) async fn run_weekly(node: WeakNode) {
    let mut doubt: Option<(Instant, Vec<String>)> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        if !node.is_drill_due() || node.services().locate.reachable() == 0 {
            continue;
        }
        let is_repeat = doubt.is_some();
        let suspects = match &doubt {
            Some((at, _)) if at.elapsed() < node.monitor().repair_delay || !node.fs().is_all_connected() => continue,
            Some((_, failed)) => failed.clone(),
            None => node.last_failures(),
        };
        // A name with one copy is not meant to outlast its machine.
        let Ok(report) = node.try_drill(suspects, 2, &Sender::default()).await else { continue };
        if report.failed.is_empty() || is_repeat && node.fs().is_all_connected() {
            doubt = None;
            node.record_drill(report);
        } else {
            doubt = Some((Instant::now(), report.failed));
        }
    }
}
