//! Computes the entity tags of folders, which Nextcloud's clients use to detect changes.
//!
//! A tag cannot depend on content alone. A client remembers the tag that it saw before its own writes. If another
//! machine reverts those writes, for example after ransomware, the old tag would return, and the client would never
//! list the folder again. Likewise, a client would never retry a subfolder that could not be read. Writes and failed
//! reads therefore change the tags of all ancestor folders.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU32, Ordering},
};

use p2p_node_daemon::{node::LocalNode, report::LoginLine};

use super::ids::file_id;

/// Number of salt slots. If two folders share a slot, a change in one costs an unnecessary listing of the other.
const SLOTS: u64 = 1 << 14;

pub(super) struct FolderTags {
    /// The restore epoch, which is part of every tag so that a restore changes all tags.
    epoch: String,
    /// Salts that are mixed into the tags, indexed by a hash of the folder's path. A write or a failure sets a salt to
    /// a random value, so that tags do not repeat across restarts.
    salts: Vec<AtomicU32>,
    /// The time of each login's last write before the daemon started, by login id. It is mixed into the tags in place
    /// of the salts that were lost in the restart.
    earlier_writes: HashMap<String, Option<String>>,
}

impl FolderTags {
    pub(super) fn new(node: &LocalNode, epoch: &str) -> Self {
        Self {
            epoch: epoch.to_owned(),
            salts: (0..SLOTS).map(|_| AtomicU32::new(0)).collect(),
            earlier_writes: node.logins().list().into_iter().map(|login| (login.id, login.last_sent)).collect(),
        }
    }

    fn salt(&self, folder: &[String]) -> &AtomicU32 {
        &self.salts[(file_id(folder) % SLOTS) as usize]
    }

    /// Changes the tags of all ancestor folders of `path`. The root of the drive needs no salt, because its tag is
    /// derived from the tags of the stored names.
    pub(super) fn change_above(&self, path: &[String]) {
        for end in 1..path.len() {
            self.salt(&path[..end]).store(rand::random(), Ordering::Relaxed);
        }
    }

    /// Returns the entity tag of `folder`. `state` must change whenever anything that a client sees at or below the
    /// folder changes.
    pub(super) fn tag(&self, login: Option<&LoginLine>, folder: &[String], state: &str) -> String {
        let earlier = login.and_then(|login| self.earlier_writes.get(&login.id)?.as_deref()).unwrap_or_default();
        let salt = self.salt(folder).load(Ordering::Relaxed);
        let hash = blake3::hash(format!("{} {earlier} {salt} {state}", self.epoch).as_bytes());
        format!("\"{}\"", &hash.to_hex()[..32])
    }
}
