//! Tests that a database and its logs are kept together through commands, uploads and WebDAV, in both ordinary and
//! two-way folders.

mod whole;

use std::{fs, os::unix::fs::PermissionsExt as _};

use p2p_node::api::commands::{
    cat::DatabaseLogsRequest,
    edit::{MkdirRequest, MvRequest},
    get::GetRequest,
    restore::RestoreRequest,
    sync::SyncStartRequest,
};
use serde_json::json;

use crate::{
    client::Login,
    household::{Household, NAS},
};

/// Returns a fake database of one page, which ends in `mark`.
fn database(mark: &str) -> String {
    format!("SQLite format 3\0{mark:>496}")
}

/// Returns a write-ahead log that ends in `mark`.
fn log(mark: &str) -> Vec<u8> {
    [b"\x37\x7f\x06\x82", format!("{mark:>28}").as_bytes()].concat()
}

/// Returns the mark at the end of a fake database or log.
fn mark(content: &[u8]) -> String {
    String::from_utf8_lossy(content).rsplit(' ').next().unwrap_or_default().to_owned()
}

impl Household {
    /// Starts with the name `docs`, whose folders `a` and `b` each have a database with a log.
    async fn with_databases(is_two_way: bool) -> Self {
        let home = Self::found(1).await;
        for folder in ["a", "b"] {
            home.write_database(&format!("docs/{folder}/x.db"), folder, true);
        }
        if is_two_way {
            let path = home.machines.home(NAS, "docs");
            let request = json!({ "path": path, "options": {}, "confirm": false, "replace": false, "two_way": true });
            home.on(NAS).command::<SyncStartRequest>(request).await.expect("it is synced");
        } else {
            home.add(NAS, "docs", json!({ "name": "docs", "encrypt": "random" })).await;
        }
        home
    }

    fn write_database(&self, path: &str, mark: &str, has_log: bool) {
        let log_path = format!("{}-wal", self.write(NAS, path, &database(mark)).display());
        if has_log {
            fs::write(log_path, log(mark)).expect("a writable directory");
        }
    }

    /// Returns the files below a reference with their marks, formatted as in `a/x.db=1`.
    async fn marks(&self, reference: &str) -> String {
        let got = tempfile::tempdir().expect("a directory");
        self.on(NAS).library().get(reference, &got.path().join("it")).await.expect("it can be read");
        marks_in(&got.path().join("it"))
    }

    async fn mv(&self, sources: &[&str], destination: &str) {
        let request = json!({ "sources": sources, "destination": destination, "force": true });
        self.on(NAS).command::<MvRequest>(request).await.expect("it moves");
    }

    async fn dav_put(&self, path: &str, content: impl Into<Vec<u8>>) {
        self.on(NAS).http(Login::Drive, &format!("PUT /dav/docs/{path}"), content.into()).await.expect(path);
    }

    /// Uploads one file into `docs/a`, and returns the answer.
    async fn upload_to_a(&self, name: &str, content: impl Into<Vec<u8>>, taken: &str) -> String {
        let client = self.on(NAS);
        let content = content.into();
        let id = rand::random::<u64>().to_string();
        let line = format!("PUT /api/v1/uploads/{id}?into=docs/a&path={name}&size={}", content.len());
        client.http(Login::Dashboard, &line, content).await.expect("it is staged");
        let body = json!({ "into": "docs/a", "ids": [id], "taken": taken }).to_string();
        client.http(Login::Dashboard, "POST /api/v1/uploads", body).await.expect("it is placed")
    }
}

fn marks_in(folder: &std::path::Path) -> String {
    let files = p2p_tests::process::two_way::files_in(folder);
    Vec::from_iter(files.iter().map(|(path, text)| format!("{path}={}", mark(text.as_bytes())))).join(" ")
}

#[tokio::test(start_paused = true)]
async fn a_log_is_moved_removed_and_restored_with_its_database() {
    for is_two_way in [false, true] {
        let home = Household::with_databases(is_two_way).await;
        home.mv(&["docs/a/x.db"], "docs/a/y.db").await;
        assert_eq!(home.marks("docs/a").await, "y.db=a y.db-wal=a");
        home.mv(&["docs/a/y.db-wal", "docs/a/y.db"], "docs/b").await;
        home.mv(&["docs/b/y.db"], "docs/b/x.db").await;
        assert_eq!(home.marks("docs/b").await, "x.db=a x.db-wal=a");
        home.rm(NAS, "docs/b/x.db").await;
        assert_eq!(home.marks("docs").await, "a/= b/=");
        home.restore(NAS, "docs/b/x.db").await;
        assert_eq!(home.marks("docs/b").await, "x.db=a x.db-wal=a");

        home.put(NAS, "docs/a/travel", "1").await;
        home.put(NAS, "docs/a/travel-journal", "2").await;
        home.rm(NAS, "docs/a/travel").await;
        assert_eq!(home.marks("docs/a").await, "travel-journal=2", "its name alone makes no log");
    }
}

