//! An identity of its own for a data directory that is a copy of another machine's, or whose machine was shut out of the
//! network. All that it holds stays.

use std::{fs, io::ErrorKind, os::unix::fs::MetadataExt as _, path::Path};

use bytes::Bytes;
use libp2p::{PeerId, identity::Keypair};

use super::{Node, NodeError, Result};
use crate::{
    identity::{self, IdentityError, network},
    service::{catalogue, copies, remember, sync},
    store::{Store, StoreError},
};

/// The record that says where an identity was made: the peer id, then what tells places apart.
const PLACE: &[u8] = b"identity/place";
/// What tells machines apart (machine-id(5)); there is none on some systems.
const MACHINE: &str = "/etc/machine-id";
const PLACE_BYTES: usize = 16;

/// The identity that a data directory had, and the one that it has now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// What it published stays published by it.
    pub before: PeerId,
    /// The new one.
    pub now: PeerId,
}

impl Node {
    /// Makes an identity that this node has from its next start on; [`is_renewing`](Self::is_renewing) from then on.
    ///
    /// # Errors
    /// Where the data directory cannot be written.
    pub async fn renew(&self) -> Result<Renewed> {
        let directory = self.inner.data_dir.clone();
        let next = tokio::task::spawn_blocking(move || identity::make_next(&directory));
        let next = next.await.map_err(|_| NodeError::Opening)??;
        self.inner.renewing.cancel();
        Ok(Renewed { before: self.inner.rooms.network.local(), now: next.public().to_peer_id() })
    }

    /// Cancelled once this node is to be stopped and started again: as another one, or in another network.
    pub fn is_renewing(&self) -> tokio_util::sync::CancellationToken {
        self.inner.renewing.clone()
    }
}

/// Gives the node of `directory` another identity. No node may run on it.
///
/// # Errors
/// Where it has none yet, or it cannot be used.
pub async fn renew(directory: &Path) -> Result<Renewed> {
    if !directory.join(identity::FILE).exists() {
        return Err(NodeError::NoIdentity(directory.to_owned()));
    }
    let store = super::moving::open_store(directory, None).await?;
    let renewed = async {
        let keypair = identity::make_next(directory).and_then(|_| identity::load_or_make(directory))?;
        let now = take_next(directory, &store, keypair.clone()).await?;
        Ok(Renewed { before: keypair.public().to_peer_id(), now: now.public().to_peer_id() })
    };
    let renewed = renewed.await;
    let closed: Result<(), StoreError> = store.close().await;
    renewed.and_then(|renewed| closed.map(|()| renewed).map_err(NodeError::from))
}

/// The identity of `directory`: the one that was made to be its next, if there is one, else that of `keypair`.
pub(super) async fn take_next(directory: &Path, store: &Store, keypair: Keypair) -> Result<Keypair> {
    let Some(next) = identity::next(directory)? else { return Ok(keypair) };
    let (before, now) = (keypair.public().to_peer_id(), next.public().to_peer_id());
    catalogue::leave_identity(store, &before).await?;
    let id = network::load(directory)?.map(|kept| kept.admission.membership().id().to_owned());
    let alone = remember::known(store, id.as_deref().unwrap_or_default())?.is_empty();
    sync::begins_with(store, &now, alone).await?;
    copies::forget(store).await?;
    // Last: whatever was broken off before is done again at the next start.
    identity::take_next(directory)?;
    tracing::info!(%before, %now, "this machine has an identity of its own now");
    Ok(next)
}

/// Whether the last start had another identity than `peer`. [`has_moved`] overwrites what tells it.
pub(super) fn is_renewed(store: &Store, peer: &PeerId) -> Result<bool> {
    Ok(store.record(PLACE)?.is_some_and(|known| !known.starts_with(&peer.to_bytes())))
}

/// Whether the data directory is elsewhere than where `peer` was first started: a copy, or restored from a backup.
pub(super) async fn has_moved(directory: &Path, store: &Store, peer: &PeerId) -> Result<bool> {
    let place = place(directory).map_err(|why| IdentityError::Io {
        doing: "read",
        path: directory.join(identity::FILE),
        why,
    })?;
    let here = [&peer.to_bytes()[..], &place].concat();
    match store.record(PLACE)? {
        Some(known) if known.starts_with(&peer.to_bytes()) => Ok(known != here),
        _ => {
            store.tidy_records(vec![(Bytes::from_static(PLACE), Some(here.into()))]).await?;
            Ok(false)
        }
    }
}

fn place(directory: &Path) -> std::io::Result<[u8; PLACE_BYTES]> {
    let machine = match fs::read(MACHINE) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        machine => machine.unwrap_or_default(),
    };
    // A file that was copied or unpacked is another one.
    let file = fs::metadata(directory.join(identity::FILE))?.ino();
    let hash = blake3::hash(&[&file.to_be_bytes()[..], &machine].concat());
    let mut place = [0; PLACE_BYTES];
    place.copy_from_slice(&hash.as_bytes()[..PLACE_BYTES]);
    Ok(place)
}
