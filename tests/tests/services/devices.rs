//! Tests that a limited login cannot change top-level folders, fill the store, or damage other users' files or the
//! history.

use std::time::Duration;

use p2p_node::api::commands::sync::SyncStartRequest;
use p2p_tests::process::tree::incompressible_text;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    client::{Answer, Client, Login},
    household::{DESK, Household, NAS, until},
};

/// A time after which every pending write has been published.
pub const PUBLISHED: Duration = Duration::from_secs(10);

/// Starts `count` machines. `nas` syncs `School` as a two-way folder, and has added `Taxes`.
pub async fn with_school(count: usize, essays: usize) -> Household {
    let home = Household::found(count).await;
    for number in 0..essays {
        home.write(NAS, &format!("School/essays/{number}"), &format!("essay {number}"));
    }
    let path = home.machines.home(NAS, "School");
    let request = json!({ "path": path, "options": {}, "two_way": true, "confirm": false, "replace": false });
    home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
    home.save(NAS, "Taxes", "income").await;
    home
}

/// Creates a device login with the limits in `scope`, and returns its cookie and its password.
pub fn device(client: &Client, label: &str, scope: Value) -> (String, String) {
    client.new_device_with(label, serde_json::from_value(scope).expect("a scope"))
}

pub fn status<T>(answer: Answer<T>) -> u16 {
    answer.map_or_else(|why| why.status.expect("an answer"), |_| 200)
}

pub async fn send(client: &Client, password: &str, path: &str, bytes: usize) -> u16 {
    status(client.http(Login::App(password), &format!("PUT /dav/{path}"), incompressible_text(path, bytes)).await)
}

