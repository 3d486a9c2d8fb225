//! Tests two-way folders on a paused clock. `desk` and `pi` sync the folder `docs`, and `nas` only stores copies.

mod backlog;
mod cuts;
mod dates;
mod downloads;
mod excluded;
mod folders;
mod frontends;
mod guard;
mod handovers;
mod held_patterns;
mod interruptions;
mod large;
mod machines;
mod networks;
mod options;
mod overtaking;
mod progress;
mod repositories;
mod resolving;
mod stalls;
mod stashes;

use std::{path::PathBuf, time::Duration};

use p2p_node::{
    api::commands::sync::{SyncStartRequest, SyncStopRequest},
    folder::sync::flush_watches,
    report::{SyncLine, SyncState},
};
use p2p_tests::{
    drive::local_command,
    process::{
        CommandOutput,
        two_way::{files_in, summary},
    },
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    client::Answer,
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

/// A time longer than any machine waits before it merges concurrent versions.
const MERGE_TIME: Duration = Duration::from_secs(100);

impl Household {
    /// Starts a household in which both folders have the files that the script `setup` creates.
    async fn two_way(setup: &str) -> Self {
        Self::two_way_with(setup, json!({})).await
    }

    async fn two_way_with(setup: &str, options: Value) -> Self {
        let home = Self::found(3).await;
        home.sh(DESK, setup);
        home.sync_with(DESK, json!({ "options": options })).await.expect("it begins");
        home.sync(PI).await;
        assert_eq!(home.files(PI), home.files(DESK));
        home
    }

    fn docs(&self, machine: Machine) -> PathBuf {
        self.machines.home(machine, "docs")
    }

    /// Runs a script in a machine's folder. `put d/f 1` writes a file.
    pub fn sh(&self, machine: Machine, script: &str) -> String {
        std::fs::create_dir_all(self.docs(machine)).expect("a writable directory");
        let mut shell = local_command("sh", &self.docs(machine));
        shell.args([
            "-ec",
            &format!(r#"umask 022; put() {{ mkdir -p "$(dirname "$1")"; echo "$2" >"$1"; }}; {script}"#),
        ]);
        let output = CommandOutput::run(shell).ok();
        flush_watches();
        output.text().trim_end().to_owned()
    }

    fn files(&self, machine: Machine) -> String {
        summary(&files_in(&self.docs(machine)))
    }

    pub async fn sync_with(&self, machine: Machine, fields: Value) -> Answer<SyncLine> {
        let mut request =
            json!({ "path": self.docs(machine), "options": {}, "confirm": false, "replace": false, "two_way": true });
        fields.as_object().into_iter().flatten().for_each(|(name, value)| request[name] = value.clone());
        Ok(self.on(machine).command::<SyncStartRequest>(request).await?.remove(0))
    }

    async fn sync(&self, machine: Machine) -> SyncLine {
        self.sync_with(machine, json!({})).await.expect("it is synced")
    }

    /// Runs `script` while the folder is paused, so that its changes are seen together, and then syncs the folder.
    async fn change(&self, machine: Machine, script: &str) -> SyncLine {
        self.pause_docs(machine).await;
        self.sh(machine, script);
        self.sync_with(machine, json!({ "paused": false })).await.expect("it is synced")
    }

    async fn pause_docs(&self, machine: Machine) {
        self.sync_with(machine, json!({ "paused": true })).await.expect("it is paused");
    }

    async fn stop_docs(&self, machine: Machine) {
        self.on(machine).command::<SyncStopRequest>(json!({ "path": self.docs(machine) })).await.expect("it stops");
    }

    /// Returns a summary of the files stored in `docs`.
    pub(crate) async fn stored_docs(&self) -> String {
        summary(&self.on(NAS).tree("docs").await.expect("it is whole"))
    }

    async fn cut_off(&mut self, machine: Machine) {
        self.machines.move_to(machine, machine + 1);
        sleep(Duration::from_secs(5)).await;
    }

    /// Disconnects `pi`, and runs one script in each machine's folder.
    async fn apart(&mut self, on_desk: &str, on_pi: &str) {
        self.cut_off(PI).await;
        self.change(DESK, on_desk).await;
        self.change(PI, on_pi).await;
    }

    async fn version(&self) -> u64 {
        self.on(NAS).history("docs").await.expect("it exists")[0].version
    }

    /// Reconnects all machines, and returns the files on which both folders and the stored name agree. It also checks
    /// that no further version is published.
    async fn meet(&mut self) -> String {
        for machine in [NAS, DESK, PI] {
            self.machines.move_to(machine, 0);
            self.machines.start(machine).await;
        }
        until("all are connected", async || self.on(PI).status().await.peers == 2).await;
        sleep(2 * MERGE_TIME).await;
        let (version, files) = (self.version().await, self.files(DESK));
        assert_eq!(self.files(PI), files);
        for machine in [DESK, PI] {
            let line = self.sync(machine).await;
            assert!(line.state == SyncState::InStep && line.pending == 0 && line.skipped.is_empty(), "{line:?}");
        }
        sleep(MERGE_TIME).await;
        assert_eq!(self.version().await, version, "versions stop");
        for client in self.all() {
            assert!(client.ls().await.iter().all(|line| line.others.is_empty()));
        }
        let got = tempfile::tempdir().expect("a directory");
        self.on(NAS).library().get("docs", &got.path().join("docs")).await.expect("it can be read");
        assert_eq!(files_in(&got.path().join("docs")), files_in(&self.docs(PI)));
        files
    }
}
