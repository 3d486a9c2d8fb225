//! Tests logins and passwords that are limited to some names, or are read-only.

use std::{fs, ops::Range, time::Duration};

use p2p_node::{cluster::date::since_epoch, daemon::identity::scope::LoginScope};
use serde_json::json;
use tokio::time::advance;

use crate::{
    advice::{run, try_run, with_date},
    client::{Client, Login},
    household::{DESK, Household, NAS, until},
    machines::Machine,
};

async fn assert_refused(client: &Client, login: Login<'_>, line: &str, body: impl ToString) {
    let body = body.to_string();
    let failure = client.http(login, line, body.clone()).await.expect_err(&format!("{line} {body}"));
    assert_eq!(failure.status, Some(403), "{failure:?} for {body}");
}

/// Stores `Photos` and `Secret`, each with a deleted file and a link. Returns the CID of `Secret`.
async fn two_folders(home: &Household) -> String {
    let mut cid = String::new();
    for name in ["Photos", "Secret"] {
        cid = home.save(NAS, name, name).await;
        home.put(NAS, &format!("{name}/old"), "old").await;
        home.rm(NAS, &format!("{name}/old")).await;
        home.put(NAS, &format!("{name}/a.jpg"), "photo").await;
        home.on(NAS).share(name).await.expect("it is shared");
    }
    cid
}

#[tokio::test(start_paused = true)]
async fn no_spelling_of_a_reference_leads_outside() {
    let home = Household::found(2).await;
    let cid = two_folders(&home).await;
    // Create ambiguous entries: a name that looks like a version, a name that looks like a machine label, and unnamed
    // content whose label is an allowed name.
    home.save(NAS, "Photos@1", "Secret").await;
    home.save(NAS, "nas", "own").await;
    home.write(NAS, "Later/text", "unnamed");
    home.add(NAS, "Later", json!({})).await;
    let client = home.on(NAS);
    let (secret, _) = client.new_device(&["Photos", "nas", "Later"], false);
    let phone = Login::Phone(&secret);
    let peer = client.status().await.peer_id;
    for own in ["Photos", "Photos@2", "Photos@latest", "Photos@today", &format!("{peer}/Photos@3")] {
        assert_eq!(client.http(phone, &format!("GET /content/{own}/text"), "").await.expect(own), "Photos");
    }
    assert!(!client.http(phone, "GET /api/v1/ls", "").await.expect("a list").contains("Later"));
    let outside = format!(
        "Secret Secret@1 Nothing Photos@1 Later nas/Secret {peer}/Secret Photos/../Secret 'Secret' {cid} ipfs://{cid} \
         Photos/ipfs/../../{cid} http://nas/dav/Secret"
    );
    for reference in outside.split(' ') {
        let reads = ["browse?", "cat?offset=0&", "conflicts?", "find?text=t&", "history?", "ls-inside?"];
        for route in reads.into_iter().chain(["ls-removed-inside?", "stat?", "export?", "du?", "others?"]) {
            assert_refused(&client, phone, &format!("GET /api/v1/{route}reference={reference}"), "").await;
        }
        for start in ["content/", "thumbnail/", "ipfs/", "api/v1/diff?old=", "api/v1/diff?old=Photos&new="] {
            assert_refused(&client, phone, &format!("GET /{start}{reference}"), "").await;
        }
        assert_refused(&client, phone, &format!("PUT /api/v1/uploads/1?path=a&size=1&into={reference}"), "a").await;
        for (route, body) in [
            ("history?reference=Photos", json!({ "reference": reference })),
            ("share", json!({ "reference": reference })),
            ("resolve-conflict", json!({ "reference": reference, "keep_both": true })),
            ("restore", json!({ "reference": reference })),
            ("restore-paths", json!({ "references": ["Photos/old", format!("{reference}/old")] })),
            ("rm", json!({ "references": ["Photos/text", reference] })),
            ("mkdir", json!({ "references": [reference] })),
            ("mv", json!({ "sources": [reference], "destination": "Photos" })),
            ("mv", json!({ "sources": ["Photos"], "destination": reference })),
            ("zip", json!({ "reference": reference })),
            ("zip", json!({ "names": ["Photos", reference] })),
            ("uploads", json!({ "into": reference, "folders": ["new"] })),
            ("copy-version", json!({ "reference": reference, "name": "Later" })),
        ] {
            assert_refused(&client, phone, &format!("POST /api/v1/{route}"), body).await;
        }
    }
    // The machine `desk` has no version of `Photos`, so this reference would create a new name `desk`.
    assert_refused(&client, phone, "POST /api/v1/mkdir", json!({"references": ["desk/Photos"], "parents": true})).await;
    assert_refused(&client, phone, "PUT /api/v1/uploads/1?path=Secret&size=1", "a").await;
    assert_refused(&client, phone, "POST /api/v1/rm", json!({ "references": ["Photos"], "now": true })).await;
}

