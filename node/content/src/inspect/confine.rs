//! Decides whether a reference can only mean certain names, however a command reads it (law 19).

use p2p_node_util::boxed;

use super::{
    Inspect, ReadError,
    resolve::{ContentPathBase, split_key, split_version},
};

/// Some of the names.
pub trait NameFilter: Sync {
    /// Returns whether this name is among them.
    fn allows(&self, name: &str) -> bool;
}

impl Inspect {
    /// Returns whether each reading of a reference is a name that `only` allows, or a version or path of one. The name
    /// need not exist. A CID, a key and a pasted address never pass. Cancel-safe.
    #[boxed]
    pub async fn stays_within(&self, reference: &str, only: &dyn NameFilter) -> bool {
        // A name that arrives later could give the reference another reading.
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
            // Readers would fall back on unnamed content with that label.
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
