//! Decides for each site whether it can be lost, and explains why not.

use std::collections::BTreeSet;

use p2p_protocol::{
    PeerId,
    evidence::{Coverage, Evidence, Present, complete_as_of},
    site::{
        Site,
        evidence::{Witness, covering_groups},
    },
};

use super::SharedSiteStatus;
use crate::{
    health::monitor::{
        PeerReport,
        archives::archive_evidence,
        backups::{KnownBackup, known_backups},
        horizon::present,
    },
    messages::listed,
    node::LocalNode,
    report::{BackupLine, BackupState, SiteReport, rfc3339},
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
    /// Its folders with changes that no other machine has, each with the time of the oldest.
    unsaved: Vec<(String, u64)>,
}

impl SiteMachine {
    fn completed_catalogue(&self) -> Option<[u8; 16]> {
        self.status.completed.as_ref().map(|(completion, _)| completion.catalogue)
    }

    fn is_outside(&self, site: &Site) -> bool {
        self.stores && self.status.stays && self.status.name != *site
    }
}

/// A claim that everything has a copy outside a site.
struct OutsideCopy {
    /// Whether it is recent enough for the site to be lost.
    is_current: bool,
    evidence: Evidence,
}

struct SiteFacts<'a> {
    node: &'a LocalNode,
    machines: Vec<SiteMachine>,
    archives: Vec<(PeerId, Evidence)>,
    backups: Vec<KnownBackup>,
    present: Present,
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
            unsaved: report.unsaved_folders().collect(),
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
    let mut sites = Vec::from_iter(BTreeSet::from_iter(
        sites.chain(facts.backups.iter().filter_map(|backup| own_site(&backup.line))),
    ));
    sites.sort_by_key(|site| *site != facts.machines[0].status.name);
    sites.iter().map(|site| facts.report(site)).collect()
}

/// Returns the name of a backup by which [`site_reports`] would say of each of `sites` that it can be lost.
pub(crate) fn backup_surviving(node: &LocalNode, sites: &[Site]) -> Option<String> {
    let facts = SiteFacts::of(node);
    let survives = |backup: &KnownBackup, site: &Site| {
        facts.contradiction(site).is_none()
            && facts.last_seen(site).is_none()
            && facts.backups_outside(site).any(|outside| outside.line == backup.line)
    };
    let surviving = facts.backups.iter().find(|backup| {
        facts.copy_in_backup(backup).is_some_and(|copy| copy.is_current)
            && sites.iter().all(|site| survives(backup, site))
    });
    surviving.filter(|_| !sites.is_empty() && node.membership().is_private()).map(|backup| backup.line.name.clone())
}

fn own_site(backup: &BackupLine) -> Option<Site> {
    backup.site.as_ref()?.parse().ok()
}

impl<'a> SiteFacts<'a> {
    fn of(node: &'a LocalNode) -> Self {
        let present = present(node);
        let backups = known_backups(node, &present);
        Self { node, machines: machines(node), archives: archive_evidence(node), backups, present }
    }

    fn report(&self, site: &Site) -> SiteReport {
        let members = self.machines.iter().filter(|machine| machine.status.name == *site);
        // The changes on its offline machines would be lost with the site too.
        let mut present = self.present.clone();
        present.horizon.extend(members.clone().flat_map(|machine| machine.unsaved.clone()));
        // A site that is out of reach may have versions of which this machine has not heard.
        let last_seen = self.last_seen(site);
        if let Some(time) = last_seen {
            present.horizon.note(None, time);
        }
        let contradiction = self.contradiction(site);
        let copies = self
            .copies_in_shares(site)
            .chain(self.copies_in_archives(site))
            .chain(self.backups_outside(site).filter_map(|backup| self.copy_in_backup(backup)));
        let best = copies.map(|copy| (copy.is_current, complete_as_of(&copy.evidence, &present))).max();
        let (is_current, as_of) = if contradiction.is_none() { best.unwrap_or_default() } else { (false, None) };
        let can_be_lost = is_current && last_seen.is_none();
        let outside = Vec::from_iter(self.machines.iter().filter(|machine| machine.is_outside(site)));
        let missing: u64 = outside.iter().filter_map(|machine| Some(machine.status.backlog?.bytes)).sum();
        let mut machines = Vec::from_iter(members.map(|machine| self.name(machine)));
        machines.sort();
        SiteReport {
            name: site.to_string(),
            machines,
            can_be_lost,
            as_of: as_of.map(date),
            missing_bytes: if can_be_lost { 0 } else { missing.max(1) },
            problem: (!can_be_lost).then(|| match (contradiction, last_seen) {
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

    /// Yields the copies in the groups of machines that hold their assigned chunks.
    fn copies_in_shares(&self, site: &Site) -> impl Iterator<Item = OutsideCopy> {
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
            let catalogue = if is_current { self.present.catalogue } else { None };
            found.push(OutsideCopy {
                is_current,
                evidence: Evidence { folders: Coverage::All, catalogue, at: earlier },
            });
        }
        // A site that only keeps a backup has nothing that the machines lack.
        if !storing.is_empty() && storing.iter().all(|machine| machine.status.name != *site) {
            found.push(OutsideCopy {
                is_current: true,
                evidence: Evidence { at: Some(self.present.now), ..Evidence::default() },
            });
        }
        found.into_iter()
    }

    fn is_up_to_date(&self, machine: &SiteMachine) -> bool {
        let catalogue = machine.completed_catalogue();
        machine.is_connected
            && machine.status.backlog.is_none()
            && catalogue.is_some()
            && catalogue == self.present.catalogue
    }

    fn copies_in_archives(&self, site: &Site) -> impl Iterator<Item = OutsideCopy> {
        self.archives.iter().filter_map(move |(peer, evidence)| {
            let machine = self.machines.iter().find(|machine| machine.peer == *peer && machine.is_outside(site))?;
            let is_current = evidence.is_current(&self.present) && !machine.is_full;
            Some(OutsideCopy { is_current, evidence: evidence.clone() })
        })
    }

    fn backups_outside(&self, site: &Site) -> impl Iterator<Item = &KnownBackup> {
        self.backups.iter().filter(move |KnownBackup { line: backup, .. }| {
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

    fn copy_in_backup(&self, KnownBackup { line, evidence }: &KnownBackup) -> Option<OutsideCopy> {
        let is_whole = matches!(line.state, BackupState::Ok | BackupState::Behind) && line.left_out.is_empty();
        let counts = is_whole && evidence.at.is_some() && !line.shares_disk && !self.is_doubted(line);
        counts.then(|| OutsideCopy { is_current: line.state == BackupState::Ok, evidence: evidence.clone() })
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
            match self.backups_outside(site).next().map(|backup| &backup.line) {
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
