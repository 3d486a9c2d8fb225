//! Tests that exclude patterns follow the data: to later commands, to other machines, to parent folders and to links.

use p2p_node::api::commands::sync::{SyncStartRequest, SyncStopRequest};
use serde_json::{Value, json};

use crate::{
    client::Login,
    household::{DESK, Household, NAS},
    machines::Machine,
};

async fn files(home: &Household, machine: Machine, name: &str) -> String {
    Vec::from_iter(home.on(machine).tree(name).await.unwrap().into_keys()).join(" ")
}

async fn sync(home: &Household, folder: &str, options: Value, confirm: bool) {
    let path = home.machines.home(NAS, folder);
    let request = json!({ "path": path, "options": options, "confirm": confirm, "replace": false });
    home.on(NAS).command::<SyncStartRequest>(request).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn omitted_pattern_holds_until_it_is_confirmed() {
    let mut home = Household::found(1).await;
    home.sh(NAS, "put a.key 1; put b.tmp 2; put text 3");
    // The list is too long for the folder's record.
    let long = Vec::from_iter((0..10_000).map(|number| format!("unused-{number}")).chain(["*.key".to_owned()]));
    sync(&home, "docs", json!({ "exclude": long }), false).await;
    sync(&home, "docs", json!({ "exclude": ["*.tmp"] }), false).await;
    home.restart_with(NAS, |_| ()).await;
    home.sh(NAS, "rm b.tmp; put c.tmp 4; put more 5");
    sync(&home, "docs", json!({}), false).await;
    assert_eq!(files(&home, NAS, "docs").await, "more text");
    sync(&home, "docs", json!({}), true).await;
    assert_eq!(files(&home, NAS, "docs").await, "a.key more text");
}

#[tokio::test(start_paused = true)]
async fn named_add_applies_the_stored_patterns_on_any_machine() {
    let home = Household::found(2).await;
    home.sh(NAS, "put a.key 1; put text 2");
    home.add(NAS, "docs", json!({ "name": "docs", "exclude": ["*.key"] })).await;
    home.check_out(DESK, "docs").await;
    home.sh(DESK, "put b.key 3; put more 4");
    home.add(DESK, "docs", json!({ "name": "docs" })).await;
    assert_eq!(files(&home, DESK, "docs").await, "more text");
    home.sh(DESK, "put sub/c.key 5; put sub/new 6");
    home.add(DESK, "docs/sub", json!({ "into": "docs" })).await;
    assert_eq!(files(&home, DESK, "docs").await, "more sub/new text");
    home.add(DESK, "docs", json!({ "name": "docs", "exclude": [""] })).await;
    assert_eq!(files(&home, DESK, "docs").await, "b.key more sub/c.key sub/new text");
}

#[tokio::test(start_paused = true)]
async fn parent_respects_the_synced_folders_inside_it() {
    let home = Household::found(1).await;
    home.sh(NAS, "put code/a.key 1; put code/main 2; put diary/day 3; put b.key 4");
    sync(&home, "docs/code", json!({ "exclude": ["*.key"] }), false).await;
    sync(&home, "docs/diary", json!({ "encrypt": true }), false).await;
    home.add(NAS, "docs", json!({ "name": "plain" })).await;
    home.add(NAS, "docs", json!({ "name": "sealed", "encrypt": "random" })).await;
    sync(&home, "docs", json!({}), false).await;
    for (name, expected) in [("plain", ""), ("docs", ""), ("sealed", " diary/day")] {
        assert_eq!(files(&home, NAS, name).await, format!("b.key code/main{expected}"), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn parent_withholds_what_an_inner_folder_withholds() {
    let home = Household::found(1).await;
    home.sh(NAS, "put old/.stignore secret; put old/secret 1; put old/text 2; put secret 3");
    home.sh(NAS, "put lost/sub/.p2pignore secret; put lost/sub/secret 4; put lost/secret 5");
    sync(&home, "docs/old", json!({}), false).await;
    sync(&home, "docs/lost", json!({}), false).await;
    home.sh(NAS, "rm lost/sub/.p2pignore");
    sync(&home, "docs/lost", json!({}), false).await;
    let stop = json!({ "path": home.machines.home(NAS, "docs/old") });
    home.on(NAS).command::<SyncStopRequest>(stop).await.unwrap();

    home.add(NAS, "docs", json!({ "name": "plain" })).await;
    sync(&home, "docs", json!({}), false).await;
    for name in ["plain", "docs"] {
        assert_eq!(files(&home, NAS, name).await, "lost/secret old/.stignore old/text secret", "{name}");
    }
    sync(&home, "docs/lost", json!({}), true).await;
    home.add(NAS, "docs", json!({ "name": "plain", "exclude": [""] })).await;
    assert_eq!(
        files(&home, NAS, "plain").await,
        "lost/secret lost/sub/secret old/.stignore old/secret old/text secret"
    );
}

#[tokio::test(start_paused = true)]
async fn empty_pattern_forgets_only_the_inner_folders_that_were_stopped_before() {
    let home = Household::found(1).await;
    home.sh(NAS, "put text 1");
    sync(&home, "docs", json!({ "exclude": [""] }), false).await;
    let diary = home.machines.home(NAS, "docs/diary");
    std::fs::create_dir(&diary).unwrap();
    sync(&home, "docs/diary", json!({ "encrypt": true }), false).await;
    home.on(NAS).command::<SyncStopRequest>(json!({ "path": diary })).await.unwrap();
    home.sh(NAS, "put diary/day 2");
    sync(&home, "docs", json!({}), false).await;
    assert_eq!(files(&home, NAS, "docs").await, "text");
}

#[tokio::test(start_paused = true)]
async fn link_omits_hidden_and_excluded_entries_unless_they_are_shared_directly() {
    let home = Household::found(1).await;
    home.sh(NAS, "put .env 1; put app/.git/config 2; put app/main 3");
    home.add(NAS, "docs", json!({ "name": "docs", "exclude": ["*.key"] })).await;
    home.put(NAS, "docs/app/late.key", "4").await;
    let nas = home.on(NAS);
    let link = nas.share("docs").await.unwrap();
    let zip = nas.download(&link).await.unwrap();
    for (path, is_served) in [("app/main", true), (".env", false), ("app/.git/config", false), ("app/late.key", false)]
    {
        assert_eq!(zip.contains(path), is_served, "{path}");
        assert_eq!(nas.http(Login::Friend, &format!("GET {link}/{path}"), "").await.is_ok(), is_served, "{path}");
        nas.download(&nas.share(&format!("docs/{path}")).await.unwrap()).await.expect(path);
    }
}
