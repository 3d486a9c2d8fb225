//! A two-way folder belongs to one network, because its record means nothing in another.

/// Names a network without telling its id, which no change of the key and no recovery alters.
pub(super) fn mark_of(deps: &super::SyncDeps) -> String {
    format!("{:016x}", u64::from_be_bytes(deps.catalogue.ledger().network_tag()))
}

/// What a daemon knows when it opens a folder.
#[derive(Clone, Debug)]
pub(super) struct NetworkClaim {
    /// The mark of its network.
    pub(super) own: String,
    /// The mark that it last gave the folder. That is another after its machine has moved to another network.
    pub(super) given: Option<String>,
    /// Whether its user has confirmed that the folder changes its network.
    pub(super) takes_over: bool,
}

impl NetworkClaim {
    /// Returns whether the daemon may use a folder that has this mark.
    pub(super) fn admits(&self, mark: Option<&String>) -> bool {
        self.takes_over || mark.is_none_or(|mark| *mark == self.own || Some(mark) == self.given.as_ref())
    }
}
