//! Checks that a reference can only resolve to permitted names, however a command interprets it. This confines a
//! limited login to the names that it may access.

use p2p_node_util::boxed;
use p2p_protocol::catalogue::Publication;

use super::{
    Inspect, ReadError,
    resolve::{ContentPathBase, split_key, split_version},
};

/// A set of permitted names, and of their permitted versions.
pub trait NameFilter: Sync {
    /// Returns whether `name` is permitted.
    fn allows(&self, name: &str) -> bool;
    /// Returns whether a version is permitted.
    fn shows(&self, version: &Publication) -> bool;
}

impl Inspect {
    /// Returns whether every interpretation of `reference` is a name that `only` allows, or a version of or a path in
    /// such a name. The name need not exist. CIDs, references with a key and pasted URLs are always rejected.
    /// Cancel-safe.
    #[boxed]
    pub async fn stays_within(&self, reference: &str, only: &dyn NameFilter) -> bool {
        // Wait for the catalogue sync, because a name that arrives later could change how the reference resolves.
        if self.find_version(reference).is_err() {
            self.wait_for_catalogue().await;
        }
        if !self.begins_with(reference, only) {
            return false;
        }
        if self.normalise(reference) != reference || split_key(reference).1.is_some() {
            return false;
        }
        if self.machine_reading(reference).is_some_and(|other| !self.begins_with(&other, only)) {
            return false;
        }
        match self.find_version(reference) {
            Ok(_) => true,
            // Reject a name that is also the label of unnamed content, because a read would fall back to that content.
            Err(why) => !matches!(self.suggest_by_label(reference, why).await, ReadError::OnlyLabel { .. }),
        }
    }

    fn begins_with(&self, reference: &str, only: &dyn NameFilter) -> bool {
        let Ok(ContentPathBase::Name { text, .. }) = self.parse(reference).map(|parsed| parsed.base) else {
            return false;
        };
        let is_known = |name: &str| !self.catalogue.current_with_name(name).is_empty();
        // `a@2` can be a name, and also a version of `a`.
        match split_version(&text) {
            Some((name, _)) if !is_known(&text) => only.allows(name),
            Some((name, _)) if is_known(name) => only.allows(name) && only.allows(&text),
            _ => only.allows(&text),
        }
    }
}
