//! Watches over the network in the background (`docs/dev/monitor.md`).
//!
//! A [`review`] takes the [verdict](crate::health::verdict), and writes this machine's part on its [card](peer_reports), which the
//! [`exchange`] spreads. It opens or closes [`alerts`], whose messages wait for their [`delivery`], and allows the
//! [`heartbeat`]. The [`replica_count`], the [`dates`], the [`archives`], the [`backups`] and a weekly [`restore_test`] add to
//! the facts. Only the [`saver`] writes to the disk, and the [`watchdog`] speaks up if the reviews stop.

mod alerts;
mod archives;
mod backups;
mod dates;
mod delivery;
mod dismissals;
mod exchange;
mod heartbeat;
mod peer_reports;
mod replica_count;
mod restore_test;
mod review;
mod saver;
mod watchdog;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use p2p_node_cluster::peers::member_list::SharedMemberList;
use p2p_node_net::{NetError, protocol_name};
use p2p_node_store::{LocalStateFile, RecordPurpose, StoredFormats, UnreadableRecords};
use p2p_node_util::{boxed, lock, rest::REST_INTERVAL};
use p2p_protocol::admission::Membership;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use self::{
    alerts::AlertLedger,
    archives::{ArchiveSighting, SharedArchiveStatus},
    dates::FolderLag,
    peer_reports::PeerReports,
    replica_count::ReplicaCountState,
    review::ReviewOutcome,
};
pub(crate) use self::{
    archives::{archive_peers, archive_reports},
    backups::backup_lines,
    dates::PeerReportDates,
    exchange::{ask_any, ask_for_report, ask_for_verdict, tell_all},
    peer_reports::PeerReport,
    replica_count::count_replicas,
    review::{refresh_own_report, tell_folders},
};
pub use self::{delivery::AlertSender, heartbeat::HeartbeatSender};
use crate::{
    calendar::HOUR,
    node::{LocalNode, Services},
    report::{Alert, NoticeLine, RestoreTestReport, SafetyLevel},
    settings::{HttpOrigin, Settings},
};

/// In the data directory. Losing it repeats the open alerts once, and the cards come back from the peers.
const FILE: LocalStateFile<MonitorRecord> = LocalStateFile::json(
    "monitor.json",
    RecordPurpose {
        what: "alerts and other machines",
        loss: "discards unsent alerts and forgets the offline machines that no other machine knows",
    },
);
pub(crate) const FORMATS: StoredFormats = &[&FILE];

/// A machine that was off for this long twice in two weeks counts as one that sleeps.
const LONG_ABSENCE: u64 = 3 * HOUR;
/// One more grace period than freeing waits for a silent machine, which is a week by default.
const ABSENCE_GRACES: u32 = 8;

/// What outlasts a restart. Times are Unix seconds.
#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct MonitorRecord {
    network: String,
    /// The last time at which the node ran.
    awake: u64,
    /// Whether the node went on running after this was saved, for up to [`REST_INTERVAL`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    kept_running: bool,
    /// The ends of its last long absences.
    wakings: Vec<u64>,
    own: PeerReport,
    others: PeerReports,
    /// The folders that are not up to date, by name.
    lags: BTreeMap<String, FolderLag>,
    /// All pins by name, the incomplete ones with the time since which they are.
    pins: BTreeMap<String, Option<u64>>,
    /// Set if this machine is an archive.
    archive: Option<SharedArchiveStatus>,
    /// Whether it then hears of new files.
    #[serde(skip)]
    is_in_contact: bool,
    /// All archives, by peer id.
    archives: BTreeMap<String, ArchiveSighting>,
    alerts: AlertLedger,
    drill: Option<RestoreTestReport>,
    /// The time of that drill, or of the first start.
    drilled: u64,
}