#[tokio::test(start_paused = true)]
async fn a_database_that_replaces_a_private_one_gets_its_mode_and_keeps_its_own_log() {
    for is_two_way in [false, true] {
        let home = Household::found(1).await;
        for way in ["command", "dav"] {
            home.write_database(&format!("docs/{way}/x.db"), "old", true);
            let private = home.machines.home(NAS, &format!("docs/{way}/x.db"));
            fs::set_permissions(private, fs::Permissions::from_mode(0o600)).unwrap();
        }
        if is_two_way {
            home.sync_with(NAS, json!({})).await.unwrap();
        } else {
            home.add(NAS, "docs", json!({ "name": "docs" })).await;
        }

        // In the second round, nothing of the first may be paired with the log, which arrives before its database.
        for mark in ["first", "new"] {
            for way in ["command", "dav"] {
                home.dav_put(&format!("{way}/new.db-wal"), log(mark)).await;
                home.dav_put(&format!("{way}/new.db"), database(mark)).await;
            }
            home.mv(&["docs/command/new.db"], "docs/command/x.db").await;
            home.on(NAS).http(Login::Drive, "MOVE /dav/docs/dav/new.db /dav/docs/dav/x.db", "").await.unwrap();
        }

        let got = tempfile::tempdir().unwrap();
        let docs = got.path().join("docs");
        home.on(NAS).library().get("docs", &docs).await.unwrap();
        for way in ["command", "dav"] {
            assert_eq!(marks_in(&docs.join(way)), "x.db=new x.db-wal=new", "{way}, two-way: {is_two_way}");
            let mode = fs::metadata(docs.join(way).join("x.db")).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{way}, two-way: {is_two_way}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_goes_to_another_name_with_its_database() {
    let home = Household::with_databases(true).await;
    home.on(NAS).command::<MkdirRequest>(json!({ "references": ["other"] })).await.expect("a new name");
    home.mv(&["docs/a/x.db"], "other").await;
    assert_eq!(home.marks("other").await, "x.db=a x.db-wal=a");
    home.mv(&["docs/b/x.db", "docs/b/x.db-wal"], "other").await;
    assert_eq!([home.marks("other").await, home.marks("docs").await], ["x.db=b x.db-wal=b", "a/= b/="]);
}

#[tokio::test(start_paused = true)]
async fn an_added_database_gets_no_log_but_its_own() {
    for is_two_way in [false, true] {
        let home = Household::with_databases(is_two_way).await;
        home.put(NAS, "docs/a/x.db", &database("a")).await;
        assert_eq!(home.marks("docs/a").await, "x.db=a x.db-wal=a", "the same bytes are the same database");
        home.put(NAS, "docs/a/x.db", &database("1")).await;
        assert_eq!(home.marks("docs/a").await, "x.db=1");
        let refusal = home.on(NAS).command::<RestoreRequest>(json!({ "reference": "docs/a/x.db-wal" })).await;
        assert!(refusal.expect_err("it is another's").message.contains("would damage"));

        home.write_database("new/b/x.db", "2", false);
        home.add(NAS, "new/b", json!({ "into": "docs" })).await;
        assert_eq!(home.marks("docs/b").await, "x.db=2");
        home.write_database("new/b/x.db", "3", true);
        home.add(NAS, "new/b", json!({ "into": "docs", "keep_both": true })).await;
        assert_eq!(home.marks("docs/b").await, "x (2).db=3 x (2).db-wal=3 x.db=2");
        home.add(NAS, "new/b", json!({ "into": "docs" })).await;
        assert_eq!(home.marks("docs/b").await, "x (2).db=3 x (2).db-wal=3 x.db=3 x.db-wal=3");
    }
}

#[tokio::test(start_paused = true)]
async fn uploads_pair_a_database_and_its_log_in_either_order() {
    let home = Household::with_databases(false).await;
    home.upload_to_a("x.db-wal", log("1"), "replace").await;
    home.upload_to_a("x.db", database("1"), "replace").await;
    assert_eq!(home.marks("docs/a").await, "x.db=1 x.db-wal=1");
    home.upload_to_a("x.db", database("2"), "replace").await;
    assert_eq!(home.marks("docs/a").await, "x.db=2");
    for (name, content) in [("x.db", database("3").into_bytes()), ("x.db-wal", log("3"))] {
        assert!(home.upload_to_a(name, content.clone(), "ask").await.contains("taken"), "{name}");
        home.upload_to_a(name, content, "keep_both").await;
    }
    assert_eq!(home.marks("docs/a").await, "x (2).db=3 x (2).db-wal=3 x.db=2");
}

#[tokio::test(start_paused = true)]
async fn a_drive_that_handles_one_file_after_the_other_leaves_databases_whole() {
    for is_two_way in [false, true] {
        let home = Household::with_databases(is_two_way).await;
        home.dav_put("a/x.db", database("1")).await;
        assert_eq!(home.marks("docs/a").await, "x.db=1");
        home.dav_put("a/x.db-wal", log("1")).await;
        home.dav_put("a/x.db-wal", log("2")).await;
        // Finder puts an empty file first.
        home.dav_put("a/x.db", "").await;
        home.dav_put("a/x.db", database("2")).await;
        assert_eq!(home.marks("docs/a").await, "x.db=2 x.db-wal=2");

        let client = home.on(NAS);
        client.http(Login::Drive, "COPY /dav/docs/a/x.db /dav/docs/b/x.db", "").await.expect("it is copied");
        for ending in ["", "-wal"] {
            let [from, to] = ["x", "y"].map(|name| format!("docs/b/{name}.db{ending}"));
            client.http(Login::Drive, &format!("MOVE /dav/{from} /dav/{to}"), "").await.expect(&from);
            client.http(Login::Drive, &format!("DELETE /dav/docs/a/x.db{ending}"), "").await.expect(ending);
        }
        assert_eq!(home.marks("docs").await, "a/= b/y.db=2 b/y.db-wal=2");
    }
}

#[tokio::test(start_paused = true)]
async fn a_get_brings_the_log_and_leaves_no_other() {
    let home = Household::with_databases(false).await;
    let out = tempfile::tempdir().expect("a directory");
    let get = async |name: &str| {
        let output = out.path().join(name);
        let request = json!({ "reference": "docs/a/x.db", "output": output, "directory": out.path(), "force": false });
        home.on(NAS).command::<GetRequest>(request).await.expect("it is written").remove(0)
    };
    fs::write(out.path().join("y-wal"), log("stray")).expect("a writable directory");
    assert!(get("y").await.notes[0].contains("y-wal"));
    assert_eq!(marks_in(out.path()), "y=a y-wal=a y.replaced-wal=stray");
    let logs = async || home.on(NAS).command::<DatabaseLogsRequest>(json!({ "reference": "docs/a/x.db" })).await;
    assert_eq!(logs().await.expect("an answer").len(), 1);

    home.put(NAS, "docs/a/x.db", &database("1")).await;
    get("y").await;
    assert_eq!(marks_in(out.path()), "y=1 y.replaced-2=a y.replaced-2-wal=a y.replaced-wal=stray");
    assert_eq!(logs().await.expect("an answer"), []);

    // Only the log has changed since that version.
    fs::write(out.path().join("y-wal"), log("newer")).expect("a writable directory");
    let output = out.path().join("y");
    let request = json!({ "reference": "docs/a/x.db", "output": output, "directory": out.path(), "force": true });
    home.on(NAS).command::<GetRequest>(request).await.expect("it is written");
    assert!(marks_in(out.path()).contains("y.replaced-3-wal=newer") && !out.path().join("y-wal").exists());
}

#[tokio::test(start_paused = true)]
async fn the_history_of_a_database_has_the_versions_in_which_only_its_log_changed() {
    let home = Household::with_databases(false).await;
    for folder in ["a", "b"] {
        fs::write(home.machines.home(NAS, &format!("docs/{folder}/x.db-wal")), log("more")).expect("a writable file");
        home.add(NAS, "docs", json!({ "name": "docs" })).await;
    }
    let changes = home.on(NAS).node.fs().history().path_history("docs/a/x.db").await.expect("it has a history");
    assert_eq!(Vec::from_iter(changes.iter().map(|change| change.version.version)), [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_get_replaces_no_database_that_a_program_has_open() {
    /// The bytes on which each of SQLite's connections has a read lock.
    const SHARED: std::ops::Range<u32> = 0x4000_0002..0x4000_0200;
    let home = Household::with_databases(false).await;
    for path in ["docs", "docs/a/x.db"] {
        home.write_database("docs/a/x.db", "live", true);
        let program = fs::File::open(home.machines.home(NAS, "docs/a/x.db")).expect("it exists");
        assert!(p2p_node_platform::lock_for_reading(&program, &SHARED));
        let directory = home.machines.home(NAS, path).with_file_name("");
        let request = json!({ "reference": path, "directory": directory, "force": true });
        let refusal = home.on(NAS).command::<GetRequest>(request.clone()).await.expect_err("it is open");
        assert!(format!("{refusal:?}").contains("has the database x.db open"), "{refusal:?}");
        let marks = || marks_in(&home.machines.home(NAS, "docs/a"));
        assert!(marks().contains("x.db=live x.db-wal=live"), "{}", marks());

        p2p_node_platform::unlock_range(&program, &SHARED);
        if cfg!(target_os = "linux") {
            let _idle =
                fs::File::options().write(true).open(home.machines.home(NAS, "docs/a/x.db")).expect("it exists");
            home.on(NAS).command::<GetRequest>(request.clone()).await.expect_err("it is open without a lock");
        }
        home.on(NAS).command::<GetRequest>(request).await.expect("it is written");
        assert!(marks().contains("x.db=a x.db-wal=a"), "{}", marks());
    }
}
