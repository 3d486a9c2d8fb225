//! Lists the network's machines with their state and space.

use std::{collections::BTreeMap, time::Duration};

use p2p_node_cluster::copies::copy_check::CopyFindings;
use p2p_protocol::{PeerId, replication::PeerFlags};
use tokio::time::Instant;

use crate::{
    health::monitor::PeerReportDates,
    node::LocalNode,
    report::{
        DiskState, DiskStatus, MachineFolder, MachinePin, MachineReport, MachineState, StatusReport, SyncLine,
        SyncState, rfc3339_ago,
    },
};

/// Returns this machine, then the others by label.
pub(super) fn list(node: &LocalNode, status: &StatusReport, findings: Option<&CopyFindings>) -> Vec<MachineReport> {
    let services = node.services();
    let (local, membership, own) = (services.network.local(), node.membership(), services.transfer.own_handshake());
    let table = services.network.peers().borrow().clone();
    let mut storing: BTreeMap<_, _> =
        services.locate.storing().into_iter().map(|(peer, connected, flags)| (peer, (connected, flags))).collect();
    if own.storing {
        let flags = PeerFlags {
            storing: true,
            full: own.full,
            failing: own.failing,
            draining: own.draining,
            ..PeerFlags::default()
        };
        storing.insert(local, (true, flags));
    }
    let shared = services.catalogue.member_list();
    let date = shared.now();
    let mut seen = BTreeMap::new();
    let member_list = shared.current();
    for (peer, entry) in member_list.members(date) {
        if storing.contains_key(peer)
            || table.incompatible.contains_key(peer)
            || !member_list.is_being_found(date, peer)
        {
            seen.insert(*peer, Duration::from_secs(date.saturating_sub(entry.last_seen)));
        }
    }
    drop(member_list);
    // A machine with another protocol number never becomes a member. In a private network, it has shown the key.
    if membership.is_private() {
        for peer in table.incompatible.keys() {
            seen.entry(*peer).or_default();
        }
    }
    seen.insert(local, Duration::ZERO);

    let is_copying = |peer: PeerId| {
        findings.is_some_and(|found| {
            if peer == local { found.local.missing > 0 } else { found.complete.get(&peer) == Some(&Some(false)) }
        })
    };
    // Repair needs a machine with space that does not hold everything already.
    let has_space = storing.values().any(|(connected, flags)| *connected && !flags.full && !flags.draining);
    let repairable = findings.filter(|found| {
        let holders = found.local.repair_at.len() + usize::from(own.storing && !own.draining);
        has_space && found.wanted.counts.first().is_some_and(|copies| holders > usize::from(*copies))
    });
    let now = crate::report::timestamp_now();
    let report = |(peer, ago): (PeerId, Duration)| {
        let peer_report = node.monitor().peer_report(&peer.to_string());
        let peer_report = peer_report.as_deref();
        let stores = shared.lock().stores(&peer);
        let lacks_room = if peer == local {
            services.repair.health().is_full
        } else {
            peer_report.is_some_and(|peer_report| peer_report.lacks_room)
        };
        let is_failing = storing.get(&peer).is_some_and(|(connected, flags)| *connected && flags.failing);
        let mut disk = peer_report.map(|peer_report| peer_report.disk.clone());
        // Prefer the handshake's flag. It is sent from memory, whereas a hung disk can delay the peer's status report.
        if is_failing && disk.as_ref().is_none_or(|disk| disk.state != DiskState::Failing) {
            disk = Some(DiskStatus { state: DiskState::Failing, writable: false, ..disk.unwrap_or_default() });
        }
        let state = match storing.get(&peer) {
            _ if membership.is_excluded(&peer) => MachineState::Excluded,
            Some((true, flags)) if flags.draining => MachineState::Draining,
            Some((false, flags)) if flags.draining => MachineState::NotStoring,
            Some((false, _)) => MachineState::Away,
            Some(_) if findings.is_some_and(|found| found.local.distrusted.contains(&peer)) => MachineState::Unreliable,
            Some((_, flags)) if is_failing && (flags.full || lacks_room) => MachineState::Unreliable,
            Some((_, flags)) if flags.full || lacks_room => MachineState::Full,
            Some(_) if is_copying(peer) => MachineState::Copying,
            Some(_) => MachineState::Online,
            None if stores => MachineState::Away,
            None => MachineState::NotStoring,
        };
        let connected = peer == local || table.peers.get(&peer).is_some_and(|row| row.connected);
        let handshake = if peer == local { Some(own.clone()) } else { services.copy_check.handshake(&peer) };
        let handshake = handshake.filter(|handshake| handshake.storing);
        let repair_at = repairable.filter(|_| !connected).and_then(|found| found.local.repair_at.get(&peer));
        let repair_in = repair_at.map(|at| Instant::from_std(*at).saturating_duration_since(Instant::now()));
        let space = handshake.map(|handshake| (handshake.capacity_bytes, handshake.free_bytes));
        let space = space.or_else(|| peer_report?.space());
        let incompatible = if state == MachineState::Excluded { None } else { table.incompatible.get(&peer) };
        let reported_version = peer_report.map(|peer_report| &peer_report.version);
        let site = if peer == local { Some(&node.monitor().place.site) } else { peer_report.map(|of| &of.site.name) };
        let mut machine = MachineReport {
            peer_id: peer.to_string(),
            label: services.fs.names().label(&peer),
            site: site.filter(|_| status.sites.len() > 1).map(ToString::to_string),
            this: peer == local,
            state,
            connected,
            last_seen: format!("{:.0}", now.checked_sub(ago).unwrap_or_default()),
            capacity: space.map(|(capacity, _)| capacity),
            free_bytes: space.map(|(_, free)| free),
            repair_at: repair_in.and_then(|wait| now.checked_add(wait).ok()).map(|at| format!("{at:.0}")),
            role: peer_report.map(|peer_report| peer_report.role),
            version: incompatible.map(|row| &row.version).or(reported_version).cloned(),
            incompatible: incompatible.is_some(),
            disk,
            sleeps: peer_report.is_some_and(|peer_report| peer_report.sleeps),
            folders: peer_report.map(|peer_report| peer_report.folders.clone()).unwrap_or_default(),
            pins: Vec::new(),
            has_namesake: false,
        };
        add_dates(&mut machine, peer_report.map(|peer_report| &peer_report.dates), ago, node.monitor().now());
        if state == MachineState::Excluded {
            // A locked-out machine's last status report is kept, but its folders and pins are no longer synced.
            machine.folders.clear();
            machine.pins.clear();
        }
        machine
    };
    let mut machines: Vec<_> = seen.into_iter().map(report).collect();
    let mut label_counts = BTreeMap::<_, usize>::new();
    for label in machines.iter().filter_map(|machine| machine.label.clone()) {
        *label_counts.entry(label).or_default() += 1;
    }
    for machine in &mut machines {
        machine.has_namesake = machine.label.as_ref().is_some_and(|label| label_counts[label] > 1);
    }
    machines.sort_by_cached_key(|machine| (!machine.this, machine.name()));
    let own = &mut machines[0];
    own.role = Some(status.role);
    own.version = Some(status.version.clone());
    own.disk = status.disk.clone();
    own.sleeps = node.monitor().sleeps();
    own.folders = status.folders.iter().cloned().map(folder).collect();
    add_dates(own, Some(&node.monitor().dates()), Duration::ZERO, node.monitor().now());
    machines
}

