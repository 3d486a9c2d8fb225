//! Tests the behaviour that Nextcloud's phone apps need: HTTP statuses that make them retry, their default folders, and
//! access to files by id.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::advance;

use crate::{
    client::{Answer, Client, Login},
    devices::{device, status, with_school},
    household::{DESK, NAS},
};

const ANDROID: &str = "Mozilla/5.0 (Android) Nextcloud-android/3.35.0";
const IOS: &str = "Mozilla/5.0 (iOS) Nextcloud-iOS/7.1.0";
const DESKTOP: &str = "Mozilla/5.0 (Linux) mirall/3.16.7";

struct App {
    client: Client,
    password: String,
    agent: &'static str,
}

impl App {
    fn new(client: Client, agent: &'static str, scope: Value) -> Self {
        let (_, password) = device(&client, "phone", scope);
        Self { client, password, agent }
    }

    /// Sends a request as the app. In `line`, `~` stands for the root of the drive and `^` for the directory of
    /// multi-part uploads.
    async fn send(&self, line: &str, body: &str) -> Answer<String> {
        let line = line.replace('~', "/remote.php/dav/files/me").replace('^', "/remote.php/dav/uploads/me");
        let login = Login::Agent { password: &self.password, agent: self.agent };
        self.client.http(login, &line, body.to_owned()).await
    }

    async fn property(&self, path: &str, name: &str) -> String {
        let body = format!(
            "<d:propfind xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'><d:prop><{name}/></d:prop></d:propfind>"
        );
        let listing = self.send(&format!("PROPFIND ~/{path}"), &body).await.expect(path);
        let (_, rest) = listing.split_once(&format!("<{name}>")).expect(&listing);
        rest.split_once('<').expect("an end tag").0.to_owned()
    }

    async fn direct_link(&self, id: &str) -> Answer<String> {
        let body = self.send(&format!("POST /ocs/v2.php/apps/dav/api/v1/direct?fileId={id}"), "").await?;
        let body: Value = serde_json::from_str(&body).expect("JSON");
        Ok(body["ocs"]["data"]["url"].as_str().expect("a link").to_owned())
    }
}

