//! Model test steps for traces whose faults are never healed: permanently lost machines, files that change constantly,
//! and removed data that is due to be freed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
};

use p2p_node::{
    api::commands::{ls::LsInsideRequest, rm::RmRequest, sync::SyncStartRequest},
    cluster::copies::references::ReferenceTable,
};
use p2p_protocol::Cid;
use serde_json::json;

use super::{
    World, events, frontends,
    invariants::Verdict,
    steps::{SCRATCH, Step},
    two_way,
};
use crate::{
    client::{Client, Login},
    machines::{LABELS, Machine},
};

/// The name of the constantly changing file. Its length equals the number of times it has been saved.
pub const BUSY_FILE: &str = "counter";

#[derive(Default)]
pub struct NeglectLedger {
    /// Whether the trace has run its own final checks, so that the usual healing at the end is skipped.
    pub has_ended: bool,
    pub gone: BTreeSet<Machine>,
    /// The lost machines that stored no copies. No finding reports them as missing, so no remedy advises locking them
    /// out.
    pub unmissed: BTreeSet<Machine>,
    pub discarded: Vec<DiscardedFile>,
    pub single_copies: Vec<SingleCopy>,
    pub busy: Vec<BusyFile>,
}

/// A file that remains only in the trash.
pub struct DiscardedFile {
    pub writer: Machine,
    pub name: String,
    pub chunk: Cid,
}

/// A file of a name that has one copy.
pub struct SingleCopy {
    pub content: String,
    /// The chunks of the file's directory and of the file itself.
    pub chunks: [Cid; 2],
}

pub struct BusyFile {
    pub writer: Machine,
    pub name: String,
    /// The synced folder that contains the file, or `None` if it is written through WebDAV.
    folder: Option<PathBuf>,
    pub saves: usize,
}

impl BusyFile {
    pub async fn change(&mut self, client: &Client) {
        // Each content is longer than the previous one, because mtimes come from the real clock and may be equal.
        let content = "x".repeat(self.saves + 1);
        let is_saved = match &self.folder {
            Some(folder) => {
                let file = fs::OpenOptions::new().append(true).open(folder.join(BUSY_FILE));
                file.and_then(|mut file| std::io::Write::write_all(&mut file, b"x")).is_ok()
            }
            None => client.http(Login::Drive, &format!("PUT /dav/{}/{BUSY_FILE}", self.name), content).await.is_ok(),
        };
        self.saves += usize::from(is_saved);
    }
}

impl World {
    /// Returns the machines whose disks still exist.
    pub fn survivors(&self) -> Vec<Machine> {
        (0..LABELS.len()).filter(|machine| !self.neglect.gone.contains(machine)).collect()
    }

    pub fn running(&self) -> Vec<Machine> {
        self.machines.groups().concat()
    }

    pub fn has_chunk(&self, machine: Machine, chunk: &Cid) -> bool {
        self.machines.store(machine).lookup(&chunk.hash).expect("an open store").is_some()
    }

    /// Creates a local folder for a name that the model does not track. Its files are named after their contents.
    pub fn new_name(&mut self, step: &Step, purpose: &str, files: usize) -> (String, PathBuf) {
        let name = format!("{SCRATCH}-{purpose}-{}", self.record.next_number());
        let folder = self.machines.home(step.machine, &name);
        fs::create_dir_all(&folder).expect("a writable directory");
        for _ in 0..files {
            let content = self.record.new_content();
            fs::write(folder.join(&content), &content).expect("a writable directory");
        }
        (name, folder)
    }
}

/// Returns the chunk of each file in a name, or an empty map if the name cannot be read.
async fn file_chunks(client: &Client, name: &str) -> BTreeMap<String, Cid> {
    let lines = client.command::<LsInsideRequest>(json!({ "reference": name })).await.unwrap_or_default();
    lines.into_iter().map(|line| (line.name, line.cid.parse().expect("a CID"))).collect()
}

