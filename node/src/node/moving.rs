//! Takes a machine into another private network with its content (protocol/SPEC.md, "Changing the network").
//!
//! The move is written down first, and carried out while no node runs: by the command itself, or by the next start. So a
//! running service and an interrupted command take the same way, and no add falls between the two networks.

use std::path::Path;

use libp2p::PeerId;

use super::{
    Node, NodeError, Result,
    belonging::{current, membership},
    enter,
};
use crate::{
    identity::{
        self,
        network::{self, Kept},
    },
    service::{
        carry::{
            self,
            survey::{CarriedContent, KeepContent, survey},
        },
        remember, sync,
    },
    store::Store,
};

/// What a machine takes along.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MoveOptions {
    /// Whose entries.
    pub keep: KeepContent,
    /// Also versions of which this machine lacks chunks.
    pub allow_incomplete: bool,
}

impl Node {
    /// Has this node move into `network` at its next start; [`is_renewing`](Self::is_renewing) from then on.
    ///
    /// # Errors
    /// [`NodeError::Incomplete`], or the data directory cannot be written.
    pub async fn request_move(&self, network: &Kept, options: MoveOptions) -> Result<CarriedContent> {
        let rooms = self.rooms();
        let from = (self.network_id(), rooms.network.local());
        let content = prepare(self.data_dir(), &rooms.store, from, network, options).await?;
        self.inner.renewing.cancel();
        Ok(content)
    }
}

/// Takes the node of `directory` into `network` with its content. No node may run on it. `None`: it was in no other one.
///
/// # Errors
/// [`NodeError::Incomplete`], or the directory cannot be used.
pub async fn move_into(directory: &Path, network: Kept, options: MoveOptions) -> Result<Option<CarriedContent>> {
    let mut content = None;
    if directory.join(identity::FILE).exists() {
        let store = open_store(directory, None).await?;
        let moved = async {
            let from = current(directory)?.admission.membership();
            if from.id() != network.admission.membership().id() {
                let local = identity::load_or_make(directory)?.public().to_peer_id();
                content = Some(prepare(directory, &store, (from.id(), local), &network, options).await?);
                finish(directory, &store).await?;
            }
            Ok::<_, NodeError>(())
        };
        let (moved, closed) = (moved.await, store.close().await);
        moved.and(closed.map_err(NodeError::from))?;
    }
    enter(directory, network).await?;
    Ok(content)
}

/// Opens the store of `directory`, and carries out a move that is written down there.
pub(super) async fn open_store(directory: &Path, capacity_bytes: Option<u64>) -> Result<Store> {
    let path = directory.to_owned();
    let opened = tokio::task::spawn_blocking(move || {
        super::make_directory(&path)?;
        Ok::<_, NodeError>(Store::open(&path, capacity_bytes)?)
    });
    let store = opened.await.map_err(|_| NodeError::Opening)??;
    match finish(directory, &store).await {
        Ok(()) => {}
        Err(error @ NodeError::NotMoved(_)) => tracing::warn!("{error}"),
        Err(error) => {
            // The first failure is the one to report.
            let _ = store.close().await;
            return Err(error);
        }
    }
    Ok(store)
}

/// Checks that the content can go along, and writes the move down.
async fn prepare(
    directory: &Path,
    store: &Store,
    (from, local): (&str, PeerId),
    to: &Kept,
    options: MoveOptions,
) -> Result<CarriedContent> {
    store.takes_writes()?;
    let content = survey(store, from, local, options.keep).await?;
    if content.incomplete > 0 && !options.allow_incomplete {
        return Err(NodeError::Incomplete { versions: content.incomplete, examples: content.incomplete_examples });
    }
    // What an earlier move staged must not pass for this one's.
    carry::network::discard(store).await?;
    network::keep_next(directory, to, options.keep == KeepContent::Own)?;
    Ok(content)
}

/// Carries out the move that is written down, if one is. Every step can be repeated.
async fn finish(directory: &Path, store: &Store) -> Result<()> {
    if let Some((next, only_own)) = network::next(directory)? {
        let keypair = identity::load_or_make(directory)?;
        if !carry::network::is_staged(store)? {
            let from = membership(directory, &current(directory)?.admission)?;
            let keep = if only_own { KeepContent::Own } else { KeepContent::All };
            if let Err(error) =
                carry::network::stage(store, &keypair, (&from, &next.admission.membership()), keep).await
            {
                network::cancel_next(directory)?;
                discard(store).await;
                return Err(NodeError::NotMoved(Box::new(error)));
            }
        }
        carry::network::apply(store).await?;
        network::keep_rotations(directory, &[])?;
        remember::forget(store)?;
        sync::begins_with(store, &keypair.public().to_peer_id(), next.founded).await?;
        network::take_next(directory)?;
        tracing::info!("This machine has joined the network \"{}\" with its content.", next.admission.name());
    }
    discard(store).await;
    Ok(())
}

async fn discard(store: &Store) {
    if let Err(error) = carry::network::discard(store).await {
        tracing::debug!(%error, "the staged records of a move stay until the next start");
    }
}
