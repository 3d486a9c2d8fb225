//! Prometheus metrics as OpenMetrics text. Values are read from the node on each scrape, so nothing is counted
//! twice.
//!
//! `docs/reference/metrics.md` lists all metrics, and a test compares it with this file.

use std::{collections::BTreeMap, fmt, iter::zip};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use p2p_node_api::request_tracing;
use p2p_node_daemon::{
    health::NodeCounters,
    node::LocalNode,
    report::{BackupLine, BackupState, SiteReport, StatusReport, SyncLine, SyncState, TaskReport},
};
use p2p_node_platform::process::ProcessStats;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, text},
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::{Registry, Unit},
};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Prefix of the metric names.
const PREFIX: &str = "p2p_node";

pub(super) fn routes(node: LocalNode) -> Router {
    Router::new().route("/metrics", get(metrics)).with_state(node)
}

async fn metrics(State(node): State<LocalNode>) -> Response {
    let mut registry = Registry::default();
    let process = ProcessStats::now().unwrap_or_default();
    let snapshot = MetricsSnapshot { status: node.status().report(), counters: node.status().counters(), process };
    registry.register_collector(Box::new(snapshot));
    let mut out = String::new();
    match text::encode(&mut out, &registry) {
        Ok(()) => ([(header::CONTENT_TYPE, OPEN_METRICS)], out).into_response(),
        Err(why) => {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("the metrics cannot be written: {why}\n")).into_response()
        }
    }
}

/// All metric values at one instant.
#[derive(Debug)]
struct MetricsSnapshot {
    status: StatusReport,
    counters: NodeCounters,
    process: ProcessStats,
}

/// Returns a time in Unix seconds, or 0 if there is none.
fn seconds(time: &Option<String>) -> i64 {
    time.as_ref().and_then(|time| time.parse::<jiff::Timestamp>().ok()).unwrap_or_default().as_second()
}

struct MetricsWriter<'a>(DescriptorEncoder<'a>);

