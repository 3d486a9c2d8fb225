//! Gathers the facts for a verdict. It decides nothing.

use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_protocol::{catalogue::WriterKind, roster::Departure};
use tokio::time::Instant;

use super::{NodeStatus, known_gaps, machines};
use crate::{
    monitor::{DAY, take_census},
    report::SyncState,
    verdict::{Facts, NamedMachine, OverruledVersion, limits::RosterFacts, trash::AwaitedWriter},
};

impl NodeStatus<'_> {
    /// Returns the facts that are at hand.
    pub(crate) fn facts(self, check: Option<CopyFindings>) -> Facts {
        let mut status = self.report();
        status.machines = machines::list(self.node, &status, check.as_ref());
        let yielded = check.iter().flat_map(|check| &check.wanted.yielded);
        let overruled = yielded.filter_map(|name| self.overruled(name)).collect();
        let monitor = self.node.monitor();
        let dismissed = monitor.dismissed();
        let mut facts =
            Facts { now: crate::report::timestamp_now(), status, check, overruled, dismissed, ..Facts::default() };
        facts.gaps = known_gaps(&self.services.fs, &facts.status.folders, None);
        facts.unreadable_names = self.services.repair.long_unreadable_names();
        facts.pair_policy = self.services.fs.pair_policy();
        let table = self.services.network.peers().borrow().clone();
        facts.is_refused = table.refused_by.is_some();
        facts.awaited_listen = table.awaited_listen.iter().map(ToString::to_string).collect();
        facts.stalled = self.stalled_workers();
        facts.devices = self.node.device_facts();
        facts.certificate = self.node.https().and_then(|https| https.fault());
        facts.roster = self.roster_facts();
        facts.awaited_writers = self.awaited_writers();
        facts.lowered = self.services.catalogue.awaited_copy_settings();
        facts.lowered.retain(|name, asked| {
            self.services.fs.writable(name).versions().any(|version| version.is_content() && version.replicas > *asked)
        });
        for folder in facts.status.folders.iter().filter(|folder| folder.state == SyncState::Failed) {
            if let Some((WriterKind::Drive, machine)) = self.services.fs.claim_against_drive(&folder.name) {
                facts.claiming_drives.insert(folder.name.clone(), machine);
            }
        }
        for notice in facts.status.notices.iter().filter(|notice| notice.kind == "conflict") {
            facts.sides.insert(notice.name.clone(), self.sides(&notice.name));
        }
        for machine in &facts.status.machines {
            let card = if machine.this { Some(monitor.own_card()) } else { monitor.card(&machine.peer_id) };
            let Some(card) = card else { continue };
            facts.reported.insert(machine.peer_id.clone(), card.problems.clone());
            if let Some(computer) = &card.computer {
                facts.computers.insert(machine.peer_id.clone(), computer.clone());
            }
        }
        facts
    }

    /// Returns the facts with the census that they ask for, if that is there by the `deadline`.
    pub(crate) async fn counted_facts(self, check: Option<CopyFindings>, deadline: Instant) -> Facts {
        let mut facts = self.facts(check);
        facts.census = take_census(self.node, &facts, deadline).await;
        facts
    }

    fn roster_facts(self) -> RosterFacts {
        let catalogue = &self.services.catalogue;
        let departed = self.node.departed();
        let now = catalogue.roster().now();
        let roster = catalogue.roster().lock();
        let watched = roster.entries().filter(|(peer, _)| roster.is_watched(peer)).count();
        let mut outdated = roster.longest_trash_seconds().err().unwrap_or_default();
        drop(roster);
        // One that has just connected has yet to say its release.
        outdated.retain(|peer| self.node.monitor().card(&peer.to_string()).is_some());
        if !departed.iter().any(|note| catalogue.has_publisher(&note.machine)) {
            outdated.clear();
        }
        let recent = departed.iter().filter(|note| !note.departure.is_ephemeral() && now.abs_diff(note.time) < DAY);
        let forgotten = departed.iter().filter(|note| note.departure == Departure::Forgotten);
        RosterFacts {
            forgotten: forgotten.map(|note| self.services.locate.display_name(&note.machine)).collect(),
            is_drained: self.is_drained(),
            key_version: self.node.key_version(),
            set_aside: self.node.set_aside_saves(),
            has_old_token: self.node.has_old_token(),
            watched,
            former_labels: departed.iter().map(|note| note.label.to_string()).collect(),
            just_left: recent.map(|note| self.services.locate.display_name(&note.machine)).collect(),
            outdated: outdated.iter().map(|peer| self.services.locate.display_name(peer)).collect(),
        }
    }

    fn awaited_writers(self) -> Vec<AwaitedWriter> {
        let catalogue = &self.services.catalogue;
        let connected = self.services.locate.connected();
        let mut overdue = catalogue.overdue_trash();
        overdue.retain(|peer, _| {
            !connected.contains(peer) && !catalogue.is_excluded(peer) && catalogue.roster().departure(peer).is_none()
        });
        let mut writers = Vec::new();
        for (peer, names) in overdue {
            let machine = NamedMachine { label: self.services.locate.display_name(&peer), peer_id: peer.to_string() };
            writers.push(AwaitedWriter { machine, names: names.into_iter().collect() });
        }
        writers
    }

    fn sides(self, name: &str) -> Vec<String> {
        let fs = &self.services.fs;
        let shared = fs.writable(name);
        let mut sides = Vec::new();
        for line in shared.active().filter(|line| line.others().next().is_some()) {
            sides.push(fs.exact_reference(line.current()));
            sides.extend(line.others().map(|head| fs.exact_reference(head)));
        }
        sides
    }

    fn overruled(self, name: &str) -> Option<OverruledVersion> {
        let fs = &self.services.fs;
        let shared = fs.writable(name);
        let line = shared.timeline_by(&fs.local())?;
        let own = line.others().find(|head| head.publisher == fs.local() && head.lineage.yields)?;
        // A synced folder asks its own question.
        if own.writer_kind() == Some(WriterKind::Sync) || own.lineage.has_state {
            return None;
        }
        Some(OverruledVersion {
            name: name.to_owned(),
            own: fs.exact_reference(own),
            current: fs.exact_reference(line.current()),
        })
    }
}
