//! Decides which network a data directory belongs to, from its saved and its requested network.
//!
//! A directory belongs to one network, to whose members its content was entrusted. It can join another network only
//! while it is empty, or if the user asks to migrate the content (`network_move.rs`).

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use p2p_node_cluster::{maintenance::peer_cache, names::catalogue_sync, peers::member_list};
use p2p_node_content::ingest;
use p2p_node_store::{Store, convert::format_1};
use p2p_node_util::{boxed, wording::first_few};
use p2p_protocol::admission::{Admission, Membership};

use super::{
    LocalNode, NodeError, Result,
    network_file::{self, NetworkFileState},
    network_move, upgrade,
};
use crate::{
    identity,
    identity::{
        IdentityError, network,
        network::{FIRST_NAME, SavedNetwork},
    },
};

/// Maximum number of machines named in an error message.
const MAX_NAMED_MACHINES: usize = 3;
/// Key prefix of publication records.
const PUBLICATIONS: &[u8] = b"publication/";

impl LocalNode {
    /// Returns the directory for this run's temporary files.
    pub fn scratch(&self) -> PathBuf {
        ingest::scratch(Some(self.data_dir()))
    }

    /// Returns whether the settings specify the network, so that the next start would return to it.
    pub fn is_network_set(&self) -> bool {
        self.inner.settings.network.is_some()
    }

    /// Asks the host program to move this node into `network`: to stop it, call [`enter_network`] and start it again.
    ///
    /// # Errors
    /// [`NodeError::OtherNetwork`] if the node has content.
    pub fn request_network(&self, network: SavedNetwork) -> Result<()> {
        let store = &self.inner.services.store;
        if !is_empty(store)? {
            return Err(other_network_error(self.data_dir(), store, &network)?);
        }
        self.inner.requested.send_replace(Some(network));
        Ok(())
    }

    /// Lets this node return to its own network if it has been forgotten.
    ///
    /// # Errors
    /// Fails if the store fails.
    #[boxed]
    pub async fn return_to_network(&self) -> Result<()> {
        Ok(self.inner.services.leaving.rejoin().await?)
    }

    /// Waits until another network is [requested](Self::request_network).
    #[boxed]
    pub async fn requested_network(&self) -> SavedNetwork {
        let mut requested = self.inner.requested.subscribe();
        let network = requested.wait_for(Option::is_some).await.ok().and_then(|network| network.clone());
        network.expect("the sender lives as long as this node")
    }
}

/// Loads the network's keys from a data directory, including all rotations.
///
/// # Errors
/// Fails if the rotations file is damaged or readable by other users.
fn load_membership(directory: &Path, admission: &Admission) -> Result<Membership> {
    let (membership, rotations) = (admission.membership(), network::load_rotations(directory)?);
    if rotations.is_empty() {
        return Ok(membership);
    }
    let merged = membership.merged(&rotations).map_err(|why| IdentityError::Rotations {
        path: directory.join(network::ROTATIONS_FILE),
        why: why.to_string(),
    })?;
    Ok(merged.unwrap_or(membership))
}

/// Returns whether the rotations saved in `directory` exclude this machine from its network.
///
/// # Errors
/// Fails if the files are damaged or readable by other users.
pub fn is_excluded(directory: &Path) -> Result<bool> {
    let (Some(saved), true) = (network::load(directory)?, directory.join(identity::FILE).exists()) else {
        return Ok(false);
    };
    let peer = identity::load_or_create(directory)?.public().to_peer_id();
    Ok(load_membership(directory, &saved.admission)?.is_excluded(&peer))
}

/// The network of a data directory, and whether the node is new to it.
pub(super) struct ResolvedNetwork {
    /// The network as saved in the data directory.
    pub(super) saved: SavedNetwork,
    /// The network's known keys.
    pub(super) membership: Membership,
    /// Whether the network was just created, because none was requested.
    pub(super) founded_now: bool,
    /// Whether this is the node's first start in the network.
    pub(super) is_first_start: bool,
}

