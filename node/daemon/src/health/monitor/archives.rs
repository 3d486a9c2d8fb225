//! Tracks when each archive last held all of the network's content. Times are Unix seconds.
//!
//! An archive's status report carries the fingerprint of the catalogue whose content it holds in full. A machine with a
//! different catalogue does not consider the archive complete, so a file that was just added is never reported as
//! archived.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::TryStreamExt as _;
use p2p_node_cluster::names::{catalogue::Catalogue, catalogue_sync::CompletedCatalogueSync};
use p2p_node_store::StoreError;
use p2p_protocol::{
    PeerId,
    catalogue::Publication,
    evidence::{Coverage, Evidence, Horizon, complete_as_of},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::broadcast::{self, error::TryRecvError},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{MonitorRecord, exchange::ask_for_drops, horizon::present};
use crate::{
    node::LocalNode,
    report::{ArchiveReport, rfc3339_ago},
};

/// How long to wait for the repair loop to report what the archive is missing. It answers immediately, except while the
/// node starts.
const SHORTFALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds, in seconds, on the wait before an incomplete archive is checked again. Within them, the wait equals the time
/// for which the archive has been incomplete.
const MIN_WAIT: u64 = 1;
const MAX_WAIT: u64 = 30;
/// Catalogue reads shorter than this are repeated at every review. Longer reads are spaced out so that they use about a
/// thousandth of the elapsed time.
const FREE_READING: Duration = Duration::from_millis(20);

/// The status that an archive publishes in its status report.
#[derive(Clone, Copy, PartialEq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SharedArchiveStatus {
    /// When the archive last held all content. It is not refreshed while `catalogue` is unchanged, so that an idle
    /// archive sends no status reports.
    pub(super) complete_at: Option<u64>,
    /// The fingerprint of the archive's catalogue, if the archive holds all content in that catalogue.
    pub(super) catalogue: Option<[u8; 16]>,
    missing_bytes: u64,
    seconds_left: Option<u64>,
}

/// This machine's own observations of an archive, in addition to the archive's status report.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ArchiveSighting {
    /// When the archive was last seen connected and holding all content in this machine's catalogue.
    complete_at: Option<u64>,
    /// While the archive is disconnected, the bytes by which the stored names have grown since it was last complete.
    newer_bytes: u64,
    /// When the oldest version was saved that the archive may not have known of when it was last complete. Unset once
    /// it has this machine's catalogue.
    #[serde(skip_serializing_if = "Option::is_none")]
    missed_since: Option<u64>,
}

/// An archive, which may be this machine.
struct KnownArchive {
    peer: PeerId,
    peer_report: SharedArchiveStatus,
    sighting: ArchiveSighting,
    is_connected: bool,
    lacks_room: bool,
}

impl KnownArchive {
    fn has_catalogue_of(&self, node: &LocalNode) -> bool {
        self.peer_report.catalogue == Some(node.services().catalogue.fingerprint().0)
    }

    /// Returns when the archive last had everything that it knew of.
    fn caught_up_at(&self) -> Option<u64> {
        self.peer_report.complete_at.max(self.sighting.complete_at)
    }

    /// Returns the time up to which the archive has every version.
    fn complete_at(&self) -> Option<u64> {
        self.caught_up_at().map(|at| at.min(self.sighting.missed_since.unwrap_or(at)))
    }

    fn evidence(&self) -> Evidence {
        let catalogue = if self.is_connected { self.peer_report.catalogue } else { None };
        Evidence { folders: Coverage::All, catalogue, at: self.complete_at() }
    }
}

fn known_archives(node: &LocalNode, record: &MonitorRecord) -> Vec<KnownArchive> {
    let services = node.services();
    let table = services.network.peers().borrow().clone();
    let known = |peer: PeerId, peer_report, is_connected, lacks_room| KnownArchive {
        peer,
        peer_report,
        sighting: record.archives.get(&peer.to_string()).copied().unwrap_or_default(),
        is_connected,
        lacks_room,
    };
    let own = record.archive.map(|peer_report| {
        known(services.network.local(), peer_report, record.is_in_contact, services.repair.health().is_full)
    });
    let others = record.others.reports_where(|report| report.dates.archive.is_some());
    let others = others.filter(|(peer, _)| !services.catalogue.member_list().is_given_up(peer));
    let others = others.filter_map(|(peer, peer_report)| {
        let is_connected = table.peers.get(&peer).is_some_and(|row| row.connected);
        Some(known(peer, peer_report.dates.archive?, is_connected, peer_report.lacks_room))
    });
    own.into_iter().chain(others).collect()
}

pub(crate) fn archive_peers(node: &LocalNode) -> BTreeSet<PeerId> {
    known_archives(node, &node.monitor().record()).iter().map(|archive| archive.peer).collect()
}

pub(super) fn archive_evidence(node: &LocalNode) -> Vec<(PeerId, Evidence)> {
    known_archives(node, &node.monitor().record()).iter().map(|archive| (archive.peer, archive.evidence())).collect()
}

