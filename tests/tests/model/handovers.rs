//! Checks that content which another writer has replaced, or anyone has deleted, outlasts the versions that contain it.
//! The seed decides in which order the machines prune.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node::api::commands::edit::MkdirRequest;
use p2p_protocol::catalogue::Publication;
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use tokio::time::advance;

use super::{
    SETTLE, World, events,
    invariants::{Verdict, Violation, readable, require, version_reference},
    record::DAY,
    two_way::NAME,
};
use crate::{client::Tree, machines::Machine};

const REPLACED_WORK_IS_KEPT: &str = "two-way, replaced and deleted content can be restored for the trash period";
/// More versions than a name keeps regardless of their age.
const LATER_VERSIONS: usize = 11;
/// How many of a file's handovers are certain to be kept on one day.
const KEPT_PER_DAY: usize = 10;

/// Who wrote each content, and who replaced it.
#[derive(Default)]
pub struct HandoverLedger {
    writers: BTreeMap<String, Machine>,
    handovers: usize,
    /// The replaced contents that need not be kept, for example because their own writer has replaced them.
    drafts: BTreeSet<String>,
}

impl HandoverLedger {
    pub fn note_write(&mut self, machine: Machine, old: &str, new: &str) {
        let is_handover = self.writers.get(old).is_some_and(|writer| *writer != machine);
        self.handovers += usize::from(is_handover);
        if !is_handover || self.handovers > KEPT_PER_DAY {
            self.note_draft(old);
        }
        self.writers.insert(new.to_owned(), machine);
    }

    pub fn note_draft(&mut self, content: &str) {
        self.drafts.insert(content.to_owned());
    }
}

/// Returns the files of all versions and snapshots.
async fn all_versions(world: &World) -> Verdict<Vec<Tree>> {
    let client = world.machines.client(0);
    let mut read = BTreeMap::new();
    let mut trees = Vec::new();
    for version in readable(REPLACED_WORK_IS_KEPT, NAME, client.history(NAME).await)? {
        let reference = version_reference(&version);
        if !version.removed {
            trees.push(readable(REPLACED_WORK_IS_KEPT, &reference, client.tree_with(&reference, &mut read).await)?);
        }
    }
    Ok(trees)
}

/// Lets one machine after another prune its versions, with a trash period that outlasts that.
async fn prune_in_turn(world: &mut World, seed: u64) {
    let mut order = Vec::from_iter(world.machines.all());
    order.shuffle(&mut StdRng::seed_from_u64(seed));
    for machine in world.machines.all() {
        world.machines.kill(machine).await;
        world.machines.settings(machine).trash_period = 30 * DAY;
    }
    events::reunite(world).await;
    for number in 0..LATER_VERSIONS {
        let machine = order[number % order.len()];
        let request = serde_json::json!({ "references": [format!("{NAME}/later-{number}")], "parents": true });
        world.machines.client(machine).command::<MkdirRequest>(request).await.expect("the network is healthy");
    }
    world.wait(SETTLE).await;
    for pruning in order {
        // Periods are measured in running time, so they end only on the machine that stays on.
        for other in world.machines.all().filter(|other| *other != pruning) {
            world.machines.kill(other).await;
        }
        advance(DAY + DAY / 12).await;
        world.wait(SETTLE).await;
        events::reunite(world).await;
        advance(DAY / 24).await;
        world.wait(4 * SETTLE).await;
    }
}

/// Checks the invariant. It must be the last check of a trace, because it changes the trash period.
pub async fn outlast_their_versions(world: &mut World, seed: u64) -> Verdict {
    let before = all_versions(world).await?;
    let ledger = &world.two_way;
    let mut owed = BTreeMap::<_, BTreeSet<_>>::new();
    // The trash exempts the files of git repositories, which keep their own history.
    for (path, content) in before.iter().flatten().filter(|(path, _)| !path.contains(".git")) {
        if ledger.has_ended(content) && !ledger.handovers.drafts.contains(content) {
            owed.entry(content.clone()).or_default().insert(path.clone());
        }
    }
    if owed.is_empty() {
        return Ok(());
    }
    prune_in_turn(world, seed).await;

    let after = all_versions(world).await?;
    tracing::info!(before = before.len(), after = after.len(), owed = owed.len(), "pruned");
    let client = world.machines.client(0);
    owed.retain(|content, _| after.iter().flat_map(Tree::values).all(|stored| stored != content));
    for (content, paths) in owed {
        let mut is_kept = false;
        for path in &paths {
            let listed = client.node.fs().history().path_history(&format!("{NAME}/{path}")).await;
            for listed in listed.unwrap_or_default() {
                let path = listed.path.join("/");
                let Publication { publisher, version, .. } = listed.version;
                let read = client.cat(&format!("{publisher}/{NAME}@{version}/{path}")).await;
                is_kept |= read.is_ok_and(|read| read == content);
            }
        }
        require!(REPLACED_WORK_IS_KEPT, is_kept, "`history` of {paths:?} lacks {content:?}");
    }
    Ok(())
}