#[tokio::test(start_paused = true)]
async fn no_list_names_another_folder() {
    let home = Household::found(1).await;
    two_folders(&home).await;
    home.save(NAS, "Secret too", "removed").await;
    home.rm(NAS, "Secret too").await;
    let client = home.on(NAS);
    let (secret, password) = client.new_device(&["Photos"], false);
    let (other, _) = client.new_device(&["Secret"], false);
    let lists = [
        "ls",
        "find?text=t&limit=1",
        "find?text=old&removed=true",
        "ls-removed?paths=true",
        "photos",
        "shares",
        "logins",
    ];
    for (secret, own, foreign) in [(&secret, "Photos", "Secret"), (&other, "Secret", "Photos")] {
        for list in lists {
            let lines = client.http(Login::Phone(secret), &format!("GET /api/v1/{list}"), "").await.expect(list);
            assert!(lines.contains(own) && !lines.contains(foreign) && !lines.contains(" too"), "{list}: {lines}");
        }
    }
    let phone = Login::Phone(&secret);
    // The `/live` and `/watch` streams never end, so they are tested with real daemons instead.
    for route in client.routes().iter().filter(|route| !route.ends_with("/live") && !route.ends_with("/watch")) {
        let line = format!("GET {}?name=Secret", route.replace(['{', '*', '}'], ""));
        let answer = client.http(phone, &line, "").await.unwrap_or_default();
        assert!(!answer.contains("Secret"), "{route}: {answer}");
    }
    let top = client.http(Login::App(&password), "PROPFIND /dav/", "").await.expect("a list");
    assert!(top.contains("Photos") && !top.contains("Secret"), "{top}");
    for link in client.node.list_shares().await {
        let stopped = client.http(phone, "POST /api/v1/share-stop", json!({ "id": link.id }).to_string()).await;
        assert_eq!(stopped.is_ok(), link.reference == "Photos");
    }
}

#[tokio::test(start_paused = true)]
async fn password_keeps_its_limits_over_a_restart_and_a_rename() {
    let mut home = Household::found(2).await;
    two_folders(&home).await;
    let (_, writer) = home.on(NAS).new_device(&["Photos", "Bu\u{308}ro"], false);
    let (_, reader) = home.on(NAS).new_device(&[], true);
    home.restart_with(NAS, |_| ()).await;
    let client = home.on(NAS);
    for line in ["MKCOL /dav/B%C3%BCro", "COPY /dav/Photos/text /dav/B%C3%BCro/text"] {
        client.http(Login::App(&writer), line, "").await.expect(line);
    }
    home.wait_for_file("Büro/text", "Photos").await;
    for line in [
        "GET /dav/Secret/text",
        "PROPFIND /dav/Secret",
        "PUT /dav/Secret/new",
        "MKCOL /dav/New",
        "MKCOL /dav/Photos@9",
        "COPY /dav/Secret/text /dav/Photos/new",
        "COPY /dav/Photos/text /dav/Secret/text",
        "MOVE /dav/Photos /dav/Mine",
    ] {
        assert_refused(&client, Login::App(&writer), line, "").await;
    }
    assert_eq!(client.http(Login::App(&reader), "GET /dav/Secret/text", "").await.expect("it reads"), "Secret");
    for method in ["PUT", "DELETE", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK", "PROPPATCH"] {
        assert_refused(&client, Login::App(&reader), &format!("{method} /dav/Photos/text /dav/Photos/new"), "").await;
    }
    let elsewhere = home.on(DESK).http(Login::App(&reader), "GET /dav/Photos/text", "").await;
    assert_eq!(elsewhere.expect_err("it is for one machine").status, Some(401));

    client.http(Login::Drive, "MOVE /dav/Photos /dav/Private", "").await.expect("it is renamed");
    for name in ["Photos", "Private"] {
        client.http(Login::App(&writer), &format!("GET /dav/{name}/text"), "").await.expect_err(name);
    }
}

async fn sync_school(home: &mut Household, machine: Machine) {
    let _may_be_alone = try_run(home, machine, "sync ~/School --two-way").await;
}

/// Returns the references under which a guest finds a file of `School`.
async fn found_by(guest: &str, client: &Client, file: &str) -> Vec<String> {
    let mut found = Vec::new();
    for reference in (1..40).map(|number| format!("School@{number}/{file}")) {
        if client.http(Login::Phone(guest), &format!("GET /content/{reference}"), "").await.is_ok() {
            found.push(reference);
        }
    }
    let trash = client.http(Login::Phone(guest), "GET /api/v1/ls-removed-inside?reference=School", "").await;
    found.extend(trash.expect("a list").contains(file).then(|| "the trash".to_owned()));
    found
}

