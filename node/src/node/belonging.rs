//! Which network the node of a data directory is of: what is kept there, what is named, and what stands in the way.
//!
//! A directory is of one network. Its content was given to the members of that one, so it enters another only while it is
//! empty, or where its user asks to take the content along (`moving.rs`).

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use p2p_protocol::admission::{Admission, Membership};

use super::{Node, NodeError, Result, moving, upgrading};
use crate::{
    identity::{
        self, IdentityError,
        network::{self, FIRST_NAME, Kept},
    },
    service::{ingest, remember, sync},
    store::{Store, StoreError, format_1},
};

/// Machines that a refusal names.
const NAMED: usize = 3;
/// Where publications are kept.
const PUBLICATIONS: &[u8] = b"publication/";

impl Node {
    /// A directory for what is of use to this run alone.
    pub fn scratch(&self) -> PathBuf {
        ingest::scratch(Some(&self.inner.data_dir))
    }

    /// Whether the settings name the network, so that the next start would go back to it.
    pub fn is_network_set(&self) -> bool {
        self.inner.is_set
    }

    /// Asks the program that runs this node to take it into `network`: to stop it, call [`enter`], and start it again.
    ///
    /// # Errors
    /// [`NodeError::OtherNetwork`] where something is in the node.
    pub fn request_network(&self, network: Kept) -> Result<()> {
        let store = &self.inner.rooms.store;
        if !is_empty(store)? {
            return Err(refusal(&self.inner.data_dir, store, &network)?);
        }
        self.inner.requested.send_replace(Some(network));
        Ok(())
    }

