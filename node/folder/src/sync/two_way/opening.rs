//! Opens a folder for a round, and notices if it is not the one that the last round left.

use std::{
    io::ErrorKind,
    sync::{Arc, Mutex},
};

use p2p_node_util::plain_text::composed;

use super::{
    FolderDisk, FolderSettingsFile, OpenFolder, RoundFindings, SharedFolder, TwoWayRecord, TwoWayWorker, unblock,
};
use crate::sync::{FolderSyncError, Result, changes::FolderWatcher, record::SyncRecord};

impl TwoWayWorker {
    /// Opens the folder with its record, and finishes what a crash has interrupted.
    pub(super) async fn open(&mut self, may_begin: bool) -> Result<SharedFolder> {
        let SyncRecord { name, options, .. } = self.record.clone();
        let path = self.record.path();
        let data_dir = self.deps.ingest.data_dir().map(ToOwned::to_owned);
        let inbox = self.inbox.clone();
        let save_watch = self.save_watch.clone();
        let known_identity = self.record.private_identity;
        let is_resumed = self.record.is_saved();
        let loaded = self.direction.loaded.take();
        let access = self.view.borrow().record_access.clone();
        let mut watcher = self.watcher.clone();
        let opened = unblock(move || {
            if may_begin {
                FolderDisk::create(&path)?;
            }
            let mut disk = FolderDisk::open(&path, data_dir.as_deref(), loaded.as_ref().map(|(_, known)| *known))?;
            let filter = inbox.filter.clone();
            filter.set_two_way(&options.only);
            filter.set_given(&options.exclude, &path);
            let file = access.open(&disk.private)?;
            let was_loaded = loaded.is_some();
            let current = loaded.and_then(|(record, _)| record.reopen(file.clone()));
            let must_scan = current.is_none();
            let is_other = was_loaded && must_scan;
            if is_other {
                disk.probe_again()?;
            }
            let record = match current.map_or_else(|| TwoWayRecord::load(file.clone()), Ok) {
                Ok(record) if composed(&record.name) == composed(&name) => record,
                Err(why) if !may_begin || !matches!(why.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
                    return Err(why);
                }
                _ if may_begin => TwoWayRecord::new(&name, file),
                _ => return Err(ErrorKind::NotFound.into()),
            };
            if must_scan {
                watcher = FolderWatcher::new(&p2p_node_platform::canonicalize(&path)?, inbox).into();
            }
            let mut settings = FolderSettingsFile::load(&disk.private)?;
            settings.set_options(&options, &path);
            let identity = disk.identity(&disk.private);
            let is_replaced = is_other || known_identity.is_some_and(|known| Some(known) != identity);
            let is_copy = !record.is_new() && (!is_resumed || is_replaced);
            let mut folder = OpenFolder {
                settings,
                disk: disk.into(),
                record,
                filter,
                watcher,
                save_watch,
                must_scan,
                busy_slots: 0..0,
                findings: RoundFindings::default(),
            };
            if must_scan {
                folder.recover()?;
            }
            Ok((folder, identity, is_copy))
        });
        let opened = opened.await;
        if !may_begin && opened.is_err() {
            let path = self.record.path();
            if matches!(unblock(move || path.try_exists()).await, Ok(false)) {
                return Err(FolderSyncError::Missing(self.record.path()));
            }
        }
        let (mut folder, identity, is_copy) = opened.map_err(|why| match why.kind() {
            ErrorKind::AlreadyExists | ErrorKind::NotADirectory if may_begin => {
                FolderSyncError::NotFolder(self.record.path())
            }
            ErrorKind::InvalidData if !may_begin => FolderSyncError::DamagedRecord(self.record.path()),
            ErrorKind::NotFound if !may_begin => FolderSyncError::NoRecord(self.record.path()),
            _ => why.into(),
        })?;
        // A copy may be partial, so the guard asks about any file that it lacks.
        self.record.deletions_wait |= is_copy;
        self.record.private_identity = identity;
        self.watcher = folder.watcher.clone();
        folder.must_scan |= self.direction.must_scan;
        Ok(SharedFolder(Arc::new(Mutex::new(folder))))
    }
}
