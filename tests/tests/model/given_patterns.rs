//! Model test steps that check that a file excluded from a synced folder, `key`, is never uploaded by accident. Each
//! step covers both one-way and two-way folders.

use std::{fs, time::Duration};

use p2p_node::{
    api::commands::{ls::LsInsideRequest, sync::SyncStartRequest},
    net::simulated::LinkProfile,
};
use serde_json::json;
use tokio::time::timeout;

use super::{
    SETTLE, World, events,
    invariants::{Verdict, Violation, require},
    steps::Step,
    unseen_changes::OwnFolder,
};
use crate::machines::NEAR;

const EXCLUDED_STAYS_EXCLUDED: &str = "what was left out stays out";
/// A link latency that is also used as a timeout. A first sync takes several round trips, so it is still running after
/// this time.
const LATENCY: Duration = Duration::from_millis(300);

async fn private_folder(world: &mut World, step: &Step) -> OwnFolder {
    let own = OwnFolder::on(world, step, step.machine).await;
    fs::write(own.path.join("key"), "secret").unwrap();
    fs::write(own.path.join("text"), world.record.new_content()).unwrap();
    own
}

/// Syncs the folder without repeating its exclude pattern, stops it, and checks that `file` was not uploaded.
async fn plain_sync_leaves_out(own: &OwnFolder, file: &str, two_way: bool) -> Verdict {
    own.sync(json!({}), two_way).await.unwrap();
    own.stop().await;
    own.client.cat(&own.reference("text")).await.unwrap();
    let found = own.client.command::<LsInsideRequest>(json!({ "reference": own.reference(file) })).await;
    require!(EXCLUDED_STAYS_EXCLUDED, found.is_err(), "the name has {file}");
    Ok(())
}

/// Stops the folder, moves it, and syncs it at its new path after a restart.
pub async fn folder_moves_on_its_disk(world: &mut World, step: &Step) -> Verdict {
    for two_way in [false, true] {
        let own = private_folder(world, step).await;
        own.sync(json!({ "exclude": ["key"] }), two_way).await.unwrap();
        own.stop().await;
        let path = own.path.with_file_name("moved").join(&own.name);
        fs::create_dir_all(&path).and_then(|()| fs::rename(&own.path, &path)).unwrap();
        events::restart(world, step).await?;
        world.wait(SETTLE).await;
        let moved = OwnFolder { client: world.machines.client(step.machine), path, name: own.name };
        plain_sync_leaves_out(&moved, "key", two_way).await?;
    }
    Ok(())
}

/// Interrupts the first upload, either by stopping the folder or by giving it new patterns whose confirmation prompt is
/// never answered.
pub async fn first_upload_is_interrupted(world: &mut World, step: &Step) -> Verdict {
    for (two_way, stops) in [(false, false), (false, true), (true, false), (true, true)] {
        let own = private_folder(world, step).await;
        world.machines.set_link(LinkProfile { latency: LATENCY, ..NEAR });
        timeout(LATENCY, own.sync(json!({ "exclude": ["key"] }), two_way)).await.expect_err("the others are far");
        if stops {
            own.stop().await;
        } else {
            let request = json!({
                "path": own.path, "options": { "exclude": ["diary", "!key"] }, "earlier_patterns": "ask",
                "two_way": two_way, "confirm": false, "replace": false,
            });
            let answer = own.client.command::<SyncStartRequest>(request).await;
            require!(EXCLUDED_STAYS_EXCLUDED, answer.is_err(), "nothing was asked: {answer:?}");
        }
        world.machines.set_link(NEAR);
        plain_sync_leaves_out(&own, "key", two_way).await?;
    }
    Ok(())
}

/// Makes the first sync fail, by putting a file at the folder's path.
pub async fn first_sync_fails(world: &mut World, step: &Step) -> Verdict {
    for two_way in [false, true] {
        let own = private_folder(world, step).await;
        let aside = own.path.with_extension("aside");
        fs::rename(&own.path, &aside).and_then(|()| fs::write(&own.path, "")).unwrap();
        own.sync(json!({ "exclude": ["key"] }), two_way).await.unwrap_err();
        fs::remove_file(&own.path).and_then(|()| fs::rename(&aside, &own.path)).unwrap();
        plain_sync_leaves_out(&own, "key", two_way).await?;
    }
    Ok(())
}

/// Turns the folder into a git work tree, and briefly stashes the excluded file. The stash's tree object may then be
/// unreadable.
pub async fn git_stashes_the_file(world: &mut World, step: &Step) -> Verdict {
    const SCRIPT: &str = "git init -q; git config user.name a; git config user.email a@example.org
        git add text; git commit -qm one; git stash -uq -- key; tree=$(git rev-parse stash^3: | sed 's|..|&/|')
        git stash pop -q >&2; git hash-object key";
    const DAMAGE: &str = "rm -f key .git/objects/$tree; : >.git/objects/$tree";
    for (two_way, then) in [(false, ""), (false, DAMAGE), (true, ""), (true, DAMAGE)] {
        let own = private_folder(world, step).await;
        own.sync(json!({ "exclude": ["key"] }), two_way).await.unwrap();
        let id = own.sh(&format!("{SCRIPT}; {then}"));
        plain_sync_leaves_out(&own, &format!(".git/objects/{}/{}", &id[..2], &id[2..]), two_way).await?;
    }
    Ok(())
}

/// Copies the excluded file to the temporary names that editors and rsync use, and to a desktop's trash.
pub async fn programs_copy_the_file(world: &mut World, step: &Step) -> Verdict {
    for two_way in [false, true] {
        let own = private_folder(world, step).await;
        own.sync(json!({ "exclude": ["/key"] }), two_way).await.unwrap();
        for copy in ["key~", ".key.swp", ".key.Xa3Zq9", ".Trash-1000/key"] {
            own.sh(&format!("mkdir -p $(dirname {copy}); cp key {copy}"));
            plain_sync_leaves_out(&own, copy, two_way).await?;
        }
    }
    Ok(())
}

/// Replaces the pattern file with an older version of it, by a restore.
pub async fn pattern_file_is_set_back(world: &mut World, step: &Step) -> Verdict {
    for two_way in [false, true] {
        let own = private_folder(world, step).await;
        own.sh("echo key >.p2pignore");
        own.sync(json!({}), two_way).await.unwrap();
        own.sh("echo other >../older; touch -t 202001010000 ../older; mv ../older .p2pignore");
        plain_sync_leaves_out(&own, "key", two_way).await?;
    }
    Ok(())
}
