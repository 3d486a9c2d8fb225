//! A test fixture of a few complete nodes on a paused clock, with helper methods that the file system tests share.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use p2p_node::{
    Settings,
    api::commands::{
        add::AddRequest,
        names::LsRemovedRequest,
        restore::RestoreRequest,
        rm::RmRequest,
        stat::{StatLocalRequest, StatPart, StatRequest},
    },
    folder::sync::flush_watches,
    net::simulated::LinkProfile,
};
use p2p_protocol::placement::PairPolicy;
use p2p_tests::drive::restic_id;
use p2p_tests::process::ScratchDir;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    client::{Client, Login},
    machines::{Machine, Machines},
};

pub const NAS: Machine = 0;
pub const DESK: Machine = 1;
pub const PI: Machine = 2;

/// The grace period. It and the trash period are short, because simulating idle machines also costs processor time.
pub const GRACE: Duration = Duration::from_secs(20);
pub const TRASH_PERIOD: Duration = Duration::from_secs(120);
/// Simulated time after which a wait fails. It covers several trash periods.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// Waits until `condition` holds.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    loop {
        flush_watches();
        if condition().await {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "not within {TIMEOUT:?} of simulated time: {what}");
        sleep(Duration::from_secs(2)).await;
    }
}

pub struct Household {
    pub machines: Machines,
    count: usize,
    _work: ScratchDir,
}

impl Household {
    /// Starts the first `count` machines, and waits until they have settled.
    pub async fn found(count: usize) -> Self {
        Self::found_over(crate::machines::NEAR, count).await
    }

    pub async fn found_with(count: usize, configure: impl Fn(&mut Settings)) -> Self {
        Self::start(crate::machines::NEAR, 1, count, configure).await
    }

    /// Starts a household of one machine, whose identity differs from those of other `seed`s. The default seed is 1.
    pub async fn found_next_door(seed: u64) -> Self {
        Self::start(crate::machines::NEAR, seed, 1, |_| ()).await
    }

    /// Like [`found`](Self::found), but sets `--replicas 3` on all present and future machines, so that two copies do
    /// not count as enough.
    pub async fn found_wanting_three_copies(count: usize) -> Self {
        let mut home = Self::found(count).await;
        home.machines.pair_policy = PairPolicy::Strict;
        for machine in 0..count {
            home.restart_with(machine, |_| ()).await;
        }
        home
    }

    pub async fn found_over(link: LinkProfile, count: usize) -> Self {
        Self::start(link, 1, count, |_| ()).await
    }

    async fn start(link: LinkProfile, seed: u64, count: usize, configure: impl Fn(&mut Settings)) -> Self {
        let work = ScratchDir::new("household");
        let machines = Machines::found_over(link, work.path(), seed, count, |settings| {
            settings.duty.grace = GRACE;
            settings.trash_period = TRASH_PERIOD;
            configure(settings);
        });
        let household = Self { machines: machines.await, count, _work: work };
        household.settled().await;
        household
    }

    pub fn on(&self, machine: Machine) -> Client {
        self.machines.client(machine)
    }

    /// Starts one more machine that stores copies, and waits until all have settled.
    pub async fn join(&mut self, inviter: Machine) -> Machine {
        let like = self.machines.settings(inviter).clone();
        self.machines
            .add(Some(inviter), |settings| {
                settings.duty = like.duty;
                settings.trash_period = like.trash_period;
            })
            .await;
        self.settled().await;
        self.machines.all().end - 1
    }

    pub fn all(&self) -> Vec<Client> {
        (0..self.count).map(|machine| self.on(machine)).collect()
    }

    /// Restarts a machine with other settings, and waits until all have settled.
    pub async fn restart_with(&mut self, machine: Machine, change: impl FnOnce(&mut Settings)) {
        self.machines.kill(machine).await;
        change(self.machines.settings(machine));
        self.machines.start(machine).await;
        self.settled().await;
    }

    pub async fn settled(&self) {
        self.machines.settled().await;
    }

    /// Writes a file in the home directory of a machine's user, and returns its path.
    pub fn write(&self, machine: Machine, path: &str, content: &str) -> PathBuf {
        let path = self.machines.home(machine, path);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a writable directory");
        fs::write(&path, content).expect("a writable directory");
        path
    }

    /// Adds a file or folder from the home directory of a machine's user, and returns its CID.
    pub async fn add(&self, machine: Machine, path: &str, options: Value) -> String {
        let request = json!({ "path": self.machines.home(machine, path), "shown": path, "options": options });
        self.on(machine).command::<AddRequest>(request).await.expect("it is added").remove(0).cid
    }

