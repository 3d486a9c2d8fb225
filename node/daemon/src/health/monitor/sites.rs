//! Collects the evidence on whether each site can be lost. Times are Unix seconds.
//!
//! Each machine's status report says for which catalogue it last held all its assigned chunks. This machine dates that
//! claim by when its own catalogue last had the same fingerprint, so no other machine's clock is trusted, and a file
//! that was just added is never reported as safe. [`standing`] draws the conclusions.

mod standing;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use p2p_node_cluster::copies::transfer::FAR_RTT;
use p2p_node_content::archive::ShortfallCounter;
use p2p_protocol::{
    PeerId,
    evidence::{Coverage, Horizon},
    site::{Site, SiteId, evidence::Completion},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

pub(crate) use self::standing::{backup_surviving, site_members, site_reports};
use super::{MonitorRecord, PeerReport};
use crate::{
    node::{LocalNode, OwnPlace, Services},
    report::DiskState,
};

/// Number of past fingerprints of the catalogue that are remembered: at least 50 minutes of continuous saving.
const MAX_FINGERPRINTS: usize = 1024;
/// Maximum number of neighbours in a status report. One is enough to contradict a label.
const MAX_NEIGHBOURS: usize = 16;
/// How long to wait for the repair loop. It answers immediately, except while the node starts.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);
/// Bounds on the wait before a machine that is behind is checked again. Within them, the wait is a tenth of the time
/// for which it has been behind.
const MIN_WAIT: Duration = Duration::from_secs(1);
const MAX_WAIT: Duration = Duration::from_secs(30);

/// What a machine's status report says about its site.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SharedSiteStatus {
    pub(crate) name: Site,
    /// Whether the machine counts as being at the site. An unlabelled laptop does not.
    stays: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_battery: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_trusted: bool,
    /// The machines of other sites to which the latest connection was local and fast, by peer id.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) neighbours: BTreeSet<String>,
    /// The last completion that still holds, and its time on the machine's own clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    completed: Option<(Completion, u64)>,
    /// Set while the machine may lack assigned chunks.
    #[serde(skip_serializing_if = "Option::is_none")]
    backlog: Option<SiteBacklog>,
}

/// The data that a machine has yet to fetch. Zero bytes mean that it has not been counted.
#[derive(Clone, Copy, PartialEq, Default, Debug, Serialize, Deserialize)]
struct SiteBacklog {
    bytes: u64,
    seconds: Option<u64>,
}

impl SharedSiteStatus {
    pub(super) fn id(&self) -> Option<SiteId> {
        self.stays.then(|| self.name.id())
    }
}

/// When a machine's completion last covered everything that this machine knew.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct SiteSighting {
    at: u64,
    /// The time of that completion. An earlier one shows that the machine was restored from an image.
    completed_at: u64,
}

/// The monitor's persistent state on sites.
#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SiteRecord {
    pub(super) own: SharedSiteStatus,
    /// By peer id.
    sightings: BTreeMap<String, SiteSighting>,
    /// For each site that cannot be lost, the seconds that this machine has run since the evidence last advanced, and
    /// the date of that evidence.
    exposure: BTreeMap<String, (u64, Option<String>)>,
    /// Examples of the content that has a single copy.
    #[serde(skip)]
    pub(super) single_copies: Vec<String>,
}

impl SiteRecord {
    /// Records a start of the node. Its chunks must be checked again before it claims to be complete.
    pub(super) fn note_start(&mut self, place: &OwnPlace, is_trusted: bool) {
        self.own = SharedSiteStatus {
            name: place.site.clone(),
            stays: place.location.site.is_some(),
            has_battery: place.has_battery,
            is_trusted,
            backlog: self.own.completed.as_ref().map(|_| SiteBacklog::default()),
            ..std::mem::take(&mut self.own)
        };
    }

    /// Returns for how many seconds of running time each site has had no new evidence.
    pub(super) fn exposure(&self) -> BTreeMap<String, u64> {
        self.exposure.iter().map(|(site, (seconds, _))| (site.clone(), *seconds)).collect()
    }
}

