//! Rotates the network key to exclude lost machines.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use libp2p::PeerId;
use p2p_node_util::{boxed, worker::WorkerHandle};
use p2p_protocol::{
    admission::{Admission, InvalidRotation, JoinCode, Membership, RecoveryCode},
    member_list::{MemberEntry, MembershipNote},
};
use tokio::sync::watch;

use super::{LocalNode, NodeError, Result};
use crate::identity::{network, network::SavedNetwork};

/// The result of a key rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RotationOutcome {
    /// Version of the new key.
    pub key_version: usize,
    /// Number of members that receive the new key: at once if connected, otherwise on their return.
    pub kept: usize,
    /// The machines that have left the network, but will also receive the new key if they return.
    pub departed: Vec<PeerId>,
    /// The excluded machines.
    pub excluded: BTreeSet<PeerId>,
}

impl LocalNode {
    /// Returns the network's members and the time since each was last seen, this node first.
    pub fn members(&self) -> Vec<(PeerId, Duration)> {
        let member_list = self.services().catalogue.member_list();
        let now = member_list.now();
        let ago = |entry: &MemberEntry| Duration::from_secs(now.saturating_sub(entry.last_seen));
        let mut members = Vec::from_iter(member_list.current().members(now).map(|(peer, entry)| (*peer, ago(entry))));
        members.sort_unstable_by_key(|(peer, ago)| (*ago, *peer));
        members.insert(0, (self.services().network.local(), Duration::ZERO));
        members.retain(|(peer, _)| !self.services().catalogue.is_excluded(peer));
        members
    }

    /// Returns the membership notes of the other machines that have left and are not locked out, newest first.
    pub(crate) fn departed(&self) -> Vec<MembershipNote> {
        let catalogue = &self.services().catalogue;
        let now = catalogue.member_list().now();
        let member_list = catalogue.member_list().current();
        let mut notes = Vec::from_iter(member_list.notes().map(|signed| signed.note().clone()));
        notes.retain(|note| member_list.is_gone(now, &note.machine));
        drop(member_list);
        notes.retain(|note| note.machine != self.fs().names().local() && !catalogue.is_excluded(&note.machine));
        notes.sort_by_key(|note| std::cmp::Reverse(note.time));
        notes
    }

    /// Returns the network's known keys.
    pub fn membership(&self) -> Arc<Membership> {
        self.inner.keyring.current()
    }

    /// Rotates the network key, excluding the machines in `without`. The key is on disk when this returns.
    ///
    /// # Errors
    /// [`NodeError::Rotation`] if `code` belongs to another network or the network is open. Also fails on disk errors.
    #[boxed]
    pub async fn rotate(&self, code: &RecoveryCode, without: BTreeSet<PeerId>) -> Result<RotationOutcome> {
        let mut members: Vec<_> = self.members().into_iter().map(|(peer, _)| peer).collect();
        let kept = members.iter().filter(|peer| !without.contains(peer)).count();
        // Departed machines also get the new key, so that a machine that was forgotten prematurely can still return.
        let lasting = self.departed().into_iter().filter(|note| !note.departure.is_ephemeral());
        let mut departed = Vec::from_iter(lasting.map(|note| note.machine));
        members.extend(&departed);
        departed.retain(|peer| !without.contains(peer));
        let before = self.inner.keyring.current();
        let next = before.rotated(code, rand::random(), members, &without).map_err(NodeError::Rotation)?;
        // If adopting the locked-out machines' versions fails, rotate anyway, so that a stolen machine does not stay in
        // the network.
        let is_leaving = |peer: &PeerId| without.contains(peer) && !before.is_excluded(peer);
        if !without.is_empty()
            && let Err(error) = self.fs().history().adopt_heads(is_leaving).await
        {
            tracing::warn!(%error, "some folders may show an earlier version: a locked-out machine changed them last");
        }
        let (directory, name) = (self.data_dir().to_owned(), self.network_name().to_owned());
        let written = next.clone();
        tokio::task::spawn_blocking(move || save_keys(&directory, &name, &written))
            .await
            .map_err(|_| NodeError::Rotation(InvalidRotation::Damaged))??;
        self.inner.keyring.merge(&next.rotations()).map_err(NodeError::Rotation)?;
        self.apply_lock_outs().await;
        let now = self.inner.keyring.current();
        Ok(RotationOutcome { key_version: now.key_version(), kept, departed, excluded: now.excluded_peers() })
    }
}

/// Saves the rotations and then the join code. The rotations alone suffice to find the key; with only the code, a peer
/// has to supply a later key.
fn save_keys(directory: &std::path::Path, name: &str, membership: &Membership) -> Result<()> {
    network::save_rotations(directory, &membership.rotations())?;
    if let Some(code) = JoinCode::from_membership(membership, name, &[]) {
        let founded = network::load(directory)?.is_some_and(|kept| kept.founded);
        network::save(directory, &SavedNetwork { admission: Admission::Invited(code), founded })?;
    }
    Ok(())
}

/// Saves each new key received from peers.
pub(super) async fn persist_key_changes(
    directory: PathBuf,
    (local, name): (PeerId, String),
    mut changes: watch::Receiver<Arc<Membership>>,
    work: WorkerHandle,
) {
    let mut exclusion_logged = false;
    loop {
        // The exclusion is logged only once it is on disk, where `network join` finds it.
        if !exclusion_logged && !changes.has_changed().unwrap_or(false) && changes.borrow().is_excluded(&local) {
            exclusion_logged = true;
            tracing::error!(
                "this machine was locked out of the network \"{name}\" and cannot connect: to join again, run \
                 `p2p-node network new-identity` on it; its files are kept"
            );
        }
        work.idle();
        if changes.changed().await.is_err() {
            return;
        }
        let membership = Arc::clone(&changes.borrow_and_update());
        let (directory, name) = (directory.clone(), name.clone());
        let written = tokio::task::spawn_blocking(move || save_keys(&directory, &name, &membership)).await;
        if let Ok(Err(error)) = written {
            tracing::error!("cannot save the new network key; it will be requested again after a restart: {error}");
        }
    }
}
