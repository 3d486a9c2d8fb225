//! Decides for each site whether it can be lost, and explains why not.

use std::collections::BTreeSet;

use p2p_protocol::{
    PeerId,
    site::{
        Site,
        evidence::{Witness, covering_groups},
    },
};

use super::SharedSiteStatus;
use crate::{
    health::monitor::{PeerReport, archive_reports, backup_lines},
    messages::listed,
    node::LocalNode,
    report::{ArchiveReport, BackupLine, BackupState, SiteReport, rfc3339},
    settings::units::{human_duration, human_size},
};

/// Maximum number of machines that an explanation names.
const MAX_NAMED: usize = 3;

/// A machine of the network, which may be this one.
struct SiteMachine {
    peer: PeerId,
    status: SharedSiteStatus,
    stores: bool,
    is_connected: bool,
    is_full: bool,
    /// When its completion last covered everything that this machine knew.
    sighted_at: Option<u64>,
    /// Since when it has had changes in a synced folder that no other machine has.
    unsaved_since: Option<u64>,
}

impl SiteMachine {
    fn completed_catalogue(&self) -> Option<[u8; 16]> {
        self.status.completed.as_ref().map(|(completion, _)| completion.catalogue)
    }

    fn is_outside(&self, site: &Site) -> bool {
        self.stores && self.status.stays && self.status.name != *site
    }
}

/// A time up to which everything has a copy outside a site. The better evidence is the greater.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct SiteEvidence {
    is_current: bool,
    /// RFC 3339 in whole seconds, which sorts by time.
    as_of: Option<String>,
}

struct SiteFacts<'a> {
    node: &'a LocalNode,
    machines: Vec<SiteMachine>,
    archives: Vec<ArchiveReport>,
    backups: Vec<BackupLine>,
    /// The fingerprint of the catalogue, unless this machine has writes that are not in it yet.
    catalogue: Option<[u8; 16]>,
}

fn machines(node: &LocalNode) -> Vec<SiteMachine> {
    let services = node.services();
    let table = services.network.peers().borrow().clone();
    let full = services.locate.full();
    let record = node.monitor().record();
    let machine =
        |peer: PeerId, report: &PeerReport, status: &SharedSiteStatus, stores, lacks_room: bool| SiteMachine {
            peer,
            status: status.clone(),
            stores,
            is_connected: peer == services.network.local() || table.peers.get(&peer).is_some_and(|row| row.connected),
            is_full: lacks_room || full.contains(&peer),
            sighted_at: record.sites.sightings.get(&peer.to_string()).map(|sighting| sighting.at),
            unsaved_since: report.unsaved_since(),
        };
    let stores = services.store.takes_copies() && !services.repair.is_draining();
    let own =
        machine(services.network.local(), &record.own, &record.sites.own, stores, services.repair.health().is_full);
    let others = record.members(services);
    let others = others.map(|(peer, report)| machine(peer, report, &report.site, report.stores, report.lacks_room));
    [own].into_iter().chain(others).collect()
}

/// Returns the machines at `site`, including those that store nothing.
pub(crate) fn site_members(node: &LocalNode, site: &Site) -> BTreeSet<PeerId> {
    machines(node).into_iter().filter(|machine| machine.status.name == *site).map(|machine| machine.peer).collect()
}

/// Returns each site that has a storing machine or a backup, starting with this machine's. Causes no network traffic.
pub(crate) fn site_reports(node: &LocalNode) -> Vec<SiteReport> {
    if !node.membership().is_private() {
        return Vec::new();
    }
    let facts = SiteFacts::of(node);
    let storing = facts.machines.iter().filter(|machine| machine.stores && machine.status.stays);
    let sites = storing.map(|machine| machine.status.name.clone());
    let mut sites = Vec::from_iter(BTreeSet::from_iter(sites.chain(facts.backups.iter().filter_map(own_site))));
    sites.sort_by_key(|site| *site != facts.machines[0].status.name);
    sites.iter().map(|site| facts.report(site)).collect()
}

