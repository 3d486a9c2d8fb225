//! Crosses every way to write or replace a private file with every way to read it back.

use std::{
    fs,
    io::Cursor,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
};

use axum::{
    body::{Body, to_bytes},
    http::{Request, header},
};
use p2p_node::api::commands::{edit::MvRequest, release::ReleaseRequest, restore::RestoreRequest};
use p2p_tests::nodes::mounted::Mounted;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use serde_json::{Value, json};

use crate::{
    client::Login,
    household::{DESK, Household, NAS, until},
};

#[derive(Clone, Copy, Debug)]
enum Store {
    Add,
    AddPreserved,
    AddEncrypted,
    TwoWay,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    None,
    AddInto,
    DrivePut,
    DriveMoveOver,
    DriveCopyOver,
    DriveBackUpAndPut,
    DriveBackUpAndMove,
    Upload,
    MountWrite,
    MoveAwayAndBack,
    MoveThroughOtherFolder,
    RemoveAndRestore,
}

const CHANGES: [Change; 12] = [
    Change::None,
    Change::AddInto,
    Change::DrivePut,
    Change::DriveMoveOver,
    Change::DriveCopyOver,
    Change::DriveBackUpAndPut,
    Change::DriveBackUpAndMove,
    Change::Upload,
    Change::MountWrite,
    Change::MoveAwayAndBack,
    Change::MoveThroughOtherFolder,
    Change::RemoveAndRestore,
];

async fn change(home: &Household, how: Change) {
    let (nas, name) = (home.on(NAS), format!("{how:?}"));
    let file = format!("docs/{name}");
    let dav = async |line: String, body: &'static str| drop(nas.http(Login::Drive, &line, body).await.unwrap());
    let mv = async |from: &str, to: &str| {
        nas.command::<MvRequest>(json!({ "sources": [from], "destination": to })).await.unwrap();
    };
    match how {
        Change::None => {}
        Change::AddInto => {
            fs::set_permissions(home.write(NAS, &name, "new"), fs::Permissions::from_mode(0o600)).unwrap();
            home.add(NAS, &name, json!({ "into": "docs" })).await;
        }
        Change::DrivePut => dav(format!("PUT /dav/{file}"), "new").await,
        Change::DriveMoveOver | Change::DriveCopyOver => {
            let method = if matches!(how, Change::DriveMoveOver) { "MOVE" } else { "COPY" };
            dav("PUT /dav/docs/draft".to_owned(), "new").await;
            dav(format!("{method} /dav/docs/draft /dav/{file}"), "").await;
        }
        Change::DriveBackUpAndPut => {
            dav(format!("MOVE /dav/{file} /dav/{file}~"), "").await;
            dav(format!("PUT /dav/{file}"), "new").await;
        }
        Change::DriveBackUpAndMove => {
            dav(format!("PUT /dav/{file}.tmp"), "new").await;
            dav(format!("MOVE /dav/{file} /dav/{file}.bak"), "").await;
            dav(format!("MOVE /dav/{file}.tmp /dav/{file}"), "").await;
        }
        Change::Upload => {
            let line = format!("PUT /api/v1/uploads/1?into=docs&path={name}&size=3");
            nas.http(Login::Dashboard, &line, "new").await.unwrap();
            let body = json!({ "into": "docs", "ids": ["1"], "taken": "replace" }).to_string();
            nas.http(Login::Dashboard, "POST /api/v1/uploads", body).await.unwrap();
        }
        Change::MountWrite => Mounted::on(&nas).await.write(&file, "new").await.unwrap(),
        Change::MoveAwayAndBack | Change::MoveThroughOtherFolder => {
            let away = if matches!(how, Change::MoveAwayAndBack) { "docs/away" } else { "other/away" };
            mv(&file, away).await;
            mv(away, &file).await;
        }
        Change::RemoveAndRestore => {
            home.rm(NAS, &file).await;
            nas.command::<RestoreRequest>(json!({ "reference": file })).await.unwrap();
        }
    }
}

