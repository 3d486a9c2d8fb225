//! Model test steps in which an operation on one entry affects another: its parent directory, its child, its database
//! log or its previous version.

use std::{fs::File, io::Write as _, time::SystemTime};

use p2p_node::{
    api::commands::{restore::RestoreRequest, rm::RmRequest},
    identity::scope::LoginScope,
};
use serde_json::json;

use super::{
    SETTLE, World,
    accidents::{NOT_KNOWING_OPENS_NOTHING, neighbour},
    frontends,
    invariants::{ACKNOWLEDGED_IS_KEPT, POLICY_BELONGS_TO_THE_NAME, VERSIONS_ARE_WHOLE, Verdict, Violation, require},
    steps::Step,
    unseen_changes::{DATABASE_IS_WHOLE, OwnFolder},
};
use crate::client::Login;

/// Removes a private (mode 700) directory, and restores one of its files on the next machine.
pub async fn restore_makes_a_parent(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.sh("mkdir -m 700 private; echo 1 | tee private/a private/b");
    frontends::add_path(&own.client, &own.path, json!({ "name": own.name, "preserve": true })).await.unwrap();
    for entry in ["private/a", "private"] {
        own.client.command::<RmRequest>(json!({ "references": [own.reference(entry)] })).await.unwrap();
    }
    world.wait(SETTLE).await;
    let other = world.machines.client(neighbour(step));
    other.command::<RestoreRequest>(json!({ "reference": own.reference("private/a") })).await.unwrap();
    let view = other.node.fs().writer().view(&own.name).await.unwrap();
    let mode = view.lookup(&["private".to_owned()]).await.unwrap().unwrap().annotation.metadata.mode;
    require!(POLICY_BELONGS_TO_THE_NAME, mode == Some(0o700), "the directory has the mode {mode:?}");
    Ok(())
}

/// Renames a directory while a file in it is half written.
pub async fn parent_of_a_waiting_file_is_renamed(world: &mut World, step: &Step) -> Verdict {
    for two_way in [false, true] {
        let own = OwnFolder::on(world, step, step.machine).await;
        own.sh("mkdir old; printf 1234567890 >old/text");
        own.sync(json!({}), two_way).await.unwrap();
        let mut file = File::create(own.path.join("old/text")).unwrap();
        file.write_all(b"1234").unwrap();
        // The file is backdated because the daemon briefly delays any recently written file, measured in real time, and
        // that must not decide the outcome.
        file.set_modified(SystemTime::now() - SETTLE).unwrap();
        own.sh("mv old new");
        world.wait(SETTLE).await;
        let read = own.client.cat(&own.reference("new/text")).await;
        own.stop().await;
        require!(NOT_KNOWING_OPENS_NOTHING, matches!(read.as_deref(), Ok("1234567890")), "the file is {read:?}");
    }
    Ok(())
}

/// Simulates rclone failing to replace a file and then deleting it, in the belief that it is its own partial upload.
/// The original must survive.
pub async fn rclone_cleans_up(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.add("text", "first").await;
    let scope = LoginScope { only: vec![own.name.clone()], quota: Some(10), ..LoginScope::default() };
    let (_, password) = own.client.new_device_with("guest", scope);
    let file = own.reference("text");
    own.client.http(Login::Rclone(&password), &format!("PUT /dav/{file}"), "2".repeat(100)).await.unwrap_err();
    let deleted = own.client.http(Login::Rclone(&password), &format!("DELETE /dav/{file}"), "").await;
    require!(ACKNOWLEDGED_IS_KEPT, own.client.cat(&file).await.is_ok(), "the deletion ends with {deleted:?}");
    Ok(())
}

/// Simulates rclone moving a database and its log in separate requests.
pub async fn rclone_parts_a_database(world: &mut World, step: &Step) -> Verdict {
    let own = OwnFolder::on(world, step, step.machine).await;
    own.add("text", "first").await;
    let (_, password) = own.client.new_device(&[&own.name], false);
    let database = format!("/dav/{}", own.reference("app.db"));
    for (ending, header) in [("", &b"SQLite format 3\0"[..]), ("-wal", b"\x37\x7f\x06\x82")] {
        let mut content = header.to_vec();
        content.resize(4096, 0);
        own.client.http(Login::Drive, &format!("PUT {database}{ending}"), content).await.unwrap();
    }
    for request in [format!("MOVE {database}-wal {database}2-wal"), format!("DELETE {database}")] {
        let answer = own.client.http(Login::Rclone(&password), &request, "").await;
        require!(DATABASE_IS_WHOLE, answer.as_ref().is_err_and(|why| why.status == Some(409)), "{request}: {answer:?}");
    }
    Ok(())
}

/// Simulates a power cut that leaves the last git commit's object file empty while the branch points to it.
pub async fn crash_empties_a_commit(world: &mut World, step: &Step) -> Verdict {
    const COMMIT: &str = "git -c user.name=a -c user.email=a@example.org commit -qm next --allow-empty";
    for two_way in [false, true] {
        let own = OwnFolder::on(world, step, step.machine).await;
        let sound = own.sh(&format!("git init -qb main; {COMMIT}; git rev-parse HEAD"));
        own.sync(json!({}), two_way).await.unwrap();
        own.stop().await;
        own.sh(&format!("{COMMIT}; last=.git/objects/$(git rev-parse HEAD | sed 's|..|&/|'); rm -f $last; : >$last"));
        let answer = own.sync(json!({}), two_way).await;
        own.stop().await;
        let branch = own.client.cat(&own.reference(".git/refs/heads/main")).await.unwrap();
        require!(VERSIONS_ARE_WHOLE, branch.trim() == sound, "the branch leads nowhere after {answer:?}");
    }
    Ok(())
}
