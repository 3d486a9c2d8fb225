//! Tests share links on machines that are off, disconnected or restored from a backup, and links to names that change.

use p2p_node::{
    api::commands::{edit::MvRequest, share::ShareStopRequest},
    daemon::{health::FindingKind, report::GrantState},
    settings::MachineRole,
};
use p2p_tests::nodes::follower::Follower;
use serde_json::json;

use crate::{
    client::Login,
    household::{DESK, Household, NAS, PI, until},
    machines::Machine,
};

impl Household {
    async fn visit(&self, machine: Machine, link: &str) -> Result<String, u16> {
        self.on(machine).download(link).await.map_err(|failure| failure.status.expect("an answer"))
    }

    async fn link_states(&self, machine: Machine) -> Vec<GrantState> {
        self.on(machine).node.list_shares().await.iter().map(|link| link.state).collect()
    }

    async fn link(&self, reference: &str) -> String {
        self.on(NAS).share(reference).await.expect("it is shared")
    }
}

#[tokio::test(start_paused = true)]
async fn link_outlasts_its_maker_and_a_stop_reaches_every_machine() {
    let mut home = Household::found(3).await;
    home.restart_with(PI, |settings| settings.role = MachineRole::Light).await;
    home.write(NAS, "diary/text", "sealed");
    home.add(NAS, "diary", json!({ "name": "diary", "encrypt": "random" })).await;
    home.machines.kill(PI).await;
    let link = home.link("diary/text").await;
    home.machines.kill(NAS).await;
    home.machines.start(PI).await;
    assert_eq!(home.visit(PI, &link).await.as_deref(), Ok("sealed"), "it was off when the link was made");

    let backup = home.machines.image(DESK);
    let stopped = home.on(PI).command::<ShareStopRequest>(json!({ "id": link })).await.expect("it is stopped");
    assert!(stopped[0].warnings[0].starts_with("Could not reach nas."), "{stopped:?}");
    assert_eq!(home.visit(DESK, &link).await, Err(404));
    home.machines.start(NAS).await;
    assert_eq!(home.visit(NAS, &link).await, Err(404), "it was off at the stop");
    home.machines.replace_disk(DESK, backup).await;
    home.machines.start(DESK).await;
    assert_eq!(home.visit(DESK, &link).await, Err(404), "its backup has the link");

    let link = home.link("diary/text").await;
    home.machines.move_to(PI, 1);
    home.on(PI).command::<ShareStopRequest>(json!({ "id": link })).await.expect("it is stopped offline");
    home.machines.move_to(PI, 0);
    until("the stop arrives", async || home.visit(NAS, &link).await == Err(404)).await;
}