/// Removes the machine permanently. Before the first such loss all machines sync, so that the survivors have what the
/// model expects. No later step may start the machine, and at most two machines may be lost.
pub async fn gone(world: &mut World, step: &Step) -> Verdict {
    if world.neglect.gone.is_empty() {
        two_way::at_the_end(world).await?;
        events::heal(world, step).await?;
    }
    if !world.machines.store(step.machine).takes_copies() {
        world.neglect.unmissed.insert(step.machine);
    }
    world.machines.kill(step.machine).await;
    world.neglect.gone.insert(step.machine);
    Ok(())
}

/// Clears the machine's reference table, as a fault in its index would, so that it forgets which versions need its
/// chunks.
pub async fn lose_index(world: &mut World, step: &Step) -> Verdict {
    let _disk_is_full = ReferenceTable::open(world.machines.store(step.machine)).and_then(|table| table.rebuild());
    events::restart(world, step).await
}

/// Adds a name and removes it.
pub async fn discard(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let (name, folder) = world.new_name(step, "removed", 1);
    let _may_fail = world.at_pace(step, frontends::add_path(&client, &folder, json!({ "name": name }))).await;
    if let Some((_, chunk)) = file_chunks(&client, &name).await.pop_first()
        && client.command::<RmRequest>(json!({ "references": [name] })).await.is_ok()
    {
        world.neglect.discarded.push(DiscardedFile { writer: step.machine, name, chunk });
    }
    Ok(())
}

/// Deletes a file from a name, and adds versions until none of the ten retained versions contains it.
pub async fn discard_file(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let (name, folder) = world.new_name(step, "thinned", 2);
    let add = || frontends::add_path(&client, &folder, json!({ "name": name, "reread": true }));
    let _may_fail = world.at_pace(step, add()).await;
    let Some((file, chunk)) = file_chunks(&client, &name).await.pop_first() else { return Ok(()) };
    fs::remove_file(folder.join(file)).expect("a writable directory");
    for _ in 0..10 {
        fs::write(folder.join("text"), world.record.new_content()).expect("a writable directory");
        if world.at_pace(step, add()).await.is_err() {
            return Ok(());
        }
    }
    world.neglect.discarded.push(DiscardedFile { writer: step.machine, name, chunk });
    Ok(())
}

/// Adds a name with one copy, and enough files for a manifest.
pub async fn one_copy(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let (name, folder) = world.new_name(step, "single", 12);
    // File times are not stored, so that the CIDs and therefore the chunks' placement depend only on the seed.
    let options = json!({ "name": name, "replicas": 1, "no_preserve": true });
    let _may_fail = world.at_pace(step, frontends::add_path(&client, &folder, options)).await;
    let Some(listed) = client.ls_if_caught_up().await else { return Ok(()) };
    let Some(line) = listed.into_iter().find(|line| line.name == name) else { return Ok(()) };
    let root = line.cid.parse().expect("a CID");
    for (content, chunk) in file_chunks(&client, &name).await {
        world.neglect.single_copies.push(SingleCopy { content, chunks: [root, chunk] });
    }
    Ok(())
}

pub async fn busy_folder(world: &mut World, step: &Step) -> Verdict {
    sync_busy(world, step, json!({})).await
}

pub async fn busy_two_way(world: &mut World, step: &Step) -> Verdict {
    sync_busy(world, step, json!({ "two_way": true, "yes": true })).await
}

async fn sync_busy(world: &mut World, step: &Step, mut request: serde_json::Value) -> Verdict {
    let (name, folder) = world.new_name(step, "busy", 1);
    fs::write(folder.join(BUSY_FILE), "x").expect("a writable directory");
    request["path"] = json!(folder);
    request["options"] = json!({});
    request["confirm"] = false.into();
    request["replace"] = false.into();
    if world.at_pace(step, world.machines.client(step.machine).command::<SyncStartRequest>(request)).await.is_ok() {
        world.neglect.busy.push(BusyFile { writer: step.machine, name, folder: Some(folder), saves: 1 });
    }
    Ok(())
}

pub async fn busy_drive(world: &mut World, step: &Step) -> Verdict {
    let client = world.machines.client(step.machine);
    let (name, folder) = world.new_name(step, "busy", 1);
    if world.at_pace(step, frontends::add_path(&client, &folder, json!({ "name": name }))).await.is_ok() {
        world.neglect.busy.push(BusyFile { writer: step.machine, name, folder: None, saves: 0 });
    }
    Ok(())
}
