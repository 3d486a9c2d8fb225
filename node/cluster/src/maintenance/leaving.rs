//! Signs the membership notes that record a machine's departure from the network, and keeps the note about this node up
//! to date (`docs/dev/membership.md`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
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

use crate::{
    copies::repair::RepairDeps,
    peers::member_list::{SharedMemberList, record_rejoining},
};

/// Time that an ephemeral machine may spend announcing its departure, on top of the 10 s that a stop may take. If no
/// peer receives the announcement, the machine counts as departed once it has been silent for long enough.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(2);

/// Service through which machines leave a private network. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LeavingService {
    deps: RepairDeps,
    keypair: Keypair,
    /// Held while this node's own membership state changes.
    standing: Arc<Mutex<()>>,
}

impl LeavingService {
    /// Creates the service.
    pub fn new(deps: RepairDeps, keypair: Keypair) -> Self {
        Self { deps, keypair, standing: Arc::default() }
    }

    /// Starts the worker that applies changes of the member list, which must already be populated. On an ephemeral
    /// machine, its own membership note is on disk when this returns.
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
            NoteFollower { service: self.clone(), changes: self.member_list().changes(), received: None },
        );
        Ok(())
    }

    fn member_list(&self) -> &SharedMemberList {
        self.deps.catalogue.member_list()
    }

    fn next_note(&self, machine: PeerId, departure: Departure) -> MembershipNote {
        let earlier = self.member_list().lock().note(&machine).cloned();
        let time = self.member_list().now().max(earlier.as_ref().map_or(0, |earlier| earlier.time.saturating_add(1)));
        let joined = match earlier {
            _ if departure == Departure::Forgotten => time,
            Some(earlier) if earlier.departure == Departure::Forgotten => time,
            Some(earlier) => earlier.joined,
            None => 0,
        };
        let label = self.deps.locate.label(&machine).unwrap_or_default();
        MembershipNote { machine, time, joined, departure, label }
    }

    async fn sign(&self, departure: Departure) -> Result<(), StoreError> {
        let ledger = self.deps.catalogue.ledger();
        // Any later note would make the other machines admit this one.
        if self.member_list().is_forgotten(&ledger.local()) && !self.member_list().has_rejoined()? {
            return Ok(());
        }
        match self.next_note(ledger.local(), departure).sign(&self.keypair, ledger.network_name()) {
            Some(note) => ledger.publish_membership_note(note).await,
            // Not reached in practice: only an ed25519 key passes admission, and signing with it cannot fail.
            None => Ok(()),
        }
    }

    /// Replaces an outdated membership note about this node, for example if the node was forgotten and has joined
    /// again, or its drain was cancelled.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn correct_own_note(&self) -> Result<(), StoreError> {
        let _standing = self.standing.lock().await;
        let departure = self.member_list().departure(&self.deps.locate.local());
        if departure != Some(Departure::Forgotten) {
            self.replace_own_note(departure).await?;
        } else if self.member_list().has_rejoined()? {
            self.replace_own_note(departure).await?;
            self.member_list().redial().await;
        }
        Ok(())
    }

    /// Cancels any `network forget` of this node up to now, because the user has run `network join` here.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn rejoin(&self) -> Result<(), StoreError> {
        record_rejoining(&self.deps.store, &self.deps.locate.local()).await?;
        self.correct_own_note().await
    }

    async fn replace_own_note(&self, departure: Option<Departure>) -> Result<(), StoreError> {
        match departure {
            Some(Departure::WhenSilent) if self.deps.store.is_ephemeral() => Ok(()),
            _ if self.deps.store.is_ephemeral() => self.sign(Departure::WhenSilent).await,
            None | Some(Departure::Cancelled) => Ok(()),
            Some(Departure::Drained) if self.deps.transfer.is_draining() => {
                self.deps.catalogue_sync.leave_quorums();
                Ok(())
            }
            Some(_) => {
                // The node rejoins the quorums as an incomplete member before it cancels its departure. In the other
                // order, a crash could leave it counting in quorums while wrongly believing that it has every committed
                // write.
                self.deps.catalogue_sync.rejoin_quorums().await?;
                self.sign(Departure::Cancelled).await
            }
        }
    }

    /// Finishes a drain by leaving the quorums, after this node's chunks have been handed over. If too few members
    /// answer, this node remains a member, and the members that did not answer are returned. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the store fails.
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

    /// Returns whether `code` is this network's recovery code.
    pub fn accepts(&self, code: &RecoveryCode) -> bool {
        let ledger = self.deps.catalogue.ledger();
        self.next_note(ledger.local(), Departure::Forgotten).sign_with_code(code, ledger.network_name()).is_some()
    }

    /// Declares that `machines` have left for good, and notifies the connected peers. `code` must be a recovery code
    /// that this network [accepts](Self::accepts).
    ///
    /// # Errors
    /// Fails if the store fails.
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

    /// Announces that this node has stopped, if it is an ephemeral machine. Call this only after the workers have
    /// stopped, because a running worker would replace the note again.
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
        self.member_list().disconnect_forgotten().await;
        self.deps.locate.follow_member_list(self.member_list());
        self.deps.catalogue_sync.follow_member_list().await
    }
}

struct NoteFollower {
    service: LeavingService,
    changes: watch::Receiver<()>,
    /// A note that arrived during admission, and is merged in the next round.
    received: Option<Bytes>,
}

impl Worker for NoteFollower {
    async fn round(&mut self) -> RoundOutcome {
        if let Some(note) = self.received.take() {
            self.service.deps.catalogue.ledger().receive_note(&note).await;
        }
        self.changes.mark_unchanged();
        self.service.apply_notes().await?;
        self.service.correct_own_note().await?;
        Ok(NextRound::WhenWoken)
    }

    async fn woken(&mut self) {
        tokio::select! {
            _the_service_keeps_the_sender = self.changes.changed() => {}
            note = self.service.member_list().note_from_admission() => self.received = Some(note),
        }
    }
}
