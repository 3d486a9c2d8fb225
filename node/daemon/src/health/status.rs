//! Provides the status facade, the frontends' only view of the store, the network and the cluster.
//!
//! [`LocalNode::status`] returns the facade. It reports on this machine and its peers, and runs the maintenance
//! commands `connect`, `network`, `verify`, `gc` and `drain`. Names and content are accessed through the file system
//! instead.

mod chunks;
mod counters;
mod dht;
mod facts;
mod folders;
mod forget;
mod isolation;
mod machines;
mod members;
mod peers;
mod retire;
mod saving;
mod space;
mod tasks;
mod what_if;

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

pub use self::{
    chunks::GcResponse,
    counters::NodeCounters,
    folders::{difference_line, sync_line},
    retire::check_saved,
    saving::unsaved_lines,
};
pub(crate) use self::{members::with_labels, saving::known_gaps, tasks::task_title};
use crate::{
    health::{
        monitor,
        verdict::{Facts, Finding, Voice, judge},
    },
    node::{LocalNode, Services},
    report::{
        DiskStatus, IdentityFault, LabelledPeer, NoticeLine, ReplicationStatus, SafetyReport, StatusOverview,
        StatusReport, TransferTotals,
    },
};

/// Cap on the count of damaged chunks. More than this means a failing disk anyway.
const MAX_DAMAGED_COUNT: usize = 10_000;
/// The maximum number of unreadable files listed for each synced folder.
const MAX_SKIPPED: usize = 20;
/// How long a status request waits for a replica count. The response is due within two seconds.
const REPLICA_COUNT_DEADLINE: Duration = Duration::from_millis(1500);

/// The status facade of a running node.
#[derive(Clone, Copy, Debug)]
pub struct NodeStatus<'a> {
    node: &'a LocalNode,
    services: &'a Services,
}

/// The used and free storage space of this machine or of the whole network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreSpace {
    /// Bytes of the stored chunks.
    pub used_bytes: u64,
    /// The unused part of the configured capacity, in bytes. The disk itself may have less free space.
    pub free_bytes: u64,
}

impl LocalNode {
    /// Returns the status facade.
    pub fn status(&self) -> NodeStatus<'_> {
        NodeStatus { node: self, services: self.services() }
    }
}