    /// Writes the file `text` in the folder `name`, adds the folder under that name, and returns its CID.
    pub async fn save(&self, machine: Machine, name: &str, content: &str) -> String {
        self.write(machine, &format!("{name}/text"), content);
        self.add(machine, name, json!({ "name": name })).await
    }

    /// Stores a file with this content at `reference`, as `add --into` does.
    pub async fn put(&self, machine: Machine, reference: &str, content: &str) {
        let (folder, file) = reference.rsplit_once('/').expect("a path");
        self.write(machine, file, content);
        self.add(machine, file, json!({ "into": folder })).await;
    }

    /// Replaces the folder `name` of a machine's user with the current version.
    pub async fn check_out(&self, machine: Machine, name: &str) {
        let folder = self.machines.home(machine, name);
        let _was_absent = fs::remove_dir_all(&folder);
        fs::create_dir_all(folder.parent().expect("a home")).expect("a writable directory");
        self.on(machine).library().get(name, &folder).await.expect("it can be read");
    }

    pub async fn rm(&self, machine: Machine, reference: &str) {
        self.on(machine).command::<RmRequest>(json!({ "references": [reference] })).await.expect("it is removed");
    }

    pub async fn rm_now(&self, machine: Machine, reference: &str) {
        let request = json!({ "references": [reference], "now": true });
        self.on(machine).command::<RmRequest>(request).await.expect("it is removed");
    }

    pub async fn restore(&self, machine: Machine, reference: &str) {
        self.on(machine).command::<RestoreRequest>(json!({ "reference": reference })).await.expect("it is restored");
    }

    /// Creates restic's repository `backup`.
    pub async fn restic_init(&self, machine: Machine) {
        self.on(machine).http(Login::Restic, "POST /restic/backup/?create=true", "").await.expect("it is created");
        self.restic_save(machine, "keys", "key").await;
    }

    /// Saves a file of the repository as restic does, and returns its reference.
    pub async fn restic_save(&self, machine: Machine, folder: &str, content: &str) -> String {
        let path = format!("backup/{folder}/{}", restic_id(content));
        let request = format!("POST /restic/{path}");
        self.on(machine).http(Login::Restic, &request, content.to_owned()).await.expect("it is saved");
        path
    }

    /// Returns the CIDs of a reference's chunks, and the lowest number of copies among those chunks.
    pub async fn stat(&self, machine: Machine, reference: &str) -> (Vec<String>, u8) {
        let request = json!({ "reference": reference, "placement": true });
        let mut chunks = Vec::new();
        let mut copies = 0;
        for part in self.on(machine).command::<StatRequest>(request).await.expect("it exists") {
            match part {
                StatPart::Stat(report) => copies = report.replicas.min,
                StatPart::Placement(line) => chunks.push(line.cid),
            }
        }
        (chunks, copies)
    }

    /// Returns the CIDs of the chunks on a machine's disk.
    pub async fn stored(&self, machine: Machine) -> BTreeSet<String> {
        let chunks = self.on(machine).command::<StatLocalRequest>(json!({})).await.expect("the store is readable");
        chunks.into_iter().map(|chunk| chunk.cid).collect()
    }

    /// Waits until every machine reads `content` from the file `reference`.
    pub async fn wait_for_file(&self, reference: &str, content: &str) {
        for client in self.all() {
            let is_there = async || client.cat(reference).await.is_ok_and(|read| read == content);
            until(&format!("{reference} has {content:?}"), is_there).await;
        }
    }

    pub async fn wait_for_empty_trash(&self) {
        for client in self.all() {
            let is_empty = async || client.command::<LsRemovedRequest>(json!({})).await.is_ok_and(|all| all.is_empty());
            until("the trash is empty", is_empty).await;
        }
    }

    /// Waits until no machine has any of the `chunks`.
    pub async fn wait_until_freed(&self, chunks: &[String]) {
        for machine in 0..self.count {
            let is_freed = async || !self.stored(machine).await.iter().any(|chunk| chunks.contains(chunk));
            until("the chunks are freed", is_freed).await;
        }
    }

    /// Adds and removes a file, and waits until it is freed. By then every machine has collected its garbage.
    pub async fn wait_for_gc_cycle(&self) {
        self.write(NAS, "decoy", "decoy");
        let decoy = self.add(NAS, "decoy", json!({})).await;
        self.rm_now(NAS, &decoy).await;
        self.wait_until_freed(&[decoy]).await;
    }
}
