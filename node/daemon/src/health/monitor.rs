//! Monitors the health of the network in the background and raises alerts (`docs/dev/monitor.md`).
//!
//! Each [`review`] computes the [verdict](crate::health::verdict) and writes the findings about this machine into its
//! [status report](peer_reports), which [`exchange`] sends to the peers. A review also raises or clears [`alerts`],
//! whose messages are queued for [`delivery`], and decides whether the [`heartbeat`] is sent. [`replica_count`],
//! [`dates`], [`archives`], [`sites`], [`backups`] and a weekly [`restore_test`] supply further facts, and the
//! [`horizon`] limits their dates. Only [`saver`] writes to the disk, and [`watchdog`] raises an alert if the reviews
//! stop.

mod alerts;
mod archives;
mod backups;
mod dates;
mod delivery;
mod dismissals;
mod exchange;
mod heartbeat;
mod horizon;
mod peer_reports;
mod replica_count;
mod restore_test;
mod review;
mod saver;
mod sites;
mod watchdog;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use p2p_node_cluster::{copies::copy_check::WantedCopies, peers::member_list::SharedMemberList};
use p2p_node_net::{NetError, protocol_name};
use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats, UnreadableRecords};
use p2p_node_util::{boxed, lock, rest::REST_INTERVAL};
use p2p_protocol::admission::Membership;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use self::{
    alerts::AlertLedger,
    archives::{ArchiveSighting, SharedArchiveStatus},
    backups::BackupSighting,
    dates::FolderLag,
    peer_reports::PeerReports,
    replica_count::ReplicaCountState,
    review::ReviewOutcome,
    sites::SiteRecord,
};
pub(crate) use self::{
    archives::{archive_peers, archive_reports},
    backups::backup_lines,
    dates::PeerReportDates,
    exchange::{ask_any, ask_for_report, ask_for_verdict, tell_all},
    horizon::{UnsavedChanges, is_missed},
    peer_reports::PeerReport,
    replica_count::count_replicas,
    review::{refresh_own_report, tell_folders},
    sites::{backup_surviving, site_members, site_reports},
};
pub use self::{delivery::AlertSender, heartbeat::HeartbeatSender};
use crate::{
    calendar::HOUR,
    node::{LocalNode, OwnPlace, Services},
    report::{Alert, NoticeLine, RestoreTestReport, SafetyLevel},
    settings::{HttpOrigin, Settings},
};

/// The monitor's state file in the data directory. If it is lost, the open alerts are sent once more, and the status
/// reports are fetched again from the peers.
const FILE: LocalStateFile<MonitorRecord> = LocalStateFile::json(
    "monitor.json",
    RecordPurpose {
        what: "alerts and other machines",
        loss: "discards unsent alerts and forgets the offline machines that no other machine knows",
    },
);
pub(crate) const FORMATS: StoredFormats = &[&FILE];

/// A machine that was off for this many seconds twice within two weeks is treated as one that sleeps, like a laptop.
const LONG_ABSENCE: u64 = 3 * HOUR;
/// The number of grace periods for which due work may wait for other machines before it is reported. This is one more
/// than garbage collection waits for an unresponsive machine, which is a week by default.
const ABSENCE_GRACES: u32 = 8;

/// The monitor's state that is persisted across restarts. Times are Unix seconds.
#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct MonitorRecord {
    network: String,
    /// The last time at which the node was known to be running.
    awake: u64,
    /// Whether the node kept running after this record was saved, for up to [`REST_INTERVAL`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    kept_running: bool,
    /// The times at which this machine's last two long absences ended.
    wakings: Vec<u64>,
    own: PeerReport,
    others: PeerReports,
    /// The folders that are not up to date, by name.
    lags: BTreeMap<String, FolderLag>,
    /// All pins by name. An incomplete pin maps to the time since which it has been incomplete.
    pins: BTreeMap<String, Option<u64>>,
    /// This machine's archive status, if it is an archive.
    archive: Option<SharedArchiveStatus>,
    /// Whether this machine, if it is an archive, is in contact with the network and so would learn of new files.
    #[serde(skip)]
    is_in_contact: bool,
    /// All archives, by peer id.
    archives: BTreeMap<String, ArchiveSighting>,
    /// The backups of disconnected machines that may lack a save, by peer id and name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    backups: BTreeMap<String, BackupSighting>,
    sites: SiteRecord,
    alerts: AlertLedger,
    drill: Option<RestoreTestReport>,
    /// The time of the last restore test, or of the first start if no test has run.
    drilled: u64,
}

