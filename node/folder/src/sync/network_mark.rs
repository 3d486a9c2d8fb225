//! Ties a two-way folder to one network, because the folder's sync record is meaningless in any other network.

/// Returns a tag that identifies this node's network without revealing the network id. Key rotation and recovery do not
/// change it.
pub(super) fn mark_of(deps: &super::SyncDeps) -> String {
    format!("{:016x}", u64::from_be_bytes(deps.catalogue.ledger().network_tag()))
}

/// The facts that decide whether this daemon may open a folder that is tagged with a network.
#[derive(Clone, Debug)]
pub(super) struct NetworkClaim {
    /// The tag of the daemon's network.
    pub(super) own: String,
    /// The tag that the daemon last wrote into the folder. It differs from `own` after the machine has moved to another
    /// network.
    pub(super) given: Option<String>,
    /// Whether the user has confirmed that the folder moves to this network.
    pub(super) takes_over: bool,
}

impl NetworkClaim {
    /// Returns whether the daemon may use a folder that has the network tag `mark`.
    pub(super) fn admits(&self, mark: Option<&String>) -> bool {
        self.takes_over || mark.is_none_or(|mark| *mark == self.own || Some(mark) == self.given.as_ref())
    }
}
