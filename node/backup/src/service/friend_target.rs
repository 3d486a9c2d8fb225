//! Connects a backup or a restore to the friend who keeps the repository.

use std::sync::Arc;

use p2p_node_util::lock;
use p2p_protocol::admission::FriendCode;

use super::{BackupService, own_backup::OwnBackup};
use crate::{
    error::{BackupError, Result},
    friendship::link::{FriendLink, LinkOptions},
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
            contact.maintain(&backup.deps.links, started, || keeper.link.clone(), |_| async {}).await;
        }
    };
    drop(tasks.serve("friendship", ended.run_until_cancelled_owned(maintaining)));
}
