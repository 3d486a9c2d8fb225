//! Decides when a network that may contain older releases switches from flat manifests to prefix-tree manifests.
//!
//! An older release skips a publication with a prefix tree, and so stores no replicas of its chunks. Manifests
//! therefore stay flat until every relevant peer has offered the feature in its transfer handshake. The wait also ends
//! as soon as this node retains a publication with a prefix tree, whichever node made it. From then on a peer without
//! the feature is *outdated*: `locate` treats it as draining, and `catalogue_sync` withholds publications that could
//! make it delete chunks.
//!
//! In an open network, any publisher can therefore trigger the switch. Until one does, a machine waits up to 30 days
//! for an absent storing peer, even if that peer is its own former identity.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use p2p_node_store::{RecordKind, RecordTable, StoreError, StoredFormats};
use p2p_node_util::{
    boxed,
    worker::{TaskGroup, WorkerHandle},
};
use p2p_protocol::{PeerId, fresh::MEMBER_TTL, manifest::ManifestForm};
use tokio::time::{sleep, timeout};

use crate::{
    copies::locate::{AbilitiesByPeer, LocateService, PeerAbilities},
    names::{
        catalogue::{Catalogue, ledger::Ledger, records::peer_in_key},
        catalogue_sync::CatalogueSyncService,
    },
};

/// The features that each peer has offered, keyed by network tag and peer id.
const ABILITIES: RecordTable<(PeerId, PeerAbilities)> =
    RecordTable::new(RecordKind::Abilities, |(_, known)| encode_abilities(known), decode_abilities);
pub(crate) const FORMATS: StoredFormats = &[&ABILITIES];

/// How long an add waits for the handshakes of peers that have just connected. Only one add per run waits. The timeout
/// exceeds the tie-break delay before a peer starts its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(10);

fn encode_abilities(known: &PeerAbilities) -> Bytes {
    [known.storing, known.prefix_trees, known.copy_settings].map(u8::from).to_vec().into()
}

fn decode_abilities(key: &[u8], value: &Bytes) -> Option<(PeerId, PeerAbilities)> {
    let [storing, trees, rest @ ..] = &value[..] else { return None };
    let abilities =
        PeerAbilities { storing: *storing == 1, prefix_trees: *trees == 1, copy_settings: rest.first() == Some(&1) };
    Some((peer_in_key(RecordKind::Abilities, key)?, abilities))
}

/// Chooses the form of new manifests. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ManifestRollout {
    ledger: Arc<Ledger>,
    locate: LocateService,
    catalogue_sync: CatalogueSyncService,
    /// Whether an add in this run has already waited for handshakes.
    has_waited: Arc<AtomicBool>,
}

