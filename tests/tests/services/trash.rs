//! Tests which data is freed from the trash, and which is kept. `daemons/trash.rs` tests the commands' output and
//! restarts.

use serde_json::json;

use crate::household::{DESK, Household, NAS, PI};

#[tokio::test(start_paused = true)]
async fn a_name_that_was_added_anew_stays_whole() {
    let home = Household::found(2).await;
    for number in 0..20 {
        home.write(NAS, &format!("large/{number}"), &number.to_string());
    }
    let mut old = Vec::new();
    // One listing is a prefix tree, and the other is inline.
    for name in ["large", "small"] {
        old.push(home.save(NAS, name, "old").await);
        home.rm(DESK, name).await;
        home.save(NAS, name, name).await;
    }
    home.wait_for_empty_trash().await;
    home.wait_until_freed(&old).await;
    home.wait_for_gc_cycle().await;
    for name in ["large", "small"] {
        let (_, copies) = home.stat(DESK, name).await;
        assert_eq!(copies, 2);
        home.wait_for_file(&format!("{name}/text"), name).await;
    }
}

/// A chunk with more than sixteen references must keep the number of copies that they ask for, rather than sixteen
/// copies.
#[tokio::test(start_paused = true)]
async fn a_file_in_many_versions_has_its_copies_and_is_freed_with_the_last() {
    let home = Household::found(3).await;
    home.write(NAS, "vault/key", "in every version");
    for version in 0..20 {
        home.write(NAS, "vault/database", &version.to_string());
        home.add(NAS, "vault", json!({ "name": "vault", "keep": 0, "replicas": 1 })).await;
    }
    let (key, _) = home.stat(NAS, "vault/key").await;
    home.wait_for_gc_cycle().await;
    // The NAS holds what it added, and one machine holds the copy.
    assert!(!home.stored(DESK).await.contains(&key[0]) || !home.stored(PI).await.contains(&key[0]));
    home.rm_now(NAS, "vault").await;
    home.wait_until_freed(&key).await;
}

#[tokio::test(start_paused = true)]
async fn restore_undoes_the_last_removal_on_a_machine_that_made_the_first() {
    let home = Household::found(3).await;
    home.save(NAS, "documents", "old").await;
    home.check_out(DESK, "documents").await;
    home.rm(NAS, "documents").await;
    home.save(DESK, "documents", "new").await;
    home.rm(PI, "documents").await;
    home.restore(NAS, "documents").await;
    home.wait_for_file("documents/text", "new").await;
}

/// A removed timeline is freed, whichever older timelines its publisher's entry also contains.
#[tokio::test(start_paused = true)]
async fn a_history_leaves_the_trash_although_an_earlier_one_was_restored() {
    let home = Household::found(2).await;
    let mut gone = Vec::new();
    for (name, restorer) in [("own", NAS), ("other", DESK)] {
        home.save(NAS, name, "first").await;
        home.save(NAS, name, "second").await;
        home.rm(NAS, name).await;
        gone.push(home.save(NAS, name, "anew").await);
        home.rm(NAS, name).await;
        home.restore(restorer, &format!("nas/{name}@3")).await;
    }
    // In this case the NAS's trash marker for the desk's folder is newer than the NAS's own folder of the same name.
    home.save(NAS, "namesake", "kept").await;
    gone.push(home.save(DESK, "namesake", "removed").await);
    home.rm(NAS, "desk/namesake").await;
    home.wait_for_empty_trash().await;
    home.wait_until_freed(&gone).await;
    for name in ["own", "other"] {
        home.wait_for_file(&format!("{name}/text"), "second").await;
        home.wait_for_file(&format!("{name}@1/text"), "first").await;
    }
    home.wait_for_file("namesake/text", "kept").await;
}

#[tokio::test(start_paused = true)]
async fn restored_database_gets_the_logs_that_it_had() {
    let home = Household::found(1).await;
    home.save(NAS, "app", "first").await;
    home.put(NAS, "app/db", "SQLite format 3\0").await;
    home.put(NAS, "app/db-wal", "earlier").await;
    for path in ["app/db-wal", "app/db-journal", "app/text-journal"] {
        home.put(NAS, path, "later").await;
    }
    home.restore(NAS, "app@3/db").await;
    home.restore(NAS, "app@3/text").await;
    let tree = home.on(NAS).tree("app").await.expect("it can be read");
    assert_eq!(Vec::from_iter(tree.keys()), ["db", "db-wal", "text", "text-journal"]);
    assert_eq!(tree["db-wal"], "earlier");
}