/// Moves the dates back, because the archives may lack the saves in `horizon`.
pub(super) fn note_missed(node: &LocalNode, horizon: &Horizon) {
    let Some(saved_at) = horizon.oldest(&Coverage::All) else { return };
    let mut record = node.monitor().record();
    for archive in known_archives(node, &record) {
        // A connected archive hears of the save too, before it next reports that it is complete.
        if !archive.is_connected || archive.caught_up_at() > Some(saved_at) {
            let missed_since = &mut record.archives.entry(archive.peer.to_string()).or_default().missed_since;
            *missed_since = Some(missed_since.map_or(saved_at, |at| at.min(saved_at)));
        }
    }
}

/// Returns the state of each archive. Causes no network traffic.
pub(crate) fn archive_reports(node: &LocalNode) -> Vec<ArchiveReport> {
    let archives = known_archives(node, &node.monitor().record());
    let unpublished = node.fs().writer().unpublished();
    let present = present(node);
    let date = |at: u64| rfc3339_ago(Duration::from_secs(present.now.saturating_sub(at)));
    let report = |archive: KnownArchive| {
        let KnownArchive { peer, peer_report, sighting, .. } = archive;
        let has_all = archive.has_catalogue_of(node) && unpublished.writes == 0;
        let evidence = archive.evidence();
        ArchiveReport {
            label: node.services().locate.display_name(&peer),
            peer_id: peer.to_string(),
            complete_as_of: complete_as_of(&evidence, &present).map(date),
            caught_up: if evidence.is_current(&present) { Some(present.now) } else { archive.caught_up_at() }.map(date),
            missing_bytes: if has_all {
                0
            } else {
                peer_report.missing_bytes.max(sighting.newer_bytes).saturating_add(unpublished.bytes).max(1)
            },
            seconds_left: peer_report.seconds_left.filter(|_| archive.is_connected && !archive.lacks_room),
            lacks_room: archive.lacks_room,
        }
    };
    archives.into_iter().map(report).collect()
}

/// Updates the archive statuses on behalf of the review worker.
pub(super) struct ArchiveWatch {
    catalogue_syncs: broadcast::Receiver<CompletedCatalogueSync>,
    /// The connected peers whose catalogue this archive has fetched.
    informants: BTreeSet<PeerId>,
    /// For each connected peer and its connection epoch, the task that asks it for its dropped versions.
    asked: BTreeMap<(PeerId, u64), AbortOnDropHandle<()>>,
    estimate_at: Instant,
}

impl ArchiveWatch {
    pub(super) fn start(node: &LocalNode) -> Self {
        let mut record = node.monitor().record();
        // After a restart, do not claim to be complete until the content has been checked again.
        let unchecked =
            SharedArchiveStatus { catalogue: None, seconds_left: None, ..record.archive.unwrap_or_default() };
        record.archive = node.services().archive.is_some().then_some(unchecked);
        Self {
            catalogue_syncs: node.services().catalogue_sync.subscribe(),
            informants: BTreeSet::new(),
            asked: BTreeMap::new(),
            estimate_at: Instant::now(),
        }
    }

    /// Records which archives are complete now. Takes only microseconds.
    pub(super) fn poll(&mut self, node: &LocalNode) {
        let is_in_contact = node.services().archive.is_some() && self.is_in_contact(node);
        let now = node.monitor().now();
        let archives = {
            let mut record = node.monitor().record();
            record.is_in_contact = is_in_contact;
            known_archives(node, &record)
        };
        let sighting = |archive: KnownArchive| {
            let sighting = match (archive.is_connected, archive.has_catalogue_of(node)) {
                (true, true) => ArchiveSighting { complete_at: Some(now), ..ArchiveSighting::default() },
                (true, false) => ArchiveSighting { newer_bytes: 0, ..archive.sighting },
                (false, true) => ArchiveSighting { missed_since: None, ..archive.sighting },
                // This machine's own saves do not reach a disconnected archive either.
                (false, false) => {
                    ArchiveSighting { missed_since: archive.sighting.missed_since.or(Some(now)), ..archive.sighting }
                }
            };
            (archive.peer.to_string(), sighting)
        };
        let sightings = archives.into_iter().map(sighting).collect();
        node.monitor().record().archives = sightings;
    }

    /// Returns whether this machine would have learnt of new files: it has synced its catalogue with a connected peer,
    /// or is the only machine.
    fn is_in_contact(&mut self, node: &LocalNode) -> bool {
        loop {
            match self.catalogue_syncs.try_recv() {
                Ok(done) => drop(self.informants.insert(done.peer)),
                Err(TryRecvError::Lagged(_)) => {}
                Err(_) => break,
            }
        }
        let table = node.services().network.peers().borrow().clone();
        let connected = BTreeSet::from_iter(table.peers.iter().filter(|(_, row)| row.connected).map(|(peer, _)| *peer));
        self.informants.retain(|peer| connected.contains(peer));
        if self.informants.is_empty() {
            connected.iter().for_each(|peer| node.services().catalogue_sync.request(*peer));
        }
        let is_only_machine = node.expected_peers().is_none() && table.peers.is_empty();
        is_only_machine || !self.informants.is_empty()
    }