/// Returns the name of a backup by which [`site_reports`] would say of each of `sites` that it can be lost.
pub(crate) fn backup_surviving(node: &LocalNode, sites: &[Site]) -> Option<String> {
    let facts = SiteFacts::of(node);
    let survives = |backup: &BackupLine, site: &Site| {
        facts.contradiction(site).is_none()
            && facts.last_seen(site).is_none()
            && facts.backups_outside(site).any(|outside| outside == backup)
    };
    let surviving = facts.backups.iter().find(|backup| {
        facts.backup_evidence(backup).is_some_and(|evidence| evidence.is_current)
            && sites.iter().all(|site| survives(backup, site))
    });
    surviving.filter(|_| !sites.is_empty() && node.membership().is_private()).map(|backup| backup.name.clone())
}

fn own_site(backup: &BackupLine) -> Option<Site> {
    backup.site.as_ref()?.parse().ok()
}

impl<'a> SiteFacts<'a> {
    fn of(node: &'a LocalNode) -> Self {
        Self {
            node,
            machines: machines(node),
            archives: archive_reports(node),
            backups: backup_lines(node),
            catalogue: (node.fs().writer().unpublished().writes == 0)
                .then(|| node.services().catalogue.fingerprint().0),
        }
    }

    fn report(&self, site: &Site) -> SiteReport {
        let contradiction = self.contradiction(site);
        let mut best = SiteEvidence::default();
        if contradiction.is_none() {
            best = self
                .shares_evidence(site)
                .chain(self.archives_evidence(site))
                .chain(self.backups_outside(site).filter_map(|backup| self.backup_evidence(backup)))
                .fold(best, Ord::max);
        }
        // A site that is out of reach may have versions of which this machine has not heard.
        let last_seen = self.last_seen(site);
        if let Some(time) = last_seen {
            best = SiteEvidence { is_current: false, as_of: best.as_of.min(Some(date(time))) };
        }
        let outside = Vec::from_iter(self.machines.iter().filter(|machine| machine.is_outside(site)));
        let missing: u64 = outside.iter().filter_map(|machine| Some(machine.status.backlog?.bytes)).sum();
        let members = self.machines.iter().filter(|machine| machine.status.name == *site);
        // A change that is still being uploaded is in no version, so the evidence does not cover it.
        if let Some(time) = members.clone().filter_map(|machine| machine.unsaved_since).min() {
            best.as_of = best.as_of.min(Some(date(time)));
        }
        let mut machines = Vec::from_iter(members.map(|machine| self.name(machine)));
        machines.sort();
        SiteReport {
            name: site.to_string(),
            machines,
            can_be_lost: best.is_current,
            as_of: best.as_of,
            missing_bytes: if best.is_current { 0 } else { missing.max(1) },
            problem: (!best.is_current).then(|| match (contradiction, last_seen) {
                (Some(contradiction), _) => contradiction,
                (None, Some(_)) => format!("Losing {site} may lose its latest changes: no machine there is online."),
                (None, None) => self.explain(site, &outside),
            }),
            exceptions: self.node.monitor().record().sites.single_copies.clone(),
        }
    }

    /// Returns when a machine of `site` was last seen, if it has machines and none is connected.
    fn last_seen(&self, site: &Site) -> Option<u64> {
        let members = || self.machines.iter().filter(|machine| machine.status.stays && machine.status.name == *site);
        if members().any(|machine| machine.is_connected) {
            return None;
        }
        let now = self.node.monitor().now();
        let record = self.node.monitor().record();
        let absences = record.others.absences(now).filter(|(peer, _)| members().any(|machine| machine.peer == *peer));
        absences.map(|(_, absence)| now.saturating_sub(absence.as_secs())).max()
    }