impl MonitorRecord {
    /// Yields the status reports of the other machines that are still part of the network.
    pub(super) fn members<'a>(&'a self, services: &'a Services) -> impl Iterator<Item = (PeerId, &'a PeerReport)> {
        let catalogue = &services.catalogue;
        let reports = self.others.peer_reports();
        reports.filter(|(peer, _)| !catalogue.member_list().is_given_up(peer) && !catalogue.is_excluded(peer))
    }
}

/// Updates the state on sites on behalf of the review worker.
pub(super) struct SiteWatch {
    /// The recent fingerprints of the catalogue, each with the last time at which it was seen, newest first.
    fingerprints: VecDeque<([u8; 16], u64)>,
    /// The epoch of each connection that was measured to be local and fast. Load may slow it down later.
    fast_epochs: BTreeMap<PeerId, u64>,
    is_behind: watch::Sender<bool>,
    behind_since: Instant,
    counter: ShortfallCounter,
    reviewed_at: Instant,
}

impl SiteWatch {
    pub(super) fn start(node: &LocalNode) -> Self {
        let (is_behind, watched) = watch::channel(false);
        Self {
            fingerprints: VecDeque::new(),
            fast_epochs: BTreeMap::new(),
            is_behind,
            behind_since: Instant::now(),
            counter: ShortfallCounter::start(node.services().repair.clone(), watched, node.tasks()),
            reviewed_at: Instant::now(),
        }
    }

    /// Moves the dates back, because the catalogues seen so far lack the saves in `horizon`.
    pub(super) fn note_missed(&mut self, record: &mut MonitorRecord, horizon: &Horizon) {
        let Some(saved_at) = horizon.oldest(&Coverage::All) else { return };
        let sightings = record.sites.sightings.values_mut().map(|sighting| &mut sighting.at);
        for at in self.fingerprints.iter_mut().map(|(_, at)| at).chain(sightings) {
            *at = saved_at.min(*at);
        }
    }

    /// Dates the machines' completions, and notes which machines are neighbours. Causes no I/O.
    pub(super) fn poll(&mut self, node: &LocalNode) {
        let services = node.services();
        let mut record = node.monitor().record();
        if !services.locate.has_other_site() {
            record.sites.own.neighbours.clear();
            return;
        }
        let now = node.monitor().now();
        let fingerprint = services.catalogue.fingerprint().0;
        self.fingerprints.retain(|(earlier, _)| *earlier != fingerprint);
        self.fingerprints.push_front((fingerprint, now));
        self.fingerprints.truncate(MAX_FINGERPRINTS);

        let table = services.network.peers().borrow().clone();
        let local = services.network.local();
        let statuses = record.members(services).map(|(peer, report)| (peer, &report.site));
        let mut sightings = BTreeMap::new();
        for (peer, status) in statuses.chain([(local, &record.sites.own)]) {
            let Some((completion, completed_at)) = &status.completed else { continue };
            let before = record.sites.sightings.get(&peer.to_string()).filter(|old| old.completed_at <= *completed_at);
            let is_connected = peer == local || table.peers.get(&peer).is_some_and(|row| row.connected);
            let seen = self.fingerprints.iter().find(|(of, _)| is_connected && *of == completion.catalogue);
            let sighting = seen.map(|(_, at)| SiteSighting { at: *at, completed_at: *completed_at });
            sightings.extend(sighting.or(before.copied()).map(|sighting| (peer.to_string(), sighting)));
        }
        record.sites.sightings = sightings;

        let mut neighbours = BTreeSet::new();
        let own = &record.sites.own;
        for (peer, report) in record.members(services).filter(|_| !own.has_battery) {
            let is_near = match table.peers.get(&peer).filter(|row| row.connected) {
                None => own.neighbours.contains(&peer.to_string()),
                Some(row) => {
                    let latency = row.liveness.latency();
                    if row.local && latency.is_some_and(|latency| latency < FAR_RTT) {
                        self.fast_epochs.insert(peer, row.epoch);
                    }
                    row.local && latency.is_none() || self.fast_epochs.get(&peer) == Some(&row.epoch)
                }
            };
            let is_elsewhere = report.site.name != own.name && !report.site.has_battery;
            if is_near && is_elsewhere && neighbours.len() < MAX_NEIGHBOURS {
                neighbours.insert(peer.to_string());
            }
        }
        self.fast_epochs.retain(|peer, _| table.peers.contains_key(peer));
        record.sites.own.neighbours = neighbours;
    }

