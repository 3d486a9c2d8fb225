//! Tests that downloads reuse the chunks that are already on the disk, and trust such data only after verifying its
//! hash.

use std::time::Duration;

use p2p_node::settings::MachineRole;
use p2p_tests::process::tree::{incompressible_text, write_random};
use serde_json::json;

use crate::{
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

const MIB: u64 = 1 << 20;

impl Household {
    async fn received(&self, machine: Machine) -> u64 {
        self.on(machine).status().await.transfers.received_bytes
    }

    async fn until_pi_has_the_desks(&self, files: &str) {
        let compare = format!("for file in {files}; do cmp -s $file {:?}/$file || echo differs; done", self.docs(DESK));
        until("the files have arrived", async || self.sh(PI, &compare).is_empty()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_light_machine_fetches_only_what_an_edit_has_changed() {
    let overwrite = "printf xyz | dd of=f bs=1 seek=5000000 conv=notrunc status=none";
    let insert = "(echo one more line; cat f) >../f; mv ../f f";
    for (is_text, encrypt, edit, max_bytes) in
        [(false, false, overwrite, 5 * MIB / 2), (false, true, overwrite, 5 * MIB / 2), (true, false, insert, MIB / 3)]
    {
        let mut home = Household::found(3).await;
        home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
        home.sh(DESK, "put a 0");
        write_random(&home.docs(DESK).join("f"), 1, 8 * MIB);
        if is_text {
            home.sh(DESK, "base64 f >../f; mv ../f f");
        }
        home.sync_with(DESK, json!({ "options": { "encrypt": encrypt } })).await.expect("it begins");
        home.sync(PI).await;
        let before = home.received(PI).await;
        home.change(DESK, edit).await;
        home.until_pi_has_the_desks("f").await;
        let received = home.received(PI).await - before;
        assert!(received < max_bytes, "{received} bytes for: {edit}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_resumes_after_a_kill_and_repairs_a_damaged_partial() {
    // The cases are one large file, and many photos that are moved into place together.
    for (count, mebibytes) in [(1, 40), (20, 2)] {
        let mut home = Household::on_slow_lines().await;
        home.pause_docs(DESK).await;
        for number in 0..count {
            write_random(&home.docs(DESK).join(format!("{number}.raw")), number, mebibytes * MIB);
        }
        home.sync_with(DESK, json!({ "paused": false })).await.expect("it is synced");
        let written = |home: &Household| home.sh(PI, "cat .p2p-sync/*.part 2>/dev/null | wc -c").parse().unwrap_or(0);
        until("half has arrived", async || written(&home) >= 20 * MIB).await;
        home.machines.kill(PI).await;
        let kept: u64 = written(&home);
        home.sh(PI, "printf rot | dd of=$(ls -S .p2p-sync/*.part | head -1) conv=notrunc status=none");
        home.machines.start(PI).await;
        home.until_pi_has_the_desks("$(seq -f %g.raw 0 $((COUNT - 1)))".replace("COUNT", &count.to_string()).as_str())
            .await;
        // The bound allows for the damaged chunk, and for a few chunks that arrive from both holders.
        let received = home.received(PI).await;
        assert!(received < 40 * MIB - kept + 6 * MIB, "{received} bytes after {kept}");
        assert_eq!(home.sh(PI, "find .p2p-sync -name '*.part'"), "");
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_resumes_under_a_new_name() {
    let mut home = Household::on_slow_lines().await;
    write_random(&home.machines.home(DESK, "film"), 1, 16 * MIB);
    home.change(DESK, "mv ../film film").await;
    let written = |home: &Household| home.sh(PI, "cat .p2p-sync/*.part 2>/dev/null | wc -c").parse().unwrap_or(0);
    until("half has arrived", async || written(&home) >= 8 * MIB).await;
    home.machines.kill(PI).await;
    home.change(DESK, "mv film holiday").await;
    home.machines.start(PI).await;
    home.until_pi_has_the_desks("holiday").await;
    assert!(home.received(PI).await < 12 * MIB);
}

#[tokio::test(start_paused = true)]
async fn the_partial_of_a_deleted_file_goes() {
    let mut home = Household::on_slow_lines().await;
    write_random(&home.machines.home(DESK, "film"), 1, 30 * MIB);
    home.change(DESK, "mv ../film film").await;
    let partials = |home: &Household| home.sh(PI, "find .p2p-sync -name '*.part'");
    until("the download has begun", async || !partials(&home).is_empty()).await;
    home.machines.kill(PI).await;
    home.change(DESK, "rm film").await;
    home.meet().await;
    assert_eq!(partials(&home), "");
}

#[tokio::test(start_paused = true)]
async fn saves_pass_the_repair_of_a_returning_machine_which_fetches_the_film_once() {
    const FILM_BYTES: u64 = 40 * MIB;
    let mut home = Household::with_slow_lines().await;
    home.sh(DESK, "put a 0; put b 0");
    home.sync(DESK).await;
    home.sync(PI).await;
    home.machines.kill(PI).await;
    home.write(DESK, "film", &incompressible_text("film", FILM_BYTES as usize));
    home.change(DESK, "mv ../film film").await;
    home.machines.start(PI).await;
    until("the film is on its way", async || home.received(PI).await > 3 * MIB).await;
    home.change(DESK, "put a 1").await;
    until("the save has arrived", async || home.sh(PI, "cat a") == "1").await;
    assert!(home.received(PI).await < FILM_BYTES / 2, "the save has waited for half of the film");
    home.until_pi_has_the_desks("film").await;
    tokio::time::sleep(Duration::from_secs(200)).await;
    assert_eq!(home.stat(NAS, "docs/film").await.1, 3);
    let received = home.received(PI).await;
    // Repair and the download may have the same chunk in flight.
    assert!(received < FILM_BYTES * 3 / 2, "{received} bytes");
}

#[tokio::test(start_paused = true)]
async fn saves_pass_a_film_that_was_added_out_of_contact() {
    const FILM_BYTES: u64 = 40 * MIB;
    for has_own_version in [false, true] {
        let mut home = Household::with_slow_lines().await;
        home.sh(DESK, "put a 0; put b 0; put c 0");
        home.sync(DESK).await;
        home.sync(PI).await;
        home.settled().await;
        home.machines.kill(NAS).await;
        if has_own_version {
            home.machines.kill(DESK).await;
            home.change(PI, "put c 1").await;
        }
        home.machines.kill(PI).await;
        if has_own_version {
            home.machines.start(DESK).await;
        }
        write_random(&home.machines.home(DESK, "film"), 1, FILM_BYTES);
        home.change(DESK, "mv ../film film").await;
        home.machines.start(PI).await;
        until("the film is on its way", async || home.received(PI).await > 3 * MIB).await;
        home.sh(PI, "put b 1; touch -d 2020-01-01 b");
        until("the Pi's save has arrived", async || home.sh(DESK, "cat b") == "1").await;
        home.sh(DESK, "put a 1");
        until("the desk's save has arrived", async || home.sh(PI, "cat a") == "1").await;
        assert!(home.received(PI).await < FILM_BYTES / 2, "a save has waited for half of the film");
        home.until_pi_has_the_desks("film a b c").await;
    }
}