impl ManifestRollout {
    /// Restores the abilities that peers reported in earlier runs, and starts saving their changes.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn start(
        catalogue: &Catalogue,
        locate: LocateService,
        catalogue_sync: CatalogueSyncService,
        tasks: &TaskGroup,
    ) -> Result<Self, StoreError> {
        let rollout = Self { ledger: catalogue.ledger().clone(), locate, catalogue_sync, has_waited: Arc::default() };
        let records = ABILITIES.list_readable(rollout.ledger.store(), &rollout.prefix())?;
        let saved: AbilitiesByPeer = records.into_iter().map(|(_, record)| record).collect();
        // Saved members without a record are assumed to run an older release. The member records expire but the ability
        // records do not, so a founder that was offline for a month does not believe that it is alone.
        let unheard = PeerAbilities { storing: true, prefix_trees: false, copy_settings: false };
        let members = rollout.catalogue_sync.members_at_start().iter().map(|peer| (*peer, unheard));
        rollout.locate.restore_abilities(members.chain(saved.clone()).collect());
        if rollout.has_begun() {
            rollout.locate.require_prefix_trees();
        }
        let worker = rollout.clone();
        tasks.spawn("tracking upgrades", |work| worker.run(saved, work));
        Ok(rollout)
    }

    /// Returns whether the catalogue has retained a publication with a prefix tree.
    pub fn has_begun(&self) -> bool {
        *self.ledger.prefix_trees.borrow()
    }

    /// Returns the form of the next manifest. Waits for peers' handshakes only if no known peer already rules out
    /// prefix trees.
    #[boxed]
    pub async fn form(&self) -> ManifestForm {
        if self.has_begun() || self.may_begin().await { ManifestForm::PrefixTree } else { ManifestForm::Flat }
    }

    /// Returns the peers that need an upgrade. Before the switch to prefix trees, these are the peers that delay it.
    /// Afterwards, they are the connected peers that cannot read prefix trees.
    pub fn peers_to_upgrade(&self) -> Vec<PeerId> {
        let connected = self.locate.connected();
        if self.has_begun() {
            return connected.into_iter().filter(|peer| self.reads_trees(peer) == Some(false)).collect();
        }
        let is_about_to_greet = |peer: &PeerId| connected.contains(peer) && self.reads_trees(peer).is_none();
        self.awaited().into_iter().filter(|peer| !is_about_to_greet(peer)).collect()
    }

    /// Returns the storing machines that are not known to support per-name replica settings. They would not make the
    /// additional replicas that a setting assigns to them.
    #[boxed]
    pub async fn peers_without_copy_settings(&self) -> Vec<PeerId> {
        self.catalogue_sync.learn_members().await;
        let mut peers = self.relevant_peers();
        let mut abilities = self.locate.abilities();
        let connected = self.locate.connected();
        let greeted = abilities.wait_for(|known| connected.iter().all(|peer| known.contains_key(peer)));
        let _ = timeout(HANDSHAKE_TIMEOUT, greeted).await;
        let known = abilities.borrow();
        peers.retain(|peer| known.get(peer).is_none_or(|peer| peer.storing && !peer.copy_settings));
        peers.into_iter().collect()
    }

    /// Tells the catalogue whether all machines can read prefix trees. It cannot infer this from publications, because
    /// a network with only small folders never publishes a prefix tree.
    pub(crate) fn check_readers(&self) {
        self.ledger.all_read_trees.send_replace(self.ledger.reads_prefix_trees() && self.awaited().is_empty());
    }

    async fn may_begin(&self) -> bool {
        if !self.ledger.reads_prefix_trees() {
            return false;
        }
        if self.is_lone_founder() {
            // Wait for the first discovery round, because peers of an open network may still be found on the LAN.
            self.locate.discovered().await;
        }
        self.all_have_offered().await
            && (self.is_lone_founder() || (self.catalogue_sync.learn_members().await && self.all_have_offered().await))
    }

    /// Returns whether this node founded its network and has never met a storing peer.
    fn is_lone_founder(&self) -> bool {
        self.catalogue_sync.is_founder() && !self.locate.abilities().borrow().values().any(|peer| peer.storing)
    }

    /// Returns whether every relevant peer has offered prefix trees. Once per run, it waits briefly for missing
    /// handshakes.
    async fn all_have_offered(&self) -> bool {
        let awaited = self.awaited();
        if awaited.is_empty() {
            return true;
        }
        let has_older = awaited.iter().any(|peer| self.reads_trees(peer) == Some(false));
        if has_older || self.has_waited.swap(true, Ordering::Relaxed) {
            return false;
        }
        let mut abilities = self.locate.abilities();
        let greeted = abilities.wait_for(|known| awaited.iter().all(|peer| known.contains_key(peer)));
        let _ = timeout(HANDSHAKE_TIMEOUT, greeted).await;
        self.awaited().is_empty()
    }

    /// Returns the peers that have yet to offer prefix trees.
    fn awaited(&self) -> BTreeSet<PeerId> {
        self.relevant_peers().into_iter().filter(|peer| self.reads_trees(peer) != Some(true)).collect()
    }

    /// Returns the peers whose support for prefix trees matters: the storing peers that any node saw within 30 days,
    /// and all connected peers. An offline peer that stores nothing holds no replicas, so it does not delay the switch.
    fn relevant_peers(&self) -> BTreeSet<PeerId> {
        let oldest = self.ledger.member_list.now().saturating_sub(MEMBER_TTL.as_secs());
        let remembered: Vec<_> = {
            let member_list = self.ledger.member_list.lock();
            let recent =
                member_list.entries().filter(|(peer, entry)| entry.last_seen >= oldest && member_list.stores(peer));
            recent.map(|(peer, _)| *peer).collect()
        };
        let greeted = self.locate.storing().into_iter().map(|(peer, ..)| peer);
        let all =
            remembered.into_iter().chain(greeted).chain(self.catalogue_sync.members()).chain(self.locate.connected());
        all.filter(|peer| !self.ledger.is_excluded(peer)).collect()
    }

    fn reads_trees(&self, peer: &PeerId) -> Option<bool> {
        self.locate.abilities().borrow().get(peer).map(|known| known.prefix_trees)
    }

    fn prefix(&self) -> Vec<u8> {
        [ABILITIES.prefix(), &self.ledger.network_tag()].concat()
    }

    /// Saves each change of the peers' known abilities, and tells `locate` when the network switches to prefix trees.
    async fn run(self, mut saved: AbilitiesByPeer, _work: WorkerHandle) {
        let (mut abilities, mut begun) = (self.locate.abilities(), self.ledger.prefix_trees.subscribe());
        let prefix = self.prefix();
        loop {
            if *begun.borrow_and_update() {
                self.locate.require_prefix_trees();
            }
            let known = abilities.borrow_and_update().clone();
            if known != saved && !self.has_begun() {
                self.check_readers();
            }
            let changed: BTreeSet<_> =
                known.keys().chain(saved.keys()).filter(|peer| known.get(peer) != saved.get(peer)).collect();
            let record = |peer: &PeerId| {
                let value = known.get(peer).map(encode_abilities);
                (Bytes::from([&prefix[..], &peer.to_bytes()].concat()), value)
            };
            let changes = changed.into_iter().map(record).collect();
            let written = self.ledger.store().change_records(changes).await;
            match &written {
                Ok(()) => saved = known,
                Err(error) => tracing::debug!(%error, "cannot save which peers are upgraded"),
            }
            // `changed` cannot fail, because `self` keeps both senders alive.
            tokio::select! {
                biased;
                _ = begun.changed() => {}
                _ = abilities.changed() => {}
                () = sleep(RETRY_DELAY), if written.is_err() => {}
            }
        }
    }
}
