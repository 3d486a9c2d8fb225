//! Tells the writer of a removed friend that its backup is gone, because silence would look like an offline keeper.
//!
//! Until then the friend's records stay in a hidden directory, and its swarm runs but answers no requests.

use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};

use futures::AsyncWriteExt as _;
use libp2p::PeerId;
use p2p_node_util::lock;
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    FriendService,
    settings::{FRIEND_FILE, FriendSettings},
};
use crate::friendship::{
    contact::{CONTACT_FILE, FriendContact},
    link::FriendLink,
    messages::{KeeperReply, REMOVAL_INTERVAL, in_time, receive_message, send_message},
};

/// How long the writer is waited for, in seconds of the node's running time.
const WAIT_SECONDS: u64 = 30 * 24 * 3600;

/// Returns a name for the directory of a friend that is removed at this running time. No friend can have that name.
pub(super) fn directory_name(removed_at: u64) -> String {
    format!(".removed.{removed_at}.{:x}", rand::random::<u32>())
}

/// Returns the running time in a [`directory_name`], or `None` for any other name.
pub(super) fn removal_time(name: &str) -> Option<u64> {
    name.strip_prefix(".removed.")?.split_once('.')?.0.parse().ok()
}

impl FriendService {
    /// Moves a removed friend's swarm off `port`, which the user may have forwarded for its successor.
    pub(super) fn reclaim_port(&self, port: u16) {
        if let Some(reclaimed) = lock(&self.removed).remove(&port) {
            reclaimed.cancel();
        }
    }

    /// Starts waiting for the writer, if there is one, and deletes the records in `home` afterwards. Blocks.
    pub(super) fn announce_removal(
        &self,
        home: PathBuf,
        removed_at: u64,
        settings: FriendSettings,
        started: Option<Arc<FriendLink>>,
    ) {
        let deps = self.deps.clone();
        let writer = settings.writer_id();
        let contact = FriendContact::load(home.clone(), writer, deps.store.unreadable()).without_saves();
        let ended = CancellationToken::new();
        let reclaimed = lock(&self.removed).entry(settings.link.port).or_default().clone();
        let announcing = async move {
            if let Some(writer) = writer {
                let waited = deps.fs.names().running_seconds().saturating_sub(removed_at);
                let patience = Duration::from_secs(WAIT_SECONDS.saturating_sub(waited));
                let serve = |link| tell_when_connected(link, writer, ended.clone());
                let telling = async {
                    let mut link = settings.link;
                    reclaimed.run_until_cancelled(contact.maintain(&deps.links, started, || link.clone(), serve)).await;
                    // From any free port, the writer can still be dialled or reached through a relay.
                    link.port = 0;
                    contact.maintain(&deps.links, None, || link.clone(), serve).await;
                };
                let _told_or_given_up = timeout(patience, ended.run_until_cancelled(telling)).await;
            }
            let delete = move || {
                for file in [CONTACT_FILE.name, FRIEND_FILE.name] {
                    let _may_have_none = fs::remove_file(home.join(file));
                }
                fs::remove_dir(home)
            };
            let _stays_unless_empty = spawn_blocking(delete).await;
        };
        drop(self.deps.tasks.serve("friendship", announcing));
    }
}

/// Cancels `ended` once the writer has confirmed the removal. Also returns if the swarm stops.
async fn tell_when_connected(link: Arc<FriendLink>, writer: PeerId, ended: CancellationToken) {
    let mut table = link.network.peers();
    while table.wait_for(|table| table.peers.get(&writer).is_some_and(|row| row.connected)).await.is_ok() {
        match tell(&link, writer).await {
            Ok(_) => return ended.cancel(),
            Err(error) => tracing::debug!(%error, "cannot tell a friend of the removal"),
        }
        sleep(REMOVAL_INTERVAL).await;
        // A swarm that has stopped may leave the writer listed as connected.
        if table.has_changed().is_err() {
            return;
        }
    }
}

async fn tell(link: &FriendLink, writer: PeerId) -> io::Result<KeeperReply> {
    let mut stream = link.network.open_stream(writer, link.protocol()).await.map_err(io::Error::other)?;
    send_message(&mut stream, &KeeperReply::Missing).await?;
    in_time(stream.flush()).await?;
    in_time(receive_message(&mut stream)).await
}
