//! Gives a new identity to a data directory that was copied from another machine or excluded from its network. All
//! content is kept.

use std::path::Path;

use bytes::Bytes;
use libp2p::{PeerId, identity::Keypair};
use p2p_node_cluster::{
    maintenance::{duplicate_identity, peer_cache},
    names::{catalogue, catalogue_sync},
};
use p2p_node_store::{RecordKind, RecordTable, Store, StoreError, StoredFormats};
use p2p_node_util::boxed;

use super::{LocalNode, NodeError, Result};
use crate::{
    error::Error,
    identity,
    identity::{io_error, network},
    report::NewIdentity,
};

/// An identity, and the hash of the location where it first ran.
const LOCATION: RecordTable<(PeerId, [u8; LOCATION_BYTES])> = RecordTable::new(
    RecordKind::IdentityPlace,
    |(peer, location)| [&peer.to_bytes()[..], location].concat().into(),
    |_, value| {
        let (peer, location) = value.split_last_chunk()?;
        Some((PeerId::from_bytes(peer).ok()?, *location))
    },
);
pub(crate) const FORMATS: StoredFormats = &[&LOCATION];

const LOCATION_BYTES: usize = 16;

/// The old and the new identity of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdentityChange {
    /// The old identity, which remains the publisher of its publications.
    pub before: PeerId,
    /// The new identity.
    pub now: PeerId,
}

impl From<IdentityChange> for NewIdentity {
    fn from(IdentityChange { before, now }: IdentityChange) -> Self {
        Self { peer_id: now.to_string(), before: before.to_string() }
    }
}

impl LocalNode {
    /// Creates the identity for the next start, and cancels the [`is_renewing`](Self::is_renewing) token.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    #[boxed]
    pub async fn renew(&self) -> Result<IdentityChange> {
        let now = self.next_identity().await?;
        self.inner.restart.cancel();
        Ok(IdentityChange { before: self.inner.services.network.local(), now })
    }

    /// Asks the host program to restart a locked-out machine with the network's new code, and returns the identity that
    /// it will have. The old identity stays locked out.
    ///
    /// # Errors
    /// Fails if the code is of another network, or has the key that this machine already knows.
    #[boxed]
    pub async fn rejoin(&self, network: network::SavedNetwork) -> crate::error::Result<PeerId> {
        let offered = network.admission.membership();
        let hint = "copy the current one on another machine, under Machines, Add another machine";
        if offered.id() != self.network_id() {
            return Err(Error::usage("This code belongs to another network").hint(hint));
        }
        if offered.secret() == self.membership().secret() {
            return Err(Error::usage("This is the old code").hint(hint));
        }
        let identity = self.next_identity().await?;
        self.inner.requested.send_replace(Some(network));
        Ok(identity)
    }

    async fn next_identity(&self) -> Result<PeerId> {
        let directory = self.data_dir().to_owned();
        let next = tokio::task::spawn_blocking(move || identity::create_next(&directory));
        Ok(next.await.map_err(|_| NodeError::Opening)??.public().to_peer_id())
    }

    /// Returns a token that is cancelled when the node must restart, with a new identity or in another network.
    pub fn is_renewing(&self) -> tokio_util::sync::CancellationToken {
        self.inner.restart.clone()
    }
}

/// Gives the stopped node in `directory` a new identity.
///
/// # Errors
/// Fails if the directory has no identity yet or cannot be used.
#[boxed]
pub async fn renew_identity(directory: &Path) -> Result<IdentityChange> {
    if !directory.join(identity::FILE).exists() {
        return Err(NodeError::NoIdentity(directory.to_owned()));
    }
    let store = super::network_move::open_store(directory, None).await?;
    let renewed = async {
        let keypair = identity::create_next(directory).and_then(|_| identity::load_or_create(directory))?;
        let now = activate_pending(directory, &store, keypair.clone()).await?;
        Ok(IdentityChange { before: keypair.public().to_peer_id(), now: now.public().to_peer_id() })
    };
    super::network_move::close_after(&store, renewed.await).await
}

/// Switches `directory` to its pending identity and returns it. Returns `keypair` if none is pending.
pub(super) async fn activate_pending(directory: &Path, store: &Store, keypair: Keypair) -> Result<Keypair> {
    let Some(next) = identity::load_next(directory)? else { return Ok(keypair) };
    let (before, now) = (keypair.public().to_peer_id(), next.public().to_peer_id());
    catalogue::retire_identity(store, &before).await?;
    let id = network::load(directory)?.map(|kept| kept.admission.membership().id().to_owned());
    let alone = peer_cache::load(store, id.as_deref().unwrap_or_default())?.is_empty();
    catalogue_sync::record_log_origin(store, &now, alone).await?;
    duplicate_identity::clear_stopped(store).await?;
    // This step is last, so that the next start repeats the others after an interruption.
    identity::promote_next(directory)?;
    tracing::info!(%before, %now, "this machine has a new identity");
    Ok(next)
}

/// Returns whether a node has run on this store, and so has saved its network.
pub(super) fn has_started(store: &Store) -> Result<bool> {
    match LOCATION.get(store, LOCATION.prefix()) {
        Err(StoreError::Unreadable(_)) => Ok(true),
        read => Ok(read?.is_some()),
    }
}

/// Returns whether the last start used another identity than `peer`. Must precede [`has_moved`], which overwrites the
/// record.
pub(super) fn is_renewed(store: &Store, peer: &PeerId) -> Result<bool> {
    Ok(LOCATION.get_readable(store, LOCATION.prefix())?.is_some_and(|(known, _)| known != *peer))
}

/// Returns whether the data directory was copied or restored from a backup since `peer` first started.
pub(super) async fn has_moved(directory: &Path, store: &Store, peer: &PeerId) -> Result<bool> {
    let location = location_hash(directory).map_err(|why| io_error("read", &directory.join(identity::FILE), why))?;
    match LOCATION.get_readable(store, LOCATION.prefix())? {
        Some((known, first)) if known == *peer => Ok(first != location),
        _ => {
            let here = LOCATION.encode(&(*peer, location));
            store.tidy_records(vec![(Bytes::from_static(LOCATION.prefix()), Some(here))]).await?;
            Ok(false)
        }
    }
}

fn location_hash(directory: &Path) -> std::io::Result<[u8; LOCATION_BYTES]> {
    let machine = p2p_node_platform::machine::id()?;
    // A copied or unpacked file has a different inode.
    let file = p2p_node_platform::status(&directory.join(identity::FILE))?.id.inode;
    let hash = blake3::hash(&[&file.to_be_bytes()[..], &machine].concat());
    let mut location = [0; LOCATION_BYTES];
    location.copy_from_slice(&hash.as_bytes()[..LOCATION_BYTES]);
    Ok(location)
}