    fn name(&self, machine: &SiteMachine) -> String {
        self.node.services().locate.display_name(&machine.peer)
    }

    fn find(&self, peer: &str) -> Option<&SiteMachine> {
        let peer: PeerId = peer.parse().ok()?;
        self.machines.iter().find(|machine| machine.peer == peer)
    }

    /// Explains why the label of `site` is not believed, if one of its machines is next to a machine of another site.
    fn contradiction(&self, site: &Site) -> Option<String> {
        let pairs = self.machines.iter().flat_map(|machine| {
            machine.status.neighbours.iter().filter_map(move |other| Some([machine, self.find(other)?]))
        });
        let mut doubtful = pairs.filter(|pair| {
            let is_inside = pair.map(|machine| machine.status.name == *site);
            is_inside[0] != is_inside[1] && pair.iter().all(|machine| !machine.status.is_trusted)
        });
        let mut names = Vec::from(doubtful.next()?.map(|machine| self.name(machine)));
        names.sort();
        Some(format!(
            "Losing {site} may lose files: {} are on one local network. If they really are apart, use --trust-site.",
            listed(names)
        ))
    }

    /// Yields the evidence from the groups of machines that hold their assigned chunks.
    fn shares_evidence(&self, site: &Site) -> impl Iterator<Item = SiteEvidence> {
        let now = self.node.monitor().now();
        let storing = Vec::from_iter(self.machines.iter().filter(|machine| machine.stores));
        let witnesses = Vec::from_iter(storing.iter().filter(|machine| !machine.is_full).filter_map(|machine| {
            let (completion, _) = machine.status.completed.as_ref()?;
            Some(Witness { peer: machine.peer, site: machine.status.id()?, completion })
        }));
        let peers = Vec::from_iter(storing.iter().map(|machine| machine.peer));
        // A group may rely on the chunks of a full machine, which does not keep old versions.
        let full = Vec::from_iter(storing.iter().filter(|machine| machine.is_outside(site) && machine.is_full));
        let mut found = Vec::new();
        for group in covering_groups(site.id(), &witnesses, &peers) {
            let members = || storing.iter().filter(|machine| group.contains(&machine.peer));
            let is_current =
                members().all(|machine| self.is_up_to_date(machine)) && full.iter().all(|machine| machine.is_connected);
            // A member that is ahead of the others may have freed its share of their versions, or never had it.
            let catalogues = BTreeSet::from_iter(members().map(|machine| machine.completed_catalogue()));
            let earlier = members().map(|machine| machine.sighted_at).min().flatten();
            let earlier = earlier.filter(|_| full.is_empty() && catalogues.len() == 1);
            found.push(SiteEvidence { is_current, as_of: if is_current { Some(now) } else { earlier }.map(date) });
        }
        // A site that only keeps a backup has nothing that the machines lack.
        if !storing.is_empty() && storing.iter().all(|machine| machine.status.name != *site) {
            found.push(SiteEvidence { is_current: true, as_of: Some(date(now)) });
        }
        found.into_iter()
    }

    fn is_up_to_date(&self, machine: &SiteMachine) -> bool {
        let catalogue = machine.completed_catalogue();
        machine.is_connected && machine.status.backlog.is_none() && catalogue.is_some() && catalogue == self.catalogue
    }

    fn archives_evidence(&self, site: &Site) -> impl Iterator<Item = SiteEvidence> {
        self.archives.iter().filter_map(move |archive| {
            let machine = self.find(&archive.peer_id).filter(|machine| machine.is_outside(site))?;
            let is_current = archive.missing_bytes == 0 && machine.is_connected && !machine.is_full;
            Some(SiteEvidence { is_current, as_of: Some(archive.complete_as_of.clone()?) })
        })
    }

    fn backups_outside(&self, site: &Site) -> impl Iterator<Item = &BackupLine> {
        self.backups.iter().filter(move |backup| {
            let writer = self.find(&backup.peer_id).filter(|writer| writer.status.stays);
            own_site(backup).or_else(|| Some(writer?.status.name.clone())).is_some_and(|other| other != *site)
        })
    }