impl NodeStatus<'_> {
    /// Returns the part of the status that needs no request to a peer.
    pub fn report(self) -> StatusReport {
        let Self { node, services } = self;
        let usage = services.store.usage();
        let (sent_bytes, received_bytes) = services.transfer.transferred();
        let table = Arc::clone(&services.network.peers().borrow());
        let health = services.repair.health();
        let missing = health.missing as u64;
        StatusReport {
            peer_id: services.network.local().to_string(),
            label: services.fs.names().label(&services.network.local()),
            listen: node.ready().listen,
            network: node.network_name().to_owned(),
            private: node.join_code().is_some(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime: node.uptime().as_secs_f64(),
            peers: table.peers.values().filter(|peer| peer.connected).count(),
            known_peers: services.locate.reachable(),
            chunks: usage.chunks,
            bytes: usage.bytes,
            disk_bytes: usage.disk_bytes,
            capacity: usage.capacity_bytes,
            replication: ReplicationStatus {
                factor: services.replicas,
                duty: health.assigned,
                missing,
                under_replicated: health.under_replicated,
                in_flight: services.replicate.in_flight() + health.fetching as u64,
                eta_seconds: (missing > 0)
                    .then(|| services.repair.fetch_time(missing * usage.bytes / usage.chunks.max(1)).as_secs_f64()),
                copies: (0..).zip(health.copies).filter(|(_, chunks)| *chunks > 0).collect(),
            },
            damaged: services.store.damaged(None, MAX_DAMAGED_COUNT).map_or(0, |damaged| damaged.len() as u64),
            transfers: TransferTotals {
                sent_bytes,
                received_bytes,
                requested_chunks: services.transfer.requested_chunks(),
            },
            work: services.workers.list().iter().map(tasks::task_report).collect(),
            draining: services.repair.is_draining(),
            cautious: health.cautious,
            catalogue_full: services.catalogue.has_overflowed(),
            complete: services.catalogue_sync.is_complete(),
            members: services.catalogue_sync.members().iter().map(ToString::to_string).collect(),
            catalogue: format!("{:032x}", u128::from_be_bytes(services.catalogue.fingerprint().0)),
            indexing: services.repair.is_indexing(),
            strangers: table.foreign_peers,
            disk: Some(self.disk()),
            identity: identity_fault(node),
            alone: isolation::isolation_reason(node),
            wrong_clock: isolation::wrong_clock(node),
            folders: services
                .sync
                .list()
                .into_iter()
                .map(|folder| sync_line(&services.fs, folder, MAX_SKIPPED))
                .collect(),
            unpublished: services.fs.writer().unpublished().into(),
            notices: services.fs.notices().iter().map(NoticeLine::from).chain(node.lock_out_notice()).collect(),
            unreadable_records: services.store.unreadable().list().into_iter().map(Into::into).collect(),
            role: node.role(),
            cache_bytes: services.fetch.read_cache().map(|cache| cache.bytes()),
            archives: monitor::archive_reports(node),
            sites: monitor::site_reports(node),
            backups: node.backups().list(),
            offers_archive: false,
            alerts: node.monitor().open_alerts(),
            receivers: node.monitor().receivers(),
            drill: node.monitor().last_restore_test(),
            recovery_file: self.recovery_file(),
            safety: None,
            overview: None,
            machines: Vec::new(),
        }
    }

    /// Tests the disk with a write. If the disk has to spin up first, this returns without waiting, and the result
    /// appears in the next status.
    pub async fn probe_disk(self) {
        const MAX_WAIT: Duration = Duration::from_secs(1);
        let _still_running = tokio::time::timeout(MAX_WAIT, self.node.services().store.probe_disk()).await;
    }

    /// Returns the full status, including the list of machines and the safety verdict.
    pub async fn checked_report(self) -> StatusReport {
        self.judged_report().await.status
    }

    /// Like [`checked_report`](Self::checked_report), but also returns the findings and the verdict for devices, which
    /// the dashboard needs.
    pub async fn judged_report(self) -> JudgedStatus {
        let facts = self.all_facts().await;
        let verdict = judge(&facts, Voice::ThisMachine);
        let safety = verdict.summary();
        let overview = verdict.overview(&facts);
        let for_devices = verdict.for_devices();
        let offers_archive = facts.offers_archive();
        let needs_join_code = facts.needs_join_code();
        let current_alerts = self.node.monitor().current_alerts(&verdict);
        JudgedStatus {
            for_devices: for_devices.summary(),
            overview_for_devices: for_devices.overview(&facts),
            status: StatusReport { safety: Some(safety), overview: Some(overview), offers_archive, ..facts.status },
            findings: verdict.findings().cloned().collect(),
            current_alerts,
            needs_join_code,
        }
    }

    /// Returns the findings that [`checked_report`](Self::checked_report) sums up, with their kinds and remedies.
    pub async fn findings(self) -> Vec<Finding> {
        judge(&self.all_facts().await, Voice::ThisMachine).findings().cloned().collect()
    }

    async fn all_facts(self) -> Facts {
        let mut facts = self.checked_facts().await;
        if facts.needs_second_opinion() {
            facts.borrowed = monitor::ask_for_verdict(self.node).await;
        }
        facts
    }

    /// Returns a verdict on the copies alone, ignoring all other problems.
    pub(crate) async fn verdict_on_copies(self) -> SafetyReport {
        judge(&self.checked_facts().await, Voice::Label).summary_of_copies()
    }

    async fn checked_facts(self) -> Facts {
        let deadline = Instant::now() + REPLICA_COUNT_DEADLINE;
        self.counted_facts(self.services.copy_check.findings().await, deadline).await
    }

    /// Returns the archives other than this machine. An archive retains content that a command on this machine drops.
    pub fn other_archives(self) -> Vec<LabelledPeer> {
        let mut peers = monitor::archive_peers(self.node);
        peers.remove(&self.services.network.local());
        members::with_labels(self.node, &peers)
    }

    /// Returns the state of the disk.
    pub fn disk(self) -> DiskStatus {
        self.services.store.disk()
    }

    /// Returns whether an optional file of size `bytes` may be written to the store's disk. It must leave at least as
    /// many bytes free above the store's reserve.
    pub fn can_spare(self, bytes: u64) -> bool {
        self.services.store.can_spare(bytes)
    }

    /// Returns the space for copies, or `None` on a light machine.
    pub fn space(self) -> Option<StoreSpace> {
        let usage = self.services.store.usage();
        self.services.store.takes_copies().then_some(StoreSpace {
            used_bytes: usage.disk_bytes,
            free_bytes: usage.capacity_bytes.saturating_sub(usage.disk_bytes),
        })
    }
}

/// A status with the findings behind its verdict.
pub struct JudgedStatus {
    /// The full status report.
    pub status: StatusReport,
    /// The verdict shown to a phone or a limited login.
    pub for_devices: SafetyReport,
    /// The short form of `for_devices`.
    pub overview_for_devices: StatusOverview,
    /// The findings on which the verdict is based.
    pub findings: Vec<Finding>,
    /// The open alerts whose problem still exists. An alert stays open for a while longer, in case the problem returns.
    pub current_alerts: Vec<crate::report::Alert>,
    /// Whether the other machines refuse this one until it has the network's current code.
    pub needs_join_code: bool,
}

fn identity_fault(node: &LocalNode) -> Option<IdentityFault> {
    let duplicates = node.copies();
    match () {
        () if node.membership().is_excluded(&node.services().network.local()) => Some(IdentityFault::ShutOut),
        () if node.services().catalogue.member_list().is_forgotten(&node.fs().names().local()) => {
            Some(IdentityFault::Forgotten)
        }
        () if duplicates.is_stopped() => Some(IdentityFault::Copied),
        () if duplicates.has_duplicate() => Some(IdentityFault::CopyElsewhere),
        () => None,
    }
}
