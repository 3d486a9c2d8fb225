//! Defines the status report that each machine publishes about itself, and stores and merges the latest report of each
//! peer (`protocol/SPEC.md`, "Status reports").

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use p2p_protocol::{
    Label, PeerId,
    member_list::{Departure, MemberList, MembershipNote, PeerReportSummary},
    site::{ComputerId, Location},
};
use serde::{Deserialize, Serialize};

use super::{PeerReportDates, sites::SharedSiteStatus};
use crate::{
    health::verdict::Finding,
    report::{DiskStatus, MachineFolder},
    settings::MachineRole,
};

/// The number of maximum-size status reports that fit in one message. Any others follow in the next exchange.
const REPORTS_PER_MESSAGE: usize = 256;
/// The maximum number of folders in a status report, and also the maximum number of problems.
pub(super) const MAX_REPORT_ROWS: usize = 32;
/// The maximum encoded size of a status report. A typical report with a few folders is 1 KB.
const MAX_REPORT_BYTES: usize = 32 * 1024;

#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerReport {
    /// Increases with each change to the report.
    pub(super) sequence: u64,
    pub(crate) label: String,
    pub(crate) version: String,
    pub(crate) role: MachineRole,
    /// Whether the machine stores copies: it has the `full` role and is not draining.
    pub(crate) stores: bool,
    /// Whether repair on the machine has stopped for lack of free space.
    pub(crate) lacks_room: bool,
    pub(crate) sleeps: bool,
    pub(crate) capacity: u64,
    pub(crate) free_bytes: u64,
    pub(crate) disk: DiskStatus,
    pub(crate) folders: Vec<MachineFolder>,
    pub(crate) problems: Vec<Finding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) share_origin: Option<String>,
    pub(crate) dates: PeerReportDates,
    /// An identifier that is the same for all daemons on one computer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) computer: Option<String>,
    pub(crate) site: SharedSiteStatus,
    /// The machine's trash period in seconds.
    pub(crate) trash_seconds: u64,
    /// The address at which the machine serves share links to its local network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nearby_origin: Option<String>,
    /// The names with changes that no other machine is known to have.
    pub(crate) unsaved: Vec<String>,
    /// The marks of the notices that the machine's user has [dismissed](super::dismissals), newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) seen: Vec<String>,
    /// The latest request to [overwrite](crate::overwrite) deleted content that the machine knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) erasure: Option<u64>,
}

impl PeerReport {
    /// Returns the machine's capacity and free bytes, if it stores copies.
    pub(crate) fn space(&self) -> Option<(u64, u64)> {
        self.stores.then_some((self.capacity, self.free_bytes))
    }

    /// Returns whether the two reports differ in anything but their space figures. Other programs change the free space
    /// constantly, which alone is not worth waking a sleeping disk to save the record.
    pub(super) fn differs_beyond_space(&self, other: &Self) -> bool {
        let mut other = Self { sequence: self.sequence, ..other.clone() };
        other.capacity = self.capacity;
        other.free_bytes = self.free_bytes;
        other.disk.free_bytes = self.disk.free_bytes;
        other.disk.total_bytes = self.disk.total_bytes;
        *self != other
    }

    fn fits(&self) -> bool {
        serde_json::to_vec(self).is_ok_and(|bytes| bytes.len() <= MAX_REPORT_BYTES)
    }

    /// Removes folders, and then problems, until the report fits the size limit that peers enforce.
    pub(super) fn shorten(&mut self) {
        loop {
            let is_listed =
                |name: &String| self.unsaved.contains(name) || self.folders.iter().any(|of| of.name == *name);
            self.dates.folders.retain(|name, _| is_listed(name));
            if self.fits() || self.folders.pop().is_none() && self.problems.pop().is_none() {
                return;
            }
        }
    }

    fn summary(&self) -> PeerReportSummary {
        let has_pins = !self.dates.pins.is_empty();
        let has_backups = !self.dates.backups.is_empty();
        let has_duties = has_pins || has_backups || !self.folders.is_empty() || !self.problems.is_empty();
        let location =
            Location { site: self.site.id(), computer: self.computer.as_deref().and_then(ComputerId::parse) };
        let Self { stores, trash_seconds, sleeps, .. } = *self;
        PeerReportSummary { stores, has_duties, has_backups, trash_seconds, sleeps, location }
    }
}

/// For each peer id, the sequence number of its status report and the seconds since any machine last saw that peer.
pub(super) type PeerReportDigest = BTreeMap<String, (u64, u64)>;
pub(super) type ReportsByPeer = BTreeMap<String, Arc<PeerReport>>;

