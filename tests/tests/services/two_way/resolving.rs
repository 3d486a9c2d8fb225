//! Tests resolving conflicts with `conflicts --keep` and `conflicts --keep-both`.

use p2p_node::{
    api::commands::conflicts::{ConflictsRequest, ResolveConflictRequest},
    report::{ConflictLine, ConflictResolution},
};
use serde_json::{Value, json};

use crate::{
    client::{Answer, Login},
    household::{DESK, Household, NAS, PI},
    machines::Machine,
};

impl Household {
    async fn resolve(&self, machine: Machine, path: &str, mut request: Value) -> Answer<ConflictResolution> {
        request["reference"] = format!("docs/{path}").into();
        Ok(self.on(machine).command::<ResolveConflictRequest>(request).await?.remove(0))
    }

    async fn keep(&self, path: &str, machine: &str) {
        let before = self.version().await;
        let resolved = self.resolve(NAS, path, json!({ "keep": machine })).await.expect(path);
        assert_eq!(resolved.changed.version, before + 1, "{path} takes one version");
    }

    async fn conflict(&self, path: &str) -> ConflictLine {
        let request = json!({ "reference": format!("docs/{path}") });
        self.on(NAS).command::<ConflictsRequest>(request).await.expect("the state is readable").remove(0)
    }

    /// Runs the same script on `desk` and `pi` while they are disconnected. In the script, `$m` is the machine's label.
    async fn conflicting(script: &str) -> Self {
        let mut home = Self::two_way("put other 0").await;
        home.apart(&format!("m=desk; {script}"), &format!("m=pi; {script}")).await;
        home.meet().await;
        home
    }
}

#[tokio::test(start_paused = true)]
async fn either_side_of_a_file_a_database_or_a_repository_is_kept() {
    let script = "for d in 1 2 3; do put $d/f.txt $m; put $d/x.db $m; put $d/x.db-wal $m; put $d/.git/HEAD $m; done";
    let mut home = Household::conflicting(script).await;
    let pi = home.on(PI).status().await.peer_id;
    for path in ["f.txt", "x.db-wal", ".git/HEAD"] {
        home.keep(&format!("1/{path}"), "desk").await;
    }
    let other = home.conflict("3/f.txt").await.copies.remove(0).label;
    for path in ["f.txt", "x.db", ".git"] {
        home.keep(&home.conflict(&format!("2/{path}")).await.copies[0].path, &pi).await;
        home.resolve(NAS, &format!("3/{path}"), json!({ "keep_both": true })).await.expect(path);
    }
    home.meet().await;
    assert_eq!(home.sh(PI, "cat 1/.git*/HEAD 1/* 2/.git*/HEAD 2/* | xargs"), "desk desk desk desk pi pi pi pi");
    let moved = format!(r#"cd 3; cat ".git ({other})/HEAD" "f ({other}).txt" "x ({other}).db"* | xargs"#);
    assert_eq!(home.sh(DESK, &moved), [&*other; 4].join(" "));
    assert_eq!(home.sync(PI).await.conflicts, 0);
    let refusal = home.resolve(NAS, "1/f.txt", json!({ "keep": "desk" })).await.expect_err("it has ended");
    assert!(refusal.message.contains("no conflict copy of docs/1/f.txt"), "{refusal:?}");
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_has_written_both_the_file_and_a_copy_is_ambiguous() {
    let home = Household::conflicting("put f $m; put g $m").await;
    let copy = home.conflict("f").await.copies.remove(0);
    let machine =
        home.machines.all().find(|machine| crate::machines::label(*machine) == copy.label).expect("its writer");
    home.put(machine, "docs/f", "saved once more").await;
    home.wait_for_file("docs/f", "saved once more").await;
    let refusal = home.resolve(NAS, "f", json!({ "keep": copy.label })).await.expect_err("which one?");
    assert!(refusal.message.contains("several conflicting versions"), "{refusal:?}");
    home.keep(&copy.path, &copy.label).await;

    home.put(machine, "docs/g", "saved once more").await;
    home.wait_for_file("docs/g", "saved once more").await;
    let listed = home.conflict("g").await.label.expect("its writer is known");
    home.resolve(NAS, "g", json!({ "keep": listed })).await.expect("the listed label selects the file");
    assert_eq!(home.on(NAS).cat("docs/g").await.expect("it stays"), "saved once more");
}

#[tokio::test(start_paused = true)]
async fn the_path_chooses_among_the_sides_of_one_machine() {
    let mut home = Household::conflicting("put f $m; put g $m").await;
    for folder in ["1", "2"] {
        home.write(NAS, &format!("{folder}/f"), folder);
        home.write(NAS, &format!("{folder}/g"), folder);
        home.add(NAS, folder, json!({ "name": "docs" })).await;
    }
    let refusal = home.resolve(NAS, "f", json!({ "keep": "nas" })).await.expect_err("which one?");
    assert!(refusal.message.contains("several conflicting versions of docs/f are from nas"), "{refusal:?}");
    let refusal = home.resolve(NAS, "f", json!({ "keep": "air" })).await.expect_err("it has no side");
    assert!(refusal.message.contains("desk and on nas and on pi"), "{refusal:?}");

    let copy = home.conflict("f").await.copies.into_iter().find(|copy| copy.label == "nas").expect("a side");
    let content = home.on(NAS).cat(&format!("docs/{}", copy.path)).await.expect("it can be read");
    home.keep(&copy.path, "nas").await;
    let beside = home.resolve(NAS, "g", json!({ "keep_both": true })).await.expect("all stay").beside;
    assert!(beside.contains(&"g (nas)".to_owned()) && beside.contains(&"g (nas 2)".to_owned()), "{beside:?}");
    home.meet().await;
    assert_eq!(home.sh(PI, "cat f*; echo; ls g* | wc -l"), format!("{content}\n4"));
}

#[tokio::test(start_paused = true)]
async fn a_folder_or_a_file_keeps_the_name_that_both_have() {
    let mut home = Household::two_way("put other 0").await;
    home.apart("put a/f desk; put b/f desk", "put a pi; put b pi").await;
    home.meet().await;
    home.keep("a", "desk").await;
    home.keep("b", "pi").await;
    assert_eq!(home.meet().await, "a/f=desk b=pi other=0");
}

#[tokio::test(start_paused = true)]
async fn no_edit_is_lost_that_the_choice_has_not_seen() {
    let mut home = Household::conflicting("put f $m; put g $m; put h $m").await;
    let refusal = home.resolve(NAS, "f", json!({ "keep": "desk", "seen": [] })).await.expect_err("it is outdated");
    assert!(refusal.message.contains("in the meantime"), "{refusal:?}");

    home.cut_off(PI).await;
    home.change(PI, "put f later").await;
    home.keep("f", "desk").await;
    home.keep("g", "desk").await;
    home.resolve(PI, "g", json!({ "keep": "pi" })).await.expect("also offline");
    home.meet().await;
    assert!(home.sh(DESK, "cat f*").contains("later"));
    assert!(!home.sh(DESK, "cat g*").is_empty(), "opposite choices leave a side");

    let nas = home.on(NAS);
    let request = || json!({ "reference": "docs/h", "keep": "pi" }).to_string();
    for (only, is_reader, is_allowed) in [("Photos", false, false), ("docs", true, false), ("docs", false, true)] {
        let (secret, _) = nas.new_device(&[only], is_reader);
        let answer = nas.http(Login::Phone(&secret), "POST /api/v1/resolve-conflict", request()).await;
        assert_eq!(answer.is_ok(), is_allowed, "{answer:?}");
    }
}