impl MonitorRecord {
    /// Records a start of the node. Only the time for which the node was certainly off counts as an absence. Otherwise
    /// a server that crashed could be mistaken for a laptop, whose absence raises no alert for a week.
    fn note_start(&mut self, now: u64) {
        let uncertainty = if self.kept_running { REST_INTERVAL.as_secs() } else { 0 };
        self.note_absence(self.awake + uncertainty, now);
        self.kept_running = true;
    }

    /// Records that this machine was off from `since` until `now`, and returns whether that was a long absence.
    fn note_absence(&mut self, since: u64, now: u64) -> bool {
        let is_long = now > since + LONG_ABSENCE;
        if is_long {
            self.wakings = self.wakings.pop().into_iter().chain([now]).collect();
        }
        is_long
    }
}

/// Holds the status reports of all machines, and this machine's alerts.
#[derive(Debug)]
pub struct Monitor {
    path: PathBuf,
    unreadable: UnreadableRecords,
    /// The protocol name for exchanging status reports. `None` in an open network, where anyone could use it to raise
    /// alerts.
    protocol: Option<String>,
    pub(crate) place: OwnPlace,
    repair_delay: Duration,
    /// How long due work may wait for other machines before the wait is reported as a finding.
    pub(crate) max_absence: Duration,
    member_list: Arc<SharedMemberList>,
    record: Mutex<MonitorRecord>,
    /// Serialises saves, so that an older record cannot overwrite a newer one.
    saving: Arc<tokio::sync::Mutex<()>>,
    /// Signals that the record needs to be saved.
    unsaved: Notify,
    /// Signals that this machine's status report needs to be sent.
    report_changed: watch::Sender<()>,
    /// Signals that a receiver's queue has changed.
    queues_changed: watch::Sender<()>,
    /// Signals that the verdict may have changed.
    news: watch::Sender<()>,
    /// Signals that a notice may have been dismissed on another machine.
    dismissals_due: watch::Sender<()>,
    replica_count: watch::Sender<ReplicaCountState>,
    reviewed: watch::Sender<ReviewOutcome>,
}

impl Monitor {
    /// Loads the monitor's record from the data directory. Performs blocking I/O.
    pub(crate) fn open(
        settings: &Settings,
        membership: &Membership,
        services: &Services,
        place: OwnPlace,
    ) -> Arc<Self> {
        let path = settings.data_dir.join(FILE.name);
        let unreadable = services.store.unreadable().clone();
        let saved = FILE.load_readable(&path, &unreadable);
        let member_list = services.catalogue.member_list().clone();
        let now = member_list.now();
        let network = membership.id().to_owned();
        let saved = saved.filter(|saved| saved.network == network);
        let mut record =
            saved.unwrap_or(MonitorRecord { network, awake: now, drilled: now, ..MonitorRecord::default() });
        record.note_start(now);
        record.others.follow(&mut member_list.current(), now);
        record.sites.note_start(&place, settings.trust_site);
        services.locate.restore_labels(record.others.labels());
        member_list.notify();
        Arc::new(Self {
            path,
            unreadable,
            protocol: membership.is_private().then(|| protocol_name(membership.id(), "cards")),
            place,
            repair_delay: settings.duty.repair_delay,
            max_absence: settings.duty.grace.saturating_mul(ABSENCE_GRACES).max(Duration::from_secs(HOUR)),
            member_list,
            record: Mutex::new(record),
            saving: Arc::default(),
            unsaved: Notify::new(),
            report_changed: watch::Sender::default(),
            queues_changed: watch::Sender::default(),
            dismissals_due: watch::Sender::new(()),
            news: watch::Sender::default(),
            replica_count: watch::Sender::default(),
            reviewed: watch::Sender::default(),
        })
    }