impl MetricsWriter<'_> {
    fn put(&mut self, name: &str, help: &str, unit: Option<&Unit>, metric: &impl EncodeMetric) -> fmt::Result {
        metric.encode(self.0.encode_descriptor(name, help, unit, metric.metric_type())?)
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(&format!("{PREFIX}_{name}"), help, None, &ConstGauge::new(value as i64))
    }

    fn bytes(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.put(&format!("{PREFIX}_{name}"), help, Some(&Unit::Bytes), &ConstGauge::new(value as i64))
    }

    /// Writes a metric with one value per label value.
    fn labelled<'v>(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        label: &str,
        values: impl IntoIterator<Item = (&'v str, impl EncodeMetric)>,
    ) -> fmt::Result {
        let values = Vec::from_iter(values);
        let Some((_, first)) = values.first() else { return Ok(()) };
        let name = format!("{PREFIX}_{name}");
        let mut encoder = self.0.encode_descriptor(&name, help, unit, first.metric_type())?;
        for (value, metric) in &values {
            metric.encode(encoder.encode_family(&[(label, *value)])?)?;
        }
        Ok(())
    }

    /// Writes the sum of `value` over the background tasks of each name.
    fn per_task(&mut self, name: &str, help: &str, tasks: &[TaskReport], value: fn(&TaskReport) -> i64) -> fmt::Result {
        let mut sums = BTreeMap::<&str, i64>::new();
        for task in tasks {
            *sums.entry(&task.name).or_default() += value(task);
        }
        self.labelled(name, help, None, "work", sums.into_iter().map(|(task, sum)| (task, ConstGauge::new(sum))))
    }

    fn backups(&mut self, backups: &[BackupLine]) -> fmt::Result {
        let complete = |backup: &BackupLine| seconds(&backup.complete_as_of);
        self.per_backup("backup_complete_timestamp_seconds", "Start of the last complete run", backups, complete)?;
        let checked = |backup: &BackupLine| seconds(&backup.checked);
        self.per_backup("backup_checked_timestamp_seconds", "Time of the last check that passed", backups, checked)?;
        let is_ailing = |backup: &BackupLine| !matches!(backup.state, BackupState::Ok | BackupState::New);
        self.per_backup("backup_attention", "1 if the backup needs attention", backups, |it| is_ailing(it).into())
    }

    fn sites(&mut self, sites: &[SiteReport]) -> fmt::Result {
        let per_site = |value: fn(&SiteReport) -> i64| {
            sites.iter().map(move |site| (site.name.as_str(), ConstGauge::new(value(site))))
        };
        let can_be_lost = per_site(|site| site.can_be_lost.into());
        self.labelled("site_can_be_lost", "1 if everything has a copy outside the site", None, "site", can_be_lost)?;
        let help = "Time up to which all versions would survive the loss of the site";
        self.labelled("site_covered_timestamp_seconds", help, None, "site", per_site(|site| seconds(&site.as_of)))
    }

    fn per_backup(
        &mut self,
        name: &str,
        help: &str,
        backups: &[BackupLine],
        value: impl Fn(&BackupLine) -> i64,
    ) -> fmt::Result {
        let name = format!("{PREFIX}_{name}");
        let mut encoder = self.0.encode_descriptor(&name, help, None, ConstGauge::new(0_i64).metric_type())?;
        for backup in backups {
            let labels = [("backup", backup.name.as_str()), ("writer", backup.label.as_str())];
            ConstGauge::new(value(backup)).encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn transfers(&mut self, by_path: [(u64, u64); 2]) -> fmt::Result {
        let (name, unit) = (format!("{PREFIX}_transfer"), Some(&Unit::Bytes));
        let counter = ConstCounter::new(0_u64).metric_type();
        let mut encoder = self.0.encode_descriptor(&name, "Bytes of the transfer protocol", unit, counter)?;
        for ((sent, received), path) in by_path.into_iter().zip(["direct", "relayed"]) {
            for (bytes, direction) in [(sent, "sent"), (received, "received")] {
                let labels = [("direction", direction), ("path", path)];
                ConstCounter::new(bytes).encode(encoder.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

impl Collector for MetricsSnapshot {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let (mut writer, status) = (MetricsWriter(encoder), &self.status);
        let (replication, counters) = (&status.replication, &self.counters);
        let build = [(status.version.as_str(), ConstGauge::new(1_i64))];
        writer.labelled("build", "Version of the running program, always 1", None, "version", build)?;
        writer.gauge("chunks", "Chunks on this disk", status.chunks)?;
        writer.bytes("chunks", "Size of the chunks on this disk", status.bytes)?;
        writer.bytes("chunks_disk", "Size of the chunks on this disk after compression", status.disk_bytes)?;
        writer.bytes("capacity", "Maximum space for chunks on this disk", status.capacity)?;
        let disk = status.disk.clone().unwrap_or_default();
        writer.gauge("disk_writable", "1 if new chunks can be written to this disk", disk.writable.into())?;
        writer.bytes("disk_free", "Free space on this disk", disk.free_bytes)?;
        writer.bytes("disk_size", "Total size of this disk", disk.total_bytes)?;
        let errors = ConstCounter::new(disk.errors);
        writer.put(&format!("{PREFIX}_disk_errors"), "Failed reads and writes on this disk", None, &errors)?;
        writer.gauge("duty_chunks", "Chunks that this node should hold", replication.duty)?;
        writer.gauge("missing_chunks", "Chunks that this node should hold but lacks", replication.missing)?;
        writer.gauge(
            "under_replicated_chunks",
            "Chunks that this node should hold with fewer copies than wanted on machines that can be reached now",
            replication.under_replicated,
        )?;
        writer.gauge(
            "wanted_copies",
            "Default number of copies for content added on this node",
            replication.factor.into(),
        )?;
        let repaired = ConstCounter::new(counters.repaired_bytes);
        writer.put(&format!("{PREFIX}_repaired"), "Bytes fetched by repair", Some(&Unit::Bytes), &repaired)?;
        writer.gauge("damaged_chunks", "Damaged local chunks that are not repaired yet", status.damaged)?;
        writer.gauge("copies_in_flight", "Copies that are being made, by adds and by repair", replication.in_flight)?;
        let peers = [counters.direct, counters.relayed].map(|count| ConstGauge::new(count as i64));
        writer.labelled("peers", "Connected peers", None, "path", zip(["direct", "relayed"], peers))?;
        writer.gauge("storing_peers", "Peers that a chunk could be placed on now", status.known_peers as u64)?;
        writer.transfers(counters.transferred)?;
        let audits = &counters.audits;
        let compared = [audits.equal, audits.compared.saturating_sub(audits.equal)].map(ConstCounter::new);
        let outcomes = zip(["equal", "different"], compared);
        writer.labelled("audits", "Comparisons with neighbours", None, "outcome", outcomes)?;
        let audited = [audits.compared_bytes, audits.proved_bytes].map(ConstCounter::new);
        let parts = zip(["comparing", "proving"], audited);
        writer.labelled("audit", "Bytes used by comparisons and proofs", Some(&Unit::Bytes), "part", parts)?;
        writer.gauge(
            "catalogue_full",
            "1 if the catalogue rejected entries because it is full",
            status.catalogue_full.into(),
        )?;
        writer.gauge("cautious", "1 if over a third of the storing machines are offline", status.cautious.into())?;
        writer.gauge("draining", "1 if this node is draining", status.draining.into())?;
        let folders = |counts: fn(&SyncLine) -> bool| status.folders.iter().filter(|of| counts(of)).count() as u64;
        writer.gauge("sync_folders", "Folders that this node syncs", folders(|_| true))?;
        writer.gauge("sync_attention", "Synced folders that need attention", folders(SyncLine::needs_attention))?;
        let waiting = folders(|folder| folder.state == SyncState::DeletionsWait);
        writer.gauge("sync_deletions_waiting", "Synced folders whose deletions wait for a confirmation", waiting)?;
        writer.gauge(
            "sync_unreadable",
            "Synced folders with unreadable files",
            folders(|of| !of.skipped.is_empty()),
        )?;
        let unpublished = status.unpublished.stuck.len() as u64;
        writer.gauge("unpublished_names", "Names whose acknowledged writes cannot be published", unpublished)?;
        writer.backups(&status.backups)?;
        writer.sites(&status.sites)?;
        writer.gauge("alerts", "Open alerts, about any machine", status.alerts.len() as u64)?;
        let findings = counters.findings.map(|count| ConstGauge::new(count as i64));
        let levels = zip(["warning", "critical"], findings);
        writer.labelled("findings", "Findings of the last verdict", None, "level", levels)?;
        let verdicts = zip(["accepted", "ignored", "rejected"], counters.gossip.map(ConstCounter::new));
        writer.labelled("gossip", "Publications received by gossip", None, "verdict", verdicts)?;
        for (name, help, timing) in [
            ("store_commit", "Time to commit writes to disk", &counters.commits),
            ("store_sync", "Time that a commit spends syncing chunks to disk", &counters.syncs),
            ("catalogue_sync", "Duration of catalogue catch-up sessions", &counters.sessions),
            ("lookup", "Duration of peer and provider lookups", &counters.lookups),
        ] {
            writer.put(&format!("{PREFIX}_{name}"), help, Some(&Unit::Seconds), timing.histogram())?;
        }
        writer.put(
            &format!("{PREFIX}_request"),
            "Duration of API and HTTP requests",
            Some(&Unit::Seconds),
            request_tracing::durations(),
        )?;
        let failed = |task: &TaskReport| i64::from(task.state == "failed");
        writer.per_task("work_failed", "Failed background tasks", &status.work, failed)?;
        let left = |task: &TaskReport| task.total.map_or(0, |total| total.saturating_sub(task.done) as i64);
        writer.per_task(
            "work_left",
            "Remaining work of a background task, in the task's own unit",
            &status.work,
            left,
        )?;
        let process = &self.process;
        let cpu = ConstCounter::new(process.cpu.as_secs_f64());
        writer.put("process_cpu", "CPU time used by the process", Some(&Unit::Seconds), &cpu)?;
        let resident = ConstGauge::new(process.resident_bytes as i64);
        writer.put("process_resident_memory", "Resident memory of the process", Some(&Unit::Bytes), &resident)?;
        writer.put(
            "process_open_fds",
            "Open files and sockets of the process",
            None,
            &ConstGauge::new(process.open_files as i64),
        )?;
        writer.put(
            &format!("{PREFIX}_uptime"),
            "Time since the node started",
            Some(&Unit::Seconds),
            &ConstGauge::new(status.uptime),
        )
    }
}