#[tokio::test(start_paused = true)]
async fn link_follows_its_name_and_never_a_namesake() {
    let home = Household::found(3).await;
    home.save(NAS, "me@work", "first").await;
    let [following, fixed] = [home.link("me@work/text").await, home.link("me@work@1/text").await];
    home.on(NAS).http(Login::Drive, "PUT /dav/me@work/text", "second").await.expect("it is saved");
    assert_eq!(home.visit(NAS, &following).await.as_deref(), Ok("second"));
    assert_eq!(home.visit(PI, &fixed).await.as_deref(), Ok("first"));

    home.rm(NAS, "me@work").await;
    assert_eq!([home.visit(NAS, &following).await, home.visit(NAS, &fixed).await], [Err(404), Err(404)]);
    home.restore(NAS, "me@work").await;
    home.save(DESK, "me@work", "a namesake").await;
    assert_eq!(home.visit(DESK, &following).await.as_deref(), Ok("second"));

    for (name, is_for_good) in [("trashed", false), ("purged", true)] {
        home.save(NAS, name, "shared").await;
        let link = home.link(&format!("{name}/text")).await;
        if is_for_good {
            home.rm_now(NAS, name).await
        } else {
            home.rm(NAS, name).await
        }
        home.write(NAS, &format!("other {name}/text"), "private");
        home.add(NAS, &format!("other {name}"), json!({ "name": name })).await;
        assert_eq!([home.visit(NAS, &link).await, home.visit(PI, &link).await], [Err(404), Err(404)], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn link_of_a_deleted_file_comes_back_with_it_and_opens_no_other() {
    let home = Household::found(2).await;
    home.save(NAS, "scans", "first").await;
    home.put(NAS, "scans/scan", "a recipe").await;
    let link = home.link("scans/scan").await;
    home.rm(DESK, "scans/scan").await;
    home.restore(NAS, "scans/scan").await;
    assert_eq!(home.visit(DESK, &link).await.as_deref(), Ok("a recipe"));
    home.rm(NAS, "scans/scan").await;
    home.on(NAS).http(Login::Drive, "PUT /dav/scans/scan", "a passport").await.expect("it is saved");
    assert_eq!([home.visit(NAS, &link).await, home.visit(DESK, &link).await], [Err(404), Err(404)]);
    until("it has ended", async || home.link_states(DESK).await == [GrantState::Ended]).await;
}

#[tokio::test(start_paused = true)]
async fn link_outlasts_a_save_by_renames_and_opens_no_successor_of_a_renamed_folder() {
    let mut home = Household::found(1).await;
    let change = async |script| {
        home.sh(NAS, script);
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
    };
    change("put out/a first; put letter draft").await;
    let letter = home.link("docs/letter").await;
    home.link("docs/out").await;
    change("mv letter letter~; put sent/keep x; mv out sent/out; put out/b private").await;
    change("put letter final; rm letter~").await;
    assert_eq!(home.visit(NAS, &letter).await.as_deref(), Ok("final\n"));
    until("the other has ended", async || home.link_states(NAS).await.contains(&GrantState::Ended)).await;
    Follower::new(&mut home.machines, NAS).cure(FindingKind::LinkEnded).await;
}

#[tokio::test(start_paused = true)]
async fn link_of_a_folder_follows_edits_but_not_a_move_with_an_edit() {
    let moved = "mv now acme; put acme/offer changed; mkdir now";
    for (script, expected) in [
        ("put now/offer changed; mkdir other; mv now/notes other", GrantState::Active),
        ("rm now/*", GrantState::Active),
        ("rm -r now; put now/offer other; put now/salaries high", GrantState::Ended),
        (moved, GrantState::Ended),
        (&format!("{moved}; put now/README template"), GrantState::Ended),
    ] {
        let home = Household::found(1).await;
        home.sh(NAS, "put now/README template; put now/offer first; put now/notes some; put keep it");
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
        let link = home.link("docs/now").await;
        home.sh(NAS, script);
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
        assert_eq!(home.visit(NAS, &link).await.is_ok(), expected == GrantState::Active, "{script}");
        assert_eq!(home.link_states(NAS).await, [expected], "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn link_outlasts_a_rename_and_its_undoing() {
    let home = Household::found(2).await;
    home.save(NAS, "trip", "first").await;
    let links = [home.link("trip").await, home.link("trip/text").await];
    home.save(NAS, "trip", "second").await;
    for (old, new) in [("trip", "away"), ("away", "trip")] {
        home.on(NAS)
            .command::<MvRequest>(json!({ "sources": [old], "destination": new }))
            .await
            .expect("it is renamed");
    }
    assert!(home.visit(NAS, &links[0]).await.is_ok());
    assert_eq!(home.visit(DESK, &links[1]).await.as_deref(), Ok("second"));
}

#[tokio::test(start_paused = true)]
async fn link_opens_no_successor_while_the_deletion_cannot_be_read() {
    let mut home = Household::found(3).await;
    home.save(NAS, "scans", "first").await;
    home.put(NAS, "scans/scan", "a recipe").await;
    let link = home.link("scans/scan").await;
    home.machines.kill(NAS).await;
    home.machines.kill(PI).await;
    // Hide the link from `desk` during the changes, so that it does not track the link's file.
    home.machines.kill(DESK).await;
    let file = home.machines.settings(DESK).data_dir.join("shares.json");
    let links = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    home.machines.start(DESK).await;
    home.rm(DESK, "scans/scan").await;
    let without: p2p_protocol::Cid = home.on(DESK).history("scans").await.unwrap()[0].cid.parse().unwrap();
    home.put(DESK, "scans/scan", "a passport").await;
    home.machines.store(DESK).remove(vec![without.hash]).await.unwrap();
    home.machines.kill(DESK).await;
    std::fs::write(&file, links).unwrap();
    home.machines.start(DESK).await;
    assert_eq!(home.on(DESK).cat("scans/scan").await.unwrap(), "a passport");
    assert_eq!(home.visit(DESK, &link).await, Err(503));
}

#[tokio::test(start_paused = true)]
async fn conflicted_copy_stays_private_and_a_paused_folder_warns_its_sharer() {
    let home = Household::found(1).await;
    home.sh(NAS, "put pins secret; chmod 600 pins");
    home.sync_with(NAS, json!({ "two_way": true })).await.unwrap();
    let copy = "pins (conflicted copy 2026-05-03 101500)".to_owned();
    let nas = home.on(NAS);
    nas.http(Login::Drive, &format!("PUT /dav/docs/{}", copy.replace(' ', "%20")), "other").await.unwrap();
    let entry = nas.node.fs().writer().view("docs").await.unwrap().lookup(&[copy]).await.unwrap().unwrap();
    assert_eq!(entry.annotation.metadata.mode, Some(0o600));

    home.sync_with(NAS, json!({ "two_way": true, "paused": true })).await.unwrap();
    let line = nas.node.share("docs", std::time::Duration::from_mins(1)).await.unwrap();
    assert!(line.warnings.concat().contains("paused"), "{line:?}");
}

#[tokio::test(start_paused = true)]
async fn link_hides_what_the_sharing_machine_excludes_on_every_machine() {
    let home = Household::found(2).await;
    home.sh(DESK, "put trip/plan 1; put trip/Passwords 2; put trip/diary 3; put trip/film 4");
    home.sync_with(DESK, json!({})).await.unwrap();
    home.sync_with(NAS, json!({ "options": { "exclude": ["film"] } })).await.unwrap();
    home.sync_with(DESK, json!({ "options": { "exclude": ["passwords"] } })).await.unwrap();
    let link = home.on(DESK).share("docs/trip").await.unwrap();
    for machine in [DESK, NAS] {
        assert_eq!(home.visit(machine, &format!("{link}/Passwords")).await, Err(404));
        assert_eq!(home.visit(machine, &format!("{link}/film")).await.as_deref(), Ok("4\n"));
    }

    home.sh(DESK, "put trip/.p2pignore '#include list'; put trip/list plan");
    home.sync_with(DESK, json!({})).await.unwrap();
    assert_eq!(home.visit(DESK, &format!("{link}/plan")).await, Err(404));

    let listing = async || home.on(DESK).http(Login::Friend, &format!("GET {link}/"), "").await.unwrap();
    assert!(listing().await.contains("diary"));
    home.sync_with(DESK, json!({ "options": { "exclude": ["passwords", "diary"] } })).await.unwrap();
    assert_eq!(home.visit(DESK, &format!("{link}/diary")).await, Err(404));
    assert!(!listing().await.contains("diary"));
}
