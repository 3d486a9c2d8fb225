//! Holds what all phases of a round share: the worker, the open folder, the order and the merged state.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, MutexGuard},
    time::Duration,
};

use p2p_node_cluster::copies::replicate::UploadPace;
use p2p_node_util::{io_reason::SkipCause, lock};
use p2p_node_vfs::{
    trees::TreePath,
    two_way::{TwoWayName, TwoWaySnapshot},
};
use p2p_protocol::two_way::Dot;

use super::{
    backlog::SendBacklog,
    disk::DiskAbilities,
    folder::{OpenFolder, SharedFolder},
    inventory::{Inventory, InventoryChange, InventoryIntent},
    listing::WithheldEntries,
    order::{TwoWayOrder, UserAnswer},
};
use crate::sync::{Result, worker::FolderWorker};

#[derive(Debug)]
pub(crate) struct TwoWayRounds {
    pub(crate) name: TwoWayName,
    /// The inventory from the folder's own disk, cached between rounds. `None` if it must be read again.
    pub(crate) loaded: Option<(Inventory, DiskAbilities)>,
    /// See [`OpenFolder::must_scan`](super::folder::OpenFolder::must_scan).
    pub(crate) must_scan: bool,
    /// Whether any round since the worker started has reached the step of storing files.
    pub(crate) has_tried_to_save: bool,
    /// What the last scan could not read, and the number of changes that it left unsent.
    pub(crate) unread: BTreeMap<TreePath, (SkipCause, String)>,
    pub(crate) unsent: u64,
    /// The files that are identical to stored files, but could not adopt their dots, and so must be stored.
    pub(crate) must_store: HashSet<TreePath>,
    /// The entries whose download failed, with the reasons. They are not fetched again until the next retry.
    pub(crate) failed: HashMap<Dot, String>,
    /// The entries that, in the last full scan, were excluded only by patterns that the folder does not have.
    pub(crate) withheld: Option<WithheldEntries>,
    /// The chosen paths whose directories have been moved on this disk. They stay chosen until the move is sent.
    pub(crate) left_places: Vec<TreePath>,
    /// The number of online-only cloud placeholders that the last full scan found.
    pub(crate) placeholders: u64,
    pub(crate) read_time: Duration,
    pub(crate) backlog: SendBacklog,
    /// The name's chunk count when a commit was last prepared in the background.
    pub(crate) warm_chunks: u64,
    /// See [`FolderDisk::turn`](super::disk::FolderDisk::turn).
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// Whether the user has confirmed moving the folder from another network. It stays set until the folder is tagged
    /// with this network.
    pub(crate) takes_over: bool,
}

impl TwoWayRounds {
    pub(crate) fn new(name: TwoWayName) -> Self {
        Self {
            name,
            loaded: None,
            must_scan: true,
            has_tried_to_save: false,
            unread: BTreeMap::new(),
            unsent: 0,
            must_store: HashSet::new(),
            failed: HashMap::new(),
            withheld: None,
            left_places: Vec::new(),
            placeholders: 0,
            read_time: MIN_READ_TIME,
            backlog: SendBacklog::default(),
            warm_chunks: 0,
            turn: Arc::default(),
            takes_over: false,
        }
    }
}

pub(crate) type TwoWayWorker = FolderWorker<TwoWayRounds>;

/// How long a round reads files before it commits a version. The time doubles with each version of a long first sync.
/// Every committed part survives a restart.
pub(crate) const MIN_READ_TIME: Duration = Duration::from_secs(30);

/// What every phase of one round works with.
pub(crate) struct RoundContext<'a> {
    pub(crate) worker: &'a mut TwoWayWorker,
    pub(crate) folder: &'a SharedFolder,
    pub(crate) order: &'a TwoWayOrder,
    pub(crate) snapshot: TwoWaySnapshot,
    pub(crate) pace: Arc<UploadPace>,
    /// The longest time that the round has spent on finding what to send or to receive.
    pub(crate) search_time: Duration,
}

impl<'a> RoundContext<'a> {
    pub(crate) fn new(
        worker: &'a mut TwoWayWorker,
        folder: &'a SharedFolder,
        order: &'a TwoWayOrder,
        snapshot: TwoWaySnapshot,
    ) -> Self {
        Self { worker, folder, order, snapshot, pace: Arc::default(), search_time: Duration::ZERO }
    }

    pub(crate) fn locked(&self) -> MutexGuard<'a, OpenFolder> {
        lock(&self.folder.0)
    }

    /// Ends the sending half of a round. A failure discards the backlog, whose batch may not have been saved.
    pub(crate) fn end_sending(&mut self, has_failed: bool) {
        if has_failed {
            self.worker.direction.backlog = SendBacklog::default();
        }
        self.worker.direction.unread = self.locked().findings.skipped.clone();
    }

    /// Returns whether the name contains none of the writes that the folder has seen, and the user has not consented to
    /// a merge. The name may then belong to other people, who should not see the folder's files.
    pub(crate) fn is_unrelated(&self) -> bool {
        let must_ask = !self.order.has_consent && self.snapshot.is_published;
        must_ask && self.snapshot.layout.state.seen.is_unrelated_to(&self.locked().inventory.seen)
    }

    /// Reconciles the inventory with the merged state, and resolves a commit that was left pending. Returns `false`
    /// while the inventory includes writes that the state lacks, because their files would look deleted.
    pub(crate) async fn meet_state(&mut self) -> Result<bool> {
        if self.locked().inventory.intent.is_some() {
            self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
        }
        let is_ahead = !self.snapshot.layout.state.seen.covers(&self.locked().inventory.seen);
        let mut gives_up = self.order.answer == Some(UserAnswer::GoOn);
        // A machine that has lost its data does not know that other machines exist until it connects to one.
        let may_be_lost = !self.snapshot.is_published && self.worker.deps.locate.connected().is_empty();
        // If the inventory may come from another network, the absence of its name in this network does not prove that
        // its versions are lost.
        let may_be_foreign = !self.snapshot.is_published && self.worker.record.two_way().is_stranger;
        if is_ahead && self.snapshot.is_complete && !may_be_lost && !may_be_foreign {
            let has_heard_all = self.worker.direction.name.hear_all().await;
            self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
            gives_up |= has_heard_all && self.snapshot.is_complete && !self.is_unrelated();
        }
        let TwoWaySnapshot { layout, is_published, .. } = self.snapshot.clone();
        let met = self.folder.with(move |folder| {
            let (inventory, seen) = (&mut folder.inventory, &layout.state.seen);
            if let Some(InventoryIntent::Commit(needed, _)) = &inventory.intent {
                let has_happened = seen.covers(needed) && (is_published || inventory.is_joined);
                inventory.change(if has_happened { InventoryChange::Committed } else { InventoryChange::Intent(None) });
            }
            if gives_up && !seen.covers(&inventory.seen) {
                inventory.forget_unknown(seen);
                folder.must_scan = true;
            }
            Ok(seen.covers(&inventory.seen))
        });
        Ok(met.await?)
    }

    /// Updates the round's snapshot to the newest merged state. Returns `false` if the folder's inventory is ahead of
    /// that state.
    pub(crate) async fn catch_up(&mut self) -> Result<bool> {
        self.snapshot = self.worker.direction.name.snapshot(&self.order.wishes).await?;
        self.meet_state().await
    }
}
