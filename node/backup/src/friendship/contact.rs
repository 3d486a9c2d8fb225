//! Keeps a friendship's swarm running, remembers where the other side and the relays are, and dials them again.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use libp2p::{Multiaddr, PeerId};
use p2p_node_cluster::date::since_epoch;
use p2p_node_net::PeerTable;
use p2p_node_store::{LocalStateFile, RecordPurpose, UnreadableRecords};
use p2p_node_util::lock;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::link::{FriendLink, FriendLinks, LinkSettings};

pub(crate) const CONTACT_FILE: LocalStateFile<ContactRecord> = LocalStateFile::json(
    "contact.json",
    RecordPurpose { what: "the addresses of a friend", loss: "forgets them until the friend's machine connects" },
);

const MAX_RELAYS: usize = 2;
/// Minimum time between two saves. It bounds the disk writes that the other side can cause.
const SAVE_INTERVAL: Duration = Duration::from_secs(3);
/// A separation is saved only once it has lasted this long, so that a restart of the other side wakes no disk.
const LASTING_SEPARATION: Duration = Duration::from_secs(3600);
const RESTART_DELAY: Duration = Duration::from_secs(60);

/// What is remembered of a friendship's other machines. Addresses are listed by peer id.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct ContactRecord {
    partner: BTreeMap<String, Vec<Multiaddr>>,
    relays: BTreeMap<String, Vec<Multiaddr>>,
    /// Since when the partner has not been connected, in Unix seconds.
    apart_since: Option<u64>,
}

impl ContactRecord {
    fn update(&mut self, table: &PeerTable, partner: Option<PeerId>) {
        let name = partner.map(|peer| peer.to_string());
        self.partner.retain(|known, _| Some(known) == name.as_ref());
        let mut relays = BTreeMap::new();
        let mut is_apart = partner.is_some();
        for (peer, row) in table.peers.iter().filter(|(_, row)| row.connected) {
            let mut addresses = row.addresses.clone();
            // The table's order changes with each connection.
            addresses.sort();
            if Some(*peer) == partner {
                is_apart = false;
                self.partner.insert(peer.to_string(), addresses);
            } else if row.is_relay() && relays.len() < MAX_RELAYS {
                relays.insert(peer.to_string(), addresses);
            }
        }
        if !relays.is_empty() {
            self.relays = relays;
        }
        let now = since_epoch().as_secs();
        self.apart_since = is_apart.then(|| self.apart_since.map_or(now, |since| since.min(now)));
    }

    fn peers(&self) -> Vec<(PeerId, Vec<Multiaddr>)> {
        let all = self.partner.iter().chain(&self.relays);
        all.filter_map(|(peer, addresses)| Some((peer.parse().ok()?, addresses.clone()))).collect()
    }

    fn lasting(&self) -> Self {
        let is_lasting = |since: &u64| since + LASTING_SEPARATION.as_secs() <= since_epoch().as_secs();
        Self { apart_since: self.apart_since.filter(is_lasting), ..self.clone() }
    }
}

/// One side's contact with the other side of a friendship.
pub(crate) struct FriendContact {
    /// The keeper, or the keeper's current writer. No other machine is waited for.
    pub(crate) partner: watch::Sender<Option<PeerId>>,
    /// Where the record is saved, if at all.
    path: Option<PathBuf>,
    unreadable: UnreadableRecords,
    record: Mutex<ContactRecord>,
}

impl FriendContact {
    /// Loads the record in `directory`. Blocks.
    pub(crate) fn load(directory: PathBuf, partner: Option<PeerId>, unreadable: &UnreadableRecords) -> Self {
        let path = directory.join(CONTACT_FILE.name);
        let mut record = CONTACT_FILE.load_readable(&path, unreadable).unwrap_or_default();
        record.update(&PeerTable::default(), partner);
        let partner = watch::Sender::new(partner);
        Self { partner, path: Some(path), unreadable: unreadable.clone(), record: record.into() }
    }

    /// Stops saving the record, so that no late save brings it back after its deletion.
    pub(crate) fn without_saves(self) -> Self {
        Self { path: None, ..self }
    }

    /// Returns since when the partner has not been connected, in Unix seconds.
    pub(crate) fn apart_since(&self) -> Option<u64> {
        lock(&self.record).apart_since
    }

    /// Runs the swarm, and `serve` on it, until the future is dropped. A swarm that a command restarts is followed.
    pub(crate) async fn maintain<F: Future<Output = ()>>(
        &self,
        links: &FriendLinks,
        mut started: Option<Arc<FriendLink>>,
        settings: impl Fn() -> LinkSettings,
        serve: impl Fn(Arc<FriendLink>) -> F,
    ) {
        loop {
            let opened = links.open(&settings()).await;
            // The swarm that a command has started was held only so that it would still be running now.
            drop(started.take());
            match opened {
                Ok(link) => drop(tokio::join!(self.follow(&link), serve(link.clone()))),
                Err(error) => {
                    tracing::warn!(%error, "cannot connect to a friend");
                    sleep(RESTART_DELAY).await;
                }
            }
        }
    }

    /// Follows the peer table until the swarm stops.
    async fn follow(&self, link: &FriendLink) {
        let mut table = link.network.peers();
        let mut partner = self.partner.subscribe();
        let mut saved = lock(&self.record).lasting();
        let mut dialled = Vec::new();
        loop {
            let before = lock(&self.record).clone();
            let mut record = before.clone();
            record.update(&table.borrow_and_update(), *partner.borrow_and_update());
            lock(&self.record).clone_from(&record);
            if before.apart_since.is_none() && record.apart_since.is_some() {
                link.expect_dial();
            }
            if record.peers() != dialled {
                dialled = record.peers();
                link.network.keep_dialling(dialled.clone()).await;
            }
            if record.lasting() != saved {
                saved = record.lasting();
                self.save(saved.clone()).await;
                sleep(SAVE_INTERVAL).await;
            }
            tokio::select! {
                changed = table.changed() => if changed.is_err() {
                    return;
                },
                _ = partner.changed() => {}
                () = sleep(LASTING_SEPARATION), if record != saved => {}
            }
        }
    }

    async fn save(&self, record: ContactRecord) {
        let Some(path) = self.path.clone() else { return };
        let unreadable = self.unreadable.clone();
        if let Ok(Err(error)) = spawn_blocking(move || CONTACT_FILE.save(&path, &record, &unreadable)).await {
            tracing::warn!(%error, "cannot save the addresses of a friend");
        }
    }
}
