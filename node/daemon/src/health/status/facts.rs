//! Gathers the facts from which the health verdict is computed. Evaluating them is left to the `verdict` module.

use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_protocol::{catalogue::WriterKind, member_list::Departure};
use tokio::time::Instant;

use super::{NodeStatus, known_gaps, machines};
use crate::{
    calendar::DAY,
    health::{
        monitor::count_replicas,
        verdict::{Facts, NamedMachine, OverruledVersion, limits::MemberFacts, trash::AwaitedWriter},
    },
    report::SyncState,
};

impl NodeStatus<'_> {
    /// Returns the facts that are available locally, without waiting for any peer.
    pub(crate) fn facts(self, check: Option<CopyFindings>) -> Facts {
        let monitor = self.node.monitor();
        check.iter().for_each(|check| monitor.note_wanted(&check.wanted));
        let mut status = self.report();
        status.machines = machines::list(self.node, &status, check.as_ref());
        let yielded = check.iter().flat_map(|check| &check.wanted.yielded);
        let overruled = yielded.filter_map(|name| self.overruled(name)).collect();
        let dismissed = monitor.dismissed();
        let mut facts =
            Facts { now: crate::report::timestamp_now(), status, check, overruled, dismissed, ..Facts::default() };
        facts.gaps = known_gaps(&self.services.fs, &self.services.sync.list(), None);
        for backup in self.node.backups().service.standings() {
            if backup.failure.is_none() && !backup.unsaved.is_empty() {
                facts.missed_by_backup.insert(backup.name, backup.unsaved);
            }
        }
        facts.friends = self.node.friends().known();
        facts.site_exposure = monitor.site_exposure();
        facts.unreadable_names = self.services.repair.long_unreadable_names();
        facts.pair_policy = self.services.fs.pair_policy();
        let table = self.services.network.peers().borrow().clone();
        facts.is_refused = table.refused_by.is_some();
        facts.incompatible = table.incompatible.iter().map(|(peer, row)| (peer.to_string(), row.clone())).collect();
        facts.awaited_listen = table.awaited_listen.iter().map(ToString::to_string).collect();
        facts.stalled = self.stalled_workers();
        facts.devices = self.node.device_facts();
        facts.certificate = self.node.https().and_then(|https| https.fault());
        facts.member_list = self.member_facts();
        facts.awaited_writers = self.awaited_writers();
        facts.lowered = self.services.catalogue.awaited_copy_settings();
        facts.lowered.retain(|name, asked| {
            self.services
                .fs
                .names()
                .writable(name)
                .versions()
                .any(|version| version.is_content() && version.replicas > *asked)
        });
        for folder in facts.status.folders.iter().filter(|folder| folder.state == SyncState::Failed) {
            if let Some((WriterKind::Drive, machine)) = self.services.fs.names().claim_against_drive(&folder.name) {
                facts.claiming_drives.insert(folder.name.clone(), machine);
            }
        }
        for notice in facts.status.notices.iter().filter(|notice| notice.kind == "conflict") {
            facts.sides.insert(notice.name.clone(), self.sides(&notice.name));
        }
        for machine in &facts.status.machines {
            let peer_report =
                if machine.this { Some(monitor.own_report()) } else { monitor.peer_report(&machine.peer_id) };
            let Some(peer_report) = peer_report else { continue };
            facts.reported.insert(machine.peer_id.clone(), peer_report.problems.clone());
            if let Some(computer) = &peer_report.computer {
                facts.computers.insert(machine.peer_id.clone(), computer.clone());
            }
        }
        facts
    }

    /// Returns the facts, including a replica count if they require one and it finishes by `deadline`.
    pub(crate) async fn counted_facts(self, check: Option<CopyFindings>, deadline: Instant) -> Facts {
        let mut facts = self.facts(check);
        facts.replica_count = count_replicas(self.node, &facts, deadline).await;
        facts
    }

    fn member_facts(self) -> MemberFacts {
        let catalogue = &self.services.catalogue;
        let departed = self.node.departed();
        let now = catalogue.member_list().now();
        let member_list = catalogue.member_list().lock();
        let watched = member_list.entries().filter(|(peer, _)| member_list.is_watched(peer)).count();
        drop(member_list);
        let recent = departed.iter().filter(|note| !note.departure.is_ephemeral() && now.abs_diff(note.time) < DAY);
        let forgotten = departed.iter().filter(|note| note.departure == Departure::Forgotten);
        let mut waiting = catalogue.member_list().waiting();
        waiting.retain(|peer| !catalogue.is_excluded(peer));
        waiting.sort_unstable();
        MemberFacts {
            forgotten: forgotten.map(|note| self.services.locate.display_name(&note.machine)).collect(),
            waiting: waiting.iter().map(|peer| self.services.locate.display_name(peer)).collect(),
            is_drained: self.is_drained(),
            key_version: self.node.key_version(),
            set_aside: self.node.set_aside_saves(),
            has_old_token: self.node.has_old_token(),
            watched,
            former_labels: departed.iter().map(|note| note.label.to_string()).collect(),
            just_left: recent.map(|note| self.services.locate.display_name(&note.machine)).collect(),
        }
    }

    fn awaited_writers(self) -> Vec<AwaitedWriter> {
        let catalogue = &self.services.catalogue;
        let connected = self.services.locate.connected();
        let mut overdue = catalogue.overdue_trash();
        overdue.retain(|peer, _| {
            !connected.contains(peer)
                && !catalogue.is_excluded(peer)
                && catalogue.member_list().departure(peer).is_none()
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
        let shared = fs.names().writable(name);
        let mut sides = Vec::new();
        for line in shared.active().filter(|line| line.others().next().is_some()) {
            sides.push(fs.names().exact_reference(line.current()));
            sides.extend(line.others().map(|head| fs.names().exact_reference(head)));
        }
        sides
    }

    fn overruled(self, name: &str) -> Option<OverruledVersion> {
        let fs = &self.services.fs;
        let shared = fs.names().writable(name);
        let line = shared.timeline_by(&fs.names().local())?;
        let own = line.others().find(|head| head.publisher == fs.names().local() && head.lineage.yields)?;
        // A synced folder reports this conflict itself, by asking the user for confirmation.
        if own.writer_kind() == Some(WriterKind::Sync) || own.lineage.has_state {
            return None;
        }
        Some(OverruledVersion {
            name: name.to_owned(),
            own: fs.names().exact_reference(own),
            current: fs.names().exact_reference(line.current()),
        })
    }
}
