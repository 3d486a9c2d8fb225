//! Tests that the trash keeps content that another writer has replaced, in whichever order the machines prune.

use std::time::Duration;

use p2p_protocol::catalogue::MAX_VERSIONS;
use serde_json::json;
use tokio::time::{advance, sleep};

use crate::{
    advice::{run, try_run},
    client::Login,
    household::{DESK, Household, NAS, PI},
    machines::Machine,
};

const HOUR: Duration = Duration::from_hours(1);
/// More versions than a name keeps regardless of their age.
const LATER_VERSIONS: usize = 11;

async fn household() -> Household {
    Household::found_with(3, |settings| settings.trash_period = 30 * 24 * HOUR).await
}

/// Runs a script in one folder, and waits until the other folder has the result.
async fn save(home: &Household, machine: Machine, script: &str) {
    home.change(machine, script).await;
    home.sync(if machine == DESK { PI } else { DESK }).await;
}

/// Lets each machine run for over a day while the other is off.
async fn prune(home: &mut Household, [first, second]: [Machine; 2]) {
    for off in [second, first] {
        home.machines.kill(off).await;
        advance(26 * HOUR).await;
        sleep(HOUR + HOUR / 4).await;
        home.machines.start(off).await;
        home.settled().await;
    }
}

/// Returns the contents that `history` lists for a file, each of which must be readable.
async fn contents(home: &Household, name: &str, path: &str) -> Vec<String> {
    let client = home.on(NAS);
    let versions = client.node.fs().history().path_history(&format!("{name}/{path}")).await.expect("it existed");
    let mut contents = Vec::new();
    for listed in versions {
        let text = client.cat(&format!("{name}@{}/{path}", listed.version.version)).await;
        contents.extend(text.ok().map(|text| text.trim_end().to_owned()));
    }
    contents
}