/// Sets `complete_as_of` on a machine's folders and pins. Nothing is known about them for the `silent` period since the
/// machine was last seen, so each timestamp is at least that old.
fn add_dates(machine: &mut MachineReport, dates: Option<&PeerReportDates>, silent: Duration, now: u64) {
    let date = |since: Option<u64>| {
        let behind = Duration::from_secs(now.saturating_sub(since.unwrap_or(now)));
        rfc3339_ago(behind.max(silent))
    };
    for folder in &mut machine.folders {
        let since = dates.and_then(|dates| dates.folders.get(&folder.name)).copied();
        if since.is_some() || folder.state == SyncState::InStep {
            folder.complete_as_of = Some(date(since));
        }
        if !machine.connected && matches!(folder.state, SyncState::InStep | SyncState::Saving) {
            let cause = if machine.incompatible { "other version" } else { "offline" };
            folder.summary = format!("{cause}; was {} when last seen", folder.summary);
        }
    }
    let pins = dates.iter().flat_map(|dates| &dates.pins);
    machine.pins = pins.map(|(name, since)| MachinePin { name: name.clone(), complete_as_of: date(*since) }).collect();
    machine.pins.sort_by(|a, b| a.complete_as_of.cmp(&b.complete_as_of));
}

fn folder(line: SyncLine) -> MachineFolder {
    let SyncLine { name, state, summary, last_save, conflicts, skipped, differing, local_only, .. } = line;
    let summary = match state {
        SyncState::InStep if !differing.is_empty() => "differing from the store".to_owned(),
        SyncState::InStep if !skipped.is_empty() => "skipping some files".to_owned(),
        SyncState::InStep if local_only => "waiting for a second copy".to_owned(),
        SyncState::InStep => "up to date".to_owned(),
        _ => summary,
    };
    MachineFolder { name, state, summary, last_save, conflicts, complete_as_of: None }
}