#[tokio::test(start_paused = true)]
async fn top_folder_is_neither_removed_nor_moved() {
    let home = with_school(1, 1).await;
    let nas = home.on(NAS);
    let (phone, app) = nas.new_device(&["School", "Taxes", "New"], false);
    for line in [
        "DELETE /dav/School",
        "MOVE /dav/Taxes /dav/New",
        "MOVE /dav/Taxes /dav/School/t",
        "DELETE /remote.php/webdav/Taxes",
    ] {
        assert_eq!(status(nas.http(Login::App(&app), line, "").await), 403, "{line}");
    }
    for (route, body) in [
        ("rm", json!({ "references": ["Taxes"] })),
        ("mv", json!({ "sources": ["Taxes"], "destination": "New" })),
        ("mv", json!({ "sources": ["Taxes"], "destination": "School/" })),
    ] {
        assert_eq!(
            status(nas.http(Login::Phone(&phone), &format!("POST /api/v1/{route}"), body.to_string()).await),
            403
        );
    }
    assert_eq!([nas.ls().await.len(), nas.tree("School").await.unwrap().len()], [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn quota_counts_replaced_files_copies_and_uploads_and_outlasts_a_restart() {
    let mut home = with_school(1, 1).await;
    let nas = home.on(NAS);
    let (phone, app) = device(&nas, "laptop", json!({ "only": ["School"], "quota": 100_000 }));
    for (bytes, expected) in [(40_000, 200), (70_000, 507), (40_000, 200), (40_000, 507)] {
        assert_eq!(send(&nas, &app, "School/a", bytes).await, expected);
    }
    assert_eq!(status(nas.http(Login::App(&app), "COPY /dav/School/a /dav/School/b", "").await), 507);
    for fits in [true, false] {
        let line = "PUT /api/v1/uploads/1?into=School&path=up&size=60000";
        assert_eq!(nas.http(Login::Phone(&phone), line, vec![1; 60_000]).await.is_ok(), fits);
        nas.http(Login::Phone(&phone), "POST /api/v1/uploads", r#"{"into":"School","ids":["1"]}"#).await.unwrap();
    }
    home.restart_with(NAS, |_| {}).await;
    let nas = home.on(NAS);
    nas.http(Login::App(&app), "DELETE /dav/School/a", "").await.expect("that needs no room");
    assert_eq!([send(&nas, &app, "School/c", 30_000).await, send(&nas, &app, "School/c", 10_000).await], [507, 200]);
}

#[tokio::test(start_paused = true)]
async fn history_names_the_device_and_keeps_what_it_replaces_of_another() {
    let home = with_school(2, 1).await;
    let nas = home.on(NAS);
    let [one, two] = ["one", "two"].map(|label| device(&nas, label, json!({ "only": ["School"] })).1);
    let put = async |password: &str, file: &str, text: &str| {
        nas.http(Login::App(password), &format!("PUT /dav/School/{file}"), text.to_owned())
            .await
            .expect("it is stored");
    };
    put(&one, "IMG_0001.JPG", "first steps").await;
    let look = async |file: &str| nas.http(Login::App(&two), &format!("GET /dav/School/{file}"), "").await.expect(file);
    look("IMG_0001.JPG").await;
    put(&two, "IMG_0001.JPG", "a sandwich").await;
    home.wait_for_file("School/IMG_0001.JPG", "a sandwich").await;
    let devices = async |reference| {
        let history = home.on(DESK).history(reference).await.expect("it has one");
        Vec::from_iter(history.into_iter().map(|line| line.device.unwrap_or_default()))
    };
    assert_eq!(devices("School/IMG_0001.JPG").await, ["two", "one"]);
    assert_eq!(devices("School").await, ["two", "one", ""]);
    let kept = || Some(nas.node.services().catalogue.snapshot_before_deletion("School")?.shown_number());
    assert_eq!(kept(), Some(2));
    put(&two, "IMG_0001.JPG", "its own, again").await;
    sleep(PUBLISHED).await;
    assert_eq!(kept(), Some(2));

    for number in 0..20 {
        put([&one, &two][number % 2], &number.to_string(), &format!("photo {number}")).await;
    }
    look("0").await;
    put(&two, "0", "in its place").await;
    home.wait_for_file("School/0", "in its place").await;
    assert_eq!(devices("School/0").await, ["two", "one or two"]);
    assert_eq!(kept(), Some(5));
}

/// Each case is a list of requests by the logins `one` and `two` or with the shared password, and the files afterwards.
/// `a` stands for the file, and `a!one` for its conflicted copy that is named after `one`.
#[tokio::test(start_paused = true)]
async fn a_write_replaces_only_what_its_login_has_seen() {
    const CHUNKED: &str = "two MKCOL ^/u; two PUT ^/u/1 2; two MOVE ^/u/.file ~/a";
    let cases = [
        ("one PUT ~/a 1; two PUT ~/a 2", "a!one=1 a=2"),
        ("one PUT ~/a 1; restart; two PUT ~/a 2; one PUT ~/a 3", "a!one=1 a!two=2 a=3"),
        ("one PUT ~/a 1; two HEAD ~/a; two PROPFIND ~/a; two PUT ~/a; two PUT ~/a 2", "a!one=1 a=2"),
        (&format!("one PUT ~/a 1; {CHUNKED}"), "a!one=1 a=2"),
        ("one PUT ~/a 1; two PUT ~/b 2; two MOVE ~/b ~/a", "a!one=1 a=2"),
        ("shared PUT ~/a 1; two PUT ~/a 2", "a!nas=1 a=2"),
        ("one PUT ~/a 1; two GET ~/a; one PUT ~/a 3; two PUT ~/a 2", "a!one=3 a=2"),
        ("one PUT ~/a 1; two GET ~/a; restart; two PUT ~/a 2", "a=2"),
        ("one PUT ~/a 1; restart; one PUT ~/a 2", "a=2"),
        ("one PUT ~/b 1; two GET ~/b; one MOVE ~/b ~/a; two PUT ~/a 2", "a=2"),
        ("one PUT ~/a 1; two PUT ~/a 1; two PUT ~/a 2", "a=2"),
        ("one PUT ~/a; two PUT ~/a 2", "a=2"),
        ("one PUT ~/a 1; two PUT ~/a 2; one PUT ~/a 1; two PUT ~/a 2", "a!one=1 a!two=2 a=2"),
        ("one PUT ~/a 1; shared PUT ~/a 2", "a=2"),
    ];
    let mut home = with_school(1, 1).await;
    let [one, two] = ["one", "two"].map(|label| device(&home.on(NAS), label, json!({ "only": ["School", "Taxes"] })).1);
    for (number, (requests, expected)) in cases.into_iter().enumerate() {
        for folder in [format!("School/{number}"), format!("Taxes/{number}")] {
            home.on(NAS).http(Login::Drive, &format!("MKCOL /dav/{folder}"), "").await.expect("a folder");
            for request in requests.split("; ") {
                let Some((who, line)) = request.split_once(' ') else {
                    home.restart_with(NAS, |_| {}).await;
                    continue;
                };
                let (line, body) = line.rsplit_once(' ').filter(|(_, body)| body.len() == 1).unwrap_or((line, ""));
                let line = line.replace('~', &format!("/remote.php/dav/files/me/{folder}"));
                let line = line.replace('^', "/remote.php/dav/uploads/me");
                let login = match who {
                    "one" => Login::App(&one),
                    "two" => Login::App(&two),
                    _ => Login::Drive,
                };
                // Each case has its own contents, because a login has seen a content wherever it is.
                let body = if body.is_empty() { String::new() } else { format!("{folder}:{body}") };
                home.on(NAS).http(login, &line, body).await.expect(request);
            }
            sleep(PUBLISHED).await;
            let files = home.on(NAS).tree(&folder).await.expect("it is readable");
            let shown = files.iter().map(|(name, content)| {
                let name = name.replace(" (conflicted copy ", "!");
                format!("{}={}", name.split(' ').next().unwrap(), content.rsplit(':').next().unwrap())
            });
            let mut shown = Vec::from_iter(shown);
            shown.sort();
            assert_eq!(shown.join(" "), expected, "{folder}: {requests}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_probe_is_no_read_and_a_new_mode_is_no_new_content() {
    let home = Household::found(1).await;
    home.sh(NAS, "put probed theirs");
    home.sync_with(NAS, json!({})).await.unwrap();
    let nas = home.on(NAS);
    let (_, app) = device(&nas, "phone", json!({ "only": ["docs"] }));
    nas.http(Login::App(&app), "PUT /dav/docs/own", "one").await.unwrap();
    until("it arrives", async || home.sh(NAS, "ls").contains("own")).await;
    home.sh(NAS, "chmod 600 own; touch -d 2020-01-01 own");
    home.sync_with(NAS, json!({})).await.unwrap();
    nas.http(Login::App(&app), "GET /dav/docs/probed bytes=0-1", "").await.unwrap();
    for file in ["own", "probed"] {
        nas.http(Login::App(&app), &format!("PUT /dav/docs/{file}"), "two").await.unwrap();
    }
    sleep(PUBLISHED).await;
    let mut contents = Vec::from_iter(nas.tree("docs").await.unwrap().into_values());
    contents.sort();
    assert_eq!(Vec::from_iter(contents.iter().map(|content| content.trim())), ["theirs", "two", "two"]);
}

#[tokio::test(start_paused = true)]
async fn simultaneous_uploads_to_one_path_are_all_kept() {
    let home = with_school(1, 1).await;
    let nas = home.on(NAS);
    let phones = ["1", "2", "3", "4"].map(|label| (label, device(&nas, label, json!({ "only": ["School"] })).1));
    let uploads = phones.iter().map(|(label, password)| nas.http(Login::App(password), "PUT /dav/School/a", *label));
    futures::future::try_join_all(uploads).await.expect("they are stored");
    sleep(PUBLISHED).await;
    let mut contents = Vec::from_iter(nas.tree("School").await.expect("it is readable").into_values());
    contents.sort();
    assert_eq!(contents, ["1", "2", "3", "4", "essay 0"]);
}

#[tokio::test(start_paused = true)]
async fn mass_rewrites_and_deletions_name_the_device_and_can_be_undone() {
    for (method, verb) in [("PUT", "rewritten"), ("DELETE", "deleted")] {
        let home = with_school(1, 60).await;
        let nas = home.on(NAS);
        let (_, app) = device(&nas, "the laptop", json!({ "only": ["School"] }));
        for number in 0..30 {
            nas.http(Login::App(&app), &format!("GET /dav/School/essays/{number}"), "").await.unwrap();
            nas.http(Login::App(&app), &format!("{method} /dav/School/essays/{number}"), "\0noise").await.unwrap();
            if number == 10 {
                sleep(PUBLISHED).await;
                assert_eq!(nas.status().await.notices, []);
            }
        }
        until("it is reported", async || !nas.status().await.notices.is_empty()).await;
        let message = nas.status().await.notices.remove(0).message;
        assert!(message.contains(&format!("30 files in School were {verb} by the laptop")), "{message}");
        assert!(message.contains("`p2p-node restore School@1`"), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn current_only_login_finds_nothing_of_the_past() {
    let home = with_school(1, 1).await;
    let nas = home.on(NAS);
    home.put(NAS, "Taxes/rash", "for the doctor").await;
    nas.share("Taxes@2/rash").await.unwrap();
    let cid = nas.history("Taxes").await.unwrap().remove(0).cid;
    home.rm(NAS, "Taxes/rash").await;
    for only in [json!(["Taxes"]), json!([])] {
        let (phone, app) = device(&nas, "tablet", json!({ "only": only, "current_only": true }));
        for reference in ["Taxes@2", "Taxes@2/rash", "nas/Taxes@2/rash", &cid] {
            for route in ["content/", "api/v1/browse?reference=", "api/v1/cat?offset=0&reference=", "api/v1/diff?old="]
            {
                assert_eq!(status(nas.http(Login::Phone(&phone), &format!("GET /{route}{reference}"), "").await), 403);
            }
            nas.http(Login::App(&app), &format!("GET /dav/{reference}"), "").await.expect_err(reference);
        }
        for route in ["ls-removed", "ls-removed-inside?reference=Taxes", "find?text=rash&removed=true", "shares"] {
            assert_eq!(nas.http(Login::Phone(&phone), &format!("GET /api/v1/{route}"), "").await.expect(route), "");
        }
        assert_eq!(
            status(nas.http(Login::Phone(&phone), "POST /api/v1/restore", r#"{"reference":"Taxes/rash"}"#).await),
            403
        );
        let history = nas.http(Login::Phone(&phone), "GET /api/v1/history?reference=Taxes", "").await.unwrap();
        assert_eq!(history.lines().count(), 1);
        for reference in ["Taxes/text", "Taxes@2/text"] {
            assert_eq!(
                nas.http(Login::Phone(&phone), &format!("GET /content/{reference}"), "").await.unwrap(),
                "income"
            );
        }
    }
}