#[tokio::test(start_paused = true)]
async fn only_what_another_writer_replaces_outlasts_its_version() {
    for order in [[DESK, PI], [PI, DESK]] {
        let mut home = household().await;
        home.sh(DESK, "put start 0");
        home.sync(DESK).await;
        home.sync(PI).await;
        for (machine, script) in [
            (DESK, "for file in saved later returned deleted renamed own; do put $file work-$file; done"),
            (PI, "put saved over; rm deleted; put returned over; mv renamed moved"),
            (DESK, "put returned again; put deleted new"),
            (PI, "put start 1; put moved over"),
            (PI, "put later over; put pi draft"),
            (PI, "put pi final"),
        ] {
            save(&home, machine, script).await;
        }
        let (_, password) = home.on(PI).new_device(&[], false);
        save(&home, PI, "put device work-device").await;
        home.on(PI).http(Login::Rclone(&password), "PUT /dav/docs/device", "over").await.expect("it is stored");
        home.wait_for_file("docs/device", "over").await;
        for number in 0..LATER_VERSIONS {
            save(&home, if number % 2 == 0 { DESK } else { PI }, &format!("put {number} 0")).await;
        }
        prune(&mut home, order).await;

        let kept = home.on(NAS).history("docs").await.expect("it exists");
        assert!(kept.len() < 15, "{order:?}: the versions are pruned: {kept:?}");
        for file in ["saved", "later", "returned", "deleted", "renamed", "device"] {
            let found = contents(&home, "docs", file).await;
            assert!(found.contains(&format!("work-{file}")), "{order:?}: {file} has {found:?}");
        }
        assert!(contents(&home, "docs", "returned").await.contains(&"over".to_owned()), "{order:?}");
        assert_eq!(contents(&home, "docs", "pi").await, ["final"], "{order:?}: a writer's own draft is pruned");
        let removed = try_run(&mut home, NAS, "ls --removed docs").await.expect("it is listed");
        assert!(!removed.contains("saved") && !removed.contains("renamed"), "{removed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_added_over_another_machines_can_be_restored() {
    let mut home = household().await;
    let work = home.save(DESK, "notes", "work").await;
    home.wait_for_file("notes/text", "work").await;
    home.check_out(PI, "notes").await;
    home.save(PI, "notes", "over").await;
    for number in 0..LATER_VERSIONS {
        home.check_out(DESK, "notes").await;
        home.write(DESK, &format!("notes/{number}"), "");
        home.add(DESK, "notes", json!({ "name": "notes" })).await;
    }
    assert!(home.on(NAS).history("notes").await.expect("it exists").iter().all(|version| version.cid != work));
    assert_eq!(contents(&home, "notes", "text").await, ["over", "work"]);
    run(&mut home, PI, "restore notes@1/text").await;
    home.wait_for_file("notes/text", "work").await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_file_is_kept_although_the_version_that_added_it_is_pruned_first() {
    let mut home = household().await;
    home.save(DESK, "notes", "work").await;
    home.wait_for_file("notes/text", "work").await;
    home.check_out(PI, "notes").await;
    home.write(PI, "notes/other", "");
    home.add(PI, "notes", json!({ "name": "notes" })).await;
    home.save(PI, "notes", "over").await;
    home.wait_for_file("notes/text", "over").await;
    home.machines.kill(PI).await;
    for number in 0..LATER_VERSIONS {
        home.check_out(DESK, "notes").await;
        home.write(DESK, &format!("notes/{number}"), "");
        home.add(DESK, "notes", json!({ "name": "notes" })).await;
    }
    home.machines.start(PI).await;
    home.settled().await;
    prune(&mut home, [DESK, PI]).await;
    assert_eq!(contents(&home, "notes", "text").await, ["over", "work"]);
}

/// Stores a file through WebDAV on the desk, in a version of its own.
async fn upload(home: &Household, login: Login<'_>, name: &str, path: &str, text: &str) {
    let client = home.on(DESK);
    client.http(login, &format!("PUT /dav/{name}/{path}"), text.to_owned()).await.expect("it is stored");
    client.node.fs().writer().published(name).await.expect("it is published");
}

#[tokio::test(start_paused = true)]
async fn a_devices_file_in_a_stored_folder_is_kept_whoever_replaces_it() {
    let mut home = household().await;
    let [phone, tablet] = [(); 2].map(|()| home.on(DESK).new_device(&[], false).1);
    // Each replacement has its own folder, so that no snapshot serves two of them.
    let names = ["by-device", "by-drive", "by-add", "moved"];
    for name in ["by-device", "by-drive", "by-add", "inbox"] {
        home.save(DESK, name, "first").await;
        upload(&home, Login::App(&phone), name, "text", "work").await;
    }
    home.save(DESK, "moved", "first").await;
    run(&mut home, DESK, "mv --force inbox/text moved/text").await;
    home.restart_with(DESK, |_| {}).await;
    upload(&home, Login::App(&tablet), "by-device", "text", "over").await;
    for name in ["by-drive", "moved"] {
        upload(&home, Login::Drive, name, "text", "over").await;
    }
    home.check_out(DESK, "by-add").await;
    home.save(DESK, "by-add", "over").await;
    for name in names {
        for text in ["draft", "final"] {
            upload(&home, Login::Drive, name, "own", text).await;
        }
        for number in 0..LATER_VERSIONS {
            upload(&home, Login::Drive, name, &number.to_string(), "later").await;
        }
    }
    prune(&mut home, [DESK, PI]).await;

    for name in names {
        let found = contents(&home, name, "text").await;
        assert!(found.contains(&"work".to_owned()), "{name} has {found:?}");
        assert_eq!(contents(&home, name, "own").await, ["final"], "{name}: a writer's own draft is pruned");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "CI runs it"]
async fn a_busy_file_displaces_no_replaced_content() {
    for is_command in [false, true] {
        let home = Household::found_with(1, |settings| settings.trash_period = 30 * 24 * HOUR).await;
        let client = home.on(NAS);
        let write = async |path: &str, text: &str| {
            if is_command {
                return home.put(NAS, path, text).await;
            }
            client.http(Login::Drive, &format!("PUT /dav/{path}"), text.to_owned()).await.expect("it is stored");
            client.node.fs().writer().published("docs").await.expect("it is published");
        };
        home.save(NAS, "docs", "first").await;
        for text in ["morning", "noon"] {
            write("docs/letter", text).await;
        }
        for line in 0..MAX_VERSIONS + 10 {
            write("docs/log", &line.to_string()).await;
        }
        assert_eq!(contents(&home, "docs", "letter").await, ["noon", "morning"], "{is_command}");
        // Each command's replacement stays for the trash period. A drive's busy file has only the latest versions.
        assert_eq!(client.cat("docs@4/log").await.ok().as_deref(), is_command.then_some("0"));
    }
}
