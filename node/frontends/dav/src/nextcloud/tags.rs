//! The entity tags of folders.
//!
//! Content alone will not do. A client keeps the tag that it saw before its own writes. If a member undoes those, as
//! after ransomware, that tag would be back, and the client would never look. Nor would it ask again for a subfolder
//! that could not be read. So both events change the tags above them.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU32, Ordering},
};

use p2p_node_daemon::{node::LocalNode, report::LoginLine};

use super::ids::file_id;

/// Folders that share a slot cost each other a listing.
const SLOTS: u64 = 1 << 14;

pub(super) struct FolderTags {
    /// A restore changes all tags.
    epoch: String,
    /// Random after an event, so that no run repeats another's.
    salts: Vec<AtomicU32>,
    /// By login, its last write before this run. That stands for the events which a restart has forgotten.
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

    /// The top needs no salt: its tag is made of those of the names.
    pub(super) fn change_above(&self, path: &[String]) {
        for end in 1..path.len() {
            self.salt(&path[..end]).store(rand::random(), Ordering::Relaxed);
        }
    }

    /// `state` stands for all that a client sees at and below the folder.
    pub(super) fn tag(&self, login: Option<&LoginLine>, folder: &[String], state: &str) -> String {
        let earlier = login.and_then(|login| self.earlier_writes.get(&login.id)?.as_deref()).unwrap_or_default();
        let salt = self.salt(folder).load(Ordering::Relaxed);
        let hash = blake3::hash(format!("{} {earlier} {salt} {state}", self.epoch).as_bytes());
        format!("\"{}\"", &hash.to_hex()[..32])
    }
}
