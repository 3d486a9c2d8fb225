//! Connects a backup or a restore to the friend who keeps the repository.

use std::{io, sync::Arc};

use futures::AsyncWriteExt as _;
use libp2p::PeerId;
use p2p_node_net::{NetError, Stream};
use p2p_node_util::lock;
use p2p_protocol::admission::FriendCode;
use tokio::time::sleep;

use super::{BackupService, own_backup::OwnBackup};
use crate::{
    error::{BackupError, Result},
    friendship::{
        link::{FriendLink, LinkOptions},
        messages::{KeeperReply, REMOVAL_INTERVAL, in_time, receive_message, send_message},
    },
    operations::job::BackupJob,
    storage::{friend::SavedKeeper, target::BackupTarget},
};

/// What the user has given to reach a friend.
#[derive(Clone, Default)]
pub struct FriendOptions {
    /// The friend's code. It may be omitted if this machine already has a backup there.
    pub code: Option<FriendCode>,
    /// The network options.
    pub link: LinkOptions,
}

impl BackupService {
    /// Starts the swarm to the friend at `target`, which runs while the returned link is held. Returns `None` for any
    /// other kind of target.
    pub(super) async fn reach_keeper(
        &self,
        target: &BackupTarget,
        FriendOptions { code, link: options }: &FriendOptions,
    ) -> Result<Option<(SavedKeeper, Arc<FriendLink>)>> {
        if !target.is_friend() {
            return if *options == LinkOptions::default() { Ok(None) } else { Err(BackupError::NotFriend) };
        }
        let backups = Vec::from_iter(lock(&self.backups).values().flatten().cloned());
        let saved = backups.iter().find(|backup| backup.settings.target == *target);
        let keeper = match (saved.and_then(|backup| backup.settings.keeper.clone()), code.clone()) {
            (Some(saved), code) => SavedKeeper { code: code.unwrap_or(saved.code), link: saved.link },
            (None, Some(code)) => SavedKeeper { link: self.deps.links.new_settings(code.secret.clone()), code },
            (None, None) => return Err(BackupError::NeedsCode(target.to_string())),
        };
        if keeper.link.id() == keeper.code.keeper {
            return Err(BackupError::BadCode("this machine has printed it, for your friend to use".to_owned()));
        }
        let link = self.deps.links.open_with(&keeper.link, options).await?;
        if code.is_some() {
            // The friend may have been given this machine's address along with the new code.
            link.expect_dial();
        }
        Ok(Some((SavedKeeper { link: link.settings.clone(), ..keeper }, link)))
    }
}

/// Keeps a backup connected to its friend, if it has one, until the backup ends.
pub(super) fn stay_connected(backup: Arc<OwnBackup>, started: Option<Arc<FriendLink>>) {
    let Some(keeper) = backup.settings.keeper.clone() else { return };
    let tasks = backup.deps.tasks.clone();
    let ended = backup.ended.clone();
    let maintaining = async move {
        if let Some(contact) = &backup.contact {
            let serve = |link| listen_for_removal(backup.clone(), link, keeper.code.keeper);
            contact.maintain(&backup.deps.links, started, || keeper.link.clone(), serve).await;
        }
    };
    drop(tasks.serve("friendship", ended.run_until_cancelled_owned(maintaining)));
}

/// Accepts the streams that the `keeper` opens after `friend rm`, until the swarm stops.
async fn listen_for_removal(backup: Arc<OwnBackup>, link: Arc<FriendLink>, keeper: PeerId) {
    let mut inbound = loop {
        match link.network.accept_streams(link.protocol(), 1).await {
            Ok(inbound) => break inbound,
            Err(NetError::Stopped) => return,
            // A backup that is added again shares the swarm with its predecessor, which may still be listening.
            Err(_) => sleep(REMOVAL_INTERVAL).await,
        }
    };
    while let Some((peer, mut stream)) = inbound.recv().await {
        if peer == keeper {
            let _repeated_by_the_keeper = confirm_removal(&backup, &mut stream).await;
            // The stream stays open meanwhile, because a reset would overtake the confirmation.
            sleep(REMOVAL_INTERVAL).await;
        }
    }
}

async fn confirm_removal(backup: &Arc<OwnBackup>, stream: &mut Stream) -> io::Result<()> {
    let message: KeeperReply = in_time(receive_message(stream)).await?;
    if message != KeeperReply::Missing {
        return Ok(());
    }
    let gone = Some("Your friend has ended the friendship, and no longer keeps this backup".to_owned());
    lock(&backup.ledger).gone.clone_from(&gone);
    // Record it again in a job of its own, because a run that is about to succeed would clear it.
    let record = move |job: &BackupJob| {
        job.note(|ledger| ledger.gone = gone);
        Ok(())
    };
    backup.job(record).await.map_err(io::Error::other)?;
    send_message(stream, &KeeperReply::Done).await?;
    in_time(stream.flush()).await
}
