//! Tests that the files that programs create automatically on a drive, such as lock files and trash folders, do not
//! block other machines.

use crate::{
    client::Login,
    household::{DESK, Household, NAS},
    mounted::Mounted,
};

#[tokio::test(start_paused = true)]
async fn looking_at_a_file_stops_no_add_and_a_save_still_claims() {
    let home = Household::found(2).await;
    let desk = Mounted::on(&home.on(DESK)).await;
    home.save(NAS, "scans", "first").await;
    for file in ["scans/.~lock.text#", "scans/~$text", "scans/.text.swp", "scans/.DS_Store"] {
        desk.write(file, "desk").await.unwrap();
        home.wait_for_file(file, "desk").await;
        home.save(NAS, "scans", file).await;
        home.wait_for_file("scans/text", file).await;
    }
    home.on(DESK).lock("scans/text").await.unwrap();
    home.save(NAS, "scans", "past a lock").await;
    home.wait_for_file("scans/text", "past a lock").await;
    assert!(home.on(NAS).ls().await[0].others.is_empty());

    desk.write("scans/text", "edited").await.unwrap();
    desk.write("scans/.DS_Store", "again").await.unwrap();
    home.wait_for_file("scans/.DS_Store", "again").await;
    let refusal = home.on(NAS).http(Login::Drive, "PUT /dav/scans/new", "new").await.unwrap_err();
    assert!(refusal.message.contains("desk"), "{refusal:?}");
}

#[tokio::test(start_paused = true)]
async fn a_file_manager_cannot_create_its_trash_in_a_drive() {
    let home = Household::found(1).await;
    let mounted = Mounted::on(&home.on(NAS)).await;
    for name in [".Trash-1000", ".Trash", ".Trashes"] {
        mounted.mkdir(name).await.expect_err("the store has its own trash");
        home.on(NAS).http(Login::Drive, &format!("MKCOL /dav/{name}"), "").await.expect_err("so has WebDAV");
    }
    mounted.mkdir(".Trash-talk").await.unwrap();
    assert_eq!(home.on(NAS).ls().await.len(), 1);
}