    fn record(&self) -> MutexGuard<'_, MonitorRecord> {
        lock(&self.record)
    }

    /// Returns the current time in Unix seconds. It includes time spent suspended, and keeps advancing if the system
    /// clock is set back.
    pub(crate) fn now(&self) -> u64 {
        self.member_list.now()
    }

    /// Returns the latest status report of another machine.
    pub(crate) fn peer_report(&self, peer: &str) -> Option<Arc<PeerReport>> {
        self.record().others.peer_report(peer)
    }

    /// Locks the record, after synchronising its status reports and last-seen times with the member list.
    fn current_record(&self) -> MutexGuard<'_, MonitorRecord> {
        let mut record = self.record();
        record.others.follow(&mut self.member_list.current(), self.now());
        record
    }

    /// Returns the public address at which another machine serves share links. If several machines have one, the most
    /// recently seen machine is chosen.
    pub(crate) fn share_origin(&self, node: &LocalNode) -> Option<String> {
        let record = self.record();
        let members = record
            .others
            .absences(self.now())
            .filter(|(peer, _)| !node.services().catalogue.is_excluded(peer) && !self.member_list.is_gone(peer));
        let origins = members
            .filter_map(|(peer, ago)| Some((ago, record.others.peer_report(&peer.to_string())?.share_origin.clone()?)));
        Some(origins.min()?.1.parse::<HttpOrigin>().ok()?.to_string())
    }

    /// Returns the address at which a connected machine serves share links to its local network. A machine that does
    /// not sleep is preferred.
    pub(crate) fn nearby_origin(&self, node: &LocalNode) -> Option<String> {
        let peer_reports = node.status().peers().into_iter().filter_map(|peer| self.peer_report(&peer.peer_id));
        let (_, origin) = peer_reports
            .filter_map(|peer_report| Some((peer_report.sleeps, peer_report.nearby_origin.clone()?)))
            .min()?;
        Some(origin.parse::<HttpOrigin>().ok()?.to_string())
    }

    pub(crate) fn review_soon(&self) {
        self.news.send_replace(());
    }

    pub(crate) fn sleeps(&self) -> bool {
        self.record().own.sleeps
    }

    pub(crate) fn open_alerts(&self) -> Vec<Alert> {
        self.record().alerts.open()
    }

    pub(crate) fn current_alerts(&self, verdict: &super::verdict::Verdict) -> Vec<Alert> {
        let keys = BTreeSet::from_iter(verdict.for_alerts().filter_map(|finding| finding.key()));
        // A folder that is being saved has no question left, although its alert is not cleared yet.
        let may_hold = |key: &str| verdict.is_undecided(key) && !key.contains("/folder/");
        self.record().alerts.open_where(|key| keys.contains(key) || may_hold(key))
    }

    pub(crate) fn last_restore_test(&self) -> Option<RestoreTestReport> {
        self.record().drill.clone()
    }

    pub(crate) fn own_report(&self) -> Arc<PeerReport> {
        Arc::new(self.record().own.clone())
    }

    pub(crate) fn dates(&self) -> PeerReportDates {
        self.record().dates()
    }

    /// Records which content has a single copy, and so is an exception to the verdict on sites.
    pub(crate) fn note_wanted(&self, wanted: &WantedCopies) {
        let single = [&wanted.names, &wanted.labels].into_iter().filter_map(|examples| examples.get(&1));
        self.record().sites.single_copies = single.flatten().cloned().collect();
    }

    /// Returns for how many seconds of running time each site that cannot be lost has had no new evidence.
    pub(crate) fn site_exposure(&self) -> BTreeMap<String, u64> {
        self.record().sites.exposure()
    }

    pub(crate) fn dismissed(&self) -> BTreeSet<String> {
        self.record().alerts.dismissed.clone()
    }

    /// Counts the findings of the last review that have this level.
    pub(crate) fn count_findings(&self, level: SafetyLevel) -> usize {
        self.reviewed.borrow().levels.values().filter(|found| **found == level).count()
    }
}

impl LocalNode {
    /// Dismisses all notices, and the alerts about disconnected machines, which cannot clear their own alerts. Returns
    /// everything that was dismissed.
    ///
    /// # Errors
    /// Fails on a store error.
    #[boxed]
    pub async fn dismiss(&self) -> crate::error::Result<Vec<NoticeLine>> {
        let facts = self.status().facts(None);
        dismissals::tell(self, &facts);
        let mut lines: Vec<_> = self.fs().dismiss_notices().await?.iter().map(NoticeLine::from).collect();
        lines.extend(self.dismiss_lock_outs().await?);
        let monitor = self.monitor();
        for machine in facts.status.machines.iter().filter(|machine| !machine.connected) {
            for Alert { kind, label, message } in monitor.record().alerts.dismiss(&machine.peer_id) {
                lines.push(NoticeLine { kind, name: label, message });
            }
        }
        // This frees a friend's deleted files, so it must not be a side effect of dismissing something else.
        if lines.is_empty() {
            lines = self.friends().dismiss().await?;
        }
        monitor.save().await;
        monitor.queues_changed.send_replace(());
        monitor.news.send_replace(());
        Ok(lines)
    }
}

/// Starts the monitor's tasks.
pub(crate) async fn start(node: &LocalNode) -> Result<(), NetError> {
    review::start(node);
    saver::start(node);
    dismissals::start(node);
    restore_test::start_weekly(node);
    exchange::start(node).await
}