/// Returns the network of `directory`, switching to `requested` if given, and creates a network if there is neither.
/// `store` must be the directory's store.
pub(super) fn resolve_network(
    directory: &Path,
    store: &Store,
    requested: Option<SavedNetwork>,
) -> Result<ResolvedNetwork> {
    let (saved, founded_now, is_first_start) = select_network(directory, store, requested)?;
    let membership = load_membership(directory, &saved.admission)?;
    network::keep_old_recovery(directory, &membership);
    Ok(ResolvedNetwork { saved, membership, founded_now, is_first_start })
}

/// Returns whether the store has neither chunks nor publications.
fn is_empty(store: &Store) -> Result<bool> {
    let has_none = |prefix| store.records(prefix, None, 1).map(|records| records.is_empty());
    Ok(store.usage().chunks == 0 && has_none(PUBLICATIONS)? && has_none(format_1::PUBLICATIONS)?)
}

/// Returns the keys of the network that `directory` is about to leave. If it has no valid network file, returns
/// placeholder keys that decrypt nothing.
pub(super) fn current_membership(directory: &Path, store: &Store) -> Result<Membership> {
    match network_file::examine(directory, store)? {
        NetworkFileState::Valid(saved) => load_membership(directory, &saved.admission),
        _ => Ok(Admission::Open(upgrade::DEFAULT_NETWORK.to_owned()).membership()),
    }
}

/// Builds the error for a directory that holds another network's content. It describes the networks by more than their
/// names, because most are called "home".
fn other_network_error(directory: &Path, store: &Store, wanted: &SavedNetwork) -> Result<NodeError> {
    let saved = match network::load(directory)? {
        None => "the open network of an earlier version".to_owned(),
        Some(SavedNetwork { admission: Admission::Open(name), .. }) => format!("the open network \"{name}\""),
        Some(SavedNetwork { admission, founded }) => {
            let known = peer_cache::load(store, admission.membership().id())?;
            let name = |known: &peer_cache::CachedPeer| known.label.clone().unwrap_or_else(|| known.peer.to_string());
            let machines = match known.len() {
                0 => "no other machine is known".to_owned(),
                _ => format!("with {}", first_few(known.iter().map(name), MAX_NAMED_MACHINES)),
            };
            let how = if founded { "made" } else { "joined" };
            format!("the network \"{}\" that this machine {how} ({machines})", admission.name())
        }
    };
    let name = wanted.admission.name();
    let wanted = match &wanted.admission {
        Admission::Open(_) => format!("the open network \"{name}\""),
        Admission::Invited(_) if wanted.founded => format!("a new network \"{name}\""),
        Admission::Invited(code) => {
            let address = code.endpoints().first().map(|at| SocketAddr::new(at.ip, at.port));
            let machine = address.map(|address| format!(" (with the machine at {address})")).unwrap_or_default();
            format!("the join code's network, a different one called \"{name}\"{machine}")
        }
    };
    Ok(NodeError::OtherNetwork { path: directory.to_owned(), kept: saved, wanted })
}

/// Recreates a lost network file, if the stored content belongs to the `requested` network. `why` describes what is
/// wrong with the file.
fn restore_network(
    directory: &Path,
    store: &Store,
    requested: Option<SavedNetwork>,
    why: String,
) -> Result<SavedNetwork> {
    let path = directory.to_owned();
    let Some(requested) = requested else { return Err(NodeError::UnknownNetwork { path, why }) };
    if !network_file::fits(store, &requested)? {
        let why = format!("{why}, and the stored files do not belong to the specified network");
        return Err(NodeError::UnknownNetwork { path, why });
    }
    // Only warn, so that a node on a read-only disk can still run with the join code from its settings.
    if let Err(error) = network::save(directory, &requested) {
        tracing::warn!(%error, "cannot save the join code");
    }
    Ok(requested)
}