    /// Refreshes this machine's completion, and returns the time until the next refresh is due.
    pub(super) async fn review(&mut self, node: &LocalNode) -> Option<Duration> {
        let services = node.services();
        let is_witness = services.store.takes_copies() && node.monitor().record().sites.own.stays;
        let mut is_settled = true;
        if is_witness && services.locate.has_other_site() {
            is_settled = self.review_own(node).await;
        } else {
            let own = &mut node.monitor().record().sites.own;
            own.completed = None;
            own.backlog = None;
            self.is_behind.send_replace(false);
        }
        self.poll(node);
        self.update_exposure(node);
        if is_settled {
            self.behind_since = Instant::now();
        }
        (!is_settled).then(|| (self.behind_since.elapsed() / 10).clamp(MIN_WAIT, MAX_WAIT))
    }

    /// Returns whether this machine has nothing to wait for: it holds all its assigned chunks, or is full.
    async fn review_own(&mut self, node: &LocalNode) -> bool {
        let services = node.services();
        let completion = timeout(COMPLETION_TIMEOUT, services.repair.completion()).await.ok().flatten();
        let health = services.repair.health();
        let is_fetching = completion.is_none() && health.missing > 0 && !health.is_full;
        self.is_behind.send_if_modified(|was| std::mem::replace(was, is_fetching) != is_fetching);
        let members = if is_fetching { services.repair.assumed_members().await.ok() } else { None };
        let store = &services.store;
        let is_damaged = store.last_disk_status().state == DiskState::Failing
            || store.unreadable().holds_chunks()
            || !store.damaged(None, 1).is_ok_and(|chunks| chunks.is_empty());
        let fingerprint = services.catalogue.fingerprint().0;
        let own = &mut node.monitor().record().sites.own;
        if let Some(completion) = completion {
            if own.completed.as_ref().is_none_or(|(last, _)| *last != completion) {
                own.completed = Some((completion, node.monitor().now()));
            }
            own.backlog = None;
            return true;
        }
        // A full store frees old versions. And if nothing has changed since the completion, it has lost chunks.
        let is_unchanged = |last: &Completion| last.catalogue == fingerprint && Some(&last.members) == members.as_ref();
        own.completed.take_if(|(last, _)| health.is_full || is_damaged || is_unchanged(last));
        if is_fetching {
            let shortfall = self.counter.latest();
            own.backlog =
                Some(SiteBacklog { bytes: shortfall.bytes, seconds: shortfall.time.map(|time| time.as_secs() + 1) });
        }
        health.is_full
    }

    /// Counts running time rather than dates, so that a laptop that has been shut for days raises no alert on waking.
    fn update_exposure(&mut self, node: &LocalNode) {
        let seconds = self.reviewed_at.elapsed().as_secs();
        self.reviewed_at += Duration::from_secs(seconds);
        // Building the reports names every machine, which a network with one site need not pay for.
        let has_sites = {
            let record = node.monitor().record();
            record.others.reports_where(|report| report.site.name != record.sites.own.name).next().is_some()
        };
        let has_sites = has_sites || super::backup_lines(node).iter().any(|backup| backup.site.is_some());
        let mut sites = if has_sites { site_reports(node) } else { Vec::new() };
        if sites.len() < 2 {
            sites.clear();
        }
        let record = &mut node.monitor().record().sites;
        let before = std::mem::take(&mut record.exposure);
        for site in sites.into_iter().filter(|site| !site.can_be_lost) {
            let unchanged = before.get(&site.name).filter(|(_, as_of)| site.as_of <= *as_of);
            let exposure = unchanged.map_or((0, site.as_of), |(earlier, as_of)| (earlier + seconds, as_of.clone()));
            record.exposure.insert(site.name, exposure);
        }
    }
}
