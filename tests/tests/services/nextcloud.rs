//! Tests the behaviour that Nextcloud clients rely on: ETags, listings that are never incomplete, multi-part uploads,
//! and the login page.

use std::time::Duration;

use p2p_node::api::commands::conflicts::{ConflictsRequest, ResolveConflictRequest};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    client::{Answer, Client, Login},
    devices::{PUBLISHED, device, status, with_school},
    household::{DESK, NAS, until},
    machines::files_below,
};

const FILES: &str = "/remote.php/dav/files/me";
const UPLOADS: &str = "/remote.php/dav/uploads/me";

struct SyncClient(Client, String);

impl SyncClient {
    fn new(client: Client, scope: Value) -> Self {
        let (_, password) = device(&client, "laptop", scope);
        Self(client, password)
    }

    async fn send(&self, line: &str, body: &str) -> Answer<String> {
        let login = Login::Agent { password: &self.1, agent: "Mozilla/5.0 (Linux) mirall/3.16.7" };
        self.0.http(login, &line.replace('~', FILES).replace('^', UPLOADS), body.to_owned()).await
    }

    /// Returns a property of a folder and of each of its entries.
    async fn list(&self, folder: &str, property: &str) -> Vec<String> {
        let body = format!(
            "<d:propfind xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'><d:prop><{property}/></d:prop></d:propfind>"
        );
        let answer = self.send(&format!("PROPFIND ~/{folder}"), &body).await.expect(folder);
        answer
            .split(&format!("<{property}>"))
            .skip(1)
            .filter_map(|rest| Some(rest.split_once("</")?.0.to_owned()))
            .collect()
    }

    /// Returns the ETags of the root, `School`, `Taxes` and `School/essays`.
    async fn tags(&self) -> Vec<String> {
        [&self.list("", "d:getetag").await[..], &self.list("School", "d:getetag").await[1..]].concat()
    }
}

#[tokio::test(start_paused = true)]
async fn tags_change_with_all_below_them_and_do_not_come_back_after_an_undone_write() {
    let mut home = with_school(2, 1).await;
    let mut guest = SyncClient::new(home.on(NAS), json!({}));
    let first = guest.tags().await;
    let changed = |old: &[String], new: &[String]| Vec::from_iter(old.iter().zip(new).map(|(old, new)| old != new));
    assert_eq!(guest.tags().await, first);
    assert_eq!(guest.list("School", "d:getetag").await[0], first[1]);
    for text in ["in the journal", "that too"] {
        let before = guest.tags().await;
        home.on(NAS).http(Login::Drive, "PUT /dav/School/essays/1", text).await.unwrap();
        assert_eq!(changed(&before, &guest.tags().await), [true, true, false, true]);
    }
    guest.send("PUT ~/School/essays/0", "noise").await.unwrap();
    sleep(PUBLISHED).await;
    home.restore(DESK, "School@1").await;
    home.wait_for_file("School/essays/0", "essay 0").await;
    assert_eq!(changed(&first, &guest.tags().await), [true, true, false, true]);
    home.restart_with(NAS, |_| {}).await;
    guest.0 = home.on(NAS);
    assert_ne!(guest.tags().await[3], first[3]);

    let elsewhere = SyncClient::new(home.on(DESK), json!({}));
    let ids = guest.list("School/essays", "oc:fileid").await;
    assert_eq!(elsewhere.list("School/essays", "oc:fileid").await, ids);
    assert!(ids[0] != ids[1] && ids.iter().all(|id| id.parse::<u64>().unwrap() < 1 << 53));
}

