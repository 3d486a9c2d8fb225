//! Keeps a file that a device is about to replace without having seen it, as when two phones both upload
//! `IMG_0001.JPG`. The upload gets the name, because rclone deletes the path if it finds other content there.

use std::{
    array,
    hash::{BuildHasher as _, RandomState},
};

use p2p_node_content::scanner::is_unlisted;
use p2p_node_daemon::{
    devices::seen::DeviceTransfer,
    report::{LoginKind, LoginLine},
};
use p2p_node_util::plain_text::composed;
use p2p_node_vfs::{FsEntry, If, Transaction, database_of, is_scratch};
use p2p_protocol::{Cid, catalogue::ContentKind};
use tokio::sync::{Mutex, MutexGuard};

use super::{DavCall, HttpResult, split_name};

/// The number of locks that all paths share, several times the number of uploads that clients run at once.
const TURNS: usize = 64;

/// Orders the writes to one path, so that the second of two simultaneous uploads finds the first.
pub(super) struct PathTurns {
    hasher: RandomState,
    turns: [Mutex<()>; TURNS],
}

impl Default for PathTurns {
    fn default() -> Self {
        Self { hasher: RandomState::new(), turns: array::from_fn(|_| Mutex::new(())) }
    }
}

impl PathTurns {
    pub(super) async fn take(&self, path: &[String]) -> MutexGuard<'_, ()> {
        let hash = self.hasher.hash_one(composed(&path.join("/")));
        self.turns[hash as usize % TURNS].lock().await
    }
}

impl DavCall {
    /// Returns the request's login if it is a device's. The shared password does not tell its users apart.
    fn device(&self) -> Option<&LoginLine> {
        self.login().filter(|login| login.kind != LoginKind::Owner)
    }

    /// Records that the device has the bytes `content`.
    pub(super) async fn note_seen(&self, content: &Cid, by: DeviceTransfer) {
        if let Some(login) = self.device().filter(|login| !login.scope.read_only) {
            self.api.node.note_seen(login, content, by).await;
        }
    }

    /// Records that the device has downloaded `file`.
    pub(super) async fn note_download(&self, file: &FsEntry) {
        if self.device().is_some()
            && let Ok(content) = self.fs().names().content_id(file).await
        {
            self.note_seen(&content, DeviceTransfer::Download).await;
        }
    }

    /// Moves `existing`, which is at `path` and about to be replaced by the bytes `content`, to a conflict copy, unless
    /// the device has seen it or such a copy exists. Returns whether it did.
    pub(super) async fn keep_unseen(
        &self,
        transaction: &mut Transaction,
        path: &[String],
        existing: &FsEntry,
        content: &Cid,
    ) -> HttpResult<bool> {
        let Some(login) = self.device() else { return Ok(false) };
        let (name, inside) = split_name(path)?;
        let has_own_content = existing.kind == ContentKind::File && existing.content.size > 0;
        // A copy of these is useless, or breaks the repository or the database that it belongs to.
        let is_auxiliary = is_scratch(inside, false) || is_unlisted(&existing.name) || database_of(inside).is_some();
        if !has_own_content || is_auxiliary {
            return Ok(false);
        }
        let replaced = self.fs().names().content_id(existing).await?;
        if replaced == *content
            || self.api.node.has_seen(login, &replaced)
            || self.fs().has_conflicted_copy(name, inside, &replaced).await?
        {
            return Ok(false);
        }
        let writer = self.api.node.uploader_of(&replaced);
        let copy = self.fs().place_for_replaced(name, inside, writer, existing.modified).await?;
        transaction.expect(inside, If::Is(existing.link.cid));
        transaction.rename(inside, &copy, false);
        Ok(true)
    }
}