    /// Waits until another network is [requested](Self::request_network).
    pub async fn requested_network(&self) -> Kept {
        let mut requested = self.inner.requested.subscribe();
        loop {
            if let Some(network) = requested.borrow_and_update().clone() {
                return network;
            }
            // The sender lives as long as this node.
            if requested.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// What a data directory knows of the keys of its network.
///
/// # Errors
/// Where the file of its rotations is damaged, or others may read it.
pub(super) fn membership(directory: &Path, admission: &Admission) -> Result<Membership> {
    let (membership, rotations) = (admission.membership(), network::rotations(directory)?);
    if rotations.is_empty() {
        return Ok(membership);
    }
    let merged = membership.merged(&rotations).map_err(|why| IdentityError::Network {
        path: directory.join(network::ROTATIONS_FILE),
        why: why.to_string(),
    })?;
    Ok(merged.unwrap_or(membership))
}

/// Whether the machine of `directory` knows that it was shut out of its network.
///
/// # Errors
/// Where its files are damaged, or others may read them.
pub fn is_shut_out(directory: &Path) -> Result<bool> {
    let (Some(kept), true) = (network::load(directory)?, directory.join(identity::FILE).exists()) else {
        return Ok(false);
    };
    let peer = identity::load_or_make(directory)?.public().to_peer_id();
    Ok(membership(directory, &kept.admission)?.is_out(&peer))
}

/// The network of a data directory, and what is new about it.
pub(super) struct Belonging {
    /// The network.
    pub(super) kept: Kept,
    /// What is known of its keys.
    pub(super) membership: Membership,
    /// It was made just now, because none was named.
    pub(super) founded_now: bool,
    /// The node was never in it before.
    pub(super) begins: bool,
}

/// The network of `directory`, or the one that is `named`, which it is of from now on. Where there is neither, one is made.
/// `store` is that of the directory.
pub(super) fn belong(directory: &Path, store: &Store, named: Option<Kept>) -> Result<Belonging> {
    let (kept, founded_now, begins) = settle(directory, store, named)?;
    let membership = membership(directory, &kept.admission)?;
    network::set_aside_recovery(directory, &membership);
    Ok(Belonging { kept, membership, founded_now, begins })
}

/// Whether a store has nothing that was given to the members of its network.
fn is_empty(store: &Store) -> Result<bool> {
    let has_none = |prefix| store.records(prefix, None, 1).map(|records| records.is_empty());
    Ok(store.usage().chunks == 0 && has_none(PUBLICATIONS)? && has_none(format_1::PUBLICATIONS)?)
}

/// The network for which the publications of `directory` are signed.
pub(super) fn current(directory: &Path) -> Result<Kept> {
    let before = || Kept { admission: Admission::Open(upgrading::DEFAULT_NETWORK.to_owned()), founded: false };
    Ok(network::load(directory)?.unwrap_or_else(before))
}

/// Makes the error for a directory with content. It tells the networks apart by more than their names: most are "home".
fn refusal(directory: &Path, store: &Store, wanted: &Kept) -> Result<NodeError> {
    let kept = match network::load(directory)? {
        None => "the open network of an earlier version".to_owned(),
        Some(Kept { admission: Admission::Open(name), .. }) => format!("the open network \"{name}\""),
        Some(Kept { admission, founded }) => {
            let known = remember::known(store, admission.membership().id())?;
            let name = |known: &remember::Known| known.label.clone().unwrap_or_else(|| known.peer.to_string());
            let names = known.iter().take(NAMED).map(name).collect::<Vec<_>>().join(", ");
            let machines = match known.len() {
                0 => "no other machine is known".to_owned(),
                1..=NAMED => format!("with {names}"),
                all => format!("with {names} and {} more", all - NAMED),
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
    Ok(NodeError::OtherNetwork { path: directory.to_owned(), kept, wanted })
}

/// The network, whether it was made now, and whether the node was never in it before.
fn settle(directory: &Path, store: &Store, named: Option<Kept>) -> Result<(Kept, bool, bool)> {
    let empty = is_empty(store)?;
    let kept = network::load(directory)?;
    let same = |one: &Kept, other: &Kept| one.admission.membership().id() == other.admission.membership().id();
    let is_earlier = kept.is_none() && named.is_none() && (!empty || upgrading::is_unstarted(store)?);
    let former = if is_earlier { upgrading::former_network(store)? } else { None };
    let named = named.or(former.map(|admission| Kept { admission, founded: false }));
    let (kept, begins, recovery) = match (kept, named) {
        (Some(kept), None) => return Ok((kept, false, false)),
        (Some(kept), Some(named)) if same(&kept, &named) => {
            // The members to join through may be others now, and so may the key.
            let named = Kept { founded: kept.founded, ..named };
            if named != kept
                && let Err(error) = network::keep(directory, &named)
            {
                // It is named anew at each start.
                tracing::warn!(%error, "the join code is not written down");
            }
            return Ok((named, false, false));
        }
        (kept, Some(named)) if !empty && (kept.is_some() || matches!(named.admission, Admission::Invited(_))) => {
            return Err(refusal(directory, store, &named)?);
        }
        (_, Some(named)) => (named, empty, None),
        (None, None) => {
            // The name is a good one.
            let (kept, recovery) = Kept::found(FIRST_NAME).ok_or(NodeError::Opening)?;
            (kept, true, Some(recovery))
        }
    };
    // Those of another network.
    network::keep_rotations(directory, &[])?;
    if let Some(recovery) = &recovery {
        network::keep_recovery(directory, recovery)?;
    }
    network::keep(directory, &kept)?;
    if begins {
        remember::forget(store)?;
    }
    Ok((kept, recovery.is_some(), begins))
}

/// Makes the directory `directory` one of `network` from now on. No node may run on it.
///
/// # Errors
/// [`NodeError::OtherNetwork`] where something is in it; and where it cannot be used.
pub async fn enter(directory: &Path, network: Kept) -> Result<()> {
    let (path, founded) = (directory.to_owned(), network.founded);
    let store = moving::open_store(directory, None).await?;
    let opened = tokio::task::spawn_blocking(move || {
        let belonging = belong(&path, &store, Some(network));
        // A node that was never started gets its identity then.
        let keypair = path.join(identity::FILE).exists().then(|| identity::load_or_make(&path)).transpose()?;
        Ok::<_, NodeError>((store, belonging, keypair))
    });
    let (store, belonging, keypair) = opened.await.map_err(|_| NodeError::Opening)??;
    let entered = async {
        if let (true, Some(keypair)) = (belonging?.begins, keypair) {
            sync::begins_with(&store, &keypair.public().to_peer_id(), founded).await?;
        }
        Ok(())
    };
    let entered = entered.await;
    let closed: Result<(), StoreError> = store.close().await;
    entered.and(closed.map_err(NodeError::from))
}