#[tokio::test(start_paused = true)]
async fn every_folder_offers_uploads_and_a_read_only_one_refuses_them_with_403() {
    let home = with_school(2, 1).await;
    home.put(NAS, "School/.p2pignore", "*.tmp").await;
    home.put(NAS, "School/.git/HEAD", "ref").await;
    let guest = SyncClient::new(home.on(NAS), json!({ "only": ["School", "Taxes"] }));
    assert_eq!(guest.list("School", "oc:permissions").await, ["GCK", "GCK", "G", "GDNVCK"]);
    assert_eq!(guest.list("Taxes", "oc:permissions").await, ["GCK", "GDNVW"]);
    home.on(DESK).http(Login::Drive, "PUT /dav/Taxes/text", "abc").await.unwrap();
    home.wait_for_file("Taxes/text", "abc").await;
    assert_eq!(guest.list("Taxes", "oc:permissions").await, ["GCK", "G"]);
    assert_eq!(status(guest.send("PUT ~/Taxes/text", "mine").await), 403);
    // The expected checksum is the SHA-1 test vector of FIPS 180-2, A.1.
    assert_eq!(
        guest.list("Taxes/text", "oc:checksums").await,
        ["<oc:checksum>SHA1:a9993e364706816aba3e25717850c26c9cd0d89d"]
    );
    let reader = SyncClient::new(home.on(NAS), json!({ "read_only": true }));
    assert_eq!(reader.list("School", "oc:permissions").await, ["GCK", "GCK", "G", "GCK"]);
    assert_eq!(status(reader.send("MKCOL ^/1", "").await), 403);

    let read_only_folders =
        [(&guest, ""), (&guest, "Taxes/"), (&guest, "School/.git/"), (&reader, ""), (&reader, "School/essays/")];
    for (client, folder) in read_only_folders {
        assert_eq!(client.list(folder, "oc:permissions").await[0], "GCK", "{folder}");
        for (method, body) in [("PUT", "mine"), ("MKCOL", "")] {
            assert_eq!(status(client.send(&format!("{method} ~/{folder}new"), body).await), 403, "{method} {folder}");
        }
    }
    let member = SyncClient::new(home.on(NAS), json!({}));
    assert_eq!(member.list("", "oc:permissions").await, ["GCK"; 3]);
    assert_eq!(status(member.send("PUT ~/new", "mine").await), 403);
}

#[tokio::test(start_paused = true)]
async fn unreadable_or_removed_folder_stays_listed_and_answers_503() {
    let mut home = with_school(1, 1).await;
    home.put(NAS, "Taxes/a-telling-name", "text").await;
    home.machines.store(NAS).damage(b"a-telling-name");
    home.restart_with(NAS, |_| {}).await;
    home.rm(NAS, "School").await;
    let guest = SyncClient::new(home.on(NAS), json!({ "only": ["School", "Taxes"] }));
    assert_eq!(guest.list("", "d:displayname").await, ["", "Taxes", "School"]);
    for line in
        ["PROPFIND ~/Taxes", "PROPFIND ~/School", "PROPFIND ~/School/essays", "MKCOL ~/School", "PUT ~/School/a"]
    {
        assert_eq!(status(guest.send(line, "").await), 503, "{line}");
    }
    home.restore(NAS, "School").await;
    assert_eq!(guest.list("School", "d:displayname").await, ["School", "essays"]);
}