/// Selects and saves the network. Also returns whether it was just created and whether the node is new to it.
fn select_network(
    directory: &Path,
    store: &Store,
    requested: Option<SavedNetwork>,
) -> Result<(SavedNetwork, bool, bool)> {
    let empty = is_empty(store)?;
    let saved = match network_file::examine(directory, store)? {
        NetworkFileState::Valid(saved) => Some(saved),
        NetworkFileState::NeverWritten => None,
        // There is nothing to lose, so the user may choose any network.
        NetworkFileState::Lost(_) if empty && requested.is_some() => None,
        NetworkFileState::Lost(why) => return Ok((restore_network(directory, store, requested, why)?, false, false)),
    };
    let same =
        |one: &SavedNetwork, other: &SavedNetwork| one.admission.membership().id() == other.admission.membership().id();
    let is_earlier = saved.is_none() && requested.is_none() && (!empty || upgrade::is_unstarted(store)?);
    let former = if is_earlier { upgrade::former_network(store)? } else { None };
    let requested = requested.or(former.map(|admission| SavedNetwork { admission, founded: false }));
    let (saved, is_first_start, recovery) = match (saved, requested) {
        (Some(saved), None) => return Ok((saved, false, false)),
        (Some(saved), Some(requested)) if same(&saved, &requested) => {
            // The join code may have new addresses or a new key.
            let requested = SavedNetwork { founded: saved.founded, ..requested };
            if requested != saved
                && let Err(error) = network::save(directory, &requested)
            {
                // Only warn, because the settings supply the code again at each start.
                tracing::warn!(%error, "cannot save the join code");
            }
            return Ok((requested, false, false));
        }
        (saved, Some(requested))
            if !empty && (saved.is_some() || matches!(requested.admission, Admission::Invited(_))) =>
        {
            return Err(other_network_error(directory, store, &requested)?);
        }
        (_, Some(requested)) => (requested, empty, None),
        (None, None) => {
            // This cannot fail, because the name is valid.
            let (saved, recovery) = SavedNetwork::create(FIRST_NAME).ok_or(NodeError::Opening)?;
            (saved, true, Some(recovery))
        }
    };
    // Any saved rotations belong to the previous network.
    network::save_rotations(directory, &[])?;
    if let Some(recovery) = &recovery {
        network::save_recovery(directory, recovery)?;
    }
    network::save(directory, &saved)?;
    if is_first_start {
        peer_cache::clear(store)?;
    }
    Ok((saved, recovery.is_some(), is_first_start))
}

/// Assigns `directory` to `network`. No node may be running on it.
///
/// # Errors
/// [`NodeError::OtherNetwork`] if it has content of another network. Also fails if it cannot be used.
#[boxed]
pub async fn enter_network(directory: &Path, network: SavedNetwork) -> Result<()> {
    let (path, founded) = (directory.to_owned(), network.founded);
    let store = network_move::open_store(directory, None).await?;
    let opened = tokio::task::spawn_blocking(move || {
        let resolved = resolve_network(&path, &store, Some(network));
        // A node without an identity gets it at its first start.
        let keypair = path.join(identity::FILE).exists().then(|| identity::load_or_create(&path)).transpose()?;
        Ok::<_, NodeError>((store, resolved, keypair))
    });
    let (store, resolved, keypair) = opened.await.map_err(|_| NodeError::Opening)??;
    let entered = async {
        let is_first_start = resolved?.is_first_start;
        let Some(local) = keypair.map(|keypair| keypair.public().to_peer_id()) else { return Ok(()) };
        if is_first_start {
            catalogue_sync::record_log_origin(&store, &local, founded).await?;
            catalogue_sync::record_joining(&store, !founded).await?;
        } else {
            member_list::record_rejoining(&store, &local).await?;
        }
        Ok(())
    };
    network_move::close_after(&store, entered.await).await
}
