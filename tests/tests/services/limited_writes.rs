//! Tests that a limited login cannot change exclude patterns or git repositories through any route.

use std::os::unix::fs::symlink;

use p2p_node::api::commands::sync::SyncStartRequest;
use serde_json::json;

use crate::{
    client::{Client, Login},
    household::{Household, NAS},
};

const LOCK: &str = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
const PATCH: &str =
    "<propertyupdate xmlns='DAV:'><set><prop><colour xmlns='x:'>red</colour></prop></set></propertyupdate>";
/// The protected files. `ABOVE` lists the folders that contain them.
const PRESENT: [&str; 5] =
    ["notes/.p2pignore", "work/app/.git/config", "server/bare/config", "lists/relative", "lists/absolute"];
const ABOVE: [&str; 5] = ["notes", "work", "work/app/.git", "server", "lists"];
const ABSENT: [&str; 8] = [
    ".p2pignore",
    ".P2PIgnore",
    ".git",
    "plain/.GIT.",
    "GIT~1",
    "work/app/.git/hooks",
    "server/bare/hooks",
    "lists/RELATIVE",
];

async fn assert_protected(client: &Client, login: Login<'_>, line: &str, body: impl ToString) {
    let body = body.to_string();
    let failure = client.http(login, line, body.clone()).await.expect_err(&format!("{line} {body}"));
    assert!(failure.status == Some(403) && failure.message.contains("cannot change"), "{failure:?} for {body}");
}

/// Writes the folder `School`, and stores the folder `Other`.
async fn school() -> Household {
    let home = Household::found(1).await;
    let others = ["plain/a", "work/app/main.c", "one/a", "two/a"];
    let repositories = ["work/app/.git", "server/bare"];
    let parts = repositories.iter().flat_map(|top| ["HEAD", "refs/a", "objects/a"].map(|part| format!("{top}/{part}")));
    for path in PRESENT.into_iter().chain(others).map(str::to_owned).chain(parts) {
        home.write(NAS, &format!("School/{path}"), "# first");
    }
    let top = home.machines.home(NAS, "School");
    symlink("lists", top.join("alias")).unwrap();
    symlink("../alias/relative", top.join("one/.p2pignore")).unwrap();
    symlink(top.join("lists/absolute"), top.join("two/.p2pignore")).unwrap();
    home.save(NAS, "Other", "other").await;
    home
}

