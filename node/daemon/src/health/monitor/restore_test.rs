//! Runs the drill once a week or on request, and remembers its result.

use std::time::Duration;

use p2p_node_util::{
    boxed,
    progress::JobProgress,
    worker::{NextRound, RoundOutcome, Setback, SetbackKind, Worker, WorkerPlan},
};
use tokio::{sync::watch::Sender, time::Instant};

use crate::{
    calendar::{DAY, WEEK},
    error::Result,
    node::{LocalNode, WeakNode},
    report::{MachineReport, MachineState, RestoreTestReport, rfc3339_in},
};

/// How often the date is looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl LocalNode {
    /// Rebuilds random files from the other machines alone. The result goes into the status.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn drill(&self, progress: &Sender<JobProgress>) -> Result<RestoreTestReport> {
        let report = self.try_restore_test(self.last_failures(), 1, progress).await?;
        self.record_restore_test(report.clone());
        Ok(report)
    }

    /// A drill reads these again, or a sample that misses them would clear the alert.
    fn last_failures(&self) -> Vec<String> {
        self.monitor().last_restore_test().map(|last| last.failed).unwrap_or_default()
    }

    async fn try_restore_test(
        &self,
        suspects: Vec<String>,
        min_replicas: u8,
        progress: &Sender<JobProgress>,
    ) -> Result<RestoreTestReport> {
        let began = Instant::now();
        let found = self.fs().drill(suspects, min_replicas, progress).await?;
        let seconds = began.elapsed().as_secs_f64();
        let mut away = self.status().facts(None).status.machines;
        away.retain(|machine| machine.state == MachineState::Away && !found.failed.is_empty());
        Ok(RestoreTestReport {
            away: away.iter().map(MachineReport::name).collect(),
            files: found.files,
            bytes: found.bytes,
            failed: found.failed,
            seconds,
            time: rfc3339_in(Duration::ZERO),
        })
    }

    fn record_restore_test(&self, report: RestoreTestReport) {
        let monitor = self.monitor();
        // What failed while a machine was off is due again at once, so that the alert ends when that returns.
        let is_final = report.failed.is_empty() || self.fs().is_all_connected();
        let mut record = monitor.record();
        record.drill = Some(report);
        record.drilled = if is_final { monitor.now() } else { 0 };
        monitor.news.send_replace(());
    }

    /// A failed drill is repeated after a day.
    fn is_restore_test_due(&self) -> bool {
        let record = self.monitor().record();
        let has_failed = record.drill.as_ref().is_some_and(|last| !last.failed.is_empty());
        self.monitor().now().abs_diff(record.drilled) >= if has_failed { DAY } else { WEEK }
    }
}

pub(super) fn start_weekly(node: &LocalNode) {
    let plan = WorkerPlan {
        first: NextRound::After(CHECK_INTERVAL),
        gauge: Some(node.services().replicate.traffic_gauge()),
        ..WorkerPlan::periodic("drill", CHECK_INTERVAL)
    };
    node.tasks().drive(plan, WeeklyRestoreTest { node: node.downgrade(), doubt: None });
}

/// A first failure is not recorded, since a machine may have been asleep, or a file just added. The drill is repeated
/// after the repair delay when all machines are connected, and otherwise after a day. A second failure is recorded.
struct WeeklyRestoreTest {
    node: WeakNode,
    /// The time of that failure, and the files.
    doubt: Option<(Instant, Vec<String>)>,
}

impl Worker for WeeklyRestoreTest {
    async fn round(&mut self) -> RoundOutcome {
        let Some(node) = self.node.upgrade() else { return Ok(NextRound::Never) };
        if !node.is_restore_test_due() || node.services().locate.reachable() == 0 {
            return Ok(NextRound::After(CHECK_INTERVAL));
        }
        let in_doubt =
            Setback::new(SetbackKind::Absence, "some files could not be read, so the restore test will be repeated");
        let suspects = match &self.doubt {
            Some((at, _)) if at.elapsed() < node.monitor().repair_delay => return Err(in_doubt),
            // The machine that was asleep may be back, although another is off now.
            Some((at, _)) if !node.fs().is_all_connected() && at.elapsed().as_secs() < DAY => return Err(in_doubt),
            Some((_, failed)) => failed.clone(),
            None => node.last_failures(),
        };
        // A name with one copy is not meant to outlast its machine.
        let report = node.try_restore_test(suspects, 2, &Sender::default()).await?;
        if report.failed.is_empty() || self.doubt.is_some() {
            self.doubt = None;
            node.record_restore_test(report);
            return Ok(NextRound::After(CHECK_INTERVAL));
        }
        self.doubt = Some((Instant::now(), report.failed));
        Err(in_doubt)
    }
}