#[derive(Debug, Serialize, Deserialize)]
struct KnownPeerReport {
    #[serde(rename = "card")]
    peer_report: Arc<PeerReport>,
    seen: u64,
    /// Whether the machine was being monitored, so that its departure from the network still has to be reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    was_watched: bool,
}

/// The status reports of the other machines, by peer id.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(super) struct PeerReports(BTreeMap<String, KnownPeerReport>);

impl PeerReports {
    pub(super) fn peer_report(&self, peer: &str) -> Option<Arc<PeerReport>> {
        self.0.get(peer).map(|known| known.peer_report.clone())
    }

    fn by_peer(&self) -> impl Iterator<Item = (PeerId, &KnownPeerReport)> {
        self.0.iter().filter_map(|(peer, known)| Some((peer.parse().ok()?, known)))
    }

    pub(super) fn peer_reports(&self) -> impl Iterator<Item = (PeerId, &PeerReport)> {
        self.by_peer().map(|(peer, known)| (peer, &*known.peer_report))
    }

    /// Returns the reports that are `wanted`. It parses only their peer ids, so it is cheap enough for each poll.
    pub(super) fn reports_where(
        &self,
        wanted: impl Fn(&PeerReport) -> bool,
    ) -> impl Iterator<Item = (PeerId, &PeerReport)> {
        let chosen = self.0.iter().filter(move |(_, known)| wanted(&known.peer_report));
        chosen.filter_map(|(peer, known)| Some((peer.parse().ok()?, &*known.peer_report)))
    }

    pub(super) fn labels(&self) -> BTreeMap<PeerId, Label> {
        let labels = self.by_peer().map(|(peer, known)| (peer, Label::new(&known.peer_report.label)));
        labels.filter(|(_, label)| !label.is_empty()).collect()
    }

    pub(super) fn absences(&self, now: u64) -> impl Iterator<Item = (PeerId, Duration)> {
        self.by_peer().map(move |(peer, known)| (peer, Duration::from_secs(now.saturating_sub(known.seen))))
    }

    pub(super) fn digest(&self, now: u64) -> PeerReportDigest {
        // Round the age up. Otherwise two machines could keep advancing a third machine's last-seen time by exchanging
        // digests.
        let row = |known: &KnownPeerReport| (known.peer_report.sequence, now.saturating_sub(known.seen) + 1);
        self.0.iter().map(|(peer, known)| (peer.clone(), row(known))).collect()
    }

    /// Returns the status reports that the sender of `digest` is missing or has in an older version.
    pub(super) fn newer_than(&self, digest: &PeerReportDigest) -> ReportsByPeer {
        let newer = self
            .0
            .iter()
            .filter(|(peer, known)| digest.get(*peer).is_none_or(|row| row.0 < known.peer_report.sequence));
        newer.take(REPORTS_PER_MESSAGE).map(|(peer, known)| (peer.clone(), known.peer_report.clone())).collect()
    }

    /// Merges the status reports and last-seen times from `sender`, and returns whether a report has changed in a way
    /// that must be saved. The sender's own report is always accepted, because its sequence number goes backwards when
    /// the machine is restored from a backup.
    pub(super) fn merge(
        &mut self,
        sender: &str,
        digest: &PeerReportDigest,
        peer_reports: ReportsByPeer,
        now: u64,
    ) -> bool {
        let mut has_news = false;
        for (peer, peer_report) in peer_reports {
            let is_new = match self.0.get(&peer) {
                Some(known) if peer == sender => peer_report != known.peer_report,
                Some(known) => peer_report.sequence > known.peer_report.sequence,
                None => is_peer_id(&peer),
            };
            if is_new && peer_report.fits() {
                has_news |= self.0.get(&peer).is_none_or(|known| known.peer_report.differs_beyond_space(&peer_report));
                self.0
                    .entry(peer)
                    .and_modify(|known| known.peer_report = peer_report.clone())
                    .or_insert(KnownPeerReport { peer_report, seen: 0, was_watched: false });
            }
        }
        digest.iter().for_each(|(peer, (_, ago))| self.see(peer, now.saturating_sub(*ago)));
        has_news
    }

    fn see(&mut self, peer: &str, time: u64) {
        if let Some(known) = self.0.get_mut(peer) {
            known.seen = known.seen.max(time);
        }
    }