async fn download(home: &Household, path: &str) -> Vec<u8> {
    let desk = home.on(DESK);
    let request = Request::get(path).header(header::HOST, "127.0.0.1:4280");
    let request = request.header(header::AUTHORIZATION, format!("Bearer {}", *desk.access().token));
    let response = desk.send(request.body(Body::empty()).unwrap()).await;
    assert!(response.status().is_success(), "{path}: {response:?}");
    to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()
}

fn modes_in(folder: &Path) -> Vec<(String, u32)> {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.metadata().unwrap().mode())).collect()
}

/// Returns, for each reader, the names and modes that it gives the files of `docs`.
async fn read_back(home: &Household) -> Vec<(&'static str, Vec<(String, u32)>)> {
    let desk = home.on(DESK);
    let [whole, single] = ["whole", "single"].map(|name| home.write(DESK, &format!("{name}/x"), "").with_file_name(""));
    desk.library().get("docs", &whole.join("docs")).await.unwrap();
    for name in CHANGES.map(|how| format!("{how:?}")) {
        desk.library().get(&format!("docs/{name}"), &single.join(name)).await.unwrap();
    }

    let zip = desk.http(Login::Dashboard, "POST /api/v1/zip", json!({ "reference": "docs" }).to_string()).await;
    let zip: Value = serde_json::from_str(&zip.unwrap()).unwrap();
    let zip = rawzip::ZipArchive::from_slice(download(home, zip["url"].as_str().unwrap()).await).unwrap();
    let in_zip = zip
        .entries()
        .map(Result::unwrap)
        .map(|entry| (String::from_utf8_lossy(entry.file_path().as_ref()).into_owned(), entry.mode().value()));
    let in_zip = in_zip.collect();

    let mut tar = tar::Archive::new(Cursor::new(download(home, "/content/docs?format=tar").await));
    let in_tar = tar.entries().unwrap().map(Result::unwrap);
    let in_tar = in_tar.map(|entry| (entry.path().unwrap().display().to_string(), entry.header().mode().unwrap()));
    let in_tar = in_tar.collect();

    home.sync_with(DESK, json!({ "yes": true })).await.unwrap();
    let synced = home.machines.home(DESK, "docs");
    until("the files arrive", async || CHANGES.iter().all(|how| synced.join(format!("{how:?}")).exists())).await;
    vec![
        ("get of the folder", modes_in(&whole.join("docs"))),
        ("get of the file", modes_in(&single)),
        ("ZIP", in_zip),
        ("tar", in_tar),
        ("a two-way folder", modes_in(&synced)),
    ]
}

