//! Signs the notes by which machines leave, and keeps this node's own note true (`docs/dev/roster.md`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use libp2p::identity::Keypair;
use p2p_node_store::StoreError;
use p2p_node_util::{
    boxed,
    worker::{NextRound, RoundOutcome, TaskGroup, Worker, WorkerPlan},
};
use p2p_protocol::{
    PeerId,
    admission::RecoveryCode,
    member_list::{Departure, MembershipNote},
};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

use crate::{copies::repair::RepairDeps, peers::member_list::SharedMemberList};

/// What an ephemeral machine's stop may add to its 10 s. If no peer hears it, its silence has the same effect.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets machines leave a private network. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LeavingService {
    deps: RepairDeps,
    keypair: Keypair,
    /// Held while this node's own standing changes.
    standing: Arc<Mutex<()>>,
}

impl LeavingService {
    /// Creates the service.
    pub fn new(deps: RepairDeps, keypair: Keypair) -> Self {
        Self { deps, keypair, standing: Arc::default() }
    }

    /// Begins to follow the roster, which must be filled. An ephemeral machine's note is on disk when this returns.
    ///
    /// # Errors
    /// Fails if that note cannot be saved.
    #[boxed]
    pub async fn start(&self, tasks: &TaskGroup) -> Result<(), StoreError> {
        if self.deps.store.is_ephemeral() {
            self.correct_own_note().await?;
        }
        tasks.drive(
            WorkerPlan::new("roster"),
            NoteFollower { service: self.clone(), changes: self.member_list().changes() },
        );
        Ok(())
    }

    fn member_list(&self) -> &SharedMemberList {
        self.deps.catalogue.member_list()
    }

    fn next_note(&self, machine: PeerId, departure: Departure) -> MembershipNote {
        let after = self.member_list().lock().note(&machine).map_or(0, |earlier| earlier.time.saturating_add(1));
        let label = self.deps.locate.label(&machine).unwrap_or_default();
        MembershipNote { machine, time: self.member_list().now().max(after), departure, label }
    }

    async fn sign(&self, departure: Departure) -> Result<(), StoreError> {
        let ledger = self.deps.catalogue.ledger();
        match self.next_note(ledger.local(), departure).sign(&self.keypair, ledger.network_name()) {
            Some(note) => ledger.publish_membership_note(note).await,
            // Only an ed25519 key passes admission, and that always signs.
            None => Ok(()),
        }
    }

    /// Replaces a note about this node that no longer holds: it was forgotten and is back, or its drain is cancelled.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn correct_own_note(&self) -> Result<(), StoreError> {
        let _standing = self.standing.lock().await;
        match self.member_list().departure(&self.deps.locate.local()) {
            Some(Departure::WhenSilent) if self.deps.store.is_ephemeral() => Ok(()),
            _ if self.deps.store.is_ephemeral() => self.sign(Departure::WhenSilent).await,
            None | Some(Departure::Cancelled) => Ok(()),
            Some(Departure::Drained) if self.deps.transfer.is_draining() => {
                self.deps.catalogue_sync.leave_quorums();
                Ok(())
            }
            Some(_) => {
                // In this order, no crash leaves a node that counts again and takes itself for complete.
                self.deps.catalogue_sync.rejoin_quorums().await?;
                self.sign(Departure::Cancelled).await
            }
        }
    }

    /// Leaves the quorums, once the copies are handed over. If too few members answer, this node stays one, and the
    /// silent ones are returned. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn finish_drain(&self) -> Result<BTreeSet<PeerId>, StoreError> {
        let RepairDeps { catalogue, catalogue_sync, locate, .. } = &self.deps;
        if !catalogue.shares_names() || self.deps.store.is_ephemeral() {
            return Ok(BTreeSet::new());
        }
        let _standing = self.standing.lock().await;
        if self.member_list().departure(&locate.local()) != Some(Departure::Drained) {
            let _silent = match catalogue_sync.hand_over_catalogue().await {
                Ok(silent) => silent,
                Err(awaited) => return Ok(awaited),
            };
            self.sign(Departure::Drained).await?;
            catalogue_sync.leave_quorums();
        }
        catalogue_sync.deliver_notes(&[locate.local()].into(), locate.connected()).await;
        Ok(BTreeSet::new())
    }

    /// Returns whether `code` is this network's.
    pub fn accepts(&self, code: &RecoveryCode) -> bool {
        let ledger = self.deps.catalogue.ledger();
        self.next_note(ledger.local(), Departure::Forgotten).sign_with_code(code, ledger.network_name()).is_some()
    }

    /// Declares machines gone, with a code that this network [accepts](Self::accepts), and tells the connected ones.
    ///
    /// # Errors
    /// Fails if the store does.
    #[boxed]
    pub async fn forget(&self, code: &RecoveryCode, machines: BTreeSet<PeerId>) -> Result<(), StoreError> {
        let ledger = self.deps.catalogue.ledger();
        for machine in &machines {
            if let Some(note) =
                self.next_note(*machine, Departure::Forgotten).sign_with_code(code, ledger.network_name())
            {
                ledger.publish_membership_note(note).await?;
            }
        }
        self.apply_notes().await?;
        self.deps.catalogue_sync.deliver_notes(&machines, self.deps.locate.connected()).await;
        Ok(())
    }

    /// Says that an ephemeral machine has ended. Call it when the workers have stopped, which would take that back.
    #[boxed]
    pub async fn say_farewell(&self) {
        let RepairDeps { store, locate, catalogue_sync, .. } = &self.deps;
        if store.is_ephemeral() {
            let telling = async {
                if self.sign(Departure::Ended).await.is_ok() {
                    let nearest = locate.ranked_cached(&(&locate.local()).into(), 3);
                    catalogue_sync.deliver_notes(&[locate.local()].into(), nearest).await;
                }
            };
            let _silence_will_do = timeout(FAREWELL_TIMEOUT, telling).await;
        }
    }

    async fn apply_notes(&self) -> Result<(), StoreError> {
        self.deps.locate.follow_member_list(self.member_list());
        self.deps.catalogue_sync.follow_member_list().await
    }
}

struct NoteFollower {
    service: LeavingService,
    changes: watch::Receiver<()>,
}

impl Worker for NoteFollower {
    async fn round(&mut self) -> RoundOutcome {
        self.changes.mark_unchanged();
        self.service.apply_notes().await?;
        self.service.correct_own_note().await?;
        Ok(NextRound::WhenWoken)
    }

    async fn woken(&mut self) {
        let _the_service_keeps_the_sender = self.changes.changed().await;
    }
}