    /// Returns whether a friend's machine is on the writer's local network, and so is not believed to be elsewhere. A
    /// laptop may just be visiting.
    fn is_doubted(&self, backup: &BackupLine) -> bool {
        backup.nearby
            && self.find(&backup.peer_id).is_none_or(|writer| !writer.status.is_trusted && !writer.status.has_battery)
    }

    fn backup_evidence(&self, backup: &BackupLine) -> Option<SiteEvidence> {
        let is_whole = matches!(backup.state, BackupState::Ok | BackupState::Behind) && backup.left_out.is_empty();
        let as_of =
            backup.complete_as_of.clone().filter(|_| is_whole && !backup.shares_disk && !self.is_doubted(backup))?;
        Some(SiteEvidence { is_current: backup.state == BackupState::Ok, as_of: Some(as_of) })
    }

    /// Explains why nothing `outside` the site is known to have everything.
    fn explain(&self, site: &Site, outside: &[&SiteMachine]) -> String {
        let those = |applies: &dyn Fn(&SiteMachine) -> bool| {
            let mut names = Vec::from_iter(outside.iter().filter(|of| applies(of)).map(|machine| self.name(machine)));
            names.sort();
            let count = names.len();
            if count > MAX_NAMED {
                names.splice(MAX_NAMED - 1.., [format!("{} more", count - MAX_NAMED + 1)]);
            }
            (count > 0).then(|| (listed(names), count == 1))
        };
        let backlogs = Vec::from_iter(outside.iter().filter_map(|machine| machine.status.backlog));
        let with_space = outside.iter().any(|machine| !machine.is_full);
        let (certainty, reason) = if outside.is_empty() {
            match self.backups_outside(site).next() {
                Some(backup @ BackupLine { name, label, .. }) if self.is_doubted(backup) => (
                    "may",
                    format!(
                        "the backup {name} and {label} are on one local network. If they really are apart, use --trust-site"
                    ),
                ),
                Some(backup) => ("would", format!("the backup {} does not have everything", backup.name)),
                None => ("would", "nothing is stored anywhere else".to_owned()),
            }
        } else if let Some((names, is_one)) = those(&|_| !with_space) {
            ("would", format!("{names} {} full", if is_one { "is" } else { "are" }))
        } else if let Some((names, is_one)) = those(&|machine| !machine.is_connected) {
            ("may", format!("{names} {} offline", if is_one { "is" } else { "are" }))
        } else if let Some((names, is_one)) =
            those(&|machine| !machine.is_full && machine.status.backlog.is_some_and(|backlog| backlog.bytes > 0))
        {
            let size = human_size(backlogs.iter().map(|backlog| backlog.bytes).sum());
            let seconds = backlogs.iter().filter_map(|backlog| backlog.seconds).max();
            let time = seconds.map(|seconds| format!(", about {}", human_duration(seconds as f64))).unwrap_or_default();
            ("would", format!("{names} {} {size} more{time}", if is_one { "needs" } else { "need" }))
        } else if let Some((names, is_one)) = those(&|machine| !machine.is_full && !self.is_up_to_date(machine)) {
            ("may", format!("{names} {} not confirmed the latest changes yet", if is_one { "has" } else { "have" }))
        } else if outside.iter().any(|of| of.status.completed.as_ref().is_some_and(|(last, _)| !last.reaches_all)) {
            ("would", "too few machines are elsewhere for a network of this size; make one an archive".to_owned())
        } else {
            ("may", "the other sites have not taken in a change of machines yet".to_owned())
        };
        format!("Losing {site} {certainty} lose files: {reason}.")
    }
}

fn date(seconds: u64) -> String {
    rfc3339(seconds.saturating_mul(1000))
}