    /// Passes the status reports to the member list, and discards the reports of machines that are no longer members.
    pub(super) fn follow(&mut self, member_list: &mut MemberList, now: u64) {
        for (peer, known) in self.by_peer() {
            member_list.on_report(now, peer, known.seen, known.peer_report.summary());
        }
        member_list.expire(now);
        self.0.retain(|peer, known| {
            let Ok(peer) = peer.parse() else { return false };
            // Keep a departed machine's report until its departure has been announced to the user.
            let Some(entry) = member_list.get(&peer) else {
                return known.was_watched && has_retired(member_list, &peer);
            };
            known.seen = entry.last_seen;
            known.was_watched |= member_list.is_watched(&peer) && !has_retired(member_list, &peer);
            true
        });
    }

    /// Returns the membership notes of the monitored machines that have left since the last call.
    pub(super) fn take_departures(&mut self, member_list: &MemberList) -> Vec<MembershipNote> {
        let mut notes = Vec::new();
        for (peer, known) in self.0.iter_mut().filter(|(_, known)| known.was_watched) {
            if let Ok(peer) = peer.parse()
                && has_retired(member_list, &peer)
            {
                known.was_watched = false;
                notes.extend(member_list.note(&peer).cloned());
            }
        }
        notes
    }
}

fn has_retired(member_list: &MemberList, peer: &PeerId) -> bool {
    member_list.departure(peer).is_some_and(Departure::ends_storing)
}

/// Checks the length first, because base58 decoding takes quadratic time.
fn is_peer_id(text: &str) -> bool {
    text.len() <= 64 && text.parse::<PeerId>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calendar::DAY;

    #[test]
    fn report_goes_back_only_on_its_own_word_and_expires() {
        let laptop = PeerId::random().to_string();
        let mut board = PeerReports::default();
        let mut tell = |sender: &str, sequence| {
            let peer_report = Arc::new(PeerReport { sequence, label: format!("{sequence}"), ..PeerReport::default() });
            board.merge(
                sender,
                &[(laptop.clone(), (sequence, DAY))].into(),
                [(laptop.clone(), peer_report)].into(),
                100 * DAY,
            )
        };
        assert_eq!([tell("nas", 5), tell("nas", 4), tell(&laptop, 3), tell(&laptop, 3)], [true, false, true, false]);
        assert_eq!(board.digest(101 * DAY)[&laptop], (3, 2 * DAY + 1));
        board.follow(&mut MemberList::new(true), 129 * DAY);
        assert_eq!(board.peer_report(&laptop), None);
    }

    #[test]
    fn new_free_space_is_accepted_but_causes_no_save() {
        let nas = PeerId::random().to_string();
        let mut board = PeerReports::default();
        for (sequence, lacks_room, must_be_saved) in [(1, false, true), (2, false, false), (3, true, true)] {
            let peer_report =
                Arc::new(PeerReport { sequence, free_bytes: sequence, lacks_room, ..PeerReport::default() });
            assert_eq!(
                board.merge(&nas, &PeerReportDigest::new(), [(nas.clone(), peer_report.clone())].into(), DAY),
                must_be_saved
            );
            assert_eq!(board.peer_report(&nas), Some(peer_report));
        }
    }

    #[test]
    fn report_with_a_folder_outlasts_any_silence() {
        let laptop = PeerId::random().to_string();
        let folder = serde_json::json!({ "name": "mail", "state": "paused", "summary": "paused" });
        let folders = vec![serde_json::from_value(folder).expect("a folder")];
        let dates = PeerReportDates {
            folders: [("mail".into(), 5)].into(),
            pins: [("films".into(), Some(7))].into(),
            archive: Some(Default::default()),
            backups: [("usb".into(), Default::default())].into(),
        };
        let mut board = PeerReports::default();
        let peer_report =
            PeerReport { sequence: 1, dates: dates.clone(), folders: folders.clone(), ..PeerReport::default() };
        board.merge("nas", &PeerReportDigest::new(), [(laptop.clone(), Arc::new(peer_report))].into(), DAY);
        let mut member_list = MemberList::new(true);
        board.follow(&mut member_list, 1000 * DAY);
        assert_eq!(board.peer_report(&laptop).expect("it stays").dates, dates);
        member_list.set_excluded([laptop.parse().expect("an id")].into());
        board.follow(&mut member_list, 1000 * DAY);
        assert!(board.peer_report(&laptop).is_some(), "its backup is still missed");

        let mut board = PeerReports::default();
        let peer_report = Arc::new(PeerReport { sequence: 1, folders, ..PeerReport::default() });
        assert!(board.merge("nas", &PeerReportDigest::new(), [(laptop.clone(), peer_report)].into(), DAY));
        let mut member_list = MemberList::new(true);
        member_list.set_excluded([laptop.parse().expect("an id")].into());
        board.follow(&mut member_list, 1000 * DAY);
        assert_eq!(board.peer_report(&laptop), None);
    }
}