#[tokio::test(start_paused = true)]
async fn temporary_refusal_has_the_status_after_which_each_app_retries() {
    let home = with_school(2, 1).await;
    home.on(DESK).http(Login::Drive, "PUT /dav/Taxes/text", "claimed").await.unwrap();
    home.wait_for_file("Taxes/text", "claimed").await;
    home.on(NAS).lock("School/essays/0").await.unwrap();
    home.save(NAS, "Removed", "text").await;
    home.rm(NAS, "Removed").await;
    let scope = json!({ "only": ["School", "Taxes", "Removed"], "quota": 100 });
    let apps = [ANDROID, IOS, DESKTOP].map(|agent| App::new(home.on(NAS), agent, scope.clone()));
    for (reason, path, bytes, statuses) in [
        ("another machine's claim", "Taxes/a.jpg", 1, [503, 403, 403]),
        ("the quota", "School/a.jpg", 200, [503, 507, 507]),
        ("a lock", "School/essays/0", 1, [503, 423, 423]),
        ("a folder in the trash", "Removed/a.jpg", 1, [503, 500, 503]),
        ("no folder is chosen yet", "InstantUpload/a.jpg", 1, [503, 403, 403]),
        ("permanent: a protected file", "School/.p2pignore", 1, [403, 403, 403]),
        ("permanent: another folder", "Other/a.jpg", 1, [403, 403, 403]),
    ] {
        for (app, expected) in apps.iter().zip(statuses) {
            let sent = app.send(&format!("PUT ~/{path}"), &"x".repeat(bytes)).await;
            assert_eq!(status(sent), expected, "{reason}, for {}", app.agent);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn default_folder_of_each_app_is_the_only_folder_of_its_login() {
    let home = with_school(1, 1).await;
    let scope = json!({ "only": ["School"] });
    for (agent, default, foreign) in [(ANDROID, "InstantUpload", "Photos"), (IOS, "Photos", "InstantUpload")] {
        let app = App::new(home.on(NAS), agent, scope.clone());
        assert_eq!(status(app.send(&format!("MKCOL ~/{default}"), "").await), 405);
        app.send(&format!("PUT ~/{default}/a.jpg"), agent).await.unwrap();
        app.send("MKCOL ^/1", "").await.unwrap();
        app.send("PUT ^/1/1", agent).await.unwrap();
        app.send(&format!("MOVE ^/1/.file ~/{default}/b.mp4"), "").await.unwrap();
        for file in ["School/a.jpg", "School/b.mp4"] {
            assert_eq!(app.client.cat(file).await.unwrap(), agent);
        }
        for folder in [default, "School"] {
            let listing = app.send(&format!("PROPFIND ~/{folder}"), "").await.unwrap();
            assert!(listing.contains(&format!("/me/{folder}/a.jpg<")), "{listing}");
        }
        assert_eq!(status(app.send(&format!("DELETE ~/{default}"), "").await), 403);
        assert_eq!(status(app.send(&format!("PUT ~/{foreign}/a.jpg"), "x").await), 403);
    }
    // `Photos` is an alias only for phone apps. A desktop client that mirrored an empty `Photos` onto it would delete
    // everything.
    let desktop = App::new(home.on(NAS), DESKTOP, scope);
    assert_eq!(status(desktop.send("DELETE ~/Photos/a.jpg", "").await), 403);
}

#[tokio::test(start_paused = true)]
async fn refused_part_frees_the_quota_of_its_upload() {
    let home = with_school(1, 1).await;
    let app = App::new(home.on(NAS), ANDROID, json!({ "only": ["School"], "quota": 100 }));
    let bytes = "x".repeat(60);
    app.send("MKCOL ^/video", "").await.unwrap();
    app.send("PUT ^/video/1", &bytes).await.unwrap();
    assert_eq!(status(app.send("PUT ^/video/2", &bytes).await), 503);
    assert_eq!(status(app.send("MOVE ^/video/.file ~/School/video.mp4", "").await), 404);
    app.send("PUT ~/School/photo.jpg", &bytes).await.expect("it fits");
}

#[tokio::test(start_paused = true)]
async fn restart_changes_folder_tags_only_for_clients_that_use_ids() {
    let mut home = with_school(1, 1).await;
    let mut apps = [ANDROID, IOS, DESKTOP].map(|agent| App::new(home.on(NAS), agent, json!({ "only": ["Taxes"] })));
    let mut before = Vec::new();
    for app in &apps {
        before.push([app.property("", "d:getetag").await, app.property("Taxes", "d:getetag").await]);
    }
    home.restart_with(NAS, |_| {}).await;
    for (app, [top, folder]) in apps.iter_mut().zip(before) {
        app.client = home.on(NAS);
        assert_eq!(app.property("", "d:getetag").await == top, app.agent == DESKTOP);
        assert_eq!(app.property("Taxes", "d:getetag").await == folder, app.agent == DESKTOP);
    }
}

#[tokio::test(start_paused = true)]
async fn direct_link_needs_no_password_and_ends_with_time_or_with_its_login() {
    let home = with_school(1, 1).await;
    let app = App::new(home.on(NAS), IOS, json!({ "only": ["School"] }));
    app.send("PUT ~/School/a.mp4", "film").await.unwrap();
    let id = app.property("School/a.mp4", "oc:fileid").await;
    let play = async |link: &str| app.client.http(Login::Friend, &format!("GET {link}"), "").await;

    let stranger = App::new(home.on(NAS), IOS, json!({ "only": ["Taxes"] }));
    assert_eq!(status(stranger.direct_link(&id).await), 404);
    let link = app.direct_link(&id).await.unwrap();
    assert_eq!(play(&link).await.unwrap(), "film");
    assert_eq!(status(play(&format!("{link}0")).await), 404);
    advance(Duration::from_secs(8 * 3600)).await;
    assert_eq!(status(play(&link).await), 404);

    let link = app.direct_link(&id).await.unwrap();
    assert_eq!(play(&link).await.unwrap(), "film");
    app.client.node.logins().end(None).unwrap();
    assert_eq!(status(play(&link).await), 404);
}
