//! Runs the restore test once a week or on request, and records its result.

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

/// How often the worker checks whether a restore test is due.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

impl LocalNode {
    /// Runs a restore test, which rebuilds randomly chosen files using only the other machines' copies. The result
    /// appears in the status.
    ///
    /// # Errors
    /// Fails on a store error.
    #[boxed]
    pub async fn drill(&self, progress: &Sender<JobProgress>) -> Result<RestoreTestReport> {
        let report = self.try_restore_test(self.last_failures(), 1, progress).await?;
        self.record_restore_test(report.clone());
        Ok(report)
    }

    /// Returns the files that failed the last restore test. The next test must read them again, or a random sample that
    /// skips them would clear the alert.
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
        let found = self.fs().test_restore(suspects, min_replicas, progress).await?;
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
        // A test that failed while a machine was offline is due again immediately, so that the alert clears when that
        // machine returns.
        let is_final = report.failed.is_empty() || self.fs().trees().attendance().is_all_connected();
        let mut record = monitor.record();
        record.drill = Some(report);
        record.drilled = if is_final { monitor.now() } else { 0 };
        monitor.news.send_replace(());
    }

    /// Returns whether a restore test is due: a week after a successful test, or a day after a failed one.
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

/// The worker that runs the weekly restore test.
///
/// A first failure is not recorded, because a machine may have been asleep or a file may have just been added. The test
/// is repeated after the repair delay if all machines are connected, and otherwise after a day. A second failure is
/// recorded.
struct WeeklyRestoreTest {
    node: WeakNode,
    /// The time of the unrecorded first failure, and the files that failed.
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
            // Retry after a day even if a machine is offline, because the one that caused the failure may be back.
            Some((at, _)) if !node.fs().trees().attendance().is_all_connected() && at.elapsed().as_secs() < DAY => {
                return Err(in_doubt);
            }
            Some((_, failed)) => failed.clone(),
            None => node.last_failures(),
        };
        // Skip names with a single copy, which are not expected to survive the loss of their machine.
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
