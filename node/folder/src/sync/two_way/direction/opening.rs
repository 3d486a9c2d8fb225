//! Opens a two-way folder for a sync round, and detects whether it was copied, restored or replaced since the last
//! round.
//!
//! After startup, a machine reads the two-way state and scans the folder before it sends anything. The first version
//! that it then publishes is indexed in full.

use std::{
    io::ErrorKind,
    sync::{Arc, Mutex},
};

use p2p_node_util::plain_text::composed;

use crate::sync::{
    FolderSyncError, Result,
    changes::FolderWatcher,
    memory_file::PatternMemoryFile,
    network_mark::{NetworkClaim, mark_of},
    record::{DeletionState, FolderSetup},
    two_way::{
        apply::swap::recover,
        backlog::SendBacklog,
        context::TwoWayWorker,
        disk::{FolderDisk, probe},
        folder::{
            OpenFolder, RoundFindings, SharedFolder,
            settings::{FolderSettingsFile, network_of},
        },
        inventory::Inventory,
    },
    unblock,
};

impl TwoWayWorker {
    /// Opens the folder and its inventory, and completes any step that a crash has interrupted.
    pub(crate) async fn open(&mut self, may_begin: bool) -> Result<SharedFolder> {
        let FolderSetup { name, options, .. } = self.record.setup.clone();
        let path = self.record.path();
        let data_dir = self.deps.ingest.data_dir().map(ToOwned::to_owned);
        let deps = self.deps.clone();
        let inbox = self.inbox.clone();
        let save_watch = self.save_watch.clone();
        let known_identity = self.record.two_way().private_identity;
        let is_resumed = self.record.is_saved();
        let turn = self.direction.turn.clone().lock_owned().await;
        let claim = NetworkClaim {
            own: mark_of(&self.deps),
            given: self.record.two_way().network.clone(),
            takes_over: self.direction.takes_over,
        };
        let was_stranger = self.record.two_way().is_stranger;
        let was_one_way = self.record.base.is_some() && !is_resumed;
        let copy = PatternMemoryFile::of(&self.deps, &self.record);
        let loaded = self.direction.loaded.take();
        let access = self.view.borrow().inventory_access.clone();
        let mut watcher = self.watcher.clone();
        let opened = unblock(move || {
            // Check the network before taking the folder's lock, because another network's daemon may hold that lock
            // for hours.
            if loaded.is_none() && !claim.admits(network_of(&path).as_ref()) {
                return Ok(None);
            }
            if may_begin {
                FolderDisk::create(&path)?;
            }
            let mut disk = FolderDisk::open(&path, data_dir.as_deref(), loaded.as_ref().map(|(_, known)| *known))?;
            disk.turn = Some(turn);
            disk.reserved.extend(deps.folders_inside(&path));
            let mut settings = FolderSettingsFile::load(&disk.private)?;
            if !claim.admits(settings.now.network.as_ref()) {
                return Ok(None);
            }
            let filter = inbox.filter.clone();
            filter.set_two_way(&options.only);
            deps.configure(&filter, &options, &path)?;
            let file = access.open(&disk.private)?;
            let was_loaded = loaded.is_some();
            let current = loaded.and_then(|(inventory, _)| inventory.reopen(file.clone()));
            let must_scan = current.is_none();
            let is_other = was_loaded && must_scan;
            if is_other {
                // A different disk may now be mounted there.
                disk.abilities = probe(&disk.private)?;
            }
            let inventory = match current.map_or_else(|| Inventory::load(file.clone()), Ok) {
                Ok(inventory) if composed(&inventory.name) == composed(&name) => inventory,
                Err(why) if !may_begin || !matches!(why.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
                    return Err(why);
                }
                _ if may_begin => Inventory::new(&name, file),
                _ => return Err(ErrorKind::NotFound.into()),
            };
            if must_scan {
                watcher = FolderWatcher::new(&p2p_node_platform::canonicalize(&path)?, inbox);
            }
            settings.set_options(&options, &path);
            if inventory.is_new() && was_one_way || must_scan && settings.now.remembered.is_empty() {
                settings.now.remembered = copy.load()?.unwrap_or_default();
            }
            if inventory.is_new() && !is_resumed && !was_one_way {
                settings.now.remembered.begin_folder();
            }
            settings.copy = Some(copy);
            filter.set_memory(settings.now.remembered.clone());
            let is_own = settings.now.network.as_ref() == Some(&claim.own);
            let is_stranger = !inventory.is_new() && (was_stranger || !is_own && (!is_resumed || claim.takes_over));
            // An untagged inventory may belong to another network. It is tagged only after a round shows that this network
            // knows its changes, or if the user confirms.
            if !is_stranger || claim.takes_over {
                settings.now.network = Some(claim.own);
            }
            // Do not save the settings of a new folder yet, so that a first sync that is refused leaves nothing behind.
            if !inventory.is_new() && !is_own {
                settings.save(&disk.private)?;
            }
            let identity = disk.identity(&disk.private);
            let is_replaced = is_other || known_identity.is_some_and(|known| Some(known) != identity);
            let is_copy = !inventory.is_new() && (!is_resumed || is_replaced);
            let mut folder = OpenFolder {
                settings,
                disk: disk.into(),
                inventory,
                filter,
                watcher,
                save_watch,
                must_scan,
                busy_slots: 0..0,
                findings: RoundFindings::default(),
            };
            if must_scan {
                recover(&mut folder)?;
            }
            Ok(Some((folder, identity, is_copy, is_stranger)))
        });
        let opened = opened.await;
        if !may_begin && opened.is_err() {
            let path = self.record.path();
            if matches!(unblock(move || path.try_exists()).await, Ok(false)) {
                return Err(FolderSyncError::Missing(self.record.path()));
            }
        }
        let opened = opened.map_err(|why| match why.kind() {
            ErrorKind::AlreadyExists | ErrorKind::NotADirectory if may_begin => {
                FolderSyncError::NotFolder(self.record.path())
            }
            ErrorKind::InvalidData if !may_begin => FolderSyncError::DamagedRecord(self.record.path()),
            ErrorKind::NotFound if !may_begin => FolderSyncError::NoRecord(self.record.path()),
            _ => why.into(),
        })?;
        let (mut folder, identity, is_copy, is_stranger) =
            opened.ok_or_else(|| FolderSyncError::OtherNetwork(self.record.path()))?;
        self.direction.takes_over = false;
        self.record.two_way().is_stranger = is_stranger;
        self.record.two_way().network.clone_from(&folder.settings.now.network);
        // A copied or restored folder may be incomplete, so any missing file needs confirmation before it is deleted.
        if is_copy {
            self.record.deletions = DeletionState::WaitingInCopy;
        }
        self.record.two_way().private_identity = identity;
        self.watcher = folder.watcher.clone();
        // After the inventory is reloaded, there are no watches or patterns until the next full scan, so discard the
        // backlog.
        if folder.must_scan {
            self.direction.backlog = SendBacklog::default();
        }
        folder.must_scan |= self.direction.must_scan;
        Ok(SharedFolder(Arc::new(Mutex::new(folder))))
    }
}
