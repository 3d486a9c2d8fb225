//! Tells placement and repair what the member list knows of machines that may be offline: where they are, and which of
//! them sleep. Also records that this machine stores copies at one of several sites.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use p2p_node_net::{Network, PeerTable};
use p2p_node_util::worker::{NextRound, RoundOutcome, TaskGroup, Worker, WorkerPlan};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::copies::{repair::RepairService, site_records::note_stored_at_site};

/// The longest time between two rounds. The member list must see the connections at least once a minute.
const INTERVAL: Duration = Duration::from_secs(45);
/// How long changes of the connections are gathered. A round visits every member, and a starting node dials them all.
const GATHERING: Duration = Duration::from_secs(1);
/// How long a round waits for the disk. A write that fails is repeated in the next round, so that a failing disk stops
/// nothing else.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

struct AbsentMembersWorker {
    repair: RepairService,
    members: watch::Receiver<()>,
    peers: watch::Receiver<Arc<PeerTable>>,
    has_noted_site: bool,
}

/// Starts the worker, which runs until the node stops.
pub fn start(repair: RepairService, network: &Network, tasks: &TaskGroup) {
    let members = repair.deps().catalogue.member_list().changes();
    let worker = AbsentMembersWorker { repair, members, peers: network.peers(), has_noted_site: false };
    tasks.drive(WorkerPlan::new("absent members"), worker);
}

impl Worker for AbsentMembersWorker {
    async fn round(&mut self) -> RoundOutcome {
        self.members.mark_unchanged();
        let table = self.peers.borrow_and_update().clone();
        let deps = self.repair.deps();
        let now = deps.catalogue.member_list().now();
        let mut locations = BTreeMap::new();
        let mut sleepers = BTreeMap::new();
        {
            let member_list = deps.catalogue.member_list().current();
            for (peer, entry) in member_list.entries() {
                let report = entry.peer_report().filter(|report| report.stores);
                if let Some(report) = report
                    && !member_list.is_given_up(peer)
                {
                    locations.insert(*peer, report.location);
                }
                // A machine that awaits an upgrade will return with its copies, like one that sleeps.
                let returns = report.is_some_and(|report| report.sleeps) || table.incompatible.contains_key(peer);
                if returns && member_list.stores(peer) {
                    sleepers.insert(*peer, Duration::from_secs(now.saturating_sub(entry.last_seen)));
                }
            }
        }
        deps.locate.set_reported_locations(locations);
        self.repair.set_sleepers(sleepers);
        let is_at_site = deps.locate.location(&deps.locate.local()).site.is_some();
        if !self.has_noted_site && is_at_site && deps.store.takes_copies() && deps.locate.has_other_site() {
            self.has_noted_site = matches!(timeout(WRITE_TIMEOUT, note_stored_at_site(&deps.store)).await, Ok(Ok(())));
        }
        Ok(NextRound::After(INTERVAL))
    }

    async fn woken(&mut self) {
        tokio::select! {
            Ok(()) = self.members.changed() => {}
            Ok(()) = self.peers.changed() => sleep(GATHERING).await,
            else => std::future::pending().await,
        }
    }
}