#[tokio::test(start_paused = true)]
async fn no_writer_and_no_reader_widens_a_mode() {
    let mut wrong = Vec::new();
    for store in [Store::Add, Store::AddPreserved, Store::AddEncrypted, Store::TwoWay] {
        let home = Household::found(2).await;
        for how in CHANGES {
            home.sh(NAS, &format!("put {how:?} {how:?}; chmod 600 {how:?}"));
        }
        home.write(NAS, "other/text", "other");
        home.add(NAS, "other", json!({ "name": "other" })).await;
        let encrypt = matches!(store, Store::AddEncrypted).then_some("random");
        if matches!(store, Store::TwoWay) {
            home.sync_with(NAS, json!({})).await.unwrap();
        } else {
            let preserve = matches!(store, Store::AddPreserved);
            home.add(NAS, "docs", json!({ "name": "docs", "preserve": preserve, "encrypt": encrypt })).await;
        }
        // A file cannot move between folders with different keys.
        for how in CHANGES.into_iter().filter(|how| encrypt.is_none() || !matches!(how, Change::MoveThroughOtherFolder))
        {
            change(&home, how).await;
        }
        if !matches!(store, Store::TwoWay) {
            // The drive has claimed the name, which would keep the other machine from syncing it both ways.
            home.on(NAS).command::<ReleaseRequest>(json!({ "reference": "docs" })).await.unwrap();
        }
        for (reader, modes) in read_back(&home).await {
            for how in CHANGES {
                let mode = modes.iter().find(|(path, _)| path.rsplit('/').next() == Some(&format!("{how:?}")));
                let mode = mode.map_or(0, |(_, mode)| mode & 0o777);
                if mode != 0o600 {
                    wrong.push(format!("{store:?}, {how:?}, {reader}: {mode:o}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn modes_change_no_cid_and_an_unchanged_add_makes_no_version() {
    let home = Household::found(1).await;
    home.sh(NAS, "put key a; put run b; put plain c; put inner/x d");
    let add = async || home.add(NAS, "docs", json!({ "name": "docs" })).await;
    let cid = add().await;
    home.sh(NAS, "chmod 600 key; chmod 700 run inner");
    assert_eq!([add().await, add().await], [cid.clone(), cid]);
    assert_eq!(home.on(NAS).history("docs").await.unwrap().len(), 2);
    home.check_out(NAS, "docs").await;
    assert_eq!(home.sh(NAS, "stat -c %a key run inner"), "600\n700\n700");
}

#[tokio::test(start_paused = true)]
async fn move_to_another_folder_keeps_extended_attributes() {
    const WAYS: [&str; 3] = ["command", "dav", "mount"];
    let home = Household::found(1).await;
    for way in WAYS {
        setxattr(home.write(NAS, &format!("docs/{way}"), "text"), "user.tag", way.as_bytes(), XattrFlags::empty())
            .unwrap();
    }
    home.add(NAS, "docs", json!({ "name": "docs", "preserve": true })).await;
    home.save(NAS, "other", "text").await;

    let nas = home.on(NAS);
    nas.command::<MvRequest>(json!({ "sources": ["docs/command"], "destination": "other/command" })).await.unwrap();
    nas.http(Login::Drive, "MOVE /dav/docs/dav /dav/other/dav", "").await.unwrap();
    Mounted::on(&nas).await.rename("docs/mount", "other/mount").await.unwrap();
    home.check_out(NAS, "other").await;
    for way in WAYS {
        let mut value = [0; 16];
        let length = getxattr(home.machines.home(NAS, "other").join(way), "user.tag", &mut value).expect(way);
        assert_eq!(&value[..length], way.as_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn file_saved_by_a_move_keeps_mode_and_attributes() {
    const FILES: [&str; 6] = ["docs-command", "docs-dav", "docs-mount", "other-command", "other-dav", "other-mount"];
    for preserve in [false, true] {
        let home = Household::found(1).await;
        for file in FILES {
            let path = home.write(NAS, &format!("docs/{file}"), "old");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            setxattr(&path, "user.tag", file.as_bytes(), XattrFlags::empty()).unwrap();
        }
        home.add(NAS, "docs", json!({ "name": "docs", "preserve": preserve })).await;
        home.save(NAS, "other", "text").await;

        let nas = home.on(NAS);
        for file in FILES {
            let (folder, way) = file.split_once('-').unwrap();
            let (from, to) = (format!("{folder}/temporary"), format!("docs/{file}"));
            nas.http(Login::Drive, &format!("PUT /dav/{from}"), "new").await.unwrap();
            if way == "dav" {
                nas.http(Login::Drive, &format!("MOVE /dav/{from} /dav/{to}"), "").await.unwrap();
            } else if way == "mount" {
                Mounted::on(&nas).await.rename(&from, &to).await.unwrap();
            } else {
                nas.command::<MvRequest>(json!({ "sources": [from], "destination": to, "force": true })).await.unwrap();
            }
        }

        home.check_out(NAS, "docs").await;
        for file in FILES {
            let path = home.machines.home(NAS, "docs").join(file);
            assert_eq!(fs::read_to_string(&path).unwrap(), "new", "{file}, preserve: {preserve}");
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600, "{file}, preserve: {preserve}");
            if preserve {
                let mut value = [0; 16];
                let length = getxattr(&path, "user.tag", &mut value).expect(file);
                assert_eq!(&value[..length], file.as_bytes());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn move_that_keeps_a_mode_does_not_overwrite_a_concurrent_edit() {
    for way in ["dav", "mount"] {
        let home = Household::found(2).await;
        home.write(NAS, "docs/moved", "old");
        let private = home.write(NAS, "docs/private", "private");
        fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).unwrap();
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
        home.wait_for_file("docs/moved", "old").await;

        let nas = home.on(NAS);
        if way == "dav" {
            nas.http(Login::Drive, "MOVE /dav/docs/moved /dav/docs/private", "").await.unwrap();
        } else {
            Mounted::on(&nas).await.rename("docs/moved", "docs/private").await.unwrap();
        }
        // The move waits in the journal, so this edit is published first.
        home.put(DESK, "docs/moved", "edited").await;

        home.wait_for_file("docs unsaved/private", "old").await;
        home.wait_for_file("docs/moved", "edited").await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_move_over_a_private_file_leaves_no_temporary_file() {
    let home = Household::found(2).await;
    let private = home.write(NAS, "docs/private", "old");
    fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).unwrap();
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    home.wait_for_file("docs/private", "old").await;

    let nas = home.on(NAS);
    nas.http(Login::Drive, "PUT /dav/docs/temporary", "new").await.unwrap();
    nas.http(Login::Drive, "MOVE /dav/docs/temporary /dav/docs/private", "").await.unwrap();
    home.put(DESK, "docs/private", "edited").await;

    home.wait_for_file("docs unsaved/private", "new").await;
    until("the temporary file is gone", async || nas.cat("docs/temporary").await.is_err()).await;
    home.wait_for_file("docs/private", "edited").await;
}

#[tokio::test(start_paused = true)]
async fn saves_by_a_move_over_a_locked_private_file_do_not_conflict() {
    let home = Household::found(1).await;
    let private = home.write(NAS, "docs/private", "old");
    fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).unwrap();
    home.sync_with(NAS, json!({})).await.unwrap();
    home.wait_for_file("docs/private", "old").await;

    let nas = home.on(NAS);
    let token = nas.lock("docs/private").await.unwrap();
    for content in ["first", "second"] {
        nas.http(Login::Drive, "PUT /dav/docs/temporary", content).await.unwrap();
        nas.move_locked("docs/temporary", "docs/private", &token).await.unwrap();
        let has_arrived = async || fs::read_to_string(&private).is_ok_and(|text| text == content);
        until("the save is published", has_arrived).await;
    }
    assert_eq!(home.stored_docs().await, "private=second");
}

#[tokio::test(start_paused = true)]
async fn recorded_mode_follows_an_unpublished_move() {
    for (method, target) in [("COPY", "copy"), ("MOVE", "script")] {
        let home = Household::found(1).await;
        home.sh(NAS, "put cle\u{301} 1; chmod 600 cle\u{301}; put script 2; chmod 755 script");
        home.add(NAS, "docs", json!({ "name": "docs" })).await;

        let nas = home.on(NAS);
        // The client spells the name in the other Unicode form.
        nas.http(Login::Drive, "MOVE /dav/docs/cl%C3%A9 /dav/docs/moved", "").await.unwrap();
        nas.http(Login::Drive, &format!("{method} /dav/docs/moved /dav/docs/{target}"), "").await.unwrap();

        home.check_out(NAS, "docs").await;
        let path = home.machines.home(NAS, "docs").join(target);
        assert_eq!(fs::metadata(path).unwrap().mode() & 0o777, 0o600, "{method}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn moved_entries_keep_inherited_owners() {
    const ALICE: u32 = 61001;
    const BOB: u32 = 61002;
    const SAVED_OVER: [&str; 4] =
        ["docs/bob/by-command", "docs/bob/by-dav", "docs/bob/by-mount", "other/bob/by-command"];
    assert!(p2p_node_platform::is_superuser(), "only the superuser can change owners");
    let home = Household::found(1).await;
    let path = |path: &str| home.machines.home(NAS, path);
    let give = |entry: &str, user: u32| chown(path(entry), Some(user), Some(user)).unwrap();
    for file in ["command", "dav", "mount", "inner/text", "top/text", "far-command", "far-dav", "far-mount"] {
        home.write(NAS, &format!("docs/alice/{file}"), "text");
        give(&format!("docs/alice/{file}"), ALICE);
    }
    for directory in ["docs/alice", "docs/alice/inner", "docs/alice/top"] {
        give(directory, ALICE);
    }
    for file in SAVED_OVER {
        home.write(NAS, file, "old");
        give(file, BOB);
    }
    fs::set_permissions(home.write(NAS, "plain/text", "old"), fs::Permissions::from_mode(0o600)).unwrap();
    home.add(NAS, "plain", json!({ "name": "plain" })).await;
    for name in ["docs", "other"] {
        home.write(NAS, &format!("{name}/bob/text"), "text");
        give(&format!("{name}/bob"), BOB);
        home.add(NAS, name, json!({ "name": name, "preserve": true })).await;
    }

    let nas = home.on(NAS);
    let request = json!({ "sources": ["docs/alice/command", "docs/alice/inner"], "destination": "docs/bob/" });
    nas.command::<MvRequest>(request).await.unwrap();
    let request = json!({ "sources": ["docs/alice/far-command"], "destination": "other/bob/" });
    nas.command::<MvRequest>(request).await.unwrap();
    nas.http(Login::Drive, "MOVE /dav/docs/alice/dav /dav/docs/bob/dav", "").await.unwrap();
    nas.http(Login::Drive, "MOVE /dav/docs/alice/far-dav /dav/other/bob/far-dav", "").await.unwrap();
    let mount = Mounted::on(&nas).await;
    mount.rename("docs/alice/mount", "docs/bob/mount").await.unwrap();
    mount.rename("docs/alice/far-mount", "other/bob/far-mount").await.unwrap();
    mount.rename("docs/alice/top", "top").await.unwrap();
    for target in SAVED_OVER.into_iter().chain(["plain/text"]) {
        nas.http(Login::Drive, "PUT /dav/docs/alice/temporary", "new").await.unwrap();
        if target.ends_with("dav") {
            nas.http(Login::Drive, &format!("MOVE /dav/docs/alice/temporary /dav/{target}"), "").await.unwrap();
        } else if target.ends_with("mount") {
            Mounted::on(&nas).await.rename("docs/alice/temporary", target).await.unwrap();
        } else {
            let request = json!({ "sources": ["docs/alice/temporary"], "destination": target, "force": true });
            nas.command::<MvRequest>(request).await.unwrap();
        }
    }
    home.rm(NAS, "docs/alice").await;
    home.restore(NAS, "docs@1/alice/command").await;

    for name in ["docs", "other", "top", "plain"] {
        home.check_out(NAS, name).await;
    }
    let owner = |entry: &str| fs::metadata(path(entry)).expect(entry).uid();
    let near = ["command", "dav", "mount", "inner", "inner/text"].map(|entry| format!("docs/bob/{entry}"));
    let far = ["other/bob/far-command", "other/bob/far-dav", "other/bob/far-mount", "top/text"];
    for entry in near.iter().map(String::as_str).chain(far) {
        assert_eq!(owner(entry), ALICE, "{entry}");
    }
    assert_eq!(["docs/alice", "docs/alice/command"].map(owner), [ALICE; 2], "only the file was restored");
    for file in SAVED_OVER {
        assert_eq!(owner(file), BOB, "{file}");
    }
    assert_eq!(fs::metadata(path("plain/text")).unwrap().mode() & 0o777, 0o600);
    assert_eq!(["docs/bob", "other/bob"].map(owner), [BOB; 2]);
}
