//! Tests that the transfer of a large file over a 4 Mbit/s link does not delay small changes.

use std::{fs::File, io::Write as _, time::Duration};

use p2p_node::{folder::sync::flush_watches, net::simulated::LinkProfile, settings::MachineRole};
use p2p_tests::process::tree::incompressible_text;

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::{Machine, NEAR},
};

/// Returns a script that writes a file of about `megabytes` MB. Its chunks are distinct and incompressible.
fn film(megabytes: usize) -> String {
    format!("(printf first; for scene in $(seq {megabytes}); do cat ../scene; done; printf last) >d/film")
}

impl Household {
    pub(super) async fn with_slow_lines() -> Self {
        let mut home = Self::found_over(LinkProfile { bytes_per_second: 500_000, ..NEAR }, 3).await;
        // On this slow link, renewals take longer than the fixture's grace period of a few seconds, so the period is
        // raised.
        for machine in [NAS, DESK, PI] {
            home.restart_with(machine, |settings| settings.duty.grace = Duration::from_secs(86_400)).await;
        }
        home
    }

    /// Starts a household with slow links in which `pi` is a light machine, so that it fetches a file only once the
    /// file is in a version.
    pub(super) async fn on_slow_lines() -> Self {
        let mut home = Self::with_slow_lines().await;
        home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
        home.write(DESK, "scene", &incompressible_text("scene", 1_050_000));
        home.sh(DESK, "put a 0; put b 0; put d/k 0");
        home.sync(DESK).await;
        home.sync(PI).await;
        home
    }

    async fn until_changed(&self, machine: Machine, file: &str) {
        until("the small change has arrived", async || self.sh(machine, &format!("cat {file}")) == "1").await;
    }
}

#[tokio::test(start_paused = true)]
async fn small_saves_pass_an_upload_in_both_directions() {
    let mut home = Household::on_slow_lines().await;
    let script = format!("{}; put a 1", film(22));
    tokio::join!(home.change(DESK, &script), async {
        home.until_changed(PI, "a").await;
        home.change(PI, "put b 1").await;
        home.until_changed(DESK, "b").await;
        assert!(home.stored_docs().await == "a=1 b=1 d/k=0", "the film came first");
    });
    assert!(home.meet().await.starts_with("a=1 b=1 d/film=first"));
}

#[tokio::test(start_paused = true)]
async fn an_upload_replaces_no_file_that_was_written_meanwhile() {
    let mut home = Household::on_slow_lines().await;
    let script = format!("{}; put a 1", film(22));
    tokio::join!(home.change(DESK, &script), async {
        home.until_changed(PI, "a").await;
        home.change(PI, "put d/film own; mv d e").await;
    });
    assert!(home.meet().await.ends_with("last e/film(pi)=own e/k=0"));
}

#[tokio::test(start_paused = true)]
async fn a_download_lets_changes_pass_and_follows_them() {
    for (change, films) in [("mv d e", "./e/film"), ("rm -r d", "")] {
        let mut home = Household::on_slow_lines().await;
        // The file is large because it arrives from two holders at once, and each read of a small change waits behind
        // one of its chunks.
        home.change(DESK, &film(75)).await;
        until("the download has begun", async || home.sh(PI, "ls .p2p-sync") != "record\nsettings").await;
        home.change(DESK, &format!("put a 1; {change}")).await;
        home.until_changed(PI, "a").await;
        assert_eq!(home.sh(PI, "find . -size +70M"), "", "the film came first");
        home.meet().await;
        assert_eq!(home.sh(PI, "find . -size +2M"), films);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_does_not_wait_for_a_download() {
    let mut home = Household::on_slow_lines().await;
    home.change(DESK, &film(22)).await;
    until("the download has begun", async || home.sh(PI, "ls .p2p-sync") != "record\nsettings").await;
    home.pause_docs(PI).await;
    tokio::time::sleep(super::MERGE_TIME).await;
    assert_eq!(home.sh(PI, "ls d"), "k");
    home.change(PI, "put a 1").await;
    assert!(home.meet().await.starts_with("a=1 b=0 d/film=first"));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_never_quiet_is_saved() {
    let home = Household::on_slow_lines().await;
    home.sh(DESK, &format!("{}; mv d/film ../film", film(6)));
    let mut recording = File::options().append(true).open(home.machines.home(DESK, "film")).expect("it exists");
    home.sh(DESK, "mv ../film film");
    let record = async {
        loop {
            recording.write_all(b"more").expect("a writable file");
            flush_watches();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = record => {}
        () = until("a version has the file", async || home.version().await > 1) => {}
    }
    assert!(home.on(NAS).cat("docs/film").await.expect("it is saved").contains("lastmore"));
}

#[tokio::test(start_paused = true)]
async fn a_finished_download_is_placed_although_the_file_was_edited_again() {
    let mut home = Household::on_slow_lines().await;
    home.change(DESK, &film(75)).await;
    until("the download has begun", async || home.sh(PI, "ls .p2p-sync") != "record\nsettings").await;
    // The Pi has none of the new content's chunks, so the first download stays in place for a while.
    home.change(DESK, "(printf other; tr a b <d/film | head -c 10M) >../film; mv ../film d/film").await;
    assert_eq!(home.sh(PI, "ls d"), "k", "the film came first");
    until("a film has arrived", async || home.docs(PI).join("d/film").exists()).await;
    assert_eq!(home.sh(PI, "find d -size +70M"), "d/film");
    home.meet().await;
    assert_eq!(home.sh(PI, "echo d/*; find d -size +70M"), "d/film d/k");
}
