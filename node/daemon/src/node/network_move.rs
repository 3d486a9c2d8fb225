//! Moves a machine and its content into another private network (protocol/SPEC.md, "Changing the network").
//!
//! The move is first recorded on disk and then applied while no node runs, by the command or by the next start. A
//! running service and an interrupted command thus share one code path, and no add falls between the two networks.

use std::path::Path;

use libp2p::PeerId;
use p2p_node_cluster::{maintenance::peer_cache, names::catalogue_sync};
use p2p_node_content::{
    migrate,
    migrate::survey::{KeepContent, MigratedContent, survey},
};
use p2p_node_folder::sync::names_on_disk;
use p2p_node_store::Store;
use p2p_node_util::boxed;

use super::{
    LocalNode, NodeError, Result, enter_network,
    membership::current_membership,
    network_file::{self, NetworkFileState},
};
use crate::{
    identity,
    identity::{network, network::SavedNetwork},
};

/// Selects the content that a machine migrates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MoveOptions {
    /// The publishers whose entries are migrated.
    pub keep: KeepContent,
    /// Whether to also migrate versions with chunks missing on this machine.
    pub allow_incomplete: bool,
}

impl LocalNode {
    /// Schedules a move into `network` for the next start, and cancels the [`is_renewing`](Self::is_renewing) token.
    ///
    /// # Errors
    /// [`NodeError::Incomplete`], or the data directory cannot be written.
    #[boxed]
    pub async fn request_move(&self, network: &SavedNetwork, options: MoveOptions) -> Result<MigratedContent> {
        let services = self.services();
        let from = (self.network_id(), services.network.local());
        self.fs().names().has_caught_up().await;
        let mut content = prepare(self.data_dir(), &services.store, from, network, options).await?;
        if network.founded && content.adopted > 0 {
            content.absent = self
                .fs()
                .trees()
                .attendance()
                .absent_members()
                .iter()
                .map(|peer| self.fs().names().machine_name(peer))
                .collect();
        }
        self.inner.restart.cancel();
        Ok(content)
    }
}

/// Moves the stopped node in `directory` into `network` with its content. Returns `None` if it was in no other network.
///
/// # Errors
/// [`NodeError::Incomplete`], or the directory cannot be used.
#[boxed]
pub async fn move_into(
    directory: &Path,
    network: SavedNetwork,
    options: MoveOptions,
) -> Result<Option<MigratedContent>> {
    let mut content = None;
    if directory.join(identity::FILE).exists() {
        let store = open_store(directory, None).await?;
        let moved = async {
            let from = current_membership(directory, &store)?;
            let stays = match network_file::examine(directory, &store)? {
                NetworkFileState::Lost(_) => network_file::fits(&store, &network)?,
                _ => from.id() == network.admission.membership().id(),
            };
            if !stays {
                let local = identity::load_or_create(directory)?.public().to_peer_id();
                content = Some(prepare(directory, &store, (from.id(), local), &network, options).await?);
                finish(directory, &store).await?;
            }
            Ok::<_, NodeError>(())
        };
        close_after(&store, moved.await).await?;
    }
    enter_network(directory, network).await?;
    Ok(content)
}

/// Opens the store in `directory` and applies any pending move.
pub(super) async fn open_store(directory: &Path, capacity_bytes: Option<u64>) -> Result<Store> {
    let path = directory.to_owned();
    let opened = tokio::task::spawn_blocking(move || {
        p2p_node_platform::create_private_directory(&path)
            .map_err(|why| NodeError::Directory { path: path.clone(), why })?;
        Ok::<_, NodeError>(Store::open(&path, capacity_bytes)?)
    });
    let store = opened.await.map_err(|_| NodeError::Opening)??;
    match finish(directory, &store).await {
        Ok(()) => {}
        Err(error @ NodeError::NotMoved(_)) => tracing::warn!("{error}"),
        Err(error) => return close_after(&store, Err(error)).await,
    }
    Ok(store)
}

/// Closes the store, which releases the data directory's lock, and returns `outcome`. An error in `outcome` takes
/// precedence over a failure to close.
pub(super) async fn close_after<T>(store: &Store, outcome: Result<T>) -> Result<T> {
    let closed = store.close().await;
    let value = outcome?;
    closed?;
    Ok(value)
}

/// Checks that the content can be migrated, and records the pending move.
async fn prepare(
    directory: &Path,
    store: &Store,
    (from, local): (&str, PeerId),
    to: &SavedNetwork,
    options: MoveOptions,
) -> Result<MigratedContent> {
    store.check_writable()?;
    if !options.allow_incomplete
        && let Some(name) = network_file::find_sealed_name(store, from)?
    {
        return Err(NodeError::SealedName(name));
    }
    // With `allow_incomplete`, leave no synced folder behind, because the machines that store its versions may move to
    // the new network later.
    let folders = if options.allow_incomplete { Vec::new() } else { names_on_disk(store).await? };
    let left_folders = migrate::synced::unstored_names(store, from, &folders)?;
    let content = survey(store, from, local, options.keep, left_folders).await?;
    if content.incomplete > 0 && !options.allow_incomplete {
        return Err(NodeError::Incomplete { versions: content.incomplete, examples: content.incomplete_examples });
    }
    // Records staged by an earlier move must not be mistaken for this move's.
    migrate::network::discard(store).await?;
    migrate::synced::save_left(store, &content.left_folders).await?;
    network::save_next(directory, to, options.keep == KeepContent::Own)?;
    Ok(content)
}

/// Applies the pending move, if any. Every step is idempotent.
pub(super) async fn finish(directory: &Path, store: &Store) -> Result<()> {
    if let Some((next, only_own)) = network::load_next(directory)? {
        let keypair = identity::load_or_create(directory)?;
        if !migrate::network::is_staged(store)? {
            let from = current_membership(directory, store)?;
            if !peer_cache::load(store, from.id())?.is_empty() {
                super::lock_out::note_move(directory);
            }
            let keep = if only_own { KeepContent::Own } else { KeepContent::All };
            if let Err(error) =
                migrate::network::stage(store, &keypair, (&from, &next.admission.membership()), keep).await
            {
                network::cancel_next(directory)?;
                discard(store).await;
                return Err(NodeError::NotMoved(Box::new(error)));
            }
        }
        migrate::network::apply(store).await?;
        network::save_rotations(directory, &[])?;
        peer_cache::clear(store)?;
        catalogue_sync::record_log_origin(store, &keypair.public().to_peer_id(), next.founded).await?;
        catalogue_sync::record_joining(store, !next.founded).await?;
        network::promote_next(directory)?;
        tracing::info!("This machine has joined the network \"{}\" with its content.", next.admission.name());
    }
    discard(store).await;
    Ok(())
}

async fn discard(store: &Store) {
    if let Err(error) = migrate::network::discard(store).await.and(migrate::synced::save_left(store, &[]).await) {
        tracing::debug!(%error, "the staged records of a move stay until the next start");
    }
}
