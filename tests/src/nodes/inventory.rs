//! Records the files that a network holds at one moment, so that a test can later detect whether any was lost.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    path::Path,
    time::Duration,
};

use blake3::Hash;
use p2p_node::{api::commands::ls::LsInsideRequest, report::EntryKind};
use serde_json::json;
use tokio::time::timeout;

use super::{
    client::Client,
    machines::{Machines, files_below},
};

/// Simulated time after which a file counts as unreadable.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The hashes of files, by their references or their paths on disk.
#[derive(Default)]
pub struct Inventory(BTreeMap<String, Hash>);

impl Inventory {
    /// Reads the current files that `client` can read, and the synced folders of the running machines.
    pub async fn take(machines: &Machines, client: &Client) -> Self {
        let mut inventory = Self::default();
        for line in client.ls().await {
            inventory.read(client, line.cid, line.name, line.kind).await;
        }
        for machine in machines.all().filter(|machine| machines.is_running(*machine)) {
            for folder in machines.client(machine).node.folders().list() {
                inventory.read_folder(&folder.path);
            }
        }
        inventory
    }

    /// Returns the files whose content is now in no synced folder and in no version.
    pub async fn lost(&self, machines: &Machines, client: &Client) -> Vec<String> {
        let mut now = Self::take(machines, client).await;
        if !self.missing_from(&now).is_empty() {
            for line in client.ls().await {
                for version in client.history(&line.name).await.unwrap_or_default() {
                    now.read(client, version.cid.clone(), version.cid, version.kind).await;
                }
            }
        }
        self.missing_from(&now)
    }

    fn missing_from(&self, other: &Self) -> Vec<String> {
        let contents: HashSet<_> = other.0.values().collect();
        self.0.iter().filter(|(_, hash)| !contents.contains(hash)).map(|(file, _)| file.clone()).collect()
    }

    async fn read(&mut self, client: &Client, root: String, name: String, kind: EntryKind) {
        let mut pending = vec![(String::new(), kind)];
        while let Some((path, kind)) = pending.pop() {
            let reference = format!("{root}{path}");
            if kind == EntryKind::Directory {
                let listing = client.command::<LsInsideRequest>(json!({ "reference": reference }));
                if let Ok(Ok(lines)) = timeout(READ_TIMEOUT, listing).await {
                    pending.extend(lines.into_iter().map(|line| (format!("{path}/{}", line.name), line.kind)));
                }
            } else if let Ok(Ok(content)) = timeout(READ_TIMEOUT, client.cat(&reference)).await {
                self.0.insert(format!("{name}{path}"), blake3::hash(content.as_bytes()));
            }
        }
    }

    fn read_folder(&mut self, folder: &Path) {
        for path in files_below(folder) {
            // Reading a pipe would never end.
            if path.is_file()
                && !path.starts_with(folder.join(".p2p-sync"))
                && let Ok(content) = fs::read(&path)
            {
                // The content is decoded lossily, as in `Client::cat`, so that the hashes are comparable.
                let content = String::from_utf8_lossy(&content);
                self.0.insert(path.display().to_string(), blake3::hash(content.as_bytes()));
            }
        }
    }
}