#[tokio::test(start_paused = true)]
async fn restored_machine_lists_nothing_before_it_has_the_others_news() {
    let mut home = with_school(2, 1).await;
    let mut guest = SyncClient::new(home.on(DESK), json!({ "only": ["Taxes"] }));
    let image = home.machines.image(DESK);
    guest.send("PUT ~/Taxes/new", "new").await.unwrap();
    home.wait_for_file("Taxes/new", "new").await;
    home.machines.replace_disk(DESK, image).await;
    home.machines.start(DESK).await;
    guest.0 = home.on(DESK);
    until("it lists", async || match guest.send("PROPFIND ~/Taxes", "").await {
        Ok(listing) if listing.contains("Taxes/new") => true,
        Err(why) if why.status == Some(503) => false,
        wrong => panic!("{wrong:?}"),
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn uploaded_conflict_copy_is_listed_and_resolved_in_both_kinds_of_name() {
    let home = with_school(1, 1).await;
    let guest = SyncClient::new(home.on(NAS), json!({}));
    let conflicts = async || guest.0.command::<ConflictsRequest>(json!({})).await.unwrap();
    for file in ["School/essays/0", "Taxes/text"] {
        guest
            .send(&format!("PUT ~/{file}%20(conflicted%20copy%20laptop%202026-05-03%20101500)"), "mine")
            .await
            .unwrap();
        guest.send(&format!("PUT ~/{file}%20(conflicted%20copy%20of%20nothing%20in%20particular)"), "x").await.unwrap();
        let listed = conflicts().await;
        assert!(listed.len() == 1 && file.ends_with(&listed[0].path) && listed[0].copies.len() == 1, "{listed:?}");
        guest.0.command::<ResolveConflictRequest>(json!({ "reference": file, "keep": "laptop" })).await.unwrap();
        assert_eq!(guest.0.cat(file).await.unwrap(), "mine");
        assert_eq!(conflicts().await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn parts_are_sealed_private_counted_and_end_after_a_day() {
    let home = with_school(1, 1).await;
    let guest = SyncClient::new(home.on(NAS), json!({ "only": ["School"], "quota": 100 }));
    let other = SyncClient::new(home.on(NAS), json!({}));
    let on_disk = || files_below(&guest.0.node.data_dir().join("uploads"));
    guest.send("MKCOL ^/a", "").await.unwrap();
    for number in (1..=10).rev() {
        assert_eq!(status(guest.send("MOVE ^/a/.file ~/School/big", "").await), 400, "a part is missing");
        guest.send(&format!("PUT ^/a/{number}"), &format!("part {number:2}")).await.unwrap();
    }
    assert!(on_disk().len() == 10 && on_disk().iter().all(|file| !std::fs::read(file).unwrap().starts_with(b"part")));
    assert_eq!(status(other.send("MOVE ^/a/.file ~/School/big", "").await), 404);
    assert_eq!(status(guest.send("PUT ~/School/small", &"x".repeat(40)).await), 507);
    for refused in ["Taxes/big", "School/.p2pignore"] {
        assert_eq!(status(guest.send(&format!("MOVE ^/a/.file ~/{refused}"), "").await), 403);
    }
    guest.send("MOVE ^/a/.file ~/School/big", "").await.unwrap();
    assert!(guest.0.cat("School/big").await.unwrap().ends_with("part  9part 10") && on_disk().is_empty());

    guest.send("MKCOL ^/b", "").await.unwrap();
    assert_eq!(status(guest.send("PUT ^/b/1", &"x".repeat(40)).await), 507);
    guest.send("MKCOL ^/b", "").await.expect("the refusal has ended the upload");
    guest.send("PUT ^/b/1", "forgotten").await.unwrap();
    tokio::time::advance(Duration::from_secs(24 * 3600)).await;
    until("the part is deleted", async || on_disk().is_empty()).await;
    assert_eq!(status(guest.send("PUT ^/b/2", "late").await), 404);
}

#[tokio::test(start_paused = true)]
async fn login_page_hands_a_devices_password_over_once() {
    let home = with_school(1, 1).await;
    let SyncClient(nas, password) = SyncClient::new(home.on(NAS), json!({ "only": ["School"] }));
    let post = async |path: &str, form: String| nas.http(Login::Friend, &format!("POST {path}"), form).await;
    let begin = async || {
        let flow: Value = serde_json::from_str(&post("/index.php/login/v2", String::new()).await.unwrap()).unwrap();
        [&flow["login"], &flow["poll"]["token"]].map(|text| text.as_str().unwrap().to_owned())
    };
    let poll = async |token: &str| post("/index.php/login/v2/poll", format!("token={token}")).await;
    let [page, token] = begin().await;
    for wrong in ["wrong", &nas.access().token] {
        assert_eq!(status(post(&page, format!("password={wrong}")).await), 403);
        assert_eq!(status(poll(&token).await), 404);
    }
    assert_eq!(status(post(&page, "x".repeat(5000)).await), 413);
    post(&page, format!("password=+{}", password.to_uppercase())).await.unwrap();
    assert_eq!(status(poll(page.rsplit('/').next().unwrap()).await), 404);
    assert!(poll(&token).await.unwrap().contains(&password));
    assert_eq!(status(poll(&token).await), 404);

    let [oldest, _] = begin().await;
    for _ in 0..40 {
        begin().await;
    }
    assert_eq!(status(post(&oldest, format!("password={password}")).await), 404);
    let [newest, _] = begin().await;
    sleep(Duration::from_secs(600)).await;
    assert_eq!(status(post(&newest, format!("password={password}")).await), 404);
}

#[tokio::test(start_paused = true)]
async fn name_stays_listed_while_it_gets_new_versions() {
    let home = with_school(1, 1).await;
    let list = async |scope| {
        let guest = SyncClient::new(home.on(NAS), scope);
        for _ in 0..150 {
            let listing = guest.send("PROPFIND ~/", "").await.expect("it is listed");
            assert!(listing.contains("School"), "{listing}");
        }
    };
    let write = async {
        for number in 0..10 {
            home.put(NAS, "School/busy", &number.to_string()).await;
        }
    };
    tokio::join!(list(json!({})), list(json!({ "only": ["School"] })), write);
}