#[tokio::test(start_paused = true)]
async fn no_verb_of_the_drive_changes_patterns_or_a_repository() {
    let home = school().await;
    let client = home.on(NAS);
    let path = home.machines.home(NAS, "School");
    let request = json!({ "path": path, "options": {}, "two_way": true, "confirm": false, "replace": false });
    client.command::<SyncStartRequest>(request).await.unwrap();
    let (_, password) = client.new_device(&["School", "Other", "New"], false);
    let app = Login::App(&password);
    for path in PRESENT.into_iter().chain(ABSENT) {
        for start in ["PUT", "COPY /dav/Other/text", "MOVE /dav/Other/text", "MOVE /dav/School/plain/a"] {
            assert_protected(&client, app, &format!("{start} /dav/School/{path}"), "").await;
        }
    }
    for path in ABSENT {
        assert_protected(&client, app, &format!("MKCOL /dav/School/{path}"), "").await;
        assert_protected(&client, app, &format!("LOCK /dav/School/{path}"), LOCK).await;
    }
    for path in PRESENT.into_iter().chain(ABOVE) {
        assert_protected(&client, app, &format!("DELETE /dav/School/{path}"), "").await;
        assert_protected(&client, app, &format!("MOVE /dav/School/{path} /dav/School/moved"), "").await;
    }
    assert_protected(&client, app, "PROPPATCH /dav/School/notes/.p2pignore", PATCH).await;
    for source in ["School", "School/notes", "School/work", "School/server/bare"] {
        for target in ["Other/copy", "New"] {
            assert_protected(&client, app, &format!("COPY /dav/{source} /dav/{target}"), "").await;
        }
    }
    for line in [
        "PUT /dav/School/work/app/main.c",
        "PUT /dav/School/work/app/.gitignore",
        "PUT /dav/School/lists/shopping",
        "COPY /dav/School/plain /dav/New",
        "MOVE /dav/School/plain /dav/School/notes/plain",
        "DELETE /dav/School/notes/plain",
    ] {
        client.http(app, line, "").await.expect(line);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_count_before_and_after_they_are_published() {
    let home = Household::found(1).await;
    home.save(NAS, "School", "text").await;
    let client = home.on(NAS);
    let (_, password) = client.new_device(&["School", "New"], false);
    let app = Login::App(&password);
    for folder in ["a", "a/refs", "a/Objects", "b"] {
        client.http(app, &format!("MKCOL /dav/School/{folder}"), "").await.expect(folder);
    }
    assert_protected(&client, app, "PUT /dav/School/a/head", "").await;
    client.http(Login::Drive, "PUT /dav/School/b/.p2pignore", "*.tmp").await.expect("the owner may");
    for line in ["DELETE /dav/School/b", "DELETE /dav/School", "MOVE /dav/School /dav/New"] {
        assert_protected(&client, app, line, "").await;
    }
    client.http(Login::Drive, "DELETE /dav/School/b/.p2pignore", "").await.expect("the owner may");
    client.node.fs().writer().published("School").await.unwrap();
    client.http(app, "DELETE /dav/School/b", "").await.expect("it has no patterns any more");
}

#[tokio::test(start_paused = true)]
async fn no_command_or_upload_changes_patterns_or_a_repository() {
    let home = school().await;
    home.add(NAS, "School", json!({ "name": "School", "encrypt": "random" })).await;
    for path in PRESENT {
        home.put(NAS, &format!("School/{path}"), "# second").await;
    }
    let client = home.on(NAS);
    let (secret, _) = client.new_device(&["School", "New"], false);
    let phone = Login::Phone(&secret);
    let mut refused = vec![
        ("rm", json!({ "references": ["School"] })),
        ("rm", json!({ "references": ["School/alias"] })),
        ("mv", json!({ "sources": ["School"], "destination": "New" })),
        ("restore", json!({ "reference": "School@1" })),
        ("restore", json!({ "reference": "School@5" })),
        ("mkdir", json!({ "references": ["New/.git/hooks"], "parents": true })),
        ("mkdir", json!({ "references": ["School/SERVER/Bare/hooks"], "parents": true })),
    ];
    for path in PRESENT.into_iter().chain(ABOVE) {
        refused.push(("rm", json!({ "references": [format!("School/{path}")] })));
        refused.push(("mv", json!({ "sources": [format!("School/{path}")], "destination": "School/moved" })));
        refused.push(("restore", json!({ "reference": format!("School@1/{path}") })));
        refused.push(("restore-paths", json!({ "references": [format!("School@1/{path}")] })));
    }
    for path in ABSENT {
        refused.push(("mkdir", json!({ "references": [format!("School/{path}")] })));
        refused.push(("mv", json!({ "sources": ["School/plain/a"], "destination": format!("School/{path}") })));
        refused.push(("uploads", json!({ "into": "School", "folders": [path] })));
    }
    for (route, body) in refused {
        assert_protected(&client, phone, &format!("POST /api/v1/{route}"), body).await;
    }
    assert_protected(&client, phone, "PUT /api/v1/uploads/1?into=School&path=.p2pignore&size=1", "*").await;
    let upload = async |into: &str| {
        client.http(phone, &format!("PUT /api/v1/uploads/1?into={into}&path=config&size=1"), "*").await.expect(into);
        json!({ "into": into, "ids": ["1"], "taken": "replace" }).to_string()
    };
    assert_protected(&client, phone, "POST /api/v1/uploads", upload("School/work/app/.git").await).await;
    assert_eq!(client.history("School").await.unwrap()[0].version, 6);

    client.http(phone, "POST /api/v1/uploads", upload("School/work/app").await).await.expect("it is beside .git");
    assert_eq!(client.cat("School/work/app/config").await.unwrap(), "*");
    let undo = json!({ "reference": "School@6" }).to_string();
    client.http(phone, "POST /api/v1/restore", undo).await.expect("only that file differs");
}
