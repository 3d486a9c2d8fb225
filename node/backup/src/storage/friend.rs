//! Accesses a repository that a friend's machine keeps.

mod client;

use std::{
    collections::VecDeque,
    fs,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use p2p_node_platform::create_private_directory;
use p2p_node_util::lock;
use p2p_protocol::admission::FriendCode;
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use self::client::{KeeperAnswer, KeeperClient};
use super::files::{RepositoryFile, RepositoryPart, RepositoryStorage, TargetQuota};
use crate::{
    bridge::{BridgedTask, RuntimeBridge},
    error::{BackupError, Result},
    friendship::{
        link::{FriendLink, LinkSettings},
        messages::{KeeperAction, KeeperReply, MAX_FILE_BYTES, decode_listing},
    },
};

/// Number of packs in transit at once. The second fills the line while the keeper syncs the first to its disk.
const MAX_UPLOADS: usize = 2;

/// How this machine reaches the friend who keeps a backup.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedKeeper {
    pub(crate) code: FriendCode,
    pub(crate) link: LinkSettings,
}

#[derive(Default)]
struct PackUploads {
    running: VecDeque<BridgedTask<Result<KeeperAnswer>>>,
    /// The first failure. It is kept, so that no index is ever written that lists the missing pack.
    failure: Option<BackupError>,
}

impl PackUploads {
    /// Waits until at most `count` uploads are running, and fails if any upload has failed.
    fn wait_for_fewer(&mut self, count: usize) -> Result<()> {
        while self.failure.is_none() && self.running.len() > count {
            self.failure = self.running.pop_front().and_then(|upload| upload.wait().flatten().err());
        }
        self.failure.clone().map_or(Ok(()), Err)
    }
}

pub(super) struct FriendStorage {
    client: Arc<KeeperClient>,
    bridge: RuntimeBridge,
    /// The directory with the last listing of each folder, which the keeper then need not send again.
    cache: Option<PathBuf>,
    uploads: Mutex<PackUploads>,
}

impl FriendStorage {
    pub(super) fn new(
        target: String,
        code: FriendCode,
        link: Arc<FriendLink>,
        cache: Option<PathBuf>,
        bridge: RuntimeBridge,
    ) -> Self {
        Self { client: Arc::new(KeeperClient::new(target, code, link)), bridge, cache, uploads: Mutex::default() }
    }

    /// Sends a request about `part` once the packs in transit have arrived.
    fn call(&self, part: RepositoryPart, action: KeeperAction, content: Vec<Bytes>) -> Result<KeeperAnswer> {
        // Locks do not wait, because a job must refresh and remove its lock whatever happens to its packs.
        if part != RepositoryPart::Locks {
            lock(&self.uploads).wait_for_fewer(0)?;
        }
        let is_unlocking = part == RepositoryPart::Locks && matches!(action, KeeperAction::Remove(_));
        let bridge = if is_unlocking { self.bridge.uncancelled() } else { self.bridge.clone() };
        bridge.run(self.client.clone().call(action, content))?
    }
}

impl RepositoryStorage for FriendStorage {
    /// The keeper has created the directories when it offered the space.
    fn create(&self) -> Result<()> {
        Ok(())
    }

    fn claim(&self) -> Result<()> {
        self.call(RepositoryPart::Config, KeeperAction::Claim, Vec::new()).map(drop)
    }

    fn list(&self, part: RepositoryPart) -> Result<Vec<(Id, u32)>> {
        let path = self.cache.as_ref().map(|cache| cache.join(format!("{}.list", part.name())));
        // The cache needs no checksum of its own: the keeper confirms it by its hash.
        let mut listing = path.as_ref().and_then(|path| fs::read(path).ok()).unwrap_or_default();
        let answer = self.call(part, KeeperAction::List { part, known: blake3::hash(&listing).into() }, Vec::new())?;
        if answer.reply != KeeperReply::Unchanged {
            listing = answer.content;
            if let Some((cache, path)) = self.cache.as_ref().zip(path) {
                let _sent_again_otherwise = create_private_directory(cache).and_then(|()| fs::write(path, &listing));
            }
        }
        decode_listing(&listing).ok_or_else(|| self.client.unreachable("its list of files is malformed"))
    }

    fn read(&self, file: RepositoryFile, range: Option<Range<u32>>) -> Result<Option<Bytes>> {
        let range = range.unwrap_or(0..MAX_FILE_BYTES);
        let answer = self.call(file.part, KeeperAction::Read { file, range }, Vec::new())?;
        Ok((answer.reply != KeeperReply::Missing).then(|| answer.content.into()))
    }

    fn write(&self, file: RepositoryFile, pieces: Vec<Bytes>) -> Result<()> {
        let length = pieces.iter().map(Bytes::len).sum::<usize>().try_into().unwrap_or(u32::MAX);
        let action = KeeperAction::Write { file, length };
        if file.part != RepositoryPart::Data {
            return self.call(file.part, action, pieces).map(drop);
        }
        let mut uploads = lock(&self.uploads);
        uploads.wait_for_fewer(MAX_UPLOADS - 1)?;
        uploads.running.push_back(self.bridge.spawn(self.client.clone().call(action, pieces)));
        Ok(())
    }

    fn remove(&self, file: RepositoryFile) -> Result<()> {
        self.call(file.part, KeeperAction::Remove(file), Vec::new()).map(drop)
    }

    fn quota(&self) -> Result<Option<TargetQuota>> {
        match self.call(RepositoryPart::Data, KeeperAction::Quota, Vec::new())?.reply {
            KeeperReply::Quota(quota) => Ok(Some(quota)),
            _ => Err(self.client.unreachable("it does not state its quota")),
        }
    }

    fn is_nearby(&self) -> bool {
        self.client.is_nearby()
    }
}