    /// Refreshes the status of all archives, and returns the time until the next refresh is due.
    pub(super) async fn review(&mut self, node: &LocalNode) -> Option<Duration> {
        let began = Instant::now();
        let wait = self.review_own(node).await;
        if began < self.estimate_at {
            return Some(wait.unwrap_or(Duration::MAX).min(self.estimate_at - began));
        }
        let began = Instant::now();
        estimate_absent(node).await;
        self.estimate_at = began + 1000 * began.elapsed().saturating_sub(FREE_READING);
        wait
    }

    /// Asks each newly connected peer for the versions that were dropped before this archive saw them. Returns whether
    /// all have answered.
    fn has_heard_of_drops(&mut self, node: &LocalNode) -> bool {
        let table = node.services().network.peers().borrow().clone();
        let protocol = node.monitor().protocol.as_ref();
        let peers = table.peers.iter().filter(|(_, row)| row.connected);
        let peers = peers.filter(|(_, row)| protocol.is_some_and(|own| row.protocols.contains(own)));
        let connections = BTreeSet::from_iter(peers.map(|(peer, row)| (*peer, row.epoch)));
        self.asked.retain(|connection, _| connections.contains(connection));
        for (peer, epoch) in connections {
            let weak = node.downgrade();
            let ask = async move {
                while let Some(node) = weak.upgrade()
                    && !ask_for_drops(&node, peer).await
                {
                    drop(node);
                    sleep(Duration::from_secs(MAX_WAIT)).await;
                }
            };
            self.asked.entry((peer, epoch)).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(ask)));
        }
        self.asked.values().all(AbortOnDropHandle::is_finished)
    }

    async fn review_own(&mut self, node: &LocalNode) -> Option<Duration> {
        let services = node.services();
        let archive = services.archive.as_ref()?;
        let catalogue = services.catalogue.fingerprint().0;
        let is_informed = self.has_heard_of_drops(node);
        let Ok(shortfall) = timeout(SHORTFALL_TIMEOUT, archive.shortfall()).await else {
            return Some(SHORTFALL_TIMEOUT);
        };
        let monitor = node.monitor();
        monitor.record().archive = Some(SharedArchiveStatus {
            complete_at: None,
            catalogue: (is_informed && shortfall.is_none()).then_some(catalogue),
            missing_bytes: shortfall.map_or(0, |lacking| lacking.bytes),
            seconds_left: shortfall.and_then(|lacking| Some(lacking.time?.as_secs() + 1)),
        });
        self.poll(node);
        let mut record = monitor.record();
        let complete_at = record.archives.get(&services.network.local().to_string())?.complete_at;
        record.archive.as_mut()?.complete_at = complete_at;
        let behind = complete_at.map_or(node.uptime().as_secs(), |at| monitor.now().saturating_sub(at));
        let wait = if is_informed { behind.clamp(MIN_WAIT, MAX_WAIT) } else { MIN_WAIT };
        (shortfall.is_some() || !record.is_in_contact || !is_informed).then(|| Duration::from_secs(wait))
    }
}

/// Estimates the missing bytes of each disconnected archive, which cannot report them itself.
async fn estimate_absent(node: &LocalNode) {
    let catalogue = &node.services().catalogue;
    let archives = known_archives(node, &node.monitor().record());
    for archive in archives.iter().filter(|archive| !archive.is_connected && archive.peer != node.fs().names().local())
    {
        if !archive.has_catalogue_of(node)
            && let Ok(bytes) = growth_since(catalogue, archive.complete_at().unwrap_or(0)).await
        {
            node.monitor().record().archives.entry(archive.peer.to_string()).or_default().newer_bytes = bytes;
        }
    }
}

/// Returns the bytes by which the stored names have grown since `time`. Data that was overwritten in place is not
/// counted.
async fn growth_since(catalogue: &Catalogue, time: u64) -> Result<u64, StoreError> {
    let is_newer = |version: &Publication| version.time_milliseconds >= time.saturating_mul(1000);
    let mut bytes = 0_u64;
    let mut names = catalogue.list();
    while let Some(current) = names.try_next().await? {
        if is_newer(&current) {
            let shared = catalogue.shared(&current.subject());
            let versions = shared.timeline_of(&current).into_iter().flat_map(|line| line.versions());
            let before = versions.into_iter().find(|version| version.is_content() && !is_newer(version));
            bytes = bytes.saturating_add(current.size.saturating_sub(before.map_or(0, |version| version.size)));
        }
    }
    Ok(bytes)
}
