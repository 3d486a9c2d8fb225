//! Helpers for the tests of `erase`, which the service tests and the model test share.

use std::collections::BTreeMap;

use p2p_node::{
    api::commands::{
        erase::{EraseRequest, ErasuresRequest},
        stat::StatLocalRequest,
    },
    report::{EraseReport, ErasureWait, VersionLine},
};
use p2p_protocol::Cid;
use serde_json::json;

use super::client::{Answer, Client, Tree};

/// The files of each version and snapshot, by its number and time, which an erasure keeps.
pub type History = BTreeMap<(u64, String), Tree>;

impl Client {
    /// Runs `erase REF`.
    pub async fn erase(&self, reference: &str) -> Answer<EraseReport> {
        Ok(self.command::<EraseRequest>(json!({ "reference": reference })).await?.remove(0))
    }

    /// Runs `erase --confirm NAME`.
    pub async fn confirm_erasure(&self, name: &str) -> Answer<EraseReport> {
        Ok(self.command::<EraseRequest>(json!({ "reference": name, "confirm": true })).await?.remove(0))
    }

    /// Returns what the unfinished erasures wait for, with the label of each machine.
    pub async fn erasure_waits(&self) -> Vec<(String, ErasureWait)> {
        let erasures = self.command::<ErasuresRequest>(json!({})).await.expect("they can be listed");
        let waits = erasures.into_iter().flat_map(|erasure| erasure.waits_for);
        waits.map(|wait| (wait.machine.label.unwrap_or_default(), wait.reason)).collect()
    }

    /// Reads every version and snapshot of the folder `reference`.
    pub async fn all_versions(&self, reference: &str) -> Answer<History> {
        let mut read = BTreeMap::new();
        let mut history = History::new();
        let versions = self.history(reference).await?;
        for version in versions.iter().filter(|version| !version.removed) {
            let is_alike =
                |other: &&VersionLine| other.version == version.version && other.publisher == version.publisher;
            // A machine that was restored from an image may have used a number twice.
            let exact = match versions.iter().filter(is_alike).count() {
                1 => format!("{}/{}@{}", version.publisher, version.name, version.version),
                _ => version.cid.clone(),
            };
            history.insert((version.version, version.time.clone()), self.tree_with(&exact, &mut read).await?);
        }
        Ok(history)
    }

    /// Returns whether a chunk on this machine contains `text`.
    pub async fn stores_text(&self, text: &str) -> bool {
        let store = &self.node.services().store;
        for listed in self.command::<StatLocalRequest>(json!({})).await.expect("the store is readable") {
            let cid: Cid = listed.cid.parse().expect("a CID");
            let chunk = store.get(&cid.hash).await.expect("the store is readable");
            if chunk.is_some_and(|chunk| String::from_utf8_lossy(chunk.bytes()).contains(text)) {
                return true;
            }
        }
        false
    }
}

/// Returns `history` without the files that `is_erased` selects by their version's number and their path.
pub fn without(mut history: History, is_erased: impl Fn(u64, &str) -> bool) -> History {
    for ((number, _), tree) in &mut history {
        tree.retain(|path, _| !is_erased(*number, path));
    }
    history
}