impl MonitorRecord {
    /// Counts the time since the last run as an absence only as far as the node was certainly off. A server that has
    /// crashed must not pass for a laptop, whose absence raises no alert for a week.
    fn note_start(&mut self, now: u64) {
        let uncertainty = if self.kept_running { REST_INTERVAL.as_secs() } else { 0 };
        self.note_absence(self.awake + uncertainty, now);
        self.kept_running = true;
    }

    /// Returns whether it was a long one.
    fn note_absence(&mut self, since: u64, now: u64) -> bool {
        let is_long = now > since + LONG_ABSENCE;
        if is_long {
            self.wakings = self.wakings.pop().into_iter().chain([now]).collect();
        }
        is_long
    }
}

/// The cards of all machines, and this machine's alerts.
#[derive(Debug)]
pub struct Monitor {
    path: PathBuf,
    unreadable: UnreadableRecords,
    /// That of the exchange. An open network has none, because anyone could raise alerts there.
    protocol: Option<String>,
    repair_delay: Duration,
    /// How long work that is due may wait for other machines before that is a finding.
    pub(crate) max_absence: Duration,
    member_list: Arc<SharedMemberList>,
    record: Mutex<MonitorRecord>,
    /// Keeps two saves in order.
    saving: Arc<tokio::sync::Mutex<()>>,
    /// Signals that the record is to be saved.
    unsaved: Notify,
    /// Signals that the own card is to be sent.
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
    /// Loads the record. Blocks.
    pub(crate) fn open(settings: &Settings, membership: &Membership, services: &Services) -> Arc<Self> {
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
        services.locate.restore_labels(record.others.labels());
        Arc::new(Self {
            path,
            unreadable,
            protocol: membership.is_private().then(|| protocol_name(membership.id(), "cards", 1)),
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

    /// Returns the date, which counts a sleep, in Unix seconds. It runs on if the clock is set back.
    pub(crate) fn now(&self) -> u64 {
        self.member_list.now()
    }

    /// Returns the last card of another machine.
    pub(crate) fn peer_report(&self, peer: &str) -> Option<Arc<PeerReport>> {
        self.record().others.peer_report(peer)
    }

    /// Locks the record, with the cards and times that the roster has now.
    fn current_record(&self) -> MutexGuard<'_, MonitorRecord> {
        let mut record = self.record();
        record.others.follow(&mut self.member_list.current(), self.now());
        record
    }

    /// Returns the public address for links of the other machine that has one and was seen last.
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

    /// Returns where a connected machine serves links to its local network. One that stays on comes first.
    pub(crate) fn nearby_origin(&self, node: &LocalNode) -> Option<String> {
        let peer_reports = node.status().peers().into_iter().filter_map(|peer| self.peer_report(&peer.peer_id));
        let (_, origin) = peer_reports
            .filter_map(|peer_report| Some((peer_report.sleeps, peer_report.nearby_origin.clone()?)))
            .min()?;
        Some(origin.parse::<HttpOrigin>().ok()?.to_string())
    }

    /// Returns the machine that serves links at `origin`, if its release is older than 0.4.
    pub(crate) fn older_server(&self, origin: &str) -> Option<libp2p::PeerId> {
        let record = self.record();
        let mut machines = record.others.absences(self.now()).map(|(peer, _)| peer);
        machines.find(|peer| {
            let peer_report = record.others.peer_report(&peer.to_string());
            peer_report.is_some_and(|peer_report| {
                peer_report.trash_seconds.is_none() && peer_report.share_origin.as_deref() == Some(origin)
            })
        })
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

    pub(crate) fn last_restore_test(&self) -> Option<RestoreTestReport> {
        self.record().drill.clone()
    }

    pub(crate) fn own_report(&self) -> Arc<PeerReport> {
        Arc::new(self.record().own.clone())
    }

    pub(crate) fn dates(&self) -> PeerReportDates {
        self.record().dates()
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
    /// Ends the notices, and the alerts about machines that are not connected, which cannot end them. Returns both.
    ///
    /// # Errors
    /// Fails if the store does.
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