#[test]
fn snapshots_and_the_trash_show_a_guest_only_what_descends_from_its_first_version() {
    with_date(async |date| {
        let mut home = Household::found_with(2, |settings| settings.trash_period = Duration::from_hours(240)).await;
        for file in ["letter", "sums", "draft"] {
            home.write(NAS, &format!("School/{file}"), file);
        }
        sync_school(&mut home, NAS).await;
        fs::create_dir_all(home.machines.home(DESK, "School")).expect("a new folder");
        sync_school(&mut home, DESK).await;
        home.machines.move_to(DESK, 1);
        fs::remove_file(home.machines.home(NAS, "School/letter")).expect("it exists");
        sync_school(&mut home, NAS).await;
        let grants = vec![home.on(NAS).node.fs().anchor_name("School").await.expect("it exists")];
        let scope = LoginScope { only: vec!["School".to_owned()], grants, ..LoginScope::default() };
        let (guest, _) = home.on(NAS).new_device_with("tablet", scope);
        assert!(!found_by(&guest, &home.on(NAS), "sums").await.is_empty());

        let work = async |home: &mut Household, saves: Range<u32>| {
            for number in saves {
                home.write(DESK, "School/sums", &"1".repeat(number as usize));
                sync_school(home, DESK).await;
            }
        };
        // The desk's versions have higher numbers than the guest's first, and still have the letter.
        work(&mut home, 1..4).await;
        home.machines.move_to(DESK, 0);
        until("they merge", async || !home.machines.home(DESK, "School/letter").exists()).await;
        work(&mut home, 4..6).await;
        fs::remove_file(home.machines.home(DESK, "School/draft")).expect("it exists");
        work(&mut home, 6..18).await;
        let later = since_epoch() + Duration::from_hours(48);
        advance(Duration::from_hours(48)).await;
        date.set(later);
        home.settled().await;
        work(&mut home, 18..19).await;
        let has_trash = async || !home.on(NAS).node.services().catalogue.trash_trees("School").is_empty();
        until("the versions are pruned", has_trash).await;

        assert_eq!(found_by(&guest, &home.on(NAS), "letter").await, [""; 0]);
        assert!(found_by(&guest, &home.on(NAS), "draft").await.contains(&"the trash".to_owned()));
    });
}

#[test]
fn a_rename_and_back_shows_a_guest_no_further_version() {
    for is_pruned in [false, true] {
        with_date(async |date| {
            let mut home = Household::found(2).await;
            home.write(NAS, "School/letter", "private");
            home.save(NAS, "School", "first").await;
            home.wait_for_file("School/text", "first").await;
            let next_days = async |home: &Household| {
                let later = since_epoch() + Duration::from_hours(48);
                advance(Duration::from_hours(48)).await;
                date.set(later);
                home.settled().await;
            };
            next_days(&home).await;
            home.machines.move_to(DESK, 1);
            home.rm(NAS, "School/letter").await;
            let grants = vec![home.on(NAS).node.fs().anchor_name("School").await.expect("it exists")];
            let scope = LoginScope { only: vec!["School".to_owned()], grants, ..LoginScope::default() };
            let (guest, _) = home.on(NAS).new_device_with("tablet", scope);
            assert!(!found_by(&guest, &home.on(NAS), "text").await.is_empty());

            // The desk's versions have higher numbers than the guest's first, and still have the letter.
            for number in 1..4 {
                home.put(DESK, "School/sums", &number.to_string()).await;
            }
            home.put(NAS, "School/text", "second").await;
            home.machines.move_to(DESK, 0);
            home.wait_for_file("School/sums", "3").await;
            home.wait_for_file("School/text", "second").await;
            if is_pruned {
                for number in 4..18 {
                    home.put(NAS, "School/sums", &number.to_string()).await;
                }
                next_days(&home).await;
                home.put(NAS, "School/sums", "18").await;
                let history = async || home.on(NAS).history("School").await.expect("it exists");
                until("it is pruned", async || history().await.iter().any(|line| line.snapshot)).await;
            }
            assert_eq!(found_by(&guest, &home.on(NAS), "letter").await, [""; 0], "pruned: {is_pruned}");

            for line in ["mv School College", "mv College School"] {
                run(&mut home, NAS, line).await;
                home.settled().await;
            }
            assert_eq!(found_by(&guest, &home.on(NAS), "letter").await, [""; 0], "pruned: {is_pruned}");
            assert!(!found_by(&guest, &home.on(NAS), "sums").await.is_empty(), "pruned: {is_pruned}");
        });
    }
}
